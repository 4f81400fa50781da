"""Encodes the watch events of a batch of applied log entries as frames for each connection.

Events that the connection's client may not read are left out.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from coord.model.acl import READ, UNPACED_BYTES_MAX, unpack
from coord.model.authorization import HistoryAccess, allows
from coord.model.errors import CompactedError
from coord.model.events import ChangeKind
from coord.model.limits import CONNECTION_OUTBOX_BYTES_MAX
from coord.protocol.native.server import push_in_pieces
from coord.watch.lockout import LOCKED_OUT, LOCKOUT_KINDS
from coord.watch.matching import in_order
from coord.watch.notify import Encodings, pushes

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from coord.model.events import Change, WatchEvent
    from coord.node.gateway.base.connection import Connection
    from coord.store.apply.applied import AppliedBatch
    from coord.store.query.reader import TreeReader
    from coord.watch.matching import Feed, Heard
    from coord.watch.notify import Frame
    from coord.watch.registry import Stream, WatchRegistry

CHECKED_AT_ONCE: Final = 64
CHANGE_BYTES: Final = 600
"""The estimated memory of one event and its change, excluding its path, values and ACL."""
_CHILDREN: Final = int(ChangeKind.CHILDREN)
_PAUSE: Final = (0, b"")


class Publication:
    """The watch events of one batch, shared by all connections that receive any of them.

    Later batches may be applied before all these events are sent, so the tree may have changed by
    then.
    """

    def __init__(
        self,
        batch: AppliedBatch,
        events: list[WatchEvent],
        reader: Callable[[], TreeReader],
        registry: WatchRegistry,
    ) -> None:
        self._registry = registry
        self.first = batch.first
        self.events = events
        self.size = 0
        """The estimated memory of the events, in bytes. ``Delivery`` caps the estimate."""
        self.readers = 0
        """The number of connections whose queues hold a share of these events."""
        self.has_long_acl = False
        """Whether some event involves an ACL longer than UNPACED_BYTES_MAX.
        If so, events must be sent through ``frames``, which can yield to the event loop."""
        self._lockout_paths: set[str] = set()
        """The paths that have an event of LOCKOUT_KINDS. Other streams need no search for one."""
        self._access = HistoryAccess(reader())
        self._parent_acls: dict[str, bytes | None] = {}
        self._acl_loader = reader().acl_loader
        self._values = _OldValues(batch.unread, reader)
        self._encodings = Encodings(self._values.added, push_in_pieces)
        self._one_shots: tuple[dict[int, bytes], dict[int, bytes]] = ({}, {})
        """The frames that ``one_shot`` has encoded, by position in ``events``. The first dict is
        for the native protocol and the second for ZooKeeper's."""

    def weigh(self, start: int, end: int) -> None:
        """Update ``size``, ``has_long_acl`` and ``_lockout_paths`` for ``events[start:end]``."""
        for event in self.events[start:end]:
            it = event.change
            values = len(it.data or b"") + len(it.prev_data or b"")
            self.size += CHANGE_BYTES + len(it.path) + len(it.acl) + values
            self.has_long_acl |= len(it.acl) > UNPACED_BYTES_MAX
            if event.kind in LOCKOUT_KINDS:
                self._lockout_paths.add(event.path)

    def note_parent(self, reader: TreeReader, path: str, deletion: Change | None) -> int:
        """Save the ACL that decides who may receive the CHILDREN events of ``path``, and return its
        size in bytes. If the znode no longer exists, the ACL is taken from its ``deletion``."""
        packed = reader.packed_acl(path)
        if packed is None and deletion is not None:
            packed = deletion.acl
        self._parent_acls[path] = packed
        self.has_long_acl |= len(packed or b"") > UNPACED_BYTES_MAX
        return len(packed or b"")

    def _load_acl(self, position: int) -> Iterator[None]:
        event = self.events[position]
        packed = self._parent_acls[event.path] if event.kind == _CHILDREN else event.change.acl
        return self._acl_loader.load(packed or b"")

    def keep_values(self, heard: Heard) -> None:
        """Cache the previous znode values that the watch streams in ``heard`` need, up to a size
        limit. This is for a batch whose first revision has already been compacted out of the
        history. Its values may be deleted before the events are sent."""
        for stream, feed in heard:
            if stream is not None and stream.with_values:
                for position in feed:
                    self._values.keep(self.events[position])

    def frames(self, conn: Connection, heard: Heard) -> Iterator[tuple[int, Frame]]:
        """Yield (revision, frame) for the events in ``heard``, in revision order.

        ``heard`` lists the positions in ``events`` that triggered this connection's watches. An
        empty frame only gives the caller a chance to yield to the event loop. Raises CompactedError
        if an event needs a znode's previous value that is neither cached nor in the history.
        """
        for count, (stream, positions) in enumerate(in_order(heard, self.events), 1):
            if not count % CHECKED_AT_ONCE:
                yield _PAUSE
            if stream is not None:
                if not stream.is_cancelled:
                    yield from self._stream_frames(conn, stream, positions)
                continue
            for position in positions:
                if self.has_long_acl:
                    for _ in self._load_acl(position):
                        yield _PAUSE
                yield self.events[position].revision, self.one_shot(conn, position)

    def _stream_frames(
        self, conn: Connection, stream: Stream, positions: Feed
    ) -> Iterator[tuple[int, Frame]]:
        revision = 0
        if stream.with_acls and stream.path in self._lockout_paths:
            positions, revision = yield from self._until_lockout(conn, stream, positions)
        if positions:
            yield from pushes(
                conn.codec,
                stream.watch_id,
                self._readable(conn, stream, positions),
                with_values=stream.with_values,
                shared=self._encodings,
            )
        if revision:
            self._registry.cancel(stream)
            error = CompactedError(LOCKED_OUT)
            yield revision, conn.codec.cancelled(stream.watch_id, revision, error)

    def _until_lockout(
        self, conn: Connection, stream: Stream, positions: Feed
    ) -> Generator[tuple[int, Frame], None, tuple[Feed, int]]:
        """Return the events before the revision that locks the client out, and that revision, or
        all events and 0. A cache must not get the readable part of that revision alone."""
        for count, position in enumerate(positions, 1):
            if not count % CHECKED_AT_ONCE:
                yield _PAUSE
            event = self.events[position]
            if event.path != stream.path or event.kind not in LOCKOUT_KINDS:
                continue
            if self.has_long_acl:
                for _ in self._load_acl(position):
                    yield _PAUSE
            if not self._may_receive(conn, event):
                end = bisect_left(positions, event.revision, key=lambda n: self.events[n].revision)
                return positions[:end], event.revision
        return positions, 0

    def one_shot(self, conn: Connection, position: int) -> bytes:
        """Encode ``events[position]`` for a one-shot or, despite the name, a persistent watch.
        Returns an empty frame if the client may not receive the event."""
        event = self.events[position]
        if not self._may_receive(conn, event):
            return b""
        known = self._one_shots[conn.is_zookeeper]
        frame = known.get(position)
        if frame is None:
            frame = known[position] = conn.codec.one_shot(event)
        return frame

    def _readable(
        self, conn: Connection, stream: Stream, positions: Feed
    ) -> Iterator[WatchEvent | None]:
        is_silent = True
        for count, position in enumerate(positions, 1):
            if not count % CHECKED_AT_ONCE:
                yield None
            if self.has_long_acl:
                yield from self._load_acl(position)
            if self._may_receive(conn, self.events[position]):
                is_silent = False
                yield self.events[position]
        # If the client may read none of these events and no later ones are queued, mark the stream
        # as idle. An idle stream is sent a bookmark, which reports the current revision.
        if is_silent and stream.revision == self.events[positions[-1]].revision:
            stream.revision = 0

    def _may_receive(self, conn: Connection, event: WatchEvent) -> bool:
        if event.kind == _CHILDREN:
            packed = self._parent_acls[event.path]
            acl = () if packed is None else unpack(packed)
            return allows(event.path, acl, READ, conn.identities_here)
        return self._access.may_receive(event, conn.identities_here)


