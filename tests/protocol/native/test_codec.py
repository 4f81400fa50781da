"""The native codec: requests, replies and pushes, also with split or malformed input."""

from __future__ import annotations

import struct
from typing import Any

import msgpack
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from coord.model import requests as rq
from coord.model.errors import (
    BadArgumentsError,
    BadVersionError,
    CompactedError,
    CoordError,
    ProtocolError,
    RequestError,
    TooLargeError,
    TransactionError,
)
from coord.model.events import Change, ChangeKind, WatchEvent
from coord.model.limits import FRAME_BYTES_MAX
from coord.protocol.framing import LENGTH, REPLY_FRAME_BYTES_MAX, FrameSplitter, frame
from coord.protocol.native.client import (
    OPENING,
    CancelledPush,
    ClientCodec,
    NoticePush,
    OneShotPush,
    Reply,
    StreamPush,
    encode_request,
)
from coord.protocol.native.requests import decode_request
from coord.protocol.native.server import Decoded, NativeCodec
from tests.support.native_strategies import near_requests, others, packed_deep, usual_stack, writes

STAT = bytes(range(68))


def greeted() -> NativeCodec:
    """A codec that has read its hello."""
    codec = NativeCodec()
    assert codec.feed(OPENING) == []
    return codec


def packed(*fields: Any) -> bytes:
    """One frame."""
    return frame(packed_deep(fields))


def comparable(decoded: list[Decoded]) -> list[tuple[Any, ...]]:
    """Results with errors as (type, text), since exceptions compare by identity."""
    return [
        (xid, (type(item), str(item)) if isinstance(item, CoordError) else (type(item), item), *n)
        for xid, item, *n in decoded
    ]


def fed(stream: bytes, splits: list[int]) -> tuple[list[Decoded], bool]:
    """Feed ``stream`` in pieces to a new codec. Return the items, and whether
    ProtocolError arose.
    """
    codec = NativeCodec()
    found: list[Decoded] = []
    for start, stop in zip([0, *splits], [*splits, len(stream)], strict=True):
        try:
            found += codec.feed(stream[start:stop])
        except ProtocolError:
            return found, True
    return found, False


# --- requests -------------------------------------------------------------------------------------


@pytest.mark.slow
@given(st.lists(writes | others, max_size=8))
def test_requests_and_their_sequence_numbers_round_trip(chosen: list[rq.Request]) -> None:
    stream, expected = OPENING, []
    for xid, request in enumerate(chosen, 1):
        sequenced = isinstance(request, rq.Write | rq.Close)
        seq, acked = (xid, xid - 1) if sequenced else (0, 0)
        stream += encode_request(xid, request, seq, acked)
        expected.append((xid, (type(request), request), seq, acked))
    assert comparable(NativeCodec().feed(stream)) == expected


@pytest.mark.slow
@given(writes | others)
def test_the_fast_path_for_get_and_set_decodes_like_decode_request(request: rq.Request) -> None:
    """Each request is sent three times, because the fast path applies to paths seen before."""
    sequenced = isinstance(request, rq.Write | rq.Close)
    codec = greeted()
    for xid in (1, 2, 3):
        encoded = encode_request(xid, request, 5 if sequenced else 0, 0)
        (found,) = codec.feed(encoded)
        assert found[1:] == decode_request(msgpack.unpackb(encoded[4:]))
        assert type(found[1]) is type(request)


@pytest.mark.parametrize(
    "fields",
    [
        [5, 1, 0, "/un//known", b"", 0],
        [5, 1, -1, "/known", b"", 0],
        [5, 1, 0, "/known", b"", -(2**31) - 1],
        [5, 1, 0, "/known", b"", 2**31],
        [5, 1, 0, "/known", b"", 0.0],
        [5, 1, 0, "/known", "", 0],
        [5, 1, 1, "/known", b"", 0],
        [5, True, 0, "/known", b"", 0],
        [5, 1.0, 0, "/known", b"", 0],
        [5, 2**63, 0, "/known", b"", 0],
        [4, "/un//known", False, 0],
        [4, "/known", 0, 0],
        [4, "/known", False, 3],
        [4, "/known", False, -1],
        [4, "/known", False, False],
        [4, b"/known", False, 0],
        [4, ["/known"], False, 0],
    ],
)
def test_the_fast_path_rejects_a_malformed_get_or_set_of_a_cached_path(fields: list[Any]) -> None:
    codec = greeted()
    codec.feed(packed(1, rq.GET, "/known", False, 0))
    ((xid, error, seq, acked),) = codec.feed(packed(2, *fields))
    assert isinstance(error, BadArgumentsError)
    assert (xid, seq, acked) == (2, 0, 0)


