"""The server's end of TLS on one listener: detects TLS, schedules handshakes and logs failures."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
import time
import weakref
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final, cast

from coord.tls.failures import CERTIFICATE_REVOKED, HANDSHAKE_RECORD, TLS_REQUIRED, HandshakeError
from coord.tls.stream import TlsStream

HANDSHAKE_TIMEOUT_S: Final = 10.0
HANDSHAKE_BYTES_MAX: Final = 512 * 1_024
"""The most bytes accepted during a handshake, including requests that are sent right behind it."""
READ_AHEAD_BYTES: Final = 64 * 1_024
"""Once a handshake has received more than this many bytes, reading pauses while the handshake waits
to be processed. Otherwise a large upload right behind it could exceed HANDSHAKE_BYTES_MAX."""
PENDING_MAX: Final = 256
RECENT_S: Final = 300.0
LOG_INTERVAL_S: Final = 10.0
LOG_LINES_MAX: Final = 32
"""The most lines that a FailureLog writes per LOG_INTERVAL_S, one for each (address, cause)."""

Factory = Callable[[], asyncio.BaseProtocol]
Contexts = tuple[ssl.SSLContext, ssl.SSLContext]
"""Two contexts with the same settings. If the first would resume a client's TLS session, the server
uses the second, which forces a full handshake."""
RunSteps = Callable[[Iterator[None]], None]
"""Runs a generator that advances a handshake, and lets other work run at its yields. Each step can
take a millisecond or more."""

log = logging.getLogger(__name__)


def _one_step_per_iteration(steps: Iterator[None]) -> None:
    """Run one step per loop iteration, for listeners without a scheduler, such as the peer port."""

    def step() -> None:
        if next(steps, True) is None:
            _one_step_per_iteration(steps)

    asyncio.get_running_loop().call_soon(step)


class FailureLog:
    """Counts failed handshakes by cause, and logs them at a bounded rate."""

    def __init__(self, listener: str) -> None:
        self.counts: Counter[str] = Counter()
        self._latest_s: dict[str, float] = {}
        self._listener = listener
        self._logged: set[tuple[str, str]] = set()
        self._until_s = 0.0

    def add(self, host: str, error: HandshakeError) -> None:
        self.counts[error.cause] += 1
        self._latest_s[error.cause] = now_s = time.monotonic()
        if now_s >= self._until_s:
            self._logged.clear()
            self._until_s = now_s + LOG_INTERVAL_S
        if (host, error.cause) not in self._logged and len(self._logged) < LOG_LINES_MAX:
            self._logged.add((host, error.cause))
            log.warning("%s", error, extra={"listener": self._listener, "address": host})

    def is_recent(self, cause: str) -> bool:
        return cause in self._latest_s and time.monotonic() - self._latest_s[cause] < RECENT_S

    def add_unexpected_tls(self, host: str) -> None:
        self.add(host, HandshakeError("not_enabled", "TLS is not enabled on this port"))


class Acceptor:
    """Puts TLS in front of a listener's protocol factory.

    ``contexts`` returns a new connection's contexts. ``identify`` turns a verified certificate
    chain into entries for ``get_extra_info``, or raises HandshakeError. With ``allow_plaintext``,
    connections without TLS reach the protocol directly. ``revoked_reply`` builds the reply to a
    client whose certificate is revoked, from the client's first bytes and the error message. If the
    reply is empty, the client gets the TLS alert CERTIFICATE_REVOKED instead.
    """

    def __init__(
        self,
        listener: str,
        contexts: Callable[[], Contexts],
        identify: Callable[[list[bytes]], dict[str, object]],
        *,
        allow_plaintext: bool,
        revoked_reply: Callable[[bytes, str], bytes] | None = None,
    ) -> None:
        self.revoked_reply = revoked_reply
        self.other = "peer" if listener == "peer" else "client"
        self.contexts = contexts
        self._identify = identify
        self.allow_plaintext = allow_plaintext
        self.failures = FailureLog(listener)
        self.pending_max: Callable[[], int] = lambda: PENDING_MAX
        """Returns the limit on *pending* connections, which have not reached the application."""
        self.plaintext: weakref.WeakSet[asyncio.BaseTransport] = weakref.WeakSet()
        self.certified: weakref.WeakSet[TlsStream] = weakref.WeakSet()
        """The connections that passed ``identify`` with a certificate. Some may have closed."""
        self._pending: dict[_Accepted, asyncio.TimerHandle] = {}
        self._starting: dict[_Accepted, None] = {}
        self._finishing: dict[_Accepted, None] = {}
        """The pending connections that have input to process, in the order of queueing. Those in
        ``_starting`` have not begun their handshake, and those in ``_finishing`` have."""
        self._is_scheduled = False

    def wrap(self, factory: Factory, run: RunSteps = _one_step_per_iteration) -> Factory:
        """The factory to give to ``create_server`` instead of ``factory``."""
        return lambda: _Accepted(self, factory, run)

    def identify(self, stream: TlsStream) -> None:
        """Add the other end's identity to ``stream.info``, or raise HandshakeError to refuse it."""
        chain = stream.verified_chain()
        # OpenSSL refuses a missing certificate itself, but only in a full handshake.
        if not chain and stream.info["sslcontext"].verify_mode == ssl.CERT_REQUIRED:
            raise HandshakeError("no_certificate", f"the {self.other} sent no certificate")
        stream.info.update(self._identify(chain))
        if chain:
            self.certified.add(stream)

    def plaintext_connections(self) -> int:
        return sum(not transport.is_closing() for transport in self.plaintext)

    def drop_pending(self) -> None:
        for stream in list(self._pending):
            self.forget(stream)
            stream.abort()

    def admit(self, stream: _Accepted) -> None:
        while len(self._pending) >= self.pending_max():
            oldest = next(iter(self._pending))
            self.forget(oldest)
            oldest.abort()
        loop = asyncio.get_running_loop()
        self._pending[stream] = loop.call_later(HANDSHAKE_TIMEOUT_S, stream.time_out)

    def forget(self, stream: _Accepted) -> None:
        self._starting.pop(stream, None)
        self._finishing.pop(stream, None)
        timer = self._pending.pop(stream, None)
        if timer is not None:
            timer.cancel()

    def enqueue(self, stream: _Accepted, run: RunSteps) -> None:
        (self._finishing if stream.has_begun else self._starting)[stream] = None
        if not self._is_scheduled:
            self._is_scheduled = True
            run(self._steps())

    def _steps(self) -> Iterator[None]:
        """Advance one queued handshake per step. Handshakes that have begun go first. The others
        start newest first: under overload, the clients that have waited longest will soon give up.
        """
        while self._finishing or self._starting:
            if self._finishing:
                stream = next(iter(self._finishing))
                del self._finishing[stream]
            else:
                stream, _ = self._starting.popitem()
            stream.step()
            yield
        self._is_scheduled = False


