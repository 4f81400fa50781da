"""A minimal synchronous ZooKeeper client that exposes everything that the server sends.

It uses one connection and keeps events in order. It shares no
code with ``coord.protocol``, so that it cannot repeat a mistake made there.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from typing import Any, Final, NamedTuple, Self

from tests.support.zookeeper import jute
from tests.support.zookeeper.operations import SPECS, XIDS, Args

PATIENCE_S: Final = 15.0
"""The timeout for a reply."""
EVENT_XID: Final = -1
NO_PASSWORD: Final = b"\0" * 16


class Event(NamedTuple):
    """A watch event. ``zxid`` comes from its frame's header."""

    kind: int
    state: int
    path: str | None
    zxid: int


class Reply(NamedTuple):
    """A reply's header, and its decoded body if there was no error.

    ``trailing`` holds any unexpected bytes after the body.
    """

    xid: int
    zxid: int
    err: int
    body: Any
    trailing: bytes = b""


class Handshake(NamedTuple):
    """The reply to a connect request."""

    protocol: int
    timeout_ms: int
    session_id: int
    password: bytes | None
    read_only: bool | None


def _event(zxid: int, reader: jute.Reader) -> Event:
    kind, state, path = reader.i32(), reader.i32(), reader.nullable(reader.text)
    assert not reader.rest, "bytes behind an event"
    return Event(kind, state, path, zxid)


class Disconnected(Exception):  # noqa: N818 - tests often expect this outcome
    """The server closed the connection."""


class Wire:
    """One connection. Watch events collect in ``events`` until they are taken."""

    def __init__(
        self,
        address: tuple[str, int],
        *,
        timeout_ms: int = 30_000,
        session_id: int = 0,
        password: bytes = NO_PASSWORD,
        last_zxid: int = 0,
        read_only: bool | None = False,
    ) -> None:
        """Connect and shake hands.

        ``read_only`` None leaves the flag's byte out, as old clients do. Raises Disconnected if the
        server closes the connection instead of replying.
        """
        self.events: list[Event] = []
        self._xid = 0
        self._socket = socket.create_connection(address, PATIENCE_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            self.send_raw(jute.handshake(session_id, password, timeout_ms, last_zxid, read_only))
            self.handshake = self._shaken(self.receive_frame())
        except Disconnected:
            self.drop()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.drop()

    @staticmethod
    def _shaken(frame: bytes) -> Handshake:
        reader = jute.Reader(frame)
        protocol, timeout_ms = reader.i32(), reader.i32()
        session_id, password = reader.i64(), reader.nullable(reader.buffer)
        rest = reader.rest
        assert len(rest) <= 1, f"{len(rest)} bytes behind the handshake"
        return Handshake(
            protocol, timeout_ms, session_id, password, rest != b"\0" if rest else None
        )

    @property
    def is_valid(self) -> bool:
        """Whether the server opened or resumed the session."""
        return self.handshake.timeout_ms > 0

    # --- requests -------------------------------------------------------------------------------

    def call(self, name: str, args: Args | None = None, *, xid: int | None = None) -> Reply:
        """Send a request and return its reply. Raises Disconnected."""
        sent = self.send(name, args or {}, xid=xid)
        reply = self.receive(name)
        assert reply.xid == sent, f"the reply to {name} carries xid {reply.xid}, not {sent}"
        return reply

    def send(self, name: str, args: Args, *, xid: int | None = None) -> int:
        """Send a request without waiting, and return its xid."""
        spec = SPECS[name]
        chosen = self._next_xid(name) if xid is None else xid
        self.send_raw(jute.request(chosen, spec.opcode, spec.encode(args)))
        return chosen

    def _next_xid(self, name: str) -> int:
        if name in XIDS:
            return XIDS[name]
        self._xid += 1
        return self._xid

    def receive(self, name: str) -> Reply:
        """Decode the next reply as that of operation ``name``, and store any events before it.

        Raises Disconnected.
        """
        while True:
            reader = jute.Reader(self.receive_frame())
            xid, zxid, err = reader.i32(), reader.i64(), reader.i32()
            if xid == EVENT_XID:
                self.events.append(_event(zxid, reader))
                continue
            body = None if err else SPECS[name].decode(reader)
            return Reply(xid, zxid, err, body, reader.rest)

    def wait_for_event(self) -> Event:
        """Return the next event. No reply may be outstanding. Raises Disconnected."""
        if not self.events:
            reader = jute.Reader(self.receive_frame())
            xid, zxid, _ = reader.i32(), reader.i64(), reader.i32()
            assert xid == EVENT_XID, "a reply to nothing"
            return _event(zxid, reader)
        return self.events.pop(0)

    def take_events(self) -> list[Event]:
        """Events since the last call, in order of arrival."""
        taken, self.events = self.events, []
        return taken

    # --- bytes ----------------------------------------------------------------------------------

    def send_frame(self, payload: bytes) -> None:
        """Send the payload with a length prefix."""
        self.send_raw(jute.frame(payload))

    def send_raw(self, data: bytes) -> None:
        """Send bytes as they are. Raises Disconnected."""
        try:
            self._socket.sendall(data)
        except ConnectionError as error:
            raise Disconnected from error

    def receive_frame(self) -> bytes:
        """The next frame's payload. Raises Disconnected."""
        (length,) = struct.unpack(">i", self._exactly(4))
        return self._exactly(length)

    def _exactly(self, size: int) -> bytes:
        parts: list[bytes] = []
        while size:
            try:
                part = self._socket.recv(size)
            except ConnectionError as error:
                raise Disconnected from error
            if not part:
                raise Disconnected
            parts.append(part)
            size -= len(part)
        return b"".join(parts)

    def is_hung_up(self) -> bool:
        """Return whether the server closes the connection before sending another reply."""
        with contextlib.suppress(Disconnected):
            while True:
                reader = jute.Reader(self.receive_frame())
                if reader.i32() != EVENT_XID:
                    return False
        return True

    def drop(self) -> None:
        """Close the socket, leaving the session open."""
        self._socket.close()