def test_a_malformed_request_does_not_affect_the_requests_around_it() -> None:
    stream = packed(1, rq.GET, "/a") + packed(2, rq.GET, "a") + packed(3, rq.GET, "/b")
    first, second, third = greeted().feed(stream)
    assert first[1] == rq.Get("/a", False, 0)
    assert isinstance(second[1], BadArgumentsError)
    assert third[1] == rq.Get("/b", False, 0)


# --- errors that close the connection -------------------------------------------------------------


@pytest.mark.parametrize(
    "stream",
    [
        b"GET / HTTP/1.1\r\n",
        OPENING[:-1] + b"\x02",
        OPENING[:3] + b"x",
    ],
)
def test_an_invalid_hello_or_unknown_version_raises_protocol_error(stream: bytes) -> None:
    with pytest.raises(ProtocolError):
        NativeCodec().feed(stream)
    assert fed(stream, list(range(1, len(stream))))[1]


@pytest.mark.parametrize(
    "broken",
    [
        LENGTH.pack(FRAME_BYTES_MAX + 1),
        LENGTH.pack(0),
        LENGTH.pack(2) + b"\x90\x90",
        LENGTH.pack(0xFFFFFFFF),
        frame(b"\xc1\xc1\xc1"),
        frame(b"\x93\x01\x04"),
        frame(b"\x90\x90\x90"),
        frame(msgpack.packb({"xid": 1})),
        frame(msgpack.packb([2])),
        frame(msgpack.packb([])) + b"\x00",
        frame(msgpack.packb([2, 11]) + b"\x00"),
        packed("2", rq.PING),
        packed(True, rq.PING),
        packed(2.0, rq.PING),
        packed(2, "ping"),
        packed(2, float(rq.PING)),
        packed(2, [5]),
        packed(2, None),
        packed(-1, rq.PING),
        packed(0, rq.PING),
        packed(1, rq.PING),
        packed(2**63, rq.PING),
        frame(b"\x93\x02\x0b\xa1\xff"),
        frame(b"\xdd\xff\xff\xff\xff\x01\x02"),
        frame(b"\x91" * 4_000),
        frame(b"\x93\x02\x0b\x82\x01\x01\x02\x02"),
    ],
)
def test_a_malformed_frame_raises_protocol_error_whole_or_in_pieces(broken: bytes) -> None:
    stream = OPENING + packed(1, rq.PING) + broken
    with pytest.raises(ProtocolError):
        NativeCodec().feed(stream)
    found, closed = fed(stream, list(range(1, len(stream))))
    assert closed
    assert [item[0] for item in found] == [1]


def test_an_oversized_frame_is_rejected_from_its_length_prefix_alone() -> None:
    codec = greeted()
    with pytest.raises(ProtocolError, match="bytes exceeds the limit"):
        codec.feed(LENGTH.pack(FRAME_BYTES_MAX + 1))


def test_nested_arrays_that_declare_a_million_items_each_are_rejected() -> None:
    """The decoder must not allocate memory for the declared items."""
    claims = b"\xdd\x00\x0f\xff\xff" * 900 + bytes(200_000)
    with pytest.raises(ProtocolError, match="not msgpack"):
        greeted().feed(frame(claims))


def test_a_too_large_transaction_within_the_frame_limit_gives_too_large_error() -> None:
    operations = [[rq.SET, "/a", bytes(50_000)]] * 26
    payload = msgpack.packb([1, rq.MULTI, 1, 0, operations])
    assert len(payload) <= FRAME_BYTES_MAX
    ((_, error, _, _),) = greeted().feed(frame(payload))
    assert isinstance(error, TooLargeError)


# --- split and random input -----------------------------------------------------------------------


@pytest.mark.slow
@given(st.lists(near_requests, min_size=1, max_size=6), st.data())
def test_decoding_does_not_depend_on_how_the_stream_is_split(
    bodies: list[list[Any]], data: st.DataObject
) -> None:
    stream = OPENING + b"".join(packed(xid, *body) for xid, body in enumerate(bodies, 1))
    splits = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=8)))
    whole = fed(stream, [])
    assert not whole[1]
    for pieces in (splits, list(range(1, len(stream)))):
        found, closed = fed(stream, pieces)
        assert comparable(found) == comparable(whole[0])
        assert not closed


