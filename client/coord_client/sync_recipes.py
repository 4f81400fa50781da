"""Blocking locks, elections and groups, created through ``SyncClient``."""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from types import TracebackType
from typing import Any, Final, Generic, Self, TypeVar

from coord.model.errors import CoordError
from coord.model.requests import Guard
from coord_client.arguments import check_function
from coord_client.background import Background
from coord_client.cancellation import Call, Cancellable
from coord_client.client import Client
from coord_client.operations import OperationCancelledError
from coord_client.recipes import Group, GroupView, Hold, LeaderElection, Lock, Membership
from coord_client.recipes.election import Candidacy
from coord_client.recipes.lock import BaseLock, Holder, Releasable
from coord_client.session import ConnectionState

S = TypeVar("S")


class SyncHold:
    """See coord_client.Hold."""

    def __init__(self, background: Background, inner: Hold) -> None:
        self._background = background
        self._inner = inner
        self.token: Final = inner.token
        self.path: Final = inner.path

    @property
    def is_held(self) -> bool:
        """See Hold.is_held."""
        return self._background.read_or(lambda: self._inner.is_held, False)

    @property
    def remaining_s(self) -> float:
        """See Hold.remaining_s."""
        return self._background.read_or(lambda: self._inner.remaining_s, 0.0)

    def guard(self) -> Guard:
        """See Hold.guard."""
        return self._inner.guard()

    def wait_lost(self, timeout_s: float | None = None, *, margin_s: float = 0.0) -> bool:
        """See Hold.wait_lost. Use keywords: the positional argument differs between the two."""
        return self._background.run_or(self._inner.wait_lost(margin_s, timeout_s=timeout_s), True)

    def hand_over(self, identity: str, timeout_s: float | None = None) -> None:
        """See Hold.hand_over."""
        self._background.run(self._inner.hand_over(identity, timeout_s))

    def release(self, timeout_s: float | None = None) -> None:
        """See Hold.release."""
        self._background.run(self._inner.release(timeout_s))


class SyncBaseLock(Cancellable, Generic[S]):
    """See coord_client.recipes.BaseLock. Threads can share the object."""

    def __init__(
        self,
        background: Background,
        client: Client,
        inner: BaseLock[Any],
        wrap: Callable[[Background, Any], S],
    ) -> None:
        super().__init__(background)
        self._client = client
        self._inner = inner
        self._wrap = wrap

    def acquire(self, timeout_s: float | None = None) -> S:
        """See BaseLock.acquire. Raises OperationCancelledError after :meth:`cancel`."""
        hold = self._wait(lambda: self._inner.acquire(timeout_s), self._give_back)
        return self._wrap(self._background, hold)

    def acquire_nowait(self, timeout_s: float | None = None) -> S | None:
        """See BaseLock.acquire_nowait."""
        hold = self._wait(lambda: self._inner.acquire_nowait(timeout_s), self._give_back)
        return None if hold is None else self._wrap(self._background, hold)

    def contenders(self) -> list[bytes]:
        """See BaseLock.contenders."""
        return self._background.run(self._inner.contenders())

    def _give_back(self, hold: Releasable | None) -> None:
        if hold is not None:
            self._client.clean_up(hold.release())

    def __enter__(self) -> S:
        with self._call() as call:
            return self._wrap(self._background, self._enter(call))

    def _enter(self, call: Call) -> Any:
        owner, inner = threading.current_thread(), self._inner
        return self._background.run(
            call.guard(lambda: inner.enter_block(owner)),
            lambda _: self._client.clean_up(inner.exit_block(owner)),
        )

    def __exit__(self, *_: object) -> None:
        self._background.finish(self._inner.exit_block(threading.current_thread()))


class SyncLock(SyncBaseLock[SyncHold]):
    """See coord_client.Lock."""

    _inner: Lock

    def __init__(self, background: Background, client: Client, inner: Lock) -> None:
        super().__init__(background, client, inner, SyncHold)

    def holder(self) -> Holder | None:
        """See Lock.holder."""
        return self._background.run(self._inner.holder())


class SyncElection(SyncLock):
    """See coord_client.LeaderElection.

    ``work`` runs on the calling thread. A thread cannot be cancelled, so ``work`` must return once
    ``is_held`` is False: ``while not leadership.wait_lost(timeout_s=1): ...``.

    :meth:`cancel` makes ``run`` and ``run_forever`` return. On the leader it sets ``is_held`` to
    False, and the next leader is elected once ``work`` has returned.
    """

    _inner: LeaderElection

    def campaign(self, timeout_s: float | None = None) -> SyncHold:
        """See LeaderElection.campaign."""
        return self.acquire(timeout_s)

    def leader(self) -> str | None:
        """See LeaderElection.leader."""
        return self._background.run(self._inner.leader())

    def contenders(self) -> list[str]:  # type: ignore[override]
        """See LeaderElection.contenders."""
        return self._background.run(self._inner.contenders())

    def leaders(self) -> SyncLeaders:
        """See LeaderElection.leaders."""
        return SyncLeaders(self._background, self._client, self._inner.leaders(), self._calls)

    def run(self, work: Callable[[SyncHold], object]) -> None:
        """See LeaderElection.run. A CoordError raised after the loss counts as cancellation."""
        check_function("work", work)
        with self._call() as call:
            while not call.is_cancelled:
                try:
                    hold = self._enter(call)
                except OperationCancelledError:
                    return
                try:
                    if self._lead(work, self._term(call, hold)):
                        return
                finally:
                    self.__exit__()

    @staticmethod
    def _lead(work: Callable[[SyncHold], object], leadership: SyncHold) -> bool:
        """Whether ``work`` has finished as the leader."""
        try:
            work(leadership)
        except CoordError:
            if leadership.is_held:
                raise
        return leadership.is_held

    def run_forever(self, work: Callable[[SyncHold], object]) -> None:
        """See LeaderElection.run_forever. Returns after :meth:`cancel` or the client's close."""
        check_function("work", work)
        background, candidacy = self._background, Candidacy(self._client, self._inner)
        with self._call() as call, suppress(OperationCancelledError):
            while hold := background.run_or(call.guard(candidacy.next_term), None, self._give_back):
                try:
                    with candidacy.logging_errors():
                        work(self._term(call, hold))
                finally:
                    background.finish(candidacy.resign(hold))

    def _term(self, call: Call, hold: Hold) -> SyncHold:
        self._background.submit(lambda: call.on_cancel(hold.revoke))
        return SyncHold(self._background, hold)


