"""Blocking barriers, counters, work queues and partitioners, created through ``SyncClient``."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from types import TracebackType
from typing import Final

from coord.model.errors import CoordError
from coord.model.work_queues import DeadLetter
from coord_client._api.arguments import check_function
from coord_client._api.client import Client
from coord_client._api.defaults import DRAIN_S
from coord_client._api.transaction import Operations
from coord_client._blocking.cancellation import Call, Cancellable
from coord_client._blocking.loop_thread import Background, on_new_thread
from coord_client._blocking.recipes import (
    SyncHold,
    cancelled_if_closed,
    for_this_thread,
    until_stopped,
)
from coord_client._blocking.work_threads import WorkThreads, serve
from coord_client._runtime.log import log, repr_like
from coord_client._runtime.statements import BLOCKING_ONLY
from coord_client._session.session import ConnectionState
from coord_client.recipes import Barrier, DoubleBarrier
from coord_client.recipes.batches import checked_batch
from coord_client.recipes.counter import Counter
from coord_client.recipes.hold import Hold, first_of
from coord_client.recipes.job import Job
from coord_client.recipes.mistakes import call_work
from coord_client.recipes.partitioner import Partition, Partitioner, checked_names
from coord_client.recipes.queue_workers import QueueWorkers
from coord_client.recipes.work_queue import PRIORITY, WorkQueue


class SyncBarrier(Cancellable):
    """A barrier that blocks :meth:`wait` while it is set. It outlives its creator's session."""

    def __init__(self, background: Background, inner: Barrier) -> None:
        super().__init__(background)
        self._inner = inner

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def create(self, timeout_s: float | None = None) -> bool:
        """Set the barrier. Returns False if it was already set."""
        return self._background.run(self._inner.create(timeout_s))

    def remove(self, timeout_s: float | None = None) -> bool:
        """Release all waiters. Returns False if the barrier was not set."""
        return self._background.run(self._inner.remove(timeout_s))

    def wait(self, timeout_s: float | None = None) -> None:
        """Block until the barrier is removed. Returns immediately if it is not set.

        Raises OperationTimeoutError after ``timeout_s`` (None: no limit), or
        OperationCancelledError after :meth:`cancel`.
        """
        self._wait(partial(self._background.waits.run, lambda: self._inner.wait(timeout_s)))


class SyncDoubleBarrier(Cancellable):
    """Admits ``parties`` participants together, and makes each wait until all have left.

    A ``with`` block enters and leaves. Each participant needs an object of its own.
    """

    __aenter__ = BLOCKING_ONLY

    def __init__(self, background: Background, inner: DoubleBarrier) -> None:
        super().__init__(background)
        self._inner = inner

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def enter(self, timeout_s: float | None = None) -> SyncHold:
        """Block until ``parties`` participants are admitted together as a round; return a hold.

        While the hold is valid, the other participants' ``leave`` calls block. Raises
        OperationTimeoutError after ``timeout_s`` (None: no limit), or SessionExpiredError if the
        round has started but this participant has lost its session or its znode.
        """
        return self._enter(lambda: self._inner.enter(timeout_s))

    def _enter(self, enter: Callable[[], Awaitable[Hold]]) -> SyncHold:
        wait = for_this_thread(lambda: self._background.waits.run(enter))
        hold = self._wait(wait, lambda _: self._inner.abort())
        return SyncHold(self._background, hold)

    def leave(self, timeout_s: float | None = None) -> None:
        """Leave, and block until each participant of the round has left or lost its session.

        Raises OperationTimeoutError after ``timeout_s`` (None: no limit); the participant still
        leaves.
        """
        waits, leave = self._background.waits, partial(self._inner.leave, timeout_s)
        try:
            self._wait(lambda: waits.run(leave, lambda: waits.is_refusing))
        finally:
            self._background.submit(self._inner.abort)

    def abort(self) -> None:
        """Leave in the background, without waiting for the others."""
        self._background.read_or(self._inner.abort, None)

    def __enter__(self) -> SyncHold:
        return self._enter(self._inner.__aenter__)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is None:  # Unlike Background.finish, leave() raises if the client is closed.
            self.leave()
        else:
            self._background.finish(self._inner.__aexit__(kind, error, trace))


