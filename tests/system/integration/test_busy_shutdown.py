"""A server that is stopped while it serves requests exits cleanly."""

from __future__ import annotations

import asyncio
import contextlib
import signal

import aiohttp

from coord_client import connect
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members
from tests.support.node import zookeeper as zk
from tests.support.zookeeper.light_client import Session

USERS = [f"user-{number}" for number in range(8)]


async def _scrape_until_refused(url):
    statuses = set()
    async with aiohttp.ClientSession() as http:
        with contextlib.suppress(aiohttp.ClientError):
            while True:
                async with http.get(url) as response:
                    statuses.add(response.status)
    return statuses


async def test_sigterm_during_logins_and_scrapes_exits_with_0_and_no_http_errors(tmp_path):
    """A password hash that finishes during shutdown must not be a fatal error, which would make the
    next start rebuild the tree. HTTP requests must not read the closed store and get status 500.
    """
    node, http = ServedNode(1, tmp_path / "node", trusts_loopback=False), f"{HOST}:{free_port()}"
    node.start(initial_members([node]), "--set", f"node.http={http}")
    try:
        node.wait_ready()
        async with connect(node.socket) as client:
            for name in USERS:
                await client.admin.add_user(name, password="secret")
        sessions = [await Session().connect(node.address) for _ in USERS]
        scrapes = asyncio.gather(*(_scrape_until_refused(f"http://{http}/metrics") for _ in USERS))
        logins = [
            asyncio.create_task(session.call(zk.auth("digest", f"{name}:secret".encode())))
            for session, name in zip(sessions, USERS, strict=True)
        ]
        await asyncio.wait(logins, return_when=asyncio.FIRST_COMPLETED)

        node.signal(signal.SIGTERM)

        code = await asyncio.to_thread(node.wait_exit)
        await asyncio.gather(*logins, return_exceptions=True)
        for session in sessions:
            session.disconnect()
        assert (code, set().union(*await scrapes) - {200}) == (0, set()), node.log()
    finally:
        node.kill()
