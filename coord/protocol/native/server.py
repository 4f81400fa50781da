"""Server codec of the native protocol: decodes requests, encodes replies and events.

This is a hot path: it makes one pass over each socket read and one msgpack call per typical frame.
The specification is ``docs/internals/protocol.md``.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Any, ClassVar, Final

import msgpack

from coord.model.decoding import SHORT_ARRAY_MAX, unpack
from coord.model.errors import (
    UNFORESEEN,
    CoordError,
    ProtocolError,
    RequestError,
    TooLargeError,
    TransactionError,
)
from coord.model.events import ChangeKind, WatchEvent
from coord.model.limits import DATA_BYTES_MAX, FRAME_BYTES_MAX, KIB
from coord.model.requests import GET, SET, Get, Request, Set
from coord.model.znode import INT32_MAX, INT32_MIN
from coord.protocol.framing import (
    LENGTH,
    LENGTH_BYTES,
    LISTING_FRAME_BYTES_MAX,
    REPLY_FRAME_BYTES_MAX,
)
from coord.protocol.native.requests import (
    ARRAY_ITEMS_MAX,
    LEVEL_MAX,
    MAP_ITEMS_MAX,
    SEQ_MAX,
    XID_MAX,
    LongFrame,
    decode_request,
)
from coord.protocol.native.xids import CANCELLED, EVENTS, NOTICE, ONE_SHOT
from coord.protocol.sniff import HELLO, HELLO_BYTES, VERSION

NO_CHANGES: Final = b"\x90"
"""msgpack's empty array."""
_SIX: Final = b"\x96"
"""msgpack's header for an array of six items."""
_FIVE: Final = b"\x95"
_ONE: Final = b"\x91"
_BIN32: Final = b"\xc6"
LARGE_VALUE_BYTES: Final = 256 * KIB

_SMALL_FRAME_BYTES: Final = 4 * KIB
assert _SMALL_FRAME_BYTES <= DATA_BYTES_MAX
_SLICED_BYTES: Final = 64 * KIB
_NOT_A_REQUEST: Final = "a frame is not an array [xid, op, …]"
_BAD_XID: Final = "xid must be an integer greater than the previous xid"

Decoded = tuple[int, Request | CoordError, int, int]
"""(xid, request or the error to answer with, seq, acked); seq is 0 except for a valid write or
Close."""

_unpack: Final = msgpack.unpackb
_pack: Final = msgpack.Packer(autoreset=True).pack
_map_head: Final = msgpack.Packer(autoreset=True).pack_map_header
_array_head: Final = msgpack.Packer(autoreset=True).pack_array_header
_length_at: Final = LENGTH.unpack_from
_new: Final = tuple.__new__
_KNOWN_PATHS_MAX: Final = 65_536
_KNOWN_PATH_LENGTH_MAX: Final = 256
_known_paths: Final[set[str]] = set()
"""A bounded, process-wide cache of paths that have passed ``check_path``."""
_SHORT_WAY: Final = (Get, Set)
_LENGTHS: Final = tuple(struct.pack(">I", length) for length in range(1_024))


def _framed(payload: bytes) -> bytes:
    size = len(payload)
    return (_LENGTHS[size] if size < len(_LENGTHS) else LENGTH.pack(size)) + payload


class PackedArray:
    """The first field of a reply, already encoded. ``pieces`` hold an array's items without its
    header. With ``is_map``, they hold ``count`` pairs of key and value."""

    __slots__ = ("frame_bytes_max", "head", "pieces", "source")

    def __init__(self, count: int, pieces: list[bytes], *, is_map: bool = False) -> None:
        self.head: bytes = _map_head(count) if is_map else _array_head(count)
        self.pieces = pieces
        self.frame_bytes_max: int = LISTING_FRAME_BYTES_MAX
        self.source: object = None
        """The value that ``packed_in_steps`` has encoded, which the audit log examines."""


def packed_items(items: Sequence[object]) -> bytes:
    """Encode array items without the array's header."""
    packed: bytes = _pack(items)
    return packed[len(_array_head(len(items))) :]


def packed_array(count: int, packed: bytes) -> PackedArray:
    return PackedArray(count, [packed[len(_array_head(count)) :]])


