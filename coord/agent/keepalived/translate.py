"""Assemble the agent's TOML file, and a report of its differences from keepalived.conf."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from coord.agent.keepalived.lvs import lvs_tables
from coord.agent.keepalived.report import Omission, notes, omissions
from coord.agent.keepalived.syntax import Statement
from coord.agent.keepalived.vrrp import vrrp_tables
from coord.model.text import printable, printable_json


class Table(NamedTuple):
    """One task of the agent's file."""

    kind: str
    source: str
    keys: dict[str, Any]


class Translation(NamedTuple):
    tables: list[Table]
    omitted: list[Omission]
    notes: list[str]

    def report(self) -> Iterator[str]:
        risks = [str(each) for each in self.omitted if each.is_risk]
        harmless = [str(each) for each in self.omitted if not each.is_risk]
        for heading, entries in (
            ("Differences that can cost availability or data:", risks),
            ("Notes for every file of this kind:", self.notes),
            ("Harmless omissions:", harmless),
        ):
            if entries:
                yield heading
                yield from (f"  {printable(each)}" for each in entries)

    def toml(self, hosts: str, auth_file: str | None = None) -> str:
        lines = ["# Translated from keepalived.conf.", f"hosts = {_value(hosts)}"]
        if auth_file is not None:
            lines.append(f"auth_file = {_value(auth_file)}")
        for kind, source, keys in self.tables:
            lines += ["", f"# {printable(source)}", f"[[{kind}]]"]
            lines += [f"{key} = {_value(value)}" for key, value in keys.items()]
        lines += ["", *(f"# {each}" for each in self.report())]
        return "\n".join(lines) + "\n"


def translate(
    root: Statement, config_id: str, cluster_devices: set[str], without_arp: set[str]
) -> Translation:
    """Translate a parsed file for the host ``config_id``. ``cluster_devices`` lead to the cluster,
    and the devices ``without_arp`` cannot announce an address."""
    found = [*vrrp_tables(root, cluster_devices, without_arp), *lvs_tables(root, config_id)]
    tables = [Table(*each) for each in found]
    names = {name for each in tables for name in (each.kind, *each.keys)}
    if any("priority" in each.keys and "preempt_after" not in each.keys for each in tables):
        names.add("nopreempt")
    names |= {each.keys["on_outage"] for each in tables if "on_outage" in each.keys}
    for variables in (each.keys["var"] for each in tables if each.kind == "render"):
        names |= {variables["forward"], variables["protocol"]} | variables.keys() & {"persistence"}
    if names & {"vip", "elect"} and root.find("virtual_server"):
        names.add("director")
    return Translation(tables, omissions(root), notes(names))


def _value(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {_value(each)}" for key, each in value.items()) + " }"
    # JSON's strings, numbers, booleans and lists are TOML's too.
    return printable_json(value)
