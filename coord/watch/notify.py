"""Events of a stream → bounded messages in revision order; which idle streams get a bookmark.

A revision is a stream's unit of meaning: its events travel in parts of about PART_BYTES_MAX, and
only the last part is ``complete``. Resume is after the last complete revision, so that a
connection lost between two parts repeats the revision from its first.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol

from coord.model.events import WatchEvent
from coord.model.limits import KIB
from coord.model.znode import Stat
from coord.watch.registry import Stream, WatchRegistry

PART_BYTES_MAX: Final = 256 * KIB
"""Where a revision is cut. A part is longer only if its one change is."""
BOOKMARK_MS: Final = 10_000
"""An idle stream hears how far it has got at least this often."""
_EVENT_BYTES: Final = 2 * 68 + 32
"""Two Stats, and msgpack's heads."""

_revision_of: Final = attrgetter("revision")


class EventCodec(Protocol):
    """The part of a connection's codec that streams need."""

    def changes(self, events: Sequence[WatchEvent], *, with_values: bool) -> bytes:
        """``events`` as a push carries them; equal for every connection that hears them."""

    def events(
        self, watch_id: int, revision: int, part: int, complete: bool, changes: bytes
    ) -> bytes:
        """One push."""


_Push = tuple[int, int, bool, bytes]
"""(revision, part, complete, encoded changes): all of a push but whose it is."""
Shared = dict[tuple[int, ...], list[_Push]]
"""Pushes of a batch, by with_values and the identities of their events: so that 5,000 streams that
hear the same changes cost one encoding. Valid only while the batch's events live."""


def pushes(
    codec: EventCodec,
    watch_id: int,
    events: Sequence[WatchEvent],
    *,
    with_values: bool,
    shared: Shared | None = None,
) -> Iterator[tuple[int, bytes]]:
    """(revision, frame) for one stream's ``events``, which come in revision order.

    ``shared``: what several streams hear is encoded once; a fresh one for each batch.
    """
    known: Shared = {} if shared is None else shared
    key = (with_values, *map(id, events))
    encoded = known.get(key)
    if encoded is None:
        encoded = known[key] = _encode(codec, events, with_values)
    for revision, part, complete, changes in encoded:
        yield revision, codec.events(watch_id, revision, part, complete, changes)


def _encode(codec: EventCodec, events: Sequence[WatchEvent], with_values: bool) -> list[_Push]:
    if len(events) == 1:
        return [(events[0].revision, 0, True, codec.changes(events, with_values=with_values))]
    encoded: list[_Push] = []
    for revision, of_revision in groupby(events, _revision_of):
        parts = split(list(of_revision), with_values=with_values)
        last = len(parts) - 1
        for number, part in enumerate(parts):
            changes = codec.changes(part, with_values=with_values)
            encoded.append((revision, number, number == last, changes))
    return encoded


def split(
    events: Sequence[WatchEvent], *, with_values: bool, bytes_max: int = PART_BYTES_MAX
) -> list[list[WatchEvent]]:
    """Cut one revision's events into parts of at most ``bytes_max``, never below one event."""
    assert events, "a revision without events for a stream is not sent"
    parts: list[list[WatchEvent]] = [[]]
    room = bytes_max
    for event in events:
        size = event_bytes(event, with_values=with_values)
        if size > room and parts[-1]:
            parts.append([])
            room = bytes_max
        parts[-1].append(event)
        room -= size
    return parts


def event_bytes(event: WatchEvent, *, with_values: bool) -> int:
    """About how much of a message an event takes; never less than it really does."""
    size = _EVENT_BYTES + 4 * len(event.path)
    if with_values:
        change = event.change
        size += _length(change.data, change.stat) + _length(change.prev_data, change.prev_stat)
    return size


def _length(value: bytes | None, stat: bytes | None) -> int:
    """A large value may not have been read yet."""
    if value is not None:
        return len(value)
    return 0 if stat is None else Stat.unpack(stat).data_length


def idle_streams(registry: WatchRegistry, since_revision: int) -> Iterator[Stream]:
    """Streams that have heard nothing after ``since_revision``: to be sent a bookmark.

    Called every half BOOKMARK_MS with the revision applied at the call before, it leaves no stream
    without a message for longer than BOOKMARK_MS.
    """
    return (stream for stream in registry.streams() if stream.revision <= since_revision)
