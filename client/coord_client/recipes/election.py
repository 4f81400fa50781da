"""Leader election with fencing tokens."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

from coord.model.acl import Acl
from coord.model.paths import join
from coord.model.recipes import HOLDER, refuse_beside_line
from coord_client.client import Client
from coord_client.recipes.hold import Hold
from coord_client.recipes.lock import Holder, Lock
from coord_client.recipes.sequence import claim, first_of


class LeaderElection(Lock):
    """Elects one leader: ``async with LeaderElection(client, path, "web-1") as leadership``.

    Entering waits until this candidate is elected, and leaving resigns. Leadership survives
    reconnects, server failures and Raft leader changes. It is lost when the session ends or, by the
    local clock, may have expired.
    """

    KIND = "election"

    def __init__(
        self, client: Client, path: str, identity: str, *, acl: Iterable[Acl] | None = None
    ) -> None:
        """``identity`` is the name that other clients see. ``acl``: as for :class:`Lock`."""
        super().__init__(client, path, identity.encode(), acl=acl)

    async def campaign(self, timeout_s: float | None = None) -> Hold:
        """Wait to be elected; see :meth:`Lock.acquire`."""
        return await self.acquire(timeout_s)

    async def leader(self) -> str | None:
        """Return the leader's identity, or None if there is no leader."""
        holder = await self.holder()
        return None if holder is None else holder.data.decode()

    async def run(self, work: Callable[[Hold], Awaitable[None]]) -> None:
        """Wait to be elected, then run ``work`` until it returns.

        If leadership is lost, cancel ``work`` and campaign again.
        """
        while True:
            async with self as leadership:
                await first_of(work(leadership), leadership.wait_lost())
                if leadership.is_held:
                    return

    async def leaders(self) -> AsyncIterator[Holder | None]:
        """Yield the current leader and then each change; None means that there is no leader.

        Raises ForeignPathError if another library's candidates use the path.
        """
        await claim(self._client, self._path, self.KIND, self._acl)
        refuse_beside_line(self._path, self.KIND, await self._client.children(self._path))
        with contextlib.closing(self._client.watch(join(self._path, HOLDER))) as stream:
            await stream.wait_established()
            last = await self.holder()
            yield last
            async for _ in stream:
                holder = await self.holder()
                if holder != last:
                    last = holder
                    yield holder
