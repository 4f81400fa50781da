"""Finds the znodes that a command can change, without applying it, and tracks them by log index."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from typing import Any, Final, Generic, TypeVar

import msgpack

from coord.model import commands, requests
from coord.model.limits import KIB, MIB
from coord.model.paths import RESERVED, ROOT, parent_of
from coord.model.znode import CreateMode

Operation = Sequence[Any]
"""(kind, path, ...) as in a transaction."""

HEAD_FIELDS: Final = 6
"""kind, session, generation, seq, acked and who precede a command's arguments."""
DECODED_OPERATIONS: Final = 500
DECODED_BYTES: Final = 512 * KIB
"""Bounds of one step. The second assumes that a command's operations have similar sizes."""
_BUFFER_BYTES: Final = 64 * MIB
STRUCTURAL: Final = frozenset({requests.CREATE, requests.DELETE, commands.REAP_NODE})
"""These also change the parent's record."""
_IN_PLACE: Final = frozenset({requests.SET, requests.SET_ACL})
_CREATE: Final = requests.CREATE
_SYSTEM: Final = RESERVED[0]
_MODE_AT: Final = 4
_UNNUMBERED: Final = frozenset(int(mode) for mode in CreateMode if not mode.is_sequential)

Key = TypeVar("Key")


class Marks(Generic[Key]):
    """For each key, the last unapplied entry that concerns it."""

    def __init__(self) -> None:
        self.last: dict[Key, int] = {}
        self._added: deque[tuple[int, Collection[Key]]] = deque()

    def add(self, index: int, keys: Collection[Key]) -> None:
        """Mark keys. Indexes never decrease."""
        if keys:
            self.last.update(dict.fromkeys(keys, index))
            self._added.append((index, keys))

    def expire(self, applied: int) -> list[Key]:
        """Remove and return the keys that no entry after ``applied`` concerns."""
        expired: list[Key] = []
        while self._added and self._added[0][0] <= applied:
            index, keys = self._added.popleft()
            for key in keys:
                if self.last.get(key) == index:
                    del self.last[key]
                    expired.append(key)
        return expired


class Footprint:
    """The znodes that some unapplied entries can change."""

    def __init__(self) -> None:
        self.paths: Marks[str] = Marks()
        self._directories: Marks[str] = Marks()
        """The parents of ``paths``."""
        self._numbered: Marks[str] = Marks()
        """The parents of sequential znodes, whose names are not known yet."""

    def add(self, index: int, operations: Sequence[Operation]) -> bool:
        """Include the operations of an entry, whether or not they will succeed. Returns whether
        they can change /zookeeper or a znode below it."""
        paths = {it[1] for it in operations if it[0] in _IN_PLACE}
        linked = {it[1] for it in operations if it[0] in STRUCTURAL}
        numbered = {
            it[1]
            for it in operations
            if it[0] == _CREATE and (len(it) <= _MODE_AT or it[_MODE_AT] not in _UNNUMBERED)
        }
        parents = _parents_of(linked)
        directories = parents | _parents_of(paths)
        paths.update(linked, parents)
        self.paths.add(index, paths)
        self._directories.add(index, directories)
        self._numbered.add(index, _parents_of(numbered))
        return _SYSTEM in paths or any(map(is_system, directories))

    def expire(self, applied: int) -> None:
        """Forget the entries up to ``applied``."""
        self.paths.expire(applied)
        self._directories.expire(applied)
        self._numbered.expire(applied)

    def last_change(self, path: str) -> int:
        """The last entry that can change a znode or its list of children; 0 if there is none."""
        index = self.paths.last.get(path, 0)
        if self._numbered.last and path[-1:].isdigit():
            return max(index, self._numbered.last.get(parent_of(path), 0))
        return index

    def reaches_below(self, path: str, directories_max: int) -> bool:
        """Whether a descendant can change. True if there are too many directories to tell."""
        directories, stem = self._directories.last, path.rstrip("/") + "/"
        if len(directories) > directories_max:
            return True
        return path in directories or any(it.startswith(stem) for it in directories)


def is_system(path: str) -> bool:
    """Whether a path is /zookeeper or below it."""
    return path.startswith(_SYSTEM) and path[len(_SYSTEM) : len(_SYSTEM) + 1] in ("", "/")


def _parents_of(paths: set[str]) -> set[str]:
    return {path.rpartition("/")[0] or ROOT for path in paths}  # A call each would double the time.


class _Joined:
    """A file that consists of pieces, which are fetched only when they are read."""

    def __init__(self, pieces: Iterator[memoryview]) -> None:
        self._pieces = pieces
        self._rest = memoryview(b"")

    def read(self, size: int) -> bytes:
        if not self._rest:
            self._rest = next(self._pieces, self._rest)
        head, self._rest = self._rest[:size], self._rest[size:]
        return bytes(head)


class CommandReader:
    """Decodes a command of ``size`` bytes in steps, and only as far as its paths."""

    def __init__(self, pieces: Iterator[memoryview], size: int) -> None:
        self._size = size
        self._unpacker = msgpack.Unpacker(
            _Joined(pieces), read_size=64 * KIB, max_buffer_size=_BUFFER_BYTES, use_list=False
        )
        self._unpacker.read_array_header()
        self.kind, self.session, self.generation, self.seq, _, _ = islice(
            self._unpacker, HEAD_FIELDS
        )

    def argument(self) -> Any:
        """The next argument."""
        return self._unpacker.unpack()

    def operations(self) -> Iterator[list[Operation]]:
        """The operations of a write, a step's worth at a time. Of a single write, only the kind
        and the path are read."""
        if self.kind != requests.MULTI:
            yield [(self.kind, self.argument())]
        else:
            yield from self.items()

    def items(self) -> Iterator[list[Any]]:
        """The next argument, which is a list, a step's worth at a time."""
        count = self._unpacker.read_array_header()
        step = max(1, min(DECODED_OPERATIONS, DECODED_BYTES * count // self._size))
        for at in range(0, count, step):
            yield list(islice(self._unpacker, min(step, count - at)))
