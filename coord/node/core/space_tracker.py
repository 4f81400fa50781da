"""Tracks which servers have free disk space, as reported with their session heartbeats.

Every server stores every write, so the leader decides whether enough voters have space and reports
the result to all. A leader whose disk is full also uses the reports to choose a successor.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.node.core.replacement import tolerance

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.raft import RaftNode
    from coord.raft.types import NodeId
    from coord.store.store import MemberStore


class SpaceBook:
    """What this node knows of its own disk and, while it leads, of the others'.

    The quota is no part of it: it is used up on every member at once.
    """

    def __init__(
        self,
        own_id: NodeId,
        raft: RaftNode,
        store: MemberStore,
        is_linked: Callable[[NodeId], bool],
    ) -> None:
        self._own_id = own_id
        self._raft = raft
        self._store = store
        self._is_linked = is_linked
        self._told: dict[NodeId, bool] = {}
        self.cluster_has_space = True
        """The leader's last result of ``is_enough``."""

    @property
    def has_space(self) -> bool:
        """This node's disk has."""
        return not self._store.space.disk_is_short

    def told(self, peer: NodeId, *, has_space: bool) -> None:
        """What another member says of its disk."""
        self._told[peer] = has_space

    def on_leadership(self) -> None:
        """What was told to an earlier leader may be long ago."""
        self._told.clear()

    def is_enough(self) -> bool:
        """A majority of the voters would be left if those without space ended, as they would: one
        full disk does not stop a cluster that can do without it. Asked while this node leads."""
        full = {peer for peer, has_space in self._told.items() if not has_space}
        if not self.has_space:
            full.add(self._own_id)
        if not full:
            return True
        _, majority, _ = tolerance(self._raft.membership)
        voters = {voter.id for voter in self._raft.membership.voters}
        up = {voter for voter in voters if voter == self._own_id or self._is_linked(voter)}
        return len(up - full) >= majority

    def unfit(self) -> set[NodeId]:
        """Members that have not said that they have space: they would lead no better."""
        members = self._raft.membership.members
        return {member.id for member in members if not self._told.get(member.id)}
