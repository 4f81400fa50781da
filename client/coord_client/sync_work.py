"""Blocking barriers, counters, work queues and partitioners, created through ``SyncClient``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import Final, Self

from coord.model.errors import CoordError
from coord_client.arguments import check_function
from coord_client.background import Background, on_new_thread
from coord_client.cancellation import Cancellable
from coord_client.client import Client
from coord_client.recipes.barrier import Barrier, DoubleBarrier
from coord_client.recipes.counter import Counter
from coord_client.recipes.deliveries import DeadLetter
from coord_client.recipes.partitioner import Partition, Partitioner
from coord_client.recipes.sequence import first_of
from coord_client.recipes.work_queue import PRIORITY, Job, WorkQueue
from coord_client.session import ConnectionState
from coord_client.sync_recipes import SyncHold
from coord_client.transaction import Operations


class SyncBarrier(Cancellable):
    """See coord_client.Barrier."""

    def __init__(self, background: Background, inner: Barrier) -> None:
        super().__init__(background)
        self._inner = inner

    def create(self, timeout_s: float | None = None) -> bool:
        """See Barrier.create."""
        return self._background.run(self._inner.create(timeout_s))

    def remove(self, timeout_s: float | None = None) -> bool:
        """See Barrier.remove."""
        return self._background.run(self._inner.remove(timeout_s))

    def wait(self, timeout_s: float | None = None) -> None:
        """See Barrier.wait."""
        self._wait(lambda: self._inner.wait(timeout_s))


class SyncDoubleBarrier(Cancellable):
    """See coord_client.DoubleBarrier."""

    def __init__(self, background: Background, inner: DoubleBarrier) -> None:
        super().__init__(background)
        self._inner = inner

    def enter(self, timeout_s: float | None = None) -> SyncHold:
        """See DoubleBarrier.enter."""
        hold = self._wait(lambda: self._inner.enter(timeout_s), lambda _: self._inner.abort())
        return SyncHold(self._background, hold)

    def leave(self, timeout_s: float | None = None) -> None:
        """See DoubleBarrier.leave."""
        self._wait(lambda: self._inner.leave(timeout_s))

    def abort(self) -> None:
        """See DoubleBarrier.abort."""
        self._background.read_or(self._inner.abort, None)

    def __enter__(self) -> SyncHold:
        return self.enter()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is None:  # A closed client must not pass for a finished round.
            self.leave()
        else:
            self._background.finish(self._inner.__aexit__(kind, error, trace))


class SyncCounter:
    """See coord_client.Counter."""

    def __init__(self, background: Background, inner: Counter) -> None:
        self._background = background
        self._inner = inner

    def get(self, timeout_s: float | None = None) -> int:
        """See Counter.get."""
        return self._background.run(self._inner.get(timeout_s))

    def add(self, amount: int = 1, *, timeout_s: float | None = None) -> int:
        """See Counter.add."""
        return self._background.run(self._inner.add(amount, timeout_s=timeout_s))

    def set(self, value: int, *, timeout_s: float | None = None) -> int:
        """See Counter.set."""
        return self._background.run(self._inner.set(value, timeout_s=timeout_s))


class SyncJob(SyncHold):
    """See coord_client.Job."""

    _inner: Job

    def __init__(self, background: Background, inner: Job) -> None:
        super().__init__(background, inner)
        self.id: Final = inner.id
        self.priority: Final = inner.priority
        self.data: Final = inner.data
        self.attempt: Final = inner.attempt

    def ack(self, txn: Operations | None = None, *, timeout_s: float | None = None) -> None:
        """See Job.ack."""
        self._background.run(self._inner.ack(txn, timeout_s=timeout_s))

    def retry(self, delay_s: float = 0.0, *, timeout_s: float | None = None) -> str:
        """See Job.retry."""
        return self._background.run(self._inner.retry(delay_s, timeout_s=timeout_s))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        # A closed client must not pass for an acknowledgement.
        run = self._background.run if kind is None else self._background.finish
        run(self._inner.__aexit__(kind, error, trace))


class SyncWorkQueue(Cancellable):
    """See coord_client.WorkQueue."""

    def __init__(self, background: Background, client: Client, inner: WorkQueue) -> None:
        super().__init__(background)
        self._client = client
        self._inner = inner

    def put(
        self,
        data: bytes,
        *,
        priority: int = PRIORITY,
        delay_s: float = 0.0,
        timeout_s: float | None = None,
    ) -> str:
        """See WorkQueue.put."""
        put = self._inner.put(data, priority=priority, delay_s=delay_s, timeout_s=timeout_s)
        return self._background.run(put)

    def get(self, timeout_s: float | None = None) -> SyncJob:
        """See WorkQueue.get."""
        job = self._wait(lambda: self._inner.get(timeout_s), self._release)
        return SyncJob(self._background, job)

    def get_nowait(self, timeout_s: float | None = None) -> SyncJob | None:
        """See WorkQueue.get_nowait."""
        job = self._background.run(self._inner.get_nowait(timeout_s), self._release)
        return None if job is None else SyncJob(self._background, job)

    def size(self, timeout_s: float | None = None) -> int:
        """See WorkQueue.size."""
        return self._background.run(self._inner.size(timeout_s))

    def dead_letters(
        self, limit: int | None = None, *, timeout_s: float | None = None
    ) -> list[DeadLetter]:
        """See WorkQueue.dead_letters."""
        return self._background.run(self._inner.dead_letters(limit, timeout_s=timeout_s))

    def requeue(self, letter: DeadLetter, *, timeout_s: float | None = None) -> str:
        """See WorkQueue.requeue."""
        return self._background.run(self._inner.requeue(letter, timeout_s=timeout_s))

    def discard(self, letter: DeadLetter, *, timeout_s: float | None = None) -> None:
        """See WorkQueue.discard."""
        self._background.run(self._inner.discard(letter, timeout_s=timeout_s))

    def _release(self, job: Job | None) -> None:
        if job is not None:
            self._client.clean_up(job.release())


class SyncPartition(SyncHold):
    """See coord_client.Partition. It also counts as lost once it has been reassigned."""

    def __init__(self, background: Background, inner: Partition) -> None:
        super().__init__(background, inner)
        self.name: Final = inner.name


class SyncPartitioner:
    """See coord_client.Partitioner."""

    def __init__(self, background: Background, client: Client, inner: Partitioner) -> None:
        self._background = background
        self._client = client
        self._inner = inner
        self._stopped = asyncio.Event()

    @property
    def owned(self) -> dict[str, int]:
        """See Partitioner.owned."""
        return self._background.read_or(lambda: self._inner.owned, {})

    def run(self, work: Callable[[SyncPartition], object]) -> None:
        """See Partitioner.run. Returns after :meth:`stop`, or when the client is closed.

        ``work`` runs on one thread per partition. A thread cannot be cancelled, so it must return
        once ``is_held`` is False: ``while not partition.wait_lost(timeout_s=1): ...``.
        """
        check_function("work", work)
        started: list[asyncio.Task[None]] = []

        async def run() -> None:
            running = self._inner.run(partial(self._on_thread, work))
            started.append(asyncio.create_task(running))
            try:
                await first_of(started[0], self._stopped.wait())
            except CoordError:
                if self._client.state is not ConnectionState.CLOSED:
                    raise

        try:
            self._background.run_or(run(), None)
        finally:
            if started:  # After Ctrl-C, the threads must finish before the session is closed.
                self._background.run_or(asyncio.wait(started), None)

    def stop(self) -> None:
        """Make :meth:`run` return once its threads have finished. This is permanent."""
        self._background.submit(self._stopped.set)

    async def _on_thread(
        self, work: Callable[[SyncPartition], object], partition: Partition
    ) -> None:
        call = partial(work, SyncPartition(self._background, partition))
        finished = on_new_thread(call, f"coord-partition-{partition.name}")
        try:
            await asyncio.shield(finished)
        except asyncio.CancelledError:
            partition.revoke()
            if self._client.state is not ConnectionState.CLOSED:
                await asyncio.shield(finished)
            raise
