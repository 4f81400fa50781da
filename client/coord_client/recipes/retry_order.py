"""Places the items that keep failing among the other items of a work queue.

Items are delivered in the order of their names, and an item keeps that place for its first retry.
If it kept it for ever, a few failing items could occupy all workers. From its second failure on,
an item therefore goes behind the items of its priority that were due when its backoff ended, and
ahead of later ones.
"""

from __future__ import annotations

import contextlib
import math
from collections import deque
from collections.abc import Iterable, Mapping
from itertools import groupby
from typing import NamedTuple

from coord.model.errors import NoAuthError
from coord.model.types import ReadLevel
from coord.model.work_queues import ITEM
from coord_client._session.values import Node
from coord_client.recipes.deliveries import Claims
from coord_client.recipes.directory import Directory


class Retry(NamedTuple):
    """An item that has lost its place. Retries sort in the order of their delivery."""

    priority: str
    due_ms: int
    name: str


def retries_of(
    failed: Iterable[str], counts: Mapping[str, Node], claims: Claims, suspects: Mapping[str, int]
) -> deque[Retry]:
    """Return the ``failed`` items, and the suspects that have also lost their place, in order.

    A suspect loses its place one attempt later than a failed item, because its first two crashes
    may be another job's. It has no backoff, so the start of its latest attempt stands in for that.
    """
    retries = [Retry(it[:3], claims.backoffs[it], it) for it in failed]
    retries += (Retry(it[:3], counts[it].stat.ctime_ms, it) for it in suspects if suspects[it] >= 3)
    return deque(sorted(retries))


def is_new(name: str, claims: Claims) -> bool:
    """Whether an item has been due since it was added: it has no delay and no backoff."""
    return "-now-" in name and not claims.backoffs.get(name)


class RetryOrder:
    """Merges the retries of one queue with the items that are in their places."""

    def __init__(self, queue: Directory) -> None:
        self._queue = queue
        self._samples: dict[str, tuple[str, float]] = {}
        """For each priority, the name of an item some way into the queue, and when it was added.
        While a retry waits for a backlog, this saves a read for each item before that one."""

    async def merge(self, names: list[str], retries: deque[Retry], claims: Claims) -> list[str]:
        """Return the sorted ``names`` with the retries that go ahead of any of them, and remove
        those from ``retries``."""
        merged: list[str] = []
        for priority, group in groupby(names, lambda it: it[:3]):
            items = list(group)
            while retries and retries[0].priority < priority:
                merged.append(retries.popleft().name)
            if retries and retries[0].priority == priority:
                due_ms = await self._first_due_ms(items, retries[0], claims)
                while retries and retries[0][:2] < (priority, due_ms):
                    merged.append(retries.popleft().name)
            merged += items
        return merged

    async def _first_due_ms(self, names: list[str], retry: Retry, claims: Claims) -> float:
        """When the first of these items became due. If that was no later than for ``retry``, the
        result can be any time for which the same is true."""
        new, due_ms = [], math.inf
        for name in names:
            if is_new(name, claims):
                new.append(name)
            elif item := ITEM.fullmatch(name):
                due_ms = min(due_ms, claims.backoffs.get(name) or int(item["due"]))
        if not new or due_ms <= retry.due_ms:
            return due_ms
        sample, added_ms = self._samples.get(retry.priority, ("", 0))
        if sample not in new:
            sample, added_ms = new[-1], await self._added_ms(new[-1])
            self._samples[retry.priority] = sample, added_ms
        if added_ms > retry.due_ms and sample != new[0]:
            added_ms = await self._added_ms(new[0])
        return min(due_ms, added_ms)

    async def _added_ms(self, name: str) -> float:
        """When an item was added. One that is gone or unreadable counts as old, which lets no retry
        go early."""
        client, path, stat = self._queue.client, self._queue / f"items/{name}", None
        with contextlib.suppress(NoAuthError):
            stat = await client.exists(path, level=ReadLevel.SESSION, timeout_s=math.inf)
        return 0 if stat is None else stat.ctime_ms
