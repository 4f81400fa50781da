"""The ``revision_order`` checker accepts valid histories and names each broken rule."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from jepsen_lite.replay.codes import MULTI, SET
from tests.system.sim.checkers import revision_order
from tests.system.sim.handmade import Handmade, entry
from tests.system.sim.history import Op, Outcome, SessionLife
from tests.system.sim.programs import LINEARIZABLE, SESSION


def _legal() -> Handmade:
    made = Handmade()
    made.open_session()
    made.create("/r", b"0")
    made.set("/r", b"1", 0)
    made.get("/r")
    made.set("/r", b"refused", 0)
    made.set("/r", b"2", 1)
    made.get("/r")
    made.get("/missing")
    return made


def _of_kind(made: Handmade, kind: str) -> list[Op]:
    return [op for op in made.history.ops if op.kind == kind]


def test_a_legal_history_passes() -> None:
    """A history passes if each write, refused write and read has the result that is correct at its
    revision."""
    assert revision_order.check(_legal().history) == []


def test_final_tree_that_equals_the_tree_of_the_reference_model_passes() -> None:
    made = _legal()
    made.history.final_tree = {p: (n.data, n.stat()) for p, n in made.model.tree.nodes.items()}

    assert revision_order.check(made.history) == []


def test_unanswered_write_is_legal_with_or_without_a_log_entry() -> None:
    made = _legal()
    _of_kind(made, "set")[-1].outcome = Outcome.INFO
    made.history.ops.append(Op("c9", made.session, 99, "set", ("/r", b"?", -1)))

    assert revision_order.check(made.history) == []


def _lose_acknowledged(made: Handmade) -> None:
    made.history.log.pop()
    del made.history.ops[-2:]  # Remove the reads that follow the lost write.


def _stale_read(made: Handmade) -> None:
    early, late = _of_kind(made, "get")[:2]
    late.revision, late.code, late.body = early.revision, early.code, early.body


def _wrong_value(made: Handmade) -> None:
    op = _of_kind(made, "get")[0]
    op.body = (b"never written", *op.body[1:])


def _wrong_stat(made: Handmade) -> None:
    op = _of_kind(made, "get")[0]
    op.body = (op.body[0], bytes(68))


def _found_missing(made: Handmade) -> None:
    op = _of_kind(made, "get")[2]
    op.code, op.body = 0, (b"", bytes(68))


def _applied_twice(made: Handmade) -> None:
    """Make a retried set take effect again under a second sequence number."""
    made.history.log.append(
        entry(made.model.index + 1, (SET, made.session, 1, made.seq + 1, 0, None, "/r", b"2", -1))
    )


def _one_number_executed_twice(made: Handmade) -> None:
    """Log a transaction twice with the same sequence number. The entries name no session, because
    the reference model would otherwise skip the second as a duplicate."""
    fields = (MULTI, 0, 0, 1, 0, None, ((SET, "/r", b"3", -1),))
    made.history.log += [entry(made.model.index + step, fields) for step in (1, 2)]


def _wrong_revision(made: Handmade) -> None:
    _of_kind(made, "set")[0].revision += 1


def _accepted_stale_version(made: Handmade) -> None:
    op = _of_kind(made, "set")[1]
    assert op.code != 0
    op.code, op.body = 0, _of_kind(made, "set")[0].body


def _garbled(made: Handmade) -> None:
    op = _of_kind(made, "set")[0]
    op.args = ("/r", b"what the client meant", 0)


def _phantom(made: Handmade) -> None:
    op = _of_kind(made, "set")[2]
    op.outcome = Outcome.FAIL


def _reordered_in_real_time(made: Handmade) -> None:
    """Make a set complete before another is invoked, although it comes later in the log."""
    first, second = _of_kind(made, "set")[0], _of_kind(made, "set")[2]
    first.invoke_us, first.complete_us = second.complete_us + 10, second.complete_us + 20


def _future_read(made: Handmade) -> None:
    _of_kind(made, "get")[-1].revision += 10


def _hole_in_log(made: Handmade) -> None:
    del made.history.log[2]


def _falling_term(made: Handmade) -> None:
    made.history.log[1] = replace(made.history.log[1], term=5)


def _state_differs(made: Handmade) -> None:
    node = made.model.tree.nodes["/r"]
    made.history.final_tree = {"/r": (node.data, bytes(68))}


def _state_has_more(made: Handmade) -> None:
    node = made.model.tree.nodes["/r"]
    kept = (node.data, node.stat())
    made.history.final_tree = {"/r": kept, "/orphan": kept}


def _session_goes_back(made: Handmade) -> None:
    """Make a session read an older revision after a newer one."""
    early, late = _of_kind(made, "get")[:2]
    for op in made.history.ops:
        op.session = made.session
    late.level = 1
    late.revision, late.code, late.body = early.revision, early.code, early.body


def _asked_for_the_other_way_round(made: Handmade) -> None:
    """Make two resent writes take effect in the opposite order to the one in which the client first
    sent them."""
    ops = made.history.ops
    first, second = _of_kind(made, "set")[:2]
    one, two = ops.index(first), ops.index(second)
    ops[one], ops[two] = second, first
    first.sent_again = second.sent_again = True


@pytest.mark.parametrize(
    ("spoil", "problem"),
    [
        (_lose_acknowledged, "lost"),
        (_stale_read, "stale"),
        (_wrong_value, "read"),
        (_wrong_stat, "read"),
        (_found_missing, "read"),
        (_applied_twice, "unasked"),
        (_one_number_executed_twice, "twice"),
        (_wrong_revision, "revision"),
        (_accepted_stale_version, "answer"),
        (_garbled, "garbled"),
        (_phantom, "phantom"),
        (_reordered_in_real_time, "stale"),
        (_future_read, "future"),
        (_hole_in_log, "log"),
        (_falling_term, "log"),
        (_session_goes_back, "session-order"),
        (_asked_for_the_other_way_round, "client-order"),
        (_state_differs, "state"),
        (_state_has_more, "state"),
    ],
)
def test_invalid_history_is_reported_under_the_rule_it_breaks(
    spoil: Callable[[Handmade], None], problem: str
) -> None:
    made = _legal()

    spoil(made)

    assert any(
        found.startswith(f"revision_order/{problem}: ")
        for found in revision_order.check(made.history)
    )


def test_model_skips_a_write_with_a_wrong_sequence_number_or_old_generation() -> None:
    made = _legal()
    session, index = made.session, made.model.index
    for seq, generation in ((made.seq, 1), (made.seq + 5, 1), (made.seq + 1, 0)):
        index += 1
        fields = (SET, session, generation, seq, 0, None, "/r", b"no", -1)
        answer = made.model.apply(index, 0, entry(index, fields).payload)
        assert answer is not None
        assert not answer.executed

    assert made.model.tree.nodes["/r"].data == b"2"


def _unnumbered() -> Handmade:
    """A history of three sets, in which the second reply was lost. They come from a ZooKeeper
    client, so they have no sequence numbers."""
    made = Handmade()
    session = made.open_session()
    made.history.sessions[session] = SessionLife(session, 10_000, is_numbered=False)
    made.create("/r", b"0")
    for value in (b"1", b"2", b"3"):
        made.set("/r", value)
    for op in made.history.ops:
        op.seq = 0
    made.history.ops[2].outcome = Outcome.INFO
    made.history.ops[2].revision = 0
    return made


def test_unanswered_write_without_a_sequence_number_is_matched_by_its_arguments() -> None:
    """The history is also valid if such a write never reached the log."""
    made = _unnumbered()
    assert revision_order.check(made.history) == []
    made.history.ops.insert(
        2, Op("c1", made.session, 0, "set", ("/r", b"never came", -1), invoke_us=1)
    )

    assert revision_order.check(made.history) == []


def _asked_for_by_nobody(made: Handmade) -> None:
    del made.history.ops[2]


def _another_was_asked_for(made: Handmade) -> None:
    made.history.ops[2].args = ("/r", b"other", -1)


def _position_of_another(made: Handmade) -> None:
    made.history.ops[1].revision += 1


def _position_of_nobody(made: Handmade) -> None:
    made.history.ops[1].revision = 1


@pytest.mark.parametrize(
    ("spoil", "problem"),
    [
        (_asked_for_by_nobody, "unasked"),
        (_another_was_asked_for, "unasked"),
        (_position_of_another, "garbled"),
        (_position_of_nobody, "lost"),
    ],
)
def test_lost_altered_or_invented_write_without_a_sequence_number_is_reported(
    spoil: Callable[[Handmade], None], problem: str
) -> None:
    made = _unnumbered()

    spoil(made)

    assert any(
        found.startswith(f"revision_order/{problem}: ")
        for found in revision_order.check(made.history)
    )


@pytest.mark.parametrize("is_own_write", [False, True])
def test_a_multi_read_may_miss_only_a_write_that_its_session_has_not_seen(is_own_write):
    """A long multi-read uses the tree as of its start, but its reply has the revision at
    its end.
    """
    made = _legal()
    read = made.get("/r")
    read.kind, read.args, read.session = "multi_read", ((("get", "/r"),),), made.session
    read.body = ((0, *read.body),)
    read.revision = made.set("/r", b"3").revision
    if is_own_write:
        made.history.ops.remove(read)
        made.history.ops.append(read)

    problems = revision_order.check(made.history)

    assert any("revision_order/read" in it for it in problems) is is_own_write


@pytest.mark.parametrize("level", [LINEARIZABLE, SESSION])
def test_a_linearizable_multi_read_may_not_miss_a_completed_write(level):
    """The write belongs to another session, and the read's reply has the revision of that write."""
    made = _legal()
    old = made.model.tree.read("get", "/r")[1]
    made.set("/r", b"3")
    read = made.get("/r")
    read.kind, read.args, read.level = "multi_read", ((("get", "/r"),),), level
    read.body = ((0, *old),)

    problems = revision_order.check(made.history)

    assert any("revision_order/read" in it for it in problems) is (level == LINEARIZABLE)


@pytest.mark.parametrize("outcome", [Outcome.OK, Outcome.INFO])
@pytest.mark.parametrize("is_native", [True, False])
def test_a_read_must_not_see_a_later_write_of_its_session(outcome, is_native):
    made = Handmade()
    session = made.open_session()
    made.history.sessions[session] = SessionLife(session, 10_000, is_numbered=is_native)
    write, read = made.create("/lock"), made.get("/data")
    read.session, read.sent_again = session, is_native
    write.outcome, write.seq = outcome, int(is_native)
    assert revision_order.check(made.history) == []

    made.history.ops.reverse()

    (problem,) = revision_order.check(made.history)
    assert problem.startswith("revision_order/later-write")
    read.may_be_late = True
    assert revision_order.check(made.history) == []


def test_native_write_without_a_sequence_number_is_not_matched_to_an_earlier_one():
    made = Handmade()
    session = made.open_session()
    made.history.sessions[session] = SessionLife(session, 10_000, is_numbered=True)
    write, read = made.create("/lock"), made.get("/data")
    read.session = session
    made.history.ops.append(replace(write, seq=0, outcome=Outcome.INFO))

    assert revision_order.check(made.history) == []
