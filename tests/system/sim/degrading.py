"""Makes a server slow in one of the ways of ``plan.DEGRADATIONS``, until ``repair``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.system.sim.engine.disk import DiskConditions
from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.engine.network import EVERYONE, PPM
from tests.system.sim.engine.process import QUOTA_PERIOD_US

if TYPE_CHECKING:
    from tests.system.sim.cluster import Cluster
    from tests.system.sim.member import Member
    from tests.system.sim.plan import Degradation


def degrade(cluster: Cluster, member: Member, how: Degradation, to: Member | None = None) -> None:
    """Degrade a running server. A fault of links affects only the one to ``to``, if that is given.
    The links to clients stay healthy."""
    assert member.writer is not None
    cluster.kernel.emit("nemesis", "degrade", f"{member.process.name} {how.kind} {how.amount}")
    if how.kind == "slow-disk":
        sync_us = how.amount * US_PER_MS
        member.writer.conditions = DiskConditions(sync_us * 9 // 10, sync_us * 13 // 10)
    elif how.kind == "stuck-disk":
        member.writer.hang()
    elif how.kind == "cpu":
        member.process.limit_cpu(QUOTA_PERIOD_US * how.amount // 100)
    elif to is not None:
        _degrade_link(cluster, member.process.name, to.process.name, how)
    elif how.kind == "bandwidth":
        _degrade_link(cluster, member.process.name, EVERYONE, how)
    else:
        for other in cluster.members.values():
            if other is not member:
                _degrade_link(cluster, member.process.name, other.process.name, how)


def _degrade_link(cluster: Cluster, near: str, far: str, how: Degradation) -> None:
    network = cluster.network
    paths = {"out": [(near, far)], "in": [(far, near)], "both": [(near, far), (far, near)]}
    for frm, to in paths[how.direction]:
        if how.kind == "bandwidth":
            network.limit(frm, to, how.amount)
        elif how.kind == "latency":
            network.throttle(frm, to, 0, how.amount * US_PER_MS)
        elif how.kind == "loss":
            network.lose_packets(frm, to, PPM * how.amount // 100)
        else:
            network.drop_large(frm, to)


def repair(cluster: Cluster) -> None:
    """End all degradations, and restart the servers that are down."""
    cluster.restore_conditions()
    cluster.repair()
