"""No request does more than a bounded amount of work in one iteration of the event loop."""

from __future__ import annotations

import random

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.limits import MIB
from coord.node.gateway.reads import long_reads as queries
from coord.store.apply import quotas
from coord.store.query import history
from coord.store.query.reader import TreeReader
from coord.store.tables import write_behind
from coord.store.tables.records import Records
from tests.support.node import zookeeper as zk
from tests.support.node.single import Peer, Single, create, get, put
from tests.support.node.stepping import (
    MEGABYTE,
    ONE_STEP,
    changes,
    fill,
    flushed_sizes,
    growth,
    iterate,
    large_values,
    write,
)

pytestmark = pytest.mark.uncompiled


@pytest.fixture
def scanned(monkeypatch):
    """The sizes of the child records that are read."""
    sizes, children = [], TreeReader._children

    def counted(*arguments):
        for name, record in children(*arguments):
            sizes.append(len(record))
            yield name, record

    monkeypatch.setattr(TreeReader, "_children", counted)
    return sizes


def test_a_slow_slice_is_logged_with_its_request(monkeypatch, caplog):
    single = Single()
    peer = single.client()
    fill(peer, 300)
    children = TreeReader.children

    def slow(*arguments):
        single.hands.take_ms(300)
        return children(*arguments)

    monkeypatch.setattr(TreeReader, "children", slow)
    peer.call(rq.Children("/d", False, 1, "", 0, 0))
    single.pass_ms(20)

    (record,) = [it for it in caplog.records if it.message == "slow time slice"]
    assert (record.request, record.path, record.duration_ms) == ("Children", "/d", 300)
    assert record.session == hex(peer.conn.session)
    assert 0.25 < single.node.scheduler.lag_s.total < 0.35


@pytest.mark.parametrize(
    ("read", "named"),
    [
        (zk.get_acl("/a"), {"request": "GetAcl", "path": "/a"}),
        (zk.multi_read(*[zk.get("/")] * 1_000), {"request": "MultiRead"}),
    ],
    ids=["acl", "multi"],
)
def test_every_slow_slice_of_a_queued_read_is_logged_with_its_session(read, named, caplog):
    """Queued reads share one job, so the job alone does not identify the session."""
    single = Single()
    acl = (Acl(ALL, "world", "anyone"), *(Acl(ALL, "digest", f"{n:0200}:x") for n in range(2_000)))
    single.client().call(rq.Create("/a", b"", acl, 0, 0))
    peer = zk.zoo(single)
    single.hands.step_ms = 1_000

    assert peer.call(read).err == 0

    logged = [vars(it) for it in caplog.records if it.message == "slow time slice"]
    assert len(logged) > 1
    expected = {"session": hex(peer.conn.session), "address": peer.conn.address, **named}
    assert all(it.items() >= expected.items() for it in logged)


def test_reads_that_waited_for_a_read_round_are_served_in_slices():
    """One round confirms the waiting reads of all connections."""
    single = Single(step_ms=ONE_STEP)
    peers = [single.client() for _ in range(10)]
    sent = [peer.send(*[get("/", 0)] * 100) for peer in peers]

    steps = growth(single, lambda: sum(len(peer.link.received) for peer in peers))

    assert 0 < max(steps) < sum(steps) // 10
    for peer, xids in zip(peers, sent, strict=True):
        assert [reply.xid for reply in peer.link.received[1:]] == xids


def test_concurrent_list_watches_share_one_listing(scanned, monkeypatch):
    """Although the directory changes meanwhile, each client gets a listing and then exactly the
    later changes.
    """
    single = Single()
    writer = single.client()
    names = fill(writer, 1_000, b"x")
    peers = [single.client() for _ in range(20)]
    look = TreeReader.look  # Only this takes time, so all requests arrive in one slice.
    monkeypatch.setattr(TreeReader, "look", lambda *it: single.hands.take_ms(5) or look(*it))
    xids = [peer.send(rq.ListWatch("/d", True, True))[0] for peer in peers]
    for number in range(10):
        writer.send(create(f"/d/new-{number}"), acked=writer.seq)
        names.append(f"new-{number}")
        before = len(scanned)
        iterate(single)
        assert len(scanned) - before < 500
    single.run()

    assert len(scanned) < 1_100
    for peer, xid in zip(peers, xids, strict=True):
        listed = [path for path, _, _ in peer.reply(xid).body[2]]
        assert listed[1:] + [it.path for it in changes(peer)] == [f"/d/{it}" for it in names]
    assert not single.store.tree.pins


