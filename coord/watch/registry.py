"""The watches of one server's connections, and the limits on them.

There are three sorts. One-shot watches are removed when they fire; data and exist watches share a
table. ZooKeeper's persistent ("standing") watches stay until they are removed. Native streams have
an id, so a connection can open several on one path.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from itertools import islice
from typing import Final, Literal, NamedTuple

from coord.model.errors import LimitError, NoWatcherError
from coord.model.limits import PATH_BYTES_MAX, WATCH_BYTES_MAX, WATCHES_PER_CONNECTION_MAX
from coord.model.paths import parent_of
from coord.watch.tables import SHARDS, Owner, Usage, WatchTable

Table = Literal["data", "child", "exist"]
ONE_SHOT_ID: Final = 0
"""The watch id that is reserved for watches other than streams."""
PATHS_LISTED_MAX: Final = 10_000


class StreamMode(IntEnum):
    """The kinds of stream, numbered as in the native protocol."""

    ONE_SHOT = 0
    PERSISTENT = 1
    RECURSIVE = 2


class Stream:
    __slots__ = (
        "is_cancelled",
        "mode",
        "owner",
        "path",
        "revision",
        "watch_id",
        "with_acls",
        "with_values",
    )

    def __init__(
        self,
        owner: Owner,
        watch_id: int,
        path: str,
        mode: StreamMode,
        *,
        with_values: bool,
        with_acls: bool = False,
    ) -> None:
        self.owner = owner
        self.watch_id = watch_id
        self.path = path
        self.mode = mode
        self.with_values = with_values
        self.with_acls = with_acls
        self.revision = 0
        """The revision of the last live event that matched, or 0. If the client may read none of
        the latest events, this is reset to 0, so that the stream is sent a bookmark."""
        self.is_cancelled = False
        """Whether the client was told that the stream has ended. Its queued events are dropped."""


class Counts(NamedTuple):
    owners: int
    paths: int
    watches: int


class WatchRegistry:
    """This server's live watches. Only this class, ``matching`` and ``kinds`` change its tables."""

    def __init__(
        self, watches_max: int = WATCHES_PER_CONNECTION_MAX, bytes_max: int = WATCH_BYTES_MAX
    ) -> None:
        self._watches_max = watches_max
        self._bytes_max = bytes_max
        self._usage = usage = Usage()
        self.data = WatchTable(usage)
        self.child = WatchTable(usage)
        self.persistent = WatchTable(usage)
        self.recursive = WatchTable(usage)
        self._tables = (self.data, self.child, self.persistent, self.recursive)
        self.exact_streams: dict[str, dict[Stream, None]] = {}
        self.recursive_streams: dict[str, dict[Stream, None]] = {}
        usage.track([self.exact_streams] * SHARDS)
        usage.track([self.recursive_streams] * SHARDS)
        self._streams: dict[Owner, dict[int, Stream]] = {}

    # --- arming ----------------------------------------------------------------------------------

    def add_once(self, owner: Owner, path: str, table: Table) -> None:
        """Arm a one-shot watch; arming it again changes nothing. Raises LimitError."""
        self._add(self.child if table == "child" else self.data, owner, path)

    def add_standing(self, owner: Owner, path: str, *, recursive: bool) -> None:
        """Arm a persistent watch; arming it again changes nothing. Raises LimitError."""
        self._add(self.recursive if recursive else self.persistent, owner, path)

    def _add(self, table: WatchTable, owner: Owner, path: str) -> None:
        if not table.has(owner, path):
            self._check_room(owner, path)
            table.add(owner, path)

    def add_stream(
        self,
        owner: Owner,
        watch_id: int,
        path: str,
        mode: int,
        with_values: bool = False,
        with_acls: bool = False,
    ) -> Stream:
        """Open a stream, whose id must be new to this owner. Raises LimitError."""
        assert watch_id != ONE_SHOT_ID, "id 0 is that of one-shot watches"
        self._check_room(owner, path)
        streams = self._streams.setdefault(owner, {})
        assert watch_id not in streams, "a stream's id is the xid of its request: unique"
        stream = Stream(
            owner, watch_id, path, StreamMode(mode), with_values=with_values, with_acls=with_acls
        )
        streams[watch_id] = stream
        self._usage.count_path(path, 1)
        self._table_of(stream).setdefault(path, {})[stream] = None
        self._usage.add(owner, path)
        return stream

    def _check_room(self, owner: Owner, path: str) -> None:
        if len(path) > PATH_BYTES_MAX:
            raise LimitError(f"watch path is longer than {PATH_BYTES_MAX} bytes").at_limit("path")
        if self.count_of(owner) >= self._watches_max:
            raise LimitError(
                f"this connection has reached the limit of {self._watches_max} watches; remove some"
                " or raise limits.watches_per_connection_max"
            ).at_limit("watches")
        if self._usage.size >= self._bytes_max:
            raise LimitError(
                f"the watches on this server have reached their limit of {self._bytes_max} bytes;"
                " remove some or raise limits.watch_bytes_max"
            ).at_limit("watch_bytes")

    def _table_of(self, stream: Stream) -> dict[str, dict[Stream, None]]:
        return self.recursive_streams if stream.mode is StreamMode.RECURSIVE else self.exact_streams

    # --- disarming -------------------------------------------------------------------------------

    def remove_stream(self, owner: Owner, watch_id: int) -> None:
        stream = self._streams.get(owner, {}).pop(watch_id, None)
        if stream is None:
            raise NoWatcherError(f"this connection has no watch stream {watch_id}")
        self._unlink(stream)

    def cancel(self, stream: Stream) -> None:
        """End a stream, which may be closed already, or have been opened again after a replay."""
        stream.is_cancelled = True
        if stream.watch_id in self._streams.get(stream.owner, ()):
            self.remove_stream(stream.owner, stream.watch_id)

    def _unlink(self, stream: Stream) -> None:
        table = self._table_of(stream)
        del table[stream.path][stream]
        if not table[stream.path]:
            del table[stream.path]
            self._usage.count_path(stream.path, -1)
        if not self._streams[stream.owner]:
            del self._streams[stream.owner]
        self._usage.remove(stream.owner, stream.path)

    def drop_some(self, owner: Owner, limit: int) -> bool:
        """Forget up to ``limit`` of a closed connection's watches. Repeat until it returns True."""
        for table in self._tables:
            limit = table.drop_some(owner, limit)
        streams = self._streams.get(owner)
        while streams and limit:
            self._unlink(streams.popitem()[1])
            limit -= 1
        return not self.count_of(owner)

    # --- looking ---------------------------------------------------------------------------------

    def counts(self) -> Counts:
        return Counts(len(self._usage.counts), self._usage.paths, self.total())

    def total(self) -> int:
        return self._usage.watches

    @property
    def used_bytes(self) -> int:
        return self._usage.size

    def count_of(self, owner: Owner) -> int:
        return self._usage.counts.get(owner, 0)

    def bytes_of(self, owner: Owner) -> int:
        return self._usage.sizes.get(owner, 0)

    def is_open(self, stream: Stream) -> bool:
        streams = self._streams.get(stream.owner)
        return streams is not None and streams.get(stream.watch_id) is stream

    def streams(self) -> Iterator[Stream]:
        """Every open stream, owner by owner. The registry may change during the iteration, which
        may then miss new streams and include closed ones."""
        for streams in list(self._streams.values()):
            yield from list(streams.values())

    def streams_of(self, owner: Owner) -> list[Stream]:
        return list(self._streams.get(owner, {}).values())

    def watchers_of(self, path: str) -> dict[Owner, bool]:
        """Map each owner that watches a znode to whether it does so only recursively."""
        found: dict[Owner, bool] = {}
        at = path
        while True:
            found.update(dict.fromkeys(self.recursive.holders(at) or (), True))
            found.update({it.owner: True for it in self.recursive_streams.get(at, ())})
            if at == "/":
                break
            at = parent_of(at)
        for table in (self.data, self.child, self.persistent):
            found.update(dict.fromkeys(table.holders(path) or (), False))
        found.update({it.owner: False for it in self.exact_streams.get(path, ())})
        return found

    def watched_by(self, owner: Owner) -> Iterator[tuple[str, bool]]:
        """Yield (path, whether it is recursive) for each of an owner's watches."""
        for stream in self._streams.get(owner, {}).values():
            yield stream.path, stream.mode is StreamMode.RECURSIVE
        for table in self._tables:
            for path in table.paths_of(owner):
                yield path, table is self.recursive

    def paths_of(self, owner: Owner) -> list[str]:
        return sorted({path for path, _ in islice(self.watched_by(owner), PATHS_LISTED_MAX)})
