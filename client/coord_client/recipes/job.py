"""The hold on one item of a work queue, and the ways in which it ends."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Sequence
from enum import IntEnum, auto
from functools import partial
from types import TracebackType
from typing import Final

from coord.model import requests as rq
from coord.model.errors import (
    BadArgumentsError,
    CoordError,
    GuardError,
    NoNodeError,
    OperationTimeoutError,
    SessionExpiredError,
    TransactionError,
)
from coord.model.paths import name_of
from coord.model.recipe_steps import Commit, raise_failed_guard
from coord.model.work_queues import (
    add_items,
    id_of,
    retry,
)
from coord_client._api.transaction import Operations
from coord_client._holds.work import is_shutdown
from coord_client._runtime.loops import check_loop
from coord_client._runtime.statements import ASYNC_ONLY
from coord_client._session.values import Created, Node
from coord_client.recipes.deliveries import Deliveries, Delivery
from coord_client.recipes.directory import Directory
from coord_client.recipes.hold import Hold, release_on_exit
from coord_client.recipes.job_search import cluster_time_ms

DELAY_S_MAX: Final = 10**9
_SIGNAL_S: Final = 0.1


def check_delay(delay_s: object, name: str = "delay_s") -> None:
    """Raise BadArgumentsError unless ``delay_s`` is a valid delay."""
    if not isinstance(delay_s, int | float) or not 0 <= delay_s <= DELAY_S_MAX:
        raise BadArgumentsError(f"{name} must be between 0 and {DELAY_S_MAX}, not {delay_s!r}")


async def enqueue(
    queue: Directory,
    values: Sequence[bytes],
    priority: int,
    delay_s: float,
    commit: Commit | None = None,
) -> list[str]:
    """Add items in one transaction, and return their ids."""
    return await add_items(
        queue.steps(), values, priority, await _due_ms(queue, delay_s), (), commit
    )


async def _due_ms(queue: Directory, delay_s: float) -> int | None:
    return await cluster_time_ms(queue) + math.ceil(delay_s * 1_000) if delay_s else None


class _Ending(IntEnum):
    """How a job has ended. If several apply, the last one decides."""

    RELEASED = auto()
    FAILED = auto()
    INTERRUPTED = auto()
    """The work was stopped for a reason that is not the item's, so the attempt does not count."""
    EXITED = auto()
    """The handler has ended its process, which counts although a shutdown follows."""
    REMOVED = auto()


