"""Interfaces between the gateway and its request handlers, which keep their imports one-way."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from coord.model.errors import CoordError
    from coord.model.requests import Connect
    from coord.node.gateway.admission import Admission
    from coord.node.gateway.connection import Connection, Pause
    from coord.store.apply.applied import Applied


class Responder(ABC):
    """The part of the gateway that request handlers use.

    A base class rather than a protocol, so that mypyc compiles calls to it as native calls.
    """

    admission: Admission
    attachments: Handshakes
    flush: Callable[[], None]
    """Write all queued frames to their sockets."""

    @abstractmethod
    def send(self, conn: Connection, frame: bytes) -> None:
        """Queue a frame."""

    @abstractmethod
    def send_pieces(self, conn: Connection, pieces: tuple[bytes, ...]) -> None:
        """Send a frame with a large value. It is copied only if it must wait behind events."""

    @abstractmethod
    def answer_ping(self, conn: Connection, xid: int) -> None:
        """Reply to a heartbeat, ahead of undelivered events."""

    @abstractmethod
    def refuse(self, conn: Connection, xid: int, error: CoordError) -> None:
        """Reply with an error, or close the connection if its protocol cannot express it."""

    @abstractmethod
    def release(self, conn: Connection, reason: Pause) -> None:
        """Clear a pause reason, serve queued requests if no other remains, and flush."""

    @abstractmethod
    def close(self, conn: Connection) -> None:
        """Flush, then close the connection."""

    @abstractmethod
    def lost(self, conn: Connection) -> None:
        """Release everything that a closed connection holds."""

    @abstractmethod
    def end(self, conn: Connection, reason: str, message: str) -> None:
        """Tell a native client why, then close the connection."""

    @abstractmethod
    def end_many(self, conns: Iterable[Connection], reason: str, message: str) -> None:
        """Stop serving connections at once, and ``end`` them in time slices."""

    @abstractmethod
    def set_cut_off(self, is_cut_off: bool) -> None:
        """Record whether the leader has stopped acknowledging this server's heartbeats."""


class Dispatcher(Responder):
    """The part of the gateway that early replies use."""

    attached: dict[int, Connection]
    """By session. Invariant: ATTACHED or silenced, and generation is the newest known here."""
    waiting_reads: dict[Connection, None]
    """The connections with a request that waits for a read round."""

    @abstractmethod
    def answer_early(self, conn: Connection, applied: Applied) -> None:
        """Reply to the connection's oldest write in flight."""

    @abstractmethod
    def propose_next(self, conn: Connection) -> bool:
        """Propose the first queued request if it is a write. Returns whether it is."""

    @abstractmethod
    def has_all_events(self, conn: Connection) -> bool:
        """Whether the connection has been sent its events of all applied revisions."""


class Service(Protocol):
    """Handles the request types in ``KINDS``. The gateway calls it in session order."""

    KINDS: ClassVar[tuple[type, ...]]
    gateway: Responder

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Reply now, or pause the connection and reply later."""
        ...


class Handshakes(Protocol):
    """Opens and attaches sessions. Implemented by ``attach.Attachments``."""

    def connect(self, conn: Connection, xid: int, request: Connect) -> None:
        """Start a handshake."""
        ...

    def on_control(self, applied: Applied) -> None:
        """Handle an applied entry that opens, attaches or ends a session."""
        ...

    def review_behind(self) -> None:
        """Continue the handshakes that waited for a revision which is now applied."""
        ...

    def tick(self) -> None:
        """Propose the handshakes whose turn has come."""
        ...

    def waiting_sessions(self) -> list[int]:
        """Return the sessions to report as alive while their handshakes wait."""
        ...

    def expire(self) -> None:
        """Fail the handshakes that have timed out."""
        ...

    def lost(self, conn: Connection) -> None:
        """Abandon the handshake of a closed connection."""
        ...

    def unapplied(self) -> Iterable[bytes]:
        """Return the commands to resend to a new leader."""
        ...
