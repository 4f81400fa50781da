"""The callbacks through which the Raft driver and its helpers report to the rest of the server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Collection

    from coord.model.steps import Steps
    from coord.raft import NodeId, SnapshotMeta, Term
    from coord.store.apply.applied import AppliedBatch


class DriverEvents(Protocol):
    """The driver's callbacks, which ``Node`` implements."""

    def on_flush(self) -> None:
        """The driver is about to process its queued input. The implementation should hand its
        pending commands and reads to the driver now, so that they are processed with that input."""

    def first_commands(self) -> list[bytes]:
        """The commands that must precede all others of this leader's term. Called once per term,
        when the leader has applied all earlier terms."""
        ...

    def on_membership(self) -> None:
        """An appended entry, a truncation or a snapshot may have changed the configuration."""

    def on_send_failed(self, peer: NodeId) -> None:
        """Messages to this peer were dropped."""

    def on_applied(self, batch: AppliedBatch) -> None:
        """A batch was applied to the tree. Called once per batch, in order."""

    def holds_apply(self) -> bool:
        """Whether applying must pause so that the delivery of watch events can catch up. Call
        ``Applier.wake`` when the pause ends."""
        ...

    def commands_after_reads(self) -> Collection[bytes]:
        """The commands that must not be applied until ``serve_reads_before`` has run for them."""
        ...

    def serve_reads_before(self, command: bytes) -> Steps[None]:
        """Serve the reads that must not see ``command``, which is the next to be applied."""
        ...

    def on_apply_stalled(self) -> None:
        """Writing to the tree keeps failing. Repeated while the failures continue, once per
        ``applier.APPLY_FAILURES_TO_LEAVE`` attempts."""

    def on_quorum(self, read_id: int, index: int) -> None:
        """A quorum has confirmed the leader for the ReadIndex requests up to ``read_id``, whose
        read index is ``index``. This server may not have applied that index yet."""

    def on_reads_confirmed(self, read_id: int) -> None:
        """The reads up to ``read_id`` may be served, because their read index has been applied."""

    def on_reads_dropped(self) -> None:
        """Raft has dropped unconfirmed reads. Request a read index for them again."""

    def on_leadership(self, term: Term, leader: NodeId) -> None:
        """The term or the known leader has changed. ``leader`` is NO_NODE if none is known."""

    def on_transfer(self, term: Term) -> None:
        """This server has begun to transfer its leadership of ``term``."""

    def on_installed(self) -> None:
        """A snapshot replaced the tree."""

    def on_snapshot_refused(self, meta: SnapshotMeta) -> None:
        """A follower could not use the snapshot that it was sent."""

    def on_fatal(self, error: BaseException) -> None:
        """The server must stop, and must not acknowledge anything more."""