class NativeCodec:
    """One connection's codec. It buffers only undecoded input.

    With ``in_slices``, a long frame with long arrays is decoded over several calls of ``feed``,
    which the caller must repeat while ``is_busy``.

    A partial frame is not parsed again until ``_rest`` holds ``_needed`` bytes. This avoids copying
    the frame each time that more of it arrives.

    Xids must increase, so that a reply identifies one request.
    """

    __slots__ = ("_in_slices", "_last_xid", "_long", "_needed", "_rest", "is_busy")
    is_zookeeper: ClassVar[bool] = False

    def __init__(self, *, in_slices: bool = False) -> None:
        self.is_busy = False
        """Whether ``feed`` has work left without further input."""
        self._in_slices = in_slices
        self._long: Iterator[Decoded | None] | None = None
        self._rest = bytearray()
        self._needed = LENGTH_BYTES
        self._last_xid = -1
        """The greatest xid seen, or −1 before the hello."""

    @property
    def buffered(self) -> int:
        """Bytes received and not decoded yet, apart from a long frame that is being decoded."""
        return len(self._rest)

    @property
    def missing(self) -> int:
        """Bytes known to be missing from the next frame. Not meaningful before the hello is
        complete, or while ``is_busy``."""
        return self._needed - len(self._rest)

    def feed(self, data: bytes) -> list[Decoded]:
        """Return the requests that ``data`` completes. A malformed one becomes the error to reply
        with.

        Raises ProtocolError if the stream is broken, as by a bad hello or an oversized frame. The
        caller must then close the connection, and this call's other requests are lost.
        """
        if self._last_xid < 0:
            return self._hello(data)
        if self.is_busy:
            return self._finish(data)
        if self._rest:
            self._rest += data
            if len(self._rest) < self._needed:
                return []
            data = bytes(self._rest)
            self._rest.clear()
        return self._frames(data, 0)

    def _finish(self, data: bytes) -> list[Decoded]:
        """Do one step of decoding the long frame. The call after its last step decodes the frames
        that follow it."""
        self._rest += data
        if self._long is not None:
            decoded = next(self._long)
            if decoded is None:
                return []
            self._long, self._last_xid, self.is_busy = None, decoded[0], bool(self._rest)
            return [decoded]
        self.is_busy = False
        return self.feed(b"")

    def _hello(self, data: bytes) -> list[Decoded]:
        self._rest += data
        head = bytes(self._rest)
        if head[: len(HELLO)] != HELLO[: len(head)]:
            raise ProtocolError("the connection did not start with the native hello")
        if len(head) < HELLO_BYTES:
            return []
        if head[len(HELLO)] != VERSION:
            raise ProtocolError(
                f"unsupported protocol version {head[len(HELLO)]}; this server supports {VERSION}"
            )
        self._rest.clear()
        self._last_xid = 0
        return self._frames(head, HELLO_BYTES)

    def _frames(self, data: bytes, at: int) -> list[Decoded]:
        """Decode whole frames from ``at`` until one must be decoded in steps. Buffer the rest.

        Most requests are Get or Set. They are decoded inline if they are small and their path is
        known to be valid. Anything unusual falls through to ``_decode``.
        """
        decoded: list[Decoded] = []
        append, known, last_xid, end = decoded.append, _known_paths, self._last_xid, len(data)
        needed = LENGTH_BYTES
        while at + LENGTH_BYTES <= end:
            length: int = _length_at(data, at)[0]
            stop = at + LENGTH_BYTES + length
            if stop > end and length <= FRAME_BYTES_MAX:
                needed = stop - at
                break
            if length <= _SMALL_FRAME_BYTES:
                try:
                    fields = _unpack(data[at + LENGTH_BYTES : stop], max_array_len=SHORT_ARRAY_MAX)
                except UNFORESEEN:
                    fields = _unpack_large(data, at + LENGTH_BYTES, length)
            elif _SLICED_BYTES < length <= FRAME_BYTES_MAX and self._in_slices:
                payload = data[at + LENGTH_BYTES : stop]
                try:
                    fields = _unpack(
                        payload, max_array_len=SHORT_ARRAY_MAX, max_map_len=MAP_ITEMS_MAX
                    )
                except UNFORESEEN:
                    self._long, self.is_busy, at = _in_steps(payload, last_xid), True, stop
                    break
            else:
                fields = _unpack_large(data, at + LENGTH_BYTES, length)
            at = stop
            if type(fields) is not list or len(fields) < 2:
                raise ProtocolError(_NOT_A_REQUEST)
            xid, op = fields[0], fields[1]
            if type(xid) is not int or not last_xid < xid <= XID_MAX:
                raise ProtocolError(_BAD_XID)
            last_xid = xid
            if op == SET and len(fields) == 7 and length <= _SMALL_FRAME_BYTES:
                _, _, seq, acked, path, value, version = fields
                if (
                    type(path) is str
                    and path in known
                    and type(value) is bytes
                    and type(op) is type(version) is type(seq) is type(acked) is int
                    and INT32_MIN <= version <= INT32_MAX
                    and 0 <= acked < seq <= SEQ_MAX
                ):
                    append((xid, _new(Set, (path, value, version)), seq, acked))
                    continue
            elif op == GET and len(fields) == 5:
                _, _, path, watch, level = fields
                if (
                    type(path) is str
                    and path in known
                    and type(watch) is bool
                    and type(op) is type(level) is int
                    and 0 <= level <= LEVEL_MAX
                ):
                    append((xid, _new(Get, (path, watch, level)), 0, 0))
                    continue
            append(_decode(xid, op, fields))
        self._last_xid = last_xid
        self._needed = needed
        if at < end:
            self._rest += data[at:] if at else data
        assert len(self._rest) < needed or self.is_busy
        return decoded

    # --- what the server sends -------------------------------------------------------------------

    @staticmethod
    def closes_on(error: CoordError | int) -> bool:
        """Return False: any error can be sent as a reply instead of closing the connection."""
        del error
        return False

    @staticmethod
    def reply(xid: int, revision: int, body: tuple[Any, ...]) -> bytes:
        """Encode a successful reply: [xid, 0, revision, *body].

        A reply too long for clients becomes a TooLargeError.
        """
        if len(body) == 2 and type(body[0]) is bytes and len(body[0]) > LARGE_VALUE_BYTES:
            return b"".join(NativeCodec.value_reply(xid, revision, body))  # Copies the value once.
        if body and type(body[0]) is PackedArray:
            return _array_reply(xid, revision, body[0], body[1:])
        payload: bytes = _pack((xid, 0, revision, *body))
        size = len(payload)
        if size < len(_LENGTHS):
            return _LENGTHS[size] + payload
        if size > (REPLY_FRAME_BYTES_MAX if _has_value(body) else LISTING_FRAME_BYTES_MAX):
            return _too_large(xid, revision, size)
        return LENGTH.pack(size) + payload

    @staticmethod
    def value_reply(xid: int, revision: int, body: tuple[Any, ...]) -> tuple[bytes, ...]:
        """Encode the reply to a get in pieces, without copying a large value."""
        return _in_pieces(_FIVE, (xid, 0, revision, *body))

    @staticmethod
    def error(
        xid: int,
        revision: int,
        error: CoordError | int,
        message: str = "",
        detail: object = None,
    ) -> bytes:
        """Encode an error reply: [xid, code, revision, message, detail], and the cause if it has
        one.

        A TransactionError's detail is the list of its operations' codes.
        """
        if isinstance(error, CoordError):
            message = message or str(error)
            if detail is None and isinstance(error, TransactionError):
                detail = error.results
            if error.cause:
                return _framed(_pack((xid, error.code, revision, message, detail, error.cause)))
            error = error.code
        assert error != 0, "0 is success"
        return _framed(_pack((xid, error, revision, message, detail)))

    @staticmethod
    def changes(events: Sequence[WatchEvent], *, with_values: bool) -> bytes:
        """Encode ``events`` for a stream message. Streams can share the result."""
        packed: bytes = _pack([_change(event, with_values) for event in events])
        return packed

    @staticmethod
    def events(
        watch_id: int,
        revision: int,
        part: int,
        complete: bool,
        changes: bytes | tuple[()] = NO_CHANGES,
    ) -> bytes:
        """Encode a stream message: [−1, watch_id, revision, part, complete, changes].

        ``changes`` comes from :meth:`changes`. A complete message with no changes is a bookmark.
        """
        head: bytes = _pack((EVENTS, watch_id, revision, part, complete))
        return _framed(_SIX + head[1:] + (changes or NO_CHANGES))

    @staticmethod
    def one_shot(event: WatchEvent) -> bytes:
        """Encode a one-shot watch's event: [−2, 0, revision, kind, path]."""
        return _framed(_pack((ONE_SHOT, 0, event.revision, int(event.kind), event.path)))

    @staticmethod
    def notice(revision: int, reason: str, message: str) -> bytes:
        return _framed(_pack((NOTICE, 0, revision, reason, message)))

    @staticmethod
    def cancelled(watch_id: int, revision: int, error: CoordError) -> bytes:
        """Encode a stream's cancellation: [−4, watch_id, revision, code, message]."""
        return _framed(_pack((CANCELLED, watch_id, revision, error.code, str(error))))


