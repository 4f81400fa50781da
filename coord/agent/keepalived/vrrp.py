"""Turn VRRP instances and their sync groups into ``[[vip]]`` and ``[[elect]]`` tables."""

from __future__ import annotations

import math
import re
import shlex
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address
from typing import Any, Final, NamedTuple

from coord.agent.failover.election import PRIORITY
from coord.agent.keepalived.outage import on_outage
from coord.agent.keepalived.report import UNAUTHENTICATED
from coord.agent.keepalived.scripts import report_user, shell_command, source_of
from coord.agent.keepalived.syntax import Statement
from coord.agent.keepalived.timing import one_or_list
from coord.agent.keepalived.tracking import check_keys
from coord.agent.vip.settings import (
    FAILOVER_MAX_S,
    FAILOVER_MIN_S,
    KEEP_ANNOUNCE_S,
    Binding,
    parse_binding,
)
from coord.model.errors import ConfigError

Table = dict[str, Any]

_OWNER_PRIORITY: Final = 255
_ROLE_FAILOVER_MIN_S: Final = 5
"""The least failover_time chosen for ``[[elect]]``, whose session must outlast a Raft election."""
_ADDRESS_BLOCKS: Final = ("virtual_ipaddress", "virtual_ipaddress_excluded")
_GROUP_OPTIONS: Final = ("notify", "smtp_", "track_", "global_tracking", "sync_group_tracking")
_ON_LOSS: Final = "add this command to on_loss if it suits every loss, whatever the cause"
_UNFILTERED: Final = (
    "keepalived dropped packets for the addresses, but the agent adds no firewall rules; add your"
    " own if the holder's services must not be reachable there"
)
_STOPS: Final = (
    "it runs once more when you stop keepalived for the migration, so disable it and reload"
    " keepalived first if it would stop or demote your service"
)


class _Settings(NamedTuple):
    """A VRRP instance's settings, after applying keepalived's defaults and overrides."""

    priority: int
    preempt_after_s: float | None
    silence_s: float
    refresh_s: float


def vrrp_tables(
    root: Statement, cluster_devices: set[str], without_arp: set[str]
) -> Iterator[tuple[str, str, Table]]:
    """Yield a table's kind, source and keys for each usable sync group or ungrouped instance."""
    defaults = Statement([""], children=[e for b in root.take("global_defs") for e in b.children])
    report_user(defaults.first("script_user"))
    instances: dict[str, Statement] = {}
    for each in root.find("vrrp_instance"):
        if instances.setdefault(each.argument, each) is not each:
            each.omit("keepalived ignores it too, because its name is taken; rename or remove it")
    units = [(group, _members(group, instances)) for group in root.find("vrrp_sync_group")]
    units += [(each, [each]) for each in instances.values()]
    seen: set[IPv4Address | IPv6Address] = set()
    paths: set[str] = set()
    for owner, members in sorted(units, key=lambda unit: root.children.index(unit[0])):
        bindings = [binding for each in members for binding in _bindings(each, seen)]
        usable = {each: _settings(each, defaults) for each in members if each.is_used}
        blocks = [*usable] if owner in members else [*usable, owner]
        priority = max((each.priority for each in usable.values()), default=0)
        commands = _commands(blocks, usable)
        if not bindings and not (commands and usable and len(usable) == len(members)):
            if owner.is_used or not owner.remarks:
                owner.omit("it has no usable address or notify script; correct or remove it")
            for each in usable.keys() - {owner}:
                each.omit("its sync group is left out; correct or remove it")
            continue
        owner.is_used = True
        table = _addresses(bindings) if bindings else _path(owner, members, paths)
        mode = on_outage([*usable], bindings, without_arp)
        table |= {"priority": priority} | _election(usable, mode, has_addresses=bool(bindings))
        has_weights = owner in members or owner.take(
            "sync_group_tracking_weight", "global_tracking"
        )
        unweighted = [
            each
            for each, own in usable.items()
            if own.priority == _OWNER_PRIORITY or not has_weights
        ]
        devices = {each.device for each in bindings}
        table |= check_keys(root, blocks, unweighted, devices) | commands
        _report_networks([*usable], cluster_devices)
        yield "vip" if bindings else "elect", f"{owner.keyword} {owner.argument}", table


def _members(group: Statement, instances: dict[str, Statement]) -> list[Statement]:
    """Pop and return the group's members from ``instances``. Old files list them without a
    ``group`` block."""
    if block := group.first("group"):
        block.is_used = True
        lines = block.children
    else:
        lines = [each for each in group.children if not each.keyword.startswith(_GROUP_OPTIONS)]
    members = []
    for line in lines:
        line.is_used = True
        for name in line.words:
            if name in instances:
                members.append(instances.pop(name))
            else:
                line.remark(f"{name} does not exist or is in another group; correct the name")
    return members


