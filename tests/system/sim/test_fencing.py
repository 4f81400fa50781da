"""Tests that the checker of locks and fencing tokens accepts valid histories, and names the rule
that an invalid one breaks."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jepsen_lite.replay.codes import CREATE, DELETE, GUARD, SET
from tests.system.sim.checkers import fencing
from tests.system.sim.handmade import WORLD, Handmade
from tests.system.sim.history import Holding, Sighting

RECORD = "/lock/holder"
EPHEMERAL = 1


def _legal() -> Handmade:
    """Two consecutive holds, each with a guarded write. A third client observes the second hold."""
    made = Handmade()
    made.open_session()
    made.create("/lock")
    made.create("/r")
    for name in ("c1", "c2"):
        asked_us = made.now_us
        grant = made.multi((CREATE, RECORD, name.encode(), WORLD, EPHEMERAL, 0))
        holding = Holding(name, RECORD, grant.revision, asked_us, made.now_us)
        made.multi((GUARD, RECORD, holding.token), (SET, "/r", name.encode(), -1))
        holding.acted_us.append(made.now_us)
        holding.over_us = made.now_us
        made.history.holdings.append(holding)
        if name == "c2":
            seen = Sighting("c3", RECORD, b"c2", holding.token, made.session)
            made.history.sightings.append(seen)
        made.multi((GUARD, RECORD, holding.token), (DELETE, RECORD, -1))
    return made


def test_legal_holds_pass() -> None:
    """Consecutive holds that are granted in the order of their requests pass."""
    assert fencing.check(_legal().history) == []


def _same_token(made: Handmade) -> None:
    first, second = made.history.holdings
    second.token = first.token


def _never_granted(made: Handmade) -> None:
    made.history.holdings[0].token += 1


def _tokens_fall(made: Handmade) -> None:
    first, second = made.history.holdings
    first.token, second.token = second.token, first.token


def _acts_too_late(made: Handmade) -> None:
    first, second = made.history.holdings
    first.acted_us.append(second.granted_us)


def _guard_lets_the_old_pass(made: Handmade) -> None:
    first, second = made.history.holdings
    op = made.multi((SET, "/r", b"late", -1))
    assert op.revision > second.token
    op.args = (((GUARD, RECORD, first.token), *op.args[0]),)


def _another_is_seen(made: Handmade) -> None:
    made.history.sightings[0].data = b"c1"


def _somebody_stays_in_the_queue(made: Handmade) -> None:
    made.history.final_tree = {"/lock": (b"", b""), "/lock/c-0000000001": (b"", b"")}


def _nobody_is_seen(made: Handmade) -> None:
    made.history.sightings[0].token += 1


@pytest.mark.parametrize(
    ("spoil", "rule"),
    [
        (_same_token, "grant"),
        (_never_granted, "grant"),
        (_tokens_fall, "order"),
        (_acts_too_late, "alone"),
        (_guard_lets_the_old_pass, "guard"),
        (_another_is_seen, "sighting"),
        (_nobody_is_seen, "sighting"),
        (_somebody_stays_in_the_queue, "orphan"),
    ],
)
def test_invalid_lock_history_is_reported_under_the_rule_it_breaks(
    spoil: Callable[[Handmade], None], rule: str
) -> None:
    made = _legal()

    spoil(made)

    found = fencing.check(made.history)
    assert any(problem.startswith(f"fencing/{rule}: ") for problem in found), found


def test_acting_on_a_lost_lock_is_not_reported_if_clock_drift_is_excessive() -> None:
    """Mutual exclusion is not guaranteed beyond the supported drift."""
    made = _legal()
    _acts_too_late(made)
    made.history.clocks_within_bounds = False

    assert fencing.check(made.history) == []
