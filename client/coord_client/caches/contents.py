"""The znodes that a cache holds, and the differences between two states. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from coord.model.events import ChangeKind
from coord.model.paths import ROOT, join, name_of, parent_of
from coord.model.znode import STAT_BYTES, Stat


class CachedNode(NamedTuple):
    """A cached znode. It omits the Stat fields that can change without a watch event."""

    path: str
    """The znode's path, without the client's chroot."""
    data: bytes
    """The znode's value."""
    version: int
    """How often the data has been set. Pass it as ``version`` to make a write conditional."""
    czxid: int
    """The revision that created the znode."""
    mzxid: int
    """The revision that last set the data, or else the one that created the znode."""
    ctime_ms: int
    """When the znode was created, in milliseconds since the epoch."""
    mtime_ms: int
    """When the data was last set, or else ``ctime_ms``, in milliseconds since the epoch. A
    membership change sets it to 0 for ``/zookeeper/config``."""
    ephemeral_owner: int
    """The id of the session that owns an ephemeral znode; 0 for a persistent one."""


class CacheChange(NamedTuple):
    """A znode before and after an update."""

    path: str
    """The znode's path, without the client's chroot."""
    old: CachedNode | None
    """The znode before the update; None if it is new to the cache."""
    new: CachedNode | None
    """The znode after the update; None if it has left the cache."""

    @property
    def kind(self) -> ChangeKind:
        """The kind of change: CREATED, DELETED or DATA."""
        if self.old is None:
            return ChangeKind.CREATED
        return ChangeKind.DELETED if self.new is None else ChangeKind.DATA


class CacheUpdate(NamedTuple):
    """The changes that bring a cache to ``revision``."""

    revision: int
    """The cache's revision after the update."""
    changes: tuple[CacheChange, ...]
    """One change for each affected znode, sorted by path. A ChildrenCache omits the parent."""


def merge(pending: dict[str, CacheChange], change: CacheChange) -> None:
    """Add a later change to ``pending``, keeping only the net effect on each znode."""
    old = pending.pop(change.path, change).old
    if old != change.new:
        pending[change.path] = CacheChange(change.path, old, change.new)


def _node(path: str, record: bytes | None) -> CachedNode | None:
    if record is None:
        return None
    stat = Stat.unpack(record)
    return CachedNode(
        path,
        record[STAT_BYTES:],
        stat.version,
        stat.czxid,
        stat.mzxid,
        stat.ctime_ms,
        stat.mtime_ms,
        stat.ephemeral_owner,
    )


class Contents:
    """A subtree. To save memory, a znode is stored as one record: its packed Stat plus its data."""

    def __init__(self, root: str) -> None:
        self.root = root
        self._by_parent: dict[str, dict[str, bytes]] = {}
        """Records by parent path and name. "/" is stored as its own child with an empty name."""

    def _record(self, path: str) -> bytes | None:
        siblings = self._by_parent.get(parent_of(path))
        return siblings.get(name_of(path)) if siblings and path.startswith(ROOT) else None

    def get(self, path: str) -> CachedNode | None:
        """The znode at ``path``, or None."""
        return _node(path, self._record(path))

    def __contains__(self, path: str) -> bool:
        return self._record(path) is not None

    def follow_acl(self, path: str, stat: Stat) -> bool:
        """Store the Stat of an ACL event, if the znode is cached and no earlier event is missing.

        A client receives no event for an ACL that locks it out, so a lockout leaves a gap in the
        ACL's versions. Returns whether the Stat was stored.
        """
        record = self._record(path)
        if record is None:
            return False
        old = Stat.unpack(record)
        if (old.czxid, old.mzxid, old.aversion + 1) != (stat.czxid, stat.mzxid, stat.aversion):
            return False
        self.put(path, stat.pack() + record[STAT_BYTES:])
        return True

    def subtree(self, path: str) -> list[str]:
        """``path`` and its cached descendants, parents first."""
        paths = [path]
        for parent in paths:
            paths += [join(parent, name) for name in self._by_parent.get(parent, ()) if name]
        return paths

    def children(self, path: str) -> list[str]:
        """The sorted child names of ``path``."""
        if self._record(path) is None:
            return []
        return sorted(filter(None, self._by_parent.get(path, ())))

    def put(self, path: str, record: bytes | None) -> None:
        """Store a znode's packed Stat and data; None deletes the znode."""
        parent, _, name = path.rpartition("/")
        parent = parent or ROOT
        siblings = self._by_parent.get(parent)
        if siblings is None:
            # Ignore a descendant whose parent is not cached. Watches report znodes below an
            # unreadable parent, but listings cannot find them.
            if record is not None and (path == self.root or self._record(parent) is not None):
                self._by_parent[parent] = {name: record}
        elif record is not None:
            siblings[name] = record
        else:
            siblings.pop(name, None)
            if not siblings:
                del self._by_parent[parent]

    def take_subtree(self, other: Contents, path: str) -> None:
        """Store the znode at ``path`` and its descendants as ``other`` has them."""
        for each in other.subtree(path):
            self.put(each, other._record(each))

    def copy(self) -> Contents:
        """An independent copy that shares the records."""
        copy = Contents(self.root)
        copy._by_parent = {parent: dict(names) for parent, names in self._by_parent.items()}
        return copy

    def changes_since(self, before: Contents) -> Iterator[CacheChange]:
        """The differences from ``before``, in no particular order."""
        for parent in self._by_parent.keys() | before._by_parent.keys():
            old, new = before._by_parent.get(parent, {}), self._by_parent.get(parent, {})
            # Keep a new folder's names in the listing's order, which makes sorting them cheap.
            for name in {name for name, _ in old.items() ^ new.items()} if old else new:
                path = join(parent, name)
                change = CacheChange(path, _node(path, old.get(name)), _node(path, new.get(name)))
                if change.old != change.new:
                    yield change

    def __iter__(self) -> Iterator[str]:
        return (join(parent, name) for parent, names in self._by_parent.items() for name in names)

    def __len__(self) -> int:
        return sum(map(len, self._by_parent.values()))


class Snapshot(Mapping[str, CachedNode]):
    """An immutable mapping from path to znode: a cache's contents at ``revision``."""

    def __init__(self, contents: Contents, revision: int) -> None:
        self._contents = contents
        self.revision = revision
        """The cache's revision when the snapshot was taken."""

    def children(self, path: str) -> list[str]:
        """Return the sorted names of a znode's cached children."""
        return self._contents.children(path)

    def __getitem__(self, path: str) -> CachedNode:
        node = self._contents.get(path)
        if node is None:
            raise KeyError(path)
        return node

    def __iter__(self) -> Iterator[str]:
        return iter(self._contents)

    def __len__(self) -> int:
        return len(self._contents)

    def __repr__(self) -> str:
        return f"<Snapshot of {self._contents.root}: {len(self)} znodes, revision {self.revision}>"