class SyncCounter:
    """A shared integer that starts at 0. A change that returns was applied exactly once.

    After an error whose ``definite`` is False, the change is applied at most once.
    """

    def __init__(self, background: Background, inner: Counter) -> None:
        self._background = background
        self._inner = inner

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def get(self, timeout_s: float | None = None) -> int:
        """Return the current value."""
        return self._background.run(self._inner.get(timeout_s))

    def add(self, amount: int = 1, *, timeout_s: float | None = None) -> int:
        """Add ``amount``, which may be negative, and return the new value."""
        return self._background.run(self._inner.add(amount, timeout_s=timeout_s))

    def set(self, value: int, *, timeout_s: float | None = None) -> int:
        """Replace the value and return the previous one."""
        return self._background.run(self._inner.set(value, timeout_s=timeout_s))


class SyncJob(SyncHold):
    """A hold on one item. If it is released or lost before :meth:`ack`, the item stays queued.

    ``with job`` acknowledges the item. If the block raises an Exception, the item is delivered
    again after the queue's backoff, or becomes a dead letter after its last attempt.

    A shutdown that interrupts the block returns the item without a backoff. The attempt is not
    counted, unless the job is lost, the cluster is unreachable or this consumer gets the item
    again. The same applies once ``is_held`` or ``wait_lost`` has told the block to stop. Ending the
    block normally then raises GuardError, so call :meth:`ack` first if the work is complete.
    """

    _inner: Job
    __aenter__ = BLOCKING_ONLY

    def __init__(self, background: Background, inner: Job) -> None:
        super().__init__(background, inner)
        self.id: Final = inner.id
        """The id that the item got when it was added to the queue."""
        self.priority: Final = inner.priority
        """The item's priority. A lower number is delivered first."""
        self.data: Final = inner.data
        """The item's content."""
        self.attempt: Final = inner.attempt
        """The number of this delivery attempt, from 1."""

    def ack(self, txn: Operations | None = None, *, timeout_s: float | None = None) -> None:
        """Remove the item from the queue. Raises GuardError if the job was lost.
        A loss mid-call may raise OperationTimeoutError or TransactionError instead.

        ``txn``, an uncommitted transaction, is committed atomically with the removal. After an
        error that is not ``definite``, both may have been committed.
        """
        self._background.run(self._inner.ack(txn, timeout_s=timeout_s))

    def retry(self, delay_s: float = 0.0, *, timeout_s: float | None = None) -> str:
        """Replace the item with a new one that is due in ``delay_s`` seconds, and return its id.

        The new item starts again at its first attempt. Raises GuardError if the job was lost.
        A loss mid-call may raise OperationTimeoutError instead.
        """
        return self._background.run(self._inner.retry(delay_s, timeout_s=timeout_s))

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is None and not self._inner.is_settled:
            # Use run(): finish() would silently skip the ack on a closed client.
            self._background.run(self._inner.__aexit__(kind, error, trace))
        else:
            super().__exit__(kind, error, trace)


