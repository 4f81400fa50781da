"""The cache behind a group's view."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator

from coord.model.errors import NoNodeError
from coord_client._api.watches import ChangeFeed
from coord_client.caches.cache import ChildrenCache


class MemberCache(ChildrenCache):
    """Loads a group with one listing instead of a read for each member. The server shares that
    listing between clients, which matters when all members open a view at once."""

    _DELAYS_HOLDS = False  # The view decides from when on a hold waits for it.

    async def _pages(self, feed: ChangeFeed) -> AsyncIterator[list[tuple[str, bytes]]]:
        try:
            listing, stream = await self._client.list_and_watch(
                self.path, recursive=False, timeout_s=math.inf
            )
        except NoNodeError:
            return
        stream.close()
        # The listing was requested after the watch, so its reply follows the earlier events as a
        # sync's would. That saves a round trip.
        await feed.sync(lambda: asyncio.sleep(0, listing.revision))
        yield [(node.path, node.stat.pack() + (node.data or b"")) for node in listing.nodes]
