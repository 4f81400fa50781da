"""Checks reports from the copies of a user's program, to see that they work one at a time.

During the run, ``exclusive_monitor`` finds overlaps and ``stale_writes`` checks tokens. This module
adds the checks that need the whole history: that the work resumed, and that enough was tested.
"""

from __future__ import annotations

from collections.abc import Sequence
from difflib import SequenceMatcher
from typing import Any, Final

from jepsen_lite.checkers import resumption, stale_writes, work_names
from jepsen_lite.checkers.exclusive_monitor import Monitor, Work
from jepsen_lite.history import FOREVER, NS_PER_S, History, Op
from jepsen_lite.verdict import Judgement
from jepsen_lite.wording import client, listed, shown, some

STANDBY: Final = "app-standby"
WAIT_LONGER: Final = "if the program works less often than that, raise --app-timeout"
SUPPLY_WORK: Final = f"supply work for the whole run, or, {WAIT_LONGER}"
KILLED_AFTER_SIGTERM: Final = "after SIGTERM, and had to be killed"
MAY_BE_WHY: Final = "which may be why"
"""Joins a stall of the machine to the failure that it may have caused."""
RECORDED_WORK: Final = "recorded_work"
"""The key in ``meta`` for the run's own --app-work, if ``jepsen-lite check`` has replaced it."""
_REPORTED_NAMES_SHOWN: Final = 20
_HIT_OF_FAULT: Final = {
    "app-partition": "disconnect",
    "app-term": "terminate",
    "app-kill": "kill",
    "app-pause": "pause",
}
_AFTERMATH_NS: Final = 3 * NS_PER_S
"""How long a copy may still react to a server fault that has ended."""


def check(history: History) -> Judgement:
    ops = sorted((op for op in history.ops if op.is_ok), key=lambda op: op.complete_ns)
    monitor = Monitor(history.meta.get("work") or ())
    for op in ops:
        monitor.add(op)
    judgement = monitor.judgement
    if not monitor.works:
        judgement.cannot_say(
            "no copy reported that it began to work; add the reports, or raise --app-timeout if"
            " the program takes longer to begin"
        )
        return judgement
    failed_writes: list[str] = []
    if unreported := monitor.silent():
        judgement.cannot_say(_never_reported(unreported, monitor.works))
    elif not judgement.found:
        _check_evidence(monitor)
        failed_writes = resumption.check(ops, monitor)
        _check_recovery(history, ops, monitor)
        for value in _aimed_at(ops, monitor.named) or [None]:
            led = monitor.works_on(value)
            is_met = monitor.faults_at_work[value] or _met_fault_elsewhere(history, led)
            if not is_met and (value is None or value in monitor.named):
                judgement.cannot_say(f"no fault met a copy at work{on_name(value)}")
        if RECORDED_WORK in history.meta:
            _check_aim(history, ops, monitor)
        judgement.notes = _unjudged(monitor)
    # The first reason is the headline. A timeout is often only a result of the program's fault.
    judgement.reasons.sort(key=lambda it: not (it in failed_writes or _blames_shutdown(it)))
    judgement.figures = {
        "operations": len(ops),
        "excused_overlaps": monitor.excused,
        "clock_faults": sum(op.f == "clock" for op in ops),
        **monitor.writes.figures,
        "names_with_token": len(monitor.with_tokens),
        "stalled_s": round(monitor.longest_stall()[0], 3),
    }
    if not monitor.needs_names:
        idle_ns = _longest_idle_ns(ops, monitor.named, monitor.leaderships()[0])
        judgement.figures["longest_without_leader_s"] = round(idle_ns / NS_PER_S, 3)
    if judgement.found:
        return judgement
    if monitor.needs_names:
        _ask_for_names(monitor)
    # Another reason, such as a run that ended early, would also explain the untested fencing.
    if monitor.with_tokens and not judgement.reasons:
        _check_fencing(monitor)
    return judgement


