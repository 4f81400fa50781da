"""Chooses the majority of servers (the *core*) that is healed first when a run's faults end, and
keeps the other servers unavailable.

A cluster must make progress whenever a majority of its voters is running and connected. A run
therefore heals a random majority, requires progress from it alone, and only then heals the rest.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from coord.raft.types import MemberRole
from coord.raft.violation import require

if TYPE_CHECKING:
    from coord.raft.types import Membership
    from tests.system.sim.cluster import Cluster
    from tests.system.sim.member import Member


class Stuck(AssertionError):  # noqa: N818 (names the finding)
    """The cluster made no progress although no fault prevented it."""


def choose_core(cluster: Cluster) -> list[int]:
    """Choose servers that must be able to make progress alone, using ``plan.core`` as the seed.

    The result is all servers if no smaller set is found, which can happen during a membership
    change or after a disk was wiped.
    """
    stream = random.Random(cluster.plan.core)
    order = sorted(cluster.members)
    stream.shuffle(order)
    committed = cluster.committed()
    for count in range(1, len(order)):
        chosen = [cluster.members[node] for node in order[:count]]
        if any(_can_lead(member, chosen, committed) for member in chosen):
            return sorted(order[:count])
    return sorted(order)


def _can_lead(one: Member, core: list[Member], committed: int) -> bool:
    """Whether the servers in ``core`` can elect ``one`` and continue without the others.

    The log of ``one`` must have every committed entry. A majority of the voters in its membership
    (of both sets, in a joint configuration) must be in ``core`` and have logs no newer than its
    own. This must also hold if joining learners count as voters, because the leader considers an
    unreachable learner alive for an election timeout and may still promote it.
    """
    view = one.durable(one.key)
    if view is None or view.last_index() < committed:
        return False
    membership = view.membership
    behind = {member.key for member in core if _position(member) <= _position(one)}
    groups = [{(m.id, m.incarnation) for m in membership.voters}]
    joining = {(m.id, m.incarnation) for m in membership.learners if m.role is MemberRole.JOINING}
    groups.append(groups[0] | joining)
    if membership.is_joint:
        groups.append({(m.id, m.incarnation) for m in membership.outgoing})
    return one.key in groups[0] and all(len(behind & group) > len(group) // 2 for group in groups)


def _position(member: Member) -> tuple[int, int]:
    """Return the (term, index) of the last durable entry."""
    view = member.durable(member.key)
    if view is None:
        return (0, 0)
    last, marker = view.last_index(), view.marker
    if marker is not None and marker.index == last:
        return (int(marker.term), int(last))
    return (int(view.term(last) or 0), int(last))


class Settled:
    """Checks that healing the remaining servers does not depose the leader of the first majority.

    The check is skipped if a change of leader would be legitimate: some server knows a later term,
    a leadership transfer is in progress, the leader is not a voter or is in a joint configuration,
    or the membership changes before ``check`` is called.
    """

    def __init__(self, cluster: Cluster) -> None:
        leaders = [member for member in cluster.running() if member.leads]
        leader = max(leaders, key=_term, default=None)
        newest = max(map(_term, cluster.members.values()))
        is_calm = (
            leader is not None
            and _term(leader) == newest
            and leader.key in leader.voters()
            and not _hands_over(leader)
        )
        self._leader = leader if is_calm else None
        self._term = newest
        self._membership = _membership(self._leader)

    def check(self) -> None:
        """Check, at the end of the run, that the leader still leads in the same term."""
        leader = self._leader
        if leader is not None and _membership(leader) == self._membership:
            require(
                leader.leads and _term(leader) == self._term,
                "healthy-leaders-stay",
                f"node {leader.id} led term {self._term} and all was well; now it is in term"
                f" {_term(leader)}",
            )


def _term(member: Member) -> int:
    """Return the server's current term, from its disk if it is not running."""
    if member.node is not None:
        return int(member.node.raft.term)
    view = member.durable(member.key)
    return 0 if view is None else int(view.hard_state.term)


def _hands_over(member: Member) -> bool:
    return member.node is not None and bool(member.node.raft.transferee)


def _membership(member: Member | None) -> Membership | None:
    return None if member is None or member.node is None else member.node.raft.membership


def banish(cluster: Cluster, core: list[int]) -> None:
    """Crash each server outside ``core``, or isolate it from all servers and clients."""
    stream = random.Random(cluster.plan.core + 1)
    names = [member.process.name for member in cluster.members.values()]
    names += [client.process.name for client in cluster.clients]
    for node, member in sorted(cluster.members.items()):
        if node in core:
            continue
        if stream.randrange(2):
            member.process.crash(power=bool(stream.randrange(2)))
            continue
        name = member.process.name
        for other in names:
            if other != name:
                cluster.network.cut(name, other)
                cluster.network.cut(other, name)
