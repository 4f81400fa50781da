"""Bugs for the recipes' workloads to find: ``python -m tests.support.recipe_bugs NAME run …``.

Each wraps a public method of the client, so it does not depend on how the recipe is implemented.
The arguments after NAME are those of ``jepsen-lite``.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
from collections.abc import Callable
from typing import Any, NamedTuple
from unittest import mock

from coord_client import Job, Partitioner, ReadWriteLock, Semaphore
from coord_client._session.session import Session
from coord_client.caches import TreeCache
from jepsen_lite import cli


class Bug(NamedTuple):
    """``wrap`` turns the method into a faulty one. ``finding`` must then be reported."""

    rule: str
    workload: str
    finding: str
    owner: type
    method: str
    wrap: Callable[[Any], Any]

    def plant(self):
        """A context in which the client has this bug."""
        faulty = self.wrap(getattr(self.owner, self.method))
        return mock.patch.object(self.owner, self.method, faulty)


def _extra_permit(init):
    return lambda self, client, path, permits: init(self, client, path, permits + 1)


def _writer_shares(init):
    def faulty(self, *arguments):
        init(self, *arguments)
        self.write = self.read

    return faulty


def _ack_keeps_item(ack):
    calls = itertools.count()

    async def faulty(self, txn):
        if next(calls) % 10:
            return await ack(self, txn)
        await txn.commit()
        return await self.release()

    return faulty


def _work_not_awaited(run):
    async def faulty(self, work):
        tasks = []

        async def detached(partition):
            tasks.append(task := asyncio.create_task(work(partition)))
            try:
                await asyncio.wait([task])
            finally:
                asyncio.get_running_loop().call_later(1, task.cancel)

        try:
            await run(self, detached)
        finally:
            await asyncio.gather(*tasks, return_exceptions=True)

    return faulty


def _deletes_not_reported(on_change):
    def faulty(self, callback):
        def filtered(update):
            callback(update._replace(changes=tuple(c for c in update.changes if c.new)))

        return on_change(self, filtered)

    return faulty


def _close_ignored(_closed):
    return lambda _self, _now_ms: None


BUGS = {
    "extra-permit": Bug(
        "a semaphore admits no more holders than it has permits",
        "semaphore", "too-many", Semaphore, "__init__", _extra_permit,
    ),
    "writer-shares-lock": Bug(
        "a writer holds a read-write lock alone",
        "read-write-lock", "too-many", ReadWriteLock, "__init__", _writer_shares,
    ),
    "ack-keeps-item": Bug(
        "an acknowledged item is not delivered again",
        "work-queue", "effect-twice", Job, "ack", _ack_keeps_item,
    ),
    "partition-released-early": Bug(
        "a partition moves only after its work has stopped",
        "partitioner", "too-many", Partitioner, "run", _work_not_awaited,
    ),
    "cache-hides-deletes": Bug(
        "a cache's updates contain every change",
        "tree-cache", "contents", TreeCache, "on_change", _deletes_not_reported,
    ),
    "hold-outlasts-takeover": Bug(
        "a disconnected client gives up its holds within its takeover period",
        "election-takeover", "belief", Session, "closed", _close_ignored,
    ),
}  # fmt: skip

if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] not in BUGS:
        sys.exit(f"{__doc__}\nNAME is one of {', '.join(BUGS)}.")
    with BUGS[sys.argv[1]].plant():
        sys.exit(cli.main(sys.argv[2:]))