class _Accepted(TlsStream):
    def __init__(self, acceptor: Acceptor, factory: Factory, run: RunSteps) -> None:
        super().__init__(acceptor.other)
        self.has_begun = False
        self._acceptor = acceptor
        self._factory = factory
        self._run = run
        self._host = ""
        self._received = 0
        self._has_failed = False
        self._is_half_closed = False
        self._hello: bytearray | None = bytearray()
        """A copy of the client's TLS hello, for a retry. None once the server has answered it."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._host = (transport.get_extra_info("peername") or ("",))[0]
        self._acceptor.admit(self)

    def handshake_received(self, data: bytes) -> None:
        is_first = not self._received
        self._received += len(data)
        if is_first and not data.startswith(HANDSHAKE_RECORD):
            self._on_plaintext(data)
        elif self._received > HANDSHAKE_BYTES_MAX:
            self.abort()
        elif not self._has_failed:
            super().handshake_received(data)
            if self._hello is not None:
                self._hello += data
            self._acceptor.enqueue(self, self._run)
            if self._received > READ_AHEAD_BYTES:
                self.raw.pause_reading()

    def shake_hands(self) -> bool:
        """Advance the handshake, which is always a full one.

        A resumed session has no verified chain, so nothing would check whether its certificate has
        expired or been revoked. Tickets are turned off, but TLS 1.2 also resumes by session id,
        from a cache in the context that Python can neither disable nor clear. So if the first
        context resumes a session, its reply is discarded and the second context handles the
        client's hello. The second context has its own cache, which does not hold that session.
        """
        is_complete = super().shake_hands()
        if not self._tls.session_reused:
            return is_complete
        assert self._hello is not None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._incoming.write(self._hello)
        self.begin(self._acceptor.contexts()[1], server_side=True)
        return super().shake_hands()

    def _flush(self) -> None:
        if self._outgoing.pending and not (self._tls.session_reused or self._is_half_closed):
            self._hello = None
            super()._flush()

    def handshake_lost(self) -> None:
        if self.has_begun and not self._has_failed:
            try:
                self.shake_hands()  # Read any alert that arrived just before the close.
            except HandshakeError as error:
                self._acceptor.failures.add(self._host, error)
            else:
                text = f"the {self._other} left; it timed out or does not trust our certificate"
                if self._tls.version() is None:
                    self._acceptor.failures.add(self._host, HandshakeError("closed", text))

    def time_out(self) -> None:
        """Abort the connection. A silent one, such as a TCP health check, is not a failure."""
        if self._received and not self._has_failed:
            self._fail(HandshakeError("timeout", f"timed out after {HANDSHAKE_TIMEOUT_S:g} s"))
        self.abort()

    def step(self) -> None:
        """Process the handshake messages received so far."""
        if self.is_closing():
            return
        if self._received > READ_AHEAD_BYTES:
            self.raw.resume_reading()
        if not self.has_begun:
            self.has_begun = True
            self.begin(self._acceptor.contexts()[0], server_side=True)
        try:
            if not self.shake_hands():
                return
            self._acceptor.identify(self)
        except HandshakeError as error:
            self._fail(error)
            return
        self._acceptor.forget(self)
        self.attach(self._factory())

    def _on_plaintext(self, data: bytes) -> None:
        if not self._acceptor.allow_plaintext:
            self.raw.write(b"this port requires TLS\n" if data[:1].isalpha() else TLS_REQUIRED)
            self._fail(
                HandshakeError("plaintext", f"the {self._other} sent plaintext to a TLS port")
            )
            return
        self._acceptor.forget(self)
        self._acceptor.plaintext.add(self.raw)
        app = cast("asyncio.Protocol", self._factory())
        self.raw.set_protocol(app)
        app.connection_made(self.raw)
        if not self.raw.is_closing():
            app.data_received(data)

    def _fail(self, error: HandshakeError) -> None:
        """Record the failure and reject the client. The connection stays pending, so its timeout
        still applies."""
        self._has_failed = True
        self._acceptor.failures.add(self._host, error)
        reply = self._acceptor.revoked_reply
        if reply and error.cause == "revoked":
            self.attach(_Refused(lambda request: self._refuse(reply(request, error.text))))
        else:
            self._half_close()

    def _refuse(self, reply: bytes) -> None:
        if self._is_half_closed:
            return
        if reply:
            self.write(reply)
        else:
            # Stop decrypting: an OpenSSL error would abort the connection and could lose the alert.
            self._app = None
            with contextlib.suppress(ssl.SSLError):
                self._tls.unwrap()
            self.raw.write(self._outgoing.read() + CERTIFICATE_REVOKED)
        self._half_close()

    def _half_close(self) -> None:
        """Send EOF. A full close with unread input would reset the connection and lose the
        reply."""
        if self.is_closing():
            return
        self._is_half_closed = True
        try:
            self.raw.write_eof()
        except OSError:
            self.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._acceptor.forget(self)
        super().connection_lost(exc)


class _Refused(asyncio.Protocol):
    """Stands in for the application, which must see nothing that a refused client sends."""

    def __init__(self, answer: Callable[[bytes], None]) -> None:
        self._answer = answer

    def data_received(self, data: bytes) -> None:
        self._answer(data)
