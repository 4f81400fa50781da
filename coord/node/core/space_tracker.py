"""Tracks which servers have free disk space, so that the cluster can refuse writes in time.

Every server stores every write. Each server therefore reports the state of its disk to the leader,
along with its session heartbeats. The leader decides whether enough voters have space and reports
the result to all. A leader whose disk is full also uses the reports to choose a successor.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model.limits import MIB
from coord.node.core.replacement import tolerance

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.raft import RaftNode
    from coord.raft.types import NodeId
    from coord.store.store import MemberStore

HISTORY_KEPT_BYTES: Final = 1 * MIB
"""The amount of history that is too small to be worth dropping. It is subtracted when estimating
how much space dropping the history would free."""


class SpaceTracker:
    """The state of this server's disk and, on the leader, of the other servers' disks.

    Each server checks the storage quota locally, because all members store the same data.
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
        self._fit_without_history: dict[NodeId, bool] = {}
        self.cluster_has_space = self.has_space
        """Whether a leader last reported that enough voters have space (see ``is_enough``). Until
        the first report, whether this server had space at startup."""
        self.has_leader_reported = False

    @property
    def has_space(self) -> bool:
        return not self._store.space.disk_is_short

    @property
    def is_over_quota(self) -> bool:
        return self._store.space.is_over_quota()

    def accepts_writes(self) -> bool:
        """Whether disk space and the storage quota allow writes through this server. Callers must
        also check ``cluster_has_space``.

        A server with a full disk still proposes writes if a majority has space. Refusing would save
        nothing, because the server must also store the writes that other servers propose. If its
        log or tree stays unwritable, the server exits or disconnects its clients, which resume
        elsewhere.
        """
        if self._store.writes_allowed():
            return True
        if self.has_space or self.is_over_quota:
            return False
        return self.is_enough() if self._raft.leader == self._own_id else self.cluster_has_space

    @property
    def fits_without_history(self) -> bool:
        """Whether this server's disk space and quota would allow writes if history were dropped.

        However, it returns False if a new, smaller snapshot alone would end a shortage. This avoids
        dropping history needlessly.
        """
        space = self._store.space
        if space.reason and space.would_allow_writes_without(0):
            return False
        droppable = max(0, self._store.machine.history_bytes - HISTORY_KEPT_BYTES)
        return space.would_allow_writes_without(droppable)

    def told(self, peer: NodeId, *, has_space: bool, fits_without_history: bool) -> None:
        self._told[peer] = has_space
        self._fit_without_history[peer] = fits_without_history

    def on_leader_report(self, *, has_space: bool) -> None:
        self.cluster_has_space = has_space
        self.has_leader_reported = True

    def on_leadership(self) -> None:
        """Discard the reports after a leader change, because they may be out of date."""
        self._told.clear()
        self._fit_without_history.clear()

    def is_enough(self) -> bool:
        """On the leader, whether enough voters have free space.

        A reachable majority is enough, because the cluster survives if the other servers fail.

        A voter that has not reported yet is assumed to have space if ``cluster_has_space`` is true.
        A new leader has no reports, so assuming space in all cases would make a cluster with full
        disks accept writes after every election.
        """
        return self._is_enough(if_silent=self.cluster_has_space)

    def _is_enough(self, *, if_silent: bool) -> bool:
        has_space = {**self._told, self._own_id: self.has_space}
        # Ignore reachability while there is no sign of a shortage.
        if if_silent and all(has_space.values()):
            return True
        return self._is_majority(lambda voter: has_space.get(voter, if_silent))

    def is_history_in_the_way(self) -> bool:
        """Whether this leader should drop history: too few voters have space, and a majority would
        have space without the history. The leader relies on each voter's report, because that
        voter's disk may be full of unrelated files."""
        if self._raft.leader != self._own_id or self._is_enough(if_silent=True):
            return False
        fit = {**self._fit_without_history, self._own_id: self.fits_without_history}
        return self._is_majority(lambda voter: fit.get(voter, False))

    def _is_majority(self, counts: Callable[[NodeId], bool]) -> bool:
        _, majority, _ = tolerance(self._raft.membership)
        voters = [voter.id for voter in self._raft.membership.voters]
        up = [voter for voter in voters if voter == self._own_id or self._is_linked(voter)]
        return sum(map(counts, up)) >= majority

    def unfit(self) -> set[NodeId]:
        """The members that should not take over as leader, because they have either reported a
        shortage of disk space or not reported yet."""
        members = self._raft.membership.members
        return {member.id for member in members if not self._told.get(member.id)}
