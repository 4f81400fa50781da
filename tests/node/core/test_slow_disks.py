"""The leader batches commands behind a fast log write, and proposes them ahead of a slow one."""

from __future__ import annotations

import statistics

import pytest

from coord.model.limits import KIB, MIB
from coord.store.log.raft_log import LogWrite
from tests.support.node.single import Single, create, get, put
from tests.support.node.trio import Trio


class Disk:
    """Gives a server of a ``Trio`` a log writer with group commit, whose syncs take ``sync_ms``."""

    def __init__(self, trio, server, sync_ms):
        self.batches = []
        """The payloads of each entry batch that was submitted."""
        self._hands, self._log, self._sync_ms = trio.hands, server.store.log, sync_ms
        self._syncing, self._queued = [], []
        server.submit = self.submit

    def submit(self, write, on_done):
        self.batches += [entries.payloads for entries in write.slices]
        self._queued.append((write, on_done))
        self._begin()

    def _begin(self):
        if self._queued and not self._syncing:
            self._syncing, self._queued = self._queued, []
            self._hands.call_later(self._sync_ms, self.finish)

    def finish(self):
        finished, self._syncing = self._syncing, []
        if finished:
            self._log.write([write for write, _ in finished])
        self._begin()
        for _, on_done in finished:
            on_done(None)


@pytest.fixture
def trio():
    made = Trio()
    made.leader.client().call(create("/a"))
    return made


@pytest.mark.slow
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("sync_ms", [50, 300])
def test_a_write_on_slow_disks_waits_for_the_sync_in_progress_and_its_own(trio, role, sync_ms):
    """Writes also waited for the leader's sync in progress before any follower received them. The
    rate is high enough that a batch for each write would exceed the batches in flight."""
    client = getattr(trio, role).client()
    for server in trio.servers:
        # Start the disks out of step, as real ones are.
        Disk(trio, server, sync_ms).submit(LogWrite(is_probe=True), lambda _error: None)
        trio.pass_ms(sync_ms // 5, step_ms=1)

    sent_ms, latencies_ms = {}, []
    for _ in range(3 * sync_ms):
        (xid,) = client.send(put("/a", b"1"), acked=len(latencies_ms))
        sent_ms[xid] = trio.hands.now_ms
        client.link.received.clear()
        trio.pass_ms(4, step_ms=1)
        assert [it for it in client.link.received if it.code] == []
        assert not client.link.is_closed
        latencies_ms += [trio.hands.now_ms - sent_ms[it.xid] for it in client.link.received]

    assert statistics.median(latencies_ms[sync_ms:]) < 1.8 * sync_ms


def test_commands_that_arrive_during_a_fast_log_write_share_a_batch(trio):
    client, disk = trio.leader.client(), Disk(trio, trio.leader, sync_ms=3)

    for _ in range(31):
        client.send(put("/a", b"1"))
        trio.pass_ms(1, step_ms=1)
    trio.pass_ms(10, step_ms=1)

    assert sum(map(len, disk.batches)) == 31
    assert len(disk.batches) <= 12


def test_a_busy_event_loop_is_not_mistaken_for_a_slow_disk(trio):
    """The write has finished long ago, but the loop handles two more requests before it notices."""
    client, disk = trio.leader.client(), Disk(trio, trio.leader, sync_ms=1)

    for _ in range(3):
        client.send(put("/a", b"1"))
        trio.run()
        trio.hands.take_ms(20)
    disk.finish()
    trio.run()

    assert list(map(len, disk.batches)) == [1, 2]


def test_a_single_server_batches_all_commands_that_arrive_during_a_slow_log_write():
    single = Single()
    client = single.client()
    single.hands.disk_works = False

    for name in "abcde":
        client.send(create(f"/{name}"))
        single.pass_ms(50)
    assert len(single.hands.writes) == 1

    single.hands.disk_works = True
    assert client.call(get("/e")).code == 0


def test_only_followers_answer_writes_that_the_leader_has_not_synced(trio):
    near, far = trio.leader.client(), trio.follower.client()
    Disk(trio, trio.leader, sync_ms=300)

    (first,) = near.send(put("/a", b"1"))
    trio.pass_ms(20)
    (second,) = far.send(put("/a", b"2"))
    trio.pass_ms(20)
    assert far.reply(second).code == 0
    assert near.reply(first) is None

    trio.pass_ms(300)
    assert near.reply(first).code == 0


def test_a_leader_whose_disk_hangs_holds_a_bounded_amount_of_unsynced_entries(trio):
    """The followers commit the entries, so the limit on uncommitted ones never applies."""
    client, disk = trio.follower.client(), Disk(trio, trio.leader, sync_ms=1_000)

    xids = []
    for _ in range(30):
        xids += client.send(put("/a", bytes(256 * KIB)))
        trio.pass_ms(20)
    assert MIB < sum(len(it) for batch in disk.batches for it in batch) < 4 * MIB

    del trio.leader.submit
    disk.finish()
    disk.finish()
    trio.pass_ms(100)
    assert [client.reply(xid).code for xid in xids] == [0] * 30


def test_each_write_is_applied_once_if_the_leader_is_replaced_with_writes_unfinished(trio):
    """Some of its entries are committed without it, and the others reach no follower."""
    old, client = trio.leader, trio.follower.client()
    Disk(trio, old, sync_ms=1_500)

    xids = []
    for number in range(10):
        old.drops = (object,) if number >= 5 else ()
        xids += client.send(create(f"/a/{number}"))
        trio.pass_ms(20)
    assert old.node.raft.last_index - old.node.raft.durable_index == 10
    trio.pass_ms(1_200)
    old.drops = ()
    trio.pass_ms(4 * 1_500)  # The old leader's new entries can wait behind a test write.

    assert trio.leader is not old
    assert [client.reply(xid).code for xid in xids] == [0] * 10
    assert len({server.node.raft.applied_index for server in trio.servers}) == 1
