"""Cluster states, such as an election, in which a fault is most likely to expose a bug. A planned
fault can be delayed until the cluster is in one of them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from coord.raft import Role

if TYPE_CHECKING:
    from coord.raft import RaftNode
    from tests.system.sim.cluster import Cluster


def _cores(cluster: Cluster) -> Iterator[RaftNode]:
    for member in cluster.members.values():
        if member.node is not None:
            yield member.node.raft


def _uncommitted(raft: RaftNode) -> bool:
    return raft.role is Role.LEADER and raft.last_index > raft.commit


def _elects(raft: RaftNode) -> bool:
    return raft.role in {Role.CANDIDATE, Role.PRE_CANDIDATE}


def _any_of(holds: Callable[[RaftNode], bool]) -> Callable[[Cluster], bool]:
    return lambda cluster: any(holds(raft) for raft in _cores(cluster))


def _snapshot_arrives(cluster: Cluster) -> bool:
    """Whether a server has received part of a snapshot that it has not yet verified."""
    return any(member.disk.parts for member in cluster.members.values())


def _snapshot_is_ahead(cluster: Cluster) -> bool:
    """Whether a server has a verified snapshot that it has not yet installed."""
    return any(
        meta.index > member.store.machine.applied_index
        for member in cluster.running()
        if member.store is not None
        for meta, _ in member.disk.kept.values()
    )


IN_PHASE: Final[dict[str, Callable[[Cluster], bool]]] = {
    "uncommitted": _any_of(_uncommitted),
    "election": _any_of(_elects),
    "snapshot": _snapshot_arrives,
    "joint": _any_of(lambda raft: raft.membership.is_joint),
    "confirming": _any_of(lambda raft: raft._raft.change is not None),
    "transfer": _any_of(lambda raft: bool(raft.transferee)),
    "installing": _any_of(lambda raft: raft._raft.installing is not None),
    "verified": _snapshot_is_ahead,
}
