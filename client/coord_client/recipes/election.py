"""Leader election with fencing tokens."""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator

from coord.model.acl import Acl
from coord.model.errors import (
    ConnectionLostError,
    CoordError,
    LimitError,
    NoNodeError,
    NoSpaceError,
    OperationTimeoutError,
    OverloadedError,
    SessionExpiredError,
)
from coord.model.paths import join
from coord.model.recipes import HOLDER, refuse_beside_line
from coord_client.arguments import check_function
from coord_client.client import Client
from coord_client.log import log
from coord_client.recipes.hold import Hold, release_on_exit
from coord_client.recipes.lock import Holder, Lock
from coord_client.recipes.sequence import claim, first_of
from coord_client.session import ConnectionState

_TEMPORARY = (
    ConnectionLostError,
    LimitError,
    NoNodeError,
    NoSpaceError,
    OperationTimeoutError,
    OverloadedError,
    SessionExpiredError,
)
"""Failures of a campaign that can pass without a change to the program or its permissions."""


class LeaderElection(Lock):
    """Elects one leader: ``async with LeaderElection(client, path, "web-1") as leadership``.

    Entering waits until this candidate is elected, and leaving resigns. Leadership survives
    reconnects, server failures and Raft leader changes. It is lost when the session ends or, by the
    local clock, may have expired.
    """

    KIND = _RECIPE = "election"

    def __init__(
        self, client: Client, path: str, identity: str, *, acl: Iterable[Acl] | None = None
    ) -> None:
        """``identity`` is the name that other clients see. ``acl``: as for :class:`Lock`."""
        super().__init__(client, path, identity.encode(), acl=acl)

    async def _take(self, *, wait: bool) -> Hold | None:
        leadership = await super()._take(wait=wait)
        if leadership is not None and (telemetry := self._client.telemetry) is not None:
            leadership.on_end(telemetry.leadership(self._path, leadership.token))
        return leadership

    async def campaign(self, timeout_s: float | None = None) -> Hold:
        """Wait to be elected; see :meth:`Lock.acquire`."""
        return await self.acquire(timeout_s)

    async def leader(self) -> str | None:
        """Return the leader's identity, or None if there is no leader."""
        holder = await self.holder()
        return None if holder is None else holder.data.decode()

    async def contenders(self) -> list[str]:  # type: ignore[override]
        """Return the identities of the leader and then of the waiting candidates, in order."""
        return [data.decode(errors="replace") for data in await super().contenders()]

    async def run(self, work: Callable[[Hold], Awaitable[None]]) -> None:
        """Wait to be elected, then run ``work`` until it returns.

        If leadership is lost, cancel ``work`` and campaign again. A service should use
        :meth:`run_forever`, which also continues when an outage makes ``work`` return or raise.
        """
        while True:
            async with self as leadership:
                await first_of(work(leadership), leadership.wait_lost())
                if leadership.is_held:
                    return

    async def run_forever(self, work: Callable[[Hold], Awaitable[None]]) -> None:
        """Run ``work`` each time this candidate is elected, until cancelled or the client closes.

        ``work`` is cancelled if leadership is lost. If it returns or raises, the candidate resigns
        and campaigns again after a pause; the exception is logged. Only errors that rule out a
        campaign are raised, such as NoAuthError and ForeignPathError.
        """
        check_function("work", work, is_awaited=True)
        candidacy = Candidacy(self._client, self)
        while (leadership := await candidacy.next_term()) is not None:
            try:
                with candidacy.logging_errors():
                    await first_of(work(leadership), leadership.wait_lost())
            finally:
                await candidacy.resign(leadership)

    async def leaders(self) -> AsyncIterator[Holder | None]:
        """Yield the current leader and then each change; None means that there is no leader.

        Raises ForeignPathError if another library's candidates use the path.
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


class Candidacy:
    """The retry policy of ``run_forever``, shared with the blocking client."""

    def __init__(self, client: Client, election: LeaderElection) -> None:
        self._client = client
        self._election = election
        self._attempts = 0

    async def next_term(self) -> Hold | None:
        """Campaign until elected. Returns None if the client has been closed."""
        is_reported = False
        while not self._is_closed():
            if self._attempts:
                await self._client.back_off(self._attempts)
            self._attempts += 1
            try:
                leadership = await self._election.campaign()
            except CoordError as error:
                if self._is_closed():
                    break
                if not isinstance(error, _TEMPORARY):
                    raise
                if not is_reported:
                    is_reported = True
                    log.warning("%r: campaign failed, retrying: %s", self._election, error)
            else:
                leadership.defer_release()  # The successor waits until the work has stopped.
                return leadership
        if self._client.failure is not None:
            raise self._client.failure
        return None

    @contextlib.contextmanager
    def logging_errors(self) -> Iterator[None]:
        """Log a failure of the leader's work: in a background task, raising it would go unseen."""
        try:
            yield
        except Exception as error:  # noqa: BLE001
            is_ours = isinstance(error, CoordError)
            if not (is_ours and self._is_closed()):
                text = "%r: the leader's work failed, campaigning again: %s"
                log.error(text, self._election, error, exc_info=not is_ours)

    async def resign(self, leadership: Hold) -> None:
        """Release the leadership. During an outage, that continues in the background."""
        await release_on_exit(self._client, leadership.release())

    def _is_closed(self) -> bool:
        return self._client.state is ConnectionState.CLOSED
