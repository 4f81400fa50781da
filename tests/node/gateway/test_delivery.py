"""Watch events are matched and sent in slices, and still precede the replies that reflect them."""

from __future__ import annotations

import random
from functools import partial

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, READ
from coord.model.errors import LimitError
from coord.model.limits import MIB
from coord.node.gateway.base.connection import Pause
from coord.node.gateway.output import event_queues
from coord.protocol.native.client import StreamPush
from coord.store.query.reader import TreeReader
from coord.watch import matching, tables
from coord.watch.tables import WATCH_BYTES, Usage, WatchTable
from tests.support.node import zookeeper as zk
from tests.support.node.single import Peer, Single, create, get, put
from tests.support.node.stepping import (
    ONE_STEP,
    changes,
    fill,
    growth,
    iterate,
    large_values,
    until,
)

pytestmark = pytest.mark.uncompiled
PING = zk.Request(11, b"", -2)


@pytest.fixture
def tiny_slices(monkeypatch):
    """A few watches take several iterations to match."""
    monkeypatch.setattr(matching, "STEP_ITEMS", 4)


def queued_bytes(single):
    """The memory of undelivered events."""
    return single.node._event_queues._size


def heard(peer):
    """The paths of a ZooKeeper client's events so far."""
    return [it.path for it in peer.link.received if isinstance(it, zk.Event)]


def test_many_watchers_of_one_znode_are_notified_in_slices(monkeypatch):
    """Other clients are served between the slices."""
    monkeypatch.setattr(matching, "STEP_ITEMS", 50)
    single = Single(step_ms=ONE_STEP)
    writer, peers = single.client(), [zk.zoo(single) for _ in range(300)]
    for peer in peers:
        peer.call(zk.exists("/a", watch=True))
    (first,) = writer.send(create("/a"))
    until(single, lambda: writer.reply(first))
    (second,) = writer.send(create("/b"))
    until(single, lambda: writer.reply(second))
    assert sum(len(heard(peer)) for peer in peers) < 150

    assert max(growth(single, lambda: sum(len(heard(it)) for it in peers))) < 30
    assert all(heard(peer) == ["/a"] for peer in peers)


@pytest.mark.slow
def test_many_changes_of_one_revision_are_matched_and_sent_in_slices(monkeypatch):
    """One-shot, persistent and recursive watches and a stream each receive every change once."""
    monkeypatch.setattr(matching, "STEP_ITEMS", 200)
    single = Single(step_ms=ONE_STEP)
    paths = [f"/d/{name}" for name in fill(single.client(), 1_500)]
    writer, once, persistent, recursive = (zk.zoo(single) for _ in range(4))
    once.ok(zk.set_watches(1 << 40, data=paths))
    persistent.ok(zk.set_watches(0, persistent=paths))
    recursive.ok(zk.add_watch("/d", 1))
    native = single.client()
    native.call(rq.Watch("/d", 2, False, None))
    work, charge = [0], matching.Matching._is_spent
    monkeypatch.setattr(
        matching.Matching, "_is_spent", lambda it, n: work.append(work.pop() + n) or charge(it, n)
    )
    peers = (once, persistent, recursive)
    writer.send(zk.multi(*map(zk.delete, paths)))

    matched = sent = 0
    while iterate(single):
        now = sum(len(heard(peer)) for peer in peers)
        assert work[0] - matched <= 202
        assert now - sent < 150
        matched, sent = work[0], now

    assert [heard(peer) for peer in peers] == [paths] * 3
    assert [it.path for it in changes(native)] == paths
    pushes = [it for it in native.link.received if isinstance(it, StreamPush)]
    assert [(it.part, it.complete) for it in pushes] == [(0, False), (1, True)]


