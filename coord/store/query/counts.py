"""Reports the size of the tree from running totals, without scanning it."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from coord.model.errors import StorageError
from coord.model.limits import KIB
from coord.store.apply.state_machine import StateMachine
from coord.store.tables.write_behind import WriteBehind

FLUSHED_BYTES_MAX: Final = 256 * KIB
"""Flushing more in one step would delay the event loop."""


class TreeCounts(NamedTuple):
    """A tree in numbers. ``data_bytes``: keys and records, all but those of history."""

    nodes: int
    ephemerals: int
    data_bytes: int


def tree_counts(env: WriteBehind, machine: StateMachine) -> TreeCounts:
    """Counts as of the last commit. While the server is busy, bytes are as of the last flush."""
    if env.unflushed_bytes <= FLUSHED_BYTES_MAX:
        with suppress(StorageError):
            env.folded()
    return TreeCounts(machine.node_count, machine.ephemeral_count, machine.data_bytes)
