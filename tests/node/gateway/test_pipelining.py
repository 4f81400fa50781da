"""A ZooKeeper session's writes enter the log without waiting for its earlier reads. Each read still
sees only the writes before it.
"""

from __future__ import annotations

import sys
from unittest import mock

import pytest

from coord.model import requests as rq
from coord.model.errors import StorageError
from coord.model.limits import COMMAND_BYTES_MAX, CONNECTION_OUTBOX_BYTES_MAX, MIB
from tests.support.node import single as native
from tests.support.node.failing_apply import fails_with
from tests.support.node.single import Single
from tests.support.node.trio import Trio
from tests.support.node.zookeeper import (
    CHANGED,
    CLOSE,
    EPHEMERAL,
    Event,
    add_watch,
    children,
    count,
    create,
    delete,
    exists,
    get,
    get_acl,
    multi,
    put,
    remove_watches,
    roomy_client,
    sync,
    zoo,
)


@pytest.fixture(params=[0, 1], ids=["idle", "busy"])
def single(request):
    """A busy server's time slices end after a few steps."""
    single = Single(step_ms=request.param)
    peer = zoo(single)
    peer.ok(create("/a", b"old"))
    peer.ok(create("/b"))
    return single


def send_uncommitted(peer, *requests):
    """Send while nothing can commit. Returns the xids and the number of new log entries."""
    single = peer.single
    single.hands.disk_works = False
    before = single.node.driver.log_end
    xids = peer.send(*requests)
    single.run()
    return xids, single.node.driver.log_end - before


def commit(peer, xids):
    """Let everything commit, and return the replies, which must come once and in order."""
    peer.single.hands.disk_works = True
    peer.single.run()
    replies = [it for it in peer.replies() if it.xid >= xids[0]]
    assert [it.xid for it in replies] == xids
    return replies


def data(reply):
    return reply.reader().buffer()


@pytest.mark.parametrize("read", [get, exists, children, get_acl, sync])
def test_a_read_does_not_delay_the_proposal_of_later_writes(single, read):
    peer = zoo(single)
    xids, proposed = send_uncommitted(peer, *[put("/a", b"x"), read("/a")] * 10)
    assert proposed == 10
    replies = commit(peer, xids)
    assert [it.zxid for it in replies[1::2]] == [it.zxid for it in replies[::2]]


@pytest.mark.parametrize("release", [delete("/lock"), multi(delete("/lock")), CLOSE])
@pytest.mark.parametrize("is_congested", [False, True])
def test_a_read_before_a_lock_release_does_not_see_the_next_holders_write(
    single, release, is_congested
):
    holder, successor = zoo(single), zoo(single)
    holder.ok(create("/lock", flags=EPHEMERAL))
    xids, proposed = send_uncommitted(holder, put("/a", b"mine"), get("/a"), release)
    assert proposed == 2
    if is_congested:
        single.node.gateway.congested(holder.conn)
    later, _ = send_uncommitted(successor, create("/lock"), put("/a", b"next"))
    assert [it.err for it in commit(successor, later)] == [0, 0]
    assert data(commit(holder, xids)[1]) == b"mine"


def test_a_watch_fires_for_the_next_write_and_not_for_the_previous_one(single):
    peer = zoo(single)
    xids, _ = send_uncommitted(peer, put("/a", b"1"), get("/a", watch=True), put("/a", b"2"))
    first, read, second = commit(peer, xids)
    assert peer.link.received == [first, read, Event(CHANGED, "/a"), second]


def test_a_read_does_not_wait_for_the_next_write_to_commit():
    single = Single()
    peer = zoo(single)
    send_uncommitted(peer, create("/a", b"1"))
    (read, write), proposed = send_uncommitted(peer, get("/a"), put("/a", b"2"))
    assert proposed == 1
    first, done = single.hands.writes.popleft()
    single.store.log.write([first])
    done(None)
    single.run()
    assert (data(peer.reply(read)), peer.reply(write)) == (b"1", None)


