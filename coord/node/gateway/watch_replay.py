"""Reads history in slices and caches it for resuming watch streams.

After a failover, many clients resume at once and need mostly the same changes.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.model.limits import KIB, MIB
from coord.model.paths import parent_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.model.events import Change
    from coord.store.query.history import Unread
    from coord.store.query.reader import TreeReader

REPLAY_CHANGES: Final = 256
"""Changes of history read at a time: about 5 ms, ..."""
REPLAY_BYTES: Final = 1 * MIB
"""... unless their values come to more: then a slice ends behind the revision that has it."""
LONG_REVISION_CHANGES: Final = 512
"""A slice is cut short past this, and a revision that is longer is read in steps."""
LONG_REVISION_BYTES: Final = 2 * MIB
"""The same for the size of its changes."""
PAST_BYTES_KEPT: Final = 32 * MIB
"""Of all slices together, but for the newest read."""
_CHANGE_BYTES: Final = 1 * KIB
"""What a change takes beside its values; an empty slice takes as much."""

_after: Final = attrgetter("after")
_revision: Final = attrgetter("revision")


class Missed(NamedTuple):
    """``changes``: what a stream may have to hear next, up to revision ``end``. ``work``: how many
    changes were read or are to be looked at. ``unread``: the large values that they leave out."""

    changes: list[Change]
    end: int
    work: int
    unread: Unread


class _Slice(NamedTuple):
    """All changes after revision ``after``, up to ``end``."""

    after: int
    end: int
    changes: list[Change]
    paths: set[str]
    """Those that changed and all above them: streams on others hear nothing."""
    size: int
    unread: Unread


class Past:
    """Slices of history read lately.

    Invariant: they are in order and do not overlap.
    """

    def __init__(self, discard: Callable[[list[Change]], None]) -> None:
        """``discard`` is given the changes of each slice that is dropped."""
        self._discard = discard
        self._kept: list[_Slice] = []
        self._size = 0
        self._long: tuple[_Slice, Iterator[Change], TreeReader] | None = None
        """The long revision that is being read. Nothing else is read meanwhile."""

    def after(self, reader: TreeReader, revision: int, path: str) -> Missed:
        """What a stream on ``path`` has missed after ``revision``: a slice at most, and at most one
        is read. Raises CompactedError."""
        if self._long is not None:
            piece, _, source = self._long
            if source is not reader or piece.after < reader.floor:  # The rest cannot be read.
                self._long = None
                self._discard(piece.changes)
        kept, work = self._kept, 0
        while revision < reader.revision:
            at = bisect_right(kept, revision, key=_after)
            if at and revision < kept[at - 1].end:
                piece = kept[at - 1]
            elif work:
                break
            else:
                work = self._read(reader, revision, at) if self._long is None else self._read_long()
                continue
            if path in piece.paths:
                changes = piece.changes[bisect_right(piece.changes, revision, key=_revision) :]
                return Missed(changes, piece.end, work + len(changes), piece.unread)
            revision = piece.end
        return Missed([], revision, work, {})

    def forget(self) -> None:
        """Nobody resumes."""
        self._long = None
        while self._kept:
            self._discard(self._kept.pop().changes)
        self._size = 0

    def _read(self, reader: TreeReader, revision: int, at: int) -> int:
        """Read the slice after ``revision``, which becomes number ``at``: it ends where the next
        one begins. Returns the work as a number of changes, at least 1."""
        wanted = self._kept[at].after if at < len(self._kept) else reader.revision
        # Rows without changes, such as failed writes, take time too.
        end = reader.journal().step_end(revision, wanted)
        work = REPLAY_CHANGES if end < wanted else min(end - revision, REPLAY_CHANGES)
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
                    return LONG_REVISION_CHANGES
                break
            changes.append(change)
            size += _bytes_of(change)
        else:
            if len(changes) >= REPLAY_CHANGES:
                end = changes[-1].revision
        size += _CHANGE_BYTES * (len(changes) + 1)
        self._keep(_Slice(revision, end, changes, _concerned(changes), size, unread), at)
        return max(work, len(changes))

    def _read_long(self) -> int:
        assert self._long is not None
        piece, rest, reader = self._long
        self._long = None  # After an error, ``rest`` would appear to be complete.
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
        return LONG_REVISION_CHANGES

    def _keep(self, piece: _Slice, at: int) -> None:
        """The oldest go first: most streams are past them."""
        self._kept.insert(at, piece)
        self._size += piece.size
        while self._size > PAST_BYTES_KEPT and len(self._kept) > 1:
            dropped = self._kept.pop(int(self._kept[0] is piece))
            self._size -= dropped.size
            self._discard(dropped.changes)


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
