"""The frame codec between servers: round trips, split reads, and malformed input."""

from __future__ import annotations

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model.errors import ProtocolError
from coord.model.limits import MIB, PEER_FRAME_BYTES_MAX
from coord.node.peers import codec as peer_codec
from coord.node.peers.codec import FrameSplitter, decode_body, encode_batch, encode_control
from coord.node.peers.messages import DigestSample, Forward, SessionHeartbeats
from coord.raft.messages import AppendEntries, Heartbeat
from coord.raft.types import EntryKind, Incarnation, Index, LogSlice, NodeId, Term


def heartbeat(commit: int = 7) -> Heartbeat:
    """A small Raft message."""
    return Heartbeat(
        NodeId(2), NodeId(1), Incarnation(2**63 + 5), Term(3), Index(commit), Term(3), 9
    )


def append(*payloads: bytes) -> AppendEntries:
    """A Raft message that holds entries."""
    entries = LogSlice(Index(5), Term(3), EntryKind.NORMAL, list(payloads))
    return AppendEntries(
        NodeId(2), NodeId(1), Incarnation(1), Term(3), Index(4), Term(2), Index(4), entries
    )


MIXED = [heartbeat(), append(b"a", b"bc"), Forward([b"x", b"y"]), SessionHeartbeats(1, [[5, 20]])]


def bodies(data: bytes, size: int, bytes_max: int = PEER_FRAME_BYTES_MAX) -> list[bytes]:
    """Split ``data`` as if it arrived in reads of ``size`` bytes."""
    splitter = FrameSplitter(bytes_max)
    found: list[bytes] = []
    for at in range(0, len(data), size):
        found += [bytes(body) for body in splitter.feed(data[at : at + size])]
    return found


def test_a_batch_of_raft_and_node_messages_round_trips() -> None:
    found = bodies(encode_batch(MIXED), 1_000)

    assert [message for body in found for message in decode_body(body)] == MIXED


def test_a_frame_of_an_older_release_holds_several_messages():
    """Releases up to 0.3.0 pack a batch into one frame."""
    older = [[106, 1, 2], [106, 3, 4]]

    assert decode_body(msgpack.packb(older)) == [DigestSample(1, 2), DigestSample(3, 4)]


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5, 7, 64, 10_000])
def test_frames_are_found_however_the_stream_is_split(size: int) -> None:
    batches = [[heartbeat(n)] * n for n in range(1, 5)]
    stream = b"".join(map(encode_batch, batches))
    found = [message for body in bodies(stream, size) for message in decode_body(body)]

    assert found == [message for batch in batches for message in batch]


@given(st.lists(st.binary(max_size=300), max_size=8), st.integers(1, 400))
def test_arbitrary_frames_are_reassembled_for_any_read_size(
    payloads: list[bytes], size: int
) -> None:
    stream = b"".join(peer_codec.HEADER.pack(len(p)) + p for p in payloads)

    assert bodies(stream, size) == payloads


def test_a_batch_above_the_limit_becomes_several_frames() -> None:
    messages = [append(bytes([n]) * (PEER_FRAME_BYTES_MAX // 3)) for n in range(5)]
    found = bodies(encode_batch(messages), 1 << 20)

    assert len(found) > 1
    assert [message for body in found for message in decode_body(body)] == messages


def test_each_large_message_of_a_batch_gets_a_separate_frame() -> None:
    """A follower that waited for an 8 MiB frame on a slow link would consider its leader dead."""
    messages = [append(bytes(MIB)) for _ in range(7)]
    found = bodies(encode_batch(messages), 65_536)

    assert [message for body in found for message in decode_body(body)] == messages
    assert len(found) == 7


def test_encoding_a_single_message_above_the_frame_limit_raises_value_error() -> None:
    with pytest.raises(ValueError, match="exceeds"):
        encode_batch([append(bytes(PEER_FRAME_BYTES_MAX))])


def test_a_control_message_is_decoded_as_a_dict() -> None:
    """The type distinguishes control messages from batches."""
    (body,) = bodies(encode_control({"probe": 1}), 3)

    assert decode_body(body) == {"probe": 1}


@pytest.mark.parametrize(
    "plain",
    [
        7,
        "text",
        [[]],
        [7],
        [["tag"]],
        [[99]],
        [[1]],
        [[250, 1]],
        [[True, 1, 2]],
        [[100, [1]]],
        [[106, 1, "digest"]],
        [[8, 1, 2, 3, 4, -1, 6]],
    ],
)
def test_a_malformed_body_is_a_protocol_error(plain: object) -> None:
    with pytest.raises(ProtocolError):
        decode_body(msgpack.packb(plain))


@given(st.binary(max_size=200))
def test_random_bytes_raise_no_exception_other_than_protocol_error(noise: bytes) -> None:
    try:
        decode_body(noise)
    except ProtocolError:
        return


def test_an_oversized_frame_is_refused_from_its_header_alone() -> None:
    splitter = FrameSplitter(100)

    with pytest.raises(ProtocolError, match="exceeds 100"):
        splitter.feed(peer_codec.HEADER.pack(101))


def test_a_frame_of_exactly_the_limit_passes() -> None:
    frame = peer_codec.HEADER.pack(100) + bytes(100)

    assert bodies(frame, 17, bytes_max=100) == [bytes(100)]


def test_a_node_message_round_trips_without_being_mistaken_for_a_raft_message() -> None:
    (body,) = bodies(encode_batch([DigestSample(4096, 2**64 - 1)]), 50)

    assert decode_body(body) == [DigestSample(4096, 2**64 - 1)]
