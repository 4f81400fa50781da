"""A server with many connections reads a bounded number of them per iteration."""

from __future__ import annotations

import asyncio
import select
import socket

import pytest

from coord.server import read_queue
from coord.server.read_queue import BUSY_READS, READS_MAX, ReadQueues

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="needs epoll")
COUNT = 3 * READS_MAX
DIRECT_MAX = 10


class End(asyncio.Protocol):
    """The server's end of a connection. ``client`` is the other."""

    def __init__(self, queues, client):
        self.queues, self.client, self.received, self.is_lost = queues, client, b"", False
        self.was_in_backlog = False

    def connection_made(self, transport):
        self.transport = self.queues.add(transport)

    def data_received(self, data):
        self.received += data
        self.was_in_backlog = self.queues.in_backlog

    def connection_lost(self, exc):
        self.queues.remove(self.transport)
        self.is_lost = True


async def iterate(count=10):
    """Let the event loop run."""
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request, monkeypatch):
    """Runs a scenario with COUNT connections on each kind of event loop."""
    monkeypatch.setattr(read_queue, "DIRECT_MAX", DIRECT_MAX)
    monkeypatch.setattr(read_queue, "BUSY_WITHIN_S", 1_000)

    async def connected(scenario):
        queues, ends = ReadQueues(), []
        try:
            for _ in range(COUNT):
                near, far = socket.socketpair()
                ends.append(End(queues, far))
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


def test_simultaneous_input_is_read_in_slices_and_a_busy_socket_passes_it(run):
    """Reading 10,000 sockets in one iteration took 100 ms."""

    async def scenario(ends):
        *quiet, busy = ends
        for _ in range(BUSY_READS):
            busy.client.send(b"-")
            await iterate()
        for end in ends:
            end.client.send(b"x")
        read = 0
        for _ in range(10):
            await iterate(1)
            before, read = read, sum(end.received == b"x" for end in quiet)
            assert read - before <= READS_MAX
            assert not read or busy.received.endswith(b"x")
        assert read == len(quiet)

    run(scenario)


def test_a_pause_holds_in_the_queue_and_after_the_return_to_the_loop(run):
    """The other clients leave meanwhile, one of them with a reset."""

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
        assert not paused.queues.is_queueing
        resumed.client.send(b"b")
        await iterate()
        assert (paused.received, resumed.received) == (b"", b"ab")
        paused.transport.resume_reading()
        await iterate()
        assert paused.received == b"a"

    run(scenario)


def test_uploads_do_not_delay_a_heartbeat(run):
    """They get shorter reads, so the pass takes as many iterations as without them."""

    async def scenario(ends):
        *uploading, beating = ends[:READS_MAX]
        for end in uploading:
            end.client.send(bytes(100_000))
        beating.client.send(b"x")
        while not uploading[0].received:
            await iterate(1)
        assert beating.received == b"x"
        assert sum(len(end.received) for end in uploading) <= 3 * read_queue.ITERATION_BYTES
        await iterate(20)
        assert {len(end.received) for end in uploading} == {100_000}

    run(scenario)


@pytest.mark.parametrize("left", [0, 1])
def test_there_is_a_backlog_only_if_a_pass_leaves_a_socket(run, left):
    """A pass that ends exactly at its limit leaves none."""

    async def scenario(ends):
        for some in ends[: READS_MAX + left], ends[-1:]:
            for end in some:
                end.client.send(b"x")
            await iterate()
        assert sum(end.was_in_backlog for end in ends) == left

    run(scenario)
