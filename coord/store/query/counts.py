"""Reports the size of the tree from running totals, without scanning it."""

from __future__ import annotations

from typing import NamedTuple

from coord.store.apply.state_machine import StateMachine


class TreeCounts(NamedTuple):
    """A tree in numbers. ``data_bytes``: keys and records, all but those of history."""

    nodes: int
    ephemerals: int
    data_bytes: int


def tree_counts(machine: StateMachine) -> TreeCounts:
    """Counts as of the last commit."""
    return TreeCounts(machine.node_count, machine.ephemeral_count, machine.data_bytes)
