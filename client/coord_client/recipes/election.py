"""Leader election with fencing tokens."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Final

from coord.model.acl import Acl
from coord.model.errors import (
    BadArgumentsError,
    CoordError,
    ForeignPathError,
    NoNodeError,
)
from coord.model.paths import join
from coord.model.recipes import HOLDER, kind_of, refuse_beside_line
from coord_client._api.arguments import check_function
from coord_client._api.client import Client
from coord_client._holds.work import closing_error
from coord_client._network.retry import (
    BACKOFF_MS_MAX,
    STEADY_TERM_MS,
    TEMPORARY_ERRORS,
    failed_term_pause_ms,
)
from coord_client._runtime.log import log, repr_of
from coord_client._runtime.statements import enterable
from coord_client.recipes.hold import Hold
from coord_client.recipes.lock import Holder, Lock
from coord_client.recipes.sequence import claim, is_foreign_contender, wait_foreign_contenders_gone
from coord_client.recipes.supervision import log_if_stopping, supervise

_AT_ONCE_MS: Final = 100


class LeaderElection(Lock):
    """Elects one leader: ``async with LeaderElection(client, path, "web-1") as leadership``.

    Entering waits until this candidate is elected, and leaving resigns. Leadership survives
    reconnects, server failures and Raft leader changes. It is lost when the session ends or, by the
    local clock, may have expired, and when someone deletes or overwrites the ``holder`` znode.

    A loss does not cancel the ``async with`` block. Use :meth:`run_forever` for that.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param identity: The name by which others see this process.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    """

    KIND = _RECIPE = "election"
    _SUBJECT = "the leadership of"

    def __init__(
        self, client: Client, path: str, identity: str, *, acl: Iterable[Acl] | None = None
    ) -> None:
        if not isinstance(identity, str):
            raise BadArgumentsError(f"identity must be a str, not {type(identity).__name__}")
        super().__init__(client, path, identity.encode(), acl=acl)
        self._leadership: Hold | None = None

    def __repr__(self) -> str:
        return repr_of(self, self._path, identity=self._data.decode())

    @property
    def is_leader(self) -> bool:
        """Whether this object's latest leadership is still held. It sends no request."""
        return self._leadership is not None and self._leadership.is_held

    async def _take(self, *, wait: bool) -> Hold | None:
        leadership = await super()._take(wait=wait)
        if leadership is None:
            return None
        self._leadership = leadership
        log.info("acquired the leadership of %s with token %d", self._path, leadership.token)
        if (telemetry := self._client.telemetry) is not None:
            end_span = telemetry.leadership(self._path, leadership.token)
            leadership.on_end(lambda: end_span(leadership.error_type))
        leadership.on_end(lambda: self._log_resignation(leadership))
        return leadership

    def _log_resignation(self, leadership: Hold) -> None:
        if not leadership.is_lost:
            log.info("resigned the leadership of %s with token %d", self._path, leadership.token)

    @enterable
    async def campaign(self, timeout_s: float | None = None) -> Hold:
        """Wait to be elected; see :meth:`BaseLock.acquire`.

        :param timeout_s: The time limit in seconds. None means no limit.
        """
        return await self.acquire(timeout_s)

    async def leader(self, timeout_s: float | None = None) -> str | None:
        """Return the leader's identity, or None if there is no leader."""
        holder = await self.holder(timeout_s)
        return None if holder is None else holder.data.decode()

    async def contenders(  # type: ignore[override]
        self, timeout_s: float | None = None
    ) -> list[str]:
        """Return the identities of the leader and then of the waiting candidates, in order."""
        return [data.decode(errors="replace") for data in await super().contenders(timeout_s)]

    async def run(self, work: Callable[[Hold], Awaitable[object]]) -> None:
        """Wait to be elected, then run ``work`` until it returns.

        If leadership is lost, cancel ``work`` and campaign again. A service should use
        :meth:`run_forever`, which also continues when an outage makes ``work`` return or raise.
        Both methods turn ``is_held`` False before they cancel ``work``.
        """
        check_function("work", work, is_awaited=True)
        async with self._client.work.recipe() as track:
            while True:
                async with self as leadership:
                    leadership.work.is_supervised = True
                    track(leadership.work)
                    await _lead(work, leadership)
                    if leadership.is_held:
                        return
                if self._client.work.is_closing:
                    raise closing_error()

    async def run_forever(self, work: Callable[[Hold], Awaitable[object]]) -> None:
        """Run ``work`` each time this candidate is elected, until cancelled or the client closes.

        ``work`` is cancelled if leadership is lost. If it returns or raises, the candidate resigns
        and campaigns again. An exception is logged, and is followed by a pause that grows
        to 30 seconds while ``work`` keeps failing.

        While the path has contenders of another library, such as kazoo, the candidate waits outside
        the queue. Errors that prevent campaigning and are not temporary are raised, such as
        NoAuthError, or ForeignPathError if the path has any other use.
        """
        check_function("work", work, is_awaited=True)
        candidacy = Candidacy(self._client, self)
        async with self._client.work.recipe() as track:
            while (leadership := await candidacy.next_term()) is not None:
                track(leadership.work)
                leadership.work.is_supervised = True
                async with leadership:
                    with candidacy.term(leadership):
                        try:
                            await _lead(work, leadership)
                        except Exception as error:
                            # Pass the error to the hold here, because term() swallows it.
                            leadership.leave(error)
                            raise
                # Wait for abandoned executor calls, or they could overlap the next term.
                await leadership.work.wait_over()

    async def leaders(self) -> AsyncIterator[Holder | None]:
        """Yield the current leader and then each change; None means that there is no leader.

        A brief leadership may be missed. Raises ForeignPathError if the path has another use.
        """
        await claim(self._client, self._path, self.KIND, self._acl)
        with contextlib.suppress(NoNodeError):
            names = await self._client.children(self._path, timeout_s=math.inf)
            refuse_beside_line(self._path, self.KIND, names)
        with contextlib.closing(self._client.watch(join(self._path, HOLDER))) as stream:
            await stream.wait_established()
            last = await self._holder(math.inf)
            yield last
            async for _ in stream:
                holder = await self._holder(math.inf)
                if holder != last:
                    last = holder
                    yield holder


