"""A slow minority does not slow the cluster, and a leader stays if no other would do better."""

from __future__ import annotations

import pytest

from tests.support.sampling import sampled
from tests.system.sim.plan import Degradation
from tests.system.sim.slow_servers import SCENARIOS, SEED, slow_minority

pytestmark = pytest.mark.slow

VARIANTS = {
    "leader-downlink",
    "follower-uplink",
    "follower-narrow-uplink",
    "follower-latency",
    "follower-loss",
    "follower-mtu",
    "follower-slow-disk",
    "follower-cpu",
    "leader-stuck-disk",
    "one-link-bandwidth",
    "two-of-five",
    "busy-session-follower",
    "dead-leader-slower-disk",
    "all-uplinks",
    "all-latency",
    "all-distant-and-large",
    "all-cpu",
    "all-links-before-load",
    "operators-choice-disk",
    "operators-choice-uplink",
    "handover-off-cpu",
    "two-faults-of-five",
    "hiccups-cpu",
    "hiccups-latency",
    "hiccups-uplink",
    "elections-often-stuck-disk",
    "elections-long-stuck-disk",
    "elections-uplink",
}
"""CI leaves these out. It runs the function of each with other arguments, and each kind of fault.
A scenario that was written for a real bug does not belong here."""


@pytest.mark.parametrize("name", sampled(SCENARIOS, SCENARIOS.keys() - VARIANTS))
def test_each_slow_server_scenario_passes(name):
    """The requirements are in the scenarios' docstrings, in ``slow_servers.py``."""
    SCENARIOS[name](SEED)


AT_THE_LIMITS = {
    "handover-after-the-kill": (Degradation("cpu", 2, large_bytes=520_000), 1200248),
    "mild-losses": (Degradation("loss", 10, "in", one_link=True), 1200485),
    "latency-under-large-writes": (
        Degradation("latency", 100, "in", voters=5, servers=2, large_bytes=200_000),
        2701040328,
    ),
    "slow-follower-elected": (
        Degradation("slow-disk", 60, voters=5, leader=False, leader_dies=True),
        1200784,
    ),
}


@pytest.mark.parametrize("name", AT_THE_LIMITS)
def test_slow_minority_checks_accept_runs_at_the_limits_of_the_guarantees(name):
    slow_minority(*AT_THE_LIMITS[name])
