"""Tests of the ``exactly_once`` and ``registers`` checkers on handwritten and random histories."""

from __future__ import annotations

import itertools
import random
from typing import Any

import pytest

from jepsen_lite.replay.codes import RESULT_UNKNOWN
from tests.system.sim.checkers import exactly_once, registers
from tests.system.sim.checkers.registers import ANY_VERSION, FOREVER, Call, State
from tests.system.sim.handmade import Handmade
from tests.system.sim.history import Fate, History, Op, Outcome, Repeat

# --- exactly once -------------------------------------------------------------------------------


def _increments(outcomes: list[Outcome]) -> History:
    ops = [
        Op(f"c{at}", 1, at + 1, "set", ("/c", b"%d" % (at + 1), at), outcome=outcome)
        for at, outcome in enumerate(outcomes)
    ]
    return History(ops=ops)


def test_counter_may_or_may_not_include_an_increment_whose_reply_was_lost() -> None:
    history = _increments([Outcome.OK, Outcome.INFO, Outcome.OK])

    assert exactly_once.check_counter(history, "/c", 2) == []
    assert exactly_once.check_counter(history, "/c", 3) == []


@pytest.mark.parametrize(
    ("final", "problem"), [(1, "exactly_once/lost: "), (4, "exactly_once/twice: ")]
)
def test_a_wrong_counter_is_found(final: int, problem: str) -> None:
    """A final value below the acknowledged increments or above the possible ones is reported."""
    history = _increments([Outcome.OK, Outcome.INFO, Outcome.OK])

    assert any(p.startswith(problem) for p in exactly_once.check_counter(history, "/c", final))


def test_two_increments_to_one_value_are_found() -> None:
    """Two acknowledged increments that wrote the same value are reported as an overwrite."""
    history = _increments([Outcome.OK, Outcome.OK])
    history.ops[1].args = history.ops[0].args

    assert any(
        p.startswith("exactly_once/overwritten: ")
        for p in exactly_once.check_counter(history, "/c", 2)
    )


def _sequence() -> Handmade:
    made = Handmade()
    made.open_session()
    made.create("/q")
    for _ in range(3):
        made.create("/q/n", mode=2)
    return made


def test_sequence_with_one_znode_for_each_acknowledged_create_passes() -> None:
    made = _sequence()
    names = [p.rpartition("/")[2] for p in made.model.tree.nodes if p.startswith("/q/")]

    assert exactly_once.check_sequence(made.history, "/q", names) == []


def test_broken_sequences_are_found() -> None:
    """Missing and extra znodes, and reused and misordered suffixes, are each reported."""
    made = _sequence()
    names = [p.rpartition("/")[2] for p in made.model.tree.nodes if p.startswith("/q/")]
    creates = [op for op in made.history.ops if op.args[0] == "/q/n"]

    def problems(listed: list[str]) -> str:
        return " ".join(exactly_once.check_sequence(made.history, "/q", listed))

    assert "exactly_once/lost: " in problems(names[1:])
    assert "exactly_once/twice: " in problems([*names, "n0000000009"])
    creates[1].body, creates[2].body = creates[2].body, creates[1].body
    assert "exactly_once/order: " in problems(names)
    creates[1].body = creates[2].body
    assert "exactly_once/same-name: " in problems(names)


# --- the linearizability search -------------------------------------------------------------------

START = State(0, b"0")


def _write(
    start: int, end: int, value: bytes, made: int | None, expected: int = ANY_VERSION
) -> Call:
    return Call(start, end, value, expected, None, made)


def _read(start: int, end: int, version: int, value: bytes) -> Call:
    return Call(start, end, None, ANY_VERSION, State(version, value))


@pytest.mark.parametrize(
    ("calls", "verdict"),
    [
        ([_write(0, 1, b"1", 1), _read(2, 3, 1, b"1")], True),
        ([_write(0, 5, b"1", 1), _read(1, 2, 0, b"0")], True),
        ([_write(0, 1, b"1", 1), _read(2, 3, 0, b"0")], False),
        ([_write(0, FOREVER, b"1", None), _read(2, 3, 1, b"1")], True),
        ([_write(0, FOREVER, b"1", None), _read(2, 3, 0, b"0")], True),
        (
            [_write(0, FOREVER, b"1", None), _read(2, 3, 1, b"1"), _read(4, 5, 0, b"0")],
            False,
        ),
        ([_write(0, 1, b"1", 1, 0), _write(2, 3, b"2", 2, 0)], False),
        ([_write(0, 1, b"1", 1, 0), _write(2, 3, b"2", -1, 0)], True),
        ([_write(0, 1, b"1", 1), _write(0, 1, b"2", 1)], False),
        ([_read(0, 1, 1, b"1"), _write(2, 3, b"1", 1)], False),
    ],
)
def test_is_linearizable_gives_the_known_verdict_on_small_histories(
    calls: list[Call], verdict: bool
) -> None:
    assert registers.is_linearizable(calls, START) is verdict


def _brute_force(calls: list[Call]) -> bool:
    """Try every order of the answered calls together with every subset of the unanswered ones."""
    unsure = [call for call in calls if call.complete_us == FOREVER]
    sure = [call for call in calls if call.complete_us != FOREVER]
    for size in range(len(unsure) + 1):
        for chosen in itertools.combinations(unsure, size):
            for order in itertools.permutations((*sure, *chosen)):
                if _is_legal(order):
                    return True
    return False


