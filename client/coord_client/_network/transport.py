"""The client's TCP and TLS transport."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
import sys
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final, Protocol, cast

from coord.model.causes import MAY_BE_FULL
from coord.tls.failures import TLS_REQUIRED, HandshakeError, is_hang_up
from coord.tls.stream import dial_with
from coord_client._network.hosts import SOCKET_DENIED, Host, shuffled
from coord_client._network.resolver import Resolver
from coord_client._runtime.forks import private_socket

DIAL_S: Final = 1.5
"""The longest wait for a name lookup, and separately for connecting to one address, including any
TLS handshake."""

READ_BYTES: Final = 96 * 1024
"""The size of the buffer that asyncio allocates for each read. The default, 256 KiB, is so large
that glibc allocates it with mmap. That adds three system calls and two page faults per read."""

SERVER_REQUIRES_TLS: Final = "the server requires TLS (--tls-dir, or tls= in the library)"

DIAL_ERRORS: Final = (OSError, UnicodeError)
"""The errors of connecting. UnicodeError means a malformed host name."""

Dial = Callable[[Host, "Link"], Awaitable[None]]
"""Connects a Link to a host, or raises one of DIAL_ERRORS."""


def random_spread() -> float:
    """Return a random number in [0, 1). Forked workers do not share a sequence."""
    return int.from_bytes(os.urandom(4)) / 2**32


def reason_of(error: Exception) -> str:
    """Explain why connecting failed."""
    reason = str(error) or type(error).__name__
    return f"{reason}; {MAY_BE_FULL}" if is_hang_up(error) else reason


class LinkOwner(Protocol):
    def received(self, link: Link, data: bytes) -> None: ...

    def link_lost(self, link: Link, why: str) -> None: ...

    def flush_soon(self) -> None:
        """Send pending output soon. A Link calls this when it accepts writes again."""
        ...


class Link(asyncio.Protocol):
    """One connection. Reports received bytes and closure to its owner."""

    def __init__(self, connector: LinkOwner) -> None:
        self._connector = connector
        self._transport: asyncio.Transport | None = None
        self._is_new = True
        self.can_write = True
        self.address = ""
        """The server's IP address, if TcpDialer connected over TCP."""
        self.is_gone: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.on_closed: Callable[[], None] | None = None
        """Called when the socket closes, even after :meth:`leave`."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if hasattr(transport, "max_size"):
            transport.max_size = READ_BYTES

    def data_received(self, data: bytes) -> None:
        if self._is_new:
            self._is_new = False
            if data.startswith(TLS_REQUIRED):
                self.abort(SERVER_REQUIRES_TLS)
                return
            if data.startswith(b"HTTP/"):
                self.abort("protocol error: this is an HTTP port, not the server's client port")
                return
        self._connector.received(self, data)

    def connection_lost(self, exc: Exception | None) -> None:
        if self.on_closed is not None:
            self.on_closed()
        if isinstance(exc, HandshakeError):
            self.leave(str(exc))
        elif self._is_new and (exc is None or is_hang_up(exc)):
            self.leave(f"the server closed the connection without replying; {MAY_BE_FULL}")
        elif exc:
            self.leave(f"the connection was lost ({exc})")
        else:
            self.leave("the server closed the connection")

    def eof_received(self) -> None:
        """Abort, because a normal close delays ``connection_lost`` until all output is sent."""
        if self._transport is not None:
            self._transport.abort()

    def pause_writing(self) -> None:
        self.can_write = False

    def resume_writing(self) -> None:
        self.can_write = True
        self._connector.flush_soon()

    def write(self, data: bytes) -> None:
        if self._transport is not None:
            self._transport.write(data)

    def abort(self, why: str) -> None:
        if self._transport is not None:
            self._transport.abort()
        self.leave(why)

    def outlive(self) -> None:
        """Duplicate the socket, so that closing this link leaves the connection open until the
        process ends. Windows' default event loop defeats this, because it shuts sockets down."""
        if self._transport is not None and (sock := self._transport.get_extra_info("socket")):
            with contextlib.suppress(OSError):
                sock.dup().detach()

    def leave(self, why: str) -> None:
        """Report the connection as gone, without closing it."""
        if not self.is_gone.done():
            self.is_gone.set_result(why)
            self._connector.link_lost(self, why)


_turns: weakref.WeakValueDictionary[int, asyncio.Lock] = weakref.WeakValueDictionary()


async def _wait_handshake_turn() -> None:
    """Let at most one TLS dial start in each iteration of this event loop.

    If thousands of clients in one process began their handshakes together, they would compete for
    the CPU and all exceed DIAL_S. Their retries would fail in the same way.
    """
    async with _turns.setdefault(id(asyncio.get_running_loop()), asyncio.Lock()):
        await asyncio.sleep(0)


