"""Tests that a leader whose disk hangs is replaced within a deadline, and that a leader with a full
disk keeps leading if no other member has free space.

These tests run in virtual time, so a busy machine cannot affect their deadlines.
``tests/system/disk_errors`` hangs the disks of real processes, but sets no deadlines.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest

from coord.model.znode import CreateMode
from coord.session.expiry import GRACE_MS
from coord.store.datadir.open import MemberStore
from tests.support.sampling import sampled
from tests.system.sim import programs
from tests.system.sim.chores import Setup
from tests.system.sim.clients import SimClient
from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_MS, US_PER_S
from tests.system.sim.history import Outcome
from tests.system.sim.plan import Plan
from tests.system.sim.tuned import in_force

pytestmark = pytest.mark.slow

USUAL_US: Final = 2 * US_PER_S
SUCCEEDED_WITHIN_US: Final = 3 * US_PER_S
"""The time allowed to replace a stuck leader: 2 s until it steps down, plus an election."""
STUCK_US: Final = 60 * US_PER_S


def _is_succeeded(cluster: Cluster, term: int) -> bool:
    """Whether a client has received the reply to a write that was logged after ``term``."""
    later = next((entry.index for entry in cluster.history.log if entry.term > term), None)
    return later is not None and any(
        op.is_write and op.outcome is Outcome.OK and op.revision > later
        for op in cluster.history.ops
    )


@pytest.mark.parametrize("seed", sampled(range(6), range(2)))
def test_new_leader_acknowledges_a_write_within_3_seconds_of_a_leader_disk_hang(seed: int) -> None:
    plan = Plan(seed, clients=3, library_every=seed % 2, programs=("register",), think_ms=50)
    cluster = Cluster(plan)
    with in_force(plan):
        cluster.prepare()
        cluster.add_clients()
        kernel = cluster.kernel
        kernel.run_until(kernel.now_us + USUAL_US)
        leader = next(member for member in cluster.running() if member.leads)
        assert leader.writer is not None
        term = cluster.history.log[-1].term

        leader.writer.stalled_until_us = kernel.now_us + STUCK_US

        deadline_us = kernel.now_us + SUCCEEDED_WITHIN_US
        assert kernel.run_while(lambda: not _is_succeeded(cluster, term), deadline_us)


def _fill_disks(cluster: Cluster, _: pytest.MonkeyPatch) -> None:
    for member in cluster.members.values():
        member.disk.free_bytes = 0


def _use_up_quota(_: Cluster, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MemberStore, "writes_allowed", lambda _: False)


def _term(cluster: Cluster) -> int:
    return max(member.node.raft.term for member in cluster.running() if member.node)


@pytest.mark.parametrize("use_up", [_fill_disks, _use_up_quota])
def test_sessions_end_in_time_while_no_member_has_space(
    use_up: Callable[[Cluster, pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """If no member has space, the leader stays and a dead client's session expires on time. Each
    change of leader would restart the session's timeout."""
    plan, held = Plan(1), f"{programs.EPHEMERALS}/held"
    cluster = Cluster(plan)
    with in_force(plan):
        cluster.prepare()
        program = Setup([programs.create(held, mode=CreateMode.EPHEMERAL)])
        client = SimClient(cluster.network, "holder", plan.nodes, program, cluster.history)
        client.start()
        kernel = cluster.kernel
        assert kernel.run_while(lambda: not program.done, kernel.now_us + USUAL_US)
        use_up(cluster, monkeypatch)
        kernel.run_until(kernel.now_us + USUAL_US)
        term = _term(cluster)

        client.vanish()

        within_us = (client.timeout_ms + GRACE_MS) * US_PER_MS + US_PER_S
        kernel.run_until(kernel.now_us + within_us)
        assert not any(held in member.tree() for member in cluster.running())
        assert _term(cluster) == term
