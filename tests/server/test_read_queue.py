"""A server with many connections reads a bounded number of them per iteration."""

from __future__ import annotations

import asyncio
import select
import socket

import pytest

from coord.server import read_queue
from coord.server.read_queue import ReadQueue

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="needs epoll")
COUNT = 400
DIRECT_MAX = 10


class End(asyncio.Protocol):
    """The server's end of a connection. ``client`` is the other."""

    def __init__(self, queue, client):
        self.queue, self.client, self.received, self.is_lost = queue, client, b"", False

    def connection_made(self, transport):
        self.transport = self.queue.add(transport)

    def data_received(self, data):
        self.received += data

    def connection_lost(self, exc):
        self.queue.remove(self.transport)
        self.is_lost = True


async def iterate(count=10):
    """Let the event loop run."""
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request, monkeypatch):
    """Runs a scenario with COUNT connections on each kind of event loop."""
    monkeypatch.setattr(read_queue, "DIRECT_MAX", DIRECT_MAX)

    async def connected(scenario):
        queue, ends = ReadQueue(), []
        try:
            for _ in range(COUNT):
                near, far = socket.socketpair()
                ends.append(End(queue, far))
                await asyncio.get_running_loop().connect_accepted_socket(lambda: ends[-1], near)
            await iterate()
            await scenario(ends)
        finally:
            for end in ends:
                end.transport.abort()
                end.client.close()
            await iterate()

    with asyncio.Runner(loop_factory=pytest.importorskip(request.param).new_event_loop) as runner:
        yield lambda scenario: runner.run(connected(scenario))


def test_simultaneous_input_is_read_in_slices_and_in_rotation(run):
    """Reading 10,000 sockets in one iteration takes 100 ms. Busy sockets must not starve others."""

    async def scenario(ends):
        for _ in range(10):
            for end in ends:
                end.client.send(b"x")
            sizes = [len(end.received) for end in ends]
            await iterate(1)
            read = sum(len(end.received) > size for end, size in zip(ends, sizes, strict=True))
            assert read <= COUNT // 2
        assert all(end.received for end in ends)
        await iterate()
        assert {end.received for end in ends} == {b"x" * 10}

    run(scenario)


def test_a_paused_socket_is_not_read_while_in_the_read_queue_or_after_leaving_it(run):
    """The queue returns its sockets to the event loop when few connections remain."""

    async def scenario(ends):
        paused, resumed, *others = ends
        for end in paused, resumed:
            end.transport.pause_reading()
            end.client.send(b"a")
        others[0].transport.write(b"never read")
        await iterate()
        assert (paused.received, resumed.received) == (b"", b"")
        resumed.transport.resume_reading()
        await iterate()
        assert resumed.received == b"a"

        for end in others:
            end.client.close()
        await iterate()
        assert all(end.is_lost for end in others)
        assert not paused.queue.is_queueing
        resumed.client.send(b"b")
        await iterate()
        assert (paused.received, resumed.received) == (b"", b"ab")
        paused.transport.resume_reading()
        await iterate()
        assert paused.received == b"a"

    run(scenario)


def test_uploads_do_not_delay_a_heartbeat(run):
    """Uploads get shorter reads, so a pass over all sockets takes no more iterations than usual."""

    async def scenario(ends):
        *uploading, beating = ends[:100]
        for end in uploading:
            end.client.send(bytes(100_000))
        beating.client.send(b"x")
        while not uploading[0].received:
            await iterate(1)
        assert beating.received == b"x"
        assert sum(len(end.received) for end in uploading) < len(uploading) * 100_000 // 2
        await iterate(20)
        assert {len(end.received) for end in uploading} == {100_000}

    run(scenario)


def test_a_socket_moved_to_a_separate_queue_does_not_wait_for_the_busy_queue(run):
    """Otherwise native clients would time out while the server reads 10,000 ZooKeeper clients."""

    async def scenario(ends):
        *crowd, last = ends
        last.queue.pass_on(last.transport, other := ReadQueue())
        last.queue = other
        await iterate()
        for end in ends:
            end.client.send(b"x")
        while not last.received:
            await iterate(1)

        assert not all(end.received for end in crowd)

    run(scenario)
