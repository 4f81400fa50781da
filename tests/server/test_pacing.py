"""Socket input is decoded in order and in time slices, and socket buffers are bounded."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, Acl
from coord.model.limits import KIB, MIB
from coord.protocol.native.client import ClientCodec, encode_request
from coord.protocol.sniff import HELLO, VERSION
from coord.server.newcomers import Newcomers
from coord.server.pacing import PacedConnection, Shared
from tests.support.node.single import Single, get, put
from tests.support.node.stepping import growth, iterate


class Socket:
    """A transport, and the paced connection on it."""

    def __init__(self, single, shared=None, opening=HELLO + bytes([VERSION])):
        self.replies, self.unsent_bytes = [], 0
        self.is_reading, self.closing = True, False
        self._codec, self._xid = ClientCodec(), 0
        self.paced = PacedConnection(single.node.gateway, Newcomers(5_000), shared or Shared())
        self.paced.connection_made(self)
        self.paced.data_received(opening)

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
    """An idle server."""
    return Single()


def use_up_time(single):
    """Leave no time in this iteration, and end each later time slice after one step."""
    single.hands.step_ms = 3
    while single.node.scheduler.has_time():
        pass


def with_sessions(single, count):
    """Sockets that have opened a session, with request 1."""
    sockets = [Socket(single) for _ in range(count)]
    for socket in sockets:
        socket.send(rq.Connect(0, b"", 60_000, 0, "test"))
    single.pass_ms(200)
    return sockets


def decoded(single):
    """The number of requests that the server has decoded."""
    return sum(conn.traffic.received for conn in single.node.gateway.connections)


@pytest.mark.slow
async def test_a_flood_of_requests_is_decoded_in_slices_and_does_not_block_other_clients(single):
    """One read can hold ten thousand requests. None is lost or reordered."""
    floods, other = [Socket(single) for _ in range(3)], Socket(single)
    single.hands.step_ms = 1
    for socket in floods:
        socket.send(*[get("/", 2)] * 3_000)
    other.send(*[get("/", 2)] * 2)
    assert not any(socket.is_reading for socket in floods)

    steps = [decoded(single)]
    for _ in range(5):
        iterate(single)
        steps.append(decoded(single) - sum(steps))
    assert len(other.replies) == 2
    assert decoded(single) < 9_000 // 2
    steps += growth(single, lambda: decoded(single))

    assert max(steps) < 9_000 // 5
    for socket in floods:
        assert [reply.xid for reply in socket.replies] == list(range(1, 3_001))
        assert socket.is_reading


async def test_input_that_arrives_while_reading_is_paused_keeps_its_order(single):
    """A paused TLS stream still delivers the data that it has already decrypted."""
    socket = Socket(single)
    use_up_time(single)
    socket.send(*[get("/", 2)] * 1_000)
    iterate(single)
    assert not socket.is_reading
    socket.send(get("/", 2))
    single.run()

    assert [reply.xid for reply in socket.replies] == list(range(1, 1_002))
    assert socket.is_reading
    assert not socket.paced.input_bytes()


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("size", [KIB, 5 * KIB, 10 * KIB])
async def test_a_long_first_read_is_decoded_whole_and_in_order(single, size, is_busy):
    """A client may send a long auth request together with its handshake."""
    requests = [rq.Auth("digest", b"a:" + b"x" * size), rq.Connect(0, b"", 60_000, 0, "test")]
    frames = [encode_request(xid, it, 0, 0) for xid, it in enumerate(requests, 1)]
    if is_busy:
        use_up_time(single)
    socket = Socket(single, opening=b"".join([HELLO, bytes([VERSION]), *frames]))
    single.pass_ms(200)

    assert [reply.xid for reply in socket.replies] == [1, 2]
    assert socket.is_reading
    assert not socket.paced.input_bytes()


async def test_the_end_of_decoding_does_not_undo_a_pause_by_the_gateway(single):
    """Otherwise the requests of a client that reads no replies would pile up."""
    socket = Socket(single)
    use_up_time(single)
    socket.send(*[get("/", 2)] * 100)
    socket.paced.pause_reading()
    single.run()
    assert not socket.is_reading

    socket.paced.resume_reading()
    assert socket.is_reading


async def test_short_input_is_decoded_at_once_even_if_the_time_slice_is_used_up(single):
    """A heartbeat therefore never waits, while longer input is deferred."""
    beating, reading = Socket(single), Socket(single)
    use_up_time(single)
    reading.send(*[get("/", 2)] * 100)
    assert decoded(single) == 0
    beating.send(rq.Ping())
    assert decoded(single) == 1


@pytest.mark.parametrize("size", [10 * MIB, 100 * KIB])
async def test_the_slowest_reader_is_closed_when_total_output_exceeds_the_limit(single, size):
    """Buffers that are too small to congest a socket count too, but drained buffers do not."""
    shared = Shared(output_bytes_max=size * 5 // 2)
    sockets = [Socket(single, shared) for _ in range(4)]
    for socket in sockets:
        socket.unsent_bytes = size
        socket.paced.write(b"")
        sockets[0].unsent_bytes = 0

    assert [socket.closing for socket in sockets] == [False, True, False, False]
    assert single.node.gateway.traffic.limits.counts == {"output_bytes": 1}


@pytest.mark.parametrize("piece", [1_000, 100_000])
async def test_the_slowest_sender_is_closed_when_total_input_exceeds_the_limit(
    single, piece, caplog
):
    """Only incomplete requests count towards the limit."""
    shared = Shared(input_bytes_max=250_000)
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


async def test_a_busy_server_applies_a_close_request_that_is_followed_by_a_disconnect(single):
    """The session's ephemeral znodes must not stay until the timeout."""
    (socket,) = with_sessions(single, 1)
    socket.paced.data_received(encode_request(2, rq.Create("/e", b"", OPEN, 1, 0), 1, 0))
    single.run()
    assert single.node.reader.stat("/e")
    use_up_time(single)
    socket.paced.data_received(encode_request(3, rq.Close(), 2, 0))
    socket.paced.connection_lost(None)
    single.run()

    assert single.node.reader.stat("/e") is None


