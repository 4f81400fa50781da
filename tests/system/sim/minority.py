"""Degrades a minority of the voters, and requires normal service for the clients of the others."""

from __future__ import annotations

from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Final

from coord.health.speeds import LARGE_BYTES
from tests.system.sim.degrading import degrade
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.plan import LINK_DEGRADATIONS
from tests.system.sim.service import LARGE_US_PER_BYTE, Service, serving

if TYPE_CHECKING:
    from tests.system.sim.cluster import Cluster
    from tests.system.sim.member import Member
    from tests.system.sim.plan import Degradation

LINK_BOUND_S: Final = 5
SERVER_BOUND_S: Final = 10
ONE_LINK_S: Final = 0.1
"""A delay that affects only one follower must be greater than others to cause a handover."""
BUSY_S: Final = 0.5
"""A link that needs this long for each large write is busy three quarters of the time."""
RESUME_SYNCS: Final = 20
"""If the majority needs a slow disk, writes get the time of this many syncs to resume, in addition
to SERVER_BOUND_S. Each attempt at an election takes several, and so does a client's return."""


def bound_s(how: Degradation) -> int:
    """How long writes may be slow."""
    return LINK_BOUND_S if how.kind in LINK_DEGRADATIONS else SERVER_BOUND_S


def _tolerated_s(how: Degradation) -> float:
    """The delay that a fault of the leader may add to a write without causing a handover."""
    return _narrow_link_s(how) + _forwarding_s(how) + (ONE_LINK_S if how.one_link else 0)


def _forwarding_s(how: Degradation) -> float:
    """Under writes of hundreds of kilobytes, a leader may stay if its round trips are within
    LARGE_US_PER_BYTE for all copies. ``require_normal`` allows for the commit's round trip, but a
    write that a follower forwards needs a second one."""
    if how.kind != "latency" or how.one_link or how.large_bytes < 200_000:
        return 0
    round_trip_s = how.amount / 1_000 * (2 if how.direction == "both" else 1)
    copies_s = how.large_bytes * (how.voters - 1) * LARGE_US_PER_BYTE / US_PER_S
    return round_trip_s if round_trip_s <= copies_s else 0


def _narrow_link_s(how: Degradation) -> float:
    """A leader is replaced only if it is slow most of the time. On a link that is often idle, a
    write may thus find one round of large pings and the copies of one large write ahead of it."""
    if how.kind != "bandwidth":
        return 0
    links = 1 if how.one_link else how.voters - 1
    copies = 1 if how.direction == "in" else links
    busy_s = copies * how.large_bytes / how.amount
    if busy_s >= BUSY_S:
        return 0
    directions = 2 if how.direction == "both" else 1
    return min(1, directions * (busy_s + links * LARGE_BYTES / how.amount))


def _was_mild(cluster: Cluster, how: Degradation, from_us: int, to_us: int) -> bool:
    """Whether a single lossy link added less than ONE_LINK_S to most round trips of a period.
    Losses are random, so only the network's record can tell."""
    if how.kind != "loss" or not how.one_link:
        return False
    directions = [
        [delay_us for at_us, delay_us in delays if from_us <= at_us <= to_us]
        for delays in cluster.network.loss_delays.values()
    ]
    return all(directions) and sum(map(median, directions)) < ONE_LINK_S * US_PER_S


def run(cluster: Cluster, how: Degradation) -> None:
    """Run the phase on a cluster that has not started. Raises InvariantViolation."""
    with serving(cluster) as service:
        leader, followers = service.leader, service.followers
        slow = ([leader, *followers] if how.leader else followers)[: how.servers]
        far = service.stream.choice(service.others(slow)) if how.one_link else None
        dies = how.leader_dies and not how.leader
        healthy = service.others([*slow, leader] if dies else slow)
        is_majority = len(healthy) > how.voters // 2

        if is_majority and dies:
            service.wait_no_abandoned()  # The slow server may win the election.
        if is_majority:
            service.add_load(healthy, how.large_bytes)
        else:
            service.add_patient_load([*healthy, *slow])
        _add_roamers(service, slow[0])
        mortal = service.add_mortal(service.stream.choice(healthy))
        # Let each client send a heartbeat, and vary the time since the last large pings.
        service.pass_s(service.stream.uniform(1.2, 6.2))

        cluster.invariants.reached["minority degraded"] += 1
        may_change = dies or leader in slow or leader is far
        service.allow_elections(how.servers + 1 if may_change else 0)
        for member in slow:
            degrade(cluster, member, how, far)
        if dies:
            service.pass_s(service.stream.uniform(0, 2))
            leader.process.crash()
        if not is_majority:
            service.require_writes(SERVER_BOUND_S + RESUME_SYNCS * how.amount / 1_000)
            return
        # A new leader cannot know which server a silent client was using, so it has to wait as for
        # a client of the slow one. ``slow_servers.unknown_dead_client`` checks that longer bound.
        if not may_change:
            service.kill(mortal)
            service.require_normal(bound_s(how))
        else:
            was_mild = partial(_was_mild, cluster, how)
            service.require_normal(bound_s(how), _tolerated_s(how), was_mild)
            # A leader whose slowness was tolerable so far may still hand over.
            service.require_expiry(mortal)
        cluster.invariants.reached["slow leader replaced"] += how.leader and not leader.leads


def _add_roamers(service: Service, first: Member) -> None:
    """Start idle clients on a server that will be degraded. They may move to any other."""
    for client in service.add_idlers([first]):
        client.servers = list(service.cluster.members)
