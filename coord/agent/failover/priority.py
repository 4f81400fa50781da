"""Priorities on top of a first-come, first-served queue.

All coord versions share the queue. A priority takes effect only through handovers: a resigning
leader hands over to the best candidate, and a standby preempts by requesting a handover.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.agent.failover import handover, markers
from coord.agent.failover.election import PRIORITY, Election
from coord.model.errors import CoordError, NoAuthError, NoNodeError
from coord.model.paths import join
from coord.model.recipes import HOLDER, queue_of

if TYPE_CHECKING:
    from coord.agent.tasks import Report
    from coord_client import Client

POLL_S: Final = 1.0
_HANDOVER_S: Final = 60.0


class Contender(NamedTuple):
    identity: str
    priority: int


async def waiting(client: Client, path: str, names: list[str]) -> list[Contender]:
    """The candidates of other sessions in the listing ``names``, in order of arrival."""
    found = []
    for name in queue_of(names):
        with contextlib.suppress(NoNodeError, NoAuthError):
            node = await client.get(join(path, name), timeout_s=math.inf)
            if (session_id := node.stat.ephemeral_owner) != client.session_id:
                has_one = markers.name_of(session_id, markers.PRIORITY) in names
                priority = await _priority_of(client, path, session_id) if has_one else PRIORITY
                found.append(Contender(node.data.decode(errors="replace"), priority))
    return found


async def best(client: Client, path: str) -> Contender | None:
    """The first waiting candidate of the highest priority. None if nobody is waiting or nobody has
    published a priority."""
    names = await client.children(path, timeout_s=math.inf)
    if not markers.has_any(names, markers.PRIORITY):
        return None
    return max(await waiting(client, path, names), key=lambda each: each.priority, default=None)


async def _priority_of(client: Client, path: str, session_id: int) -> int:
    znode = join(path, markers.name_of(session_id, markers.PRIORITY))
    with contextlib.suppress(NoNodeError, NoAuthError, ValueError):
        return int((await client.get(znode, timeout_s=math.inf)).data)
    return PRIORITY


async def advertise(client: Client, election: Election, report: Report) -> None:
    data = str(election.priority).encode()
    while election.priority != PRIORITY:
        try:
            await markers.publish(client, election.path, markers.PRIORITY, data)
        except CoordError as error:
            report.warning("priority_failed", f"cannot publish the priority: {error}")
        await asyncio.sleep(10 * POLL_S)
    await asyncio.Event().wait()


async def preempt(client: Client, election: Election, report: Report) -> None:
    """If preemption is on, ask a leader of lower priority to hand over. Runs until cancelled."""
    if election.preempt_after_s is None:
        await asyncio.Event().wait()
        return
    path, now = election.path, asyncio.get_running_loop().time
    token, since = 0, 0.0
    while True:
        try:
            leader = await client.get(join(path, HOLDER))
            theirs = await _priority_of(client, path, leader.stat.ephemeral_owner)
            if theirs >= election.priority:
                token = 0
            elif token != leader.stat.mzxid:
                # Wait at least one poll: a new leader may not have published its priority yet.
                token, since = leader.stat.mzxid, now()
            elif now() - since >= election.preempt_after_s:
                name = leader.data.decode(errors="replace")
                text = f"preempting {name}: its priority {theirs} is below {election.priority}"
                report("preempting", text, identity=name)
                token = 0
                async with asyncio.timeout(_HANDOVER_S):
                    await handover.request(client, path, election.identity)
        except (CoordError, TimeoutError):
            token = 0  # Start the ``preempt_after_s`` delay again.
        await asyncio.sleep(POLL_S)
