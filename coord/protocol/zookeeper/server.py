"""Server codec of the ZooKeeper protocol: decodes requests, encodes replies and events.

This is a hot path, so the common forms of the frequent requests are decoded directly from the
received bytes.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Any, ClassVar, Final

from coord.model.acl import OPEN
from coord.model.errors import (
    BY_CODE,
    AuthFailedError,
    ConnectionLostError,
    CoordError,
    ProtocolError,
    SessionExpiredError,
    SessionMovedError,
    TransactionError,
)
from coord.model.events import WatchEvent
from coord.model.limits import DATA_BYTES_MAX, KIB, ZOOKEEPER_CLIENT
from coord.model.null_data import NULL_DATA
from coord.model.paths import REMEMBERED_MAX
from coord.model.requests import (
    CHILDREN,
    CREATE,
    DELETE,
    EXISTS,
    GET,
    SET,
    Children,
    Connect,
    Create,
    Delete,
    Exists,
    Get,
    Request,
    Set,
)
from coord.model.types import ReadLevel
from coord.protocol.zookeeper.jute import HEADER_BYTES as REQUEST_HEADER_BYTES
from coord.protocol.zookeeper.jute import INT, NULL, OPEN_ON_WIRE, Body, SlicedBody, packed_string
from coord.protocol.zookeeper.operations import CREATE2, GET_CHILDREN
from coord.protocol.zookeeper.replies import (
    DATA_TOKENS_END,
    HANDSHAKE,
    HEADER,
    HEADER_BYTES,
    STAT_TOKENS_END,
    XID_MASK,
    Shape,
    failed_multi,
    failure,
    handshake,
    invalid_session,
    shape_of,
    success,
    token_of,
)
from coord.protocol.zookeeper.requests import (
    MULTIS,
    WITH_VECTORS,
    Item,
    decode,
    decode_in_slices,
    decode_vectors_in_slices,
)

Decoded = tuple[int, Request | CoordError, int, int]
"""(token, request or the error to answer with, 0, 0). The token holds the xid and the reply's
format. The zeros fill fields that only the native protocol uses."""

_HANDSHAKE_BYTES_MAX: Final = 1 * KIB
_SLICED_BYTES: Final = 64 * KIB
_SLICED: Final = MULTIS | WITH_VECTORS
_TIMEOUT_MS_MAX: Final = 2**31 - 1

_HEAD: Final = struct.Struct(">IIiI")
"""Frame length, xid, operation, and the length of the string that most records begin with."""
_HEAD_BYTES: Final = _HEAD.size
_LENGTH_BYTES: Final = 4
_INT_BYTES: Final = 4
_head_at: Final = _HEAD.unpack_from
_length_at: Final = struct.Struct(">I").unpack_from
_int_at: Final = INT.unpack_from

_DATA_HEAD: Final = struct.Struct(">IIqii")
"""Frame length, the reply header, and the length of the znode's data."""
_STAT_BYTES: Final = 68
_DATA_BODY_BYTES: Final = HEADER_BYTES + 4 + _STAT_BYTES
_STAT_BODY_BYTES: Final = HEADER_BYTES + _STAT_BYTES
_pack_data_head: Final = _DATA_HEAD.pack
_pack_head: Final = HEADER.pack

_EVENT: Final = struct.Struct(">IIqiii")
"""Frame length, header (xid −1), and the event's kind and state."""
_EVENT_XID: Final = XID_MASK
_SYNC_CONNECTED: Final = 3

_SESSION: Final = int(ReadLevel.SESSION)
_plain_path: Final = re.compile(r"(?:/(?!\.)[ -.0-~]+)+").fullmatch
"""Matches a printable ASCII path in which no name is empty or begins with a dot."""
_KNOWN_PATHS_MAX: Final = 65_536
_known_paths: Final[set[str]] = set()
"""A bounded, process-wide cache of setData paths that have passed ``_is_plain``."""
_PLAIN_MODES: Final = 4
"""The number of create modes decoded inline: persistent or ephemeral, sequential or not."""
_SEQUENTIAL: Final = 2
_OPEN_ACL_BYTES: Final = len(OPEN_ON_WIRE)
_CLOSING: Final = frozenset({ConnectionLostError.zookeeper_code, SessionMovedError.zookeeper_code})
_NO_SESSION: Final = frozenset({
    SessionExpiredError.zookeeper_code, AuthFailedError.zookeeper_code,
})  # fmt: skip
_new: Final = tuple.__new__