@pytest.mark.slow
@settings(max_examples=400)
@given(st.lists(near_requests, max_size=4))
@example([[5, 1, 0, "/a", b"", -1, 7]])
def test_arbitrary_arguments_give_a_request_or_a_request_error(bodies: list[list[Any]]) -> None:
    """An error with a ``__cause__`` would be an unexpected exception that the decoder wrapped."""
    stream = b"".join(packed(xid, *body) for xid, body in enumerate(bodies, 1))
    with usual_stack():
        decoded = greeted().feed(stream)
    assert [item[0] for item in decoded] == list(range(1, len(bodies) + 1))
    for _, item, seq, acked in decoded:
        assert isinstance(item, tuple | RequestError)
        assert getattr(item, "__cause__", None) is None
        assert 0 <= acked <= seq


@pytest.mark.slow
@settings(max_examples=400)
@given(st.binary(max_size=200), st.booleans())
def test_random_bytes_raise_nothing_but_protocol_error(noise: bytes, hello: bool) -> None:
    codec = greeted() if hello else NativeCodec()
    try:
        decoded = codec.feed(noise)
    except ProtocolError:
        return
    assert all(isinstance(item[1], tuple | RequestError) for item in decoded)


@pytest.mark.slow
@settings(max_examples=400)
@given(
    st.lists(writes | others, min_size=1, max_size=4),
    st.lists(st.tuples(st.integers(0, 10**6), st.integers(0, 255)), min_size=1, max_size=4),
)
def test_mutated_frames_decode_consistently_and_raise_nothing_but_protocol_error(
    chosen: list[rq.Request], mutations: list[tuple[int, int]]
) -> None:
    stream = bytearray(OPENING)
    for xid, request in enumerate(chosen, 1):
        seq = xid if isinstance(request, rq.Write | rq.Close) else 0
        stream += encode_request(xid, request, seq, 0)
    for position, value in mutations:
        stream[position % len(stream)] = value
    whole, closed = fed(bytes(stream), [])
    trickled, closed_too = fed(bytes(stream), list(range(1, len(stream))))
    assert closed == closed_too
    assert comparable(trickled)[: len(whole)] == comparable(whole)
    assert all(isinstance(item[1], tuple | RequestError) for item in trickled)


@given(st.binary(max_size=60))
def test_the_client_codec_raises_nothing_but_protocol_error_for_random_frames(noise: bytes) -> None:
    try:
        messages = ClientCodec().feed(frame(noise) + noise)
    except ProtocolError:
        return
    assert all(isinstance(message, tuple) for message in messages)


# --- replies and pushes ---------------------------------------------------------------------------


def received(*frames: bytes) -> list[Any]:
    """The messages that a client decodes from these frames."""
    return list(ClientCodec().feed(b"".join(frames)))


def test_short_and_long_replies_round_trip() -> None:
    assert received(
        NativeCodec.reply(3, 9, (STAT,)), NativeCodec.reply(4, 10, (bytes(5_000), STAT))
    ) == [Reply(3, 0, 9, (STAT,)), Reply(4, 0, 10, (bytes(5_000), STAT))]


@pytest.mark.parametrize("size", [0, 1_000, 1_013, 1_014, 1_015, 1_016, 1_017, 1_018, 70_000])
def test_the_length_prefix_of_a_reply_matches_its_payload(size: int) -> None:
    """The sizes lie around the end of the table of precomputed prefixes."""
    encoded = NativeCodec.reply(1, 1, (bytes(size),))
    assert struct.unpack(">I", encoded[:4])[0] == len(encoded) - 4
    assert FrameSplitter().feed(encoded) == [encoded[4:]]


def test_an_error_reply_decodes_to_the_same_exception() -> None:
    first, second, third = received(
        NativeCodec.error(3, 9, BadVersionError("version is 4")),
        NativeCodec.error(4, 9, BadVersionError.code, "from the log"),
        NativeCodec.error(5, 9, TransactionError("operation 1 failed", (0, -103, -2))),
    )
    assert isinstance(first.error(), BadVersionError)
    assert str(first.error()) == "version is 4"
    assert isinstance(second.error(), BadVersionError)
    error = third.error()
    assert isinstance(error, TransactionError)
    assert error.results == (0, -103, -2)


@pytest.mark.slow
def test_a_reply_above_the_frame_limit_is_replaced_by_too_large_error() -> None:
    """The client would otherwise have to close the connection."""
    (largest,) = received(NativeCodec.reply(1, 9, (bytes(REPLY_FRAME_BYTES_MAX - 10),)))
    assert largest.code == 0
    (refused,) = received(NativeCodec.reply(1, 9, (bytes(REPLY_FRAME_BYTES_MAX),)))
    assert isinstance(refused.error(), TooLargeError)
    assert refused.revision == 9


