"""The session checker accepts a valid history and names the rule that each invalid one breaks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.system.sim.checkers import sessions
from tests.system.sim.handmade import Handmade
from tests.system.sim.history import SessionLife

TIMEOUT_MS = 10_000
EPHEMERAL = 1


def _legal() -> Handmade:
    """A history in which a client with an ephemeral znode dies, and its session expires on time."""
    made = Handmade()
    session = made.open_session()
    life = made.history.sessions[session] = SessionLife(session, TIMEOUT_MS, confirmed_us=0)
    made.create("/e", mode=EPHEMERAL)
    made.get("/e")
    life.confirmed_us = made.now_us
    life.hold_until_us = made.now_us + 9_900_000
    life.gone_us = made.now_us
    made.history.healed_us = made.now_us
    made.now_us += 11_000_000
    made.expire_session()
    life.told_expired_us = made.now_us + 1
    made.get("/e")
    made.history.over_us = made.now_us
    return made


def _life(made: Handmade) -> SessionLife:
    return made.history.sessions[made.session]


def test_session_that_expires_after_its_full_timeout_passes() -> None:
    made = _legal()

    assert sessions.check(made.history) == []
    assert made.history.ops[-1].code != 0, "the ephemeral has gone with its session"


def _ephemeral_outlives(made: Handmade) -> None:
    early, late = (op for op in made.history.ops if op.kind == "get")
    late.code, late.body = early.code, early.body


def _write_after_the_end(made: Handmade) -> None:
    op = made.history.ops[0]
    assert op.kind == "create"
    op.revision = made.model.index + 1


def _read_after_the_end(made: Handmade) -> None:
    late = made.history.ops[-1]
    late.code, late.session, late.body = 0, made.session, ()


def _confirmed_too_late(made: Handmade) -> None:
    _life(made).confirmed_us += 2_000_000


def _held_too_long(made: Handmade) -> None:
    _life(made).hold_until_us += 2_000_000


def _never_ended(made: Handmade) -> None:
    del made.history.log[-1]
    _life(made).told_expired_us = -1
    made.history.over_us += 60_000_000


def _ended_late(made: Handmade) -> None:
    made.history.applied_us[made.model.index] += 60_000_000
    _life(made).told_expired_us += 60_000_000


def _nobody_was_told_of_it(made: Handmade) -> None:
    del made.history.sessions[made.session]
    del made.history.log[-1]
    made.history.over_us += 60_000_000


def _told_without_reason(made: Handmade) -> None:
    del made.history.log[-1]


def _told_before(made: Handmade) -> None:
    _life(made).told_expired_us -= 1_000


def _by_a_new_leader(made: Handmade) -> None:
    """Make a new leader expire the session before a full timeout has passed in its term."""
    made.history.log.append(replace(made.history.log.pop(), term=2))
    _life(made).confirmed_us = _life(made).hold_until_us = -1


@pytest.mark.parametrize(
    ("spoil", "rule"),
    [
        (_ephemeral_outlives, "E1"),
        (_write_after_the_end, "E2"),
        (_read_after_the_end, "E2"),
        (_confirmed_too_late, "E3"),
        (_held_too_long, "E3"),
        (_never_ended, "E4"),
        (_ended_late, "E4"),
        (_nobody_was_told_of_it, "E4"),
        (_told_without_reason, "E5"),
        (_told_before, "E5"),
        (_by_a_new_leader, "E6"),
    ],
)
def test_invalid_session_history_is_reported_under_the_rule_it_breaks(
    spoil: Callable[[Handmade], None], rule: str
) -> None:
    made = _legal()

    spoil(made)

    found = sessions.check(made.history)
    assert any(problem.startswith(f"sessions/{rule}: ") for problem in found), found