class _OldValues:
    """Reads the large previous znode values that were left out of a batch's changes."""

    def __init__(
        self,
        keys: dict[tuple[str, bytes], bytes],
        reader: Callable[[], TreeReader],
    ) -> None:
        self._last = (b"", b"")
        """The key and value that ``added`` read last. Many watchers usually need the same value."""
        self._keys = keys
        self._reader = reader
        self._kept: dict[bytes, bytes] = {}
        self._room = CONNECTION_OUTBOX_BYTES_MAX

    def keep(self, event: WatchEvent) -> None:
        key = self._key(event)
        if key is not None and key not in self._kept and self._room > 0:
            self._kept[key] = self._reader().flushed_blob(key)
            self._room -= len(self._kept[key])

    def _reader_for(self, event: WatchEvent) -> TreeReader:
        reader = self._reader()
        if event.revision <= reader.floor:
            raise CompactedError(f"history starts after revision {reader.floor}")
        return reader

    def added(self, event: WatchEvent) -> WatchEvent:
        key = self._key(event)
        if key is None:
            return event
        value = self._last[1] if self._last[0] == key else self._kept.get(key)
        if value is None:
            value = self._reader_for(event).blob(key)
            self._last = (key, value)
        return event._replace(change=event.change._replace(prev_data=value))

    def _key(self, event: WatchEvent) -> bytes | None:
        change = event.change
        if not self._keys or change.prev_data is not None or event.kind == _CHILDREN:
            return None
        return self._keys.get((change.path, change.prev_stat or b""))
