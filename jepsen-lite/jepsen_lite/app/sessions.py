"""The sessions of a copy, as the servers see them. This needs a coord cluster."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from coord.model import requests as rq
from coord.model.errors import CoordError
from coord.model.limits import TXN_OPERATIONS_MAX
from coord.model.recipes import LOCK_PATH_TTL_MS
from coord_client import Client, connect
from coord_client._session.operations import Kind
from jepsen_lite.app.copies import Copy
from jepsen_lite.clusters.cluster import Cluster
from jepsen_lite.clusters.coord import CoordCluster
from jepsen_lite.clusters.watching import OPERATOR

_POLL_S: Final = 0.2
_REQUEST_TIMEOUT_S: Final = 3.0
_ZOOKEEPER: Final = "zookeeper"
"""The client name of every session that was opened with ZooKeeper's protocol."""


@contextlib.asynccontextmanager
async def _connected(cluster: Cluster) -> AsyncIterator[Client]:
    hosts = ",".join(node.direct for node in cluster.nodes)
    async with connect(hosts, request_timeout_s=_REQUEST_TIMEOUT_S, auth=[OPERATOR]) as client:
        yield client


def _is_from(address: str, copy: Copy, cluster: Cluster) -> bool:
    """Whether a client address that a server saw leads back through the proxies to ``copy``."""
    servers = {node.direct for node in cluster.nodes} | {http.direct for http in cluster.http}
    links = filter(None, (cluster.network.origins.get((address, server)) for server in servers))
    # Connections to different servers can share a source port, so the address may match several
    # connections. Require that this copy made all of them.
    return {copy.has_made(link) for link in links} == {True}


def _is_native(session: dict[str, Any], cluster: Cluster) -> bool:
    links = {(session["address"], http.direct) for http in cluster.http}
    return session["client"] != _ZOOKEEPER and links.isdisjoint(cluster.network.origins)


async def holding(cluster: Cluster, copies: list[Copy]) -> list[dict[str, Any]] | None:
    """The sessions of these copies that own ephemeral znodes, or None if that is not known."""
    if "native" in cluster.clients:
        with contextlib.suppress(CoordError, OSError):
            async with asyncio.timeout(2 * _REQUEST_TIMEOUT_S), _connected(cluster) as client:
                return [
                    session
                    for session in await client.admin.sessions()
                    if session["ephemeral_count"]
                    and any(_is_from(session["address"], copy, cluster) for copy in copies)
                ]
    return None


async def longest_ttl_s(cluster: Cluster) -> float:
    """Return the longest TTL of a visible znode, or 0. Ignore lock paths' nominal 35-year TTL."""
    ttls_ms = {0}
    listing: dict[str, object] = {"path": "/", "current": True, "recursive": True, "after": ""}
    if "native" in cluster.clients:
        with contextlib.suppress(CoordError, OSError):
            async with asyncio.timeout(2 * _REQUEST_TIMEOUT_S), _connected(cluster) as client:
                while listing["after"] is not None:
                    page = (await client.submit(rq.Admin(rq.HISTORY, listing), Kind.READ)).body[0]
                    ttls_ms |= {state["ttl_ms"] for state in page["states"].values()}
                    listing["after"] = page["next"]
    return max(ttls_ms - {LOCK_PATH_TTL_MS}) / 1000


async def raft_term(cluster: Cluster) -> int:
    """The Raft term, or 0 if unknown, as for ZooKeeper. A new term renews all sessions."""
    statuses = await cluster.status() if isinstance(cluster, CoordCluster) else []
    return max((int(status["term"]) for status in statuses if status), default=0)


async def depose(cluster: Cluster, copy: Copy) -> set[int]:
    """Delete the ephemeral znodes of the copy's native sessions, but leave the sessions open.

    A ZooKeeper or HTTP session is left to expire, because a program may rely on losing it together
    with its znodes. Returns the sessions that may have lost znodes.
    """
    deposed: set[int] = set()
    # If this fails, for example because of an ACL, the sessions expire as in any other pause.
    with contextlib.suppress(CoordError, OSError):
        for session in await holding(cluster, [copy]) or ():
            if session["ephemerals"] and _is_native(session, cluster):
                deposed.add(session["session"])
                async with _connected(cluster) as client:
                    await _delete_ephemerals(client, session)
    return deposed


def releasable(cluster: Cluster, old: list[dict[str, Any]], survivors: list[Copy]) -> set[int]:
    """Those of the ``old`` sessions of killed copies that no process can use again.

    A restarted program can resume a ZooKeeper or HTTP session, and would then believe that it still
    has its locks. A survivor's session looks like a killed copy's if it has reused a source port.
    """
    return {
        it["session"]
        for it in old
        if _is_native(it, cluster)
        and not any(_is_from(it["address"], copy, cluster) for copy in survivors)
    }


async def release(cluster: Cluster, sessions: set[int]) -> None:
    """Delete the ephemeral znodes of killed copies' sessions, as their expiry would later."""
    # If this fails, for example because of an ACL, the sessions still expire.
    with contextlib.suppress(CoordError, OSError):
        async with asyncio.timeout(2 * _REQUEST_TIMEOUT_S), _connected(cluster) as client:
            for session in await client.admin.sessions():
                if session["session"] in sessions and session["ephemerals"]:
                    await _delete_ephemerals(client, session)


async def _delete_ephemerals(client: Client, session: dict[str, Any]) -> None:
    # The session may expire meanwhile, and another copy may then create the same paths.
    owned, size = session["ephemerals"], TXN_OPERATIONS_MAX // 2
    for paths in (owned[at : at + size] for at in range(0, len(owned), size)):
        stats = await asyncio.gather(*map(client.exists, paths))
        async with client.transaction() as txn:
            for path, stat in zip(paths, stats, strict=True):
                if stat and stat.ephemeral_owner == session["session"]:
                    txn.compare(path, "czxid", "=", stat.czxid).delete(path)


async def wait_ended(cluster: Cluster, sessions: set[int], within_s: float) -> bool:
    """Wait until none of these sessions is open. Return False on a timeout or an error."""
    return await _wait_none(cluster, lambda it: it["session"] in sessions, within_s)


async def wait_released(cluster: Cluster, sessions: set[int], within_s: float) -> None:
    """Wait a limited time until none of these sessions owns an ephemeral znode."""
    await _wait_none(cluster, lambda it: it["session"] in sessions and it["ephemerals"], within_s)


async def _wait_none(
    cluster: Cluster, is_in_the_way: Callable[[dict[str, Any]], object], within_s: float
) -> bool:
    with contextlib.suppress(CoordError, OSError):
        async with asyncio.timeout(within_s), _connected(cluster) as client:
            while any(map(is_in_the_way, await client.admin.sessions())):
                await asyncio.sleep(_POLL_S)
            return True
    return False
