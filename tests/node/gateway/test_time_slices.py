"""No request does more than a bounded amount of work in one iteration of the event loop."""

from __future__ import annotations

import random

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.events import Change
from coord.model.limits import MIB
from coord.node.gateway.reads import long_reads as queries
from coord.node.gateway.writes.window import MEDIUM_PASSING_MAX, WINDOW_BYTES
from coord.node.gateway.disposal import FREED_AT_ONCE
from coord.node.gateway.reads.listings import LISTED_AT_ONCE, LISTED_BYTES_AT_ONCE
from coord.node.gateway.reads.short_reads import READ_WORK
from coord.node.gateway.watches.streams import DROPPED_AT_ONCE
from coord.node.gateway.watches.subtrees import ENTRIES_AT_ONCE
from coord.node.gateway.watches.history_cache import LONG_REVISION_CHANGES
from coord.node.scheduler import INLINE_WORK, REST_MS, SLOW_SLICE_MS, TURN_WORK, TimeSlices
from coord.protocol.native.client import StreamPush
from coord.store.apply import quotas
from coord.store.query import history
from coord.store.query.reader import TreeReader
from coord.store.tables import write_behind
from coord.store.tables.records import Records
from tests.node import zookeeper as zk
from tests.node.single import Hands, Peer, Single, create, get, put

pytestmark = pytest.mark.uncompiled
MEGABYTE = bytes(1_000_000)


def iterate(single):
    """Run one iteration of the loop, and finish one log write. False if there was nothing to do."""
    hands = single.hands
    had_work = bool(hands.soon or hands.writes)
    for _ in range(len(hands.soon)):
        hands.soon.popleft()()
    if hands.writes:
        write, done = hands.writes.popleft()
        single.store.log.write([write])
        done(None)
    return had_work


def growth(single, measure):
    """How much ``measure()`` grows in each iteration until the server is idle."""
    steps, before = [], measure()
    while iterate(single):
        steps.append(measure() - before)
        before += steps[-1]
    return steps


def write(peer, *operations):
    """Commit a transaction."""
    (xid,) = peer.send(rq.Multi(operations), acked=peer.seq)
    peer.single.run()
    assert peer.reply(xid).code == 0


def fill(peer, count, data=b""):
    """Create /d with children, and return their names."""
    names = [f"{n:05}" for n in range(count)]
    peer.call(create("/d"))
    for at in range(0, count, 500):
        write(peer, *(create(f"/d/{name}", data) for name in names[at : at + 500]))
    return names


def changes(peer):
    """The changes that a client's streams have received."""
    return [c for it in peer.link.received if isinstance(it, StreamPush) for c in it.changes]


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


def test_a_short_job_does_not_wait_for_long_ones():
    """Long jobs rotate, one slice per iteration; deferred work runs before all of them."""
    hands, ran = Hands(), []
    slices = TimeSlices(hands, hands)
    for name in "abc":
        slices.add(lambda name=name: ran.append(name), dict)
    hands.soon.popleft()()
    slices.defer(lambda: ran.append("short") is None, dict)
    for _ in range(3):
        hands.soon.popleft()()

    assert ran == ["a", "short", "b", "c", "a"]


def test_long_jobs_rest_after_a_slice_that_overran():
    """Deferred work goes on meanwhile, so a write does not meet such a slice at every step."""
    hands, ran = Hands(), []
    slices = TimeSlices(hands, hands)

    def slow():
        hands.now_ms += REST_MS
        return ran.append("slow")

    slices.add(slow, dict)
    hands.soon.popleft()()
    slices.defer(lambda: ran.append("short") is None, dict)
    hands.soon.popleft()()
    assert (ran, len(hands.soon)) == (["slow", "short"], 0)
    hands.later.pop()[2]()
    hands.soon.popleft()()
    assert ran == ["slow", "short", "slow"]


def test_a_slow_slice_is_logged_with_its_request(monkeypatch, caplog):
    """The log names the session, the request and the path, and the lag reaches the histogram."""
    single = Single()
    peer = single.client()
    fill(peer, 300)
    children = TreeReader.children

    def slow(*arguments):
        single.hands.now_ms += 3 * SLOW_SLICE_MS
        return children(*arguments)

    monkeypatch.setattr(TreeReader, "children", slow)
    peer.call(rq.Children("/d", False, 1, "", 0, 0))
    single.pass_ms(20)

    (record,) = [it for it in caplog.records if it.message == "slow time slice"]
    assert (record.request, record.path, record.duration_ms) == ("Children", "/d", 300)
    assert record.session == hex(peer.conn.session)
    assert 0.25 < single.node.slices.lag_s.total < 0.35


