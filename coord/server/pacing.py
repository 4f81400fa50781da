"""Decodes socket input under the scheduler, and keeps socket buffers within their limits.

When the scheduler's current time slice is used up, large input is buffered and a scheduled job
decodes it later. Requests keep their order, so this only delays them, unless a buffer limit closes
the connection.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model.limits import (
    DATA_BYTES_MAX,
    INPUT_BYTES_MAX,
    KIB,
    OUTPUT_BYTES_MAX,
)
from coord.model.steps import Steps
from coord.node.gateway.base.limit_hits import Sessionless
from coord.node.gateway.output.jobs import describe
from coord.node.scheduler import Priority
from coord.protocol.native.server import NativeCodec
from coord.protocol.sniff import PROBE_WORDS
from coord.protocol.zookeeper.server import ZooKeeperCodec
from coord.server.buffers import UNCOUNTED_BYTES, Buffers
from coord.server.connection import ClientConnection, Words

if TYPE_CHECKING:
    from coord.model.errors import CoordError
    from coord.node.gateway.gateway import Gateway
    from coord.server.newcomers import Newcomers

SHORT_READ_BYTES: Final = 256
"""A socket read of up to this size, such as a heartbeat, goes to the codec on arrival, unless
earlier input is waiting."""
PIECE_BYTES: Final = 4 * KIB
"""The bytes to decode in one step, unless a single request is longer."""


class PacedConnection(ClientConnection):
    """A client connection that takes turns with the others when the server is busy.

    Invariant: the socket is not read while a job decodes its input.
    """

    __slots__ = ("_decoded", "_has_job", "_input", "_is_answering", "_is_paused", "_shared")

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
        # The arguments are explicit because mypyc miscompiles **options in this call.
        super().__init__(
            gateway,
            newcomers,
            words=words,
            serves_zookeeper=serves_zookeeper,
            request_bytes_max=request_bytes_max,
        )
        self._shared = shared
        self._input = b""
        self._decoded = 0
        """How much of ``_input`` the codec has been given."""
        self._has_job = False
        self._is_paused = False
        """Whether the gateway has paused reading."""
        self._is_answering = False
        """Whether the client has sent a four-letter word other than a health probe (PROBE_WORDS).
        If so, later input is ignored."""

    # --- input ----------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Decode requests for as long as there is time, and leave the rest to a job."""
        if self._is_answering:
            return
        if self._has_job:  # Keep the order of the input.
            self._input += data
            self._input_waits()
            return
        if len(data) <= SHORT_READ_BYTES:
            ClientConnection.data_received(self, data)
        else:
            self._input = data
        scheduler = self._gateway.scheduler
        while self._has_input():
            if not scheduler.has_time():
                self._has_job = True
                super().pause_reading()
                self._input_waits()
                scheduler.add(self._decode_rest(), self._describe, Priority.FOREGROUND)
                return
            self._decode_piece()

    def _has_input(self) -> bool:
        codec = self._codec
        return (bool(self._input) or (codec is not None and codec.is_busy)) and self._is_open()

    def _decode_piece(self) -> None:
        codec, data, at = self._codec, self._input, self._decoded
        if codec is not None and codec.is_busy:
            ClientConnection.data_received(self, b"")
            return
        end = at + (PIECE_BYTES if codec is None else max(PIECE_BYTES, codec.missing))
        self._input, self._decoded = (data, end) if end < len(data) else (b"", 0)
        ClientConnection.data_received(self, data[at:end])
        if end > UNCOUNTED_BYTES and not self._input:
            self._input_waits()

    def _decode_rest(self) -> Steps[None]:
        while self._has_input():
            self._decode_piece()
            if self._has_input():
                yield
        self._has_job = False
        self._input_waits()
        self._read_again()

    def _answer_word(self, word: bytes) -> None:
        name = word.decode("ascii", "replace")
        if name in PROBE_WORDS:
            super()._answer_word(word)
            return
        self._is_answering, self._input, self._decoded = True, b"", 0
        self._newcomers.discard(self)
        # netcat sends an EOF after the word. Reading the EOF would close the connection before the
        # answer is sent.
        super().pause_reading()
        fields: dict[str, object] = {"address": self._address, "request": name}
        self._gateway.reports.add(self._word_steps(word), lambda: fields)

    def _word_steps(self, word: bytes) -> Steps[None]:
        if self._is_open():
            answer = self._words(word, self._address)
            if callable(answer):
                yield
                answer = answer()
            self._end_with(answer)

    def _native_codec(self) -> NativeCodec:
        return NativeCodec(in_slices=True)

    def _zookeeper_codec(self) -> ZooKeeperCodec:
        return ZooKeeperCodec(self._request_bytes_max, in_slices=True)

    def _input_waits(self) -> None:
        if self._is_open():
            self._shared.input.hold(self, self.input_bytes())

    def input_bytes(self) -> int:
        buffered = 0 if self._codec is None else self._codec.buffered
        return len(self._input) - self._decoded + buffered

    def give_up(self) -> None:
        """Handle the handshake timeout. If input awaits decoding, restart the timeout instead."""
        if self._input:
            self._newcomers.add(self)
        else:
            super().give_up()

    def _read_again(self) -> None:
        if not (self._has_job or self._is_paused or self._is_answering) and self._is_open():
            super().resume_reading()

    def pause_reading(self) -> None:
        self._is_paused = True
        super().pause_reading()

    def resume_reading(self) -> None:
        """Resume reading once the buffered input has been decoded."""
        self._is_paused = False
        self._read_again()

    # --- output ---------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Send bytes, and count the unsent ones toward the listener's output limit."""
        ClientConnection.write(self, data)
        if self._unsent > UNCOUNTED_BYTES and self._is_open():
            self._shared.output.hold(self, self._unsent)

    def output_bytes(self) -> int:
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def resume_writing(self) -> None:
        self._shared.output.release(self)
        super().resume_writing()

    # --- closing --------------------------------------------------------------------------------

    def connection_lost(self, exc: Exception | None) -> None:
        self._shared.input.release(self)
        self._shared.output.release(self)
        self._input, self._decoded = b"", 0
        super().connection_lost(exc)

    def drop(self, error: CoordError) -> None:
        """Close at once because of a limit. The client can reconnect and keeps its session."""
        self._gateway.traffic.limits.refused(self._conn or Sessionless(self._address), error)
        if self._transport is not None:
            self._transport.abort()

    def _is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    def _describe(self) -> dict[str, object]:
        return {"address": self._address} if self._conn is None else describe(self._conn, None)


class Shared:
    """The buffer limits that the connections of one listener share."""

    def __init__(
        self,
        input_bytes_max: int = INPUT_BYTES_MAX,
        output_bytes_max: int = OUTPUT_BYTES_MAX,
    ) -> None:
        self.input: Buffers[PacedConnection] = Buffers(
            "input", input_bytes_max, PacedConnection.input_bytes, PacedConnection.drop
        )
        self.output: Buffers[PacedConnection] = Buffers(
            "output", output_bytes_max, PacedConnection.output_bytes, PacedConnection.drop
        )
