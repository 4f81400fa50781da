"""Blocking locks, elections and groups, created through ``SyncClient``."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Any, Final, Generic, Self, TypeVar

from coord.model.errors import CoordError
from coord.model.requests import Guard
from coord_client.arguments import check_function
from coord_client.background import Background
from coord_client.client import Client
from coord_client.recipes import Group, GroupView, Hold, LeaderElection, Lock, Membership
from coord_client.recipes.election import Candidacy
from coord_client.recipes.lock import BaseLock, Holder, Releasable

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


class SyncBaseLock(Generic[S]):
    """See coord_client.recipes.BaseLock. Threads can share the object."""

    def __init__(
        self,
        background: Background,
        client: Client,
        inner: BaseLock[Any],
        wrap: Callable[[Background, Any], S],
    ) -> None:
        self._background = background
        self._client = client
        self._inner = inner
        self._wrap = wrap

    def acquire(self, timeout_s: float | None = None) -> S:
        """See BaseLock.acquire."""
        hold = self._background.run(self._inner.acquire(timeout_s), self._give_back)
        return self._wrap(self._background, hold)

    def acquire_nowait(self, timeout_s: float | None = None) -> S | None:
        """See BaseLock.acquire_nowait."""
        hold = self._background.run(self._inner.acquire_nowait(timeout_s), self._give_back)
        return None if hold is None else self._wrap(self._background, hold)

    def _give_back(self, hold: Releasable | None) -> None:
        if hold is not None:
            self._client.clean_up(hold.release())

    def __enter__(self) -> S:
        owner, inner = threading.current_thread(), self._inner
        hold = self._background.run(
            inner.enter_block(owner), lambda _: self._client.clean_up(inner.exit_block(owner))
        )
        return self._wrap(self._background, hold)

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
    """

    _inner: LeaderElection

    def campaign(self, timeout_s: float | None = None) -> SyncHold:
        """See LeaderElection.campaign."""
        return self.acquire(timeout_s)

    def leader(self) -> str | None:
        """See LeaderElection.leader."""
        return self._background.run(self._inner.leader())

    def run(self, work: Callable[[SyncHold], object]) -> None:
        """See LeaderElection.run. A CoordError raised after the loss counts as cancellation."""
        check_function("work", work)
        while True:
            with self as leadership:
                try:
                    work(leadership)
                except CoordError:
                    if leadership.is_held:
                        raise
                if leadership.is_held:
                    return

    def run_forever(self, work: Callable[[SyncHold], object]) -> None:
        """See LeaderElection.run_forever. Returns when the client is closed."""
        check_function("work", work)
        background, candidacy = self._background, Candidacy(self._client, self._inner)
        while (hold := background.run_or(candidacy.next_term(), None, self._give_back)) is not None:
            try:
                with candidacy.logging_errors():
                    work(SyncHold(background, hold))
            finally:
                background.finish(candidacy.resign(hold))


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