def test_a_shared_listing_is_filtered_per_client_and_refreshed_after_a_change():
    single = Single(step_ms=ONE_STEP)
    owner, other = single.client(), Peer(single, "192.0.2.9:1")
    other.connect()
    fill(owner, 500)
    owner.call(rq.SetAcl("/d/00007", (Acl(ALL, "ip", "198.51.100.7"),), -1))

    def listed(peer):
        return {path: data for path, data, _ in peer.call(rq.ListWatch("/d", True, True)).body[2]}

    assert ["/d/00007" in listed(peer) for peer in (owner, other, owner)] == [True, False, True]
    owner.call(put("/d/00001", b"new"))
    assert listed(owner)["/d/00001"] == b"new"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_changing_directory_is_read_once_in_slices(seed, scanned, monkeypatch):
    """A change must not restart the read."""
    monkeypatch.setattr("coord.node.gateway.reads.listings.LISTED_AT_ONCE", 40)
    monkeypatch.setattr("coord.node.gateway.reads.listings.CHUNK_NAMES", 2)
    single, dice = Single(step_ms=ONE_STEP), random.Random(seed)
    writer, peer, native = single.client(), zk.zoo(single), single.client()
    names = set(fill(writer, 400))
    history = {single.node.reader.revision: sorted(names)}
    asked = []
    for _ in range(40):
        if not asked or peer.reply(asked[-1]):
            asked += peer.send(zk.children("/d"))
        toggled = {f"{dice.randrange(450):05}{dice.choice(['', 'é'])}" for _ in range(20)}
        operations = [
            rq.Delete(f"/d/{it}", -1) if it in names else create(f"/d/{it}")
            for it in sorted(toggled)
        ]
        names ^= toggled
        history[max(history) + 1] = sorted(names)
        writer.send(rq.Multi(tuple(operations)), acked=writer.seq)
        before = len(scanned)
        iterate(single)
        assert len(scanned) - before <= 41
    single.run()

    assert len(scanned) < 2 * 400
    assert len(asked) > 2
    for reply in map(peer.reply, asked):
        reader = reply.reader()
        assert reader.vector(reader.text) == history[reply.zxid]
    assert native.call(rq.Children("/d", False, 1, "", 0, 0)).body[0] == sorted(names)


def test_listing_slices_are_bounded_by_bytes(scanned):
    single = Single(step_ms=ONE_STEP)
    peer = single.client()
    names = fill(peer, 3_000, bytes(1_000))
    (xid,) = peer.send(rq.Children("/d", False, 1, "", 0, 0))

    assert max(growth(single, lambda: sum(scanned))) < 1_500_000
    assert peer.reply(xid).body[0] == names


def test_long_pages_and_multi_reads_are_read_in_slices(scanned):
    """Pages show the first page's revision, and pinning it does not flush the tree."""
    single = Single(step_ms=ONE_STEP)
    peer, other = single.client(), zk.zoo(single)
    names = fill(peer, 5_000)
    flushes = single.store.machine.flushes
    page, _, more, revision = peer.call(rq.Children("/d", False, 1, "", 300, 0)).body
    write(peer, rq.Delete("/d/04000", -1))
    (xid,) = peer.send(rq.Children("/d", False, 1, page[-1], 10_000, revision))
    (read,) = other.send(zk.multi_read(zk.children("/d"), zk.get("/d")))

    steps = growth(single, lambda: len(scanned))
    assert max(steps) < len(names)
    assert (more, page + peer.reply(xid).body[0]) == (True, names)
    assert other.reply(read).err == 0
    assert (single.store.machine.flushes, single.store.tree.pins) == (flushes, set())


def test_deleted_values_are_not_read_unless_a_watch_requests_values(monkeypatch):
    single = Single(step_ms=ONE_STEP)
    writer, deletes = large_values(single, 3)
    watcher, seen = single.client(), single.node.reader.revision
    watcher.call(rq.Watch("/d", 2, False, None))
    sizes, load = [], Records.load

    def counted(*arguments):
        record = load(*arguments)
        sizes.append(len(record or b""))
        return record

    monkeypatch.setattr(Records, "load", counted)
    monkeypatch.setattr(TreeReader, "_blob", None)
    write(writer, *deletes)
    watcher.call(rq.Watch("/d", 2, False, (single.store.machine.history_id, seen)))

    assert max(sizes) < 1_000
    assert len(changes(watcher)) == 6


