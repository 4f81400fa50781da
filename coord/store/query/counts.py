"""Reports the size of the tree from running totals, without scanning it."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple, cast

from coord.model.errors import StorageError
from coord.model.limits import KIB
from coord.store.engine.kv import Table
from coord.store.tables.schema import open_tables
from coord.store.tables.write_behind import BehindTable, WriteBehind

FLUSHED_BYTES_MAX: Final = 256 * KIB
"""Flushing more in one step would delay the event loop."""
EXAMINED_MAX: Final = 4_096
"""Unflushed records of a table. An exact count looks each of them up in the file."""


class TreeCounts(NamedTuple):
    """A tree in numbers. ``data_bytes``: keys and records, all but those of history."""

    nodes: int
    ephemerals: int
    data_bytes: int


def tree_counts(env: WriteBehind) -> TreeCounts:
    """Counts as of the last commit. On a busy server they may be as of the last flush."""
    tables = open_tables(env)
    if env.unflushed_bytes <= FLUSHED_BYTES_MAX:
        with suppress(StorageError):
            env.folded()
    state = env.head
    assert state is not None, "the state machine has initialised the tree"
    return TreeCounts(
        _count(env, tables.nodes), _count(env, tables.ephemerals), state.size - state.history_size
    )


def _count(env: WriteBehind, table: Table) -> int:
    behind = cast("BehindTable", table)
    if len(behind.dirty) > EXAMINED_MAX:
        return env.engine_txn.count(behind.base)
    return env.read().count(table)
