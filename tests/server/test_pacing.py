"""Socket input and output stay within the budget, in order, and unsent output is bounded."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.limits import MIB
from coord.node.time_slices import INLINE_WORK
from coord.protocol.native.client import ClientCodec, encode_request
from coord.protocol.sniff import HELLO, VERSION
from coord.server import pacing
from coord.server.newcomers import Newcomers
from coord.server.pacing import PacedConnection, UnsentOutput
from tests.node.single import Single, get


class Socket:
    """A transport, and the paced connection on it."""

    def __init__(self, single, unsent=None):
        self.replies, self.unsent_bytes = [], 0
        self.is_reading, self.closing = True, False
        self._codec, self._xid = ClientCodec(), 0
        self.paced = PacedConnection(
            single.node.gateway, Newcomers(5_000), unsent or UnsentOutput()
        )
        self.paced.connection_made(self)
        self.paced.data_received(HELLO + bytes([VERSION]))

    def send(self, *requests):
        first, self._xid = self._xid + 1, self._xid + len(requests)
        frames = (encode_request(xid, it, 0, 0) for xid, it in enumerate(requests, first))
        self.paced.data_received(b"".join(frames))

    def write(self, data):
        self.replies += self._codec.feed(data)

    def pause_reading(self):
        self.is_reading = False

    def resume_reading(self):
        self.is_reading = True

    def close(self):
        self.closing = True

    abort = close

    def is_closing(self):
        return self.closing

    def get_write_buffer_size(self):
        return self.unsent_bytes

    def set_write_buffer_limits(self, high):
        pass

    def get_extra_info(self, name):
        return ("127.0.0.1", 1) if name == "peername" else None


@pytest.fixture
def single():
    """A server with an unused budget."""
    return Single()


async def test_a_flood_is_decoded_in_slices_and_others_go_first(single):
    """One read can hold ten thousand requests. None is lost or reordered."""
    floods, other = [Socket(single) for _ in range(3)], Socket(single)
    for socket in floods:
        socket.send(*[get("/", 2)] * 5_000)
    other.send(get("/", 2), get("/", 2))
    assert not any(socket.is_reading for socket in floods)

    decoded = [0]
    while True:
        decoded.append(sum(socket.paced._conn.traffic.received for socket in floods))
        assert decoded[-1] - decoded[-2] <= INLINE_WORK // 4
        assert len(decoded) < 5 or len(other.replies) == 2
        if not single.hands.soon:
            break
        single.hands.soon.popleft()()

    for socket in floods:
        assert [reply.xid for reply in socket.replies] == list(range(1, 5_001))
        assert socket.is_reading


async def test_a_heartbeat_is_read_when_the_budget_is_spent(single):
    """Other input waits for its turn."""
    beating, reading = Socket(single), Socket(single)
    single.node.slices.charge(INLINE_WORK)
    beating.send(rq.Ping())
    reading.send(get("/a/longer/path", 2))

    assert [it.paced._conn.traffic.received for it in (beating, reading)] == [1, 0]


async def test_output_that_waits_is_sent_before_closing(single):
    """The notice that explains a close is such output."""
    socket = Socket(single)
    single.node.slices.charge(INLINE_WORK)
    socket.send(rq.Ping())
    assert socket.replies == []

    single.node.gateway.end_all("draining", "stopping")
    single.run()

    assert [type(it).__name__ for it in socket.replies] == ["Reply", "NoticePush"]
    assert socket.closing


@pytest.mark.uncompiled
async def test_the_slowest_reader_is_closed_when_all_hold_too_much(single, monkeypatch):
    """A connection that has drained no longer counts."""
    monkeypatch.setattr(pacing, "UNSENT_BYTES_MAX", 25 * MIB)
    unsent = UnsentOutput()
    sockets = [Socket(single, unsent) for _ in range(4)]
    for socket in sockets:
        socket.unsent_bytes = 10 * MIB
        socket.paced.pause_writing()
        socket.paced.write(b"")
        sockets[0].paced.resume_writing()

    assert [socket.closing for socket in sockets] == [False, True, False, False]