@pytest.mark.parametrize("by_itself", [False, True])
def test_a_watcher_of_values_gets_every_deleted_value(by_itself):
    """A few megabytes are sent per iteration, even if the reply to the watcher's own write waits
    behind the events.
    """
    single = Single(step_ms=ONE_STEP)
    writer, deletes = large_values(single, 8)
    watcher = writer if by_itself else single.client()
    watcher.call(rq.Watch("/d", 2, True, None))
    writer.send(rq.Multi(tuple(deletes)))

    steps = growth(single, lambda: len(changes(watcher)))

    assert [it.prev_data for it in changes(watcher)] == [bytes([n]) * 1_000_000 for n in range(8)]
    assert max(steps) <= 4
    writer.call(create("/d/live"))
    assert changes(watcher)[-1].path == "/d/live"


def test_a_large_value_is_sent_to_many_watchers_in_slices():
    """Each stream receives each change once and in order, live or from history."""
    single = Single(step_ms=ONE_STEP)
    writer = single.client()
    writer.call(create("/a"))
    peers = [single.client() for _ in range(30)]
    for peer in peers:
        peer.call(rq.Watch("/a", 1, True, None))
    writer.send(put("/a", MEGABYTE), put("/a", b"small"))

    steps = growth(single, lambda: sum(len(changes(peer)) for peer in peers))

    assert max(steps) <= 12
    assert {tuple(len(it.data) for it in changes(peer)) for peer in peers} == {(1_000_000, 5)}


def test_a_flush_step_is_bounded_by_bytes(monkeypatch):
    """A limit of 128 records alone would allow 128 MB per step."""
    monkeypatch.setattr(write_behind, "EARLY_FLUSH_BYTES", 8 * MIB)
    single = Single(step_ms=ONE_STEP)
    writer = single.client()
    for number in range(5):
        writer.call(create(f"/{number}", MEGABYTE))
    summed = flushed_sizes(monkeypatch)
    single.store.machine.begin_flush()
    single.node.driver.applier.wake()

    steps = growth(single, lambda: sum(summed))

    assert max(steps) < 2 * MIB < sum(steps)


def test_a_batch_of_transactions_is_applied_in_parts(monkeypatch):
    """A batch is published in one step, so its size is bounded by bytes."""
    monkeypatch.setattr("coord.node.core.applier.APPLY_BYTES_MAX", 1_000)
    single = Single(step_ms=ONE_STEP)
    peer = single.client()
    peer.call(create("/a"))
    xids = peer.send(*[rq.Multi((put("/a", bytes(400)),))] * 9)
    writes = peer.link.writes
    single.run()

    assert peer.link.writes - writes == 5
    assert [peer.reply(xid).code for xid in xids] == [0] * 9