@pytest.mark.slow
@pytest.mark.usefixtures("tiny_slices")
@pytest.mark.parametrize("seed", range(8))
def test_events_and_replies_stay_ordered_under_random_request_timing(seed):
    """No reply, not even to a ping, carries a revision whose events the client has not received. A
    watch fires for the first change after the read that set it, and for no earlier one.
    """
    single, noise = Single(step_ms=ONE_STEP), random.Random(seed)
    paths = [f"/d/{name}" for name in fill(single.client(), 12)]
    writer, reader, follower = (zk.zoo(single) for _ in range(3))
    follower.ok(zk.add_watch("/d", 1))
    asked = {}
    for _ in range(400):
        choice = noise.randrange(16)
        if choice == 0:
            noise.choice([writer, follower]).send(zk.multi(*(zk.put(it, b"") for it in paths)))
        elif choice < 5:
            path = noise.choice(paths)
            asked[reader.send(zk.get(path, watch=True))[0]] = path
        elif choice < 8:
            noise.choice([reader, follower]).send(noise.choice([PING, zk.sync("/")]))
        iterate(single)
    single.run()

    revisions = sorted({zxid for is_event, zxid in follower.link.trace if is_event})
    assert heard(follower) == paths * len(revisions)
    count = 0
    for is_event, zxid in follower.link.trace:
        count += is_event
        assert is_event or count >= len(paths) * sum(it <= zxid for it in revisions)
    due = {}
    for message, (is_event, zxid) in zip(reader.link.received, reader.link.trace, strict=True):
        if is_event:
            assert due.pop(message.path) == zxid
            continue
        assert all(it > zxid for it in due.values())
        if message.xid in asked:
            due[asked[message.xid]] = next((it for it in revisions if it > zxid), 1 << 60)
    assert set(due.values()) <= {1 << 60}


@pytest.mark.usefixtures("tiny_slices")
def test_a_ping_is_answered_while_changes_are_matched_against_watches():
    """Apply waits for the matching, but heartbeats must not."""
    single = Single(step_ms=ONE_STEP)
    paths = [f"/d/{name}" for name in fill(single.client(), 20)]
    peer = zk.zoo(single)
    before = peer.ok(zk.add_watch("/d", 1)).zxid
    peer.send(zk.multi(*map(zk.delete, paths)))
    until(single, single.node.holds_apply)
    peer.send(PING)

    assert single.node.holds_apply()
    assert peer.link.trace[-1] == (False, before)
    assert peer.reply(-2) is not None


@pytest.mark.usefixtures("tiny_slices")
def test_a_closing_session_receives_its_events_and_then_its_reply():
    """The socket stays open until the queue is sent."""
    single = Single(step_ms=ONE_STEP)
    peer, paths = zk.zoo(single), [f"/{n:02}" for n in range(20)]
    peer.ok(zk.multi(*(zk.create(it, flags=1) for it in paths)))
    peer.ok(zk.add_watch("/", 1))
    peer.ok(zk.Request(-11, b""))

    assert sorted(heard(peer)) == paths
    assert not peer.link.trace[-1][0]
    assert peer.is_closed()
    assert single.node.registry.total() == 0


@pytest.mark.usefixtures("tiny_slices")
def test_queued_events_are_checked_against_the_acl_of_their_revision():
    """Relaxing a znode's ACL later does not reveal the changes made while it was protected."""
    single = Single(step_ms=ONE_STEP)
    writer, watcher = zk.zoo(single), zk.zoo(single)
    closed = [(ALL - READ, "world", "anyone")]
    watcher.ok(zk.add_watch("/", 1))
    watcher.ok(zk.add_watch("/secret", 0))
    single.node.gateway.congested(watcher.conn)
    names = ["/secret", "/secret/x", "/open"]
    writer.ok(zk.multi(*(zk.create(it, acl=closed) for it in names[:2]), zk.create("/open")))
    writer.ok(zk.set_acl("/secret", [(ALL, "world", "anyone")]))
    assert heard(watcher) == []
    single.node.gateway.drained(watcher.conn)
    single.run()

    assert heard(watcher) == ["/open"]