class SyncLeaders(Cancellable):
    """A blocking iterator of an election's leaders. Close it when done (``with`` does).

    It also ends when the client is closed, or if the election is cancelled while it waits.
    """

    def __init__(
        self,
        background: Background,
        client: Client,
        inner: AsyncIterator[Holder | None],
        calls: set[Call],
    ) -> None:
        super().__init__(background)
        self._calls = calls
        self._client = client
        self._inner: AsyncIterator[Holder | None] | None = inner
        self._pending: asyncio.Task[Holder | None] | None = None
        """Outlives a call that times out, because cancelling would end the generator."""

    def next(self, timeout_s: float | None = None) -> Holder | None:
        """Return the next leader. Raises OperationTimeoutError, or StopIteration once closed."""
        try:
            pending = self._wait(lambda: self._fetch(timeout_s))
            self._pending = None
            if pending is not None and not pending.cancelled():
                return pending.result()
        except (OperationCancelledError, StopAsyncIteration):
            pass
        except CoordError:
            self._background.check_process()
            if self._client.state is not ConnectionState.CLOSED or self._client.failure:
                raise
        self.close()
        raise StopIteration

    async def _fetch(self, timeout_s: float | None) -> asyncio.Task[Holder | None] | None:
        if self._inner is None:
            return None
        pending = self._pending or self._client.spawn(_next_of(self._inner), "coord-leaders")
        self._pending = pending
        await asyncio.wait([pending], timeout=None if timeout_s == math.inf else timeout_s)
        if not pending.done():
            raise Client.timed_out("waiting for another leader", timeout_s)
        return pending

    def close(self) -> None:
        """Stop following the election. Does not wait."""
        self._background.submit(self._stop)

    def _stop(self) -> None:
        if self._pending is not None:
            self._pending.cancel()
        # asyncio finalizes an unreferenced generator, which closes its watch.
        self._pending = self._inner = None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Holder | None:
        return self.next()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def _next_of(leaders: AsyncIterator[Holder | None]) -> Holder | None:
    return await anext(leaders)


class SyncGroup:
    """See coord_client.Group."""

    def __init__(self, background: Background, client: Client, inner: Group) -> None:
        self._background = background
        self._client = client
        self._inner = inner

    def join(
        self, name: str, data: bytes = b"", *, wait: bool = False, background: bool = False
    ) -> SyncMembership:
        """See Group.join."""
        membership = self._background.run(
            self._inner.join(name, data, wait=wait, background=background),
            lambda unclaimed: self._client.clean_up(unclaimed.leave()),
        )
        return SyncMembership(self._background, membership)

    def members(self) -> dict[str, bytes]:
        """See Group.members."""
        return self._background.run(self._inner.members())

    def view(self, *, background: bool = False) -> SyncGroupView:
        """See Group.view."""
        return SyncGroupView(self._background, self._inner.view(background=background))


class SyncMembership:
    """See coord_client.recipes.Membership."""

    def __init__(self, background: Background, inner: Membership) -> None:
        self._background = background
        self._inner = inner

    @property
    def is_member(self) -> bool:
        """See Membership.is_member."""
        return self._background.read_or(lambda: self._inner.is_member, False)

    def update(self, data: bytes) -> None:
        """See Membership.update."""
        self._background.run(self._inner.update(data))

    def leave(self, timeout_s: float | None = None) -> None:
        """See Membership.leave."""
        self._background.run(self._inner.leave(timeout_s))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._background.finish(self._inner.__aexit__(kind, error, trace))


class SyncGroupView:
    """See coord_client.recipes.GroupView."""

    def __init__(self, background: Background, inner: GroupView) -> None:
        self._background = background
        self._inner = inner

    @property
    def members(self) -> Mapping[str, bytes]:
        """See GroupView.members; a copy."""
        return self._background.read(lambda: dict(self._inner.members))

    def wait_changed(self) -> Mapping[str, bytes]:
        """See GroupView.wait_changed; a copy."""

        async def wait() -> dict[str, bytes]:
            return dict(await self._inner.wait_changed())

        return self._background.run(wait())

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._background.finish(self._inner.__aexit__(kind, error, trace))
