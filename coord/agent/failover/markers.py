"""Ephemeral znodes by which a candidate tells the others about itself.

A marker is named ``session-ID-KIND`` and lies beside the queue. It cannot be part of the
candidate's own znode, whose data every coord version reads as the identity and nothing else.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from coord.model.errors import (
    CoordError,
    NodeExistsError,
    NoSpaceError,
    OverloadedError,
    SessionExpiredError,
)
from coord.model.paths import join
from coord.model.znode import CreateMode
from coord_client.recipes import LeaderElection
from coord_client.recipes.sequence import claim, wait_session_end

if TYPE_CHECKING:
    from coord_client import Client

PRIORITY: Final = "priority"
"""This marker holds the candidate's priority in decimal."""
STOPPING: Final = "stopping"
"""Marks a former leader that is still stopping its resource."""
_RETRY_ATTEMPT: Final = 10


def name_of(session_id: int, kind: str) -> str:
    return f"session-{session_id:x}-{kind}"


def has_any(names: Iterable[str], kind: str) -> bool:
    return any(name.startswith("session-") and name.endswith(f"-{kind}") for name in names)


async def publish(client: Client, path: str, kind: str, data: bytes = b"") -> None:
    """Create a marker, and recreate it in each new session, until cancelled. Raises CoordError."""
    znode = None
    try:
        while True:
            with contextlib.suppress(SessionExpiredError, OverloadedError, NoSpaceError):
                # Set the path up as an election first. A marker under it would prevent that.
                await claim(client, path, LeaderElection.KIND)
                session_id = client.session_id
                znode = join(path, name_of(session_id, kind))
                try:
                    await client.create(znode, data, mode=CreateMode.EPHEMERAL, timeout_s=math.inf)
                except NodeExistsError:
                    await client.set(znode, data, timeout_s=math.inf)
                await wait_session_end(client, session_id)
                continue
            await client.back_off(_RETRY_ATTEMPT)
    finally:
        if znode is not None:
            client.clean_up(_delete(client, znode))


async def _delete(client: Client, znode: str) -> None:
    with contextlib.suppress(CoordError):
        await client.returning().delete(znode).commit(math.inf)
