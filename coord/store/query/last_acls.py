"""Finds the ACL that a deleted znode had last, which decides who may read its history.

The ACL is in the journal *row* of the log entry that deleted the znode. A row holds the result and
the changes of one entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from coord.model import requests
from coord.model.limits import KIB, MIB
from coord.store.query import history
from coord.store.tables.journal_rows import Row, count_changes, search_pattern

STEP_WORK: Final = 2 * MIB
"""The work after which ``TreeReader.find_last_acl`` yields to the event loop. Work is measured in
bytes searched, plus DECODE_WEIGHT for each decoded change. ``LastAcls.search`` counts reading or
decoding a large run of changes as a full STEP_WORK."""
DECODE_WEIGHT: Final = 1 * KIB
KEPT_ROWS_MAX: Final = 64
KEPT_BYTES_MAX: Final = 64 * MIB
"""The size limit of the ``RecentDeletes`` cache. The most recently used row is kept even if it
alone exceeds the limit."""
_ITEM_BYTES: Final = 150
"""The memory overhead of one item in ``LastAcls.found``, excluding the ACL and the path."""


class LastAcls:
    """The last ACLs, in their stored encoding, of the znodes that one log entry deleted.

    Decoding an entry that ends a session with many ephemeral znodes takes about 200 ms. The entry's
    encoded changes are therefore split into *pieces* of about 64 KiB. A search decodes only
    the pieces that contain the requested path. Several searches may be in progress at once.
    """

    def __init__(self, row: Row) -> None:
        self.row = row
        self.size = len(row.tail) + len(row.extra)
        """An estimate of the memory in use."""
        self.found: dict[str, bytes] = {}
        """The ACLs found so far, by path. Use an ACL only after a search for its path has finished,
        because a piece that is not decoded yet may delete the path again."""
        self._pieces: dict[int, list[bytes]] = {}
        """A row's changes are stored in one or more records. This maps a record's number to its
        pieces, once a search needs any of them. A decoded piece is replaced with b""."""
        self._must_decode_all = row.kind == requests.MULTI and requests.CREATE in row.detail
        """Whether a search must decode every piece, even if its path is already in ``found``. A
        transaction that also creates znodes may delete a path twice, and the last delete counts."""

    def search(self, new_journal: Callable[[], history.JournalReader], path: str) -> Iterator[int]:
        """If the entry deleted ``path``, add the znode's ACL to ``found``. Yields the amount of
        work done in each step (see STEP_WORK).

        The server may apply more entries between steps. If this entry is trimmed from history
        meanwhile, the caller must abandon the search.
        """
        pattern = b"" if self._must_decode_all else search_pattern(path.encode())
        for number in range(self.row.spilled or 1):
            if pattern and path in self.found:
                return
            if number not in self._pieces:
                record = new_journal().record(self.row, number)
                if pattern in record:
                    self._pieces[number] = list(history.pieces_of(record))
                    self.size += len(record)
                yield STEP_WORK if len(record) >= history.DECODED_BYTES else len(record)
            pieces = self._pieces.get(number, [])
            for at, piece in enumerate(pieces):
                if piece and pattern in piece:
                    work = self._decode(piece)
                    pieces[at] = b""
                    yield work
                elif piece:
                    yield len(piece)
        self._must_decode_all = False

    def _decode(self, piece: bytes) -> int:
        deleted = history.deleted_acls(piece)
        self.found.update(deleted)
        self.size += sum(_ITEM_BYTES + len(path) + len(acl) for path, acl in deleted) - len(piece)
        if len(piece) >= history.DECODED_BYTES:
            return STEP_WORK
        return DECODE_WEIGHT * count_changes(piece, len(piece))


class RecentDeletes:
    """Caches the ``LastAcls`` of recently searched entries.

    When one entry has deleted many znodes, a request for one of their ACLs is usually followed by
    requests for the others. Requests may also alternate between several such entries.
    """

    def __init__(self) -> None:
        self.kept: dict[int, LastAcls] = {}
        """The cached searches by revision, least recently used first."""

    def search(
        self, new_journal: Callable[[], history.JournalReader], path: str, revision: int
    ) -> Iterator[int]:
        """Run ``LastAcls.search`` for the entry at ``revision``. When the generator ends, the
        result is in ``kept[revision].found``, unless the journal has no row for that revision."""
        deleted = self.kept.get(revision)
        if deleted is None:
            journal = new_journal()
            row = journal.row_at(revision)
            if row is None:
                return
            deleted = LastAcls(row)
            self._keep(deleted)
            yield journal.work
        for work in deleted.search(new_journal, path):
            # Enforce the size limit after each step, since the caller may abandon the search.
            self._keep(deleted)
            yield work
        self._keep(deleted)

    def _keep(self, deleted: LastAcls) -> None:
        kept = self.kept
        kept.pop(deleted.row.revision, None)
        kept[deleted.row.revision] = deleted
        size = sum(it.size for it in kept.values())
        while len(kept) > KEPT_ROWS_MAX or (size > KEPT_BYTES_MAX and len(kept) > 1):
            size -= kept.pop(next(iter(kept))).size