async def test_the_handshake_timeout_spares_a_connection_with_undecoded_input(single):
    """Otherwise a busy server would close reconnecting clients as if they had sent nothing."""
    socket = Socket(single)
    use_up_time(single)
    socket.send(*[get("/", 2)] * 100)
    socket.paced.give_up()
    single.run()

    assert not socket.closing
    assert len(socket.replies) == 100


async def test_a_long_acl_does_not_close_the_connection(single):
    """If a frame with so many entries counted as malformed, the client would resend it forever."""
    socket = Socket(single)
    acl = tuple(Acl(ALL, "sasl", str(number)) for number in range(17_000))
    socket.paced.data_received(encode_request(1, rq.SetAcl("/", acl, -1), 1, 0))
    single.run()

    assert not socket.closing
    assert [reply.xid for reply in socket.replies] == [1]


async def test_during_an_exclusive_job_a_write_is_proposed_but_a_read_waits(single):
    """Such a job, like matching the watches of a large transaction, can take many iterations."""
    writer, reader = with_sessions(single, 2)
    single.node.scheduler.run_alone(iter([None]), dict)

    writer.paced.data_received(encode_request(2, put("/", bytes(50)), 1, 0))
    reader.send(get("/", 2))

    assert single.node.gateway.window.writes_in_flight == 1
    assert len(reader.replies) == 1
    single.run()
    assert [(it.replies[-1].xid, it.replies[-1].code) for it in (writer, reader)] == [(2, 0)] * 2


async def test_sockets_that_the_server_closes_together_are_closed_in_slices(single):
    """Closing 10,000 at once takes 300 ms. Each client first gets a notice with the reason."""
    sockets = [Socket(single) for _ in range(600)]
    use_up_time(single)
    single.node.gateway.end_all("draining", "stopping")

    def closed():
        return sum(socket.closing for socket in sockets)

    steps = [closed(), *growth(single, closed)]

    assert closed() == len(sockets)
    assert max(steps) <= len(sockets) // 4
    assert all([type(it).__name__ for it in s.replies] == ["NoticePush"] for s in sockets)


class WordSocket(Socket):
    """A connection that has sent a four-letter word."""

    def __init__(self, single, word, words):
        self.text, self.unsent_bytes = b"", 0
        self.is_reading, self.closing = True, False
        self.paced = PacedConnection(single.node.gateway, Newcomers(5_000), Shared(), words=words)
        self.paced.connection_made(self)
        self.paced.data_received(word)

    def write(self, data):
        self.text += data


async def test_four_letter_words_run_one_step_per_iteration_but_ruok_is_answered_at_once(single):
    """A hundred `dump` requests in one iteration would block the event loop for three seconds."""
    steps = []
    single.hands.step_ms = 3

    def step(word):
        steps.append(word)
        return word.upper()

    def words(word, _address):
        step(word)
        return (lambda: step(word)) if word == b"dump" else word.upper()

    sockets = [WordSocket(single, it, words) for it in [b"mntr", *[b"dump"] * 5, b"ruok"]]
    sockets[2].paced.data_received(b"\n")
    sockets[3].close()
    assert steps == [b"ruok"]

    assert max(growth(single, steps.__len__)) == 1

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


async def test_a_heartbeat_does_not_wait_behind_its_sessions_request(single):
    """Serving the requests of all other clients can take longer than a session's timeout."""
    *_, last = sockets = with_sessions(single, 100)
    use_up_time(single)
    for socket in sockets:
        socket.send(get("/", 2))
    last.send(rq.Ping())

    single.node.gateway.liveness.send_batch()
    while len(last.replies) == 1:
        assert iterate(single)
    assert sum(len(socket.replies) > 1 for socket in sockets) < 50
    single.run()
    assert [reply.xid for reply in last.replies] == [1, 3, 2]


async def test_members_requests_are_answered_even_if_the_time_slice_is_used_up(single):
    """Clients probe a server with this request. After 0.3 s without a reply they reconnect, which
    adds to the load.
    """
    sockets = [Socket(single) for _ in range(100)]
    use_up_time(single)
    for socket in sockets:
        socket.send(rq.Admin(rq.MEMBERS, {}))

    assert [len(socket.replies) for socket in sockets] == [1] * len(sockets)


async def test_a_flood_of_sync_requests_is_decoded_in_slices(single):
    """A sync is only a few bytes and is served later, but queueing thousands still takes
    too long.
    """
    sockets = with_sessions(single, 20)
    single.hands.step_ms = 1
    for socket in sockets:
        socket.send(*[rq.Sync("/")] * 100)

    assert decoded(single) < 2_000 // 4
    single.pass_ms(200)
    for socket in sockets:
        assert [reply.xid for reply in socket.replies] == list(range(1, 102))
