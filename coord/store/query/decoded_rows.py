"""Limits the work that one request for a subtree's history spends on decoding the journal.

A journal *row* holds the changes of one revision, and can be too large to decode in one request.
Partly decoded rows are therefore cached, and the next request continues where the last stopped.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from coord.model import acl as acls
from coord.model.limits import KIB, MIB
from coord.store.query.history import changes_on_demand
from coord.store.tables.znode_record import packed_acl_of

if TYPE_CHECKING:
    from coord.model.acl import Acl
    from coord.store.query.reader import TreeReader
    from coord.store.tables.journal_rows import ChangeRow, Row

KEPT_BYTES_MAX: Final = 64 * MIB
KEPT_ROWS_MAX: Final = 128
KEPT_ROWS_MIN: Final = 4
"""The number of rows that the cache keeps even if their size exceeds KEPT_BYTES_MAX. A request can
need three rows at once, and would never finish if those rows evicted each other."""
FREED_AT_ONCE: Final = 5_000
_CHANGE_BYTES: Final = 200
"""The estimated memory of a decoded change, excluding its old and new znode records."""


class BudgetSpentError(Exception):
    """The request has used up one of its work budgets. A later request can continue the work."""


class DecodedRow:
    """The changes of one row, as far as they have been decoded."""

    def __init__(self, changes: Iterator[ChangeRow]) -> None:
        self.changes: list[ChangeRow] = []
        self.last_acls: dict[str, bytes] = {}
        """The packed ACL that each deleted znode had at its last deletion in this row."""
        self.size = 0
        self.is_complete = False
        self._rest = changes

    def advance(self, budget: int) -> int:
        """Decode changes until ``budget`` is spent or the row ends, and return the amount spent. A
        change costs 1, plus 1 for each KiB of its records."""
        spent = 0
        for change in self._rest:
            self.changes.append(change)
            if change.new is None and change.old is not None:
                self.last_acls[change.path] = packed_acl_of(change.old)
            size = len(change.old or b"") + len(change.new or b"")
            self.size += size + _CHANGE_BYTES
            spent += 1 + size // KIB
            if spent >= budget:
                return spent
        self.is_complete = True
        return spent


def forget_rows(kept: dict[int, DecodedRow]) -> Iterator[None]:
    """Empty the cache of decoded rows in steps. Freeing it at once can block for 50 ms."""
    freed = 0
    for revision in list(kept):
        if freed >= FREED_AT_ONCE:
            freed = 0
            yield
        if revision in kept:
            freed += len(kept.pop(revision).changes)


class BudgetedHistory:
    """Reads the tree and the journal for one request, with a budget for decoding large rows.

    Methods raise BudgetSpentError when the budget runs out. The ``TreeReader`` caches the decoded
    changes for the next request.
    """

    def __init__(self, reader: TreeReader, budget: int) -> None:
        self._reader = reader
        self.journal = reader.journal()
        self._kept: dict[int, DecodedRow] = reader.decoded_rows
        self._left = budget

    def changes(self, row: Row) -> list[ChangeRow]:
        return self._decoded(row).changes

    def acl(self, path: str) -> tuple[tuple[Acl, ...], bytes] | None:
        return self._reader.acl(path)

    def look(self, path: str, after: str, limit: int) -> tuple[list[tuple[str, bytes]], bool]:
        return self._reader.look(path, after, limit)

    def last_acl(self, path: str) -> tuple[Acl, ...] | None:
        packed = self.last_packed_acl(path)
        return None if packed is None else acls.unpack(packed)

    def packed_acl(self, path: str) -> bytes | None:
        return self._reader.packed_acl(path)

    def last_packed_acl(self, path: str) -> bytes | None:
        """A znode's packed ACL, or its last one if it was deleted. If the journal row of the
        delete is large, decoding it counts against the budget."""
        if (packed := self.packed_acl(path)) is not None:
            return packed
        row = self.journal.row_at(self._reader.last_revision(path))
        return None if row is None else self._decoded(row).last_acls.get(path)

    def load_last_acl(self, path: str) -> Iterator[None]:
        return self._reader.acl_loader.load(self.last_packed_acl(path) or b"")

    def _decoded(self, row: Row) -> DecodedRow:
        if not row.spilled:
            # A row that is not spilled into separate records has at most eight changes, so decoding
            # it does not count against the budget.
            small = DecodedRow(self.journal.each_change(row))
            small.advance(sys.maxsize)
            return small
        decoded = self._kept.get(row.revision)
        if decoded is None or not decoded.is_complete:
            if self._left <= 0:
                raise BudgetSpentError
            decoded = decoded or DecodedRow(changes_on_demand(self._reader.journal, row))
            # Remove the row from the cache while decoding it. If decoding raises, the row's
            # iterator ends early. If the row stayed cached, the next request would find no more
            # changes and would treat the row as complete.
            self._kept.pop(row.revision, None)
            self._left -= decoded.advance(self._left)
        self._keep(row.revision, decoded)
        if not decoded.is_complete:
            raise BudgetSpentError
        return decoded

    def _keep(self, revision: int, decoded: DecodedRow) -> None:
        kept = self._kept
        was_whole = kept.pop(revision, None) is not None and decoded.is_complete
        kept[revision] = decoded
        size = 0 if was_whole else sum(it.size for it in kept.values())
        while len(kept) > KEPT_ROWS_MAX or (size > KEPT_BYTES_MAX and len(kept) > KEPT_ROWS_MIN):
            size -= kept.pop(next(iter(kept))).size