@pytest.mark.parametrize("settings", [{}, {"linearizable_reads": True}])
def test_a_pipelined_read_sees_a_write_that_another_server_has_acknowledged(settings):
    trio = Trio(**settings)
    reader, writer = zoo(trio.follower), zoo(trio.leader)
    trio.follower.stop_applying()
    reader.send(create("/a"), exists("/a"), create("/b"))
    trio.run()
    writer.ok(put("/a", b"new"))
    read, _ = reader.send(get("/a"), put("/a", b"later"))
    trio.run()
    trio.follower.resume_applying()
    assert data(reader.reply(read)) == b"new"


def test_adding_or_removing_a_watch_does_not_delay_later_writes(single):
    peer, write = zoo(single), put("/a", b"x")
    requests = write, add_watch("/a", 0), write, remove_watches("/a", 3), write
    xids, proposed = send_uncommitted(peer, *requests)
    assert proposed == 3
    replies = commit(peer, xids)
    assert peer.link.received == [*replies[:2], Event(CHANGED, "/a"), *replies[2:]]


def test_a_native_read_delays_later_writes_by_default(single):
    requests = native.put("/a", b"1"), native.get("/a"), native.put("/a", b"2")
    assert send_uncommitted(single.client(), *requests)[1] == 1


@pytest.mark.parametrize("read", [children, count])
def test_a_long_read_delays_later_writes(single, read):
    peer = zoo(single)
    peer.ok(multi(*[create(f"/a/{n}") for n in range(300)]))
    xids, proposed = send_uncommitted(peer, put("/b", b""), get("/b"), read("/a"), create("/a/x"))
    assert proposed == 1
    assert commit(peer, xids)[2].reader().i32() == 300


@pytest.mark.slow
def test_a_listing_that_became_long_in_flight_does_not_see_a_later_write(single):
    peer, other = zoo(single), zoo(single)
    send_uncommitted(other, multi(*[create(f"/a/{n}") for n in range(300)]))
    xids, proposed = send_uncommitted(peer, put("/b", b""), children("/a"), create("/a/x"))
    assert proposed == 2
    assert commit(peer, xids)[1].reader().i32() == 300


@pytest.mark.slow
@pytest.mark.parametrize("size", [COMMAND_BYTES_MAX, 3 * MIB], ids=["in parts", "deferred"])
def test_a_read_does_not_see_a_later_large_write(single, size):
    peer = roomy_client(single)
    xids, _ = send_uncommitted(peer, put("/a", b"1"), get("/a"), put("/a", bytes(size)), get("/a"))
    replies = commit(peer, xids)
    assert (data(replies[1]), len(data(replies[3]))) == (b"1", size)


def test_a_rejected_write_is_answered_after_an_earlier_read(single):
    peer = zoo(single)
    single.node.gateway.window.has_space = False
    xids, _ = send_uncommitted(peer, delete("/b"), get("/a"), put("/a", b""), delete("/a"))
    assert [bool(it.err) for it in commit(peer, xids)] == [False, False, True, False]


@pytest.mark.slow
@pytest.mark.parametrize("is_written_first", [True, False])
def test_replies_to_a_client_that_does_not_read_stay_below_the_outbox_limit(
    single, is_written_first
):
    peer, write = zoo(single), put("/a", bytes(100_000))
    if is_written_first:
        peer.ok(write)
        write = put("/b", b"")
    xids, _ = send_uncommitted(peer, write, *[get("/a"), put("/b", b"")] * 200)
    single.node.gateway.congested(peer.conn)
    single.hands.disk_works = True
    zoo(single).ok(put("/b", b"others go on"))
    assert sum(len(it.body) for it in peer.replies()) < CONNECTION_OUTBOX_BYTES_MAX // 2
    single.node.gateway.drained(peer.conn)
    commit(peer, xids)


