"""A template goes on with the last state of a source that the agent may no longer read."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from coord.agent.render.sources import Sources
from coord.model.acl import ALL, OPEN, READ
from coord.model.errors import NoAuthError
from coord_client import Acl, connect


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
