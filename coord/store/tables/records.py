"""Reads and writes one table within the current apply batch.

The batch's changes are in the table's ``fresh`` layer until it commits, then in ``dirty`` until
they are flushed. Records in both layers start with the placeholder ``NO_CRC``. Their offsets thus
match the stored form, and a record that changes often is checksummed once per flush.
"""

from __future__ import annotations

from typing import cast

from coord.store.engine.kv import Table
from coord.store.tables.schema import verify
from coord.store.tables.write_behind import BehindTable, BehindWriter

Undo = dict[tuple[BehindTable, bytes], tuple[bool, "bytes | None"]]
"""By table and key, before the first write: whether ``fresh`` had the key, and its record there."""


class Records:
    """Reads and writes of one table inside one write transaction.

    ``undo``: where to note what each store replaced, for a transaction that may fail.
    """

    __slots__ = ("_clean", "_dirty", "_env", "_fresh", "_table", "undo")

    def __init__(self, txn: BehindWriter, handle: Table) -> None:
        self._table = table = cast("BehindTable", handle)
        self._fresh, self._dirty, self._clean = table.fresh, table.dirty, table.clean
        self._env = txn.env
        self.undo: Undo | None = None

    def load(self, key: bytes) -> bytes | None:
        """The record as this transaction sees it. Raises CorruptionError."""
        record = self._fresh.get(key)
        if record is not None:
            return record
        if key not in self._fresh:
            record = self._dirty.get(key)
            if record is None and key not in self._dirty:
                return self._clean.get(key) or self._folded(key)
        return record

    def _folded(self, key: bytes) -> bytes | None:
        record: bytes | None = self._env.engine_get(key, None, self._table.base)
        if record is not None:
            verify(self._table.name, key, record)
        return record

    def store(self, key: bytes, record: bytes | None) -> None:
        """Replace (None: delete) a record."""
        fresh = self._fresh
        if self.undo is not None:
            self.undo.setdefault((self._table, key), (key in fresh, fresh.get(key)))
        fresh[key] = record


def roll_back(undo: Undo) -> None:
    """Give every record named in ``undo`` the value it had."""
    for (table, key), (was_written, record) in undo.items():
        if was_written:
            table.fresh[key] = record
        else:
            del table.fresh[key]
            table.written.forget()
