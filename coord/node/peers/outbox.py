"""Batches outgoing peer messages and chooses the order in which they are sent.

Each message wakes the recipient's process. When servers share CPUs, that process can take CPU time
from a server that is answering a client. Less urgent messages are therefore sent last. They still
leave in the same event loop iteration, because a follower serves stale reads until it learns the
new commit index.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any

from coord.raft.messages import AppendAccepted, AppendEntries, Heartbeat

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.ports import Transport
    from coord.raft import Index, NodeId
    from coord.raft.messages import Message


class PeerOutbox:
    def __init__(
        self, awaiting: set[NodeId], transport: Transport, on_dropped: Callable[[NodeId], None]
    ) -> None:
        """``awaiting`` is ``RaftNode.awaiting``, the followers that recently forwarded writes.
        This class keeps that set up to date. ``on_dropped`` is called for each batch that the
        transport drops."""
        self.gathered: defaultdict[NodeId, list[Any]] = defaultdict(list)
        """The messages for the next ``send``, by peer."""
        self.deferred: dict[NodeId, Message] = {}
        """The messages to be sent last. Only the newest is kept for each peer.

        The leader defers heartbeats that only announce the commit index, except to followers in
        ``awaiting``. Such a heartbeat makes the follower apply entries, and so compete with the
        leader for CPU time. A follower defers its acknowledgement of entries that it knows are
        committed, since it can answer its own clients first.
        """
        self._awaiting = awaiting
        self._recent: set[NodeId] = set()
        self._transport = transport
        self._on_dropped = on_dropped

    def forwarded(self, peer: NodeId) -> None:
        """Record that the peer has forwarded writes. The peer's clients wait until the peer
        learns of the commit, so heartbeats to the peer must not be deferred."""
        self._awaiting.add(peer)
        self._recent.add(peer)

    def tick(self) -> None:
        """Remove from ``awaiting`` the peers that have forwarded nothing since the last tick."""
        if self._awaiting:
            self._awaiting.intersection_update(self._recent)
            self._recent.clear()

    def add(self, to: NodeId, message: object) -> None:
        self.gathered[to].append(message)

    def add_raft(self, message: Message, commit: Index) -> None:
        """Queue a Raft message, or defer it if it can wait. ``commit`` is our commit index."""
        peer = message.to
        if type(message) is Heartbeat:
            if message.read_round:
                self._drop_earlier_round(peer)
            may_wait = not message.read_round and peer not in self._awaiting
        else:
            may_wait = type(message) is AppendAccepted and message.match <= commit
        if may_wait:
            self.deferred[peer] = message
            return
        if type(message) is AppendEntries:
            # A deferred heartbeat is now redundant, because AppendEntries has the commit index.
            self.deferred.pop(peer, None)
        self.gathered[peer].append(message)

    def _drop_earlier_round(self, peer: NodeId) -> None:
        """Drop the last queued message if it is the heartbeat of an earlier ReadIndex round. The
        peer's answer to the new round confirms the earlier round's reads too."""
        queued = self.gathered.get(peer)
        if queued and type(queued[-1]) is Heartbeat and queued[-1].read_round:
            queued.pop()

    def send(self, peers: list[NodeId] | None = None) -> None:
        for peer in peers or list(self.gathered):
            messages = self.gathered.pop(peer)
            if peer in self.deferred:
                messages.append(self.deferred.pop(peer))
            if not self._transport.send(peer, messages):
                self._on_dropped(peer)

    def send_half(self) -> None:
        """Send to half (rounded up) of the peers that have queued messages, those in ``awaiting``
        first. If the peers with queued messages are exactly the other voters, that half and this
        server form a majority."""
        ranked = sorted(self.gathered, key=self._awaiting.__contains__, reverse=True)
        self.send(ranked[: (len(ranked) + 1) // 2])

    def send_deferred(self) -> None:
        deferred, self.deferred = self.deferred, {}
        for peer, message in deferred.items():
            self.add(peer, message)
        self.send()
