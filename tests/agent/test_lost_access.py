"""A template goes on with the last state of a source that the agent may no longer read."""

from __future__ import annotations

import asyncio
import contextlib
from unittest.mock import Mock

import pytest

from coord.agent.render.sources import Sources
from coord.model.acl import ALL, OPEN, READ
from coord.model.errors import AuthFailedError, NoAuthError
from coord_client import Acl, Client, NodeCache, connect
from coord_client._session.settings import SessionSettings
from tests.support.client.helpers import until
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.node import accounts


class TwoValues:
    lists_services = False

    def render(self, readers):
        return f"{readers.get('/secret')} {readers.get('/open')}".encode()


async def test_the_other_sources_still_reach_the_file(coord_cluster):
    async with connect(coord_cluster.hosts) as client, asyncio.timeout(30):
        await client.create("/secret", b"s1")
        await client.create("/open", b"o1")
        running, new = (
            Sources(client, TwoValues(), Mock(), root="/services", retain_s=0) for _ in range(2)
        )
        try:
            assert await running.render() == b"s1 o1"
            await client.set_acl("/secret", [Acl(ALL & ~READ, "world", "anyone")])
            await client.set("/secret", b"s2")
            await client.set("/open", b"o2")
            assert await running.render() == b"s1 o2"
            assert running.is_stale
            with pytest.raises(NoAuthError):
                await new.render()
            await client.set_acl("/secret", OPEN)
            await running.changed.wait()
            assert await running.render() == b"s2 o2"
        finally:
            await running.aclose()
            await new.aclose()


class Secret:
    lists_services = False

    def render(self, readers):
        return readers.get("/secret").encode()


@pytest.mark.slow
async def test_a_source_keeps_its_last_state_when_the_login_is_refused_too():
    cluster = MemoryCluster()
    cluster.create("/secret", b"s1")
    cluster.write(accounts.request("add_role", role="app", grants=[["/secret", "read"]]))
    cluster.write(
        accounts.request("add_user", name="ann", password="open sesame", add_roles=["app"])
    )
    async with Client(cluster.connect_string, SessionSettings(), dial=cluster.dial) as client:
        await client.add_auth("digest", accounts.ANN)
        sources = Sources(client, Secret(), Mock(), root="/services", retain_s=0)
        async with contextlib.aclosing(sources), NodeCache(client, "/secret") as cache:
            assert await sources.render() == b"s1"
            cluster.set_readable("/secret", readable=False)
            await until(lambda: sources.is_stale and sources.can_render)
            cluster.write(accounts.request("update_user", name="ann", password="another one"))
            await until(lambda: isinstance(cache.error, AuthFailedError))
            assert await sources.render() == b"s1"