def _array_reply(xid: int, revision: int, array: PackedArray, rest: tuple[Any, ...]) -> bytes:
    head = _array_head(4 + len(rest)) + packed_items((xid, 0, revision))
    pieces: list[bytes] = [head + array.head, *array.pieces, packed_items(rest)]
    size = sum(map(len, pieces))
    if size > array.frame_bytes_max:
        return _too_large(xid, revision, size)
    pieces.insert(0, LENGTH.pack(size))
    return b"".join(pieces)


def _too_large(xid: int, revision: int, size: int) -> bytes:
    message = f"reply of {size} bytes is too large; request it in pages"
    return NativeCodec.error(xid, revision, TooLargeError(message))


def push_in_pieces(
    watch_id: int, revision: int, part: int, complete: bool, event: WatchEvent
) -> tuple[bytes, ...]:
    """Encode a one-change stream message. Return it in pieces, to avoid copying large values."""
    head: bytes = _pack((EVENTS, watch_id, revision, part, complete))
    return _in_pieces(_SIX + head[1:] + _ONE + _SIX, _change(event, True))


def _in_pieces(head: bytes, fields: tuple[Any, ...]) -> tuple[bytes, ...]:
    """A frame of ``head`` and the packed ``fields``. Each large value is a piece of its own."""
    pieces = [head]
    for field in fields:
        if isinstance(field, bytes) and len(field) > LARGE_VALUE_BYTES:
            pieces[-1] += _BIN32 + LENGTH.pack(len(field))
            pieces += (field, b"")
        else:
            pieces[-1] += _pack(field)
    pieces[0] = LENGTH.pack(sum(map(len, pieces))) + pieces[0]
    return tuple(piece for piece in pieces if piece)


