"""``FrameSplitter`` reassembles frames from pieces of any size, up to a length limit."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model.errors import ProtocolError
from coord.protocol.framing import LENGTH, FrameSplitter, frame


@given(st.lists(st.binary(max_size=300), max_size=12), st.data())
def test_the_payloads_do_not_depend_on_how_the_stream_is_split(
    payloads: list[bytes], data: st.DataObject
) -> None:
    stream = b"".join(map(frame, payloads))
    splits = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=10)))
    splitter = FrameSplitter()
    found: list[bytes] = []
    for start, stop in zip([0, *splits], [*splits, len(stream)], strict=True):
        found += splitter.feed(stream[start:stop])
    assert found == payloads


def test_a_frame_fed_byte_by_byte_is_returned_with_its_last_byte() -> None:
    splitter = FrameSplitter()
    stream = frame(b"abc") + frame(b"")
    outputs = [splitter.feed(stream[at : at + 1]) for at in range(len(stream))]
    assert [index for index, output in enumerate(outputs) if output] == [6, 10]
    assert outputs[6] == [b"abc"]
    assert outputs[10] == [b""]


def test_an_oversized_frame_is_rejected_from_its_length_prefix_alone() -> None:
    splitter = FrameSplitter(frame_bytes_max=10)
    assert splitter.feed(frame(b"0123456789")) == [b"0123456789"]
    with pytest.raises(ProtocolError, match="11 bytes"):
        splitter.feed(LENGTH.pack(11))


def test_a_large_frame_fed_in_pieces_is_returned_only_when_complete() -> None:
    splitter = FrameSplitter()
    stream = frame(bytes(100_000))
    splitter.feed(stream[:4])
    for at in range(4, len(stream) - 1, 10_000):
        assert splitter.feed(stream[at : min(at + 10_000, len(stream) - 1)]) == []
    assert splitter.feed(stream[-1:]) == [bytes(100_000)]
