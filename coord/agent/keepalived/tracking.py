"""Build a TOML table's health check from keepalived's tracked scripts, processes and devices."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from coord.agent.keepalived.scripts import report_user, shell_command
from coord.agent.keepalived.syntax import Statement
from coord.agent.keepalived.timing import Timing, one_or_list, shared_timing
from coord.agent.shell import find_program

_DELAY_MAX_S: Final = 10
"""An added delay, at startup or in noticing a failure, is a risk if it is longer than this."""
_DEFINITIONS: Final = {"track_script": "vrrp_script", "track_process": "vrrp_track_process"}
_KEEPALIVED_RUNS: Final = (
    "test -s /run/checkers.pid"
    " && read pid < /run/keepalived.pid && grep -q keepalived /proc/$pid/cmdline"
)
"""A command that tests whether keepalived is running and has its virtual servers. Without them, the
host must fail over, as under VRRP. The checker process removes them and its PID file when it stops,
and the main process can outlive it by five seconds. A checker that crashes leaves both in place,
so the host keeps forwarding, and keeps its role, until the main process restarts the checker.
`systemctl is-active` would time out, and cause a failover, while systemd is busy."""
_WEIGHT: Final = (
    "priorities are fixed, so a host whose check fails gives up its role, even if no other host"
    " can take it; keep the check if such a host is of no use, and otherwise remove it"
)


class _Tracked(NamedTuple):
    line: Statement
    definition: Statement
    weight: int
    is_reversed: bool
    weight_line: Statement


def check_keys(
    root: Statement, blocks: list[Statement], unweighted: list[Statement], devices: set[str]
) -> dict[str, Any]:
    """Return the health check keys for ``blocks``: VRRP instances and any sync group.

    ``unweighted`` are the instances in which keepalived ignores weighted scripts. ``devices`` need
    no check, because the agent already watches them.
    """
    timings: dict[Statement, Timing] = {}
    commands: list[str] = []
    immediate: list[Statement] = []
    for each in _heaviest(list(_tracked(root, blocks, unweighted))):
        is_script = each.definition.keyword == "vrrp_script"
        command = (_script_command if is_script else _process_command)(each.definition)
        if command is None:
            each.line.omit("its definition has no valid command; correct it")
            continue
        each.line.is_used = each.definition.is_used = True
        commands.append(f"! {command}" if each.is_reversed else command)
        if each.weight:
            each.weight_line.remark(_WEIGHT)
        if is_script:
            timings[each.definition] = _script_timing(each.definition, is_reversed=each.is_reversed)
        else:
            immediate.append(each.line)
    for line, device in _devices(blocks, unweighted, devices):
        commands.append(f"grep -qx 1 {shlex.quote(f'/sys/class/net/{device}/carrier')}")
        immediate.append(line)
    if root.find("virtual_server"):
        commands.append(_KEEPALIVED_RUNS)
        if timings:
            _report_delay(blocks[-1], "a stop of keepalived", shared_timing(timings))
    if not commands:
        return {}
    timing = shared_timing(timings)
    for line in immediate:
        _report_delay(line, "a failure", timing)
    return {"check_cmd": one_or_list(commands), **timing._asdict()}


def _report_delay(line: Statement, event: str, timing: Timing) -> None:
    text = f"{event} is noticed within {timing.detection_s:g} s instead of at once"
    is_risk = timing.detection_s > _DELAY_MAX_S
    line.remark(f"{text}; lower interval or fall" if is_risk else text, is_risk=is_risk)


def _entries(block: Statement, keyword: str) -> list[Statement]:
    return [line for each in block.take(keyword) for line in each.children]


def _weight(line: Statement, words: list[str]) -> int | None:
    if found := re.fullmatch(r"weight ([-+]?[0-9]{1,3})( (no)?reverse)?", " ".join(words)):
        return int(found[1])
    line.omit("its options are invalid; write weight NUMBER, and optionally reverse")
    return None


def _tracked(
    root: Statement, blocks: list[Statement], unweighted: list[Statement]
) -> Iterator[_Tracked]:
    for block in blocks:
        above = root.children[: root.children.index(block)]
        for keyword, kind in _DEFINITIONS.items():
            known = {each.argument: each for each in reversed(above) if each.keyword == kind}
            for line in _entries(block, keyword):
                if (definition := known.get(line.keyword)) is None:
                    line.omit(f"keepalived ignores it too; define its {kind} above this block")
                elif (found := _weighted(line, definition)) is None:
                    continue
                elif found.weight and block in unweighted and kind == "vrrp_script":
                    text = "keepalived ignores a weighted script in a sync group or at priority 255"
                    line.omit(text, is_risk=False)
                else:
                    yield found


def _weighted(line: Statement, definition: Statement) -> _Tracked | None:
    """Read a tracked check's weight. The tracking line overrides the definition."""
    found = _Tracked(line, definition, 0, is_reversed=False, weight_line=line)
    sources = [(each, each.words) for each in definition.take("weight")]
    for source, words in [*sources, (line, line.words[1:])] if line.words[1:] else sources:
        if (weight := _weight(source, words)) is not None:
            is_reversed = words[2] == "reverse" if words[2:] else found.is_reversed
            found = _Tracked(line, definition, weight, is_reversed, source)
        elif source is line:
            return None
    return found