def test_an_error_reply_cannot_have_the_success_code_0() -> None:
    with pytest.raises(AssertionError):
        NativeCodec.error(1, 1, 0)


def test_watch_events_round_trip_with_and_without_values() -> None:
    """A CHILDREN event carries only the parent's path."""
    change = Change(ChangeKind.DATA, "/a/b", 7, STAT, b"new", STAT[::-1], b"old")
    birth = Change(ChangeKind.CREATED, "/a/c", 7, STAT, b"x", None, None)
    events = [
        WatchEvent(ChangeKind.DATA, "/a/b", 7, change),
        WatchEvent(ChangeKind.CHILDREN, "/a", 7, birth),
    ]
    bare = NativeCodec.changes(events, with_values=False)
    full = NativeCodec.changes(events, with_values=True)
    children = Change(ChangeKind.CHILDREN, "/a", 7, None, None, None, None)
    assert received(
        NativeCodec.events(40, 7, 0, False, bare), NativeCodec.events(41, 7, 1, True, full)
    ) == [
        StreamPush(40, 7, 0, False, (change._replace(data=None, prev_data=None), children)),
        StreamPush(41, 7, 1, True, (change, children)),
    ]


@pytest.mark.parametrize("with_values", [False, True])
def test_the_acl_of_a_change_is_not_sent_to_the_client(*, with_values: bool) -> None:
    """The server uses the ACL only to decide which watchers receive the change."""
    change = Change(ChangeKind.DATA, "/a/b", 7, STAT, b"new", STAT[::-1], b"old")
    frames = {
        NativeCodec.changes(
            [WatchEvent(ChangeKind.DATA, "/a/b", 7, cause)], with_values=with_values
        )
        for cause in (change, change._replace(acl=b"who may read"))
    }
    assert len(frames) == 1


def test_a_bookmark_decodes_as_a_complete_push_without_changes() -> None:
    assert received(NativeCodec.events(2**40, 9, 0, True)) == [StreamPush(2**40, 9, 0, True, ())]


def test_one_shot_events_notices_and_cancellations_round_trip() -> None:
    change = Change(ChangeKind.DELETED, "/a", 8, None, None, STAT, b"")
    assert received(
        NativeCodec.one_shot(WatchEvent(ChangeKind.DELETED, "/a", 8, change)),
        NativeCodec.notice(8, "draining", "reconnect elsewhere"),
        NativeCodec.cancelled(5, 8, CompactedError("too old")),
    ) == [
        OneShotPush(8, 2, "/a"),
        NoticePush(8, "draining", "reconnect elsewhere"),
        CancelledPush(5, 8, CompactedError.code, "too old"),
    ]
    assert isinstance(CancelledPush(5, 8, CompactedError.code, "old").error(), CompactedError)


def test_the_client_ignores_fields_that_a_newer_server_appends() -> None:
    change = [3, "/a", None, None, None, None, "new"]
    assert received(
        packed(-1, 5, 7, 0, True, [change], "new"),
        packed(-2, 0, 7, 3, "/a", "new"),
        packed(-3, 0, 7, "moved", "text", "new"),
        packed(-4, 5, 7, -208, "text", "new"),
    ) == [
        StreamPush(5, 7, 0, True, (Change(3, "/a", 7, None, None, None, None),)),
        OneShotPush(7, 3, "/a"),
        NoticePush(7, "moved", "text"),
        CancelledPush(5, 7, -208, "text"),
    ]


@pytest.mark.parametrize(
    "payload", [b"\xc1", b"\x80", b"\x92\x01\x00", b"\x93\x00\x00\x00", b"\x93\xfb\x00\x00",
                b"\x93\xa1x\x00\x00", b"\x93\xff\x01\x02", b"\x96\xff\x01\x02\x00\xc3\x91\x91\x01"]
)  # fmt: skip
def test_the_client_raises_protocol_error_for_a_malformed_frame(payload: bytes) -> None:
    with pytest.raises(ProtocolError):
        ClientCodec().feed(frame(payload))


def test_a_request_too_large_to_send_is_refused_locally() -> None:
    """If the client sent the request, the server would close the connection."""
    operations = tuple(rq.Set("/a", bytes(1_000_000), -1) for _ in range(2))
    with pytest.raises(TooLargeError):
        encode_request(1, rq.Multi(operations), 1, 0)