def test_a_stream_that_is_far_behind_replays_history(monkeypatch):
    """A client that does not read uses a bounded amount of server memory, and still misses no
    event.
    """
    monkeypatch.setattr(event_queues, "BEHIND_BYTES", 1 * MIB)
    single = Single(step_ms=ONE_STEP)
    writer, slow = single.client(), single.client()
    writer.call(create("/a"))
    for _ in range(3):
        slow.call(rq.Watch("/a", 1, True, None))
    single.node.gateway.congested(slow.conn)
    for number in range(8):
        writer.call(put("/a", bytes([number]) * 500_000))
    assert queued_bytes(single) < 2 * MIB
    single.node.gateway.drained(slow.conn)
    single.pass_ms(50)

    assert sorted(it.data for it in changes(slow)) == [
        bytes([number]) * 500_000 for number in range(8) for _ in range(3)
    ]


def test_a_client_that_does_not_read_cannot_stop_apply(monkeypatch):
    """Above the queue's limit, events are written to the socket, which has a separate limit that
    disconnects the client.
    """
    monkeypatch.setattr(event_queues, "QUEUED_BYTES_MAX", 10_000)
    single = Single(step_ms=ONE_STEP)
    writer, stuck = zk.zoo(single), zk.zoo(single)
    stuck.ok(zk.add_watch("/", 1))
    single.node.gateway.congested(stuck.conn)
    for number in range(30):
        writer.ok(zk.multi(zk.create(f"/a{number}"), zk.create(f"/b{number}")))
        assert queued_bytes(single) <= 10_000
    assert len(heard(stuck)) > 40

    single.node.gateway.lost(stuck.conn)
    single.run()
    assert queued_bytes(single) == 0


def test_watches_are_limited_per_server():
    """The rejection is counted, and closing a connection frees capacity."""
    single = Single(step_ms=ONE_STEP)
    single.node.registry._bytes_max = 3 * WATCH_BYTES
    full, other = zk.zoo(single), single.client()
    full.ok(zk.set_watches(0, exist=["/a"], persistent=["/b"], recursive=["/c"]))

    assert other.call(get("/", watch=True)).code == LimitError.code
    assert other.call(rq.Watch("/", 1, False, None)).code == LimitError.code
    assert single.node.gateway.traffic.limits.counts == {"watch_bytes": 2}
    single.node.gateway.close(full.conn)
    single.run()
    assert other.call(get("/", watch=True)).code == 0


def test_the_watch_table_is_split_into_small_dicts(monkeypatch):
    """Resizing one large dict would stall the server in proportion to the number of watches."""
    monkeypatch.setattr(tables, "CHUNK_PATHS_MAX", 100)
    usage = Usage()
    table = WatchTable(usage)
    for number in range(5_000):
        table.add("c", f"/{number}")

    assert max(map(len, [*table._shards, *table._chunks["c"]])) <= 100
    assert [table.drop_some("c", 3_000) for _ in range(2)] == [0, 1_000]
    assert (usage.watches, usage.size, usage.paths, any(table._shards)) == (0, 0, 0, False)


@pytest.mark.parametrize(
    "request_",
    [rq.Admin(rq.STATUS, {}), rq.Admin(rq.SESSIONS, {}), rq.Admin(rq.HISTORY, {"path": "/a"})],
)
def test_pipelined_admin_calls_are_answered_in_slices(request_):
    """Calls that must wait for a later slice succeed even without a session."""
    single = Single(step_ms=ONE_STEP)
    single.client().call(create("/a"))
    peer = Peer(single)
    xids = peer.send(*[request_] * 150)

    steps = [len(peer.link.received), *growth(single, lambda: len(peer.link.received))]

    assert max(steps) < 15
    assert [(it.xid, it.code) for it in peer.link.received] == [(xid, 0) for xid in xids]


