"""The log is copied completely, although servers compact it, fail and answer slowly."""

from __future__ import annotations

import asyncio
import contextlib
from types import SimpleNamespace

import pytest

from coord.model.errors import CompactedError
from coord_client._session.values import LogRun
from jepsen_lite.clusters import log_follower
from jepsen_lite.clusters.local import SETTINGS
from jepsen_lite.clusters.log_follower import LogFollower, whole_log
from jepsen_lite.history import entries
from tests.support.polling import until

KEPT = int(SETTINGS["storage.log_entries_kept"])
PAGE = 300


class Server:
    """A node, and the client that reads its log."""

    def __init__(self, name, first=1, last=0):
        self.name, self.first, self.last = name, first, last
        self.direct = self.admin = self
        self.answers = asyncio.Event()
        self.answers.set()
        self.compacts_after_status = []

    async def status(self):
        first = self.first
        if self.compacts_after_status:
            self.first = self.compacts_after_status.pop()
        return {"log_first": first}

    async def log_tail(self, start):
        while True:
            await self.answers.wait()
            await asyncio.sleep(0)
            if start < self.first:
                raise CompactedError("compacted")
            if not (page := range(start, min(start + PAGE, self.last + 1))):
                return
            yield LogRun(start, 1, 0, tuple(b"%d" % index for index in page))
            start = page.stop


@pytest.fixture(autouse=True)
def _fake_clients(monkeypatch):
    monkeypatch.setattr(log_follower, "harness", lambda node, _: contextlib.nullcontext(node))
    monkeypatch.setattr(log_follower, "POLL_S", 0.001)
    monkeypatch.setattr(log_follower, "WAIT_S_MAX", 3_600)


def indexes(batches):
    """The indexes of the entries, after checking that each has its own payload."""
    assert all(payload == b"%d" % index for index, _, _, payload in entries(batches))
    return [index for index, *_ in entries(batches)]


@contextlib.asynccontextmanager
async def following(*servers):
    """A running follower, and the fake history that it writes to."""
    batches = []
    writer = SimpleNamespace(newest_revision=0, log=batches.append, batches=batches)
    follower = LogFollower(servers, writer)
    task = asyncio.create_task(follower.run())
    try:
        async with asyncio.timeout(30):
            yield follower, writer
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def copied(writer, count):
    """Wait for this many entries, and return their indexes."""
    await until(lambda: len(indexes(writer.batches)) >= count)
    return indexes(writer.batches)


async def test_keep_up_throttles_writers_so_that_compaction_loses_no_entries():
    """The writer yields only when it is throttled, and the servers compact at once."""
    servers = [Server("n1"), Server("n2"), Server("n3")]
    servers[0].answers.clear()
    async with following(*servers) as (follower, writer):
        for last in range(1_000, 20_001, 1_000):
            await follower.keep_up()
            writer.newest_revision = last
            for server in servers:
                server.first, server.last = max(1, last - KEPT), last
        assert await copied(writer, 20_000) == list(range(1, 20_001))


async def test_entries_that_one_server_compacted_are_read_from_another():
    """A server that has installed a snapshot answers first."""
    restored, slow = Server("n1", first=900, last=1_000), Server("n2", last=950)
    slow.answers.clear()
    async with following(restored, slow) as (_, writer):
        await asyncio.sleep(0.01)
        slow.answers.set()
        assert await copied(writer, 1_000) == list(range(1, 1_001))


async def test_clients_do_not_wait_for_entries_that_no_server_has():
    """The order checker reports the gap; the other checkers still need operations."""
    async with following(Server("n1", 5_000, 9_000), Server("n2", 10, 9_000)) as (follower, writer):
        writer.newest_revision = 9_000
        await follower.keep_up()
        assert writer.batches == []


async def test_the_final_copy_survives_a_compaction():
    """The log is compacted between the status request and the read."""
    server = Server("n1", first=100, last=1_000)
    server.compacts_after_status = [400]
    assert indexes(await whole_log(server)) == list(range(400, 1_001))