@pytest.mark.parametrize(
    ("read", "named"),
    [
        (zk.get_acl("/a"), {"request": "GetAcl", "path": "/a"}),
        (zk.multi_read(*[zk.get("/")] * 1_000), {"request": "MultiRead"}),
    ],
    ids=["acl", "multi"],
)
def test_every_slice_of_a_queued_read_names_its_session(read, named):
    """Such reads share one job, whose warning gave only the kind of request."""
    single, logged = Single(feature_level=2), []
    acl = (Acl(ALL, "world", "anyone"), *(Acl(ALL, "digest", f"{n:0200}:x") for n in range(2_000)))
    single.client().call(rq.Create("/a", b"", acl, 0, 0))
    peer = zk.zoo(single)
    single.node.slices.report = lambda _took_ms, describe: logged.append(describe())

    assert peer.call(read).err == 0

    assert len(logged) > 1
    expected = {"session": hex(peer.conn.session), "address": peer.conn.address, **named}
    assert logged == [expected] * len(logged)


def test_reads_that_waited_for_a_round_are_served_in_slices():
    """Confirming one round used to serve every waiting read of every connection at once."""
    single = Single()
    peers = [single.client() for _ in range(10)]
    sent = [peer.send(*[get("/", 0)] * 600) for peer in peers]

    steps = growth(single, lambda: sum(len(peer.link.received) for peer in peers))

    assert 0 < max(steps) <= (INLINE_WORK + 3 * TURN_WORK) // READ_WORK < sum(steps)
    for peer, xids in zip(peers, sent, strict=True):
        assert [reply.xid for reply in peer.link.received[1:]] == xids


def test_a_herd_of_views_shares_one_listing(scanned):
    """Even while the group changes: each view gets a listing and then exactly what followed it."""
    single = Single()
    writer = single.client()
    names = fill(writer, 1_000, b"x")
    peers = [single.client() for _ in range(20)]
    xids = [peer.send(rq.ListWatch("/d", True, True))[0] for peer in peers]
    for number in range(10):
        writer.send(create(f"/d/new-{number}"), acked=writer.seq)
        names.append(f"new-{number}")
        before = len(scanned)
        iterate(single)
        assert len(scanned) - before <= ENTRIES_AT_ONCE + 1
    single.run()

    assert len(scanned) < 1_100
    for peer, xid in zip(peers, xids, strict=True):
        listed = [path for path, _, _ in peer.reply(xid).body[2]]
        assert listed[1:] + [it.path for it in changes(peer)] == [f"/d/{it}" for it in names]
    assert not single.store.tree.pins


def test_a_shared_listing_shows_each_client_what_it_may_read():
    """In either order of asking, and a change makes the next listing a new one."""
    single = Single()
    owner, other = single.client(), Peer(single, "192.0.2.9:1")
    other.connect()
    fill(owner, 500)
    owner.call(rq.SetAcl("/d/00007", (Acl(ALL, "ip", "198.51.100.7"),), -1))

    def listed(peer):
        return {path: data for path, data, _ in peer.call(rq.ListWatch("/d", True, True)).body[2]}

    assert ["/d/00007" in listed(peer) for peer in (owner, other, owner)] == [True, False, True]
    owner.call(put("/d/00001", b"new"))
    assert listed(owner)["/d/00001"] == b"new"


@pytest.mark.parametrize("seed", range(3))
def test_a_changing_directory_is_read_once_in_slices(seed, scanned, monkeypatch):
    """Reading used to start over after each change, and then read everything in one step."""
    monkeypatch.setattr("coord.node.gateway.reads.listings.LISTED_AT_ONCE", 40)
    monkeypatch.setattr("coord.node.gateway.reads.listings.CHUNK_NAMES", 2)
    single, dice = Single(), random.Random(seed)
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
    """Children with large records make for fewer names per slice."""
    single = Single()
    peer = single.client()
    names = fill(peer, 1_500, bytes(1_000))
    (xid,) = peer.send(rq.Children("/d", False, 1, "", 0, 0))

    assert max(growth(single, lambda: sum(scanned))) < LISTED_BYTES_AT_ONCE + 5_000
    assert peer.reply(xid).body[0] == names


