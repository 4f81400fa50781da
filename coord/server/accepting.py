"""Accepts a few connections per iteration of the event loop.

asyncio's default loop accepts the whole backlog at once. That can take hundreds of milliseconds,
and use thousands of descriptors before the connection limit can refuse any.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from coord.tls.acceptor import Factory

ACCEPTED_AT_ONCE: Final = 16
RETRY_S: Final = 1.0
BACKLOG: Final = 65_535
"""The listen backlog. It is large because all clients of a failed server reconnect at once.
Linux caps it at ``net.core.somaxconn``."""

log = logging.getLogger(__name__)


class Accepting:
    """Accepts connections on a listening socket, which it owns."""

    def __init__(self, sock: socket.socket, factory: Factory) -> None:
        self._sock = sock
        self._factory = factory
        self._loop = asyncio.get_running_loop()
        self._starting: set[asyncio.Task[Any]] = set()
        sock.setblocking(False)
        sock.listen(BACKLOG)
        self._listen()

    def close(self) -> None:
        if self._sock.fileno() >= 0:
            self._loop.remove_reader(self._sock.fileno())
            self._sock.close()

    def _listen(self) -> None:
        if self._sock.fileno() >= 0:
            self._loop.add_reader(self._sock.fileno(), self._accept_some)

    def _accept_some(self) -> None:
        for _ in range(ACCEPTED_AT_ONCE):
            if len(self._starting) >= 2 * ACCEPTED_AT_ONCE:
                return
            try:
                accepted, _address = self._sock.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                log.warning("cannot accept a connection: out of descriptors or memory: %s", error)
                self._loop.remove_reader(self._sock.fileno())
                self._loop.call_later(RETRY_S, self._listen)
                return
            task = self._loop.create_task(self._start(accepted))
            self._starting.add(task)
            task.add_done_callback(self._starting.discard)

    async def _start(self, accepted: socket.socket) -> None:
        try:
            if accepted.family != socket.AF_UNIX:
                accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(self._factory, accepted)
        except OSError as error:
            log.debug("a connection ended before it was set up: %s", error)
            accepted.close()
