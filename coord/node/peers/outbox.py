"""Batches outgoing peer messages and chooses the order in which they are sent.

Each message wakes its recipient. When servers share CPUs, that can delay a server for which a
client is waiting, so messages that no client waits for are sent last.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final

from coord.raft.messages import AppendAccepted, AppendEntries, Heartbeat

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.ports import Clock, Loop, Transport
    from coord.raft import Index, NodeId
    from coord.raft.messages import Message

DEFERRAL_MS: Final = 4
"""While writes follow each other at least this closely, news waits for the next one, and no longer.
It saves a peer, and whoever shares its processor, half of the times that it is woken."""


class PeerOutbox:
    """Of one node."""

    def __init__(
        self,
        awaiting: set[NodeId],
        transport: Transport,
        clock: Clock,
        loop: Loop,
        wake: Callable[[], None],
        on_dropped: Callable[[NodeId], None],
    ) -> None:
        """``awaiting``: kept here for the core (``RaftNode.awaiting``). ``wake`` asks for a flush,
        which ends with ``send_deferred``. ``on_dropped`` is told of each batch that was not
        sent."""
        self.gathered: defaultdict[NodeId, list[Any]] = defaultdict(list)
        """What the next ``send`` takes."""
        self.deferred: dict[NodeId, Message] = {}
        """What a peer has no use for yet, the newest for each. A leader's news of the commit index
        would wake a follower to apply what the leader applies for a client that waits; and nobody
        needs a follower's acknowledgement of what is committed already."""
        self._awaiting = awaiting
        self._recent: set[NodeId] = set()
        self._transport = transport
        self._on_dropped = on_dropped
        self._clock = clock
        self._loop = loop
        self._wake = wake
        self._wrote_ms = 0
        self._next_is_near = False
        """The last two writes came within DEFERRAL_MS, so another one probably will."""
        self._timer_runs = False

    def wrote(self) -> None:
        """The next flush writes to the log."""
        now_ms = self._clock.monotonic_ms()
        self._next_is_near = now_ms - self._wrote_ms <= DEFERRAL_MS
        self._wrote_ms = now_ms

    def forwarded(self, peer: NodeId) -> None:
        """This node's clients write: they wait until it has applied their commands."""
        self._awaiting.add(peer)
        self._recent.add(peer)

    def tick(self) -> None:
        """Whose last command came two ticks ago has no client that waits."""
        if self._awaiting:
            self._awaiting.intersection_update(self._recent)
            self._recent.clear()

    def add(self, to: NodeId, message: object) -> None:
        """Leaves with the next ``send``."""
        self.gathered[to].append(message)

    def add_raft(self, message: Message, commit: Index) -> None:
        """Leaves with the next ``send``, or with ``send_deferred`` if it may wait. ``commit``: this
        node's commit index."""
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
            self.deferred.pop(peer, None)  # It brings the commit index itself.
        self.gathered[peer].append(message)

    def _drop_earlier_round(self, peer: NodeId) -> None:
        """The answer to a round also confirms all earlier ones."""
        queued = self.gathered.get(peer)
        if queued and type(queued[-1]) is Heartbeat and queued[-1].read_round:
            queued.pop()

    def send(self, peers: list[NodeId] | None = None) -> None:
        """Send one batch to each of ``peers``, by default to all that have messages gathered."""
        for peer in peers or list(self.gathered):
            messages = self.gathered.pop(peer)
            if peer in self.deferred:
                messages.append(self.deferred.pop(peer))
            if not self._transport.send(peer, messages):
                self._on_dropped(peer)

    def send_half(self) -> None:
        """To as many peers as make a majority with this node, those first whose clients wait."""
        ranked = sorted(self.gathered, key=self._awaiting.__contains__, reverse=True)
        self.send(ranked[: (len(ranked) + 1) // 2])

    def send_deferred(self) -> None:
        """What could wait has to go now, or with the next write if that is near."""
        if self._next_is_near:
            self._hold()
            return
        deferred, self.deferred = self.deferred, {}
        for peer, message in deferred.items():
            self.add(peer, message)
        self.send()

    def hurry(self) -> None:
        """This node is about to be busy for a while: what waits for it to finish leaves now."""
        self._next_is_near = False
        self.send_deferred()

    def _hold(self) -> None:
        if not self._timer_runs:
            self._timer_runs = True
            self._loop.call_later(DEFERRAL_MS, self._end_hold)

    def _end_hold(self) -> None:
        self._timer_runs = False
        if self.deferred:
            self._next_is_near = False
            self._wake()
