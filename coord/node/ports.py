"""A node's interfaces to the clock, event loop, network and process.

The real server (``coord.app``) and the simulator each provide implementations.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from coord.health.reports import ProcessDiagnostics
    from coord.model.errors import CoordError
    from coord.model.events import WatchEvent
    from coord.raft.types import Membership, NodeId, SnapshotMeta


class Clock(Protocol):
    def monotonic_ms(self) -> int:
        """Milliseconds on a monotonic clock. It keeps running in system suspend where possible."""
        ...

    def wall_ms(self) -> int:
        """Unix milliseconds. This clock can jump."""
        ...


class Cancellable(Protocol):
    def cancel(self) -> None: ...


class Loop(Protocol):
    """Runs calls on the node's one thread."""

    def call_soon(self, call: Callable[[], None], /) -> object:
        """Run ``call`` soon, but not before the current callback has returned."""
        ...

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> Cancellable: ...


class Offload(Protocol):
    """Runs slow computations, such as password hashing. A real server uses another thread."""

    def __call__(self, work: Callable[[], Any], done: Callable[[Any], None], /) -> None:
        """Run ``work``, then pass its result to ``done`` on the node's thread."""
        ...


class Host(Protocol):
    """The process that a node runs in. No method is called while the node is being constructed."""

    def after_timer(self) -> None:
        """Called from the node's timer at least every ``periodic.UPKEEP_MS``, so that the
        host can do its periodic work without a timer of its own."""
        ...

    def on_new_leader(self) -> None:
        """Called when the node adds to its history of leaders, so that the host can save it."""
        ...

    def on_snapshot_refused(self, meta: SnapshotMeta) -> None:
        """A follower could not use this snapshot, so its file may be damaged."""
        ...

    def process_info(self) -> ProcessDiagnostics:
        """Diagnostics about the process, such as its settings, files and connections."""
        ...

    def refused_connections(self) -> int:
        """The number of native and ZooKeeper connections that a connection limit has refused."""
        ...


class PeerHandler(Protocol):
    """The callbacks through which a transport reports messages and link changes."""

    def before_input(self) -> None:
        """Called before received bytes are handled, so that the node can first detect whether its
        own process has been stalled. One call may cover a whole iteration of the event loop."""
        ...

    def on_messages(self, peer: NodeId, incarnation: int, messages: list[Any]) -> None:
        """Messages have arrived from an admitted member. They are in the order sent. The list is
        empty if the bytes that arrived do not complete a message yet."""
        ...

    def on_link_up(self, peer: NodeId, hello: dict[str, Any]) -> None:
        """A peer was admitted, sent a new hello (handshake message), or became or ceased to be a
        member. Calls may repeat."""
        ...

    def on_link_lost(self, peer: NodeId) -> None:
        """The last connection to the peer's process has ended. Not called during shutdown."""
        ...


class Transport(Protocol):
    """Sends batches of messages to peers. It drops a batch instead of blocking."""

    @property
    def received_bytes(self) -> int:
        """Bytes received from all peers, including incomplete messages. 0 in ``coord.testing``."""
        ...

    def start(self, handler: PeerHandler) -> None:
        """Start connecting to peers, and report to ``handler``."""
        ...

    def set_members(self, membership: Membership) -> None:
        """Set the membership that decides which peers are dialled and accepted."""
        ...

    def set_feature_level(self, level: int) -> None:
        """Refuse peers that do not support the cluster's feature level."""
        ...

    def settled(self) -> None:
        """Tell the peers that a committed membership lists this server (see ``Hello.empty``)."""
        ...

    def send(self, to: NodeId, messages: Sequence[Any]) -> bool:
        """Queue a batch. Returns False if it was dropped."""
        ...

    def reset(self, peer: NodeId) -> None:
        """Close the connections to a peer, discard their queued data, and dial the peer again."""
        ...

    def close(self) -> None: ...


class Codec(Protocol):
    """Encodes replies and events for one connection.

    ``xid`` identifies the request being answered. It holds the client's request number, and may
    also hold information that the codec added when decoding the request.

    ZooKeeper's codec returns b"" for watch streams and notices.
    """

    is_zookeeper: ClassVar[bool]
    """Whether this is the ZooKeeper codec. False for the wrapper that audits a codec's replies."""

    def closes_on(self, error: CoordError | int) -> bool:
        """Whether the protocol can report ``error`` only by closing the connection."""
        ...

    def reply(self, xid: int, revision: int, body: tuple[Any, ...]) -> bytes: ...

    def value_reply(self, xid: int, revision: int, body: tuple[Any, ...]) -> tuple[bytes, ...]:
        """Encode the reply to a get in pieces, so that a large value is not copied."""
        ...

    def error(
        self,
        xid: int,
        revision: int,
        error: CoordError | int,
        message: str = "",
        detail: object = None,
    ) -> bytes: ...

    def changes(self, events: Sequence[WatchEvent], *, with_values: bool) -> bytes:
        """Encode watch events as the ``changes`` argument of ``Codec.events``. ``events`` is empty
        for a bookmark, a message that only reports a watch stream's progress."""
        ...

    def events(
        self, watch_id: int, revision: int, part: int, complete: bool, changes: bytes
    ) -> bytes: ...

    def one_shot(self, event: WatchEvent) -> bytes: ...

    def cancelled(self, watch_id: int, revision: int, error: CoordError) -> bytes:
        """Encode the notice that the server has cancelled a watch stream."""
        ...

    def notice(self, revision: int, reason: str, message: str) -> bytes:
        """Encode the notice that the server is about to close the connection, with the reason."""
        ...


class ClientLink(Protocol):
    """One client's byte stream, seen from the node."""

    def write(self, data: bytes) -> None:
        """Queue bytes. A client that leaves too much output unread is disconnected."""
        ...

    def close(self) -> None:
        """Close the stream after trying to send the queued bytes. Output that is being held back
        because session heartbeats are unconfirmed is dropped."""
        ...

    def pause_reading(self) -> None:
        """Stop reading the socket, if any, until ``resume_reading`` is called."""
        ...

    def resume_reading(self) -> None: ...
