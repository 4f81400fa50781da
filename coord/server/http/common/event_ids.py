"""Ties the ids of server-sent events to the cluster that issued them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.store.tables.tree_metadata import FIRST_HISTORY

if TYPE_CHECKING:
    from coord.node.node import Node


def event_history(node: Node) -> int:
    """The part of an event id that differs after a cluster is restored or recreated.

    A restore draws a random history id, but every bootstrap stores FIRST_HISTORY, so there the
    cluster id stands in for it.
    """
    machine = node.store.machine
    if machine.history_id != FIRST_HISTORY:
        return machine.history_id
    return int.from_bytes(machine.cluster_id[:8], "big")
