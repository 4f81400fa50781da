"""Detects the protocol of a client's socket, and connects the socket to the gateway.

A connection has no asyncio task. ``data_received`` decodes requests and passes them to the gateway.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from coord.model.errors import LimitError, ProtocolError
from coord.model.limits import CONNECTION_OUTBOX_BYTES_MAX, DATA_BYTES_MAX, REPLY_BURST_BYTES
from coord.node.gateway.base.connection import Phase
from coord.protocol.native.server import NativeCodec
from coord.protocol.sniff import WORD_BYTES, Front, sniff
from coord.protocol.zookeeper.server import ZooKeeperCodec
from coord.tls.failures import TLS_NOT_ENABLED

if TYPE_CHECKING:
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.gateway import Gateway
    from coord.server.newcomers import Newcomers

LINGER_MS: Final = 5_000
"""How long a closing connection may take to flush, so that a client cannot keep it open by not
reading."""
_SLACK_BYTES: Final = 2 * REPLY_BURST_BYTES
"""A large write raises the limit on unsent output by its own size plus this margin. The margin is
needed because an event with two maximum-size values is written in pieces, behind earlier output."""

Words = Callable[[bytes, str], bytes | Callable[[], bytes] | None]
"""Returns the reply to a four-letter word, or None to close without one. For a long listing, it
returns a formatting function to call in a later time slice."""


class ClientConnection(asyncio.Protocol):
    """Connects a client's socket to the gateway. ``request_bytes_max`` limits only ZooKeeper
    clients."""

    __slots__ = (
        "_address",
        "_codec",
        "_conn",
        "_gateway",
        "_head",
        "_longest",
        "_newcomers",
        "_on_closed",
        "_partial",
        "_request_bytes_max",
        "_serves_zookeeper",
        "_timer",
        "_transport",
        "_unsent",
        "_words",
    )

    def __init__(
        self,
        gateway: Gateway,
        newcomers: Newcomers,
        on_closed: Callable[[ClientConnection], None] | None = None,
        *,
        words: Words = lambda _word, _address: None,
        serves_zookeeper: bool = True,
        request_bytes_max: int = DATA_BYTES_MAX,
    ) -> None:
        self._gateway = gateway
        self._newcomers = newcomers
        self._words = words
        self._serves_zookeeper = serves_zookeeper
        self._request_bytes_max = request_bytes_max
        self._on_closed = on_closed
        self._transport: asyncio.Transport | None = None
        self._conn: Connection | None = None
        self._codec: NativeCodec | ZooKeeperCodec | None = None
        self._head = b""
        self._address = ""
        self._partial = 0
        """The number of bytes received since the last chunk of input that completed a request."""
        self._unsent = 0
        """The size of the last write, plus the bytes already in the transport's buffer."""
        self._longest = 0
        """The extra unsent output that is allowed after a large write. It is the size of the
        largest such write since the socket last drained, plus _SLACK_BYTES."""
        self._timer: asyncio.TimerHandle | None = None

    # --- asyncio.Protocol -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=REPLY_BURST_BYTES)
        self._address = self._address_of(transport)
        self._newcomers.add(self)

    def _address_of(self, transport: asyncio.BaseTransport) -> str:
        peer = transport.get_extra_info("peername")
        return f"{peer[0]}:{peer[1]}" if peer else ""

    def data_received(self, data: bytes) -> None:
        codec = self._codec
        if codec is None:
            self._recognise(data)
            return
        conn = self._conn
        assert conn is not None
        try:
            items = codec.feed(data)
        except ProtocolError as error:
            self._gateway.traffic.limits.refused(conn, error)
            self._gateway.replies.end(conn, "protocol", str(error))
            return
        if items:
            self._gateway.receive(conn, items)
            if conn.waiting:
                conn.weigh(self._partial + len(data))
            self._partial = 0
        else:
            self._partial += len(data)
            self._input_waits()

    def _input_waits(self) -> None:
        """A hook in which a subclass recounts the memory that buffered input uses."""

    def eof_received(self) -> bool | None:
        if self._conn is not None:
            self._gateway.closed_by_client(self._conn)
        transport = self._transport
        if transport is not None and not transport.is_closing():
            # The caller now closes the transport, which waits for the unsent output.
            self._set_timer(LINGER_MS, transport.abort)
        return None

    def connection_lost(self, exc: Exception | None) -> None:
        # Treat a reset as a close by the client, because a process that dies with unread input
        # sends one. After other errors, such as a retransmission timeout, the client may still
        # consider itself connected.
        if isinstance(exc, ConnectionResetError | BrokenPipeError):
            self.eof_received()
        self._newcomers.discard(self)
        self._stop_timer()
        self._transport = None
        if self._conn is not None:
            self._gateway.lost(self._conn)
            self._conn = None  # Break the reference cycle, because full GC runs are rare.
        if self._on_closed is not None:
            self._on_closed(self)

    def pause_writing(self) -> None:
        """Hold back new read and write requests until the transport's buffer has drained."""
        if self._conn is not None:
            self._gateway.congested(self._conn)

    def resume_writing(self) -> None:
        self._longest = 0
        if self._conn is not None:
            self._gateway.drained(self._conn)

    # --- ClientLink -----------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Queue bytes for the client, or abort the connection if too many are unsent.

        The buffer needs a limit, because pausing a client's requests does not stop all output.
        Watch events continue. So do replies to reads that must be answered before the client's
        in-flight write is applied. The limit leaves room for one large reply.
        """
        transport = self._transport
        if transport is not None:
            unsent = transport.get_write_buffer_size()
            self._unsent = unsent + len(data)
            if unsent > CONNECTION_OUTBOX_BYTES_MAX + self._longest:
                if self._conn is not None and not transport.is_closing():
                    error = LimitError(
                        f"closing connection: {unsent} bytes of replies and watch events are"
                        " unsent; the client must read faster or keep fewer reads in flight"
                    )
                    self._gateway.traffic.limits.refused(
                        self._conn, error.at_limit("unsent_output")
                    )
                transport.abort()
            else:
                if len(data) > REPLY_BURST_BYTES:
                    self._longest = max(self._longest, len(data) + _SLACK_BYTES)
                transport.write(data)

    def close(self) -> None:
        transport = self._transport
        if transport is not None and not transport.is_closing():
            self._set_timer(LINGER_MS, transport.abort)
            transport.close()

    def pause_reading(self) -> None:
        if self._transport is not None:
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self._transport is not None:
            self._transport.resume_reading()

    # --- close timeout --------------------------------------------------------------------------

    def _set_timer(self, delay_ms: int, call: Callable[[], None]) -> None:
        self._stop_timer()
        self._timer = asyncio.get_running_loop().call_later(delay_ms / 1_000, call)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # --- the first bytes ------------------------------------------------------------------------

    def _recognise(self, data: bytes) -> None:
        self._head += data
        match sniff(self._head):
            case Front.UNDECIDED:
                pass
            case Front.NATIVE:
                self._newcomers.discard(self)
                self._open(self._native_codec())
            case Front.ZOOKEEPER if self._serves_zookeeper:
                self._open(self._zookeeper_codec())
            case Front.WORD:
                self._answer_word(self._head[:WORD_BYTES])
            case Front.TLS:
                self.refuse_tls()
            case Front.ZOOKEEPER | Front.UNKNOWN:
                self.close()

    def refuse_tls(self) -> None:
        """Reject a TLS handshake with a plaintext reply that shows the client what is wrong."""
        self.write(TLS_NOT_ENABLED)
        self.close()

    def _native_codec(self) -> NativeCodec:
        return NativeCodec()

    def _zookeeper_codec(self) -> ZooKeeperCodec:
        return ZooKeeperCodec(self._request_bytes_max)

    def _open(self, codec: NativeCodec | ZooKeeperCodec) -> None:
        self._codec = codec
        self._conn = self._gateway.open(self, codec, self._address)
        subject = self._transport.get_extra_info("subject") if self._transport else None
        if subject:
            self._gateway.logins.certificate(self._conn, subject)
        if self._transport and (certificate := self._transport.get_extra_info("credential")):
            self._gateway.logins.in_use.add_certificate(self._conn, certificate)
        head, self._head = self._head, b""
        # Bypass a subclass's ``data_received``, which could queue these bytes behind later input.
        ClientConnection.data_received(self, head)

    def give_up(self) -> None:
        """Close the connection if the client has not sent a complete handshake in time."""
        if self._conn is None or self._conn.phase is Phase.NEW:
            self.close()

    def _answer_word(self, word: bytes) -> None:
        answer = self._words(word, self._address)
        self._end_with(answer() if callable(answer) else answer)

    def _end_with(self, answer: bytes | None) -> None:
        if answer:
            self.write(answer)
        self.close()
