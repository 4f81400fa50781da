"""Watch events are sent as pushes: one per revision, split into parts at a size limit."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model.events import ChangeKind, WatchEvent
from coord.protocol.native.client import ClientCodec, StreamPush
from coord.protocol.native.server import NativeCodec
from coord.watch.notify import (
    PART_BYTES_MAX,
    Encodings,
    event_bytes,
    idle_streams,
    pushes,
    split,
)
from coord.watch.registry import StreamMode, WatchRegistry
from tests.watch.strategies import change, match


def event(revision: int, path: str = "/a", data: bytes = b"") -> WatchEvent:
    """A new value."""
    return WatchEvent(ChangeKind.DATA, path, revision, change(3, path, revision, data))


def received(events: Sequence[WatchEvent], *, with_values: bool) -> list[StreamPush]:
    """What a client gets."""
    frames = pushes(NativeCodec(), 5, events, with_values=with_values, shared=Encodings())
    found = ClientCodec().feed(b"".join(frame for _, frame in frames))
    assert all(isinstance(push, StreamPush) for push in found)
    return [push for push in found if isinstance(push, StreamPush)]


def test_events_of_one_revision_share_one_push() -> None:
    events = [event(1, "/a"), event(1, "/b"), event(2, "/a")]
    found = received(events, with_values=False)
    assert [(push.revision, push.part, push.complete, len(push.changes)) for push in found] == [
        (1, 0, True, 2),
        (2, 0, True, 1),
    ]


def test_a_large_revision_is_split_and_only_its_last_part_is_marked_complete() -> None:
    events = [event(7, f"/n{number}", bytes(50_000)) for number in range(6)]
    found = received(events, with_values=True)
    assert [(push.part, push.complete) for push in found] == [(0, False), (1, False), (2, True)]
    assert {push.revision for push in found} == {7}
    assert [one.path for push in found for one in push.changes] == [e.path for e in events]


def test_without_values_changes_of_large_znodes_fit_in_one_push_of_stats() -> None:
    events = [event(7, f"/n{number}", bytes(50_000)) for number in range(6)]
    (push,) = received(events, with_values=False)
    assert push.complete
    assert all(one.data is None and one.prev_data is None and one.stat for one in push.changes)


def test_pushes_yields_each_frame_with_its_revision() -> None:
    """The caller needs the revision to order the frame among the connection's other output."""
    frames = list(
        pushes(NativeCodec(), 5, [event(3), event(4)], with_values=False, shared=Encodings())
    )
    assert [revision for revision, _ in frames] == [3, 4]


def test_no_events_produce_no_push() -> None:
    assert list(pushes(NativeCodec(), 5, [], with_values=True, shared=Encodings())) == []


@given(st.lists(st.integers(0, 3_000), min_size=1, max_size=30), st.integers(500, 5_000))
def test_split_keeps_all_events_in_order_and_respects_the_size_limit(
    sizes: list[int], bytes_max: int
) -> None:
    """Only a part with a single event may exceed the limit."""
    events = [event(1, f"/{at}", bytes(size)) for at, size in enumerate(sizes)]
    parts = split(events, with_values=True, bytes_max=bytes_max)
    assert [one for part in parts for one in part] == events
    for part in parts:
        assert part
        total = sum(event_bytes(one, with_values=True) for one in part)
        assert len(part) == 1 or total <= bytes_max


@given(st.text(st.characters(codec="utf-8"), max_size=80), st.binary(max_size=400), st.booleans())
def test_event_bytes_is_an_upper_bound_of_the_encoded_size(
    name: str, data: bytes, values: bool
) -> None:
    one = event(2**53 - 1, "/" + name, data)
    encoded = NativeCodec.changes([one], with_values=values)
    assert len(encoded) <= event_bytes(one, with_values=values)


@pytest.mark.uncompiled
@pytest.mark.parametrize("count", [1, 30])
def test_streams_with_the_same_events_share_one_encoding(count: int) -> None:
    """There is one encoding with values and one without."""

    class Counting(NativeCodec):
        __slots__ = ()
        encoded = 0

        @staticmethod
        def changes(events: Sequence[WatchEvent], *, with_values: bool) -> bytes:
            Counting.encoded += 1
            return NativeCodec.changes(events, with_values=with_values)

    shared = Encodings()
    events, codec = [event(1, f"/n{number}") for number in range(count)], Counting()
    for watch_id in range(100):
        for with_values in (False, True):
            frames = pushes(codec, watch_id, [*events], with_values=with_values, shared=shared)
            ((_, frame),) = frames
            ((_, alone),) = pushes(
                codec, watch_id, events, with_values=with_values, shared=Encodings()
            )
            assert frame == alone
    assert Counting.encoded == 2 + 200


def test_event_lists_with_the_same_first_event_do_not_share_an_encoding() -> None:
    shared = Encodings()
    first, second, third = event(1, "/a"), event(1, "/b"), event(1, "/c")
    frames = [
        list(pushes(NativeCodec(), 5, events, with_values=False, shared=shared))
        for events in ([first, second], [first, third], [first])
    ]
    paths = [
        [one.path for one in push.changes]
        for ((_, frame),) in frames
        for push in ClientCodec().feed(frame)
        if isinstance(push, StreamPush)
    ]
    assert paths == [["/a", "/b"], ["/a", "/c"], ["/a"]]


def test_only_idle_streams_need_a_bookmark() -> None:
    """A stream is idle if it has had no event since the previous round of bookmarks."""
    registry = WatchRegistry()
    busy = registry.add_stream("c", 1, "/a", StreamMode.PERSISTENT)
    idle = registry.add_stream("c", 2, "/b", StreamMode.PERSISTENT)
    assert list(idle_streams(registry.streams(), 5)) == [busy, idle]
    match(registry, [change(ChangeKind.DATA, "/a", 6)])
    assert list(idle_streams(registry.streams(), 5)) == [idle]
    assert list(idle_streams(registry.streams(), 6)) == [busy, idle]


def test_the_part_size_limit_is_the_documented_256_kib() -> None:
    assert PART_BYTES_MAX == 262_144
