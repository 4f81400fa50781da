"""Long work waits while a few small writes are being committed, but keeps half of the time."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.node.commit_priority import CREDIT_MS_MAX, EXAMINED_MAX, SMALL_WRITES_MAX
from coord.store.apply.tree import Tree
from tests.node.gateway.test_time_slices import iterate
from tests.node.single import Single, create, put

pytestmark = pytest.mark.uncompiled
SLICE_MS = 4


def busy_server():
    """A server with an endless long job, its client, and the times of the job's slices."""
    single, slices = Single(), []
    peer = single.client()
    peer.call(create("/a"))

    def job():
        slices.append(single.hands.now_ms)
        single.hands.now_ms += SLICE_MS
        return False

    single.node.slices.add(job, dict)
    spend(single, 2 * CREDIT_MS_MAX)
    return single, peer, slices


def spend(single, duration_ms):
    """Run the loop and its timers, but complete no log write."""
    hands = single.hands
    end_ms = hands.now_ms + duration_ms
    while hands.now_ms < end_ms:
        if not hands.soon:
            hands.now_ms += 1
        due = [it for it in hands.later if it[0] <= hands.now_ms]
        hands.later = [it for it in hands.later if it[0] > hands.now_ms]
        hands.soon.extend(call for _, _, call, cancelled in due if not cancelled[0])
        for _ in range(len(hands.soon)):
            hands.soon.popleft()()


def test_a_long_job_waits_for_a_small_write():
    """It continues as soon as the write is committed."""
    single, peer, slices = busy_server()
    slices.clear()

    (xid,) = peer.send(put("/a", b"x"))
    spend(single, CREDIT_MS_MAX // 2)
    assert slices == []

    iterate(single)
    spend(single, 2)
    assert peer.reply(xid).code == 0
    assert len(slices) == 1


def test_a_long_job_keeps_half_of_the_time_if_the_write_is_never_committed():
    """A failed disk or a lost quorum must not stop reads."""
    single, peer, slices = busy_server()
    peer.send(put("/a", b"x"))
    spend(single, CREDIT_MS_MAX + 2)
    slices.clear()

    spend(single, 50 * SLICE_MS)

    assert 24 <= len(slices) <= 26


@pytest.mark.parametrize(
    "writes",
    [
        [put("/a", bytes(10_000))],
        [put("/a", b"x")] * (SMALL_WRITES_MAX + 1),
        [put("/a", b"x")] * (EXAMINED_MAX + 1),
    ],
    ids=["larger", "pipeline", "long pipeline"],
)
def test_a_long_job_does_not_wait_for_other_writes(writes):
    """Reading the next ones overlaps with their commit."""
    single, peer, slices = busy_server()
    slices.clear()

    peer.send(*writes)
    spend(single, 5 * SLICE_MS)

    assert len(slices) == 5


def test_a_long_command_waits_for_a_small_write(monkeypatch):
    """The write is answered ahead of it, and the command then completes."""
    single, applied, set_data = Single(feature_level=2), [], Tree.set
    long, small = single.client(), single.client()
    long.call(create("/a"))
    small.call(create("/b"))

    def slow(tree, path, *arguments):
        if path == "/a":
            applied.append(path)
            single.hands.now_ms += len(applied) % 20 == 0
        return set_data(tree, path, *arguments)

    monkeypatch.setattr(Tree, "set", slow)
    (multi,) = long.send(rq.Multi((put("/a", b"x"),) * 1_000))
    iterate(single)
    while len(applied) < 500:
        spend(single, 1) if applied else iterate(single)
    (xid,) = small.send(put("/b", b"x"))
    before = len(applied)

    spend(single, 8)
    assert len(applied) == before < 1_000

    single.pass_ms(200)
    assert (small.reply(xid).code, long.reply(multi).code) == (0, 0)


def test_counting_a_subtree_waits_for_a_small_write(monkeypatch):
    """The write is applied at once, and the count then continues."""
    single, slices = Single(feature_level=2), []
    peer, counts = single.client(), single.store.machine.counts
    peer.call(create("/a"))

    def step():
        slices.append(single.hands.now_ms)
        single.hands.now_ms += SLICE_MS

    monkeypatch.setattr(counts, "step", step)
    counts.has_work = True
    single.node.driver.wake()
    spend(single, 2 * CREDIT_MS_MAX)
    slices.clear()

    (xid,) = peer.send(put("/a", b"x"))
    spend(single, CREDIT_MS_MAX // 2)
    assert slices == []

    iterate(single)
    spend(single, SLICE_MS + 1)
    assert peer.reply(xid).code == 0
    assert slices
