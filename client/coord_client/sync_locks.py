"""The blocking read-write lock, semaphore and multi-lock, created through ``SyncClient``."""

from __future__ import annotations

from typing import Final

from coord.model.requests import Guard
from coord_client.background import Background
from coord_client.client import Client
from coord_client.recipes.multi_lock import MultiHold
from coord_client.recipes.shared_locks import ReadWriteLock
from coord_client.sync_recipes import SyncBaseLock, SyncHold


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
