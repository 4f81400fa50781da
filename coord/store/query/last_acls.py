"""Finds the ACL that a deleted znode had last, which decides who may read its history."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from coord.model import requests
from coord.store.query import history
from coord.store.tables.journal_rows import Row, search_pattern


class LastAcls:
    """The packed ACLs of the znodes that one entry deleted.

    Decoding the end of a large session takes about 200 ms, so only the pieces that mention a
    requested path are decoded. Several searches may be in progress at once.
    """

    def __init__(self, row: Row) -> None:
        self.row = row
        self.found: dict[str, bytes] = {}
        """An item is final after a search for its path."""
        self._pieces: dict[int, list[bytes]] = {}
        """The undecoded pieces of the records that had a match, by record number."""
        self._must_decode_all = row.kind == requests.MULTI and requests.CREATE in row.detail
        """A transaction that also creates znodes may delete a path twice."""

    def search(self, new_journal: Callable[[], history.JournalReader], path: str) -> Iterator[None]:
        """Add the path to ``found`` if the entry deleted it. Commits may happen during the pauses,
        but the caller must not continue after the row has been trimmed."""
        pattern = b"" if self._must_decode_all else search_pattern(path.encode())
        for number in range(self.row.spilled or 1):
            if pattern and path in self.found:
                return
            if number not in self._pieces:
                record = new_journal().record(self.row, number)
                if pattern in record:
                    self._pieces[number] = list(history.pieces_of(record))
                if len(record) >= history.DECODED_BYTES:
                    yield
            pieces = self._pieces.get(number, [])
            for at in range(len(pieces)):
                piece = pieces[at]
                if piece and pattern in piece:
                    self.found.update(history.deleted_acls(piece))
                    pieces[at] = b""
                    if len(piece) >= history.DECODED_BYTES:
                        yield
        self._must_decode_all = False
