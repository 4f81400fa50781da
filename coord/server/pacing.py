"""Keeps socket input and output within the event loop's budget, and its buffers within limits.

Once the budget is spent, bytes wait here for their connection's turn. To the gateway and to the
client that is indistinguishable from a slow network, so no ordering rule is involved.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from coord.model.limits import (
    DATA_BYTES_MAX,
    INPUT_BYTES_MAX,
    KIB,
    OUTPUT_BYTES_MAX,
    REPLY_BURST_BYTES,
)
from coord.model.types import NO_SESSION
from coord.node.gateway.time_slices import describe
from coord.node.time_slices import (
    CROWD_RESERVE_WORK,
    INLINE_WORK,
    RENEWAL_WORK,
    TURN_WORK,
    TimeSlices,
)
from coord.protocol.native.server import NativeCodec
from coord.protocol.sniff import PROBE_WORDS
from coord.protocol.zookeeper.server import ZooKeeperCodec
from coord.server.buffers import UNCOUNTED_BYTES, Buffers
from coord.server.connection import ClientConnection, Words
from coord.tls.stream import TlsStream

if TYPE_CHECKING:
    from collections.abc import Iterator

    from coord.model.errors import CoordError
    from coord.node.gateway.gateway import Gateway
    from coord.server.newcomers import Newcomers

HEARTBEAT_BYTES_MAX: Final = 16
"""A read this short, such as a heartbeat of either protocol, waits only among a crowd of them."""
PIECE_BYTES_MIN: Final = 1 * KIB
INLINE_BYTES_MAX: Final = 16 * KIB
"""More input than this is a long job: one transaction can take 20 ms to decode."""
HELD_WRITES_MAX: Final = 64
HELD_WRITE_BYTES_MAX: Final = 16 * KIB
READ_WORK: Final = 16
WRITE_WORK: Final = 20
CLOSE_WORK: Final = 100
CROWD_TIMEOUT_MS_MIN: Final = 10_000
"""Serving a crowd can take seconds, so sessions with a shorter timeout are not slowed further."""


class PacedConnection(ClientConnection):
    """A client connection that takes turns with the others when the server is busy.

    Invariant: the socket is not read while more than one small read waits in ``_input``.
    """

    __slots__ = (
        "_input",
        "_is_answering",
        "_is_ending",
        "_is_paused",
        "_output",
        "_shared",
        "_slices",
        "_undecoded",
    )

    def __init__(
        self,
        gateway: Gateway,
        newcomers: Newcomers,
        shared: Shared,
        *,
        words: Words = lambda _word, _address: None,
        serves_zookeeper: bool = True,
        request_bytes_max: int = DATA_BYTES_MAX,
    ) -> None:
        # Spelled out, because mypyc miscompiles **options in this call.
        super().__init__(
            gateway,
            newcomers,
            words=words,
            serves_zookeeper=serves_zookeeper,
            request_bytes_max=request_bytes_max,
        )
        self._shared = shared
        self._slices: TimeSlices = gateway.slices
        self._input = b""
        self._undecoded = 0
        """Bytes of the incomplete frame, which are charged when it is decoded."""
        self._is_paused = False
        """The gateway has asked not to read."""
        self._is_answering = False
        """A four-letter word was received. Later input is ignored."""
        self._is_ending = False
        """The server has closed the connection, and the socket waits for its turn."""
        self._output: list[bytes] | None = None

    # --- input ----------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Handle as many requests as the budget allows, and keep the rest."""
        if self._is_ending or self._is_answering:
            return
        slices, size, conn = self._slices, len(data), self._conn
        reserve = 0
        if conn is None or (conn.crowd_reads and conn.traffic.received):
            reserve = CROWD_RESERVE_WORK
            if conn is not None and size > HEARTBEAT_BYTES_MAX:
                conn.crowd_reads -= 1
        codec = self._codec
        if self._input or (codec is not None and codec.is_busy):
            self._hold_more(data)
        elif size <= PIECE_BYTES_MIN and (
            slices.left > reserve
            or (size <= HEARTBEAT_BYTES_MAX and slices.takes_heartbeat())
            or (not reserve and slices.takes_writes)
        ):
            ClientConnection.data_received(self, data)
            slices.left -= READ_WORK + (size + self._undecoded >> 3)
            if slices.left < RENEWAL_WORK:
                slices.charge(0)
            self._undecoded = 0
            if reserve:
                self._count_crowd_write()
            if codec is not None and codec.is_busy and self._is_open():
                self._hold(b"")
                slices.add(self._feed_rest, self._describe)
        elif size <= PIECE_BYTES_MIN:
            if conn is None or isinstance(self._transport, TlsStream):
                self._hold(data)  # A TLS stream that is not paused closes as soon as it ends.
            else:
                self._input = data  # Pausing the socket costs as much as serving the request.
            is_crowd = reserve > 0 or size <= HEARTBEAT_BYTES_MAX
            job = self._feed_in_crowd if is_crowd else self._feed_rest
            slices.defer(job, self._describe, is_crowd)
        elif size + self._undecoded > INLINE_BYTES_MAX:
            self._hold(data)
            slices.add(self._feed_rest, self._describe)
        elif (rest := self._feed(data)) or self._is_decoding():
            self._hold(rest)
            slices.defer(self._feed_rest, self._describe)

    def _answer_word(self, word: bytes) -> None:
        name = word.decode("ascii", "replace")
        if name in PROBE_WORDS:
            super()._answer_word(word)
            return
        self._is_answering = True
        self._newcomers.discard(self)
        super().pause_reading()  # A client may close its side after the word, as netcat does.
        steps = self._word_steps(word)
        self._slices.run_report(
            lambda: not self._is_open() or next(steps, True),
            lambda: {"address": self._address, "request": name},
        )

    def _word_steps(self, word: bytes) -> Iterator[bool]:
        answer = self._words(word, self._address)
        if callable(answer):
            yield False
            answer = answer()
        self._end_with(answer)

    def _native_codec(self) -> NativeCodec:
        return NativeCodec(in_slices=True)

    def _zookeeper_codec(self) -> ZooKeeperCodec:
        return ZooKeeperCodec(self._request_bytes_max, in_slices=True)

    def _is_decoding(self) -> bool:
        """Whether a long request has arrived and is decoded only in part."""
        codec = self._codec
        return codec is not None and codec.is_busy and self._is_open()

    def _has_input(self) -> bool:
        return bool(self._input) or self._is_decoding()

    def _hold(self, data: bytes) -> None:
        self._input = data
        super().pause_reading()
        self._input_waits()

    def _hold_more(self, data: bytes) -> None:
        if len(data) <= HEARTBEAT_BYTES_MAX and 0 < len(self._input) <= PIECE_BYTES_MIN:
            # A heartbeat takes the request before it out of the crowd, whose job finds nothing.
            self._slices.defer(self._feed_rest, self._describe)
        self._hold(self._input + data)

    def _input_waits(self) -> None:
        if self._is_open():
            self._shared.input.hold(self, self.input_bytes())

    def input_bytes(self) -> int:
        """Bytes received and not decoded yet."""
        return len(self._input) + (0 if self._codec is None else self._codec.buffered)

    def give_up(self) -> None:
        """Close a silent connection, but not one whose first bytes wait for their turn."""
        if self._input:
            self._newcomers.add(self)
        else:
            super().give_up()

    def _feed(self, data: bytes) -> bytes:
        slices, conn, at = self._slices, self._conn, 0
        while (at < len(data) or self._is_decoding()) and slices.left > 0 and self._is_open():
            if self._is_decoding():
                ClientConnection.data_received(self, b"")
                slices.charge(INLINE_WORK)
                continue
            # The first read stays whole, because it decides which protocol gets the socket.
            piece = data if conn is None else data[at : at + max(PIECE_BYTES_MIN, 2 * slices.left)]
            at += len(piece)
            received = -1 if conn is None else conn.traffic.received
            ClientConnection.data_received(self, piece)
            self._undecoded += len(piece)
            if self._is_decoding():
                slices.charge(INLINE_WORK)
                self._undecoded = 0
            elif conn is not None and conn.traffic.received == received:
                slices.charge(len(piece) >> 10)
            else:
                slices.charge(READ_WORK + min(self._undecoded >> 2, INLINE_WORK))
                self._undecoded = 0
        if len(data) > UNCOUNTED_BYTES:
            self._input_waits()
        return data[at:] if self._is_open() else b""

    def _feed_rest(self) -> bool:
        data, self._input = self._input, b""
        if self._conn is None:
            self._read_again()
            self._feed(data)
            if self._is_decoding():
                self._hold(b"")
        else:
            self._input = self._feed(data)
            self._read_again()
        if self._input:
            self._input_waits()
        return not self._has_input()

    def _feed_in_crowd(self) -> bool:
        is_done = self._feed_rest()
        self._count_crowd_write()
        return is_done

    def _count_crowd_write(self) -> None:
        conn = self._conn
        if conn is not None and conn.in_flight and conn.timeout_ms >= CROWD_TIMEOUT_MS_MIN:
            self._slices.charge_crowd_write(not self._gateway.admission.has_few_writes)

    def _read_again(self) -> None:
        if not (self._has_input() or self._is_paused or self._is_answering) and self._is_open():
            super().resume_reading()

    def pause_reading(self) -> None:
        """Stop reading until ``resume_reading``."""
        self._is_paused = True
        super().pause_reading()

    def resume_reading(self) -> None:
        """Read again, once the input that waits has been handled."""
        self._is_paused = False
        self._read_again()

    # --- output ---------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Send now, or in this connection's turn if the budget is spent."""
        slices, output, size = self._slices, self._output, len(data)
        if output is not None:
            # The gateway stops only for a full socket, so much output must reach the socket.
            if len(output) < HELD_WRITES_MAX and size <= HELD_WRITE_BYTES_MAX:
                output.append(data)
                return
            self._write_rest()
        elif slices.left <= 0 and size <= REPLY_BURST_BYTES and not slices.is_exclusive:
            # Beside an exclusive job only heartbeats are answered, and those must not wait.
            self._output = [data]
            is_crowd = self._conn is not None and self._conn.crowd_reads > 0
            slices.defer(self._write_rest, self._describe, is_crowd)
            return
        ClientConnection.write(self, data)
        slices.left -= WRITE_WORK + (size >> 11)
        if slices.left < RENEWAL_WORK:
            slices.charge(0)
        if self._unsent > UNCOUNTED_BYTES:
            self._output_waits()

    def _output_waits(self) -> None:
        if self._is_open():
            self._shared.output.hold(self, self._unsent)

    def output_bytes(self) -> int:
        """Bytes in the transport's buffer."""
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def _write_rest(self) -> bool:
        output, self._output = self._output, None
        if output and self._is_open():
            data = b"".join(output)
            ClientConnection.write(self, data)
            self._slices.charge(WRITE_WORK + (len(data) >> 11))
            self._output_waits()
        return True

    def resume_writing(self) -> None:
        """The socket has drained."""
        self._shared.output.release(self)
        super().resume_writing()

    # --- closing --------------------------------------------------------------------------------

    def close(self) -> None:
        """Close now, or in turn if the server is closing thousands of connections. The budget may
        be overdrawn, so that a single one does not wait on a busy server."""
        if self._slices.left > -TURN_WORK:
            self.close_now()
        elif not self._is_ending:
            self._is_ending = True
            self._shared.close_later(self)

    def close_now(self) -> None:
        """Send what waits, then close the socket."""
        self._write_rest()
        super().close()
        self._slices.charge(CLOSE_WORK)

    def eof_received(self) -> bool:
        """Close now, or in turn if the budget is spent: thousands of clients can leave at once."""
        if self._input:
            data, self._input = self._input, b""
            ClientConnection.data_received(self, data)
        if self._slices.left > CROWD_RESERVE_WORK:
            self._write_rest()
            self._slices.charge(CLOSE_WORK)
            return False
        self._shared.close_later(self)
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        """The socket is closed."""
        self._shared.input.release(self)
        self._shared.output.release(self)
        self._input = b""
        super().connection_lost(exc)

    def drop(self, error: CoordError) -> None:
        """Close at once because of a limit. The client can reconnect and keeps its session."""
        self._gateway.traffic.limits.refused(self._conn or _Newcomer(self._address), error)
        if self._transport is not None:
            self._transport.abort()

    def _is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    def _describe(self) -> dict[str, object]:
        return {"address": self._address} if self._conn is None else describe(self._conn, None)


class _Newcomer:
    """Names a connection whose protocol is not known yet."""

    def __init__(self, address: str) -> None:
        self.session = NO_SESSION
        self.address = address


class Shared:
    """What the connections of one listener share: buffer limits, and the queue for closing."""

    def __init__(
        self,
        slices: TimeSlices,
        input_bytes_max: int = INPUT_BYTES_MAX,
        output_bytes_max: int = OUTPUT_BYTES_MAX,
    ) -> None:
        self.input: Buffers[PacedConnection] = Buffers(
            "input", input_bytes_max, PacedConnection.input_bytes, PacedConnection.drop
        )
        self.output: Buffers[PacedConnection] = Buffers(
            "output", output_bytes_max, PacedConnection.output_bytes, PacedConnection.drop
        )
        self.closing: deque[PacedConnection] = deque()
        self._slices = slices

    def close_later(self, connection: PacedConnection) -> None:
        """Queue a connection that either side has closed."""
        if not self.closing:
            self._slices.add(self._close_some, lambda: {"request": "close connections"})
        self.closing.append(connection)

    def _close_some(self) -> bool:
        while self.closing and self._slices.left > 0:
            self.closing.popleft().close_now()
        return not self.closing
