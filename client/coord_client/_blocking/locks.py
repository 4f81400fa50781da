"""The blocking read-write lock and the multi-lock's hold, created through ``SyncClient``."""

from __future__ import annotations

from typing import Final

from coord.model.requests import Guard
from coord_client._api.client import Client
from coord_client._blocking.loop_thread import Background
from coord_client._blocking.recipes import SyncBaseLock, SyncHeld, SyncHold
from coord_client._runtime.log import repr_like
from coord_client.recipes import MultiHold, ReadWriteLock
from coord_client.recipes.mistakes import NEEDS_SIDE, READ_WRITE_ADVICE, Advised


class SyncReadWriteLock(Advised):
    """Admits many readers or one writer, in request order: ``with lock.read as hold``.

    ``read`` and ``write`` are locks that threads can share. Neither is reentrant, and a reader
    cannot upgrade to a writer.
    """

    _ADVICE = READ_WRITE_ADVICE
    __enter__ = __exit__ = __aenter__ = __aexit__ = NEEDS_SIDE

    def __init__(self, background: Background, client: Client, inner: ReadWriteLock) -> None:
        self._inner = inner
        self.read: Final = SyncBaseLock(background, client, inner.read, SyncHold)
        """The readers' shared lock."""
        self.write: Final = SyncBaseLock(background, client, inner.write, SyncHold)
        """The writers' exclusive lock."""

    def __repr__(self) -> str:
        return repr_like(self, self._inner)


class SyncMultiHold(SyncHeld):
    """Ownership of all locks of a multi-lock. The hold is lost if any lock is lost."""

    def __init__(self, background: Background, inner: MultiHold) -> None:
        super().__init__(background, inner)
        self._inner = inner
        self.tokens: Final = inner.tokens
        """The fencing token of each lock path."""

    @property
    def is_held(self) -> bool:
        """Whether every lock is still held and the work has not been told to stop."""
        return self._background.read_or(lambda: self._inner.is_held, False)

    @property
    def remaining_s(self) -> float:
        """Seconds for which ``is_held`` can stay True without another acknowledged heartbeat."""
        return self._background.read_or(lambda: self._inner.remaining_s, 0.0)

    def guards(self) -> list[Guard]:
        """Return a ``txn.add`` condition per lock. Each checks that the lock is still held."""
        return self._inner.guards()

    def wait_lost(self, *, margin_s: float = 0.0, timeout_s: float | None = None) -> bool:
        """Block until a lock is released or lost, or could be lost within ``margin_s`` seconds.

        The wait also ends when the work is told to stop. Returns True, or False if ``timeout_s``
        (None: no limit) passes first.
        """
        wait = self._inner.wait_lost(margin_s=margin_s, timeout_s=timeout_s)
        return self._background.run_or(wait, True)

    def release(self, timeout_s: float | None = None) -> None:
        """Release every lock.

        Raises OperationTimeoutError after ``timeout_s`` (None: the client's default); the release
        continues in the background.
        """
        self._background.run(self._inner.release(timeout_s))
