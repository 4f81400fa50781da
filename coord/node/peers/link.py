"""Reads and writes frames on one TCP connection between two servers, with bounded buffers.

Each server sends messages on the connection that it dialled. On a connection that it accepted, the
only frames it sends are control messages. The module ``transport`` decides which links to keep.

The control messages are:

- the *hello*, in which a server introduces itself, recognised by its key ``magic``;
- ``{"refused": text, "cause": cause, "subject": subject}``, a ``Fault`` that is sent before closing
  the connection;
- ``{"probe": n}``, a liveness check, which is answered by ``{"alive": n}``;
- ``{"stopping": true}``, sent before a planned stop.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, Protocol, cast

from coord.model.causes import PEER_REFUSALS, Cause, Fault
from coord.model.errors import ProtocolError
from coord.model.limits import MIB, PEER_FRAME_BYTES_MAX
from coord.node.peers.codec import (
    Control,
    FrameSplitter,
    decode_body,
    encode_batch,
    encode_control,
)
from coord.node.peers.hello import HELLO_BYTES_MAX, Hello, from_wire
from coord.node.peers.roster import Standing
from coord.raft.types import NO_NODE, NodeId
from coord.tls.failures import HANDSHAKE_RECORD, TLS_NOT_ENABLED, TLS_REQUIRED, HandshakeError

QUEUE_BYTES_MAX: Final = 16 * MIB
"""A link drops new batches while it has more than this many unsent bytes."""
QUEUE_MESSAGES_MAX: Final = 8_192
KEEPALIVE_S: Final = 1
KEEPALIVE_PROBES: Final = 3
UNACKNOWLEDGED_MS_MAX: Final = 3_000
"""Linux closes a connection whose data stays unacknowledged for this long. This detects a peer
that has lost power or is cut off by a partition."""
REASON_CHARS_MAX: Final = 500

assert QUEUE_BYTES_MAX >= PEER_FRAME_BYTES_MAX


class LinkOwner(Protocol):
    """The callbacks through which a link reports to its transport."""

    received_bytes: int

    def before_input(self) -> None:
        """Bytes have arrived and are about to be handled."""

    def on_connected(self, link: PeerLink) -> None:
        """The connection is established, and no hello has been exchanged yet."""

    def on_hello(self, link: PeerLink, hello: Hello) -> None:
        """The peer has sent its first hello or an updated one."""

    def on_refused(self, link: PeerLink, refusal: Fault) -> None:
        """The peer has refused this server."""

    def on_alive(self, link: PeerLink) -> None:
        """The peer has answered a probe."""

    def on_batch(self, link: PeerLink, messages: list[Any]) -> None:
        """Messages have arrived from a member, in the order sent. The list is empty if the bytes
        that arrived do not complete a frame yet."""

    def on_closed(self, link: PeerLink, reason: str) -> None:
        """The connection has closed. ``reason`` is text for logs and status reports."""


class PeerLink(asyncio.Protocol):
    """A connection to a peer. ``dialled`` is the id that this server dialled, or 0 if inbound."""

    def __init__(self, owner: LinkOwner, dialled: NodeId = NO_NODE) -> None:
        self.dialled = dialled
        self.hello: Hello | None = None
        """The peer's hello. Invariant: it is None until the link's owner has called ``accept``."""
        self.told: Hello | None = None
        """The last hello that this server sent on this link."""
        self.standing = Standing.REFUSED
        self.address = "?"
        self.server_ids: frozenset[int] | None = None
        """The server ids that the peer's certificate allows it to claim; None on a plaintext
        link."""
        self.tls_error: HandshakeError | None = None
        self.is_refused = False
        """Whether either server has refused the other."""
        self.peer_is_stopping = False
        self.dropped = 0
        """The number of messages dropped because of the queue's limits."""
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._owner = owner
        self._splitter = FrameSplitter(HELLO_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._queued = 0
        self._end = "closed by the peer"

    # --- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        name = transport.get_extra_info("peername")
        if name:
            self.address = f"{name[0]}:{name[1]}"
        self.server_ids = transport.get_extra_info("server_ids")
        raw = transport.get_extra_info("socket")
        if raw is not None:
            with suppress(OSError):  # macOS refuses options once the peer has reset the connection.
                set_peer_options(raw)
        self._owner.on_connected(self)

    def data_received(self, data: bytes) -> None:
        """Consecutive messages are delivered as one batch."""
        self._owner.before_input()
        self._owner.received_bytes += len(data)
        try:
            self._handle(data)
        except ProtocolError as error:
            if self.hello is None:
                self._detect_tls(data)
            self.abort(str(error))

    def _detect_tls(self, data: bytes) -> None:
        """Set ``tls_error`` if ``data`` shows that only the peer uses TLS. This is called after a
        protocol error, because a TLS record's first bytes are read as an oversized frame length."""
        if data.startswith(TLS_REQUIRED):
            self.tls_error = HandshakeError("plaintext", "the peer requires TLS: set tls.dir")
        elif data.startswith(HANDSHAKE_RECORD) and self._transport is not None:
            self.tls_error = HandshakeError("not_enabled", "TLS is not enabled on this port")
            self._transport.write(TLS_NOT_ENABLED)

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, HandshakeError):
            self.tls_error = exc
        if exc is not None:
            self._end = str(exc) or type(exc).__name__
        self._transport = None
        if not self.closed.done():
            self.closed.set_result(None)
        self._owner.on_closed(self, self._end)

    # --- incoming ---------------------------------------------------------------------------------

    def _handle(self, data: bytes) -> None:
        messages: list[Any] = []
        bodies = self._splitter.feed(data)
        if not bodies and not self.dialled:
            self._deliver(messages)
        for body in bodies:
            frame = decode_body(body)
            if isinstance(frame, list):
                if self.hello is None:
                    raise ProtocolError("received a message before the handshake")
                messages += frame
                continue
            if messages:
                self._deliver(messages)
                messages = []
            self._control(frame)
            if self._transport is None or self._transport.is_closing():
                return
        if messages:
            self._deliver(messages)

    def _deliver(self, messages: list[Any]) -> None:
        if self.dialled:
            raise ProtocolError("unexpected message on an outbound link")
        if self.standing is Standing.MEMBER:
            self._owner.on_batch(self, messages)

    def _control(self, frame: Control) -> None:
        if "magic" in frame:
            self._owner.on_hello(self, from_wire(frame))
        elif "refused" in frame:
            self.is_refused = True
            self._owner.on_refused(self, _refusal_in(frame))
        elif self.hello is None:
            raise ProtocolError("the peer did not send a handshake")
        elif "probe" in frame:
            self.send_control({"alive": frame["probe"]})
        elif "alive" in frame:
            self._owner.on_alive(self)
        elif "stopping" in frame:
            self.peer_is_stopping = True
        # Ignore unknown control messages, which later versions may send.

    def accept(self, hello: Hello, standing: Standing) -> None:
        """Record that the owner has admitted the peer, and allow frames of the full size."""
        assert standing is not Standing.REFUSED
        self.hello = hello
        self.standing = standing
        self._splitter.bytes_max = PEER_FRAME_BYTES_MAX

    # --- outgoing ---------------------------------------------------------------------------------

    @property
    def is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    def send_batch(self, messages: Sequence[Any]) -> bool:
        """Send the messages in one socket write. Return False if they were dropped instead."""
        transport = self._transport
        if self.standing is not Standing.MEMBER or transport is None or transport.is_closing():
            return False
        unsent = transport.get_write_buffer_size()
        queued = self._queued + len(messages) if unsent else len(messages)
        if unsent > QUEUE_BYTES_MAX or queued > QUEUE_MESSAGES_MAX:
            self.dropped += len(messages)
            return False
        self._queued = queued
        transport.write(encode_batch(messages))
        return True

    def tell(self, own: Hello) -> None:
        if own != self.told:
            self.told = own
            self.send_control(own.to_wire())

    def send_control(self, control: Control) -> None:
        """Queue a control frame. These are few and small, so the queue's limits do not apply."""
        if self.is_open:
            assert self._transport is not None
            self._transport.write(encode_control(control))

    def refuse(self, refusal: Fault) -> None:
        self.is_refused = True
        text = refusal.text[:REASON_CHARS_MAX]
        self.send_control({"refused": text, "cause": refusal.cause, "subject": refusal.subject})
        self.close(f"refused: {refusal.text}")

    def close(self, reason: str) -> None:
        """Close after the queued bytes have been sent."""
        if self.is_open:
            assert self._transport is not None
            self._end = reason
            self._transport.close()

    def abort(self, reason: str) -> None:
        """Close at once; queued bytes are lost."""
        if self._transport is not None:
            self._end = reason
            self._transport.abort()

    def reset(self, reason: str) -> None:
        """Abort, and make the kernel discard the bytes that it would otherwise still send."""
        if self.is_open:
            assert self._transport is not None
            raw = self._transport.get_extra_info("socket")
            with suppress(OSError):  # macOS refuses options once the peer has reset the connection.
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.abort(reason)


def _refusal_in(frame: Control) -> Fault:
    text, subject = (str(frame.get(key, ""))[:REASON_CHARS_MAX] for key in ("refused", "subject"))
    refusal = Fault.read(text, frame.get("cause"), subject)
    # Treat any other cause, which a later release may send, as a general refusal.
    return refusal if refusal.cause in PEER_REFUSALS else Fault(text, Cause.PEER_REFUSED)


def set_peer_options(raw: socket.socket) -> None:
    """Disable Nagle's algorithm, and let the kernel detect a peer that lost power or network."""
    if raw.family not in {socket.AF_INET, socket.AF_INET6}:
        return
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    set_keepalive(raw, KEEPALIVE_S, KEEPALIVE_S)
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS_MAX)


def set_keepalive(raw: socket.socket, idle_s: int, interval_s: int) -> None:
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        ("TCP_KEEPIDLE", idle_s),
        ("TCP_KEEPALIVE", idle_s),  # This is the name of TCP_KEEPIDLE on macOS.
        ("TCP_KEEPINTVL", interval_s),
        ("TCP_KEEPCNT", KEEPALIVE_PROBES),
    ):
        if hasattr(socket, option):
            raw.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