def test_long_pages_and_multi_reads_are_read_in_slices(scanned):
    """Pages show the first page's revision, and pinning it does not flush the tree."""
    single = Single()
    peer, other = single.client(), zk.zoo(single)
    names = fill(peer, 5_000)
    folds = single.store.machine.folds
    page, _, more, revision = peer.call(rq.Children("/d", False, 1, "", 300, 0)).body
    write(peer, rq.Delete("/d/04000", -1))
    (xid,) = peer.send(rq.Children("/d", False, 1, page[-1], 10_000, revision))
    (read,) = other.send(zk.multi_read(zk.children("/d"), zk.get("/d")))

    assert max(growth(single, lambda: len(scanned))) <= LISTED_AT_ONCE + 1
    assert (more, page + peer.reply(xid).body[0]) == (True, names)
    assert other.reply(read).err == 0
    assert (single.store.machine.folds, single.store.tree.pins) == (folds, set())


def large_values(single, count):
    """A client that has stored flushed values of 1 MB, and the requests that delete them."""
    writer = single.client()
    writer.call(create("/d"))
    for number in range(count):
        writer.call(create(f"/d/{number}", bytes([number]) * 1_000_000))
    single.store.machine.fold()
    return writer, [rq.Delete(f"/d/{number}", -1) for number in range(count)]


def test_deleted_values_are_not_read_unless_watched(monkeypatch):
    """Deleting used to load every value, and so did resuming any stream afterwards."""
    single = Single()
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
    """A few megabytes per iteration, also if its own write waits for the events."""
    single = Single()
    writer, deletes = large_values(single, 8)
    watcher = writer if by_itself else single.client()
    watcher.call(rq.Watch("/d", 2, True, None))
    writer.send(rq.Multi(tuple(deletes)))

    steps = growth(single, lambda: len(changes(watcher)))

    assert [it.prev_data for it in changes(watcher)] == [bytes([n]) * 1_000_000 for n in range(8)]
    assert max(steps) <= 4
    writer.call(create("/d/live"))
    assert changes(watcher)[-1].path == "/d/live"


def test_a_large_value_reaches_a_crowd_in_slices():
    """Each stream hears each change once and in order, live or from history."""
    single = Single()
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
    """It was bounded by 128 records, which can be 128 MB."""
    monkeypatch.setattr(write_behind, "EARLY_FOLD_BYTES", 8 * MIB)
    single = Single()
    writer = single.client()
    for number in range(5):
        writer.call(create(f"/{number}", MEGABYTE))
    summed, crc32 = [0], write_behind.crc32
    monkeypatch.setattr(
        write_behind, "crc32", lambda *it: (summed.append(len(it[0])), crc32(*it))[1]
    )
    single.store.machine.begin_fold()
    single.node.driver.wake()

    steps = growth(single, lambda: sum(summed))

    assert max(steps) < 2 * MIB < sum(steps)


@pytest.mark.parametrize(
    "heavy",
    [put("/a", MEGABYTE), rq.Multi((put("/a", b""),) * 1_000)],
    ids=["large values", "long transactions"],
)
def test_a_small_write_does_not_queue_behind_a_flood(heavy):
    """Heavy writers take turns, in order and without errors, and the small write passes them."""
    single = Single()
    small, floods = single.client(), [single.client() for _ in range(3)]
    start = small.call(create("/a")).revision
    sent = [peer.send(*[heavy] * 4) for peer in floods]
    assert single.node.gateway.window.bytes_in_flight < WINDOW_BYTES + MIB

    assert small.call(put("/a", b"x")).revision <= start + 4

    pairs = zip(floods, sent, strict=True)
    revisions = [[peer.reply(xid).revision for xid in xids] for peer, xids in pairs]
    assert {reply.code for peer in floods for reply in peer.link.received} == {0}
    assert all(own == sorted(own) for own in revisions)
    assert revisions[2][0] < revisions[1][-1]
    assert single.node.gateway.window.bytes_in_flight == 0


@pytest.mark.parametrize(("size", "passed"), [(100, 8), (5_000, 1), (15_000, 1)])
def test_few_bytes_of_a_pipeline_pass_a_full_window(size, passed):
    """Eight writes of any size below 16 KiB did: 12 MB from a hundred connections."""
    single = Single()
    flood, peer = single.client(), single.client()
    peer.call(create("/a"))
    flood.send(put("/a", MEGABYTE))

    xids = peer.send(*[put("/a", bytes(size))] * 10)

    assert len(peer.conn.in_flight) == passed
    single.pass_ms(10)
    assert [peer.reply(xid).code for xid in xids] == [0] * 10


