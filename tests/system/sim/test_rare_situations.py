"""Runs a small, handwritten simulator plan for each situation that random plans rarely reach."""

from __future__ import annotations

from typing import Any, Final

import pytest

from tests.system.sim import keeping
from tests.system.sim.plan import Fault, Knobs, Plan
from tests.system.sim.run import run_plan

pytestmark = pytest.mark.slow

SMALL: Final[dict[str, Any]] = {
    "clients": 4,
    "depth": 1,
    "think_ms": 150,
    "operations_min": 60,
    "session_timeout_ms": 2_000,
    "patience_ms": 600,
    "fault_ms": 5_000,
}
CUT_OFF_MS: Final = 4_500
"""How long a server stays isolated: long enough for it and its clients to notice that it has no
quorum."""
ONE, ALL = 1, 0
"""Values of ``Fault.pick`` for an upgrade: ONE upgrades the named server, ALL each in turn."""
PLANS: Final[dict[str, dict[str, Any]]] = {
    "read without a quorum": {
        "seed": 1,
        "programs": ("reader", "reader", "register", "ephemerals"),
        "read_only": True,
        "fault_ms": 9_000,
        "faults": (
            Fault(500, "isolate", length_ms=CUT_OFF_MS, pick=0),
            Fault(2_000, "kill"),
            Fault(4_800, "isolate", "leader", length_ms=CUT_OFF_MS, pick=1),
        ),
    },
    "read waited for a write": {
        "seed": 7,
        "programs": ("register",),
        "zookeeper_every": 1,
        "keys": 1,
        "think_ms": 50,
        "faults": (
            # A read must give up on an entry that a stalled disk keeps from being applied.
            Fault(500, "stall", "follower"),
            Fault(1_500, "isolate", "leader", "uncommitted", length_ms=1_500),
            Fault(3_500, "stall", "follower", pick=1),
        ),
    },
    "membership published": {
        "seed": 2,
        "programs": ("directory", "watcher", "directory", "register"),
        "addresses": True,
        "spares": 1,
        "zookeeper_every": 2,
        "faults": (
            Fault(300, "add"),
            Fault(1_500, "promote"),
            Fault(2_500, "remove", "follower"),
            Fault(3_500, "add"),
        ),
    },
    "watch taken back": {
        "seed": 3,
        "programs": ("asker", "asker", "tree", "ephemerals"),
        "faults": (Fault(1_000, "clients"), Fault(2_500, "kill"), Fault(3_300, "clients")),
    },
    "quota refused": {
        "seed": 4,
        "programs": ("limited", "limited", "tree", "watcher"),
        "snapshot_ms": 500,
        "knobs": Knobs(behind_changes=1, checkpoint_entries=64, sample_entries=64),
        "faults": (
            Fault(500, "count"),
            Fault(1_000, "kill-all"),
            Fault(2_300, "count"),
            Fault(2_500, "isolate", "leader"),
            Fault(4_000, "count"),
        ),
    },
    "tree not trusted": {
        "seed": 5,
        "programs": ("limited", "sequence", "tree", "watcher"),
        "boot_ids": False,
        "snapshot_ms": 300,
        "knobs": Knobs(log_entries_kept=1),
        "fault_ms": 6_000,
        "faults": (
            *(Fault(500 + 700 * n, "tree-lost", length_ms=300, pick=7 * n) for n in range(7)),
            Fault(4_000, "power-all"),
        ),
    },
    "records of both widths": {
        "seed": 6,
        "programs": ("ephemerals", "register", "holder"),
        "snapshot_ms": 300,
        "knobs": Knobs(log_entries_kept=1, checkpoint_entries=64, sample_entries=64),
        "fault_ms": 7_000,
        "faults": (
            Fault(300, "upgrade", "n3", pick=ONE),
            # The upgraded n3 receives a snapshot from a server of the older version.
            Fault(900, "wipe", "n3"),
            Fault(2_000, "upgrade", length_ms=600, pick=ALL),
            Fault(4_500, "kill", "leader"),
            # The wiped follower receives session rows in both the old and the new format.
            Fault(5_200, "wipe", "follower"),
            Fault(6_200, "power-all"),
        ),
    },
    "upgrade finalized": {
        "seed": 8,
        "programs": ("ephemerals", "register", "holder"),
        "holds": True,
        "fault_ms": 6_000,
        "faults": (
            Fault(300, "upgrade", "n3", pick=ONE),
            # This request is refused, and must not end the hold once all servers are upgraded.
            Fault(1_300, "finalize", "n3"),
            Fault(1_800, "upgrade", length_ms=600, pick=ALL),
            Fault(5_000, "finalize", "follower"),
        ),
    },
}
"""The plans, by the name of the situation that each must reach."""


@pytest.mark.parametrize("situation", list(PLANS))
def test_each_plan_reaches_its_rare_situation_and_violates_no_rule(situation: str) -> None:
    result = run_plan(Plan(**{**SMALL, **PLANS[situation]}))

    assert not result.problems, keeping.report(result)
    assert result.reached[situation]