def test_a_reply_that_is_already_queued_keeps_a_stream_from_switching_to_replay(monkeypatch):
    """Otherwise, if matching takes several slices, the write's reply would arrive before its
    replayed events.
    """
    monkeypatch.setattr(event_queues, "BEHIND_BYTES", 0)
    monkeypatch.setattr(matching, "STEP_ITEMS", 4)
    single = Single(step_ms=ONE_STEP)
    peer, other = single.client(), single.client()
    peer.call(rq.Watch("/", 2, False, None))
    single.node.gateway.congested(peer.conn)
    other.call(create("/a"))
    peer.conn.unpause(Pause.CONGESTED)
    (xid,) = peer.send(rq.Multi(tuple(create(f"/{n}") for n in range(10))))
    single.node.gateway.congested(peer.conn)
    single.run()
    single.node.gateway.drained(peer.conn)
    single.pass_ms(50)

    assert len(changes(peer)) == 11
    assert peer.link.received[-1] is peer.reply(xid)


def test_a_client_with_too_many_events_is_disconnected_instead_of_blocking_apply(monkeypatch):
    """Even a client that reads promptly could otherwise block all writes while its events are
    encoded.
    """
    monkeypatch.setattr(event_queues, "QUEUED_BYTES_MAX", 4 * MIB)
    monkeypatch.setattr(event_queues, "BEHIND_BYTES", 64 * MIB)
    single = Single(step_ms=1)
    writer, greedy, modest = (single.client() for _ in range(3))
    for _ in range(300):
        greedy.call(rq.Watch("/", 2, False, None))
    modest.call(rq.Watch("/", 2, False, None))
    sent = writer.send(*(create(f"/{n}", bytes(900_000)) for n in range(8)))
    until(single, lambda: queued_bytes(single) > 4 * MIB)
    single.hands.now_ms += event_queues.HOLD_MS
    single.hands.later[-1][2]()

    assert not single.node.holds_apply()
    single.run()
    assert [greedy.link.is_closed, modest.link.is_closed] == [True, False]
    assert len(changes(greedy)) < 300
    assert len(changes(modest)) == 8
    assert writer.reply(sent[-1]).code == 0
    assert single.node.gateway.traffic.limits.counts == {"unsent_events": 1}
    assert single.node.registry.total() == 1


@pytest.mark.parametrize("is_late", [False, True])
def test_an_event_never_omits_a_previous_value_that_was_compacted(is_late, monkeypatch):
    """The value is read while the tree still has it. If it is already gone, the connection is
    closed.
    """
    single = Single(step_ms=ONE_STEP)
    (writer, deletes), watcher = large_values(single, 2), single.client()
    watcher.call(rq.Watch("/d", 2, True, None))
    single.node.gateway.congested(watcher.conn)
    floor = property(lambda _reader: 1 << 40, lambda _reader, _floor: None)
    compact = partial(monkeypatch.setattr, TreeReader, "floor", floor)
    if not is_late:
        compact()
    writer.call(rq.Multi(tuple(deletes)))
    compact()
    single.node.gateway.drained(watcher.conn)
    single.run()

    assert [len(it.prev_data) for it in changes(watcher)] == ([] if is_late else [1_000_000] * 2)
    assert watcher.link.is_closed == is_late
    assert single.node.registry.total() == (not is_late)


def test_the_iteration_that_applies_many_changes_does_not_send_all_their_events():
    """Sending shares the time slice with applying."""
    single = Single(step_ms=ONE_STEP)
    paths = [f"/d/{name}" for name in fill(single.client(), 500)]
    writer, *peers = (zk.zoo(single) for _ in range(11))
    for peer in peers:
        peer.ok(zk.add_watch("/d", 1))
    single.pass_ms(100)
    writer.send(zk.multi(*map(zk.delete, paths)))

    until(single, lambda: any(map(heard, peers)))

    assert sum(len(heard(it)) for it in peers) <= 1_500
    single.run()
    assert all(heard(peer) == paths for peer in peers)