@pytest.mark.parametrize("pipelined", [1, 2])
def test_a_crowd_of_medium_writes_takes_turns(pipelined):
    """A small write passes them, and they go on although other writes keep the window full."""
    single = Single()
    small, peers = single.client(), [single.client() for _ in range(100)]
    start = small.call(create("/a")).revision
    single.node.gateway.window.writes_in_flight += 1_000

    sent = [peer.send(*[put("/a", bytes(15_000))] * pipelined) for peer in peers]

    assert small.call(put("/a", b"x")).revision == start + MEDIUM_PASSING_MAX + 1
    revisions = [peer.reply(xids[-1]).revision for peer, xids in zip(peers, sent, strict=True)]
    assert revisions == sorted(revisions)


def test_a_small_write_follows_a_large_one_of_its_session_at_once():
    """Such as the release of a lock."""
    single = Single()
    peer = single.client()

    peer.send(create("/a", MEGABYTE), create("/b"))

    assert len(peer.conn.in_flight) == 2


def test_a_waiting_medium_write_and_a_close_survive_a_hang_up():
    """They cannot stay in line without their connection."""
    single = Single()
    flood, peer = single.client(), single.client()
    peer.call(create("/a"))
    session = peer.conn.session
    flood.send(put("/a", MEGABYTE))
    peer.send(*[put("/a", bytes(15_000))] * 15, put("/a", bytes(14_000)), rq.Close())

    single.node.gateway.lost(peer.conn)
    single.run()

    assert len(flood.call(get("/a")).body[0]) == 14_000
    assert single.store.machine.sessions.get(session) is None


def test_a_batch_of_transactions_is_applied_in_parts(monkeypatch):
    """A batch is published in one step, so its size is bounded by bytes."""
    monkeypatch.setattr("coord.node.core.applier.APPLY_BYTES_MAX", 1_000)
    single = Single()
    peer = single.client()
    peer.call(create("/a"))
    xids = peer.send(*[rq.Multi((put("/a", bytes(400)),))] * 9)
    writes = peer.link.writes
    single.run()

    assert peer.link.writes - writes == 5
    assert [peer.reply(xid).code for xid in xids] == [0] * 9


@pytest.mark.parametrize("is_watched", [False, True])
def test_a_large_batch_is_freed_in_slices(is_watched, monkeypatch):
    """Its changes were freed together, after the batch or after its last event."""
    single, freed = Single(feature_level=2), []
    peer = zk.zoo(single)
    peer.ok(zk.create("/a"))
    if is_watched:
        single.client().call(rq.Watch("/", 2, False, None))
    counted = type("Counted", (Change,), {"__del__": lambda _self: freed.append(1)})
    monkeypatch.setattr("coord.store.apply.tree.Change", counted)
    count = 5 * FREED_AT_ONCE

    peer.send(zk.multi(*[zk.put("/a", b"x")] * count))
    steps = growth(single, lambda: len(freed))

    assert sum(steps) == count
    assert max(steps) <= 2 * FREED_AT_ONCE


