"""The context in which a fault is injected: its target, duration and random choices."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from coord.raft.types import MemberRole
from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.engine.peers import host_name

if TYPE_CHECKING:
    from tests.system.sim.cluster import Cluster
    from tests.system.sim.member import Member
    from tests.system.sim.plan import Fault

Cut = list[tuple[str, str]]
"""Directions of links to cut, as (from, to) process names."""


class Strike:
    """The context passed to a function that injects a fault. Each fault has its own random number
    generator, ``stream``, so removing one fault from a plan does not change the random choices of
    the others."""

    def __init__(self, cluster: Cluster, fault: Fault) -> None:
        self.cluster = cluster
        self.fault = fault
        self.kernel = cluster.kernel
        self.stream = random.Random(fault.pick)
        self.length_us = fault.length_ms * US_PER_MS
        self.in_vain = False
        """Set if the fault found no target. The run's statistics then do not count the fault."""

    def later(self, undo: Callable[[], None]) -> None:
        """Schedule ``undo`` for the end of the fault."""
        self.at(self.length_us, undo)

    def at(self, delay_us: int, act: Callable[[], None]) -> None:
        """Run ``act`` after a delay, unless the fault phase has ended by then."""

        def unless_healed() -> None:
            if self.cluster.nemesis.active:
                act()

        self.kernel.schedule(delay_us, unless_healed)

    def ids(self) -> list[int]:
        """Return the ids of all servers, including spares and those that are down."""
        return sorted(self.cluster.members)

    def whom(self) -> Member:
        """Choose the targeted server. ``fault.who`` names a server or a role, such as ``leader``.
        If no server matches, any server is chosen."""
        members = self.cluster.members
        who = self.fault.who
        if who.startswith("n") and who[1:].isdigit():
            return members.get(int(who[1:])) or members[self.stream.choice(self.ids())]
        fitting = [member.id for member in self.cluster.running() if _has_role(member, who)]
        return members[self.stream.choice(fitting or self.ids())]

    def others(self, one: int) -> list[int]:
        return [node for node in self.ids() if node != one]


def _has_role(member: Member, who: str) -> bool:
    if who == "leader":
        return member.leads
    if who == "follower":
        return member.node is not None and not member.leads
    if who == "learner":
        node = member.node
        known = None if node is None else node.raft.membership.find(node.id)
        return known is not None and known.role is not MemberRole.VOTER
    return True


def both_ways(some: list[int], others: list[int]) -> Cut:
    """Return the links between two groups in both directions. Those at even positions lead from
    ``some`` to ``others``, and each is followed by its reverse."""
    pairs = []
    for one in some:
        for two in others:
            pairs.append((host_name(one), host_name(two)))
            pairs.append((host_name(two), host_name(one)))
    return pairs