class ZooKeeperCodec:
    """One connection's codec. It buffers input, but no output.

    ``request_bytes_max`` bounds a request's frame, as ``jute.maxbuffer`` does.
    ``read_only_allowed`` is the read-only flag of the client's handshake, or None if no flag has
    arrived. ``is_read_only`` is the flag for the handshake's reply.

    With ``in_slices``, a long multi or a long vector is decoded over several calls of ``feed``. The
    caller must keep calling ``feed`` while ``is_busy`` is true.

    A partial frame is not parsed again until ``_rest`` holds ``_needed`` bytes. Between calls,
    ``len(_rest) < _needed`` unless the codec is busy.
    """

    __slots__ = (
        "_in_slices",
        "_is_greeted",
        "_long",
        "_max",
        "_needed",
        "_rest",
        "is_busy",
        "is_read_only",
        "read_only_allowed",
    )
    is_zookeeper: ClassVar[bool] = True

    def __init__(self, request_bytes_max: int = DATA_BYTES_MAX, *, in_slices: bool = False) -> None:
        self._in_slices = in_slices
        self._long: Iterator[Item | None] | None = None
        self.is_busy = False
        """Whether ``feed`` has work left without further input."""
        self.read_only_allowed: bool | None = None
        self.is_read_only = False
        self._max = request_bytes_max
        self._rest = bytearray()
        self._needed = _LENGTH_BYTES
        self._is_greeted = False

    @property
    def buffered(self) -> int:
        return len(self._rest)

    @property
    def missing(self) -> int:
        """The number of bytes that the next length prefix or frame lacks. Not valid while busy."""
        return self._needed - len(self._rest)

    def feed(self, data: bytes) -> list[Decoded]:
        """Return the requests that ``data`` completes. A malformed one becomes an error or HangUp.

        A connection's first request is a Connect, with the token HANDSHAKE. Raises ProtocolError if
        the stream is broken (a length out of bounds, a missing header, a bad handshake). Requests
        decoded earlier in the same call are then lost, and the caller must close the connection.
        """
        decoded: list[Decoded] = []
        if self._long is not None:
            item = next(self._long)
            if item is None:
                self._rest += data
                return decoded
            decoded.append((*item, 0, 0))
            self._long, self._needed, self.is_busy = None, _LENGTH_BYTES, False
        if self._rest:
            self._rest += data
            if len(self._rest) < self._needed:
                return decoded
            data = bytes(self._rest)
            self._rest.clear()
        at = 0
        if not self._is_greeted:
            at = self._greet(data, decoded)
            if not self._is_greeted:
                return []
        self._frames(data, at, decoded)
        return decoded

    def _greet(self, data: bytes, decoded: list[Decoded]) -> int:
        """Decode the handshake and return its end offset, or 0 if it is incomplete."""
        if len(data) >= _LENGTH_BYTES:
            length: int = _length_at(data)[0]
            if length > _HANDSHAKE_BYTES_MAX:
                raise ProtocolError(f"handshake of {length} bytes is too large")
            stop = _LENGTH_BYTES + length
            if stop <= len(data):
                decoded.append((HANDSHAKE, self._connect(Body(data, _LENGTH_BYTES, stop)), 0, 0))
                self._is_greeted = True
                return stop
            self._needed = stop
        self._rest += data
        return 0

    def _connect(self, body: Body) -> Connect:
        body.integer()  # The protocol version, which has never changed.
        last_revision, timeout_ms, session = body.long(), body.integer(), body.long()
        # Make it unsigned. A ZooKeeper server whose id exceeds 127 issues negative session ids.
        session %= 2**64
        secret = body.buffer() or b""
        if not body.is_exhausted:
            self.read_only_allowed = body.boolean()
        timeout_ms = min(max(timeout_ms, 1), _TIMEOUT_MS_MAX)
        # Ignore the password for a new session. Some clients send one of arbitrary length.
        secret = secret if session else b""
        return Connect(session, secret, timeout_ms, max(last_revision, 0), ZOOKEEPER_CLIENT)

    def _frames(self, data: bytes, at: int, decoded: list[Decoded]) -> None:
        """Decode the complete frames from offset ``at``, and buffer the rest. Stop early at a frame
        that must be decoded in slices."""
        append, end, most = decoded.append, len(data), self._max
        while end - at >= _HEAD_BYTES:
            length, xid, operation, size = _head_at(data, at)
            stop = at + _LENGTH_BYTES + length
            if stop > end or length > most:
                break
            start = at + _HEAD_BYTES
            behind = start + size
            at = stop
            if operation == GET and behind + 1 == stop and size:
                path = str(data[start:behind], "utf-8", "replace")
                append((xid, _new(Get, (path, data[behind] != 0, _SESSION)), 0, 0))
                continue
            plain = _PLAIN.get(operation)
            if plain is not None:
                token, read = plain
                request = read(data, start, behind, stop)
                if request is not None:
                    append((token | xid, request, 0, 0))
                    continue
            if length < REQUEST_HEADER_BYTES:
                raise ProtocolError(f"a request of {length} bytes has no header")
            if length > _SLICED_BYTES and self._in_slices and operation in _SLICED:
                self._long = _in_slices(xid, operation, data, start - _INT_BYTES, stop)
                self.is_busy = True
                self._rest += data[stop:]
                return
            append((*decode(xid, operation, data, start - _INT_BYTES, stop), 0, 0))
        if at == end:
            self._needed = _LENGTH_BYTES
        else:
            self._keep(data, at, decoded)

    def _keep(self, data: bytes, at: int, decoded: list[Decoded]) -> None:
        """Decode a final frame that is shorter than ``_HEAD``, or buffer an incomplete one. Raises
        ProtocolError for an invalid length."""
        rest = len(data) - at
        self._needed = _LENGTH_BYTES
        if rest >= _LENGTH_BYTES:
            length: int = _length_at(data, at)[0]
            if length > self._max:
                text = f"request of {length} bytes exceeds the limit of {self._max}"
                raise ProtocolError(text).at_limit("request_bytes")
            if length < REQUEST_HEADER_BYTES:
                raise ProtocolError(f"a request of {length} bytes has no header")
            stop = at + _LENGTH_BYTES + length
            if stop <= len(data):
                xid, operation = struct.unpack_from(">Ii", data, at + _LENGTH_BYTES)
                record = at + _LENGTH_BYTES + REQUEST_HEADER_BYTES
                decoded.append((*decode(xid, operation, data, record, stop), 0, 0))
                self._keep(data, stop, decoded)
                return
            self._needed = _LENGTH_BYTES + length
        if rest:
            self._rest += data[at:] if at else data
        assert len(self._rest) < self._needed

    # --- what the server sends -------------------------------------------------------------------

    def reply(self, token: int, revision: int, body: tuple[Any, ...]) -> bytes:
        if token < DATA_TOKENS_END:
            data: bytes = body[0]
            stat: bytes = body[1]
            size = len(data)
            length = NULL if data is NULL_DATA else size
            head = _pack_data_head(_DATA_BODY_BYTES + size, token, revision, 0, length)
            return b"".join((head, data, stat)) if size > _SLICED_BYTES else head + data + stat
        if token < STAT_TOKENS_END:
            stat = body[0]
            return _pack_head(_STAT_BODY_BYTES, token & XID_MASK, revision, 0) + stat
        if token == HANDSHAKE:
            session, secret, _, timeout_ms = body[:4]
            return handshake(
                session,
                secret,
                timeout_ms,
                with_flag=self.read_only_allowed is not None,
                read_only=self.is_read_only,
            )
        return success(token, revision, body)

    @staticmethod
    def value_reply(token: int, revision: int, body: tuple[Any, ...]) -> tuple[bytes, ...]:
        """Encode the reply to a get in pieces, without copying the value."""
        data: bytes = body[0]
        length = NULL if data is NULL_DATA else len(data)
        head = _pack_data_head(_DATA_BODY_BYTES + len(data), token, revision, 0, length)
        return head, data, body[1]

    def error(
        self,
        token: int,
        revision: int,
        error: CoordError | int,
        message: str = "",
        detail: object = None,
    ) -> bytes:
        """Encode an error reply, or return b"" if ZooKeeper would disconnect instead.

        A TransactionError's detail is the list of its operations' codes.
        """
        del message
        kind = _kind_of(error)
        code = kind.zookeeper_code
        if token == HANDSHAKE:
            if code in _NO_SESSION:
                return invalid_session(with_flag=self.read_only_allowed is not None)
            return b""
        if code in _CLOSING:
            return b""
        if isinstance(error, TransactionError) and detail is None:
            detail = error.results
        is_multi = kind is TransactionError and shape_of(token) == Shape.MULTI
        if is_multi and isinstance(detail, Sequence):
            return failed_multi(token, revision, detail)
        return failure(token, revision, code)

    @staticmethod
    def closes_on(error: CoordError | int) -> bool:
        """Whether ZooKeeper disconnects instead of replying with ``error``."""
        return _kind_of(error).zookeeper_code in _CLOSING

    @staticmethod
    def one_shot(event: WatchEvent) -> bytes:
        """Encode a notification for a one-shot or persistent watch."""
        path = packed_string(event.path)
        size = _EVENT.size - _LENGTH_BYTES + len(path)
        zxid, kind = event.revision, int(event.kind)
        return _EVENT.pack(size, _EVENT_XID, zxid, 0, kind, _SYNC_CONNECTED) + path

    @staticmethod
    def changes(events: Sequence[WatchEvent], *, with_values: bool) -> bytes:
        """Return no bytes: this protocol has no watch streams."""
        del events, with_values
        return b""

    @staticmethod
    def events(watch_id: int, revision: int, part: int, complete: bool, changes: bytes) -> bytes:
        del watch_id, revision, part, complete, changes
        return b""

    @staticmethod
    def cancelled(watch_id: int, revision: int, error: CoordError) -> bytes:
        del watch_id, revision, error
        return b""

    @staticmethod
    def notice(revision: int, reason: str, message: str) -> bytes:
        """Return no bytes: this protocol has no closing notice."""
        del revision, reason, message
        return b""


