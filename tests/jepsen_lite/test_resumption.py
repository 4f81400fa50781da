"""Whether each named job of a program resumes after a fault, checked without a cluster."""

from __future__ import annotations

import pytest

from jepsen_lite.checkers import exclusive, resumption
from jepsen_lite.checkers.exclusive_monitor import Monitor
from jepsen_lite.history import NS_PER_S, Fault, History, Op, Outcome
from jepsen_lite.verdict import Verdict

WRITES = "a effect x, a effect x"
ITEMS = "b begin i1, b effect i1, b effect i1, b end i1, b begin i2"
TURNS = "a begin x, a end x, a begin x, a end x"
TAKEN_OVER = "a begin x, a disconnect, a end x, b begin x, a reconnect"
DEAD = {
    "shard-handed-back-after-a-partition": f"{TAKEN_OVER}, b end x",
    "shard-handed-back-after-a-restart": "a begin x, a terminate, a end x, a exit, b begin x,"
    " a start, b end x",
    "job-of-a-reelected-leader": "a begin x, a disconnect, a end x, b begin x, a reconnect,"
    " b remove, b exit",
    "shard-without-a-worker": f"a begin x, {WRITES}, a kill, a exit",
    "removed-copy-not-yet-seen-to-exit": "a begin x, a kill, a exit, b begin x, b remove",
    "periodic-job-between-turns": f"{TURNS}, a kill, a exit",
    "job-ended-by-a-server-fault": f"a begin x, {WRITES}, outage, a end x",
    "long-job-beside-items": f"a begin x, {', '.join([WRITES] * 5)}, a kill, a exit, {ITEMS}",
    "periodic-job-beside-items": f"{', '.join([TURNS] * 6)}, a kill, a exit, {ITEMS}",
}
ALIVE_OR_FINISHED = {
    "last-item-finished-by-another-copy": f"{ITEMS}, {TAKEN_OVER}, b end x",
    "job-finished-after-a-kill": "a begin x, a kill, a exit, a start, b begin x, b end x",
    "job-finished-long-after-a-partition": f"{TAKEN_OVER}, {'b effect x, ' * 20}b end x",
    "job-taken-over": f"a begin x, {WRITES}, a kill, a exit, b begin x",
    "job-that-finished": f"a begin x, {WRITES}, a end x, a start, a kill, a exit",
    "periodic-job-that-finished": f"{TURNS}, a start, a start, a start, a kill, a exit",
    "single-write": "a begin x, a effect x, a kill, a exit",
    "killed-scheduled-run": f"a begin x, {WRITES}, a kill, a exit, {ITEMS}",
    "item-drained-on-its-second-try": "a begin x, a kill, a exit, c begin x, c terminate, c end x,"
    f" {ITEMS}",
    "name-of-a-removed-copy": f"a begin x, {WRITES}, a remove, a exit",
}


def judged(events):
    """Check these events, one per second, while the job "mail" survives a fault and continues."""
    history, monitor = History(model="app"), Monitor()

    def add(copy, event, name=None, value=None):
        at = len(history.ops) * NS_PER_S
        history.add(Op(copy, event, name, value, at, at, Outcome.OK))
        monitor.add(history.ops[-1])

    for event in f"m begin mail, m kill, m exit, n begin mail, {events}, t healed".split(", "):
        if event == "outage":
            at = history.ops[-1].complete_ns
            history.faults.append(Fault("kill:all", ["n1"], at, at + NS_PER_S))
        else:
            add(*event.split())
    for name in resumption.missing(monitor, history.ops[-1].complete_ns):
        add("t", "overdue", name, 30)
    add("t", "stop")
    return exclusive.check(history)


@pytest.mark.parametrize("case", DEAD)
def test_interrupted_work_that_never_resumes_is_unknown(case):
    """Work under another name must not count as recovery."""
    judgement = judged(DEAD[case])
    assert judgement.verdict is Verdict.UNKNOWN
    assert 'the work on "x" was interrupted' in judgement.reasons[0]


@pytest.mark.parametrize("case", ALIVE_OR_FINISHED)
def test_work_that_resumes_or_is_meant_to_end_is_valid(case):
    assert judged(ALIVE_OR_FINISHED[case]).verdict is Verdict.VALID
