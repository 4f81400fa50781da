"""Accepts clients within the total and per-address limits, and supports a graceful shutdown."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, cast

from coord.model.limits import DATA_BYTES_MAX, INPUT_BYTES_MAX, LOCAL_SPARE, OUTPUT_BYTES_MAX
from coord.model.networks import LOCAL_SOCKET
from coord.node.peers.link import set_keepalive
from coord.node.scheduler import Priority, Scheduler, named
from coord.protocol.sniff import SNIFF_TIMEOUT_MS
from coord.server.accepting import Accepting
from coord.server.connection import Words
from coord.server.newcomers import Newcomers
from coord.server.pacing import PacedConnection, Shared
from coord.server.read_queue import QueuedTransport, ReadQueue
from coord.tls.acceptor import Acceptor, Factory, FailureLog, RunSteps
from coord.tls.stream import TlsStream

if TYPE_CHECKING:
    from coord.node.gateway.gateway import Gateway
    from coord.protocol.native.server import NativeCodec
    from coord.protocol.zookeeper.server import ZooKeeperCodec

KEEPALIVE_IDLE_S: Final = 30
KEEPALIVE_INTERVAL_S: Final = 10
REFUSALS_PER_LINE: Final = 1_000
"""Only one in this many refused connections is logged, so that a flood cannot fill the disk."""

log = logging.getLogger(__name__)


def handshakes_under(scheduler: Scheduler) -> RunSteps:
    """Return a function that schedules TLS handshakes as urgent jobs, because reconnecting
    clients wait for them."""
    return lambda steps: scheduler.add(steps, named("TLS handshakes"), Priority.CONTROL)


class ClientListener:
    """The listener of the client port and the Unix socket.

    ``before_input`` is called before received bytes are handled, and ``on_closed`` after an
    admitted connection ends. ``words`` answers four-letter words. If ``serves_zookeeper`` is set,
    ZooKeeper clients are accepted, with requests of up to ``request_bytes_max``.
    """

    def __init__(
        self,
        gateway: Gateway,
        *,
        connections_max: int,
        per_address_max: int,
        before_input: Callable[[], None],
        on_closed: Callable[[], None] = lambda: None,
        words: Words = lambda _word, _address: None,
        serves_zookeeper: bool = True,
        request_bytes_max: int = DATA_BYTES_MAX,
        input_bytes_max: int = INPUT_BYTES_MAX,
        output_bytes_max: int = OUTPUT_BYTES_MAX,
    ) -> None:
        self.gateway = gateway
        self.words = words
        self.serves_zookeeper = serves_zookeeper
        self.request_bytes_max = request_bytes_max
        self.before_input = before_input
        self.newcomers = Newcomers(SNIFF_TIMEOUT_MS)
        self.shared = Shared(input_bytes_max, output_bytes_max)
        self.read_queue = ReadQueue()
        self.native_read_queue = ReadQueue()
        """A separate queue, so that native clients do not wait behind ZooKeeper clients. Reading
        10,000 ready sockets can take half a second. By default, a native client that awaits a reply
        switches servers after about that much silence."""
        self.refused = 0
        self.tls_failures = FailureLog("client")
        self._connections_max = connections_max
        self._per_address_max = per_address_max
        self._on_closed = on_closed
        self._server: Accepting | None = None
        self._local_server: Accepting | None = None
        self._is_stopping = False
        self._open: set[ListenedConnection] = set()
        self._by_address: Counter[str] = Counter()
        """Invariant: the counts are positive and add up to ``len(_open)``."""
        self._empty: asyncio.Future[None] | None = None

    async def start(self, sock: socket.socket, tls: Acceptor | None = None) -> None:
        # Accepted sockets inherit TCP keepalive, which detects clients that vanish without closing.
        set_keepalive(sock, KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S)
        factory: Factory = self._accept
        if tls is not None:
            tls.pending_max = self._handshakes_max
            factory = tls.wrap(factory, handshakes_under(self.gateway.scheduler))
        self._server = Accepting(sock, factory)

    def start_local(self, sock: socket.socket) -> None:
        """Also accept on the Unix socket, whose anonymous clients are operators. It has no TLS."""
        self._local_server = Accepting(sock, lambda: _LocalConnection(self))

    def _handshakes_max(self) -> int:
        return max(1, self._connections_max - len(self._open))

    def _accept(self) -> ListenedConnection:
        return ListenedConnection(self)

    def stop_accepting(self) -> None:
        """Refuse new clients; those connected stay."""
        self._is_stopping = True
        for server in self._server, self._local_server:
            if server is not None:
                server.close()

    async def wait_empty(self, timeout_s: float) -> bool:
        """Wait for all clients to disconnect. Returns False on timeout."""
        if not self._open:
            return True
        self._empty = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(timeout_s):
                await self._empty
        except TimeoutError:
            return False
        return True

    def abort_all(self) -> None:
        for connection in list(self._open):
            connection.abort()

    @property
    def connections(self) -> int:
        return len(self._open)

    @property
    def busiest_address(self) -> tuple[str, int]:
        """The host that has the most connections, and their number."""
        return self._by_address.most_common(1)[0] if self._open else ("", 0)

    def admit(self, connection: ListenedConnection, host: str) -> bool:
        """Count a new connection. Returns False if a limit is reached or the server is stopping."""
        if self._is_stopping:  # A socket accepted before ``stop_accepting`` may still arrive here.
            return False
        spare = LOCAL_SPARE if isinstance(connection, _LocalConnection) else 0
        if (
            len(self._open) >= self._connections_max + spare
            or self._by_address[host] >= self._per_address_max + spare
        ):
            if self.refused % REFUSALS_PER_LINE == 0:
                log.warning(
                    "too many connections",
                    extra={"address": host, "open": len(self._open), "refused": self.refused + 1},
                )
            self.refused += 1
            return False
        self._open.add(connection)
        self._by_address[host] += 1
        return True

    def left(self, connection: ListenedConnection, host: str) -> None:
        self._open.remove(connection)
        self._by_address[host] -= 1
        assert self._by_address[host] >= 0
        if not self._by_address[host]:
            del self._by_address[host]
        self._on_closed()
        if not self._open and self._empty is not None and not self._empty.done():
            self._empty.set_result(None)


class ListenedConnection(PacedConnection):
    """A client connection that counts toward its listener's limits and uses its read queues."""

    __slots__ = ("_host", "_listener", "_queue", "_socket")

    def __init__(self, listener: ClientListener) -> None:
        super().__init__(
            listener.gateway,
            listener.newcomers,
            listener.shared,
            words=listener.words,
            serves_zookeeper=listener.serves_zookeeper,
            request_bytes_max=listener.request_bytes_max,
        )
        self._listener = listener
        self._queue = listener.read_queue
        self._socket: QueuedTransport | None = None
        self._host: str | None = None
        """The client's host, or None unless the connection is admitted and open."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        host = self._address_of(transport).rpartition(":")[0]
        tcp = transport.raw if isinstance(transport, TlsStream) else transport
        if not self._listener.admit(self, host):
            cast("asyncio.Transport", tcp).abort()
            return
        self._host = host
        self._socket = self._queue.add(cast("asyncio.Transport", tcp))
        queued: Any = self._socket
        if isinstance(transport, TlsStream):
            transport.raw = queued
        else:
            transport = queued
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:
        """Handle input. ``before_input`` runs first, to detect whether this process was stalled."""
        if self._host is not None:
            self._listener.before_input()
            super().data_received(data)

    def _native_codec(self) -> NativeCodec:
        if self._socket is not None:
            self._queue.pass_on(self._socket, self._listener.native_read_queue)
            self._queue = self._listener.native_read_queue
        return super()._native_codec()

    def _zookeeper_codec(self) -> ZooKeeperCodec:
        if isinstance(self._transport, TlsStream):
            # After reading a frame, kazoo waits until its socket is readable, and ignores data that
            # TLS has already decrypted. If two frames shared a TLS record, kazoo would not see the
            # second frame until the server sent more.
            self._transport.separate_frames()
        return super()._zookeeper_codec()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._socket is not None:
            self._queue.remove(self._socket)
            self._socket = None
        if self._host is not None:
            host, self._host = self._host, None
            super().connection_lost(exc)
            self._listener.left(self, host)

    def refuse_tls(self) -> None:
        self._listener.tls_failures.add_unexpected_tls(self._host or "")
        super().refuse_tls()

    def abort(self) -> None:
        if self._socket is not None:
            self._socket.abort()


class _LocalConnection(ListenedConnection):
    __slots__ = ()

    def _address_of(self, transport: asyncio.BaseTransport) -> str:
        del transport
        return LOCAL_SOCKET
