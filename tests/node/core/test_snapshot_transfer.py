"""A follower catches up through a snapshot, even if the first attempt fails."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord.model.errors import StorageError
from coord.store.log.raft_log import LogWrite
from tests.support.node.single import create
from tests.support.node.trio import Trio
from tests.support.store.store_fixtures import state_of


def fall_behind_the_log(trio, follower):
    """Make the follower miss entries that the leader then compacts."""
    leader, handler = trio.leader, follower.handler
    follower.handler = SimpleNamespace(on_messages=lambda *_: None)
    assert leader.client().call(create("/missed")).code == 0
    taken = []
    leader.store.snapshots.take(taken.append)
    trio.run()
    first = taken[0].index + 1
    leader.node.raft.compacted(first)
    leader.store.log.write([LogWrite(compact_before=first)])
    follower.handler = handler


def assert_catches_up(trio, follower):
    for _ in range(600):
        if follower.node.driver.snapshots.installed:
            break
        trio.pass_ms(100)
    assert follower.node.driver.snapshots.installed == 1
    assert follower.client().call(create("/missed/later")).code == 0
    assert state_of(follower.store) == state_of(trio.leader.store)


def disk_error(_data):
    raise StorageError("Input/output error")


def flipped_bit(data):
    return bytes([data[0] ^ 1]) + data[1:]


@pytest.mark.uncompiled
@pytest.mark.parametrize("fault", [disk_error, flipped_bit])
def test_a_follower_catches_up_after_a_fault_in_the_last_chunk(monkeypatch, fault):
    """The last chunk freezes the follower's log until the outcome is reported to Raft."""
    trio = Trio()
    follower, faults = trio.follower, [fault]
    receive_chunk = follower.store.snapshots.receive_chunk

    def receive(meta, offset, data):
        if faults and offset + len(data) == meta.length:
            data = faults.pop()(data)
        return receive_chunk(meta, offset, data)

    monkeypatch.setattr(follower.store.snapshots, "receive_chunk", receive)
    fall_behind_the_log(trio, follower)

    assert_catches_up(trio, follower)
    assert not faults


def test_queued_entries_are_not_applied_on_top_of_a_snapshot_that_includes_them():
    trio = Trio()
    follower = trio.follower
    follower.stop_applying()
    trio.leader.client().call(create("/queued"))
    trio.pass_ms(200)
    assert follower.node.driver.queues()["apply"]
    fall_behind_the_log(trio, follower)

    assert_catches_up(trio, follower)
