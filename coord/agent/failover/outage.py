"""Regain the leadership for a resource that kept running without it."""

from __future__ import annotations

import asyncio
import contextlib
import math
from typing import TYPE_CHECKING, Final

from coord.agent.failover import record
from coord.agent.failover.election import Election, Resource, ResourceError
from coord.model.errors import CoordError, NoNodeError
from coord.model.paths import join
from coord.model.recipes import queue_of
from coord_client._session.values import Created
from coord_client.recipes import Hold, LeaderElection
from coord_client.recipes.hold import first_of

if TYPE_CHECKING:
    from coord_client import Client

_POLL_S: Final = 0.1
_RETRY_S: Final = 1.0


class Tenure:
    """The successive leaderships during one run of a resource. ``hold`` is the latest."""

    def __init__(self, client: Client, election: Election, resource: Resource, hold: Hold) -> None:
        self._client = client
        self._path = election.path
        self._resource = resource
        self._recipe = LeaderElection(client, election.path, election.identity)
        self.tokens: set[int] = set()
        self.was_replaced = False
        """Whether another host may have led meanwhile. Read it after :meth:`regain` returns."""
        self._adopt(hold)

    async def regain(self, own: record.Record) -> None:
        """Wait until ``hold`` is valid again. Raises ResourceError if the resource must stop."""
        self.was_replaced = False
        while self.hold.is_held:
            if self.hold.remaining_s > self._resource.margin_s:
                return
            await asyncio.sleep(_POLL_S)
        await first_of(self._watch_record(), self._be_elected(own))

    async def _watch_record(self) -> None:
        """Raise ResourceError once another host writes the ``active`` znode. A host that is elected
        but has not written that znode may still hand the leadership back."""
        while True:
            with contextlib.suppress(CoordError):
                await self._check_record()
            await asyncio.sleep(2 * _POLL_S)

    async def _check_record(self) -> None:
        found = await record.read(self._client, self._path)
        if found is None:  # Assume that another host has led and resigned.
            self.was_replaced = True
        elif found.token not in self.tokens:
            raise ResourceError(f"{found.identity or 'another host'} has taken over")

    async def _be_elected(self, own: record.Record) -> None:
        while True:
            # Retry after errors. Raising would stop the resource even if no other host runs it.
            with contextlib.suppress(CoordError):
                if not self.hold.is_held and not await self._revive():
                    if not self._resource.outlasts_outage:
                        raise ResourceError(f"the leadership of {self._path} was lost")
                    await self.hold.release()
                    self._adopt(await self._recipe.campaign())
                await self._check_record()
                return await record.write(self._client, self._path, self.hold, own)
            await asyncio.sleep(_RETRY_S)

    async def _revive(self) -> bool:
        """Resume the old leadership if its znode still exists. Return whether it did.

        Sessions do not expire while the cluster has no Raft leader. The znode can therefore survive
        an outage during which the client considered the hold lost. Releasing the hold would move
        the resource needlessly.
        """
        client = self._client
        stat = await client.exists(self.hold.path, timeout_s=math.inf)
        ours = self.hold.token, client.session_id
        if stat is None or (stat.mzxid, stat.ephemeral_owner) != ours:
            return False
        for name in queue_of(await client.children(self._path, timeout_s=math.inf))[:1]:
            with contextlib.suppress(NoNodeError):
                contender = join(self._path, name)
                node = await client.get(contender, timeout_s=math.inf)
                if node.stat.ephemeral_owner == stat.ephemeral_owner:
                    self._adopt(Hold(client, Created(self.hold.path, stat), contender))
                    return True
        return False

    def _adopt(self, hold: Hold) -> None:
        hold.defer_release()
        hold.log_as("")  # Silence the hold: the candidate reports a loss itself.
        self.hold = hold
        self.tokens.add(hold.token)
