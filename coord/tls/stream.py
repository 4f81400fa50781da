"""Runs TLS over an asyncio transport.

asyncio's own TLS transport cannot be used: it drops the alert that tells the other end why a
handshake failed, cannot defer a handshake's steps or start from bytes that were already read, and
allocates 256 KiB for each connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import struct
from collections.abc import Awaitable, Callable
from typing import Any, Final, cast

from coord.tls.failures import CERTIFICATE_REVOKED, HandshakeError, explain, revoked_by_server

RECORD_BYTES: Final = 16 * 1_024
"""The most plaintext that one TLS record holds."""
CHUNK_BYTES: Final = 4 * RECORD_BYTES
"""A memory BIO never shrinks, so large messages pass through it in pieces of this size."""
_LENGTH: Final = struct.Struct(">I")


class TlsStream(asyncio.Protocol, asyncio.Transport):
    """The protocol of a TCP transport, and the transport of an application's protocol.

    Subclasses decide when to call ``shake_hands``. After the handshake, ``attach`` must be called.
    Writes are not buffered here, so the TCP transport's flow control applies unchanged.
    """

    def __init__(self, other: str) -> None:
        """``other`` names the remote end in error messages."""
        self.info: dict[str, Any] = {}
        self.raw: asyncio.Transport
        self._tls: ssl.SSLObject
        self._other = other
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._app: asyncio.Protocol | None = None
        self._error: Exception | None = None
        self._has_read = False
        self._is_paused = False
        self._has_ended = False
        """Whether close_notify has arrived."""
        self._separates_frames = False
        self._frame_rest = 0
        """How many bytes of the current frame have not been encrypted yet."""

    # --- handshake --------------------------------------------------------------------------------

    def begin(self, context: ssl.SSLContext, *, server_side: bool, name: str | None = None) -> None:
        """Create the TLS state. ``name`` is the host that a server's certificate must name."""
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side, name)
        self.info.update(sslcontext=context, ssl_object=self._tls)

    def shake_hands(self) -> bool:
        """Advance the handshake; True once it is complete. Raises HandshakeError."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise explain(error, self._other) from error
        finally:
            self._flush()
        return True

    def verified_chain(self) -> list[bytes]:
        """The other end's certificate and its CAs, in PEM; empty if it has sent none, or if the
        session was resumed."""
        # SSLObject has this method only from Python 3.13.
        chain = cast("Any", self._tls)._sslobj.get_verified_chain()
        return [each.public_bytes().encode() for each in chain or ()]

    def attach(self, app: asyncio.BaseProtocol) -> None:
        """Connect the application, and give it what arrived together with the handshake."""
        self._app = cast("asyncio.Protocol", app)
        app.connection_made(self)
        if self._incoming.pending:
            self.data_received(b"")

    def handshake_received(self, data: bytes) -> None:
        """Handle bytes that arrive while no application is attached."""
        self._incoming.write(data)

    def handshake_lost(self) -> None:
        """Called if the connection ends while no application is attached."""

    def _flush(self) -> None:
        if self._outgoing.pending and not self.raw.is_closing():
            self.raw.write(self._outgoing.read())

    # --- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.raw = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Decrypt all complete records and deliver them in one call."""
        app = self._app
        if app is None:
            self.handshake_received(data)
            return
        parts: list[bytes] = []
        is_open = self._decrypt(data[:CHUNK_BYTES], parts)
        for start in range(CHUNK_BYTES, len(data), CHUNK_BYTES):
            is_open = is_open and self._decrypt(data[start : start + CHUNK_BYTES], parts)
        if parts and not self.raw.is_closing():
            self._has_read = True
            app.data_received(b"".join(parts))
        if not (is_open or self._has_read) and self._incoming.read() == CERTIFICATE_REVOKED:
            self._error = revoked_by_server()
        if self._error is not None:
            self._flush()
            self.raw.abort()
        elif not is_open:
            self._has_ended = True
            self._close_unless_paused()

    def _decrypt(self, data: bytes, parts: list[bytes]) -> bool:
        """Append plaintext to ``parts``; False if the stream has ended."""
        incoming = self._incoming
        incoming.write(data)
        try:
            while incoming.pending:
                part = self._tls.read(RECORD_BYTES)
                if not part:
                    return False
                parts.append(part)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            return False
        except ssl.SSLError as error:
            # Report an error on the first read as a failed handshake. In TLS 1.3, only then does a
            # client learn that its certificate was refused.
            self._error = error if self._has_read else explain(error, self._other)
            return False
        return True

    def eof_received(self) -> None:
        """Forward EOF. The application cannot keep the connection half open."""
        if self._app is not None:
            self._app.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        app, self._app = self._app, None
        if app is None:
            self.handshake_lost()
        else:
            app.connection_lost(self._error or exc)

    def pause_writing(self) -> None:
        if self._app is not None:
            self._app.pause_writing()

    def resume_writing(self) -> None:
        if self._app is not None:
            self._app.resume_writing()

    # --- asyncio.Transport ------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self.raw.is_closing():
            return
        view, parts = memoryview(data), []
        try:
            for start in range(0, len(view), CHUNK_BYTES):
                if self._separates_frames:
                    self._encrypt_frames(view, start, min(start + CHUNK_BYTES, len(view)))
                else:
                    self._tls.write(view[start : start + CHUNK_BYTES])
                parts.append(self._outgoing.read())
        except ssl.SSLError as error:
            self._error = self._error or error
            self.raw.abort()
        else:
            self.raw.write(b"".join(parts))

    def separate_frames(self) -> None:
        """From now on, never put bytes of two frames into one record.

        A frame is a big-endian 32-bit length followed by that many bytes. A frame may span several
        writes, but its length prefix must be within one write.
        """
        self._separates_frames = True

    def _encrypt_frames(self, view: memoryview, at: int, end: int) -> None:
        encrypt, length_at, header = self._tls.write, _LENGTH.unpack_from, _LENGTH.size
        frame_end = at + (self._frame_rest or header + length_at(view, at)[0])
        while frame_end < end:
            encrypt(view[at:frame_end])
            at = frame_end
            frame_end += header + length_at(view, at)[0]
        encrypt(view[at:end])
        self._frame_rest = frame_end - end

    def close(self) -> None:
        """Send close_notify and close, without waiting for a reply."""
        if not self.raw.is_closing():
            with contextlib.suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()
            self.raw.close()

    def abort(self) -> None:
        self.raw.abort()

    def is_closing(self) -> bool:
        return self.raw.is_closing()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.info[name] if name in self.info else self.raw.get_extra_info(name, default)

    def pause_reading(self) -> None:
        """Stop reading. After ``attach``, this takes effect at once, because no complete record is
        held back."""
        self._is_paused = True
        self.raw.pause_reading()

    def resume_reading(self) -> None:
        self._is_paused = False
        if self._has_ended:
            asyncio.get_running_loop().call_soon(self._close_unless_paused)
        else:
            self.raw.resume_reading()

    def _close_unless_paused(self) -> None:
        if not self._is_paused:  # A paused application may hold unhandled input.
            self.eof_received()
            self.close()

    def get_write_buffer_size(self) -> int:
        """Unsent bytes of ciphertext."""
        return self.raw.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self.raw.set_write_buffer_limits(high, low)