def test_session_ends_are_published_and_replayed_in_slices(monkeypatch):
    """One short command can delete thousands of znodes at one revision."""
    single = Single()
    owners, watcher = [single.client() for _ in range(2)], single.client()
    paths = [f"/{number}-{n:04}" for number in range(2) for n in range(1_500)]
    for at in range(0, 3_000, 500):
        write(owners[at // 1_500], *(create(it)._replace(mode=1) for it in paths[at : at + 500]))
    seen, batches, read = single.node.reader.revision, [], []
    delivery, change = single.node.gateway._delivery, history._change
    publish = delivery.publish
    delivery.publish = lambda batch: (batches.append(len(batch.changes)), publish(batch))
    monkeypatch.setattr(history, "_change", lambda *it: (read.append(1), change(*it))[1])
    for owner in owners:
        owner.send(rq.Close())
    single.run()
    watcher.send(rq.Watch("/", 2, False, (single.store.machine.history_id, seen)))

    assert max(growth(single, lambda: len(read))) <= LONG_REVISION_CHANGES + 1
    assert batches == [1_500, 1_500]
    assert [it.path for it in changes(watcher)] == paths


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_quota_counts_its_subtree_in_steps(in_transaction, monkeypatch):
    """Every server counts, so doing it in one step stalled them all."""
    monkeypatch.setattr(quotas, "COUNTED_AT_ONCE", 50)
    single = Single()
    peer = single.client()
    fill(peer, 200, b"abc")
    peer.call(create("/zookeeper/quota/d"))
    counted, scan = [], quotas._stored_children

    def slow(*arguments):
        for child in scan(*arguments):
            counted.append(child)
            single.hands.now_ms += 1
            yield child

    monkeypatch.setattr(quotas, "_stored_children", slow)
    stats = create("/zookeeper/quota/d/zookeeper_stats")
    (xid,) = peer.send(rq.Multi((put("/d", b"x"), stats)) if in_transaction else stats)

    steps = growth(single, lambda: len(counted))
    while peer.reply(xid) is None:  # Apply rests after each of these slow steps.
        before = len(counted)
        single.pass_ms(10)
        steps.append(len(counted) - before)
    assert max(steps) == 50
    assert peer.call(get(stats.path)).body[0] == b"count=201,bytes=%d" % (600 + in_transaction)


def test_the_watches_of_a_closed_connection_are_dropped_in_slices():
    """A change that fires some of them meanwhile harms nobody."""
    single = Single()
    peer, writer = zk.zoo(single), single.client()
    peer.ok(zk.set_watches(0, exist=[f"/{n}" for n in range(7_000)], persistent=["/0"]))
    single.node.gateway.close(peer.conn)
    writer.send(create("/0"))

    steps = growth(single, lambda: -single.node.registry.total())

    assert max(steps) <= DROPPED_AT_ONCE + 1
    assert single.node.registry.counts() == (0, 0, 0)


@pytest.mark.parametrize("iterations", [8, 20, 30])
def test_ephemerals_are_listed_in_slices(monkeypatch, iterations):
    """The reply leaves out those that another session deletes while they are read or encoded."""
    monkeypatch.setattr(queries, "OWNED_AT_ONCE", 5)
    single = Single()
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
    assert not single.node.turns.found


@pytest.mark.uncompiled
def test_ephemerals_are_sorted_a_page_at_a_time(monkeypatch):
    """They are stored by the hash of their directory, and the reply is in the order of paths."""
    sizes = []
    monkeypatch.setattr(queries, "OWNED_AT_ONCE", 5)
    monkeypatch.setitem(vars(queries), "sorted", lambda it: sizes.append(len(it)) or sorted(it))
    owner = zk.zoo(Single())
    for n in range(40):
        owner.ok(zk.multi(zk.create(f"/{n:02}"), zk.create(f"/{n:02}/e", flags=1)))

    reader = owner.call(zk.ephemerals("/")).reader()

    assert [reader.text() for _ in range(reader.i32())] == [f"/{n:02}/e" for n in range(40)]
    assert max(sizes) == 5


def test_heartbeats_do_not_wait_for_apply():
    """A backlog of large commands used to look like a lost quorum, and clients were closed."""
    single = Single()
    writer, idle = single.client(), single.client()
    single.node.driver.applier.run = lambda: None
    (written,) = writer.send(create("/a"))
    single.run()
    (ping,) = idle.send(rq.Ping())
    single.pass_ms(500)

    assert writer.reply(written) is None
    assert idle.reply(ping).code == 0


def test_a_busy_server_snapshots_without_flushing_in_one_step():
    """The snapshot follows a flush in steps, and holds what was applied when it became due."""
    single = Single()
    writer, snapshots = single.client(), single.store.snapshots
    due = writer.call(create("/a", MEGABYTE)).revision
    snapshots.should_take = lambda: snapshots.newest() is None
    single.store.tree.fold = None
    for _ in range(2):
        single.node.housekeeping.check()
        single.run()
        writer.call(put("/a", MEGABYTE))
    single.store.wait_worker(10)
    single.run()

    assert snapshots.newest().index == due


def test_medium_writes_do_not_starve_a_large_one():
    """They refilled the window between its becoming free and the large write's turn."""
    single = Single()
    large, peers = single.client(), [single.client() for _ in range(30)]
    start = large.call(create("/a")).revision
    for peer in peers:
        peer.send(*[put("/a", bytes(15_000))] * 20)

    (xid,) = large.send(put("/a", bytes(100_000)))
    single.pass_ms(10)

    assert large.reply(xid).revision < start + 200
    assert not any(peer.conn.backlog for peer in peers)