def _bindings(instance: Statement, seen: set[IPv4Address | IPv6Address]) -> list[Binding]:
    device, found, problem = instance.text("interface"), [], ""
    instance.take("no_virtual_ipaddress")
    for line in (line for block in instance.take(*_ADDRESS_BLOCKS) for line in block.children):
        address, options, own_device = line.keyword, line.words[1:], device
        if "dev" in options[:-1]:
            at = options.index("dev")
            own_device, options = options[at + 1], options[:at] + options[at + 2 :]
        if "/" not in address:
            address += "/128" if ":" in address else "/32"
        try:
            binding = parse_binding(address, own_device)
        except ConfigError as error:
            line.omit(problem := str(error) if own_device else "it has no interface; name one")
            continue
        if binding.address.ip in seen:
            line.omit(problem := f"an earlier line has {binding.address.ip}; remove one of them")
            continue
        line.is_used = True
        if options:
            text = f"the address is added without the options {' '.join(options)}"
            is_risk = not re.fullmatch(
                r"((label|brd|broadcast) \S+ |scope global )+", " ".join([*options, ""])
            )
            line.remark(
                f"{text}; make sure that nothing needs them" if is_risk else text, is_risk=is_risk
            )
        # keepalived marks only /128 IPv6 addresses as deprecated, but the agent marks all.
        if ":" in address and not address.endswith("/128"):
            line.remark("it is deprecated, so outgoing connections do not use it", is_risk=False)
        seen.add(binding.address.ip)
        found.append(binding)
    instance.is_used = True
    if problem and not found:
        instance.omit(problem)
    return found


def _addresses(bindings: list[Binding]) -> Table:
    device = bindings[0].device
    texts = [f"{a}" if own == device else f"{a}@{own}" for a, own in bindings]
    # Name the path after the lowest address, so that hosts agree whatever the order in their files.
    lowest = min((each.address.ip for each in bindings), key=lambda ip: (ip.version, ip.packed))
    return {"address": one_or_list(texts), "device": device, "path": f"/vips/{lowest}"}


def _path(owner: Statement, members: list[Statement], taken: set[str]) -> Table:
    """Name the election after virtual_router_id, since instance names may differ between hosts."""
    router_id = min(int(each.number("virtual_router_id", high=255) or 0) for each in members)
    path = f"/keepalived/{router_id}"
    while path in taken:
        path += "-next"
    taken.add(path)
    owner.remark(
        f"it has no address, so its election is named after the router id: {path}; if another pair"
        " in the cluster has that id, change the path on both hosts, or only one pair gets a leader"
    )
    return {"path": path}


def _settings(instance: Statement, defaults: Statement) -> _Settings:
    def inherited(keyword: str, low: float) -> float | None:
        own = instance.number(keyword, low=low)
        return defaults.number(f"vrrp_{keyword}", low=low) if own is None else own

    states = [each.argument for each in instance.take("state")]
    default_priority = _OWNER_PRIORITY if "MASTER" in states else PRIORITY
    priority = int(instance.number("priority", low=1, high=255) or default_priority)
    modes = [each.argument not in {"off", "false", "no"} for each in instance.find("strict_mode")]
    is_strict = modes[-1] if modes else bool(defaults.find("vrrp_strict"))
    is_owner = priority == _OWNER_PRIORITY
    is_master = is_owner if is_strict or not states else "MASTER" in states
    if any(each.text("auth_type") == "AH" for each in instance.find("authentication")):
        is_master &= is_owner
        instance.find("authentication")[-1].omit(UNAUTHENTICATED)
    strict = (instance.find("strict_mode") or defaults.find("vrrp_strict")) if is_strict else []
    for each in (instance.find("accept", "no_accept") or strict)[-1:]:
        if each.keyword != "accept" and not is_owner:
            each.omit(_UNFILTERED)

    delay_s: float | None = instance.number("preempt_delay") or 0
    choices = instance.take("preempt", "nopreempt")
    if choices and choices[-1].keyword == "nopreempt":
        if is_master or is_owner:
            text = "keepalived ignores it with state MASTER or priority 255, so this host preempts"
            choices[-1].omit(text, is_risk=False)
        else:
            delay_s = None
    if delay_s is None or is_master or is_strict:
        for each in instance.find("preempt_delay"):
            text = "keepalived ignores it with nopreempt, state MASTER or strict mode"
            each.omit(text, is_risk=False)
        delay_s = delay_s and 0

    interval_s = instance.number("advert_int", low=0.01, high=255) or 1
    versions = [each.argument for each in defaults.find("vrrp_version") + instance.find("version")]
    addresses = [e.keyword for block in instance.find("virtual_ipaddress") for e in block.children]
    if versions[-1:] != ["3"] and ":" not in "".join(addresses[:1]):
        interval_s = max(1, math.floor(interval_s + 0.5))  # VRRP 2 has only whole seconds.
    adverts = None if is_strict else inherited("down_timer_adverts", 1)
    silence_s = interval_s * (adverts or 3)
    return _Settings(priority, delay_s, silence_s, inherited("garp_master_refresh", 0) or 0)