def _is_legal(order: tuple[Call, ...]) -> bool:
    state: State | None = START
    for at, call in enumerate(order):
        if any(later.complete_us < call.invoke_us for later in order[at + 1 :]):
            return False
        state = registers.step(state, call) if state is not None else None
    return state is not None


def _random_calls(stream: random.Random) -> list[Call]:
    calls = []
    for _ in range(stream.randrange(1, 6)):
        start = stream.randrange(8)
        end = FOREVER if stream.random() < 0.2 else start + stream.randrange(6)
        value = b"%d" % stream.randrange(2)
        if stream.random() < 0.5:
            state = State(stream.randrange(3), value)
            calls.append(Call(start, end, None, ANY_VERSION, state))
        else:
            expected = stream.choice((ANY_VERSION, 0, 1))
            made = None if end == FOREVER else stream.choice((-1, 1, 1, 2))
            calls.append(Call(start, end, value, expected, None, made))
    return [call for call in calls if call.write is not None or call.complete_us != FOREVER]


@pytest.mark.slow
def test_is_linearizable_agrees_with_brute_force_on_random_histories() -> None:
    stream = random.Random(1)
    verdicts = set()
    for _ in range(3_000):
        calls = _random_calls(stream)
        wanted = _brute_force(calls)
        verdicts.add(wanted)

        assert registers.is_linearizable(calls, START) is wanted, calls
    assert len(verdicts) == 2


def test_is_linearizable_returns_none_at_its_step_limit() -> None:
    calls = [_write(0, FOREVER, b"%d" % at, None) for at in range(20)]
    calls.append(_read(1, 2, 99, b"99"))

    assert registers.is_linearizable(calls, START, steps_max=1_000) is None


# --- writes sent again ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("message", "is_same"),
    [("/a has children", True), ("/a has 2 children", False), ("/b has children", False)],
)
def test_a_repeated_error_may_differ_only_by_redaction(message, is_same):
    """The error for a resent write may omit details, such as the number of children, because the
    client may have lost READ permission in the meantime. Any other difference is reported."""
    history, again = _sent_again()
    again.op.code, again.op.body = -111, ("/a has 1 children", None)
    history.repeats[:] = [Repeat(again.op, -111, again.revision, (message, None))]

    assert (exactly_once.check(history) == []) is is_same


def _sent_again() -> tuple[History, Repeat]:
    op = Op("c1", 1, 1, "set", ("/c", b"1", -1), outcome=Outcome.OK, revision=7, body=(b"stat",))
    again = Repeat(op, 0, 7, (b"stat",))
    return History(ops=[op], repeats=[again]), again


def test_resent_write_that_gets_its_original_reply_passes() -> None:
    history, _ = _sent_again()

    assert exactly_once.check(history) == []


@pytest.mark.parametrize(
    ("change", "rule"),
    [
        ({"revision": 8}, "repeat"),
        ({"code": -103}, "repeat"),
        ({"body": (b"other",)}, "repeat"),
        ({"code": RESULT_UNKNOWN}, "forgotten"),
    ],
)
def test_resent_write_that_gets_a_different_reply_is_reported(
    change: dict[str, Any], rule: str
) -> None:
    history, again = _sent_again()
    for name, value in change.items():
        setattr(again, name, value)

    (problem,) = exactly_once.check(history)
    assert problem.startswith(f"exactly_once/{rule}: ")


def test_result_unknown_reply_to_a_pending_write_is_reported() -> None:
    made = Handmade()
    made.open_session()
    made.create("/r").code = RESULT_UNKNOWN

    (problem,) = exactly_once.check(made.history)
    assert problem.startswith("exactly_once/forgotten: ")


# --- queries about the outcome of a write ---------------------------------------------------------


def _asked_after(outcome: str, seq: int, revision: int = 0) -> list[str]:
    """Run the checker on a history in which a session made two writes and expired, and a query
    about its write ``seq`` was then answered with ``outcome`` and ``revision``."""
    made = Handmade()
    session = made.open_session()
    made.create("/r", b"0")
    made.set("/r", b"1")
    made.expire_session()
    made.history.fates.append(Fate(session, seq, outcome, 0, revision, ()))
    return exactly_once.check(made.history)


@pytest.mark.parametrize(
    ("outcome", "seq", "revision"),
    [("applied", 2, 3), ("not applied", 3, 0), ("unknown", 2, 0), ("not yet", 2, 0)],
)
def test_write_outcome_query_may_return_the_true_outcome_unknown_or_not_yet(
    outcome: str, seq: int, revision: int
) -> None:
    assert _asked_after(outcome, seq, revision) == []


@pytest.mark.parametrize(
    ("outcome", "seq", "revision"),
    [("applied", 2, 2), ("applied", 3, 4), ("not applied", 2, 0)],
)
def test_wrong_answer_to_a_write_outcome_query_is_reported(
    outcome: str, seq: int, revision: int
) -> None:
    (problem,) = _asked_after(outcome, seq, revision)

    assert problem.startswith("exactly_once/fate: ")
