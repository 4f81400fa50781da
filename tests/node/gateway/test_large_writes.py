"""Large writes are sent in parts, and applied in steps."""

from __future__ import annotations

import msgpack
import pytest

from coord.model import commands
from coord.model import requests as rq
from coord.model.errors import CorruptionError
from coord.model.limits import VALUE_BYTES_MAX
from coord.model.steps import to_end
from coord.model.znode import Stat
from coord.store.apply import long_commands
from tests.support.node import zookeeper as zk
from tests.support.node.single import Single, create, get
from tests.support.node.stepping import ONE_STEP, flushed_sizes, growth, until, write
from tests.support.node.zookeeper import CLOSE, VALUE, roomy_client

pytestmark = pytest.mark.uncompiled


def wait_proposed(peer):
    """Run until a long write is encoded, and its first entries are queued."""
    while not peer.conn.in_flight:
        peer.single.hands.soon.popleft()()


def test_a_small_write_overtakes_a_large_write_that_is_sent_in_parts():
    """If all parts entered the log at once, every other write would wait for them."""
    single = Single()
    large, small = roomy_client(single), single.client()
    start = small.call(create("/a")).revision
    first, second = large.send(zk.put("/a", VALUE), zk.put("/a", b"last"))
    wait_proposed(large)

    (xid,) = small.send(create("/b"))
    steps = growth(single, single.store.log.written_bytes)

    assert max(steps) < len(VALUE) // 2
    assert small.reply(xid).revision < start + 5 < large.reply(first).zxid
    assert (large.reply(first).err, large.reply(second).err) == (0, 0)
    assert small.call(get("/a")).body[0] == b"last"
    assert single.node.forwarder.resends == 0


def test_a_burst_of_small_writes_completes_in_order_during_a_large_write():
    """The first writes of the burst are exempt from the write window, and the others wait
    for it.
    """
    single = Single()
    large, small = roomy_client(single), single.client()
    small.call(create("/a"))
    (xid,) = large.send(zk.put("/a", VALUE))
    wait_proposed(large)

    xids = small.send(*[create(f"/{n}") for n in range(30)])
    single.run()

    assert [it.xid for it in small.link.received[2:]] == xids
    assert [small.reply(it).code for it in xids] == [0] * len(xids)
    assert large.reply(xid).err == 0
    assert small.reply(xids[0]).revision < large.reply(xid).zxid


def test_a_write_is_applied_once_if_its_connection_ends_between_two_parts():
    """The remaining parts are sent immediately."""
    single = Single()
    large = roomy_client(single)
    start = large.ok(zk.create("/a")).zxid
    large.send(zk.put("/a", VALUE))
    until(single, lambda: single.store.machine.applied_index > start)
    assert large.conn.in_flight

    single.node.gateway.lost(large.conn)
    single.pass_ms(100)

    data, stat = single.client().call(get("/a")).body
    assert (data, Stat.unpack(stat).version) == (VALUE, 1)


def test_a_write_of_the_largest_value_does_not_cause_small_writes_to_be_rejected():
    """If that value alone reached the limit on bytes in flight, other clients would back off for
    seconds.
    """
    single = Single()
    large, small = roomy_client(single), single.client()
    large.send(zk.put("/missing", bytes(VALUE_BYTES_MAX)))
    wait_proposed(large)

    assert small.call(create("/a")).code == 0


def test_lost_parts_are_sent_again():
    single = Single()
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
def test_a_large_write_and_a_close_take_effect_after_the_client_disconnects(is_proposed):
    """Otherwise the client's ephemeral znodes would remain until the session expires."""
    single = Single()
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


def test_a_snapshot_on_request_flushes_in_steps(monkeypatch):
    """The snapshot contains every write that was applied before the request."""
    single = Single(step_ms=ONE_STEP)
    peer = single.client()
    write(peer, *(create(f"/{n}", bytes(500)) for n in range(1_000)))
    index, taken = single.store.machine.applied_index, []
    written = flushed_sizes(monkeypatch)

    assert single.node.housekeeping.take_snapshot(taken.append)
    assert not single.node.housekeeping.take_snapshot(taken.append)
    assert not written
    steps = growth(single, lambda: len(written))

    assert 0 < max(steps) < sum(steps) // 2
    assert [it.index for it in taken] == [index]


def test_a_long_transaction_is_decoded_in_steps():
    """A truncated payload raises CorruptionError instead of decoding as a shorter transaction."""
    count = 6_001
    request = rq.Multi(tuple(create(f"/{n}", b"abc") for n in range(count)))
    payload = commands.STAMP.pack(1, 2) + commands.encode_write(request, 7, 1, 2, 1, None)
    steps = long_commands.decode_in_steps(payload)

    for _ in range(4):
        next(steps)

    assert to_end(steps) == commands.decode(payload)
    with pytest.raises(CorruptionError):
        list(long_commands.decode_in_steps(payload[:-5]))


def test_the_obsolete_quota_count_command_is_applied_as_a_no_op():
    """Version 0.2.0 wrote command 320 to the log before it created a quota."""
    single = Single()
    peer, machine = single.client(), single.store.machine
    write(peer, create("/d", b"abc"), create("/zookeeper/quota/d"))
    stats = create("/zookeeper/quota/d/zookeeper_stats")
    index, tree = machine.applied_index, single.node.reader.look("/", "", 100)

    single.node.forwarder.forward(msgpack.packb((320, 0, 0, 0, 0, None, stats.path)))
    single.run()

    assert (machine.applied_index, single.fatal) == (index + 1, None)
    assert single.node.reader.look("/", "", 100) == tree
    peer.call(create("/d/later", b"de"))
    assert peer.call(stats).code == 0
    assert peer.call(get(stats.path)).body[0] == b"count=2,bytes=5"


@pytest.mark.parametrize("is_close", [False, True])
def test_a_result_does_not_wait_for_a_later_long_command(is_close):
    """The results of a batch are published together, so the long command needs a separate batch."""
    single = Single()
    small, large = single.client(), zk.zoo(single)
    large.ok(zk.multi(*(zk.create(f"/{n}", flags=1) for n in range(600))))
    batches, publish = [], single.node.gateway.results.on_applied
    single.node.gateway.results.on_applied = lambda it: (
        batches.append(len(it.changes)),
        publish(it),
    )
    small.send(create("/a"))
    large.send(CLOSE if is_close else zk.multi(*(zk.put(f"/{n}", b"data") for n in range(600))))

    single.run()

    assert batches == [1, 600]
