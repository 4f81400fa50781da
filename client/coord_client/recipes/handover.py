"""Plans the handover of a lock or leadership to a named candidate.

A handover deletes the contenders ahead of the successor. The affected waiters, whether HTTP clients
or any version of this client, then rejoin the end of the queue.
"""

from __future__ import annotations

import contextlib
import math

from coord.model.errors import NoAuthError, NoNodeError, TooLargeError
from coord.model.limits import TXN_OPERATIONS_MAX
from coord.model.paths import join, parent_of
from coord.model.recipes import queue_of
from coord.model.requests import Delete, Guard, Operation
from coord_client._api.client import Client


async def plan(client: Client, grant: Guard, own: str, identity: str) -> tuple[Operation, ...]:
    """Plan a transaction that releases ``grant`` and puts ``identity`` first in the queue."""
    parent = parent_of(grant.path)
    operations: list[Operation] = [grant, Delete(grant.path, -1)]
    for name in queue_of(await client.children(parent, timeout_s=math.inf)):
        if len(operations) >= TXN_OPERATIONS_MAX:
            raise TooLargeError(f"too many candidates are ahead of {identity!r} at {parent}")
        path = join(parent, name)
        with contextlib.suppress(NoNodeError, NoAuthError):
            node = await client.get(path, timeout_s=math.inf)
            if path != own and node.data == identity.encode():
                return (*operations, Guard(path, node.stat.mzxid))
        operations.append(Delete(path, -1))
    raise NoNodeError(f"no candidate named {identity!r} is waiting at {parent}")