def _in_slices(xid: int, operation: int, data: bytes, at: int, end: int) -> Iterator[Item | None]:
    if operation in MULTIS:
        return decode_in_slices(xid, operation, Body(data, at, end))
    return decode_vectors_in_slices(xid, operation, SlicedBody(data, at, end))


def _kind_of(error: CoordError | int) -> type[CoordError]:
    return BY_CODE.get(error, CoordError) if isinstance(error, int) else type(error)


def _is_plain(path: str) -> bool:
    """Whether a quick test proves the path valid. If not, ``check_path`` must decide."""
    return len(path) <= REMEMBERED_MAX and _plain_path(path) is not None


def _plain_exists(data: bytes, start: int, behind: int, stop: int) -> Exists | None:
    if behind + 1 != stop or behind == start:
        return None
    path = str(data[start:behind], "utf-8", "replace")
    return None if "\0" in path else _new(Exists, (path, data[behind] != 0, _SESSION))


def _plain_children(data: bytes, start: int, behind: int, stop: int) -> Children | None:
    if behind + 1 != stop or behind == start:
        return None
    path = str(data[start:behind], "utf-8", "replace")
    return _new(Children, (path, data[behind] != 0, _SESSION, "", 0, 0))


def _plain_delete(data: bytes, start: int, behind: int, stop: int) -> Delete | None:
    if behind + _INT_BYTES != stop:
        return None
    path = str(data[start:behind], "utf-8", "replace")
    is_plain = "/" in path and "\0" not in path
    return _new(Delete, (path, _int_at(data, behind)[0])) if is_plain else None


