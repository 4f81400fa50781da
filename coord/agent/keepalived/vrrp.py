"""Turn VRRP instances, their sync groups and their scripts into ``[[vip]]`` tables."""

from __future__ import annotations

import math
import shlex
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address
from typing import Any, Final

from coord.agent.failover.election import PRIORITY
from coord.agent.keepalived.syntax import Statement, shell_command
from coord.agent.vip.settings import FAILOVER_MAX_S, FAILOVER_MIN_S, Binding, parse_binding
from coord.model.errors import ConfigError

Table = dict[str, Any]

_WEIGHT: Final = (
    "the weight; a failure now makes this host give the addresses up, even if all hosts fail"
)
_GROUP_OPTIONS: Final = ("notify", "smtp_", "track_", "global_tracking", "sync_group_tracking")


def vip_tables(root: Statement) -> Iterator[tuple[str, Table]]:
    """One table for each sync group and each other instance, with a description of its source."""
    instances: dict[str, Statement] = {}
    for each in root.find("vrrp_instance"):
        if instances.setdefault(each.argument, each) is not each:
            each.omit("an earlier instance has this name")
    units = [(group, _members(group, instances)) for group in root.find("vrrp_sync_group")]
    units += [(each, [each]) for each in instances.values()]
    scripts = {each.argument: each for each in root.find("vrrp_script")}
    seen: set[IPv4Address | IPv6Address] = set()
    for owner, members in sorted(units, key=lambda unit: root.children.index(unit[0])):
        bindings = [binding for each in members for binding in _bindings(each, seen)]
        members = [each for each in members if each.is_used]  # noqa: PLW2901
        if not bindings:
            owner.omit(owner.remarks[0] if owner.remarks else "it has no usable instance")
            continue
        owner.is_used = True
        blocks = members if owner in members else [*members, owner]
        table = _addresses(bindings) | _election(members)
        table |= _checks(blocks, scripts, {each.device for each in bindings})
        table |= _commands(blocks, table["priority"])
        yield f"{owner.keyword} {owner.argument}", table


def _members(group: Statement, instances: dict[str, Statement]) -> list[Statement]:
    """Remove the group's instances from ``instances``. Old files list them without a block."""
    lines = [each for block in group.take("group") for each in block.children] or [
        each for each in group.children if not each.keyword.startswith(_GROUP_OPTIONS)
    ]
    members = []
    for line in lines:
        line.is_used = True
        for name in line.words:
            if name in instances:
                members.append(instances.pop(name))
            else:
                line.remark(f"{name}, which does not exist or is in another group")
    return members


def _bindings(instance: Statement, seen: set[IPv4Address | IPv6Address]) -> list[Binding]:
    device, found, problem = instance.text("interface"), [], "it has no address"
    for block in instance.take("virtual_ipaddress", "virtual_ipaddress_excluded"):
        for line in block.children:
            address, options, own_device = line.keyword, line.words[1:], device
            if "dev" in options[:-1]:
                at = options.index("dev")
                own_device, options = options[at + 1], options[:at] + options[at + 2 :]
            if "/" not in address:
                address += "/128" if ":" in address else "/32"
            try:
                binding = parse_binding(address, own_device)
            except ConfigError as error:
                line.omit(problem := str(error) if own_device else "it has no interface")
                continue
            if binding.address.ip in seen:
                line.omit(problem := f"an earlier line has the address {binding.address.ip}")
                continue
            line.is_used = True
            if options:
                line.remark(f"the options {' '.join(options)}")
            seen.add(binding.address.ip)
            found.append(binding)
    instance.is_used = True
    if not found:
        instance.omit(problem)
    return found


def _addresses(bindings: list[Binding]) -> Table:
    device = bindings[0].device
    texts = [f"{a}" if own == device else f"{a}@{own}" for a, own in bindings]
    # The hosts must agree on the path, even if their files list the addresses in another order.
    lowest = min((each.address.ip for each in bindings), key=lambda ip: (ip.version, ip.packed))
    return {
        "address": texts if len(texts) > 1 else texts[0],
        "device": device,
        "path": f"/vips/{lowest}",
    }


