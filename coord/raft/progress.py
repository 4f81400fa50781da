"""The leader's record of each follower's log position and of the messages in flight to it."""

from __future__ import annotations

from collections import deque
from enum import Enum
from typing import TYPE_CHECKING

from coord.raft.pacing import Pacer
from coord.raft.types import Index

if TYPE_CHECKING:
    from coord.raft.types import Incarnation, NodeId, SnapshotMeta


class ProgressState(Enum):
    """How the leader replicates to a follower.

    - PROBE: the leader sends one entry batch at a time to find the follower's position, or waits
      for a snapshot.
    - REPLICATE: the leader pipelines entries without waiting for acknowledgements.
    - SNAPSHOT: the leader is sending a snapshot, and sends no entries.
    """

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """The replication state of one follower.

    Invariant: ``match < next``. In REPLICATE, the entries between them are in flight or lost.
    """

    __slots__ = (
        "commit_sent",
        "id",
        "incarnation",
        "inflight",
        "inflight_bytes",
        "last_heard",
        "match",
        "next",
        "pacer",
        "paused",
        "read_round",
        "snapshot",
        "snapshot_is_sending",
        "snapshot_offset",
        "snapshot_refused",
        "snapshot_silence",
        "snapshot_whole",
        "state",
    )

    def __init__(self, node: NodeId, incarnation: Incarnation, following: Index, now: int) -> None:
        self.id = node
        self.incarnation = incarnation
        """Identifies the follower's data directory. Answers with another value do not update this
        record."""
        self.match = Index(0)
        """The follower's log is known to be durable and equal to the leader's up to this index.
        Invariant: never decreases within a term."""
        self.next: Index = following
        """First index of the next AppendEntries."""
        self.state = ProgressState.PROBE
        self.paused = False
        """In PROBE, whether the leader holds back entries until the follower answers."""
        self.inflight: deque[tuple[Index, int]] = deque()
        """REPLICATE only: (last index, bytes) of each entry batch not yet acknowledged."""
        self.inflight_bytes = 0
        self.pacer = Pacer()
        """Tracks the entries and snapshot chunks in transit, across changes of ``state``."""
        self.commit_sent = Index(0)
        """The commit index that the leader assumes the follower will learn from the messages sent
        so far. Reporting the leader's durable index to the follower also raises this value, because
        the follower derives a commit index from that report (``follower.count_with_leader``)."""
        self.last_heard = now
        """The tick at which the leader last heard from the follower, used for check-quorum. It
        starts at the current tick, so that a follower is considered active at first."""
        self.read_round = 0
        """The number of the newest heartbeat that the follower has answered in this term. These
        answers confirm leadership for ReadIndex. Reset to 0 when the link to the follower
        closes."""
        self.snapshot: SnapshotMeta | None = None
        """The snapshot being sent. This field and the following ones apply only in SNAPSHOT."""
        self.snapshot_offset = 0
        """The number of bytes that the follower has confirmed."""
        self.snapshot_is_sending = False
        """Whether the last InstallSnapshot carried data. An empty one asks the follower how much of
        the file it has."""
        self.snapshot_whole = False
        """Whether the last chunk sent ended at the end of the snapshot file."""
        self.snapshot_refused = False
        """Whether the follower has reported that it cannot use the file."""
        self.snapshot_silence = 0
        """The number of ticks in which nothing was in transit to the follower. Sending an
        InstallSnapshot resets the count, and so does the follower's refusal of the file."""

    def become_probe(self) -> None:
        """Search for the follower's position again, starting after ``match``."""
        self.state = ProgressState.PROBE
        self.next = Index(self.match + 1)
        self.paused = False
        self._drop_inflight()

    def become_replicate(self) -> None:
        self.state = ProgressState.REPLICATE
        self.next = Index(self.match + 1)
        self.paused = False
        self._drop_inflight()

    def become_snapshot(self, meta: SnapshotMeta) -> None:
        """Start a snapshot transfer, because the entries that the follower needs are compacted."""
        self.state = ProgressState.SNAPSHOT
        self.paused = False
        self._drop_inflight()
        self.snapshot = meta
        self.snapshot_offset = 0
        self.snapshot_is_sending = False
        self.snapshot_whole = False
        self.snapshot_refused = False
        self.snapshot_silence = 0

    def _drop_inflight(self) -> None:
        self.inflight.clear()
        self.inflight_bytes = 0
        self.snapshot = None

    def sent(self, last: Index, size: int) -> None:
        """Record an AppendEntries that ends at index ``last``."""
        if self.state is ProgressState.PROBE:
            self.paused = True
            return
        self.next = Index(last + 1)
        self.inflight.append((last, size))
        self.inflight_bytes += size

    def acknowledged(self, match: Index) -> bool:
        """Record that the follower's log matches up to ``match``, and remove the messages that this
        acknowledges from ``inflight``. Returns whether ``self.match`` advanced."""
        inflight = self.inflight
        while inflight and inflight[0][0] <= match:
            self.inflight_bytes -= inflight.popleft()[1]
        if match <= self.match:
            return False
        self.match = match
        if self.next <= match:
            self.next = Index(match + 1)
        return True

    def has_room(self, max_count: int, max_bytes: int) -> bool:
        if self.state is ProgressState.REPLICATE:
            if self.pacer.bytes >= self.pacer.window:
                return False
            return len(self.inflight) < max_count and self.inflight_bytes < max_bytes
        return self.state is ProgressState.PROBE and not self.paused
