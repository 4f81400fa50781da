"""A server behind a slow link catches up and serves its clients, without disturbing the others."""

from __future__ import annotations

import logging

import pytest

from tests.system.sim import slow_links
from tests.system.sim.slow_links import site

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("scenario", slow_links.SCENARIOS, ids=lambda it: it.__name__)
def test_each_slow_link_scenario_passes(scenario):
    """The requirements are in the scenarios' docstrings, in ``slow_links.py``."""
    with site() as at:
        scenario(at)


def test_follower_logs_a_lack_of_space_for_a_snapshot_and_the_recovery_once_each(caplog):
    caplog.set_level(logging.INFO, "coord.node.core.snapshot_transfer")
    with site() as at:
        slow_links.without_room(at)

    refusal, recovery = [it for it in caplog.records if "leader's snapshot" in it.getMessage()]
    assert (refusal.levelname, recovery.levelname) == ("ERROR", "INFO")
    assert "bytes free" in refusal.reason