def _blames_shutdown(reason: str) -> bool:
    """Whether ``reason`` says that a copy ignored SIGTERM, and no stall could explain that."""
    return KILLED_AFTER_SIGTERM in reason and MAY_BE_WHY not in reason


def _aimed_at(ops: list[Op], named: Sequence[str]) -> list[str | None]:
    """Return the values of ``--app-work`` at which the run aimed its faults.

    If the history records no aim, all faults aimed at the first value in ``named``.
    """
    return [*dict.fromkeys(str(op.key) for op in ops if op.f == "aim")] or [*named[:1]]


def _check_fencing(monitor: Monitor) -> None:
    """Make the verdict unknown unless each value that has tokens had a stale write refused."""
    judgement, fenced = monitor.judgement, list(filter(monitor.has_tokens, monitor.targets()))
    if len(monitor.named) < 2 or not fenced:
        if untested := stale_writes.untested(judgement.figures):
            judgement.cannot_say(untested)
        return
    remedies = []
    for value in fenced:
        figures: dict[str, float] = {"names_with_token": 1, **monitor.writes.by_value[value]}
        figures["stalled_s"] = judgement.figures["stalled_s"]
        if untested := stale_writes.untested(figures, on_name(value)):
            judgement.cannot_say(untested)
            remedies.append(stale_writes.remedy(figures))
    judgement.notes[:0] = dict.fromkeys(remedies)


def conclusion(judgement: dict[str, Any]) -> str:
    """The summary of a result without violations, from the judgement in JSON form."""
    return " ".join([_outcome(judgement), *judgement.get("notes", ())])


def on_name(name: str | None) -> str:
    """The words that follow "work" in a sentence about ``name``. None stands for any name."""
    return "" if name is None else f" on {shown(name)}"


def _outcome(judgement: dict[str, Any]) -> str:
    figures = judgement["figures"]
    untested = stale_writes.untested(figures)
    if reasons := [reason for reason in judgement["reasons"] if reason != untested]:
        return f"The test was inconclusive: {reasons[0]}."
    overlaps = "Only one copy worked at a time, and the work resumed after the faults."
    if figures["excused_overlaps"]:
        cause = "a pause or a clock fault" if figures["clock_faults"] else "a pause"
        overlaps = (
            f"Copies overlapped only around {cause}, which no program can prevent and only a"
            " fencing token can guard against."
        )
    if untested:
        if stale_writes.may_be_due_to_stall(figures):
            stall = f"the machine stalled for {figures['stalled_s']:.1f} s"
            untested = f"{stall}, which may be why {untested}"
        remedy = stale_writes.remedy(figures, is_required=bool(judgement["reasons"]))
        return f"{untested[0].upper()}{untested[1:]}. {overlaps} {remedy}"
    return f"{overlaps} A stale write was tried and refused."


def _ask_for_names(monitor: Monitor) -> None:
    judgement = monitor.judgement
    judgement.reasons.insert(
        0,
        f"the program reported several names, {work_names.described(monitor.names)}, and only"
        " --app-work can say which work must go on; repeat the run with the proposed command",
    )
    judgement.notes.append(
        "In that command, make sure that it names each permanent job or shard and none that is"
        " meant to end. A pattern is satisfied by any one name that it matches. Work that stops"
        " makes the run unknown if a pattern covers it, and invalid if it is only given by its"
        " exact name."
    )
    proposed = work_names.proposed(monitor)
    if any(f"{name}*" in proposed for name in monitor.names):
        judgement.notes.append(
            "A single name has a star to make it a pattern, in case its work is meant to end."
            " Remove the star if the work is permanent."
        )
    judgement.proposed_options = [f"--app-work={it}" for it in proposed]


def _unjudged(monitor: Monitor) -> list[str]:
    """Sentences about the work that --app-work has left out of some checks."""
    notes = []
    others = [it for it in monitor.names if not any(monitor.matches(n, it) for n in monitor.named)]
    if monitor.named and others:
        notes.append(
            f"No --app-work covered the work on {work_names.described(others)}, which was checked"
            " only for overlaps and stale writes."
        )
    return notes