class SyncWorkQueue(Cancellable):
    """Delivers each item to one consumer at a time, until it is acknowledged or dead-lettered."""

    def __init__(self, background: Background, client: Client, inner: WorkQueue) -> None:
        super().__init__(background)
        self._client = client
        self._inner = inner

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def put(
        self,
        data: bytes,
        *,
        priority: int = PRIORITY,
        delay_s: float = 0.0,
        timeout_s: float | None = None,
    ) -> str:
        """Add an item that is due in ``delay_s`` seconds, and return its id.

        A lower ``priority`` (0 to 999) is delivered first. After an error that is not ``definite``,
        the item was added at most once.
        """
        put = self._inner.put(data, priority=priority, delay_s=delay_s, timeout_s=timeout_s)
        return self._background.run(put)

    def put_all(
        self,
        items: Iterable[bytes],
        txn: Operations | None = None,
        *,
        priority: int = PRIORITY,
        delay_s: float = 0.0,
        timeout_s: float | None = None,
    ) -> list[str]:
        """Add all items or none, in order and in one commit, and return their ids.

        ``txn``, an uncommitted transaction, is committed atomically with the items, even if there
        are none. A failed guard in it raises GuardError. After an error that is not ``definite``,
        both were committed at most once. :meth:`WorkQueue.put_all` has the limits and other errors.
        """
        values = checked_batch(items, txn)  # Not on the event loop: the iterable may block.
        put = self._inner.put_all(
            values, txn, priority=priority, delay_s=delay_s, timeout_s=timeout_s
        )
        return self._background.run(put)

    def run_forever(
        self,
        handler: Callable[[SyncJob], object],
        concurrency: int = 1,
        *,
        drain_s: float = DRAIN_S,
    ) -> None:
        """Call ``handler(job)`` for each job, until :meth:`cancel` is called or the client closes.

        Up to ``concurrency`` jobs run at once, on reused worker threads. A return acknowledges the
        job. An exception or ``sys.exit`` is logged and counts as an attempt. The call continues
        through outages, and raises the queue's permanent errors, such as NoAuthError and
        ForeignPathError.

        A thread cannot be cancelled, so a long handler must return once ``job.is_held`` is False,
        as it is after a loss, or ``drain_s`` seconds after a cancellation or a shutdown. Its job is
        then returned. This call waits for all handlers, and acknowledges the job of one that
        finishes without seeing a request to stop. To give up for another reason, such as a hold
        of another thread or client, or one that only a pool's thread checks, call
        ``job.release()``. In a leader's or a partition's function, call :meth:`cancel` from another
        thread once ``wait_lost`` returns, because an idle queue checks no hold.
        :meth:`WorkQueue.run_forever` describes the drain, holds around the call, and crashes.
        """
        check_function("handler", handler)
        threads = WorkThreads(self._client, "coord-job")

        def do(job: SyncJob) -> object:
            try:
                return handler(job)
            except SystemExit as error:  # Even with the status 0, the job may be unfinished.
                raise RuntimeError(f"the handler called sys.exit({error.code!r})") from error

        async def handle(job: Job) -> None:
            job.work.place = f"thread {threads.name}"
            job.on_end(job.expect_release)
            await threads.call(do, SyncJob(self._background, job))

        workers = QueueWorkers(self._client, self._inner, handle, concurrency, drain_s)
        with self._call() as call:
            serve(self._background, call, workers.run, threads)

    def get(self, timeout_s: float | None = None) -> SyncJob:
        """Block until an item is available, and return its job: ``with queue.get() as job``.

        Raises OperationTimeoutError after ``timeout_s`` (None: no limit), or
        OperationCancelledError if :meth:`cancel` or a shutdown ends the wait. A call after the
        client has closed raises that error too.
        """
        with self._call() as call, cancelled_if_closed(self._client):
            get = until_stopped(self._client, call, lambda: self._inner.get(timeout_s))
            job = self._background.run(call.guard(get), self._release)
        return SyncJob(self._background, job)

    def get_nowait(self, timeout_s: float | None = None) -> SyncJob | None:
        """Take an item and return its job, or return None if none is available."""
        get = for_this_thread(lambda: self._inner.get_nowait(timeout_s))
        job = self._background.run(get(), self._release)
        return None if job is None else SyncJob(self._background, job)

    def size(self, timeout_s: float | None = None) -> int:
        """Count the queued items, including delayed and claimed ones, but not dead letters."""
        return self._background.run(self._inner.size(timeout_s))

    def dead_letters(
        self, limit: int | None = None, *, timeout_s: float | None = None
    ) -> list[DeadLetter]:
        """Return up to ``limit`` items set aside after their last attempt, oldest first."""
        return self._background.run(self._inner.dead_letters(limit, timeout_s=timeout_s))

    def requeue(self, letter: DeadLetter, *, timeout_s: float | None = None) -> str:
        """Atomically turn a dead letter into a new item, and return its id.

        Raises NoNodeError if the letter has been requeued or discarded already.
        """
        return self._background.run(self._inner.requeue(letter, timeout_s=timeout_s))

    def discard(self, letter: DeadLetter, *, timeout_s: float | None = None) -> None:
        """Delete a dead letter. Raises NoNodeError if it was requeued or discarded already."""
        self._background.run(self._inner.discard(letter, timeout_s=timeout_s))

    def _release(self, job: Job | None) -> None:
        if job is not None:
            job.release_soon()


class SyncPartition(SyncHold):
    """A hold on one partition. ``is_held`` also turns False when the partition must move."""

    def __init__(self, background: Background, inner: Partition) -> None:
        super().__init__(background, inner)
        self.name: Final = inner.name
        """The partition's name."""


