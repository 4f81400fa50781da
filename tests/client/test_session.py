"""The client's session state machine, without I/O: exactly-once writes, order, deadlines and
heartbeats.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from coord.model import requests as rq
from coord.model.errors import (
    MisuseError,
    OperationTimeoutError,
    OverloadedError,
    ProtocolError,
    SessionExpiredError,
    SessionMovedError,
    TooLargeError,
)
from coord.protocol.native.client import OPENING
from coord.protocol.native.server import NativeCodec
from coord_client._session.operations import NEVER_MS, Kind, Operation
from coord_client._session.session import ConnectionState, Session
from coord_client._session.settings import SessionSettings
from tests.client.session_world import SECRET, Outcome, World
from tests.support.node.single import Peer, Single, create

COUNTS = st.integers(1, 6)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("submit"), COUNTS),
        st.tuples(st.just("flow"), COUNTS),
        st.tuples(st.just("serve"), COUNTS),
        st.tuples(st.just("deliver"), COUNTS),
        st.tuples(st.just("refuse"), st.integers(1, 3)),
        st.tuples(st.just("tick"), st.sampled_from([1, 20, 40, 400, 4_000])),
        st.sampled_from(
            [("reconnect", 1), ("read", 1), ("cancel", 1), ("disconnect", 1), ("expire", 1)]
        ),
    ),
    max_size=40,
)


class Story:
    """Runs steps on a ``World`` and records the outcomes that callers see."""

    def __init__(self) -> None:
        self.world = attached()
        self.reads: list[Outcome] = []
        self.cancelled: set[bytes] = set()

    def finish(self) -> None:
        """Reconnect and drain all requests, then do the same for three new writes."""
        self.world.settle()
        self.play("submit", 3)
        self.world.settle()

    def play(self, step: str, count: int) -> None:
        """One step."""
        world = self.world
        match step:
            case "submit":
                for _ in range(count):
                    world.submit(b"%d" % len(world.writes))
                world.flush()
            case "flow":
                world.serve(count)
                world.deliver(count)
            case "reconnect":
                world.disconnect()
                world.connect()
                world.serve(2)
                world.deliver()
            case "read":
                self.reads.append(world.read())
                world.flush()
            case "cancel":
                for data, outcome in world.writes[-2:]:
                    if not outcome.done():
                        outcome.is_cancelled = True
                        self.cancelled.add(data)
            case "refuse":
                if world.connection is not None:
                    world.connection.refusals += count
            case "expire":
                world.server.expire()
            case "disconnect":
                world.disconnect()
            case _:
                getattr(world, step)(count)


@pytest.mark.slow
@settings(max_examples=400)
@given(STEPS)
@example([("submit", 1), ("serve", 1), ("reconnect", 1), ("expire", 1)])
@example([("submit", 1), ("serve", 1), ("expire", 1)])
def test_writes_are_applied_at_most_once_and_in_order_under_random_faults(steps: list[Any]) -> None:
    """Every call completes. Success means that the write was applied, and a definite error means
    that it was not.
    """
    story = Story()
    for step, count in steps:
        story.play(step, count)
    story.finish()
    applied = story.world.server.applied

    assert applied == sorted(applied, key=int)
    assert len(applied) == len(set(applied))
    for data, outcome in story.world.writes:
        if data in story.cancelled:
            continue
        assert outcome.done()
        if outcome.reply is not None:
            assert data in applied
        else:
            assert isinstance(outcome.error, SessionExpiredError)
            assert not (outcome.error.definite and data in applied)
    for read in story.reads:
        assert read.reply is not None


@pytest.mark.slow
@given(STEPS)
def test_without_expiry_every_write_succeeds(steps: list[Any]) -> None:
    """Connection losses and transient rejections alone never reach the caller."""
    story = Story()
    for step, count in steps:
        if step not in {"expire", "cancel"}:
            story.play(step, count)
    story.finish()

    assert [data for data, _ in story.world.writes] == story.world.server.applied
    assert all(outcome.reply is not None for _, outcome in story.world.writes)


@given(STEPS)
def test_acked_never_covers_a_write_whose_reply_has_not_arrived(steps: list[Any]) -> None:
    """The server discards the results of acknowledged writes."""
    story = Story()
    for step, count in steps:
        if step != "expire":
            story.play(step, count)
        unanswered = [
            int(data)
            for data, outcome in story.world.writes
            if not outcome.done() and data in story.world.server.applied
        ]
        if unanswered and not story.cancelled:
            position = story.world.server.applied.index(b"%d" % min(unanswered))
            assert story.world.session.acked <= position


FIRST_XID = 3
"""The xid of the first request after Connect and Pipeline."""


def attached(**settings: Any) -> World:
    """Return a ``World`` whose session is attached."""
    world = World(**settings)
    world.connect()
    world.serve(2)
    world.deliver()
    assert world.session.is_attached
    return world


def test_first_bytes_are_hello_and_connect() -> None:
    session = Session(SessionSettings(timeout_ms=7_000, client_name="me"), lambda: 0.0, print)
    session.opened(0)
    ((_, request, _, _),) = NativeCodec().feed(b"".join(session.take_output(0)))

    assert request == rq.Connect(0, b"", 7_000, 0, "me")
    assert session.state is ConnectionState.SUSPENDED


def test_requests_are_not_sent_until_the_session_is_attached() -> None:
    world = World()
    world.submit(b"1")
    world.connect()

    assert len(world.to_server) == 2
    world.serve(2)
    world.deliver()
    assert len(world.to_server) == 1


def test_reconnect_sends_the_session_id_secret_and_last_revision() -> None:
    world = attached()
    world.submit(b"1")
    world.flush()
    world.serve()
    world.deliver()
    session_id = world.session.session_id
    world.disconnect()
    world.session.opened(world.now_ms)
    ((_, request, _, _),) = NativeCodec().feed(b"".join(world.session.take_output(world.now_ms)))

    assert request == rq.Connect(session_id, SECRET, 10_000, world.server.revision, "")


def test_at_most_256_writes_are_in_flight_and_each_reply_admits_one_more() -> None:
    world = attached()
    for number in range(300):
        world.submit(b"%d" % number)
    world.flush()
    assert len(world.to_server) == 256
    world.serve(1)
    world.deliver()

    assert len(world.to_server) == 256
    assert world.session.acked == 1


def test_read_does_not_overtake_queued_writes() -> None:
    world = attached()
    for number in range(257):
        world.submit(b"%d" % number)
    world.read()
    world.flush()

    assert len(world.to_server) == 256


def test_rejected_writes_are_resent_in_order_with_the_same_sequence_numbers() -> None:
    """Nothing is sent until all writes in flight have been answered and the backoff has passed. The
    connection stays the same.
    """
    world = attached()
    assert world.connection is not None
    world.connection.refusals = 1
    outcomes = [world.submit(b"%d" % number) for number in range(3)]
    world.flush()
    world.serve(3)
    world.deliver(2)
    outcomes.append(world.submit(b"3"))
    world.tick(100)
    assert not world.to_server
    world.deliver(1)
    world.tick(1)
    first = NativeCodec()
    first.feed(OPENING)
    sent = first.feed(b"".join(world.to_server))
    world.serve(4)
    world.deliver(4)

    assert [seq for _, _, seq, _ in sent] == [1, 2, 3, 4]
    assert world.server.applied == [b"0", b"1", b"2", b"3"]
    assert world.session.attaches == 1
    assert all(outcome.reply is not None for outcome in outcomes)


def test_unexpected_sequence_gap_causes_a_reconnect() -> None:
    """The handshake shows which writes the server has applied."""
    world = attached()
    outcome = world.submit(b"1")
    world.flush()
    world.to_server.clear()
    world.session.receive(NativeCodec.error(FIRST_XID, 5, -210, "gap"), world.now_ms)

    assert world.session.drop_reason == "the server reported a gap in the write sequence"
    world.flush()
    world.settle()
    assert outcome.reply is not None
    assert world.server.applied == [b"1"]


@pytest.mark.parametrize("error", [SessionExpiredError, SessionMovedError])
def test_write_rejected_for_an_expired_or_moved_session_gets_its_real_result(error) -> None:
    """An earlier copy of the write may have been applied, so the rejection is not its result."""
    world = attached()
    outcome = world.submit(b"1")
    world.flush()
    world.serve()
    world.to_client.clear()
    if error is SessionExpiredError:
        world.server.expire()

    world.session.receive(NativeCodec.error(FIRST_XID, 5, error.code, "gone"), world.now_ms)
    world.settle()

    assert outcome.reply is not None
    assert world.server.applied == [b"1"]


@pytest.mark.parametrize("code", [-8, -114, -203, -6])
def test_later_writes_succeed_if_a_rejected_write_did_not_use_its_sequence_number(
    code: int,
) -> None:
    """The error for a malformed write does not show whether the server consumed the number."""
    world = attached()
    outcome = world.submit(b"0")
    world.flush()
    world.to_server.clear()
    world.session.receive(NativeCodec.error(FIRST_XID, 5, code, "malformed"), world.now_ms)
    assert outcome.error is not None
    later = world.submit(b"1")
    world.flush()
    world.settle()

    assert later.reply is not None
    assert world.server.applied == [b"1"]


def test_client_adopts_a_greater_clock_drift_bound_from_the_server() -> None:
    world = World(drift_ppm=1_000)
    world.session.opened(0)
    body = (7, SECRET, 1, 10_000, 0, {"drift_ppm": 20_000})
    world.session.receive(NativeCodec.reply(1, 7, body), 0)

    assert world.session.hold_until_ms == 10_000 - 201


def test_server_that_lacks_an_acknowledged_write_causes_a_protocol_error() -> None:
    world = attached()
    world.submit(b"1")
    world.flush()
    world.serve()
    world.deliver()
    world.disconnect()
    world.server.last_seq = 0
    world.connect()
    world.serve(2)
    with pytest.raises(ProtocolError, match="was acknowledged"):
        world.deliver()


def test_operation_times_out_exactly_at_its_deadline() -> None:
    """``wake_at_ms`` is the earliest pending deadline."""
    world = World()
    late, early = world.submit(b"1", 500), world.submit(b"2", 200)
    assert world.session.wake_at_ms == world.now_ms + 200
    world.tick(199)
    assert not early.done()
    world.tick(1)
    assert isinstance(early.error, OperationTimeoutError)
    assert early.error.definite
    assert not late.done()
    assert world.session.wake_at_ms == world.now_ms + 300


def test_timeout_of_a_write_in_flight_is_not_definite() -> None:
    world = attached()
    outcome = world.submit(b"1", 100)
    world.flush()
    world.tick(100)

    assert isinstance(outcome.error, OperationTimeoutError)
    assert not outcome.error.definite


def test_timeout_is_definite_after_a_reconnect_shows_the_write_was_not_applied() -> None:
    world = attached()
    outcome = world.submit(b"1", 100)
    world.flush()
    world.disconnect()
    world.connect()
    world.serve(2)
    world.session.receive(world.to_client.popleft(), world.now_ms)  # attached; nothing sent yet
    world.now_ms += 100
    world.session.tick(world.now_ms)

    assert isinstance(outcome.error, OperationTimeoutError)
    assert outcome.error.definite


def test_heartbeats_are_sent_every_third_of_the_session_timeout() -> None:
    world = attached()
    start_ms = world.now_ms
    sent_ms = []
    while world.now_ms < start_ms + 20_000:
        world.tick(world.session.wake_at_ms - world.now_ms)
        if world.to_server:
            sent_ms.append(world.now_ms - start_ms)
        world.serve()
        world.deliver()

    assert sent_ms == [3_333, 6_666, 9_999, 13_332, 16_665, 19_998, 23_331]


def drop_time(world: World, *, answered: type[rq.Request]) -> int:
    """Return the milliseconds until the session drops a server that answers only one kind of
    request.
    """
    start_ms = world.now_ms
    while world.session.drop_reason is None:
        world.now_ms = max(world.now_ms, world.session.wake_at_ms)
        world.session.tick(world.now_ms)
        for frame in world.session.take_output(world.now_ms):
            codec = NativeCodec()
            codec.feed(OPENING)
            ((xid, request, _, _),) = codec.feed(frame)
            if isinstance(request, answered):
                world.session.receive(codec.reply(xid, 1, ()), world.now_ms)
    return world.now_ms - start_ms


def test_unresponsive_server_is_probed_and_then_dropped() -> None:
    world = attached(probe_ms=300)
    world.read()
    world.flush()

    assert drop_time(world, answered=rq.Close) == 600
    assert world.session.drop_reason == "no response from the server for 600 ms"


def test_probe_timeout_allows_for_the_round_trip_time() -> None:
    """Otherwise a client 320 ms from its server would drop the connection at every heartbeat."""
    world = World()
    world.connect()
    world.tick(320)
    world.serve(2)
    world.deliver()
    world.read()
    world.flush()

    assert 300 + 320 < drop_time(world, answered=rq.Close) < 1_500


def test_probe_timeout_allows_for_the_upload_of_a_large_write() -> None:
    """The write takes 1.5 s at 5 Mbit/s. Dropping the connection earlier would only resend it."""
    world = attached()
    world.submit(bytes(900_000))
    world.flush()

    assert 1_500 < drop_time(world, answered=rq.Close) < 4_000


def test_probe_does_not_make_the_server_flush_its_store() -> None:
    """A probe arrives when the server is already slow."""
    single = Single()
    single.client().call(create("/a"))
    world = attached(probe_ms=300)
    world.read()
    world.flush()
    world.to_server.clear()
    world.tick(300)
    (probe,) = world.to_server
    codec = NativeCodec()
    codec.feed(OPENING)
    flushes, stranger = single.store.machine.flushes, Peer(single)

    single.node.gateway.receive(stranger.conn, codec.feed(probe))

    (answer,) = stranger.link.received
    assert answer.code == 0
    assert single.store.machine.flushes == flushes


def test_idle_client_detects_an_unresponsive_server() -> None:
    """An unanswered heartbeat starts the probing."""
    world = attached(probe_ms=300)

    assert drop_time(world, answered=rq.Close) == 3_333 + 600


def test_server_that_answers_only_probes_is_dropped_after_two_thirds_of_the_timeout() -> None:
    """A server that is cut off from the leader answers probes, but confirms no heartbeat."""
    world = attached()
    world.read()
    world.flush()

    assert drop_time(world, answered=rq.Admin) == 6_666
    assert world.session.drop_reason == "no heartbeat was confirmed for 6666 ms"


def test_probe_timeout_doubles_with_each_unresponsive_server() -> None:
    """If one server after another seems frozen, the likely cause is load."""
    world = attached(probe_ms=300)
    times = []
    for _ in range(5):
        world.read()
        world.flush()
        times.append(drop_time(world, answered=rq.Close))
        world.disconnect()
        world.connect()
        world.serve(2)
        world.deliver()

    assert times == [600, 900, 1_500, 2_700, 5_100]


def test_probe_timer_starts_at_the_first_request_after_an_idle_period() -> None:
    world = attached(probe_ms=300)
    world.tick(2_000)
    world.read()
    world.flush()

    assert world.session.wake_at_ms == world.now_ms + 300


def test_unanswered_attach_drops_the_connection() -> None:
    world = World(attach_ms=700)
    world.connect()
    assert world.session.wake_at_ms == world.now_ms + 700
    world.now_ms += 700
    world.session.tick(world.now_ms)

    assert world.session.drop_reason is not None


@pytest.mark.parametrize(
    ("leaders", "waits_ms"),
    [((1, 1, None, 0), [1_500, 5_000, 1_500, 1_500]), ((None, 0, 1), [1_500] * 3)],
)
def test_handshake_timeout_grows_only_for_servers_that_report_a_leader(leaders, waits_ms):
    """Each server in turn reports a leader (1), has none (0), or is frozen (None)."""
    session, now_ms, waited_ms = World(timeout_ms=10_000).session, 0, []
    session.cluster = "ours"
    for leader in leaders:
        session.opened(now_ms)
        if leader is not None:
            status = {"cluster": "ours", "leader": leader}
            session.receive(NativeCodec.reply(session._identify_xid, 0, (status,)), now_ms)
        waited_ms.append(session.wake_at_ms - now_ms)
        now_ms = session.wake_at_ms
        session.tick(now_ms)
        session.lost(session.drop_reason)

    assert waited_ms == waits_ms


def test_a_slow_handshake_is_followed_by_an_early_heartbeat():
    """Otherwise the client would drop the server before the first heartbeat was due."""
    world = World(timeout_ms=4_000)
    world.connect()
    world.now_ms += 1_400
    for _ in range(10):
        world.serve(2)
        world.deliver()
        world.now_ms = world.session.wake_at_ms
        world.session.tick(world.now_ms)
        assert world.session.drop_reason is None
        world.flush()


def test_hold_deadline_counts_from_the_send_time_of_the_connect_or_heartbeat() -> None:
    world = World(timeout_ms=10_000, drift_ppm=1_000)
    world.connect()
    sent_ms = world.now_ms
    world.now_ms += 300
    world.serve(2)
    world.deliver()
    assert world.session.hold_until_ms == sent_ms + 10_000 - 11

    world.tick(3_400)
    ping_ms = world.now_ms
    world.now_ms += 200
    assert world.session.hold_until_ms == sent_ms + 10_000 - 11
    world.serve(1)
    world.deliver()
    assert world.session.hold_until_ms == ping_ms + 10_000 - 11


def test_a_hold_ends_within_the_timeout_that_the_server_granted() -> None:
    """With the longer timeout that it requested, the client would keep a lock that the cluster has
    granted to another client.
    """
    world = World(timeout_ms=10_000, drift_ppm=1_000)
    world.session.opened(0)

    world.session.receive(NativeCodec.reply(1, 7, (7, SECRET, 1, 4_000, 0, {"drift_ppm": 0})), 0)

    assert 0 < world.session.hold_until_ms < 4_000


def test_hold_deadline_survives_a_connection_loss_but_not_an_expiry() -> None:
    world = attached()
    until_ms = world.session.hold_until_ms
    world.disconnect()
    assert world.session.hold_until_ms == until_ms
    world.server.expire()
    world.connect()
    world.serve(2)
    world.deliver()

    assert world.session.state is ConnectionState.EXPIRED
    assert world.session.hold_until_ms == 0


def test_oversized_request_fails_without_using_a_sequence_number() -> None:
    world = attached()
    huge = Outcome()
    parts = tuple(rq.Set("/x", bytes(900_000), -1) for _ in range(3))
    world.session.submit(Operation(rq.Multi(parts), huge, Kind.WRITE, NEVER_MS))
    small = world.submit(b"1")
    world.flush()
    world.serve()
    world.deliver()

    assert isinstance(huge.error, TooLargeError)
    assert small.reply is not None
    assert world.server.last_seq == 1


def test_submit_raises_if_the_queue_is_full_or_the_session_is_absent_or_closed() -> None:
    world = World(waiting_max=1)
    world.submit(b"1")
    with pytest.raises(OverloadedError):
        world.submit(b"2")
    without = World(timeout_ms=0)
    with pytest.raises(MisuseError):
        without.submit(b"1")
    world.session.close()
    with pytest.raises(MisuseError):
        world.submit(b"3")
    assert world.writes[0][1].error is not None


@given(st.integers(1, 7))
def test_replies_are_decoded_from_chunks_of_any_size(size: int) -> None:
    world = attached()
    outcomes = [world.submit(b"%d" % number) for number in range(3)]
    world.flush()
    world.serve(3)
    stream = b"".join(world.to_client)
    for start in range(0, len(stream), size):
        world.session.receive(stream[start : start + size], world.now_ms)

    assert all(outcome.reply is not None for outcome in outcomes)
