"""Socket input and output stay within the budget, in order, and unsent output is bounded."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.limits import KIB, MIB
from coord.node.gateway.base.connection import CROWD_READS
from coord.node.scheduler import CROWD_WRITE_WORK, HEARTBEATS_AT_ONCE, INLINE_WORK, TURN_WORK
from coord.protocol.native.client import ClientCodec, encode_request
from coord.protocol.sniff import HELLO, VERSION
from coord.server.newcomers import Newcomers
from coord.server.pacing import CLOSE_WORK, PacedConnection, Shared
from tests.node.single import Single, get, put


class Socket:
    """A transport, and the paced connection on it."""

    def __init__(self, single, shared=None):
        self.replies, self.unsent_bytes = [], 0
        self.is_reading, self.closing = True, False
        self._codec, self._xid = ClientCodec(), 0
        self.paced = PacedConnection(
            single.node.gateway, Newcomers(5_000), shared or Shared(single.node.slices)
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

    def set_write_buffer_limits(self, high, low=None):
        pass

    def get_extra_info(self, name, default=None):
        return ("127.0.0.1", 1) if name == "peername" else default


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


@pytest.mark.parametrize("size", [10 * MIB, 100 * KIB])
async def test_the_slowest_reader_is_closed_when_all_hold_too_much(single, size):
    """Buffers that are too small to congest a socket count too. One that has drained does not."""
    shared = Shared(single.node.slices, output_bytes_max=size * 5 // 2)
    sockets = [Socket(single, shared) for _ in range(4)]
    for socket in sockets:
        socket.unsent_bytes = size
        socket.paced.write(b"")
        sockets[0].unsent_bytes = 0

    assert [socket.closing for socket in sockets] == [False, True, False, False]
    assert single.node.gateway.traffic.limits.counts == {"output_bytes": 1}


@pytest.mark.parametrize("piece", [1_000, 100_000])
async def test_the_slowest_sender_is_closed_when_all_hold_too_much(single, piece, caplog):
    """Unfinished requests used to be bounded only per connection. A finished one does not count."""
    shared = Shared(single.node.slices, input_bytes_max=250_000)
    sockets = [Socket(single, shared) for _ in range(4)]
    frame = encode_request(1, rq.Set("/", bytes(100_000), -1), 1, 0)
    for socket in sockets:
        data = frame if socket is sockets[0] else frame[:100_000]
        for at in range(0, len(data), piece):
            socket.paced.data_received(data[at : at + piece])
            single.run()

    assert [socket.closing for socket in sockets] == [False, True, False, False]
    assert single.node.gateway.traffic.limits.counts == {"input_bytes": 1}
    assert "limits.input_bytes_max" in caplog.records[-1].why


async def test_an_established_client_does_not_wait_for_a_crowd(single):
    """It used to queue behind the first requests of every client that had just reconnected."""
    old = Socket(single)
    for _ in range(1 + CROWD_READS):  # The first read stands for the handshake.
        old.send(get("/", 2), get("/", 2))
    crowd = [Socket(single) for _ in range(600)]
    for socket in crowd:
        socket.send(get("/", 2), get("/", 2))
    single.run()
    for socket in (*crowd, old):
        socket.replies.clear()
    single.node.slices.charge(INLINE_WORK)
    for socket in (*crowd, old):
        socket.send(get("/", 2), get("/", 2))
    single.hands.soon.popleft()()

    assert len(old.replies) == 2
    assert 0 < sum(bool(socket.replies) for socket in crowd) < 200
    single.run()
    assert all(len(socket.replies) == 2 for socket in crowd)


async def test_a_request_that_waits_is_served_if_its_client_leaves(single):
    """A client may end its session and hang up at once."""
    socket = Socket(single)
    single.node.slices.charge(INLINE_WORK)
    socket.send(get("/", 2), get("/", 2))
    assert socket.paced.eof_received()
    single.run()

    assert len(socket.replies) == 2
    assert socket.closing


async def test_clients_that_leave_together_are_closed_in_slices(single):
    """Ten thousand disconnects took one slice."""
    shared = Shared(single.node.slices)
    sockets = [Socket(single, shared) for _ in range(400)]
    single.run()
    kept = [socket for socket in sockets if socket.paced.eof_received()]
    assert len(sockets) - len(kept) <= INLINE_WORK // CLOSE_WORK

    closed = [0]
    while single.hands.soon:
        single.hands.soon.popleft()()
        closed.append(sum(socket.closing for socket in kept))
        assert closed[-1] - closed[-2] <= TURN_WORK // CLOSE_WORK + 1
    assert closed[-1] == len(kept)


async def test_a_handshake_that_waits_for_its_turn_is_not_timed_out(single):
    """On a busy server, reconnecting clients were closed as if they had sent nothing."""
    single.node.slices.charge(INLINE_WORK)
    socket = Socket(single)
    socket.send(get("/", 2), get("/", 2))
    socket.paced.give_up()
    single.run()

    assert not socket.closing
    assert len(socket.replies) == 2


async def test_a_long_acl_does_not_close_the_connection(single):
    """Above 16,384 entries the frame counted as malformed, and the client resent it forever."""
    socket = Socket(single)
    acl = tuple(Acl(ALL, "sasl", str(number)) for number in range(17_000))
    socket.paced.data_received(encode_request(1, rq.SetAcl("/", acl, -1), 1, 0))
    single.run()

    assert not socket.closing
    assert [reply.xid for reply in socket.replies] == [1]


async def test_a_write_is_proposed_while_a_job_runs_alone(single):
    """Matching the watches of a large transaction takes many iterations. A read waits for it."""
    writer, reader = Socket(single), Socket(single)
    writer.send(rq.Connect(0, b"", 10_000, 0, "test"))
    single.run()
    for socket in (writer, reader):
        socket.paced._conn.crowd_reads = 0
    single.node.slices.run_alone(lambda: True, dict)

    writer.paced.data_received(encode_request(2, rq.Set("/", bytes(50), -1), 1, 0))
    reader.send(get("/a-path-longer-than-a-heartbeat", 2))

    assert single.node.gateway.window.writes_in_flight == 1
    assert not reader.replies
    single.run()
    assert (writer.replies[-1].code, len(reader.replies)) == (0, 1)


async def test_sockets_that_the_server_closes_together_are_closed_in_slices(single):
    """Ten thousand took 300 ms. Each gets its last output, and its further input is dropped."""
    shared, gateway = Shared(single.node.slices), single.node.gateway
    sockets = [Socket(single, shared) for _ in range(600)]
    single.pass_ms(20)
    for socket in sockets:
        gateway.end(socket.paced._conn, "draining", "stopping")
    sockets[-1].paced.data_received(b"\xff" * 8)

    closed = [sum(socket.closing for socket in sockets)]
    assert 0 < closed[0] <= (INLINE_WORK + TURN_WORK) // CLOSE_WORK
    while single.hands.soon:
        single.hands.soon.popleft()()
        closed.append(sum(socket.closing for socket in sockets))
        assert closed[-1] - closed[-2] <= TURN_WORK // CLOSE_WORK + 1
    assert closed[-1] == 600
    assert all([type(it).__name__ for it in s.replies] == ["NoticePush"] for s in sockets)
    assert not sockets[-1].paced.input_bytes()
    assert not gateway.traffic.limits.counts


async def test_one_socket_is_closed_at_once_on_a_busy_server(single):
    """It does not wait behind the long jobs."""
    socket = Socket(single)
    single.node.slices.charge(INLINE_WORK)
    socket.paced.close()

    assert socket.closing


async def test_a_crowd_of_very_short_requests_is_decoded_in_slices(single):
    """A ZooKeeper close is as short as a heartbeat. A few of either pass a spent budget."""
    sockets = [Socket(single) for _ in range(500)]
    single.pass_ms(20)
    single.node.slices.charge(10 * INLINE_WORK)
    for socket in sockets:
        socket.send(rq.Ping())

    assert sum(socket.paced._conn.traffic.received for socket in sockets) == HEARTBEATS_AT_ONCE
    single.run()
    assert all(len(socket.replies) == 1 for socket in sockets)


class WordSocket(Socket):
    """A connection that has sent a four-letter word."""

    def __init__(self, single, word, words):
        self.text, self.unsent_bytes = b"", 0
        self.is_reading, self.closing = True, False
        self.paced = PacedConnection(
            single.node.gateway, Newcomers(5_000), Shared(single.node.slices), words=words
        )
        self.paced.connection_made(self)
        self.paced.data_received(word)

    def write(self, data):
        self.text += data


async def test_four_letter_words_take_turns_and_probes_do_not(single):
    """A hundred `dump` requests took one iteration of three seconds."""
    steps = []

    def step(word):
        steps.append(word)
        single.hands.now_ms += 2
        return word.upper()

    def words(word, _address):
        step(word)
        return (lambda: step(word)) if word == b"dump" else word.upper()

    sockets = [WordSocket(single, it, words) for it in [b"mntr", *[b"dump"] * 5, b"ruok"]]
    sockets[2].paced.data_received(b"\n")
    sockets[3].close()
    assert steps == [b"mntr", b"ruok"]

    while single.hands.soon:
        before = len(steps)
        single.hands.soon.popleft()()
        assert len(steps) <= before + 1

    assert [it.text for it in sockets] == [
        b"MNTR",
        b"DUMP",
        b"DUMP",
        b"",
        b"DUMP",
        b"DUMP",
        b"RUOK",
    ]
    assert steps.count(b"dump") == 8
    assert all(it.closing for it in sockets)


async def test_a_crowd_is_charged_for_applying_its_writes(single):
    """Otherwise a turn proposes more writes than an iteration applies."""
    sockets = [Socket(single) for _ in range(100)]
    for socket in sockets:
        socket.send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.pass_ms(200)
    single.node.slices.charge(INLINE_WORK)
    for socket in sockets:
        socket.paced.data_received(encode_request(2, put("/a/longer/path", b""), 1, 0))

    admission = single.node.gateway.window
    while single.hands.soon:
        before = admission.writes_in_flight
        single.hands.soon.popleft()()
        assert admission.writes_in_flight - before <= TURN_WORK // CROWD_WRITE_WORK
    assert not admission.has_few_writes
    assert admission.writes_in_flight < len(sockets), "it rests while there is a backlog"
    single.hands.disk_works = False
    single.pass_ms(50)
    assert admission.writes_in_flight == len(sockets)


async def test_a_heartbeat_does_not_wait_behind_its_sessions_request_in_a_crowd(single):
    """Serving the crowd can take longer than a session's timeout."""
    *others, last = sockets = [Socket(single) for _ in range(500)]
    for socket in sockets:
        socket.send(get("/", 2))
    single.run()
    single.node.slices.charge(INLINE_WORK)
    for socket in sockets:
        socket.send(get("/a/longer/path", 2))
    last.send(rq.Ping())

    single.hands.soon.popleft()()
    assert (len(others[-1].replies), len(last.replies)) == (1, 3)
    single.run()
    assert [reply.xid for reply in last.replies] == [1, 2, 3]
    assert last.is_reading


async def test_a_crowds_probes_are_answered_within_one_iteration(single):
    """A client that waits 0.3 s for that answer reconnects, which adds to the load."""
    sockets = [Socket(single) for _ in range(100)]
    single.pass_ms(20)
    for socket in sockets:
        socket.send(rq.Admin(rq.MEMBERS, {}))

    assert [len(socket.replies) for socket in sockets] == [1] * len(sockets)


async def test_requests_that_only_join_a_queue_count_as_work(single):
    """A sync is a few bytes long, and is served later. Queueing thousands takes too long."""
    sockets = [Socket(single) for _ in range(40)]
    for socket in sockets:
        socket.send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.pass_ms(200)
    for socket in sockets:
        socket.paced._conn.crowd_reads = 0
        socket.send(*[rq.Sync("/")] * 100)

    assert 0 < sum(len(socket.paced._conn.waiting) for socket in sockets) <= 1_500
    single.pass_ms(200)
    for socket in sockets:
        assert [reply.xid for reply in socket.replies] == list(range(1, 102))
