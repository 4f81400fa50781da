"""A minimal ZooKeeper client, cheap enough to run ten thousand of in one process."""

from __future__ import annotations

import asyncio
import socket
import struct

from tests.support.zookeeper import jute

SESSION_TIMEOUT_MS = 60_000
EVENT_XID = -1


class Session:
    """One session. It sends no heartbeats, so it must be used within its timeout."""

    def __init__(self, timeout_ms=SESSION_TIMEOUT_MS):
        self._timeout_ms = timeout_ms
        self.id, self.password, self.zxid, self.events = 0, bytes(16), 0, 0
        self._reader = self._writer = None

    async def connect(self, address):
        """Open the session, or attach it again. Fails if it has expired."""
        # Blocking, so that the handshake follows at once: the server closes silent connections.
        sock = socket.create_connection(address)
        sock.sendall(jute.handshake(self.id, self.password, self._timeout_ms, self.zxid))
        self._reader, self._writer = await asyncio.open_connection(sock=sock, limit=1 << 22)
        timeout_ms, session, self.password = struct.unpack_from(">4xiq4x16s", await self._frame())
        assert timeout_ms, f"session {self.id:#x} was lost"
        self.id = session
        return self

    def disconnect(self):
        """Drop the connection and leave the session open."""
        if self._writer is not None:
            self._writer.transport.abort()

    async def call(self, *requests, code=0):
        """Pipeline requests, check that all end with ``code``, and return the last reply's body."""
        numbered = enumerate(requests, 1)
        self._writer.writelines(jute.request(it[2] or n, it[0], it[1]) for n, it in numbered)
        for _ in requests:
            body = await self.reply(code)
        return body

    def send(self, frame):
        """Send an encoded request without waiting for its ``reply``."""
        self._writer.write(frame)

    async def reply(self, code=0):
        """The body of the next reply, which must end with ``code``."""
        while (body := await self._message(code)) is None:
            pass
        return body

    async def wait_events(self, count):
        """Wait until this many watch events have arrived in all."""
        while self.events < count:
            await self._message()

    async def wait_closed(self):
        """Wait until the server closes the connection, and check that it sent nothing more."""
        assert not await self._reader.read(), "a connection got a message before it was closed"

    async def _message(self, code=0):
        frame = await self._frame()
        xid, zxid, error = struct.unpack_from(">iqi", frame)
        assert error == (0 if xid == EVENT_XID else code), f"a request ended with code {error}"
        if xid == EVENT_XID:
            self.events += 1
            return None
        self.zxid = max(self.zxid, zxid)
        return memoryview(frame)[16:]

    async def _frame(self):
        return await self._reader.readexactly(int.from_bytes(await self._reader.readexactly(4)))