def _plain_set(data: bytes, start: int, behind: int, stop: int) -> Set | None:
    value_at = behind + _INT_BYTES
    version_at = stop - _INT_BYTES
    if value_at > version_at or value_at + _int_at(data, behind)[0] != version_at:
        return None
    path = str(data[start:behind], "utf-8", "replace")
    if path not in _known_paths:
        if not _is_plain(path):
            return None
        if len(_known_paths) >= _KNOWN_PATHS_MAX:
            _known_paths.clear()
        _known_paths.add(path)
    return _new(Set, (path, data[value_at:version_at], _int_at(data, version_at)[0]))


def _plain_create(data: bytes, start: int, behind: int, stop: int) -> Create | None:
    """Decode a create with the open ACL, flags 0 to 3 and a clearly valid path, or return None."""
    value_at = behind + _INT_BYTES
    if value_at > stop:
        return None
    acl_at = value_at + _int_at(data, behind)[0]
    flags_at = stop - _INT_BYTES
    if (
        acl_at < value_at
        or acl_at + _OPEN_ACL_BYTES != flags_at
        or not data.startswith(OPEN_ON_WIRE, acl_at)
    ):
        return None
    flags = _int_at(data, flags_at)[0]
    path = str(data[start:behind], "utf-8", "replace")
    if not 0 <= flags < _PLAIN_MODES or not _is_plain(path + "0" if flags & _SEQUENTIAL else path):
        return None
    return _new(Create, (path, data[value_at:acl_at], OPEN, flags, 0))


_PLAIN: Final[dict[int, tuple[int, Callable[[bytes, int, int, int], Request | None]]]] = {
    SET: (token_of(Shape.STAT), _plain_set),
    EXISTS: (token_of(Shape.STAT), _plain_exists),
    GET_CHILDREN: (token_of(Shape.NAMES), _plain_children),
    CHILDREN: (token_of(Shape.NAMES_STAT), _plain_children),
    DELETE: (token_of(Shape.NOTHING), _plain_delete),
    CREATE: (token_of(Shape.PATH), _plain_create),
    CREATE2: (token_of(Shape.PATH_STAT), _plain_create),
}
"""By opcode: the token bits for the reply's format, and a fast decoder that returns None if the
request needs the full ``decode``."""