async def _lead(work: Callable[[Hold], Awaitable[object]], leadership: Hold) -> None:
    with noting_failure(leadership):
        await supervise(work, leadership, partial(log_if_stopping, "the leader's work"))


@contextlib.contextmanager
def noting_failure(leadership: Hold) -> Iterator[None]:
    """If the block raises an Exception, record its type for the leadership's tracing span."""
    try:
        yield
    except Exception as error:
        leadership.error_type = type(error).__name__
        raise


class Candidacy:
    """The retry policy of ``run_forever``, shared with the blocking client."""

    def __init__(self, client: Client, election: LeaderElection) -> None:
        self._client = client
        self._election = election
        self._has_reported_foreign = False
        self._attempts = 0
        """The campaign count that sets the backoff. A long or failed term resets it."""
        self._failures = 0
        """The number of consecutive failed terms. A term that lasts STEADY_TERM_MS resets it."""
        self._pause_s = 0.0
        self._has_returned_at_once = False

    async def next_term(self) -> Hold | None:
        """Campaign until elected. Return None if the client closes.

        If a rejected credential closed the client, raise that error instead.
        """
        is_reported = False
        if self._pause_s and not self._client.is_closing():
            # Sleep in a task of the client, so that closing the client ends the pause.
            pause = self._client.spawn(asyncio.sleep(self._pause_s), "coord-election-pause")
            await asyncio.wait([pause])
        while not self._client.is_closing():
            if self._attempts:
                await self._client.back_off(self._attempts)
            self._attempts += 1
            try:
                leadership = await self._campaign()
            except CoordError as error:
                if self._client.is_closing():
                    break
                if not isinstance(error, TEMPORARY_ERRORS):
                    raise
                if not is_reported:
                    is_reported = True
                    log.warning("%r: campaign failed, retrying: %s", self._election, error)
            else:
                if leadership is not None:
                    self._has_reported_foreign = False
                    leadership.defer_release()
                    leadership.enter_block()
                    return leadership
        if self._client.failure is not None:
            raise self._client.failure
        return None

    async def _campaign(self) -> Hold | None:
        """Campaign, or wait until another library's contenders have left and return None.

        The wait is outside the queue, where this candidate would shut that library's clients out.
        """
        client, path = self._client, self._election._path
        try:
            return await self._election.campaign()
        except ForeignPathError as error:
            if not await is_foreign_contender(client, path, error.child):
                raise
            if not self._has_reported_foreign:
                self._has_reported_foreign = True
                text = "%r: waiting until another library's contenders have left: %r is %s"
                log.warning(text, self._election, error.child, kind_of(error.child) or "one")
        await client.work.wait_in_line(path, partial(wait_foreign_contenders_gone, client, path))
        self._attempts = 1  # A long wait must not lengthen the pause before the takeover.
        return None

    def term(self, leadership: Hold) -> contextlib.ExitStack:
        """Wrap one term of the leader's work, and choose the next pause. Any thread may use this.

        An Exception from the work is swallowed and logged, because it would go unseen if
        it ended a background task.
        """
        # On Python 3.12, a generator would keep the error and its variables in a reference cycle.
        stack, began_ms = contextlib.ExitStack(), self._client.clock_ms()
        stack.push(lambda _kind, error, _trace: self._end_term(leadership, began_ms, error))
        return stack

    def _end_term(self, leadership: Hold, began_ms: int, failure: BaseException | None) -> bool:
        if not isinstance(failure, Exception | None):
            return False
        lasted_ms = self._client.clock_ms() - began_ms
        if failure is None or lasted_ms >= STEADY_TERM_MS:
            self._failures, self._pause_s = 0, 0.0
        if failure is not None or lasted_ms >= BACKOFF_MS_MAX:
            self._attempts = 0
        if failure is not None:
            self._failed(failure, leadership)
        elif lasted_ms < _AT_ONCE_MS and leadership.is_held and not self._has_returned_at_once:
            self._has_returned_at_once = True
            log.warning(
                "%r: the leader's work returned at once, which gives up the leadership; "
                "to stay the leader, keep it running, for example in wait_lost()",
                self._election,
            )
        return True

    def _failed(self, error: Exception, leadership: Hold) -> None:
        self._failures += 1
        self._pause_s = failed_term_pause_ms(self._failures, self._client.spread()) / 1_000
        is_ours = isinstance(error, CoordError)
        # CoordErrors are expected during a close or after a loss of leadership.
        if not (is_ours and (self._client.is_closing() or leadership.is_lost)):
            text = "%r: the leader's work failed, campaigning again in %.1f s: %s"
            reason = str(error) or type(error).__name__
            log.error(text, self._election, self._pause_s, reason, exc_info=not is_ours and error)
