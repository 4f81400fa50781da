"""The blocking read-write lock, semaphore and multi-lock, created through ``SyncClient``."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar

from coord.model.requests import Guard
from coord_client.background import Background
from coord_client.client import Client
from coord_client.recipes.lock import BaseLock, Releasable
from coord_client.recipes.multi_lock import MultiHold
from coord_client.recipes.shared_locks import ReadWriteLock
from coord_client.sync_recipes import SyncHold

S = TypeVar("S")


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


class SyncReadWriteLock:
    """See coord_client.ReadWriteLock."""

    def __init__(self, background: Background, client: Client, inner: ReadWriteLock) -> None:
        self.read: Final = SyncBaseLock(background, client, inner.read, SyncHold)
        self.write: Final = SyncBaseLock(background, client, inner.write, SyncHold)


class SyncMultiHold:
    """See coord_client.MultiHold."""

    def __init__(self, background: Background, inner: MultiHold) -> None:
        self._background = background
        self._inner = inner
        self.tokens: Final = inner.tokens

    @property
    def is_held(self) -> bool:
        """See MultiHold.is_held."""
        return self._background.read_or(lambda: self._inner.is_held, False)

    @property
    def remaining_s(self) -> float:
        """See MultiHold.remaining_s."""
        return self._background.read_or(lambda: self._inner.remaining_s, 0.0)

    def guards(self) -> list[Guard]:
        """See MultiHold.guards."""
        return self._inner.guards()

    def wait_lost(self, *, margin_s: float = 0.0, timeout_s: float | None = None) -> bool:
        """See MultiHold.wait_lost."""
        wait = self._inner.wait_lost(margin_s=margin_s, timeout_s=timeout_s)
        return self._background.run_or(wait, True)

    def release(self, timeout_s: float | None = None) -> None:
        """See MultiHold.release."""
        self._background.run(self._inner.release(timeout_s))