def _check_aim(history: History, ops: list[Op], monitor: Monitor) -> None:
    """Make the verdict unknown if the recorded run has omitted a test that a run with the new
    --app-work would have made."""
    recorded, gaps = history.meta[RECORDED_WORK], []
    faults = {fault.name.partition(":")[0] for fault in history.faults}
    for value in monitor.targets():
        if value not in _aimed_at(ops, recorded):
            hits = monitor.faults_at_work[value]
            spared = (name for name, hit in _HIT_OF_FAULT.items() if hit not in hits)
            due = (it for it in spared if it != "app-kill" or value in monitor.leaderships())
            if missed := [name for name in due if name in faults]:
                gaps.append(f"no {listed(missed, 'or')} struck a copy at work{on_name(value)}")
    heals = [op for op in ops if op.f in {"resume", "reconnect"}]
    for copy, op in {op.process: op for op in heals}.items():
        if monitor.must_lead_again(copy):
            work = f"work{on_name(monitor.owed_by(copy))}"
            gaps.append(f"{client(op)} did not have to {work} again after a partition or pause")
    if removals := [op.complete_ns for op in ops if op.f == "remove"]:
        late = [*resumption.missing(monitor, removals[-1])]
        late += filter(None, resumption.unwritten(monitor, removals[-1]))
        if missing := [it for it in dict.fromkeys(late) if it not in recorded]:
            gaps.append(f"the run did not wait for the last copy to work on {some(missing)}")
    if len(monitor.named) > 1:
        untested = [it for it in monitor.named if len(recorded) < 2 or it not in recorded]
        gaps += dict.fromkeys(
            f"{client(op)} did not have to do all the work alone after a partition or pause"
            for op in heals
            if not all(_has_taken_up(op, ops, monitor.works_on(it)) for it in untested)
        )
    if gaps:
        _ask_for_rerun(monitor, listed(gaps))


def _has_taken_up(heal: Op, ops: list[Op], works: list[Work]) -> bool:
    """Whether the copy of ``heal`` began one of ``works`` afterwards, before the test ended it."""
    later = (op for op in ops if op.process == heal.process and op.complete_ns > heal.complete_ns)
    ends_ns = (op.complete_ns for op in later if op.f in {"kill", "terminate", "remove"})
    end_ns = next(ends_ns, FOREVER)
    begins = (it.begin for it in works if it.begin.process == heal.process)
    return any(heal.complete_ns < op.complete_ns < end_ns for op in begins)


def _ask_for_rerun(monitor: Monitor, gap: str) -> None:
    judgement = monitor.judgement
    judgement.cannot_say(f"the run did not have this --app-work, so {gap}; repeat the run with it")
    judgement.proposed_options = [f"--app-work={it}" for it in monitor.named]


def _never_reported(names: list[str | None], works: list[Work]) -> str:
    """The reason for an unknown verdict. It lists similar names first, in case of a misspelling."""
    reported = sorted(
        dict.fromkeys(work.begin.key for work in works),
        key=lambda name: -SequenceMatcher(None, str(name), str(names[0])).ratio(),
    )
    return (
        f"no copy reported work on {some(names)}, only on {some(reported, _REPORTED_NAMES_SHOWN)};"
        " correct --app-work, or raise --app-timeout if this work takes longer to begin"
    )


def _check_evidence(monitor: Monitor) -> None:
    """Make the verdict unknown if the reports could hide an overlap."""
    pairs = {(work.begin.process, work.begin.key) for work in monitor.works}
    if len({copy for copy, _ in pairs}) > 1 and len({name for _, name in pairs}) == len(pairs):
        monitor.judgement.cannot_say(
            "no two copies reported work under the same name; name the work, not the copy"
        )
    if work := next((work for work in monitor.active.values() if work.successors), None):
        monitor.judgement.cannot_say(
            f"{client(work.begin)} never reported the end of its work on {shown(work.begin.key)},"
            f" although {client(work.successors[0].begin)} had begun"
        )