def test_pending_reads_of_lost_connections_do_not_stop_others_from_pipelining(single):
    zoo(single).ok(put("/a", bytes(900_000)))
    for peer in [zoo(single) for _ in range(5)]:
        assert send_uncommitted(peer, put("/b", b""), get("/a"), put("/b", b""))[1] == 2
        single.node.gateway.lost(peer.conn)
    single.hands.disk_works = True
    assert zoo(single).ok(exists("/b")).stat()["version"] == 10


@pytest.mark.uncompiled
def test_a_batch_that_is_applied_again_answers_each_read_once(single, monkeypatch):
    peer, machine = zoo(single), single.store.machine
    xids, _ = send_uncommitted(peer, put("/a", b"1"), get("/a"), put("/a", b"2"))
    single.node.gateway.congested(peer.conn)
    attempts = [machine.apply_steps, fails_with(StorageError("no space")), machine.apply_steps]

    def next_attempt(*arguments):
        return attempts.pop(0)(*arguments)

    monkeypatch.setattr(machine, "apply_steps", next_attempt)
    single.hands.disk_works = True
    single.pass_ms(300)
    assert data(commit(peer, xids)[1]) == b"1"
    assert not attempts


def test_writes_may_commit_while_their_abandoned_connection_waits_to_be_closed():
    """After a snapshot is installed, all output stops at once, but connections are closed
    in steps.
    """
    single = Single(step_ms=1)
    peer = [zoo(single) for _ in range(30)][-1]
    send_uncommitted(peer, create("/a"), get("/a"), put("/a", b"2"))
    single.node.gateway.abandon_all("draining", "reconnect")
    while single.hands.writes:
        write, done = single.hands.writes.popleft()
        single.store.log.write([write])
        done(None)
    single.hands.disk_works = True
    single.run()
    assert (single.fatal, peer.is_closed(), peer.replies()) == (None, True, [])
    assert data(zoo(single).ok(get("/a"))) == b"2"


@pytest.mark.slow
@pytest.mark.parametrize(("reads", "is_dropped"), [(50, False), (150, True)])
def test_a_client_is_disconnected_if_replies_queued_behind_events_exceed_the_limit(
    single, reads, is_dropped
):
    """The value grows after the size of the replies has been estimated."""
    peer, other = zoo(single), zoo(single)
    peer.ok(add_watch("/", 1))
    single.hands.disk_works = False
    other.send(multi(put("/b", b""), put("/b", b"")))
    xids, _ = send_uncommitted(peer, put("/b", b""))
    send_uncommitted(other, put("/a", bytes(200_000)))
    xids += send_uncommitted(peer, *[get("/a")] * reads, put("/b", b"last"))[0]
    single.node.gateway.congested(peer.conn)
    single.hands.disk_works = True
    single.run()
    assert data(other.ok(get("/b"))) == b"last"
    single.node.gateway.drained(peer.conn)
    single.run()
    assert sum(len(it.body) for it in peer.replies()) < CONNECTION_OUTBOX_BYTES_MAX + MIB
    assert peer.is_closed() == is_dropped
    if not is_dropped:
        commit(peer, xids)


@pytest.mark.slow
@pytest.mark.uncompiled
def test_pipelined_writes_of_many_sessions_are_applied_in_shared_batches():
    single = Single()
    peers, machine = [zoo(single) for _ in range(200)], single.store.machine
    xids = [peer.send(*[put("/", b"x"), get("/")] * 4) for peer in peers]
    with mock.patch.object(machine, "apply_steps", wraps=machine.apply_steps) as batches:
        for peer, sent in zip(peers, xids, strict=True):
            commit(peer, sent)
    assert batches.call_count < 4 * len(peers) // 2


