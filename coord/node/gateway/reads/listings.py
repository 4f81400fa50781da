"""Reads long child lists in steps, keeps them current, and shares them between connections.

Writes are applied between the steps. Their creates and deletes are merged into the part of the list
that has been read so far. A shared list therefore stays at the latest revision, and reading need
not start over, however often the znode's children change.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate, chain, islice
from typing import TYPE_CHECKING, Final
from weakref import WeakSet, WeakValueDictionary

from coord.model.events import ChangeKind
from coord.model.limits import MIB
from coord.model.paths import parent_of
from coord.model.znode import Stat
from coord.protocol.native.server import packed_items
from coord.protocol.zookeeper.jute import INT, packed_string
from coord.store.query.reader import check_count
from coord.store.tables.schema import listing_order

if TYPE_CHECKING:
    from coord.model.events import Change
    from coord.model.requests import Children
    from coord.store.query.reader import TreeReader

LISTED_AT_ONCE: Final = 2_000
"""The most names that a ``Listing`` reads in one step."""
LISTED_BYTES_AT_ONCE: Final = 1 * MIB
"""A step ends early once the records that it has read reach this size."""
LISTED_BETWEEN: Final = 200
"""A list of at most this many names is read at once, without a job or a ``Listing``."""
PAGE_BYTES_MAX: Final = 5 * MIB
"""A page of a ``Listing`` ends once its names reach this size. PAGE_CHILDREN_MAX names fit if each
has at most 480 bytes."""
CHUNK_NAMES: Final = 128
LISTINGS_KEPT: Final = 8
LISTING_BYTES_KEPT: Final = 32 * MIB
"""The memory limit for the cache of recently used child lists. The most recently used list does not
count towards it."""
_STR_BYTES: Final = 60
"""The memory overhead of each name."""
_CREATED: Final = int(ChangeKind.CREATED)
_DELETED: Final = int(ChangeKind.DELETED)


class _Chunk:
    """Consecutive names with their encodings for both protocols. The encodings are cached, because
    encoding the names again for every reply would be too slow."""

    __slots__ = ("_native", "names", "packed")

    def __init__(self, names: list[str]) -> None:
        self.names = names
        self.packed = bytearray().join(map(packed_string, names))
        self._native: bytes | None = packed_items(names)

    def native(self) -> bytes:
        if self._native is None:
            self._native = packed_items(self.names)
        return self._native

    def changed(self) -> None:
        """Discard the native protocol's encoding of the names until it is next needed. Rebuilding
        it after each change would be slow when the end of a session deletes every name in turn."""
        self._native = None

    def offset(self, at: int) -> int:
        return INT.size * at + len("".join(self.names[:at]).encode())


class Listing:
    """The child names of ``path`` that sort after ``after`` and have been read so far.

    Invariant: chunks are in order and not empty.
    """

    def __init__(self, path: str, after: str, stat: bytes) -> None:
        self.path = path
        self.is_complete = False
        self.count = 0
        self.wire_bytes = 0
        """The size of the names in ZooKeeper's encoding."""
        self._after = self._cursor = after
        self._chunks: list[_Chunk] = []
        found = Stat.unpack(stat)
        self._czxid, self._pzxid = found.czxid, found.pzxid

    @property
    def name_bytes(self) -> int:
        """The size of the names without their length prefixes."""
        return self.wire_bytes - INT.size * self.count

    @property
    def size(self) -> int:
        """The estimated memory of the list, in bytes."""
        return 3 * self.wire_bytes + _STR_BYTES * self.count

    def is_of(self, stat: bytes) -> bool:
        """Whether this list is up to date, given the parent znode's current packed Stat."""
        found = Stat.unpack(stat)
        return (found.czxid, found.pzxid) == (self._czxid, self._pzxid)

    def covers(self, limit: int) -> bool:
        """Whether enough names are read for a page of ``limit`` names. 0 means all names."""
        return self.is_complete or 0 < limit < self.count

    def read_on(self, reader: TreeReader) -> None:
        """Read the next names. Raises CorruptionError."""
        found = reader.children(self.path, self._cursor, LISTED_AT_ONCE, LISTED_BYTES_AT_ONCE)
        assert found is not None, "the znode's Stat was read at this revision"
        names, stat, more = found
        for at in range(0, len(names), CHUNK_NAMES):
            chunk = _Chunk(names[at : at + CHUNK_NAMES])
            self._chunks.append(chunk)
            self.wire_bytes += len(chunk.packed)
        self.count += len(names)
        self.is_complete = not more
        if more:
            self._cursor = names[-1]
        elif not self._after:
            check_count(self.path, Stat.unpack(stat).num_children, self.count)

    def names(self, limit: int) -> list[str]:
        """The first ``limit`` names, or fewer if their total size reaches PAGE_BYTES_MAX. The name
        that reaches that size is included."""
        names = chain.from_iterable(chunk.names for chunk in self._chunks)
        page = list(islice(names, limit))
        if self.wire_bytes > PAGE_BYTES_MAX:
            sizes = list(accumulate(len(name.encode()) for name in page))
            del page[bisect_left(sizes, PAGE_BYTES_MAX) + 1 :]
        return page

    def packed(self) -> list[bytes | bytearray]:
        """All names, encoded as a vector of ZooKeeper's protocol. The buffers are not copies, so a
        later ``update`` changes them."""
        return [INT.pack(self.count), *[chunk.packed for chunk in self._chunks]]

    def native(self) -> list[bytes]:
        """All names as the items of an array of the native protocol."""
        return [chunk.native() for chunk in self._chunks]

    def update(self, name: str, change: Change) -> None:
        self._pzxid = change.revision
        key = listing_order(name)
        is_unread = key > listing_order(self._cursor) and not self.is_complete
        if is_unread or key <= listing_order(self._after):
            return
        if not self._chunks:
            self._chunks.append(_Chunk([]))
        last = len(self._chunks) - 1
        number = bisect_left(self._chunks, key, hi=last, key=lambda it: listing_order(it.names[-1]))
        chunk, packed = self._chunks[number], packed_string(name)
        at = bisect_left(chunk.names, key, key=listing_order)
        offset = chunk.offset(at)
        if change.kind == _CREATED:
            chunk.names.insert(at, name)
            chunk.packed[offset:offset] = packed
        else:
            assert chunk.names[at] == name, "a deleted child was listed"
            del chunk.names[at], chunk.packed[offset : offset + len(packed)]
        chunk.changed()
        sign = 1 if change.kind == _CREATED else -1
        self.count += sign
        self.wire_bytes += sign * len(packed)
        if not chunk.names:
            del self._chunks[number]
        elif len(chunk.names) >= 2 * CHUNK_NAMES:
            halves = chunk.names[:CHUNK_NAMES], chunk.names[CHUNK_NAMES:]
            self._chunks[number : number + 1] = map(_Chunk, halves)