def _met_fault_elsewhere(history: History, works: list[Work]) -> bool:
    """Whether a copy was at work during a verified fault on the servers or the standbys."""
    return any(
        work.begin.complete_ns <= fault.end_ns and fault.start_ns <= work.end_ns
        for fault in history.faults
        if fault.verified and (fault.name == STANDBY or not fault.name.startswith("app-"))
        for work in works
    )


def _check_recovery(history: History, ops: list[Op], monitor: Monitor) -> None:
    judgement = monitor.judgement

    def accuse(rule: str, silence: str, name: str | None, waited_s: float, *evidence: Op) -> None:
        works = monitor.works_on(name)
        until_ns = evidence[0].complete_ns
        stalled_s, stall = monitor.longest_stall(None, until_ns - int(waited_s * NS_PER_S))
        recorded = history.meta.get(RECORDED_WORK, [name])
        if rule == "no-campaign" and RECORDED_WORK in history.meta:
            recorded = [it for it in _aimed_at(ops, recorded) if it in monitor.named]
        if name not in recorded:
            _ask_for_rerun(monitor, f"it did not wait for work{on_name(name)}")
        elif stalled_s > waited_s / 3:
            judgement.cannot_say(f"{stall}, which may be why {silence}")
        elif monitor.is_in_pattern(name):
            judgement.cannot_say(f"{silence}; {_advice_for_pattern(monitor, name)}")
        elif rule == "no-campaign" and (busy := _other_work(monitor, name, evidence[0])):
            judgement.cannot_say(
                f"{silence}, but it worked on {some(busy)}; check that each copy campaigns for all"
                " its work again after a lost session. If a copy takes only a limited share of the"
                " work, give --app-work a pattern instead of the names"
            )
        elif name is None and _may_have_run_out(history, works, until_ns):
            judgement.cannot_say(
                f"{silence}, but the last work had ended without a fault; {SUPPLY_WORK}. If this"
                " work must never stop, name it with --app-work"
            )
        elif _may_be_resting(history, works, waited_s):
            judgement.cannot_say(f"{silence}; {WAIT_LONGER}")
        else:
            sentence = (
                f"{silence}, which the program could have prevented: each copy must campaign again"
                " after a lost session, or exit so that it is restarted. If it only takes longer,"
                " raise --app-timeout"
            )
            judgement.add(rule, sentence, *(op.id for op in evidence))

    latest = {op.f: op for op in ops}
    healed, stop = latest.get("healed"), latest.get("stop")
    if idle := monitor.idle:
        heals = [op for op in ops if op.process == idle.process and op.f in {"resume", "reconnect"}]
        fault = "paused" if heals and heals[-1].f == "resume" else "cut off"
        owed = monitor.owed_by(idle.process)
        works = monitor.works_on(owed)
        led = f"worked{on_name(owed)}" if monitor.named else "led"
        silence = (
            f"{client(idle)} had not {led} again since it was {fault}, even in {idle.value:g} s"
            " without a rival"
        )
        if works[-1].begin.complete_ns < idle.complete_ns < latest.get("kill", idle).complete_ns:
            judgement.cannot_say(
                f"{silence}, nor after a restart; raise --app-timeout, or leave out app-partition"
                " and app-pause if a copy cannot work while the others are down"
            )
        else:
            accuse("no-campaign", silence, owed, idle.value, idle, *heals[-1:])
    elif healed is None or stop is None:
        judgement.cannot_say("the run ended before the program's recovery was tested")
    else:
        waited_s = (stop.complete_ns - healed.complete_ns) / NS_PER_S
        since = f"in the {waited_s:.0f} s since the faults were healed"
        for name in monitor.silent(healed.complete_ns):
            works, silence = monitor.works_on(name), f"no copy had worked{on_name(name)} {since}"
            accuse("no-leader", silence, name, waited_s, stop, healed, works[-1].begin)


