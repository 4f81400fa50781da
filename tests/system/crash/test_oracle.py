"""The oracle that decides whether a log is a valid result of a crash."""

from __future__ import annotations

from typing import Any

import pytest

from coord.raft.types import EntryKind, HardState, Index, LogSlice, NodeId, Term
from coord.store.log.raft_log import LogWrite, RaftLog
from tests.support.store.log_fixtures import memory_log_env, snapshot
from tests.support.store.store_fixtures import CLUSTER, entry
from tests.system.crash.member import MEMBERS
from tests.system.crash.oracle import LogState, Oracle, Promise, pack_write, print_of_log

HISTORY = [[1, int(EntryKind.CONFIG), MEMBERS.encode()], *([1, 0, entry(at)] for at in range(30))]
WRITES = [
    LogWrite([LogSlice(Index(2), Term(1), EntryKind.NORMAL, [entry(at) for at in range(9)])]),
    LogWrite(hard_state=HardState(Term(2), NodeId(3))),
    LogWrite([LogSlice(Index(6), Term(2), EntryKind.NORMAL, [b"x", b"y"])], membership=MEMBERS),
    LogWrite(compact_before=Index(5)),
    LogWrite(install=snapshot(20)),
]


def mark_of(write: LogWrite) -> dict[str, Any]:
    """The mark that announces a transaction with this write."""
    packed = pack_write(write)
    if write.install is not None:
        meta = write.install
        membership = meta.membership.encode()
        packed["install"] = {
            "index": meta.index, "term": meta.term, "membership": membership, "history": HISTORY,
        }  # fmt: skip
    return {"what": "submitted", "writes": [packed]}


BOOTSTRAP = {
    "what": "submitted",
    "writes": [
        {
            "cluster": CLUSTER,
            "hard_state": [1, 0],
            "membership": MEMBERS.encode(),
            "slices": [[1, 1, int(EntryKind.CONFIG), [MEMBERS.encode()]]],
        }
    ],
}


def written(count: int) -> RaftLog:
    """A real, bootstrapped log after the first ``count`` writes."""
    log = RaftLog(memory_log_env())
    first = LogSlice(Index(1), Term(1), EntryKind.CONFIG, [MEMBERS.encode()])
    log.bootstrap(CLUSTER, first, MEMBERS)
    for write in WRITES[:count]:
        if write.compact_before is not None:
            log.set_snapshot(snapshot(7))
        log.write([write])
    return log


def oracle_after(count: int, durable: int) -> tuple[Oracle, Promise]:
    """An oracle for the bootstrap and ``count`` writes, of which the first ``durable``
    are durable.
    """
    marks = [BOOTSTRAP, *map(mark_of, WRITES[:count]), *[{"what": "durable"}] * durable]
    oracle = Oracle.of(marks)
    return oracle, oracle.promises[-1]


@pytest.mark.parametrize("count", range(len(WRITES) + 1))
def test_oracle_state_matches_the_real_log_after_each_kind_of_write(count: int) -> None:
    oracle, promise = oracle_after(count, count + 1)

    assert promise.durable == promise.submitted == count + 1
    assert oracle.find(print_of_log(written(count)), promise) is oracle.states[count + 1]


def test_log_that_lacks_a_durable_write_is_rejected() -> None:
    oracle, promise = oracle_after(3, durable=4)

    assert oracle.find(print_of_log(written(2)), promise) is None


def test_log_with_a_write_that_was_never_submitted_is_rejected() -> None:
    oracle, promise = oracle_after(2, durable=3)

    assert oracle.find(print_of_log(written(3)), promise) is None


def test_submitted_write_that_is_not_yet_durable_may_be_present_or_absent() -> None:
    oracle, promise = oracle_after(3, durable=3)

    assert oracle.find(print_of_log(written(2)), promise) is not None
    assert oracle.find(print_of_log(written(3)), promise) is not None


def test_log_with_only_part_of_a_write_is_rejected() -> None:
    log = written(2)
    log.write([LogWrite([LogSlice(Index(6), Term(2), EntryKind.NORMAL, [b"x"])])])
    oracle, promise = oracle_after(3, durable=3)

    assert oracle.find(print_of_log(log), promise) is None


def test_later_writes_do_not_modify_earlier_oracle_states() -> None:
    oracle, _ = oracle_after(len(WRITES), 1)

    assert oracle.states[0] == LogState()
    assert len({state.print for state in oracle.states}) == len(oracle.states)
