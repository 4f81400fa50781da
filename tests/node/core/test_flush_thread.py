"""The event loop neither blocks nor spins while a thread writes the tree."""

from __future__ import annotations

from threading import Event, current_thread

import pytest

from coord.model.limits import MIB
from coord.store.engine.lmdb_kv import LmdbEnvironment, LmdbWriteTxn
from tests.support.node.single import Single, create, put
from tests.support.node.stepping import MEGABYTE, iterate
from tests.support.store.tree_fixtures import Log, flush_steps, make_lmdb

pytestmark = pytest.mark.uncompiled


def waiting_server():
    """A server whose flush waits for a thread, a client, and an event that lets the thread end."""
    single, may_end = Single(), Event()

    def in_thread(job, must_block):
        while not (may_end.is_set() or must_block()):
            yield
        job()

    single.store.tree.engine.in_thread = in_thread
    peer = single.client()
    for number in range(3):
        peer.send(create(f"/{number}", MEGABYTE))
        assert not all(iterate(single) for _ in range(100)), "the loop spins"
    assert single.store.tree.is_waiting
    return single, peer, may_end


def test_writes_are_applied_while_a_thread_flushes_the_tree():
    """The flush ends soon after its thread, even if no request arrives."""
    single, peer, may_end = waiting_server()

    assert peer.call(put("/0", b"x")).code == 0
    assert single.store.machine.is_flushing

    may_end.set()
    single.pass_ms(10)
    assert not single.store.machine.is_flushing


def test_apply_pauses_on_a_full_buffer_and_resumes_after_the_flush():
    single, peer, may_end = waiting_server()
    single.store.tree.buffer_bytes = 8 * MIB
    xids = peer.send(*[put("/0", bytes(15_000))] * 250)
    assert not all(iterate(single) for _ in range(1_000)), "the loop spins"
    assert single.store.machine.must_flush
    assert peer.reply(xids[-1]) is None

    may_end.set()
    single.pass_ms(30)

    assert [peer.reply(xid).code for xid in xids] == [0] * 250


@pytest.mark.parametrize(("size", "thread"), [(MIB // 4, "MainThread"), (MIB // 2, "tree-writer")])
def test_large_values_are_flushed_by_a_thread(tmp_path, monkeypatch, size, thread):
    """A commit of 3 MiB can block the event loop for 50 ms. The flush does not wait for
    writeback.
    """
    log = Log(make_lmdb(tmp_path / "env"))
    for number in range(3):
        log.create(f"/{number}", bytes(size))
    threads, commit = [], LmdbWriteTxn.commit
    monkeypatch.setattr(
        LmdbWriteTxn, "commit", lambda it: (threads.append(current_thread().name), commit(it))
    )
    monkeypatch.setattr(log.env.engine, "is_writing_back", lambda: pytest.fail("it was asked"))

    list(flush_steps(log.machine))

    assert threads == [thread]
    assert not log.env.is_waiting
    log.reopen()
    assert log.reader.get("/2")[0] == bytes(size)
    log.env.close()


def test_in_thread_blocks_only_when_must_block_is_true():
    """Otherwise each step would block the event loop while the thread runs."""
    may_end, must_block, ended = Event(), Event(), []
    steps = LmdbEnvironment.in_thread(lambda: ended.append(may_end.wait()), must_block.is_set)
    for _ in range(100_000):
        next(steps)

    must_block.set()
    may_end.set()

    assert (list(steps), ended) == ([], [True])
