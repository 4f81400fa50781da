"""Ask a leader to step down: the request is an ephemeral znode beside the candidates."""

from __future__ import annotations

import asyncio
import contextlib
import math
from typing import TYPE_CHECKING, Final

from coord.model.causes import Cause
from coord.model.errors import (
    CoordError,
    NodeExistsError,
    NoNodeError,
    OperationTimeoutError,
    RequestError,
)
from coord.model.paths import join
from coord.model.recipes import HOLDER, queue_of
from coord.model.znode import CreateMode

if TYPE_CHECKING:
    from coord_client import Client
    from coord_client.recipes import Hold

NAME: Final = "handover"
"""The request znode. It holds the leader's token, a space, and the successor's identity, which may
be empty."""


async def wait_requested(client: Client, path: str, hold: Hold) -> str:
    """Wait for a handover request for ``hold``. Returns the successor, or "" for any."""
    znode = join(path, NAME)
    while True:
        with contextlib.suppress(CoordError), contextlib.closing(client.watch(znode)) as stream:
            await stream.wait_established()
            while True:
                with contextlib.suppress(NoNodeError):
                    node = await client.get(znode, timeout_s=math.inf)
                    token, _, successor = node.data.decode(errors="replace").partition(" ")
                    if token == str(hold.token):
                        return successor
                if await anext(stream, None) is None:
                    break
        await asyncio.sleep(5)


async def release_to(hold: Hold, successor: str) -> None:
    """Pass the leadership to ``successor`` if it is still waiting, otherwise to the next
    candidate."""
    if successor:
        with contextlib.suppress(CoordError):
            await hold.hand_over(successor)
    await hold.release(math.inf)


async def request(
    client: Client, path: str, successor: str = "", wait_s: float | None = None
) -> tuple[str, str]:
    """Ask for a handover and wait for it. Returns the identities of the old and the new leader.

    Raises RequestError, and changes nothing, if there is no leader, no suitable candidate is
    waiting, or another handover is in progress. If ``successor`` already leads, returns at once.
    If there is no new leader after ``wait_s``, withdraws the request and raises
    OperationTimeoutError.
    """
    queue = queue_of(await client.children(path))
    try:
        leader = await client.get(join(path, HOLDER))
    except NoNodeError:
        raise RequestError(f"{path} has no leader") from None
    old = leader.data.decode(errors="replace")
    if successor == old:
        return old, old
    waiting = []
    for name in queue[1:]:
        with contextlib.suppress(NoNodeError):
            waiting.append((await client.get(join(path, name))).data.decode(errors="replace"))
    if not waiting:
        raise RequestError(f"no other healthy candidate is waiting at {path}; {old} stays leader")
    if successor and successor not in waiting:
        raise RequestError(f"{successor} is not waiting at {path}; these are: {', '.join(waiting)}")
    znode, data = join(path, NAME), f"{leader.stat.mzxid} {successor}".encode()
    try:
        await client.create(znode, data, mode=CreateMode.EPHEMERAL)
    except NodeExistsError:
        raise RequestError(f"another handover of {path} is in progress") from None
    try:
        try:
            async with asyncio.timeout(wait_s):
                return old, await _wait_successor(client, path, leader.stat.mzxid)
        except OperationTimeoutError:
            raise
        except TimeoutError:
            pass
        # This read fails if the servers, and not the leader, are the cause of the timeout.
        try:
            current = await client.get(join(path, HOLDER))
        except NoNodeError:
            text = f"{old} no longer leads at {path}, but no candidate took over in {wait_s:g} s"
        else:
            if current.stat.mzxid != leader.stat.mzxid:
                return old, current.data.decode(errors="replace")
            text = (
                f"{old} still leads at {path} after {wait_s:g} s. A Python leader ignores this"
                " command: stop it, or have it call hand_over(). A `coord vip`, `coord elect` or"
                " agent may still be starting or stopping: see its log, or raise --wait"
            )
        raise OperationTimeoutError(text).because(Cause.WITHDRAWN)
    finally:
        with contextlib.suppress(CoordError):
            await client.delete(znode, timeout_s=client.cleanup_wait_s or None)


async def _wait_successor(client: Client, path: str, token: int) -> str:
    with contextlib.closing(client.watch(join(path, HOLDER))) as stream:
        await stream.wait_established()
        while True:
            with contextlib.suppress(NoNodeError):
                leader = await client.get(join(path, HOLDER))
                if leader.stat.mzxid != token:
                    return leader.data.decode(errors="replace")
            await anext(stream)