@pytest.mark.parametrize("busy", [1, 2])
@pytest.mark.parametrize("size", [0, 60_000], ids=["places", "budget"])
def test_a_quiet_client_still_pipelines_beside_busy_ones(busy, size):
    """A looping client must leave room for its neighbour's calls."""
    single = Single()
    *loops, quiet = [zoo(single) for _ in range(busy + 1)]
    quiet.ok(create("/large", bytes(size)))
    quiet.ok(create("/small", bytes(3_000)))
    mixed = [get("/large"), put("/", b"")] * 15 + [get("/"), put("/", b"")] * 300
    # Large reads use up the budget for replies before the places run out.
    mixed = [get("/large")] * 11 + mixed
    sent = [send_uncommitted(peer, put("/", b""), *mixed) for peer in loops]

    xids, proposed = send_uncommitted(quiet, put("/", b""), *[get("/small"), put("/", b"")] * 2)

    assert proposed == 3
    assert sent[0][1] > 8
    commit(quiet, xids)
    for peer, (xids, _) in zip(loops, sent, strict=True):
        commit(peer, xids)


def test_later_writes_wait_for_a_count_of_descendants():
    peer = zoo(Single())
    requests = put("/", b"first"), get("/"), count("/"), *[put("/", b"")] * 50
    xids, proposed = send_uncommitted(peer, *requests)
    assert proposed == 1
    assert data(commit(peer, xids)[1]) == b"first"


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [([1, 2, 3], range(3, 4)), (range(1, 50), range(4, 20)), ([1, 2, 20_000, 3], range(2, 3))],
    ids=["few small writes", "many small writes", "a larger write"],
)
def test_only_writes_that_are_exempt_from_a_full_window_overtake_reads(single, sizes, expected):
    """The others stay behind the reads, each of which sees exactly the write before it."""
    peer, neighbour = zoo(single), zoo(single)
    filling, _ = send_uncommitted(neighbour, put("/b", bytes(300_000)))
    requests = [it for size in sizes for it in (put("/a", bytes(size)), get("/a"))]

    xids, proposed = send_uncommitted(peer, *requests)

    assert proposed in expected
    assert [len(data(it)) for it in commit(peer, xids)[1::2]] == list(sizes)
    assert neighbour.reply(filling[0]).err == 0


def test_a_write_that_found_the_window_full_overtakes_a_read_once_there_is_room(single):
    peer, neighbour = zoo(single), zoo(single)
    send_uncommitted(neighbour, put("/b", bytes(300_000)))
    xids, proposed = send_uncommitted(peer, put("/a", b"1"), get("/a"), put("/a", bytes(20_000)))
    assert proposed == 1

    single.node.gateway.lost(neighbour.conn)
    later, proposed = send_uncommitted(peer, put("/a", b"3"))

    assert proposed == 2
    replies = commit(peer, xids + later)
    assert data(replies[1]) == b"1"
    assert data(peer.ok(get("/a"))) == b"3"


def lines_run(call):
    """Measure work in a way that does not depend on the machine's speed."""
    lines, previous = 0, sys.gettrace()

    def trace(*_):
        nonlocal lines
        lines += 1
        return trace

    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(previous)
    return lines


@pytest.mark.uncompiled
def test_the_cost_of_answering_a_write_does_not_grow_with_the_queued_reads():
    def cost(reads):
        single = Single()
        peer = zoo(single)
        (answered,), _ = send_uncommitted(peer, put("/", b"1"))
        xids, _ = send_uncommitted(peer, put("/", b"2"), *[get("/")] * reads)
        first, done = single.hands.writes.popleft()
        single.store.log.write([first])
        lines = lines_run(lambda: (done(None), single.run()))
        assert peer.reply(answered)
        commit(peer, xids)
        return lines

    assert cost(500) < cost(1) + 500


@pytest.mark.uncompiled
def test_the_cost_of_a_members_request_does_not_grow_with_the_queued_reads():
    def cost(reads):
        peer = Single().client()
        xids, _ = send_uncommitted(peer, native.put("/", b""), *[native.get("/")] * reads)
        lines = lines_run(lambda: xids.extend(peer.send(rq.Admin(rq.MEMBERS, ()))))
        assert peer.reply(xids[-1])
        return lines

    assert cost(500) < cost(1) + 500
