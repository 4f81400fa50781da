"""Several exclusive locks, acquired together without deadlock."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable

from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, MisuseError
from coord.model.requests import Guard
from coord_client._api.arguments import checked_acl, checked_path
from coord_client._api.client import Client
from coord_client._runtime.log import repr_of
from coord_client.recipes.hold import Held, Hold, first_of
from coord_client.recipes.lock import BaseLock, Lock


class MultiHold(Held):
    """Ownership of all locks of a :class:`MultiLock`. Losing one of them counts as a loss."""

    def __init__(self, holds: dict[str, Hold]) -> None:
        self._holds = tuple(holds.values())
        self._client = self._holds[0]._client
        self.tokens = {path: hold.token for path, hold in holds.items()}
        """The fencing token of each lock path."""

    def __repr__(self) -> str:
        return repr_of(self, list(self._holds))

    @property
    def parts(self) -> tuple[Hold, ...]:
        """Each lock's hold.

        :meta private:
        """
        return self._holds

    @property
    def is_held(self) -> bool:
        """Whether every lock is held and the work may go on."""
        return all(hold.is_held for hold in self._holds)

    @property
    def remaining_s(self) -> float:
        """The smallest ``remaining_s`` of the locks' holds, in seconds."""
        return min(hold.remaining_s for hold in self._holds)

    def guards(self) -> list[Guard]:
        """Return a condition for ``Transaction.add`` for each lock."""
        return [hold.guard() for hold in self._holds]

    async def wait_lost(self, *, margin_s: float = 0.0, timeout_s: float | None = None) -> bool:
        """Wait for the loss of any lock; see Hold.wait_lost.

        :param margin_s: How many seconds before a possible loss to return, to leave time for a
            clean stop.
        :param timeout_s: The time limit in seconds. None means no limit.
        """
        results: list[bool] = []

        async def wait(hold: Hold) -> None:
            results.append(await hold.wait_lost(margin_s=margin_s, timeout_s=timeout_s))

        await first_of(*map(wait, self._holds))
        return any(results)

    async def release(self, timeout_s: float | None = None) -> None:
        """Release every lock; see Hold.release."""
        releases = [hold.release(timeout_s) for hold in self._holds]
        # Shielded, because a release that is cancelled before it starts would keep its lock.
        for error in await asyncio.shield(asyncio.gather(*releases, return_exceptions=True)):
            if error is not None:
                raise error


class _Part(Lock):
    _BEGINS_WORK = False


class MultiLock(BaseLock[MultiHold]):
    """Holds the :class:`Lock` of every path: ``async with MultiLock(client, paths) as hold``.

    The locks are taken in sorted order, so multi-locks cannot deadlock each other unless they are
    nested. A call that fails, times out or is cancelled releases the locks that it had taken.

    :param client: The client whose session is used.
    :param paths: The path of each lock.
    :param data: Describes this contender to other clients, for example by its host name.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    """

    _RECIPE = "multi_lock"

    def __init__(
        self,
        client: Client,
        paths: Iterable[str],
        data: bytes = b"",
        *,
        acl: Iterable[Acl] | None = None,
    ) -> None:
        ordered = [] if isinstance(paths, str) else sorted(set(map(checked_path, paths)))
        if not ordered:
            raise BadArgumentsError("paths must be a non-empty list of lock paths")
        super().__init__(client, ", ".join(ordered))
        acl = checked_acl(acl)
        self._locks = {path: _Part(client, path, data, acl=acl) for path in ordered}

    def __repr__(self) -> str:
        return repr_of(self, list(self._locks))

    async def contenders(self, timeout_s: float | None = None) -> list[bytes]:  # noqa: ARG002
        """Raises MisuseError, because each path has its own queue."""
        raise MisuseError("a multi-lock has several queues: ask the Lock of each path")

    async def _take(self, *, wait: bool) -> MultiHold | None:
        while True:
            holds: dict[str, Hold] = {}
            try:
                for path, lock in self._locks.items():
                    hold = await (lock.acquire() if wait else lock.acquire_nowait(math.inf))
                    if hold is None:
                        return None
                    holds[path] = hold
                # Start over if a lock was lost while waiting for a later one.
                if (result := MultiHold(holds)).is_held:
                    holds = {}
                    return result
            finally:
                for taken in holds.values():
                    self._client.clean_up(taken.release(math.inf))
