"""Large writes are admitted, sent and applied in steps, so that a small write waits little."""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model import requests as rq
from coord.model.errors import CorruptionError
from coord.model.limits import MIB, VALUE_BYTES_MAX, WRITE_PART_BYTES
from coord.model.znode import Stat
from coord.node.gateway import quota_counts
from coord.node.gateway.writes.window import LIGHT_IN_FLIGHT_MAX
from coord.node.gateway.writes.part_sender import PARTS_AHEAD, PAUSE_MS_MAX
from coord.store.apply import long_commands, quotas
from coord.store.tables import write_behind
from tests.node import zookeeper as zk
from tests.node.gateway.test_time_slices import MEGABYTE, growth, iterate, write
from tests.node.single import Single, create, get, put

pytestmark = pytest.mark.uncompiled
VALUE = bytes(range(256)) * (5 * MIB // 256)
CLOSE = zk.Request(-11, b"")
LARGE_ACL = [(31, "digest", f"{n}:{'x' * 900}") for n in range(700)]


def roomy_client(single):
    """A ZooKeeper client of a server with a raised request limit."""
    peer = zk.zoo(single)
    peer._codec._max = 20 * MIB
    return peer


def wait_proposed(peer):
    """Run until a long write is encoded, and its first entries are queued."""
    while not peer.conn.in_flight:
        peer.single.hands.soon.popleft()()


def test_a_small_write_passes_the_parts_of_a_large_one():
    """All parts entered the log at once, and every other write waited for them."""
    single = Single(feature_level=2)
    large, small = roomy_client(single), single.client()
    start = small.call(create("/a")).revision
    first, second = large.send(zk.put("/a", VALUE), zk.put("/a", b"last"))
    wait_proposed(large)

    (xid,) = small.send(create("/b"))
    steps = growth(single, single.store.log.written_bytes)

    assert max(steps) < (PARTS_AHEAD + 1) * WRITE_PART_BYTES
    assert small.reply(xid).revision == start + 2
    assert (large.reply(first).err, large.reply(second).err) == (0, 0)
    assert small.call(get("/a")).body[0] == b"last"
    assert single.node.forwarder.resends == 0


@pytest.mark.parametrize("size", [len(VALUE), VALUE_BYTES_MAX])
@pytest.mark.parametrize("data", [b"", bytes(10_000)], ids=["small", "medium"])
def test_a_burst_of_light_writes_does_not_wait_for_all_parts(size, data):
    """After eight writes, a client stayed in line until the large write had ended."""
    single = Single(feature_level=2)
    large, small = roomy_client(single), single.client()
    small.call(create("/a"))
    (xid,) = large.send(zk.put("/a", bytes(size)))
    wait_proposed(large)

    count = 2 if data else 3 * LIGHT_IN_FLIGHT_MAX
    xids = small.send(*[create(f"/{n}", data) for n in range(count)])
    single.run()

    assert [small.reply(it).code for it in xids] == [0] * len(xids)
    assert large.reply(xid).err == 0
    assert small.reply(xids[-1]).revision < Stat.unpack(small.call(get("/a")).body[1]).mzxid


@pytest.mark.parametrize(("is_alone", "ahead"), [(True, PARTS_AHEAD), (False, 1)])
def test_parts_are_sent_one_at_a_time_while_others_write(is_alone, ahead):
    """Two kept every server busy from the first part to the last."""
    single = Single(feature_level=2)
    large, other = roomy_client(single), single.client()
    large.ok(zk.create("/a")) if is_alone else other.call(create("/a"))
    (xid,) = large.send(zk.put("/a", VALUE))
    wait_proposed(large)

    steps = [it // WRITE_PART_BYTES for it in growth(single, single.store.log.written_bytes)]

    assert max(steps) == ahead
    assert large.reply(xid).err == 0


def slow_first_part(took_ms, *, is_alone=False):
    """A client whose first part has just been applied, after ``took_ms``."""
    single = Single(feature_level=2)
    large, other = roomy_client(single), single.client()
    large.ok(zk.create("/a")) if is_alone else other.call(create("/a"))
    large.send(zk.put("/a", VALUE))
    wait_proposed(large)
    single.hands.now_ms += took_ms
    single.run()
    return large


@pytest.mark.parametrize(
    ("is_alone", "took_ms", "pause_ms"), [(True, 30, 0), (False, 30, 30), (False, 90, PAUSE_MS_MAX)]
)
def test_a_pause_follows_each_part_while_others_write(is_alone, took_ms, pause_ms):
    """It leaves the disks idle for about half of the time."""
    large = slow_first_part(took_ms, is_alone=is_alone)

    for _ in range(0, pause_ms, 10):
        assert large.conn.in_flight
        large.single.pass_ms(10)

    assert large.single.client().call(get("/a")).body[0] == VALUE


def test_a_write_is_applied_once_if_its_connection_ends_in_a_pause():
    """The remaining parts leave at once, and the pause's timer finds nothing to send."""
    large = slow_first_part(30)

    large.single.node.gateway.lost(large.conn)
    large.single.pass_ms(100)

    data, stat = large.single.client().call(get("/a")).body
    assert (data, Stat.unpack(stat).version) == (VALUE, 1)


def test_the_largest_value_does_not_get_small_writes_refused():
    """It reached the limit on bytes in flight alone, so other clients backed off for seconds."""
    single = Single(feature_level=2)
    large, small = roomy_client(single), single.client()
    large.send(zk.put("/missing", bytes(VALUE_BYTES_MAX)))
    wait_proposed(large)

    assert small.call(create("/a")).code == 0


def test_lost_parts_are_sent_again():
    """The remaining parts follow them."""
    single = Single(feature_level=2)
    peer = roomy_client(single)
    peer.ok(zk.create("/a"))
    (xid,) = peer.send(zk.put("/a", VALUE))
    wait_proposed(peer)
    assert single.node.forwarder.commands
    single.node.forwarder.commands.clear()

    single.pass_ms(3_000)

    assert peer.reply(xid).err == 0
    assert single.store.reader().get("/a")[0] == VALUE


@pytest.mark.parametrize("is_proposed", [False, True])
def test_a_client_may_hang_up_behind_a_large_write_and_a_close(is_proposed):
    """Both take effect, so its ephemeral znodes do not wait for the session to expire."""
    single = Single(feature_level=2)
    peer = roomy_client(single)
    peer.ok(zk.create("/a"))
    peer.ok(zk.multi(*(zk.create(f"/a/{n}", flags=1) for n in range(100))))
    peer.send(zk.put("/a", VALUE), CLOSE)
    if is_proposed:
        wait_proposed(peer)

    single.node.gateway.lost(peer.conn)
    single.run()

    assert single.store.reader().get("/a")[0] == VALUE
    assert single.store.machine.sessions.get(peer.conn.session) is None


def test_sessions_with_many_ephemerals_close_one_at_a_time():
    """A small write waited for all of them."""
    single = Single(feature_level=2)
    peers, small = [zk.zoo(single) for _ in range(3)], single.client()
    for number, peer in enumerate(peers):
        peer.ok(zk.multi(*(zk.create(f"/{number}-{n}", flags=1) for n in range(600))))
    start = single.store.machine.applied_index
    for peer in peers:
        peer.send(CLOSE)

    assert small.call(create("/a")).revision == start + 2
    assert list(single.store.machine.sessions.rows) == [small.conn.session]


def test_a_large_write_waits_for_a_flush_and_a_small_one_does_not():
    """Apply stopped for the flush instead, with every write behind it."""
    single = Single(feature_level=2)
    large, small = single.client(), single.client()
    write(large, *(create(f"/{n}") for n in range(1_000)))
    single.store.machine.begin_fold()
    (waiting,), (passing,) = large.send(put("/0", MEGABYTE)), small.send(put("/1", b"x"))
    assert single.node.gateway.window.writes_in_flight == 1

    single.run()

    assert small.reply(passing).revision < large.reply(waiting).revision


def test_a_snapshot_on_request_flushes_in_steps(monkeypatch):
    """It holds every write that was applied before the request."""
    single = Single(feature_level=2)
    peer = single.client()
    write(peer, *(create(f"/{n}", bytes(500)) for n in range(1_000)))
    index, taken = single.store.machine.applied_index, []
    sealed, crc32 = [], write_behind.crc32
    monkeypatch.setattr(write_behind, "crc32", lambda *it: (sealed.append(1), crc32(*it))[1])

    assert single.node.housekeeping.take_snapshot(taken.append)
    assert not single.node.housekeeping.take_snapshot(taken.append)
    assert not sealed
    steps = growth(single, lambda: len(sealed) // 2)

    assert max(steps) <= write_behind.STEP_RECORDS < sum(steps)
    assert [it.index for it in taken] == [index]


def test_a_long_transaction_is_decoded_in_steps():
    """A truncated one is corruption, not a shorter transaction."""
    count = 3 * long_commands.DECODED_AT_ONCE + 1
    request = rq.Multi(tuple(create(f"/{n}", b"abc") for n in range(count)))
    payload = commands.STAMP.pack(1, 2) + commands.encode_write(request, 7, 1, 2, 1, None)
    steps = long_commands.decode_in_steps(payload)

    for _ in range(4):
        next(steps)
    with pytest.raises(StopIteration) as end:
        next(steps)

    assert end.value.value == commands.decode(payload)
    with pytest.raises(CorruptionError):
        list(long_commands.decode_in_steps(payload[:-5]))


@pytest.mark.parametrize("in_transaction", [False, True])
def test_writes_continue_while_a_quota_counts_its_subtree(in_transaction, monkeypatch):
    """Apply stopped for the scan, for seconds with a million znodes. The count includes them."""
    monkeypatch.setattr(quotas, "COUNTED_AT_ONCE", 10)
    monkeypatch.setattr(quota_counts, "SMALL_TREE_BYTES", 0)
    monkeypatch.setattr(quotas, "measure_ahead", None)
    single = Single(feature_level=2)
    owner, other = single.client(), single.client()
    write(owner, create("/d", b"1"), *(create(f"/d/{n}", b"abc") for n in range(300)))
    write(owner, create("/zookeeper/quota/d"), create("/dd"))
    stats, counts = create("/zookeeper/quota/d/zookeeper_stats"), single.store.machine.counts
    (xid,) = owner.send(rq.Multi((put("/d", b""), stats)) if in_transaction else stats)
    while not counts.has_work:
        assert iterate(single)

    changes = (rq.Delete("/d/0", -1), put("/d/99", bytes(2_003)), create("/d/1/a", b"xy"))
    (passing,) = other.send(rq.Multi((*changes, put("/dd", b"outside"))))
    while other.reply(passing) is None:
        assert iterate(single)
    assert not counts.is_complete(stats.path)
    single.pass_ms(100)

    assert owner.reply(xid).code == 0
    assert owner.call(get(stats.path)).body[0] == b"count=301,bytes=%d" % (2_900 - in_transaction)
    assert not counts.by_path
    assert not single.store.tree.pins


def test_a_quota_is_created_although_its_announcement_was_lost(monkeypatch):
    """Apply then counts the subtree itself."""
    monkeypatch.setattr(quota_counts, "SMALL_TREE_BYTES", 0)
    single = Single(feature_level=2)
    peer = single.client()
    write(peer, create("/d", b"abc"), create("/zookeeper/quota/d"))
    monkeypatch.setattr(single.node.forwarder, "forward", lambda _command: None)
    stats = create("/zookeeper/quota/d/zookeeper_stats")
    peer.send(stats)

    single.pass_ms(2 * quota_counts.START_MS_MAX)

    assert peer.call(get(stats.path)).body[0] == b"count=1,bytes=3"


@pytest.mark.parametrize("is_close", [False, True])
def test_a_result_does_not_wait_for_a_later_long_command(is_close):
    """Both were applied in one batch, whose results are published together."""
    single = Single(feature_level=2)
    small, large = single.client(), zk.zoo(single)
    large.ok(zk.multi(*(zk.create(f"/{n}", flags=1) for n in range(600))))
    batches, publish = [], single.node.gateway.on_applied
    single.node.gateway.on_applied = lambda it: (batches.append(len(it.changes)), publish(it))
    small.send(create("/a"))
    large.send(CLOSE if is_close else zk.multi(*(zk.put(f"/{n}", b"data") for n in range(600))))

    single.run()

    assert batches == [1, 600]


@pytest.mark.parametrize(
    "heavy",
    [zk.create("/" + "x" * 600_000), zk.create("/a", acl=LARGE_ACL)],
    ids=["path", "ACL"],
)
def test_paths_and_acls_make_a_write_large(heavy):
    """Eight writes of a megabyte each passed as small ones."""
    single = Single(feature_level=2)
    zk.zoo(single).send(*[heavy] * 4)

    assert single.node.gateway.window.writes_in_flight == 1
