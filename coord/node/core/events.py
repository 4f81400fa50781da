"""The callbacks through which the driver and its parts report to the rest of the server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from coord.raft import NodeId, SnapshotMeta, Term
    from coord.store.apply.applied import AppliedBatch


class DriverEvents(Protocol):
    """Implemented by ``Node``."""

    def on_flush(self) -> None:
        """The driver begins a flush. Pass it the queued commands and read rounds."""

    def on_membership(self) -> None:
        """The log has a new configuration, or a truncation has restored an earlier one."""

    def on_send_failed(self, peer: NodeId) -> None:
        """Messages to this peer were dropped."""

    def on_applied(self, batch: AppliedBatch) -> None:
        """A batch was applied to the tree. Called once per batch, in order."""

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
        """Raft has dropped unconfirmed read rounds. Start new ones."""

    def on_leadership(self, term: Term, leader: NodeId) -> None:
        """The term or the known leader has changed. ``leader`` is NO_NODE if none is known."""

    def on_transfer(self, term: Term) -> None:
        """This leader has asked another server to take over."""

    def on_installed(self) -> None:
        """A snapshot replaced the tree."""

    def on_snapshot_refused(self, meta: SnapshotMeta) -> None:
        """A follower could not use the snapshot that it was sent."""

    def on_fatal(self, error: BaseException) -> None:
        """The server must stop, and must not acknowledge anything more."""
