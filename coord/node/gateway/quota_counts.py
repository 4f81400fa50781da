"""Holds back the creation of a quota's zookeeper_stats znode until its subtree has been counted.

Applying that write needs the size of the subtree, and no other write can be applied meanwhile. So
every server is first asked to count in the background (``coord.store.apply.subtree_counts``).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from coord.model import commands
from coord.model import requests as rq
from coord.model.features import LIMITS_LEVEL
from coord.model.limits import MIB, TICK_MS
from coord.node.gateway.connection import Pause, Phase, Waiting
from coord.store.apply.quotas import STATS_SUFFIX, has_counted
from coord.store.apply.subtree_counts import COUNTS_MAX

if TYPE_CHECKING:
    from coord.node.core.forwarding import Forwarder
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.quota_writes import QuotaWrite
    from coord.node.gateway.time_slices import Turns
    from coord.store.store import MemberStore

SMALL_TREE_BYTES: Final = 1 * MIB
"""Apply counts any subtree of such a tree in a few time slices."""
START_MS_MAX: Final = 1_000
"""If the count has not started by then, its command was lost, and apply counts instead."""


class QuotaCounts:
    """The waiting writes of one gateway."""

    def __init__(self, store: MemberStore, forwarder: Forwarder, turns: Turns) -> None:
        self._store = store
        self._forwarder = forwarder
        self._turns = turns

    def holds(self, conn: Connection, xid: int, write: QuotaWrite) -> bool:
        """Whether the write must wait. If so, it is dispatched again after the count."""
        machine, request = self._store.machine, write.request
        if write.has_waited or machine.feature_level < LIMITS_LEVEL:
            return False
        if machine.data_bytes + self._store.tree.unflushed_bytes <= SMALL_TREE_BYTES:
            return False
        operations = request.operations if type(request) is rq.Multi else (request,)
        created = (it.path for it in operations if type(it) is rq.Create)
        paths = [it for it in created if it.endswith(STATS_SUFFIX) and has_counted(it)][:COUNTS_MAX]
        if not paths:
            return False
        for path in paths:
            self._forwarder.forward(commands.count_subtree(path))
        conn.wait_first(Waiting(xid, write._replace(has_waited=True), 0, 0, 0))
        conn.pause(Pause.ADMISSION)
        self._poll(conn, paths[-1], 0)  # They are counted in order.
        return True

    def _poll(self, conn: Connection, path: str, waited_ms: int) -> None:
        if conn.phase is Phase.CLOSED:
            return
        counts = self._store.machine.counts
        is_lost = path not in counts.by_path and waited_ms >= START_MS_MAX
        if waited_ms and (is_lost or counts.is_complete(path)):
            self._turns.gateway.release(conn, Pause.ADMISSION)
        else:
            again = partial(self._poll, conn, path, waited_ms + TICK_MS)
            self._turns.slices.scheduler.call_later(TICK_MS, again)
