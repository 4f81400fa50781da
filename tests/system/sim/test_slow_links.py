"""A server behind a slow link catches up and serves its clients, without disturbing the others."""

from __future__ import annotations

import logging

import pytest

from tests.system.sim import slow_links
from tests.system.sim.slow_links import site

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("scenario", slow_links.SCENARIOS, ids=lambda it: it.__name__)
def test_a_scenario_holds(scenario):
    """Each scenario's docstring says what it requires."""
    with site() as at:
        scenario(at)


def test_a_follower_logs_once_that_it_has_no_room_and_once_that_it_has(caplog):
    """It used to stay behind without a word."""
    caplog.set_level(logging.INFO, "coord.node.core.snapshot_transfer")
    with site() as at:
        slow_links.without_room(at)

    refusal, recovery = [it for it in caplog.records if "leader's snapshot" in it.getMessage()]
    assert (refusal.levelname, recovery.levelname) == ("ERROR", "INFO")
    assert "bytes free" in refusal.reason