class Found:
    """The znodes that a job has found so far, kept current between its steps.

    Deleted znodes are removed. If ``parent`` is given, its newly created children are added.
    """

    def __init__(self, parent: str | None) -> None:
        self.paths: set[str] = set()
        self._parent = parent

    def update(self, changes: list[Change]) -> None:
        for change in changes:
            if change.kind == _DELETED:
                self.paths.discard(change.path)
            elif change.kind == _CREATED and parent_of(change.path) == self._parent:
                self.paths.add(change.path)


class Listings:
    """A cache of the child lists that requests are reading or have read recently."""

    def __init__(self) -> None:
        self._reader: TreeReader | None = None
        self._live: WeakValueDictionary[tuple[str, str], Listing] = WeakValueDictionary()
        """The shared lists, by (path, ``after``). The references are weak, so a list stays only
        while a request or ``_kept`` refers to it."""
        self._kept: dict[Listing, bool] = {}
        """Recently used lists, newest last, each with whether it was used since the last
        ``expire``."""
        self._found: WeakSet[Found] = WeakSet()

    def follow(self, parent: str | None = None) -> Found:
        """Return an empty ``Found``. It is kept current while the caller holds a reference."""
        found = Found(parent)
        self._found.add(found)
        return found

    def current(self, reader: TreeReader, request: Children, stat: bytes) -> Listing:
        """Return the cached ``Listing`` for a request, or a new, unread one if no current one is
        cached. ``stat`` is the znode's current packed Stat."""
        self._follow(reader)
        listing = self._live.get((request.path, request.after))
        if listing is None or not listing.is_of(stat):
            listing = Listing(request.path, request.after, stat)
            self._live[request.path, request.after] = listing
        kept = self._kept
        kept.pop(listing, None)
        while len(kept) >= LISTINGS_KEPT or sum(it.size for it in kept) > LISTING_BYTES_KEPT:
            del kept[next(iter(kept))]
        kept[listing] = True
        return listing

    def update(self, reader: TreeReader, changes: list[Change]) -> None:
        """Merge applied changes. Every change must be passed, in order."""
        if self._found:
            for found in self._found:
                found.update(changes)
        if self._reader is None:
            return
        self._follow(reader)
        by_path: dict[str, list[Listing]] | None = None
        for change in changes:
            if change.kind not in {_CREATED, _DELETED}:
                continue
            if by_path is None:
                by_path = {}
                for listing in self._live.values():
                    by_path.setdefault(listing.path, []).append(listing)
            parent, _, name = change.path.rpartition("/")
            for listing in by_path.get(parent or "/", ()):
                listing.update(name, change)

    def expire(self) -> None:
        self._kept = {listing: False for listing, is_used in self._kept.items() if is_used}
        if not self._live:
            self._reader = None

    def _follow(self, reader: TreeReader) -> None:
        """Drop all lists if the reader has changed. Installing a snapshot replaces the reader
        without calling ``update``, so the lists would be out of date."""
        if reader is not self._reader:
            self._reader = reader
            self._live.clear()
            self._kept.clear()
