"""Access to records while a batch of entries is applied.

Until the batch commits, records written here are in their table's ``fresh`` dictionary. Checksums
are filled in at the commit, so that a record need not be checksummed after each change. Until then,
a record starts with a placeholder, so that its fields have the same offsets as on disk.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final, cast

from coord.store.engine.kv import Table
from coord.store.engine.layers import Layer
from coord.store.tables.schema import verify
from coord.store.tables.write_behind import BehindTable, BehindWriter

Undo = defaultdict[BehindTable, Layer]
"""The data needed to roll back a multi: for each table and key, the value in the table's ``fresh``
dictionary before the multi first wrote that key."""
_UNWRITTEN: Final = b""
"""Marks a key in ``Undo`` that was not in ``fresh``. No real record is empty."""


class Records:
    """Reads and writes one table within the write transaction.

    While ``undo`` is set, ``store`` saves the replaced values there, so that a failed multi can be
    rolled back.
    """

    __slots__ = ("_env", "_fresh", "_table", "undo")

    def __init__(self, txn: BehindWriter, handle: Table) -> None:
        self._table = table = cast("BehindTable", handle)
        self._fresh = table.fresh
        self._env = txn.env
        self.undo: Undo | None = None

    def load(self, key: bytes) -> bytes | None:
        """The record as this transaction sees it, or None. Raises CorruptionError."""
        if key in self._fresh:
            return self._fresh[key]
        table = self._table
        if key in table.committed.records:
            return table.committed.records[key]
        if key in table.flushing.records:
            return table.flushing.records[key]
        record: bytes | None = self._env.engine_get(key, None, table.base)
        if record is None:
            table.found[key] = 0, 0
        else:
            table.found[key] = verify(table.name, key, record), len(key) + len(record)
        return record

    def store(self, key: bytes, record: bytes | None) -> None:
        """Write a record, or delete it if ``record`` is None."""
        fresh = self._fresh
        if self.undo is not None:
            self.undo[self._table].setdefault(key, fresh.get(key, _UNWRITTEN))
        fresh[key] = record


def roll_back(undo: Undo) -> None:
    for table, replaced in undo.items():
        for key, record in replaced.items():
            if record != _UNWRITTEN:
                table.fresh[key] = record
            else:
                del table.fresh[key]
                table.written.forget()