def _heaviest(tracked: list[_Tracked]) -> Iterator[_Tracked]:
    """Yield the unweighted checks and those with the largest absolute weight.

    All checks of a table must pass. Keeping every weighted check could make that impossible: one
    may test for a primary and another for a replica.
    """
    most = max((abs(each.weight) for each in tracked), default=0)
    for each in tracked:
        if abs(each.weight) in {0, most}:
            yield each
        else:
            each.line.omit(
                "priorities are fixed, and only the checks with the largest weight are kept; add"
                " this one to check_cmd if the holder must pass it too"
            )


def _script_command(script: Statement) -> str | None:
    report_user(script.first("user"))
    return shell_command(script.find("script")[-1]) if script.text("script") else None


def _script_timing(script: Statement, *, is_reversed: bool) -> Timing:
    interval_s = script.number("interval", low=0.01) or 1
    # Swap rise and fall for a reversed script, because the agent runs its negation.
    keywords = ("fall", "rise") if is_reversed else ("rise", "fall")
    rise, fall = (int(script.number(each, low=1) or 1) for each in keywords)
    if (start_s := (rise - 1) * interval_s) > _DELAY_MAX_S and not script.find("init_fail"):
        script.find(keywords[0])[-1].remark(
            f"it also applies when the agent starts, which delays this host by {start_s:g} s;"
            " lower it if that is too long"
        )
    return Timing(interval_s, script.number("timeout", low=0.01) or interval_s, rise, fall)


def _process_command(process: Statement) -> str | None:
    line = process.first("process")
    if line is None or not line.argument or "\0" in "".join(line.words):
        return None
    line.is_used = True
    if find_program("pgrep") is None:
        line.remark("the check needs pgrep; install it")
    pattern = re.sub(r"[][\\.^$*+?(){}|]", r"\\\g<0>", " ".join(line.words[1:]))
    match, has_arguments = process.text("param_match"), len(line.words) > 2
    if process.take("full_command", "param_match") or has_arguments:
        is_exact = not match and (has_arguments or process.find("param_match"))
        end = "$" if is_exact else "" if match == "initial" and has_arguments else "( |$)"
        selection = shlex.join(["-f", f"^{pattern}{end}"])
    else:
        selection = shlex.join(["-x", "--", pattern])
    least, most = process.number("quorum", low=1), process.number("quorum_max")
    if least is None and most is None:
        return f"pgrep {selection}"
    tests = [f"[ $n -ge {int(least or most != 0)} ]"]
    tests += [] if most is None else [f"[ $n -le {int(most)} ]"]
    return f"(n=$(pgrep -c {selection}); {' && '.join(tests)})"


def _devices(
    blocks: list[Statement], unweighted: list[Statement], watched: set[str]
) -> Iterator[tuple[Statement, str]]:
    for block in blocks:
        for line in block.find("interface")[-1:]:
            if line.argument not in watched and not block.take("dont_track_primary"):
                yield line, line.argument
        for line in _entries(block, "track_interface"):
            weight = _weight(line, line.words[1:]) if line.words[1:] else 0
            is_cleared = block in unweighted and len(blocks) > 1
            if weight is not None and (weight == 0 or is_cleared) and "reverse" not in line.words:
                line.is_used = True
                if line.keyword not in watched:
                    yield line, line.keyword
            elif weight is not None:
                line.omit(
                    "priorities are fixed; if the holder needs this device, remove the options"
                )