def _has_value(body: tuple[Any, ...]) -> bool:
    """Whether a reply starts with bytes or a list of maps, such as a value or a page of history.
    These get the higher size limit, because paging cannot split a value or a revision."""
    first = body[0]
    return isinstance(first, bytes) or (isinstance(first, list) and dict in map(type, first[:1]))


def _unpack_large(data: bytes, at: int, length: int) -> Any:
    """Unpack a frame that is large, has long arrays, or is malformed."""
    if length > FRAME_BYTES_MAX:
        raise ProtocolError(f"a frame of {length} bytes exceeds the limit of {FRAME_BYTES_MAX}")
    try:
        return unpack(
            data[at : at + length], max_array_len=ARRAY_ITEMS_MAX, max_map_len=MAP_ITEMS_MAX
        )
    except UNFORESEEN as error:
        raise ProtocolError(f"a frame is not msgpack: {error}") from error


def _in_steps(payload: bytes, last_xid: int) -> Iterator[Decoded | None]:
    """Decode a long frame, yielding None between steps and then the request. Raises
    ProtocolError."""
    frame = LongFrame(payload)
    steps = frame.steps()
    while _advance(steps):
        yield None
    fields = frame.fields
    if type(fields) is not list or len(fields) < 2:
        raise ProtocolError(_NOT_A_REQUEST)
    if type(fields[0]) is not int or not last_xid < fields[0] <= XID_MAX:
        raise ProtocolError(_BAD_XID)
    yield _decode(fields[0], fields[1], fields)


def _advance(steps: Iterator[bool]) -> bool:
    try:
        return next(steps, False)
    except UNFORESEEN as error:
        raise ProtocolError(f"a frame is not msgpack: {error}") from error


def _decode(xid: int, op: Any, fields: list[Any]) -> Decoded:
    """Decode any request, and cache a Get's or Set's valid path for the inline decoder."""
    if type(op) is not int:
        raise ProtocolError("a frame is not an array [xid, op, …] of integers")
    try:
        request, seq, acked = decode_request(fields)
    except RequestError as error:
        return xid, error, 0, 0
    if isinstance(request, _SHORT_WAY) and len(request.path) <= _KNOWN_PATH_LENGTH_MAX:
        if len(_known_paths) >= _KNOWN_PATHS_MAX:
            _known_paths.clear()
        _known_paths.add(request.path)
    return xid, request, seq, acked


def _change(event: WatchEvent, with_values: bool) -> tuple[Any, ...]:
    """Return (kind, path, stat, data, prev_stat, prev_data). Data is None unless ``with_values``.

    A CHILDREN event has only the parent's path, because the change concerns a child.
    """
    kind, path, _, change = event
    if kind == ChangeKind.CHILDREN:
        return (int(kind), path, None, None, None, None)
    if with_values:
        return (int(kind), path, *change[3:7])
    return (int(kind), path, change.stat, None, change.prev_stat, None)