def _other_work(monitor: Monitor, owed: str | None, idle: Op) -> list[object]:
    """The named work that a copy did while it was awaited under ``owed``. A correct copy may have
    no room for more."""
    since_ns = idle.complete_ns - idle.value * NS_PER_S
    names = dict.fromkeys(
        work.begin.key
        for work in monitor.works
        if work.begin.process == idle.process
        and work.begin.complete_ns < idle.complete_ns < work.hit_ns
        and work.end_ns > since_ns
    )
    others = [it for it in monitor.named if it != owed]
    return [name for name in names if any(monitor.matches(it, name) for it in others)]


def _advice_for_pattern(monitor: Monitor, name: str | None) -> str:
    """What to check when the work of a pattern has stopped. If it has matched only one name,
    that is a leader's work, which does not run out as the items of a queue do."""
    if len({it.begin.key for it in monitor.works_on(name)}) == 1:
        return (
            "each copy must campaign again after a lost session, or exit so that it is restarted."
            " If it only takes longer, raise --app-timeout. If this work is meant to end, leave it"
            " out of --app-work"
        )
    return (
        "either the program has stopped this work, or there was no more of it. Check that each copy"
        " takes it up again after a lost session, supply work for the whole run, and leave work"
        " that is meant to end out of --app-work. If it only takes longer, raise --app-timeout"
    )


def _meets_server_fault(history: History, time_ns: int) -> bool:
    """Whether a fault on the servers can have affected a copy at this time."""
    return any(
        fault.start_ns <= time_ns <= fault.end_ns + _AFTERMATH_NS
        for fault in history.faults
        if not fault.name.startswith("app-")
    )


def _may_have_run_out(history: History, works: list[Work], until_ns: int) -> bool:
    """Whether the last work before ``until_ns`` ended without a fault on its copy or the servers,
    as the last item of a queue does. Correct workers are silent after that.

    Work that was taken over does not count, because a paused copy reports its end late.
    """
    latest = {work.begin.key: work for work in works if work.begin.complete_ns < until_ns}
    last = max(latest.values(), key=lambda work: work.end_ns, default=None)
    return (
        last is not None
        and last.end_ns < until_ns
        and last.hit_ns == FOREVER
        and not _meets_server_fault(history, last.end_ns)
    )


def _may_be_resting(history: History, works: list[Work], waited_s: float) -> bool:
    """Whether a pause between periodic jobs could explain seeing no work for ``waited_s``.

    A program is assumed to be periodic if a copy ended its work without a fault. But if such a copy
    once began again within ``waited_s / 2`` with no restart, its pauses are too short.
    """
    resting: dict[object, Work] = {}
    for work in works:
        earlier = resting.get(work.begin.process)
        soon_ns = work.begin.complete_ns - waited_s / 2 * NS_PER_S
        if earlier and earlier.starts == work.starts and earlier.end_ns > soon_ns:
            return False
        if work.is_finished and not _meets_server_fault(history, work.end_ns):
            resting[work.begin.process] = work
    return bool(resting)


def _longest_idle_ns(ops: list[Op], named: Sequence[str], wanted: str | None) -> int:
    """The longest time without a running leader, after a copy first led."""
    monitor, paused, has_led = Monitor(named), set(), False
    longest_ns, since_ns = 0, FOREVER
    for op in ops:
        longest_ns = max(longest_ns, op.complete_ns - since_ns)
        monitor.add(op)
        if op.f == "pause":
            paused.add(op.process)
        elif op.f == "resume":
            paused.discard(op.process)
        elif op.f not in {"begin", "end", "exit"}:
            continue  # The leaders are unchanged, and finding them among many shards is slow.
        leaders = {work.begin.process for work in monitor.in_progress(wanted)}
        has_led |= bool(leaders)
        is_idle = has_led and leaders <= paused
        since_ns = min(since_ns, op.complete_ns) if is_idle else FOREVER
    return longest_ns