class SyncPartitioner:
    """Gives each partition to one member at a time, and rebalances as members join and leave."""

    def __init__(self, background: Background, client: Client, inner: Partitioner) -> None:
        self._background = background
        self._client = client
        self._inner = inner
        self._stopped = asyncio.Event()

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    @property
    def owned(self) -> dict[str, int]:
        """The fencing token of each partition that this member holds, by name."""
        return self._background.read_or(lambda: self._inner.owned, {})

    @property
    def failing(self) -> frozenset[str]:
        """The names of the partitions whose work is failing under :meth:`run_forever`.

        A name is added when its work raises, and stays while the partition is offered to others. It
        is removed when a run returns or has lasted 30 seconds, or within a minute after rebalancing
        has moved the partition.

        Use it for an alert or a metric, and not for a liveness or readiness probe. A brief outage
        of a shared database would fail that probe on all members at once.
        """
        return self._background.read_or(lambda: self._inner.failing, frozenset())

    def set_partitions(self, partitions: Iterable[str]) -> None:
        """Replace the list of partitions that this member can take, before or while it runs.

        Any thread or callback can call this, and it does not wait for the cluster. A removed
        partition is told to stop and then released, and one that stays with this member is not
        interrupted. An invalid list raises BadArgumentsError or TooLargeError and changes nothing.
        An empty list is valid.
        """
        names = checked_names(partitions)  # Not on the event loop: the iterable may block.
        self._background.read_or(lambda: self._inner.set_partitions(names), None)

    def run(self, work: Callable[[SyncPartition], object]) -> None:
        """Join, and call ``work(partition)`` for each partition that this member gets.

        Blocks until :meth:`stop` is called or the client closes. If ``work`` raises
        OperationTimeoutError, ConnectionLostError or OverloadedError, it is restarted. A CoordError
        from ``work`` is ignored once ``is_held`` is False. Any other Exception propagates,
        or is logged if this member is already stopping, as it is after the first such Exception.

        ``work`` runs on one thread per partition. A thread cannot be cancelled, so ``work`` must
        return once ``is_held`` is False: ``while not partition.wait_lost(timeout_s=1): ...``.
        """
        self._run(work, is_forever=False)

    def run_forever(self, work: Callable[[SyncPartition], object]) -> None:
        """Like :meth:`run`, but continue when ``work`` fails.

        If ``work`` returns or raises, its partition is released and started again after a pause,
        while the others go on. An exception is logged, and while ``work`` keeps failing
        the pause grows to 30 seconds. Permanent errors of the partitioner itself, such as
        NoAuthError and ForeignPathError, are raised.

        A partition that has kept failing for ``offer_after_s`` is left to the other members that
        list it, for a time that grows from one minute to eight. The partitioner's ``acl``, if
        given, must grant WRITE for that.
        """
        self._run(work, is_forever=True)

    def _run(self, work: Callable[[SyncPartition], object], *, is_forever: bool) -> None:
        check_function("work", work)
        take_part = self._inner.run_forever if is_forever else self._inner.run

        async def run() -> None:
            task = asyncio.create_task(take_part(partial(self._on_thread, work)))
            try:
                with self._client.work.service(self._stopped.set):
                    await first_of(task, self._stopped.wait())
                self._log_failure(task)
            except asyncio.CancelledError:
                self._log_failure(task)
                raise
            except CoordError:
                if is_forever or self._client.state is not ConnectionState.CLOSED:
                    raise

        serve(self._background, Call(), run)

    def _log_failure(self, task: asyncio.Task[None]) -> None:
        """Log the error with which ``task`` answered its cancellation. No caller receives it."""
        if not task.done() or task.cancelled() or (error := task.exception()) is None:
            return
        is_ours = isinstance(error, CoordError)
        if not is_ours or self._client.state is not ConnectionState.CLOSED:
            log.error("%r failed while stopping: %r", self, error, exc_info=not is_ours and error)

    def stop(self) -> None:
        """Stop this member permanently. ``run`` or ``run_forever`` returns once its work ends."""
        self._background.submit(self._stopped.set)

    async def _on_thread(
        self, work: Callable[[SyncPartition], object], partition: Partition
    ) -> None:
        call = partial(call_work, work, SyncPartition(self._background, partition))
        finished = on_new_thread(call, name := f"coord-partition-{partition.name}")
        partition.work.place = f"thread {name}"
        try:
            await asyncio.shield(finished)
        except asyncio.CancelledError:
            if self._client.state is not ConnectionState.CLOSED:
                with contextlib.suppress(CoordError):
                    await asyncio.shield(finished)
            raise
        finally:
            del finished  # A reference cycle would keep the work's variables in memory.