class Job(Hold):
    """A hold on one item. If it is released or lost before :meth:`ack`, the item stays queued.

    ``async with job`` acknowledges the item, and waits through an outage while the job is held.
    If the block raises an Exception, the item is delivered again after the queue's backoff, or
    becomes a dead letter after its last attempt.

    A shutdown returns the item at once, and does not count as an attempt except as stated below.

    The item is returned without a backoff if the block ends after ``is_held`` or ``wait_lost`` has
    reported a request to stop. That attempt is not counted unless the job is lost, the cluster is
    unreachable or this consumer gets the item again. If such a block ends without an exception,
    GuardError is raised.

    Call :meth:`ack` in the block if the work is complete although it was told to stop.
    """

    __enter__ = ASYNC_ONLY
    _delays_close = True

    def __init__(
        self, queue: Directory, claim: Created, item: Node, delivery: Delivery | None = None
    ) -> None:
        super().__init__(queue.client, claim, claim.path)
        self._queue = queue
        self._claim = claim
        self._item = item
        self._claimed_at_ms = queue.client.clock_ms()
        self._ending = _Ending.RELEASED
        self.work.give_up = lambda: release_on_exit(self._client, self._decline())
        self.has_tried_ack = False
        """Whether :meth:`ack` or :meth:`retry` has been called.

        :meta private:
        """
        self._ack_limit: asyncio.Timeout | None = None
        """The time limit of the block's own ack, while that ack is waiting."""
        self._delivery = delivery or Delivery(Deliveries(queue, None, 0), name_of(claim.path))
        self.attempt: Final = self._delivery.attempt
        """The number of this attempt, from 1. :class:`Job` says which attempts are not counted."""
        self.id: Final = id_of(name_of(item.path), item.stat)
        """The item's id, as :meth:`WorkQueue.put` returns it. A redelivered item keeps its id. No
        other item of the queue ever gets it, even after a restore or the queue's deletion."""
        self.priority: Final = int(self.id[:3])
        """The item's priority. A lower number is delivered first."""
        self.data: Final = item.data
        """The item's content."""

    async def ack(self, txn: Operations | None = None, *, timeout_s: float | None = None) -> None:
        """Remove the item from the queue. Raises GuardError if the job was already lost.

        ``txn``, an uncommitted transaction, is committed atomically with the removal. After an
        error that is not ``definite``, both may have been committed.
        """
        sender = self._queue.client.returning()
        txn = sender if txn is None else txn
        txn.was_tried = True  # Do not warn of an uncommitted transaction if the job is lost.
        async with self._settling("ack", timeout_s) as removal:
            for operation in removal:
                txn.add(operation)
            operations = txn.request().operations

            async def send(extra: tuple[rq.Operation, ...]) -> None:
                more = (op._replace(path=sender.full(op.path)) for op in extra)
                try:
                    reply = await sender.send(rq.Multi((*operations, *more)), math.inf)
                except TransactionError as error:
                    raise_failed_guard(error)  # Before ``settle`` makes another request.
                    raise
                txn.committed(reply._replace(body=reply.body[: len(operations)]))

            try:
                await self._delivery.settle(send)
            except TransactionError as error:
                if NoNodeError.code in error.results[len(operations) - len(removal) :]:
                    raise GuardError(f"job {self.id} of {self._queue.path} was deleted") from None
                raise

    async def retry(self, delay_s: float = 0.0, *, timeout_s: float | None = None) -> str:
        """Atomically replace the item with a new one, and return its id.

        The new item starts again at its first attempt, and is no more readable than the old one.
        It can lose readers whose password hashes are hidden, so give all consumers the producer's
        ``acl``. Raises GuardError if the job was already lost.

        :param delay_s: How many seconds pass, by the cluster's clock, before the item can be
            delivered.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        check_delay(delay_s)
        async with self._settling("retry", timeout_s) as removal:
            queue, item = self._queue, name_of(self._item.path)
            add = partial(retry, queue.steps(), item, self.data, await _due_ms(queue, delay_s))
            try:
                return await self._delivery.settle(
                    lambda more: add(queue.on_server(removal + more))
                )
            except NoNodeError:
                raise GuardError(f"job {self.id} of {self._queue.path} was deleted") from None

    @contextlib.asynccontextmanager
    async def _settling(
        self, verb: str, timeout_s: float | None
    ) -> AsyncIterator[tuple[rq.Operation, ...]]:
        """Yield the operations that remove the item. The hold ends whatever their outcome."""
        check_loop(self._loop)
        lost = f"job {self.id} of {self._queue.path} is no longer held"
        self.is_settled = self.has_tried_ack = True
        try:
            if not self.is_valid:
                raise GuardError(lost)
            # Do not warn of a lost hold if a watch reports the removal before the reply arrives.
            self.log_as("")
            async with self._queue.timeout(f"{verb} a job of", timeout_s, definite=False):
                yield self.guard(), rq.Delete(self._item.path, -1), rq.Delete(self.path, -1)
            self._note(_Ending.REMOVED)
            # The item is gone, so the release need not wait for work that outlasts the block.
            self.work.let_go()
        except SessionExpiredError as error:
            if error.definite:
                raise GuardError(lost) from None
            raise
        except CoordError:
            # Count this as a failure. Otherwise a recurring error would be retried without backoff.
            self._note(_Ending.FAILED)
            raise
        except asyncio.CancelledError:
            self._note(_Ending.INTERRUPTED)  # A request that has not been sent is withdrawn.
            raise
        finally:
            self._end()
            self._queue.client.clean_up(self.release(), delays_close=True)

    async def release(self, timeout_s: float | None = None) -> None:
        """Release the job. The item keeps its position; see :meth:`Hold.release`."""
        check_loop(self._loop)
        self.is_settled = True
        if self.work.has_seen_stop and self._ending is _Ending.RELEASED:
            self._note(_Ending.INTERRUPTED)
        await super().release(timeout_s)

    def note_exit(self, error: SystemExit) -> None:
        """Count the attempt if its handler fails with ``sys.exit``, although a shutdown follows.
        Otherwise an item that ends each of its consumers would never become a dead letter.

        :meta private:
        """
        if not (is_shutdown(error) or self.is_revoked):
            self._note(_Ending.EXITED)

    def _note(self, ending: _Ending) -> None:
        self._ending = max(self._ending, ending)

    async def _decline(self) -> None:
        self._note(_Ending.INTERRUPTED)
        await self.release()

    async def _release(self) -> None:
        if self._ending is _Ending.REMOVED:
            return
        is_same_session = self._client.session_id == self._session_id
        if self._ending is _Ending.INTERRUPTED and is_same_session:
            with contextlib.suppress(CoordError):
                # A recipe stops its handler for a reason that is never the item's own.
                if self.work.is_supervised:
                    await self._delivery.take_back(self._claim)
                else:
                    await self._delivery.interrupt(self._claim)
        elif self._ending <= _Ending.FAILED and is_same_session:
            # Estimate the cluster's time from the claim's ctime, to save a request.
            now_ms = self._claim.stat.ctime_ms + self._client.clock_ms() - self._claimed_at_ms
            with contextlib.suppress(CoordError):
                release = (self.guard(), rq.Delete(self.path, -1))
                if self._ending is _Ending.FAILED:
                    await self._delivery.fail(self._item, now_ms, release)
                else:
                    await self._delivery.put_back(release)
                return
        await super()._release()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is None:
            await self._complete()
        else:
            work = self.work
            is_exit = kind is SystemExit and self._client.work.is_stopping
            is_stopped = work.has_seen_stop or (work.is_supervised and self.is_revoked)
            if is_exit or is_stopped or work.is_draining or is_shutdown(error):
                self._note(_Ending.INTERRUPTED)
            elif issubclass(kind, Exception):
                self._note(_Ending.FAILED)
            try:
                await self._wait_signal()
            finally:
                await super().__aexit__(kind, error, trace)

    async def _wait_signal(self) -> None:
        """Wait briefly for a shutdown signal, so that a failure caused by it is not counted.

        systemd and terminals signal all processes of a program. A job can therefore fail because
        its subprocess has died, just before the program handles its own signal.
        """
        try:
            is_open = self._ending < _Ending.INTERRUPTED and not self.is_settled
            if is_open and self._delivery.is_limited:
                await asyncio.sleep(_SIGNAL_S)
        except asyncio.CancelledError:
            # Treat the cancellation as a signal only if the job runs on a thread. A job's task may
            # also be cancelled because of the job's own failure.
            if self.work.thread is not None:
                self._note(_Ending.INTERRUPTED)
            raise
        finally:
            if self._client.work.has_signal():
                self._note(_Ending.INTERRUPTED)

    async def _complete(self) -> None:
        if self.is_settled:
            return
        if has_stopped_early := self.work.has_seen_stop:
            self.revoke()
        self.leave(None)
        if has_stopped_early:
            await release_on_exit(self._client, self.release())
            raise GuardError(f"job {self.id} of {self._queue.path} was told to stop and returned")
        try:
            # If the job is lost during an outage, its guard ends the wait.
            async with asyncio.timeout(None) as self._ack_limit:
                if self.is_revoked or self.work.is_draining:
                    self.limit_ack()
                await self.ack(timeout_s=math.inf)
        except OperationTimeoutError:
            raise
        except TimeoutError:
            text = f"ack a job of {self._queue.path}: timed out after a request to stop"
            raise OperationTimeoutError(text, definite=False) from None
        finally:
            self._ack_limit = None

    def limit_ack(self) -> None:
        """Give the block's own ack, if it is waiting, the time of one more request.

        :meta private:
        """
        limit_s = self._client.limit_s(None)
        if self._ack_limit and self._ack_limit.when() is None and limit_s is not None:
            self._ack_limit.reschedule(self._loop.time() + limit_s)

    def tell_to_stop(self) -> None:
        """Also limit the wait for the ack.

        :meta private:
        """
        super().tell_to_stop()
        self.limit_ack()
