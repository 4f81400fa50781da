"""Copies the committed log while it grows, because servers compact theirs after a snapshot."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from coord.model.errors import CompactedError, CoordError
from jepsen_lite.clusters.watching import harness
from jepsen_lite.history import LogBatch

if TYPE_CHECKING:
    from coord_client import Client
    from jepsen_lite.clusters.cluster import Node
    from jepsen_lite.history_file import Writer

POLL_S: Final = 0.25
ANSWER_WITHIN_S: Final = 30.0
"""The request timeout, which is long because a server may be applying a large command."""
LAG_MAX: Final = 500
"""How many entries may remain uncopied before clients are delayed. The sum of this limit and the
writes in flight must stay below the servers' ``storage.log_entries_kept``."""
WAIT_S_MAX: Final = 10.0
"""The longest wait for the copy to catch up. If a faulty cluster has lost log entries, the copy
may never catch up."""


class LogFollower:
    """Copies entries to the history, each from the first server that returns it."""

    def __init__(self, nodes: Sequence[Node], writer: Writer) -> None:
        self._nodes = nodes
        self._writer = writer
        self._next = 1
        self._compacted: set[str] = set()
        """The servers that are known to have compacted away the entry ``_next``."""
        self._wanted = asyncio.Event()
        self._caught_up = asyncio.Event()

    async def run(self) -> None:
        """Copy until cancelled. Servers are read concurrently, so a dead one blocks no other."""
        async with asyncio.TaskGroup() as group:
            for node in self._nodes:
                group.create_task(self._follow(node))

    async def keep_up(self) -> None:
        """Wait, for at most WAIT_S_MAX, while the copy lags so far that compaction could overtake
        it."""
        if self._is_behind:
            self._caught_up.clear()
            self._wanted.set()
            await _wait(self._caught_up, WAIT_S_MAX)

    @property
    def _is_behind(self) -> bool:
        is_lost = len(self._compacted) == len(self._nodes)
        return not is_lost and self._writer.newest_revision - self._next >= LAG_MAX

    async def _follow(self, node: Node) -> None:
        while True:
            with contextlib.suppress(CoordError, OSError):
                async with harness(node.direct, ANSWER_WITHIN_S) as client:
                    while True:
                        if await self._copy(node, client):
                            await _wait(self._wanted, POLL_S)
                        else:
                            await asyncio.sleep(POLL_S)
            await asyncio.sleep(POLL_S)

    async def _copy(self, node: Node, client: Client) -> bool:
        """Copy the entries that this server has applied. Returns whether it had new ones."""
        start, has_more = self._next, False
        try:
            async for batch in client.admin.log_tail(start):
                has_more = True
                if not (payloads := list(batch.payloads[self._next - batch.first :])):
                    break  # Another reader is ahead.
                self._writer.log(LogBatch(node.name, self._next, batch.term, batch.kind, payloads))
                self._next += len(payloads)
                self._compacted.clear()
                self._release_clients()
        except CompactedError:
            if start == self._next:
                self._compacted.add(node.name)
                self._release_clients()
        return has_more

    def _release_clients(self) -> None:
        if not self._is_behind:
            self._wanted.clear()
            self._caught_up.set()


async def _wait(event: asyncio.Event, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()


async def whole_log(node: Node) -> list[LogBatch]:
    """Return the applied entries in a server's log. Raises CoordError, OSError."""
    async with harness(node.direct, ANSWER_WITHIN_S) as client:
        start = 1
        while True:
            try:
                return [
                    LogBatch(node.name, batch.first, batch.term, batch.kind, list(batch.payloads))
                    async for batch in client.admin.log_tail(start)
                ]
            except CompactedError:
                # Retry from the log's new start. Compaction can happen between any two requests.
                first = int((await client.admin.status())["log_first"])
                if first <= start:
                    raise
                start = first
