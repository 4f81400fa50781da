"""Assemble the agent's file, and list the lines of keepalived.conf that it does not reflect."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from coord.agent.keepalived.lvs import lvs_tables
from coord.agent.keepalived.syntax import Statement
from coord.agent.keepalived.vrrp import vip_tables
from coord.model.text import printable

_REASONS: Final = {
    keyword: reason
    for keywords, reason in (
        ("state", "the priorities decide which host holds the addresses"),
        (
            "virtual_router_id version unicast_peer unicast_src_ip mcast_src_ip",
            "not needed: the hosts meet in the cluster, at the table's path",
        ),
        ("authentication", "protect the table's path with an ACL, and give the agent credentials"),
        ("global_defs", "none of these settings is used; commands run as the agent's user"),
        ("smtp_alert", "alert on the agent's metrics instead"),
        ("use_vmac vmac_xmit_base use_ipvlan", "the addresses use the device's own MAC address"),
        ("virtual_routes virtual_rules", "add and remove them in on_gain and on_loss"),
        ("static_routes static_rules static_ipaddress", "move them to the network configuration"),
        (
            "notify_fault notify_stop",
            "add its command to on_loss if that should run after every loss, whatever the cause",
        ),
        ("vrrp_script", "no translated instance tracks it"),
        ("user", "commands run as the agent's user"),
        ("init_fail", "not needed: a check always starts as failed"),
        ("preempt preempt_delay", "nopreempt is set"),
        ("garp_master_delay garp_master_repeat", "a new holder announces for five seconds"),
        ("delay_before_retry", "a failed check is repeated at the usual interval"),
        ("delay_loop", "no real server has a translated check"),
    )
    for keyword in keywords.split()
}


class Table(NamedTuple):
    """One task of the agent's file."""

    kind: str
    source: str
    keys: dict[str, Any]


class Omission(NamedTuple):
    """Lines that are not carried over. Their values are left out, because some are passwords."""

    file: str
    line: int
    last_line: int
    keyword: str
    reason: str
    is_partial: bool
    """The line is translated, except for what ``reason`` names."""

    @property
    def verdict(self) -> str:
        """The heading under which it is listed."""
        return "partly carried over" if self.is_partial else "not carried over"

    def __str__(self) -> str:
        lines = f"{self.line}" if self.line == self.last_line else f"{self.line}-{self.last_line}"
        what = f"without {self.reason}" if self.is_partial else self.reason
        return printable(f"{self.file}:{lines}: {self.keyword}: {what}")


class Translation(NamedTuple):
    """The result."""

    tables: list[Table]
    omitted: list[Omission]

    def toml(self, hosts: str, auth_file: str | None = None) -> str:
        """The agent's file."""
        lines = ["# Translated from keepalived.conf.", f"hosts = {_value(hosts)}"]
        if auth_file is not None:
            lines.append(f"auth_file = {_value(auth_file)}")
        for kind, source, keys in self.tables:
            lines += ["", f"# {printable(source)}", f"[[{kind}]]"]
            lines += [f"{key} = {_value(value)}" for key, value in keys.items()]
        for verdict in sorted({each.verdict for each in self.omitted}):
            lines += ["", f"# {verdict.capitalize()}:"]
            lines += [f"#   {each}" for each in self.omitted if each.verdict == verdict]
        return "\n".join(lines) + "\n"


def translate(root: Statement, config_id: str) -> Translation:
    """Translate a parsed file for the host ``config_id``."""
    tables = [Table("vip", source, keys) for source, keys in vip_tables(root)]
    tables += [Table(*each) for each in lvs_tables(root, config_id)]
    return Translation(tables, sorted(_omissions(root)))


def _omissions(block: Statement) -> Iterator[Omission]:
    for each in block.children:
        if each.is_used:
            for text in each.remarks:
                yield Omission(each.file, each.line, each.line, each.keyword, text, is_partial=True)
            yield from _omissions(each)
        else:
            reason = "; ".join(each.remarks) or _REASONS.get(each.keyword, "there is no equivalent")
            place = each.file, each.line, each.last_line
            yield Omission(*place, each.keyword, reason, is_partial=False)


def _value(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {_value(each)}" for key, each in value.items()) + " }"
    # JSON's strings, numbers, booleans and lists are TOML's too, except for DEL.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
