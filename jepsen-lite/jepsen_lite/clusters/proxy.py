"""A TCP proxy that applies network faults to the connections it forwards.

It imitates a faulty network without needing privileges. Data that is sent over a blocked path
waits, and arrives late if the path heals soon. If the path stays blocked for GIVE_UP_S, the
connection is reset. If the stream consists of frames, each preceded by its length as a big-endian
u32, the proxy can also drop, duplicate or reorder frames. A duplicated or reordered frame may
arrive on a later connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import struct
from collections.abc import Callable, Coroutine
from typing import Any, Final, cast

from jepsen_lite.clusters.network_state import NetworkState
from jepsen_lite.clusters.pipe import Framing, Late, Pipe, resume

GIVE_UP_S: Final = 3.0
"""A connection over a path that stays cut breaks after this long."""
_NO_LINGERING: Final = struct.pack("ii", 1, 0)


def _reset(transport: asyncio.Transport) -> None:
    sock = transport.get_extra_info("socket")
    if sock is not None and not transport.is_closing():
        with contextlib.suppress(OSError):  # This fails on macOS if the peer has already reset.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGERING)
    transport.abort()


def _address(transport: asyncio.BaseTransport, end: str) -> str:
    """The host:port of ``end`` ("sockname" or "peername"), or "" if an early reset has made it
    unavailable."""
    address = transport.get_extra_info(end)
    return f"{address[0]}:{address[1]}" if address else ""


class _Side(asyncio.Protocol):
    """One of the two sockets of a proxied connection."""

    def __init__(self, connection: Connection, outgoing: Pipe, incoming: Pipe) -> None:
        """``outgoing`` carries data read from this socket, and ``incoming`` data written to it."""
        self._connection = connection
        self._outgoing = outgoing
        self._incoming = incoming

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        made = cast("asyncio.Transport", transport)
        # Defer the pause, because Python before 3.11.4 ignores a pause within ``connection_made``.
        asyncio.get_running_loop().call_soon(made.pause_reading)
        self._outgoing.source = made
        self._incoming.sink = made

    def data_received(self, data: bytes) -> None:
        self._outgoing.feed(data)

    def eof_received(self) -> bool:
        self._outgoing.put(b"")
        return True

    def pause_writing(self) -> None:
        if self._incoming.source is not None and not self._incoming.source.is_closing():
            self._incoming.source.pause_reading()

    def resume_writing(self) -> None:
        if self._incoming.source is not None:
            resume(self._incoming.source)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._connection.lost()


class Connection:
    """An accepted connection, paired with the proxy's own connection to the target."""

    def __init__(self, proxy: Proxy, ends: tuple[str, str]) -> None:
        self._proxy = proxy
        self._ends = ends
        self._forward = proxy.pipe(ends[0], ends[1], self._ended)
        self._backward = proxy.pipe(ends[1], ends[0], self._ended)
        self._give_up: asyncio.TimerHandle | None = None
        self._passable = asyncio.Event()
        self._over: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._is_broken = False
        self._is_orderly = False
        """Whether both directions ended normally, so that the sockets need no reset."""
        self._ends_sent = 0
        self.dialler = _Side(self, self._forward, self._backward)

    async def live(self) -> None:
        """Connect to the target once the link is not cut, and forward data until the end."""
        self._proxy.network.opened(self._ends, self.abort)
        for pipe in (self._forward, self._backward):
            pipe.path.listeners.append(self._watch)
        self._watch()
        if self._is_cut:
            self._forward.path.waited += 1
            self._backward.path.waited += 1
        try:
            await self._until_over(self._passable.wait())
            if not self._over.done():
                await self._connect()
                await self._over
        except OSError:
            pass  # The target cannot be reached, so the accepted connection is reset.
        finally:
            self._clean_up()

    async def _until_over(self, wait: Coroutine[Any, Any, Any]) -> None:
        waiting: asyncio.Future[Any] = asyncio.ensure_future(wait)
        await asyncio.wait({waiting, self._over}, return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()

    async def _connect(self) -> None:
        host, port = self._proxy.target
        dialled = _Side(self, self._backward, self._forward)
        onward, _ = await asyncio.get_running_loop().create_connection(lambda: dialled, host, port)
        if accepted := self._forward.source:
            made = _address(onward, "sockname"), _address(onward, "peername")
            origin = _address(accepted, "peername"), _address(accepted, "sockname")
            self._proxy.network.origins[made] = origin
        for pipe in (self._forward, self._backward):
            pipe.open()

    def _clean_up(self) -> None:
        if self._give_up is not None:
            self._give_up.cancel()
        self._proxy.network.closed(self.abort)
        for pipe in (self._forward, self._backward):
            pipe.path.listeners.remove(self._watch)
            pipe.close()
            if pipe.source is not None and self._is_orderly:
                pipe.source.close()
            elif pipe.source is not None:
                _reset(pipe.source)

    @property
    def _is_cut(self) -> bool:
        return self._forward.path.conditions.is_cut or self._backward.path.conditions.is_cut

    def _watch(self) -> None:
        if self._is_cut:
            self._passable.clear()
            if self._give_up is None:
                loop = asyncio.get_running_loop()
                self._give_up = loop.call_later(GIVE_UP_S, self.abort)
            return
        self._passable.set()
        if self._give_up is not None:
            self._give_up.cancel()
            self._give_up = None
        if self._is_broken:
            self.abort()

    def _ended(self) -> None:
        self._ends_sent += 1
        if self._ends_sent == 2:
            self._is_orderly = True
            self.abort()

    def lost(self) -> None:
        """Handle the loss of one socket. If the link is cut, the other socket is closed later."""
        self._is_broken = True
        if not self._is_cut:
            self.abort()

    def abort(self) -> None:
        """End the connection on both sides."""
        if not self._over.done():
            self._over.set_result(None)
            self._passable.set()


class Proxy:
    """Accepts connections and forwards them to ``target``.

    ``dialler`` is the source's name, or a function that finds the name from a connection's address.
    If the function returns None, the connection is dropped. Without ``framing``, the stream is not
    split into frames.
    """

    def __init__(
        self,
        network: NetworkState,
        destination: str,
        target: tuple[str, int],
        dialler: str | Callable[[tuple[str, int]], str | None],
        *,
        framing: Framing | None,
        rng: random.Random,
    ) -> None:
        self.network = network
        self.target = target
        self._destination = destination
        self._dialler = dialler
        self._framing = framing
        self._rng = rng
        self._late: dict[tuple[str, str], Late] = {}
        self._server: asyncio.Server | None = None
        self._connections: set[asyncio.Task[None]] = set()

    async def start(self, host: str, port: int) -> int:
        """Listen and return the port, which the kernel chooses if ``port`` is 0. Raises OSError."""
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: _Newcomer(self), host, port)
        return int(self._server.sockets[0].getsockname()[1])

    async def close(self) -> None:
        """Stop listening and reset all connections."""
        server, self._server = self._server, None
        if server is not None:
            # asyncio leaks an accepted socket if the server closes before the socket has a
            # transport. So stop accepting, and let the loop create those transports first.
            with contextlib.closing(server):
                for listener in server.sockets:
                    asyncio.get_running_loop().remove_reader(listener.fileno())
                await asyncio.sleep(0)
        for late in self._late.values():
            late.close()
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def pipe(self, source: str, destination: str, on_ended: Callable[[], None]) -> Pipe:
        path = self.network.path(source, destination)
        late = self._late.setdefault((source, destination), Late(path))
        return Pipe(path, late, self._framing, self._rng, on_ended)

    def accept(self, transport: asyncio.Transport) -> None:
        """Identify the source of a new connection and start forwarding it."""
        if self._server is None:  # The proxy is closing.
            transport.abort()
            return
        dialler = self._dialler
        if not isinstance(dialler, str):
            name = dialler(transport.get_extra_info("peername"))
            if name is None:
                transport.abort()
                return
            dialler = name
        connection = Connection(self, (dialler, self._destination))
        transport.set_protocol(connection.dialler)
        connection.dialler.connection_made(transport)
        task = asyncio.get_running_loop().create_task(connection.live())
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)
        # If the task is cancelled before it starts, ``live`` cannot close the socket.
        task.add_done_callback(lambda it: transport.abort() if it.cancelled() else None)


class _Newcomer(asyncio.Protocol):
    """The protocol of a new connection until its source is identified."""

    def __init__(self, proxy: Proxy) -> None:
        self._proxy = proxy

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._proxy.accept(cast("asyncio.Transport", transport))
