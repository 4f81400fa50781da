"""Caches past changes for watch streams that resume from an earlier revision.

After a failover, many clients resume at once and need mostly the same changes. History is read and
cached in *slices*, each of which holds all changes in a range of revisions.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.model.limits import KIB, MIB
from coord.model.paths import parent_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from coord.model.events import Change
    from coord.store.query.history import Unread
    from coord.store.query.reader import TreeReader

REPLAY_CHANGES: Final = 256
"""The target number of changes to read from history in one step, which takes about 5 ms."""
REPLAY_BYTES: Final = 1 * MIB
"""Once a slice's changes reach this size, no further revision is added to the slice."""
LONG_REVISION_CHANGES: Final = 512
"""The most changes in a slice, unless all belong to one revision. A revision with more changes is
called *long*. It gets a slice of its own, which takes several calls of ``HistoryCache.after`` to
read."""
LONG_REVISION_BYTES: Final = 2 * MIB
"""Like LONG_REVISION_CHANGES, but limits the total size of a slice's changes. The slice's last
change may take the total over the limit."""
PAST_BYTES_KEPT: Final = 32 * MIB
"""The memory limit for all cached slices together. The slice that was added last is kept even if it
exceeds the limit."""
_CHANGE_BYTES: Final = 1 * KIB
"""The estimated memory overhead of a cached change or a slice."""

_after: Final = attrgetter("after")
_revision: Final = attrgetter("revision")


class Missed(NamedTuple):
    """The next changes for a stream that is catching up, through revision ``end``. They may include
    changes to paths that the stream does not watch. ``unread`` holds the keys of the large values
    that were not loaded with the changes."""

    changes: list[Change]
    end: int
    unread: Unread


class _Slice(NamedTuple):
    """All changes after revision ``after``, up to ``end``."""

    after: int
    end: int
    changes: list[Change]
    paths: set[str]
    """The changed paths and their ancestors. A stream on any other path can skip the slice."""
    size: int
    unread: Unread


class HistoryCache:
    """Keeps the slices of history that were read recently.

    Invariant: the slices are in revision order and do not overlap.
    """

    def __init__(self) -> None:
        self._kept: list[_Slice] = []
        self._size = 0
        self._long: tuple[_Slice, Iterator[Change], TreeReader] | None = None
        """The partly read long revision (see LONG_REVISION_CHANGES): its slice so far, its
        remaining changes and their reader. While it is set, no other slice is loaded."""

    def after(self, reader: TreeReader, revision: int, path: str) -> Missed:
        """Return the next changes after ``revision`` that may concern a stream on ``path``.

        The changes come from at most one slice, and a call reads at most one slice from the
        journal. Raises CompactedError.
        """
        if self._long is not None:
            piece, _, source = self._long
            if source is not reader or piece.after < reader.floor:
                self._long = None
        kept, has_read = self._kept, False
        while revision < reader.revision:
            at = bisect_right(kept, revision, key=_after)
            if at and revision < kept[at - 1].end:
                piece = kept[at - 1]
            elif has_read:
                break
            else:
                if self._long is None:
                    self._read(reader, revision, at)
                else:
                    self._read_long()
                has_read = True
                continue
            if path in piece.paths:
                changes = piece.changes[bisect_right(piece.changes, revision, key=_revision) :]
                return Missed(changes, piece.end, piece.unread)
            revision = piece.end
        return Missed([], revision, {})

    def forget(self) -> None:
        self._long = None
        self._kept.clear()
        self._size = 0

    def _read(self, reader: TreeReader, revision: int, at: int) -> None:
        """Read the slice after ``revision``, or prepare to read a long revision. The slice
        belongs at cache index ``at``, and must not overlap the next one."""
        wanted = self._kept[at].after if at < len(self._kept) else reader.revision
        # Limit the number of journal rows as well as the number of changes. A row without changes,
        # such as that of a failed write, also takes time to read.
        end = reader.journal().step_end(revision, wanted)
        changes: list[Change] = []
        unread: Unread = {}
        size = 0
        for change in reader.changes_after(revision, REPLAY_CHANGES, unread, end):
            if size >= REPLAY_BYTES and change.revision > changes[-1].revision:
                end = changes[-1].revision
                break
            if len(changes) == LONG_REVISION_CHANGES or size >= LONG_REVISION_BYTES:
                end = change.revision - 1
                changes = [it for it in changes if it.revision <= end]
                if not changes:
                    unread = {}
                    piece = _Slice(revision, end + 1, [], set(), 0, unread)
                    self._long = piece, reader.changes_at(end + 1, unread), reader
                    return
                break
            changes.append(change)
            size += _bytes_of(change)
        else:
            if len(changes) >= REPLAY_CHANGES:
                end = changes[-1].revision
        size += _CHANGE_BYTES * (len(changes) + 1)
        self._keep(_Slice(revision, end, changes, _concerned(changes), size, unread), at)

    def _read_long(self) -> None:
        assert self._long is not None
        piece, rest, reader = self._long
        # Clear ``_long`` before reading. If ``rest`` raises an error it yields nothing more, and a
        # later call would mistake the partial revision for a complete one.
        self._long = None
        changes: list[Change] = []
        size, is_whole = 0, True
        for change in rest:
            changes.append(change)
            size += _bytes_of(change)
            if len(changes) == LONG_REVISION_CHANGES or size >= LONG_REVISION_BYTES:
                is_whole = False
                break
        piece.changes.extend(changes)
        piece.paths.update(_concerned(changes))
        piece = piece._replace(size=piece.size + size + _CHANGE_BYTES * len(changes))
        if is_whole:
            self._keep(piece, bisect_right(self._kept, piece.after, key=_after))
        else:
            self._long = piece, rest, reader

    def _keep(self, piece: _Slice, at: int) -> None:
        """Cache a slice. If the cache is full, evict the oldest revisions first, because most
        streams have already read them."""
        self._kept.insert(at, piece)
        self._size += piece.size
        while self._size > PAST_BYTES_KEPT and len(self._kept) > 1:
            dropped = self._kept.pop(int(self._kept[0] is piece))
            self._size -= dropped.size


def _bytes_of(change: Change) -> int:
    values = len(change.data or b"") + len(change.prev_data or b"")
    return values + len(change.acl) + len(change.path)


def _concerned(changes: list[Change]) -> set[str]:
    found: set[str] = set()
    for change in changes:
        path = change.path
        while path not in found:
            found.add(path)
            path = parent_of(path)
    return found
