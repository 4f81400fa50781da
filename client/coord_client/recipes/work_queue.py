"""A work queue with priorities, delays and redelivery.

An item is a persistent znode in ``items``, named so that the items to deliver first sort first.
A consumer can therefore stop listing once it has claimed one. The claim is an ephemeral znode of
the same name in ``claims``. ``job_search.py`` finds and claims items, and ``deliveries.py``
describes how failures are recorded. ``retry_order.py`` and ``suspects.py`` keep failing items from
harming the others.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Final

from coord.model.acl import Acl
from coord.model.errors import (
    NoNodeError,
    SessionExpiredError,
    TooLargeError,
)
from coord.model.work_queues import (
    FEW_ITEMS,
    ITEM,
    WORK_QUEUE,
    DeadLetter,
    requeue,
)
from coord_client._api.arguments import check_function, checked_data
from coord_client._api.client import Client
from coord_client._api.defaults import BACKOFF_S, DRAIN_S
from coord_client._api.transaction import Operations
from coord_client._holds.cache_waits import naming_copies
from coord_client._runtime.log import repr_of
from coord_client._runtime.statements import enterable, not_enterable
from coord_client._session.session import ConnectionState
from coord_client._session.values import Created, Node
from coord_client.recipes.batches import checked_batch, commit_with, too_large
from coord_client.recipes.deliveries import Deliveries, Delivery
from coord_client.recipes.directory import Directory, checked_int
from coord_client.recipes.job import Job, check_delay, enqueue
from coord_client.recipes.job_search import JobSearch
from coord_client.recipes.queue_workers import QueueWorkers
from coord_client.recipes.supervision import await_work, log_if_stopping, supervise
from coord_client.recipes.suspects import SuspectGate

PRIORITY: Final = 100
PRIORITY_MAX: Final = 999


class WorkQueue:
    """Delivers each item to one consumer at a time, until it is acknowledged or dead-lettered.

    A consumer leaves the items that it may not read to the others, and logs one warning. If it
    meets more than 1,000 of them, it raises NoAuthError.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    :param max_attempts: After how many failed deliveries an item becomes a dead letter. None means
        no limit. Use 3 or more: with 2, one crash or expired session makes all of a worker's jobs
        suspects, which :meth:`run_forever` runs one at a time. Thousands of failed items slow
        :meth:`get` down.
    :param backoff_s: How many seconds a failed job waits. The wait doubles with each failure, up to
        a minute or this value, whichever is longer. A job's first retry keeps its place. Later
        ones go behind the jobs of their priority that were due when the wait ended. With 0, a
        failed job always keeps its place.
    """

    KIND = WORK_QUEUE

    def __init__(
        self,
        client: Client,
        path: str,
        *,
        acl: Iterable[Acl] | None = None,
        max_attempts: int | None = None,
        backoff_s: float = BACKOFF_S,
    ) -> None:
        """Consumers share attempt counts and backoffs, but each applies its own ``max_attempts``
        and ``backoff_s``."""
        if max_attempts is not None:
            checked_int("max_attempts", max_attempts, 1)
        check_delay(backoff_s, "backoff_s")
        self._client = client
        self._dir = Directory(client, path, self.KIND, acl, "items", "claims")
        self._deliveries = Deliveries(self._dir, max_attempts, backoff_s)
        self._search = JobSearch(self._deliveries, self._job_of)

    def __repr__(self) -> str:
        return repr_of(self, self._dir.path)

    async def put(
        self,
        data: bytes,
        *,
        priority: int = PRIORITY,
        delay_s: float = 0.0,
        timeout_s: float | None = None,
    ) -> str:
        """Add an item and return its id.

        If the call is cancelled or its error is not ``definite``, the item is added at most once.

        :param data: The item's content, which the consumer gets as :attr:`Job.data`.
        :param priority: From 0 to 999. A lower number is delivered first.
        :param delay_s: How many seconds pass, by the cluster's clock, before the item can be
            delivered.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        (item,) = await self._put([checked_data(data)], None, priority, delay_s, timeout_s)
        return item

    async def put_all(
        self,
        items: Iterable[bytes],
        txn: Operations | None = None,
        *,
        priority: int = PRIORITY,
        delay_s: float = 0.0,
        timeout_s: float | None = None,
    ) -> list[str]:
        """Add all items or none, in order and in one commit, and return their ids.

        If the call is cancelled or its error is not ``definite``, the items and ``txn`` are
        committed together at most once. Raises TooLargeError unless they fit in one transaction:
        1,000 operations, of which each item is one, and 1 MiB including the paths.

        :param items: The content of each item. If there are none, ``txn`` is still committed.
        :param txn: An uncommitted transaction, which is committed atomically with the items. A
            failed guard in it raises GuardError, and any other failed operation TransactionError.
        :param priority: From 0 to 999, for all items. A lower number is delivered first.
        :param delay_s: How many seconds pass, by the cluster's clock, before the items can be
            delivered.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        values = checked_batch(items, txn)
        try:
            return await self._put(values, txn, priority, delay_s, timeout_s)
        except TooLargeError as error:
            raise too_large(error) from None

    async def _put(
        self,
        values: Sequence[bytes],
        txn: Operations | None,
        priority: int,
        delay_s: float,
        timeout_s: float | None,
    ) -> list[str]:
        priority = checked_int("priority", priority, 0, PRIORITY_MAX)
        check_delay(delay_s)
        if not values and txn is None:
            return []
        commit = None if txn is None else commit_with(self._client, txn)
        step = partial(enqueue, self._dir, values, priority, delay_s, commit=commit)
        async with self._dir.timeout("put to", timeout_s, definite=False):
            return await self._dir.run(step, at_most_once=True)

    async def run_forever(
        self,
        handler: Callable[[Job], Awaitable[object]],
        concurrency: int = 1,
        *,
        drain_s: float = DRAIN_S,
    ) -> None:
        """Run ``handler(job)`` for each job, until cancelled or the client closes.

        A return acknowledges the job, unless the handler has called ``ack``, ``retry`` or
        ``release``. An exception is logged and counts as an attempt, and the loop continues.

        If a job is lost, ``is_held`` turns False and its handler is cancelled. At a shutdown, the
        call claims no more jobs, and does the same to the handlers that outlast ``drain_s``. It
        waits for them, and returns their jobs without using up an attempt. It also returns the job
        of a handler that has seen a request to stop, on its own hold or another.

        A hold is *around* this call if the call begins in its block or function, or in the task or
        thread that acquired it. Its loss alone does not end the call. If a handler finds its
        ``is_held`` False, however, the job is returned and the call ends as at a shutdown, unless
        the handler calls ``ack`` or ``retry``. Acquire the hold again before the next call.

        The handler includes its calls of ``asyncio.to_thread``, and of ``run_in_executor`` with
        None or a plain ThreadPoolExecutor. If only another thread sees the loss, or the hold is not
        around this call, the handler must call ``job.release()`` to give up. If any thread sees a
        hold around the call told to stop, all unacknowledged jobs are returned, because that thread
        may work for any of them.

        A crash of the worker counts as an attempt of all its jobs. A job whose next attempt is its
        third or a later one, or its last, is then a *suspect*. A client runs one suspect at a time
        beside its other jobs, a queue's suspect with the fewest attempts first, so that a job that
        kills its worker does not use up the attempts of the others. A suspect that has run for a
        minute holds up no other.

        During an outage, the acknowledgement waits for as long as the job is held. After a
        shutdown has begun, it waits at most the client's ``request_timeout_s``.

        The call continues through outages and expired sessions. Permanent errors of the queue
        itself, such as NoAuthError and ForeignPathError, stop the handlers and are raised.

        :param handler: An ``async def`` function that does one job.
        :param concurrency: How many jobs run at once, at most 4,096. A job is claimed only when it
            can start.
        :param drain_s: How many seconds a shutdown lets running jobs continue. The drain ends early
            for a job if a lock inside its handler is told to stop, which closing the client does at
            once, and for all if a hold around this call ends. A handler that checks such a hold
            gets no drain once that hold is told to stop.
        """
        check_function("handler", handler, is_awaited=True)

        async def do(job: Job) -> None:
            try:
                await await_work(handler, job)
            except SystemExit as error:  # It ends the event loop, which then cancels the job.
                job.note_exit(error)
                raise

        async def handle(job: Job) -> None:
            def absorbs(error: BaseException, is_stopping: bool) -> bool:
                is_failure = job.has_tried_ack and not job.work.is_draining
                return log_if_stopping(f"job {job.id}", error, is_stopping and not is_failure)

            if await supervise(do, job, absorbs):
                # The program may have cancelled the handler together with this call.
                job.work.has_seen_stop |= job.work.is_draining

        await QueueWorkers(self._client, self, handle, concurrency, drain_s).run()

    @enterable
    async def get(self, timeout_s: float | None = None) -> Job:
        """Wait for an item. Raises OperationTimeoutError after ``timeout_s`` (None: no limit).

        With ``timeout_s=0``, a connected client takes an available item, unless it is still loading
        a cache, configuration or group view.
        """
        is_try = timeout_s == 0 and self._client.state is ConnectionState.CONNECTED
        with naming_copies(f"get from {self._dir.path}", is_brief=is_try):
            if is_try and (job := await self.get_nowait()):
                return job
            async with self._dir.timeout("get from", timeout_s, waits=True):
                await self._client.admit()
                job = await self._dir.run(self._search.wait_job)
        job.begin_work()
        return job

    @not_enterable(
        "can return None: write `if job := await queue.get_nowait():`, then `async with job:`"
    )
    async def get_nowait(self, timeout_s: float | None = None) -> Job | None:
        """Take an item, or return None if none is available."""
        with naming_copies(f"get from {self._dir.path}"):
            async with self._dir.timeout("get from", timeout_s):
                await self._client.admit()
                found = await self._dir.run(self._search.take)
        if not isinstance(found, Job):
            return None
        found.begin_work()
        return found

    async def claim(self, gate: SuspectGate, *, waits: bool) -> Job | None:
        """Take an item for a ``run_forever``. Unless it ``waits``, return None if there is none.

        :meta private:
        """
        await self._client.admit()
        search = self._search.wait_job if waits else self._search.take
        found = await self._dir.run(partial(search, gate))
        if not isinstance(found, Job):
            return None
        found.begin_work()
        return found

    async def size(self, timeout_s: float | None = None) -> int:
        """Count the queued items, including delayed and claimed ones."""
        async with self._dir.timeout("size of", timeout_s):
            return await self._dir.run(self._size)

    async def dead_letters(
        self, limit: int | None = None, *, timeout_s: float | None = None
    ) -> list[DeadLetter]:
        """Return the items that have used up their attempts, oldest first.

        Letters that this client may not read are left out, and at most ``limit`` of the others are
        returned. A letter is no more readable than its item. If its consumer could not see the
        item's password hashes, it may have fewer readers; give all participants the same ``acl``.
        """
        if limit is not None:
            checked_int("limit", limit, 0)
        async with self._dir.timeout("dead letters of", timeout_s):
            return await self._dir.run(lambda: self._deliveries.dead_letters(limit))

    async def requeue(self, letter: DeadLetter, *, timeout_s: float | None = None) -> str:
        """Atomically turn a dead letter into a new item, and return its id.

        If the letter is less readable than the queue's znode ``dead``, the item is no more readable
        than the letter. Raises NoAuthError if this client cannot copy the letter's readers then,
        and NoNodeError if the letter has been requeued or discarded already.

        :param letter: An item that :meth:`dead_letters` returned.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        self._deliveries.check_letter(letter)
        move = partial(requeue, self._dir.steps(), letter)
        async with self._dir.timeout("requeue to", timeout_s, definite=False):
            if (item := await self._dir.run(move, at_most_once=True)) is None:
                raise NoNodeError(f"dead letter {letter.path} does not exist")
            return item

    async def discard(self, letter: DeadLetter, *, timeout_s: float | None = None) -> None:
        """Delete a dead letter. Raises NoNodeError if it is already gone.

        :param letter: An item that :meth:`dead_letters` returned.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        self._deliveries.check_letter(letter)
        await self._client.delete(letter.path, timeout_s=timeout_s)

    async def _size(self) -> int:
        stat = await self._dir.stat("items")
        if stat is None or not stat.num_children:
            return 0
        if stat.num_children > FEW_ITEMS:
            return stat.num_children
        names = await self._client.children(self._dir / "items", timeout_s=math.inf)
        return sum(1 for name in names if ITEM.fullmatch(name))

    def _job_of(self, claim: Created, item: Node, delivery: Delivery) -> Job:
        job = Job(self._dir, claim, item, delivery)
        if not job.is_held:
            raise SessionExpiredError(f"the claim of {item.path} was lost")
        job.log_as(f"the job {job.id} of {self._dir.path}")
        return job