class _Dialled(TlsStream):
    """The connecting end. ``outcome`` resolves to None if the handshake succeeds, else to its
    error."""

    def __init__(self, other: str) -> None:
        super().__init__(other)
        self.outcome: asyncio.Future[HandshakeError | None]
        self.outcome = asyncio.get_running_loop().create_future()

    def handshake_received(self, data: bytes) -> None:
        super().handshake_received(data)
        if not self.outcome.done():
            try:
                if self.shake_hands():
                    # The server may still reject our certificate. Pause until ``attach``, so that
                    # the application receives that error.
                    self.raw.pause_reading()
                    self.outcome.set_result(None)
            except HandshakeError as error:
                self.outcome.set_result(error)

    def handshake_lost(self) -> None:
        if not self.outcome.done():
            text = f"the {self._other} closed the connection; it may not use TLS on this port"
            self.outcome.set_result(HandshakeError("closed", text))


async def dial(
    address: str, port: int, context: ssl.SSLContext, name: str | None, other: str = "server"
) -> TlsStream:
    """Connect and complete a handshake. The caller must ``attach`` or close the result at once.

    Raises OSError, which is a HandshakeError if TLS failed.
    """
    connect = asyncio.get_running_loop().create_connection
    return await dial_with(lambda it: connect(lambda: it, address, port), context, name, other)


async def dial_with(
    connect: Callable[[asyncio.Protocol], Awaitable[object]],
    context: ssl.SSLContext,
    name: str | None,
    other: str = "server",
) -> TlsStream:
    """Like :func:`dial`, but ``connect(protocol)`` opens the TCP connection."""
    stream = _Dialled(other)
    stream.begin(context, server_side=False, name=name)
    await connect(stream)
    try:
        stream.handshake_received(b"")
        error = await stream.outcome
    except asyncio.CancelledError:
        stream.abort()
        raise
    if error is None and stream.is_closing():
        error = HandshakeError("closed", f"the {other} closed the connection")
    if error is not None:
        stream.raw.close()
        raise error
    stream.resume_reading()
    return stream
