"""Commands with many changes: their rollback, their flush and reading them from history."""

from __future__ import annotations

import gc
import weakref
from itertools import islice
from threading import Event, current_thread
from types import SimpleNamespace

import pytest

from coord.model.acl import ALL, OPEN, READ, Acl
from coord.model.features import FEATURE_LEVEL
from coord.model.requests import Create, Delete, Multi, Set
from coord.store.apply import quotas
from coord.store.apply.state_machine import StateMachine
from coord.store.engine.lmdb_kv import LmdbWriteTxn
from coord.store.query import history
from coord.store.tables import write_behind
from coord.store.tables.schema import PathKeys, open_tables
from tests.support.store.tree_fixtures import Log, check_structure, contents, make_lmdb, make_memory

pytestmark = pytest.mark.uncompiled
PATHS = [f"/{number}" for number in range(900)]
CREATES = [Create(path, b"", OPEN, 0, 0) for path in PATHS]


def test_a_failed_long_transaction_keeps_the_earlier_writes_of_its_batch(tmp_path):
    """A long transaction is rolled back from copies, without an undo log."""
    log = Log(make_memory(tmp_path))
    kept = log.command(0, Create("/kept", b"1", OPEN, 0, 0))
    failing = (Set("/kept", bytes(5_000), -1), *CREATES, Delete("/kept", -1), Delete("/no", -1))

    batch = log.apply_all(kept, log.command(0, Multi(failing)))

    assert [bool(it.code) for it in batch.results] == [False, True]
    assert log.reader.get("/kept")[0] == b"1"
    assert log.reader.get("/0") is None
    check_structure(log.env)


def test_an_aborted_flush_loses_no_changes(tmp_path):
    """A record that changed during the flush keeps its newer value."""
    logs = [Log(make_memory(tmp_path)) for _ in range(2)]
    for log in logs:
        log.multi(*CREATES)
    machine = logs[0].machine
    machine.flush_step()
    assert machine.is_flushing

    for log in logs:
        log.set("/899", b"new")
        log.machine.abort_flush()

    assert logs[0].machine.digest == logs[1].machine.digest
    assert contents(logs[0].env) == contents(logs[1].env)


def test_the_changes_of_a_large_revision_are_decoded_lazily(tmp_path, monkeypatch):
    """Decoding the deletion of a session's 50,000 ephemeral znodes at once would take 200 ms."""
    monkeypatch.setattr(history, "DECODED_BYTES", 1_000)
    log = Log(make_memory(tmp_path))
    log.multi(*CREATES)
    revision = log.multi(*(Delete(path, -1) for path in PATHS)).index
    decoded, decode = [], history.unpack_changes
    monkeypatch.setattr(
        history, "unpack_changes", lambda *it: decoded.extend(x := decode(*it)) or x
    )
    changes = log.reader.changes_at(revision, {})

    assert [it.path for it in islice(changes, 3)] == PATHS[:3]
    assert log.reader.last_packed_acl("/2") == b""
    assert len(decoded) < 30
    assert [it.path for it in changes] == PATHS[3:]


def test_last_acl_returns_the_later_acl_if_a_transaction_deletes_a_path_twice(tmp_path):
    """That ACL decides which clients may be notified of the deletion."""
    log = Log(make_memory(tmp_path))
    log.multi(*CREATES[:2])
    acl = (Acl(ALL & ~READ, "world", "anyone"),)
    log.multi(Delete("/0", -1), Delete("/1", -1), Create("/0", b"", acl, 0, 0), Delete("/0", -1))

    assert (log.reader.last_acl("/0"), log.reader.last_acl("/1")) == (acl, OPEN)


def test_counting_a_subtree_pauses_after_large_records(tmp_path, monkeypatch):
    """A path can be 1 MiB long, so limiting only the number of znodes per step is not enough."""
    monkeypatch.setattr(quotas, "COUNTED_AT_ONCE", 100)
    log = Log(make_memory(tmp_path))
    parent = "/" + "/".join(["x" * 400] * 30)
    names = parent.split("/")
    for depth in range(2, len(names) + 1):
        log.create("/".join(names[:depth]))
    for number in range(60):
        log.create(f"{parent}/{number}", b"ab")
    steps = quotas.count_subtree(log.env.read(), open_tables(log.env), PathKeys(), parent.encode())

    for _ in range(6):
        next(steps)
    with pytest.raises(StopIteration) as end:
        [next(steps) for _ in range(3)]

    assert end.value.value == (61, 120)


@pytest.mark.parametrize(
    ("root", "is_ahead"), [("/zookeeper2", True), ("/zookeeper", False), ("/zookeeper/a", False)]
)
def test_only_system_subtrees_are_counted_in_one_step(root, is_ahead, monkeypatch):
    """If /zookeeper2 were taken for a system path, counting it for a quota would stall every
    server.
    """
    monkeypatch.setattr(quotas, "_measure", lambda *_: [None])
    steps = quotas.measure_ahead(SimpleNamespace(), f"/zookeeper/quota{root}/zookeeper_stats")

    assert bool(list(steps)) == is_ahead


