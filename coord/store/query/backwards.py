"""Reads the changes of a subtree from the journal, newest first."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from coord.model.limits import JOURNAL_BLOCK_ENTRIES
from coord.store.query.history import JournalReader, pieces_of
from coord.store.tables.journal_rows import ChangeRow, Row, block_of, unpack_changes
from coord.store.tables.znode_record import Node, packed_acl_of


class Earlier(NamedTuple):
    """A past change of one znode, and the journal row that records it."""

    row: Row
    path: str
    previous: int
    """The revision of the path's change before this one, or 0."""
    old_acl: bytes | None
    """The packed ACL before the change; None if this change created the znode."""
    is_delete: bool
    is_ephemeral: bool


def changes_backwards(
    new_journal: Callable[[], JournalReader], root: str, newest: int
) -> Iterator[Earlier | None]:
    """Yield the retained changes whose paths start with ``root``, from revision ``newest`` down.

    The caller may yield to the event loop after any item, and entries may be applied meanwhile.
    An item of None carries no change, and only gives the caller a chance to yield.
    """
    prefix = root.encode()
    while newest > (journal := new_journal()).floor:
        start = block_of(newest) * JOURNAL_BLOCK_ENTRIES
        for row in reversed(list(journal.rows_after(max(start, journal.floor), newest))):
            for number in reversed(range(row.spilled or 1)):
                packed = row.tail
                if row.spilled:
                    yield None
                    if row.revision <= (journal := new_journal()).floor:
                        return
                    packed = journal.record(row, number)
                # A record that does not contain ``root`` need not be decoded.
                if prefix in packed:
                    yield from _matching(row, packed, root)
        newest = start
        yield None


def _matching(row: Row, packed: bytes, root: str) -> Iterator[Earlier | None]:
    pieces = []
    for piece in pieces_of(packed):
        pieces.append(piece)
        yield None
    for piece in reversed(pieces):
        for change in reversed(unpack_changes(piece)):
            yield _earlier(row, change) if change.path.startswith(root) else None


def _earlier(row: Row, change: ChangeRow) -> Earlier:
    old, new = change.old, change.new
    acl = None if old is None else packed_acl_of(old)
    is_ephemeral = bool(Node.of(old or new or b"").owner)
    return Earlier(row, change.path, change.previous, acl, new is None, is_ephemeral)