@pytest.mark.slow
def test_session_ends_are_published_and_replayed_in_slices(monkeypatch):
    """One short command can delete thousands of znodes at one revision."""
    single = Single(step_ms=ONE_STEP)
    owners, watcher = [single.client() for _ in range(2)], single.client()
    paths = [f"/{number}-{n:04}" for number in range(2) for n in range(1_500)]
    for at in range(0, 3_000, 500):
        write(owners[at // 1_500], *(create(it)._replace(mode=1) for it in paths[at : at + 500]))
    seen, batches, read = single.node.reader.revision, [], []
    delivery, change = single.node.gateway.results._delivery, history._change
    publish = delivery.publish
    delivery.publish = lambda batch: (batches.append(len(batch.changes)), publish(batch))
    monkeypatch.setattr(history, "_change", lambda *it: (read.append(1), change(*it))[1])
    for owner in owners:
        owner.send(rq.Close())
    single.run()
    watcher.send(rq.Watch("/", 2, False, (single.store.machine.history_id, seen)))

    assert max(growth(single, lambda: len(read))) < len(paths) // 4
    assert batches == [1_500, 1_500]
    assert [it.path for it in changes(watcher)] == paths


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_quota_counts_its_subtree_in_steps(in_transaction, monkeypatch):
    """Every server counts the subtree, so a single step would stall them all."""
    monkeypatch.setattr(quotas, "COUNTED_AT_ONCE", 50)
    single = Single(step_ms=ONE_STEP)
    peer = single.client()
    fill(peer, 200, b"abc")
    peer.call(create("/zookeeper/quota/d"))
    counted, scan = [], quotas._stored_children

    def slow(*arguments):
        for child in scan(*arguments):
            counted.append(child)
            yield child

    monkeypatch.setattr(quotas, "_stored_children", slow)
    stats = create("/zookeeper/quota/d/zookeeper_stats")
    (xid,) = peer.send(rq.Multi((put("/d", b"x"), stats)) if in_transaction else stats)

    steps = growth(single, lambda: len(counted))
    assert peer.reply(xid).code == 0
    assert 0 < max(steps) <= 100
    assert peer.call(get(stats.path)).body[0] == b"count=201,bytes=%d" % (600 + in_transaction)


def test_the_watches_of_a_closed_connection_are_dropped_in_slices():
    """A write fires some of the watches while they are being dropped."""
    single = Single(step_ms=ONE_STEP)
    peer, writer = zk.zoo(single), single.client()
    peer.ok(zk.set_watches(0, exist=[f"/{n}" for n in range(7_000)], persistent=["/0"]))
    single.node.gateway.close(peer.conn)
    writer.send(create("/0"))

    steps = growth(single, lambda: -single.node.registry.total())

    assert max(steps) < 1_000
    assert single.node.registry.counts() == (0, 0, 0)


@pytest.mark.parametrize("iterations", [8, 20, 30])
def test_ephemerals_are_listed_in_slices(monkeypatch, iterations):
    """The reply leaves out those that another session deletes while they are read or encoded."""
    monkeypatch.setattr(queries, "OWNED_AT_ONCE", 5)
    single = Single(step_ms=ONE_STEP)
    owner, other = zk.zoo(single), zk.zoo(single)
    paths = [f"/{n:03}" for n in range(100)]
    owner.ok(zk.multi(*(zk.create(it, flags=1) for it in paths)))
    (xid,) = owner.send(zk.ephemerals("/"))
    for _ in range(iterations):
        iterate(single)
    other.send(zk.multi(*map(zk.delete, paths[::2])))
    while iterate(single):
        pass

    reader = owner.reply(xid).reader()
    assert [reader.text() for _ in range(reader.i32())] == paths[1::2]


@pytest.mark.uncompiled
def test_ephemerals_are_sorted_a_page_at_a_time(monkeypatch):
    """They are stored by the hash of their directory, and the reply is in the order of paths."""
    sizes = []
    monkeypatch.setattr(queries, "OWNED_AT_ONCE", 5)
    monkeypatch.setitem(vars(queries), "sorted", lambda it: sizes.append(len(it)) or sorted(it))
    owner = zk.zoo(Single(step_ms=ONE_STEP))
    for n in range(40):
        owner.ok(zk.multi(zk.create(f"/{n:02}"), zk.create(f"/{n:02}/e", flags=1)))

    reader = owner.call(zk.ephemerals("/")).reader()

    assert [reader.text() for _ in range(reader.i32())] == [f"/{n:02}/e" for n in range(40)]
    assert max(sizes) == 5


def test_heartbeats_do_not_wait_for_apply():
    """Otherwise a backlog of large commands would look like a lost quorum, and clients would be
    disconnected.
    """
    single = Single(step_ms=ONE_STEP)
    writer, idle = single.client(), single.client()
    single.node.driver.applier.run = lambda: None
    (written,) = writer.send(create("/a"))
    single.run()
    (ping,) = idle.send(rq.Ping())
    single.pass_ms(500)

    assert writer.reply(written) is None
    assert idle.reply(ping).code == 0


def test_a_busy_server_snapshots_without_flushing_in_one_step():
    """The snapshot follows a flush in steps, and contains the writes that were applied when it
    became due.
    """
    single = Single(step_ms=ONE_STEP)
    writer, snapshots = single.client(), single.store.snapshots
    due = writer.call(create("/a", MEGABYTE)).revision
    snapshots.should_take = lambda: snapshots.newest() is None
    single.store.tree.flush = None
    for _ in range(2):
        single.node.housekeeping.check()
        single.run()
        writer.call(put("/a", MEGABYTE))
    single.store.wait_worker(10)
    single.run()

    assert snapshots.newest().index == due