def test_closing_a_tree_frees_its_state_machine_without_garbage_collection(tmp_path):
    """With a reference cycle, each snapshot installation would leave the old sessions in memory."""
    env = write_behind.WriteBehind(make_memory(tmp_path))
    gc.disable()
    try:
        machine = weakref.ref(StateMachine(env))
        env.close()
        assert machine() is None
    finally:
        gc.enable()


def _large_history(log):
    """Apply a short transaction with 4 MB of history, and return its revision."""
    acl = (*(Acl(ALL, "digest", f"{n}:{'x' * 200}") for n in range(240)), *OPEN)
    log.multi(Create("/a", b"", acl, 0, 0))
    applied = log.multi(*(Set("/a", b"%d" % n, -1) for n in range(38)), session=log.open_session())
    assert applied.code == 0
    return applied


@pytest.mark.parametrize(("level", "records"), [(1, 1), (2, 4), (FEATURE_LEVEL, 4)])
def test_the_history_of_one_entry_is_stored_in_bounded_records(tmp_path, level, records):
    """A single record of 60 MB would stall the server when it is written, flushed or deleted."""
    log = Log(make_memory(tmp_path), level=level)
    applied = _large_history(log)

    assert sum(len(key) > 8 for key in contents(log.env)["journal"]) == records
    expected = [b"%d" % n for n in range(38)]
    assert [it.data for it in log.reader.changes_after(applied.index - 1)] == expected
    assert [it.data for it in log.reader.changes_at(applied.index, {})] == expected
    log.machine.flush_tree()
    log.reopen()
    assert log.machine.result_of(applied.session, applied.seq) == (0, applied.index, applied.body)
    check_structure(log.env)


@pytest.mark.parametrize("is_dropped", [False, True])
def test_a_large_flush_is_written_by_a_thread(tmp_path, monkeypatch, is_dropped):
    """Its commit cannot be divided into steps. An aborted flush must not count twice in
    the digest.
    """
    monkeypatch.setattr(write_behind, "THREAD_BYTES", 1_000_000)
    logs = [Log(make_lmdb(tmp_path / "env")), Log(make_memory(tmp_path))]
    for log in logs:
        _large_history(log)
    threads, commit = [], LmdbWriteTxn.commit
    monkeypatch.setattr(
        LmdbWriteTxn, "commit", lambda it: (threads.append(current_thread().name), commit(it))
    )

    logs[0].machine.flush_step()
    for log in logs:
        log.set("/a", b"later")
    if is_dropped:
        logs[0].machine.abort_flush()

    logs[0].machine.flush_tree()
    assert logs[0].machine.digest == logs[1].machine.digest
    assert threads[0] == "tree-writer"
    assert contents(logs[0].env) == contents(logs[1].env)
    logs[0].env.close()


@pytest.mark.uncompiled
def test_a_large_flush_waits_for_writeback_unless_its_caller_is_blocked(tmp_path, monkeypatch):
    """Waiting limits the number of dirty pages. A flush of many small records counts as large."""
    monkeypatch.setattr(write_behind, "THREAD_BYTES", 500 * write_behind.RECORD_BYTES)
    log = Log(make_lmdb(tmp_path / "env"))
    log.apply(log.command(0, Multi(tuple(Create(f"/{n}", b"", OPEN, 0, 0) for n in range(200)))))
    assert log.env.unflushed_bytes < write_behind.THREAD_BYTES
    threads, commit = [], LmdbWriteTxn.commit
    monkeypatch.setattr(
        LmdbWriteTxn, "commit", lambda it: (threads.append(current_thread().name), commit(it))
    )
    monkeypatch.setattr(log.env.engine, "is_writing_back", lambda: True)

    for _ in range(100):
        log.machine.flush_step()
    assert (log.machine.is_flushing, threads) == (True, [])

    log.machine.flush_tree()
    assert (log.machine.is_flushing, threads[0]) == (False, "tree-writer")
    log.env.close()


@pytest.mark.uncompiled
def test_a_large_flush_stops_waiting_for_writeback_when_new_changes_accumulate(
    tmp_path, monkeypatch
):
    """Otherwise apply would block as soon as the next flush is due."""
    monkeypatch.setattr(write_behind, "THREAD_BYTES", 500 * write_behind.RECORD_BYTES)
    monkeypatch.setattr(write_behind, "WAITING_CHANGES_MAX", 20)
    log, committing, commit = Log(make_lmdb(tmp_path / "env")), Event(), LmdbWriteTxn.commit
    creates = [Create(f"/{n}", b"", OPEN, 0, 0) for n in range(220)]
    log.apply(log.command(0, Multi(tuple(creates[:200]))))
    monkeypatch.setattr(LmdbWriteTxn, "commit", lambda it: (committing.set(), commit(it)))
    monkeypatch.setattr(log.env.engine, "is_writing_back", lambda: True)
    log.machine.flush_step()
    assert log.env.is_waiting
    assert log.env.engine.writeback.expected_bytes >= write_behind.THREAD_BYTES

    log.apply(log.command(0, Multi(tuple(creates[200:]))))
    log.machine.flush_step()

    assert committing.wait(30)
    log.env.close()