def _election(instances: dict[Statement, _Settings], mode: str, *, has_addresses: bool) -> Table:
    """Return the election keys. A group takes over together, so its longest delays apply."""
    table: Table = {}
    delays = [each.preempt_after_s for each in instances.values()]
    if None not in delays:
        table["preempt_after"] = max(each or 0 for each in delays)
    silence_s = max(each.silence_s for each in instances.values())
    least_s = FAILOVER_MIN_S if has_addresses else _ROLE_FAILOVER_MIN_S
    failover_s = int(min(max(math.ceil(silence_s), least_s), FAILOVER_MAX_S))
    table |= {"failover_time": failover_s, "on_outage": mode}
    refreshes = [each.refresh_s for each in instances.values() if each.refresh_s]
    if has_addresses and (refreshes or mode == "release"):
        # In "keep" mode, a cut-off holder learns of its successor from announcements, so cap the
        # interval. In "release" mode, the agent sends no periodic announcements by default. Set an
        # interval there, because keepalived repeated its announcements after a delay.
        table["announce_interval"] = max(1, min([*refreshes, int(KEEP_ANNOUNCE_S)]))
    priority = max(each.priority for each in instances.values())
    for instance, own in instances.items():
        if own.priority != priority:
            instance.remark(
                f"its group has one priority, {priority} instead of {own.priority}; make sure that"
                " the tables rank the hosts as you intend"
            )
        text = f"a failover takes {failover_s} s instead of {own.silence_s:g} s"
        for line in instance.find("advert_int", "down_timer_adverts")[-1:] or [instance]:
            if failover_s >= own.silence_s + 1:
                line.remark(f"{text}; make sure that the clients can wait that long")
            elif failover_s < own.silence_s:
                line.remark(text, is_risk=False)
    return table


def _report_networks(instances: list[Statement], cluster: set[str]) -> None:
    """Warn if traffic to the cluster may bypass a VRRP interface. The agent might then not notice
    when that interface stops passing traffic."""
    lines = [line for each in instances for line in each.find("interface")[-1:]]
    for line in lines:
        if others := (cluster or {each.argument for each in lines}) - {line.argument}:
            line.remark(
                f"this host {'reaches' if cluster else 'may reach'} the cluster through"
                f" {', '.join(sorted(others))}, so nothing fails over if {line.argument} stops"
                " passing traffic but keeps its carrier; add a check_cmd such as"
                f" `ping -c 1 -W 1 -I {shlex.quote(line.argument)} GATEWAY`"
            )


def _commands(blocks: list[Statement], instances: dict[Statement, _Settings]) -> Table:
    commands: dict[str, list[str]] = {"MASTER": [], "BACKUP": []}
    for block in blocks:
        for state, found in commands.items():
            if (line := block.first(f"notify_{state.lower()}")) and (text := shell_command(line)):
                found.append(text)
        if (line := block.first("notify")) and (text := shell_command(line)):
            own = instances.get(block)
            kind, priority = ("INSTANCE", own.priority) if own else ("GROUP", 0)
            for state, found in commands.items():
                found.append(f"{text} {shlex.join([kind, block.argument, state, str(priority)])}")
            states = re.findall(r"\b(?:FAULT|STOP)\b", source_of(line))
            if "STOP" in states:
                line.remark(f"with STOP, {_STOPS}")
            if states:
                line.remark(
                    "it gets BACKUP after every loss, and never FAULT or STOP; make sure that it"
                    " then does what those states need"
                )
        backup = [each.words[1:] for each in block.find("notify_backup")[:1]]
        for line in block.find("notify_fault", "notify_stop"):
            if line.keyword == "notify_stop":
                line.omit(f"{_STOPS}; {_ON_LOSS}")
            elif [line.words[1:]] == backup:
                line.omit("on_standby runs the same command after every loss", is_risk=False)
            else:
                line.omit(f"the agent has no FAULT state; {_ON_LOSS}")
    keys = {"on_gain": commands["MASTER"], "on_standby": commands["BACKUP"]}
    return {key: "; ".join(found) for key, found in keys.items() if found}