def _shared(blocks: list[Statement], keyword: str, default: float, **limits: float) -> float:
    """The highest value of a setting that one table can have only once."""
    given = [each.number(keyword, **limits) for each in blocks]
    chosen = max(default if each is None else each for each in given)
    for block, value in zip(blocks, given, strict=True):
        if value is not None and value != chosen:
            block.find(keyword)[-1].omit(f"the table has one value for it, {chosen:g}")
    return chosen


def _election(instances: list[Statement]) -> Table:
    table: Table = {"priority": int(_shared(instances, "priority", PRIORITY, low=1, high=255))}
    if not [line for each in instances for line in each.take("nopreempt")]:
        for each in instances:
            each.take("preempt")
        table["preempt_after"] = _shared(instances, "preempt_delay", 0)
    silence_s = _shared(instances, "advert_int", 1) * _shared(instances, "down_timer_adverts", 3)
    table["failover_time"] = int(min(max(math.ceil(silence_s), FAILOVER_MIN_S), FAILOVER_MAX_S))
    if not FAILOVER_MIN_S <= silence_s <= FAILOVER_MAX_S:
        for line in (line for each in instances for line in each.find("advert_int")):
            line.remark(f"a failover after {silence_s:g} s; it takes {table['failover_time']} s")
    table["on_outage"] = "keep"
    if refresh_s := _shared(instances, "garp_master_refresh", 0):
        table["announce_interval"] = max(refresh_s, 1)
    return table


def _checks(blocks: list[Statement], scripts: dict[str, Statement], devices: set[str]) -> Table:
    commands: list[str] = []
    tracked: list[Statement] = []
    for line in _entries(blocks, "track_script"):
        script = scripts.get(line.keyword)
        source = script and script.find("script")
        if script is None or not source or (command := shell_command(source[-1])) is None:
            line.omit("there is no vrrp_script with this name and a command")
            continue
        line.is_used = script.is_used = True
        weights = [line] if "weight" in line.words else script.find("weight")[-1:]
        for each in weights:
            each.is_used = True
            if "0" not in each.words[1:]:
                each.remark(_WEIGHT)
        is_reversed = any("reverse" in each.words for each in weights)
        commands.append(f"! {command}" if is_reversed else command)
        tracked.append(script)
    # coord watches the devices of the addresses by itself.
    others = [each.text("interface") for each in blocks if not each.find("dont_track_primary")]
    for line in _entries(blocks, "track_interface"):
        if len(line.words) > 1 and line.words[1:] != ["weight", "0"]:
            line.omit("priorities do not change with the state of a device")
        else:
            line.is_used = True
            others.append(line.keyword)
    carriers = [f"/sys/class/net/{name}/carrier" for name in others if name not in {"", *devices}]
    commands += [f"grep -qx 1 {shlex.quote(each)}" for each in carriers]
    if not commands:
        return {}
    tracked = tracked or [Statement([""])]
    commands = list(dict.fromkeys(commands))
    interval_s = _shared(tracked, "interval", 1, low=0.01)
    return {
        "check_cmd": commands if len(commands) > 1 else commands[0],
        "interval": interval_s,
        "check_timeout": _shared(tracked, "timeout", interval_s, low=0.01),
        "rise": int(_shared(tracked, "rise", 1, low=1)),
        "fall": int(_shared(tracked, "fall", 1, low=1)),
    }


def _entries(blocks: list[Statement], keyword: str) -> list[Statement]:
    return [line for each in blocks for block in each.take(keyword) for line in block.children]


def _commands(blocks: list[Statement], priority: int) -> Table:
    table: Table = {}
    for key, state in (("on_gain", "MASTER"), ("on_loss", "BACKUP")):
        commands: list[str | None] = []
        for block in blocks:
            commands += map(shell_command, block.find(f"notify_{state.lower()}"))
            is_group = block.keyword == "vrrp_sync_group"
            kind, rank = ("GROUP", 0) if is_group else ("INSTANCE", priority)
            arguments = shlex.join([kind, block.argument, state, str(rank)])
            for line in block.find("notify"):
                if command := shell_command(line):
                    commands.append(f"{command} {arguments}")
                    line.remark("the states FAULT and STOP; every loss is reported as BACKUP")
        if any(commands):
            table[key] = "; ".join(filter(None, commands))
    for line in (line for each in blocks for line in each.find("notify_backup")):
        if line.is_used:
            line.remark("the call at startup; on_loss runs only after this host held the addresses")
    return table