@contextlib.asynccontextmanager
async def _dial_limit(goal: str) -> AsyncIterator[None]:
    """Raise a TimeoutError that names ``goal`` if the block exceeds DIAL_S.

    Windows takes about 2 s to report a refused connection, so a closed port causes this error too.
    """
    try:
        async with asyncio.timeout(DIAL_S):
            yield
    except TimeoutError:
        raise TimeoutError(f"no {goal} within {DIAL_S:g} s") from None


async def _open(address: str, port: int, protocol: asyncio.Protocol) -> None:
    """Connect ``protocol`` to an IP address or, if ``port`` is 0, to a Unix socket."""
    loop = asyncio.get_running_loop()
    is_standard = isinstance(loop, asyncio.BaseEventLoop)
    target: str | tuple[object, ...] = address
    if port:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        # With IPPROTO_TCP, asyncio sets TCP_NODELAY.
        sock = private_socket(family, socket.IPPROTO_TCP)
        # IPv6 needs a 4-tuple: Windows' default event loop treats every 2-tuple as IPv4.
        target = (address, port, 0, 0) if ":" in address else (address, port)
    elif sys.platform == "win32":
        raise OSError("Unix sockets are not supported on this platform")
    else:
        sock = private_socket(socket.AF_UNIX)
    try:
        await (loop.sock_connect if is_standard else _connect_without_lookup)(sock, target)
    except BaseException:
        sock.close()
        raise
    create = loop.create_connection if port else loop.create_unix_connection
    try:
        await create(lambda: protocol, sock=sock)
    except BaseException:
        if not is_standard:
            sock.detach()  # uvloop closes the descriptor, but older versions leave it in ``sock``.
        raise


async def _connect_without_lookup(sock: socket.socket, target: str | tuple[object, ...]) -> None:
    """Connect ``sock`` without uvloop's ``sock_connect``. That method resolves even IP addresses,
    in a thread pool that slow DNS lookups can fill."""
    loop, is_writable = asyncio.get_running_loop(), asyncio.Event()
    with contextlib.suppress(BlockingIOError):
        sock.connect(target)
    loop.add_writer(sock.fileno(), is_writable.set)
    try:
        await is_writable.wait()
    finally:
        loop.remove_writer(sock.fileno())
    if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(code, os.strerror(code))


class TcpDialer:
    """Dials over TCP, TLS or a Unix socket.

    Successive dials rotate through a name's shuffled addresses. A Unix socket never uses TLS.
    """

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self._tls = tls
        self._resolver = Resolver()
        self._order: dict[Host, list[str]] = {}

    async def __call__(self, host: Host, link: Link) -> None:
        if host.is_socket:
            try:
                async with _dial_limit("connection"):
                    await _open(host.name, 0, link)
            except PermissionError as refusal:
                raise PermissionError(SOCKET_DENIED) from refusal
            return
        addresses = await self._resolver.addresses(host, DIAL_S)
        known = [each for each in self._order.get(host, ()) if each in addresses]
        order = list(dict.fromkeys(known + shuffled(addresses, random_spread())))
        error: OSError | None = None
        for tried, address in enumerate(order, 1):
            self._order[host] = order[tried:] + order[:tried]
            try:
                await self._connect(address, host, link)
            except OSError as failure:
                error = failure
            else:
                return
        assert error is not None
        raise error

    async def routes(self, host: Host) -> dict[str, Dial]:
        """Return a Dial for each way to reach ``host``, keyed by IP address or "" if none is known.
        Raises one of DIAL_ERRORS."""
        if host.is_socket or type(self).__call__ is not TcpDialer.__call__:
            return {"": self}  # A subclass may reach the host in another way.
        addresses = await self._resolver.addresses(host, DIAL_S)
        return {address: partial(self._connect, address) for address in addresses}

    def prefer(self, host: Host, addresses: list[str]) -> None:
        """Make the next dial try these addresses first, if ``host`` still resolves to them."""
        self._order[host] = addresses

    async def _connect(self, address: str, host: Host, link: Link) -> None:
        link.address = address
        if self._tls is None:
            async with _dial_limit("connection"):
                await _open(address, host.port, link)
            return
        await _wait_handshake_turn()
        async with _dial_limit("TLS connection"):
            stream = await dial_with(partial(_open, address, host.port), self._tls, host.name)
        if hasattr(stream.raw, "max_size"):
            stream.raw.max_size = READ_BYTES
        stream.attach(link)
