"""The callbacks through which the driver and its parts report to the rest of the server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from coord.raft import NodeId, SnapshotMeta, Term
    from coord.store.apply.applied import AppliedBatch


class DriverEvents(Protocol):
    """Implemented by ``Node``."""

    def on_flush(self) -> None:
        """A flush begins: hand over what has gathered (commands, read rounds)."""

    def on_membership(self) -> None:
        """The log has a new configuration, or a truncation has restored an earlier one."""

    def on_send_failed(self, peer: NodeId) -> None:
        """Messages to this peer were dropped."""

    def on_applied(self, batch: AppliedBatch) -> None:
        """The tree has taken these entries; called once per batch, in order."""

    def holds_apply(self) -> bool:
        """Whether apply must wait for watch events. Wake the applier when that ends."""
        ...

    def on_apply_stalled(self) -> None:
        """The tree could not be written for a while."""

    def on_quorum(self, read_id: int) -> None:
        """A majority has answered the rounds up to ``read_id``, whose index may be unapplied."""

    def on_reads_confirmed(self, read_id: int) -> None:
        """Rounds up to ``read_id`` may be served from the applied state."""

    def on_reads_dropped(self) -> None:
        """Outstanding read rounds are void; start new ones."""

    def on_leadership(self, term: Term, leader: NodeId) -> None:
        """Term or leader changed as this node sees it (leader 0: unknown)."""

    def on_transfer(self, term: Term) -> None:
        """This leader has asked another server to take over."""

    def on_installed(self) -> None:
        """A snapshot replaced the tree."""

    def on_snapshot_refused(self, meta: SnapshotMeta) -> None:
        """A follower could not use the snapshot that it was sent."""

    def on_fatal(self, error: BaseException) -> None:
        """The node cannot go on; nothing unacknowledged may be acknowledged any more."""
