"""A server's files cannot be used by releases that do not support its feature level.

A barrier is a log entry, written before the level is raised, at which older releases stop.
"""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model.features import FEATURE_LEVEL
from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.apply.batch import ApplyContext
from coord.store.log.raft_log import LogWrite
from coord.store.tables.schema import open_tables
from coord.store.tables.state import load_state
from tests.support.store.store_fixtures import SimMachine, bootstrapped, catch_up, grow, take

pytestmark = pytest.mark.parametrize("level", range(2, FEATURE_LEVEL + 1))


def _apply(store, *entries):
    payloads = [commands.STAMP.pack(1, 1) + each for each in entries]
    first = Index(store.log.last_index() + 1)
    store.log.write([LogWrite([LogSlice(first, Term(1), EntryKind.NORMAL, payloads)])])
    catch_up(store)


def test_a_barrier_changes_only_the_trees_format_and_is_flushed_promptly(level):
    """Otherwise a tree flushed between the barrier and the raise would have the old format, and the
    new format could stay unflushed for a minute.
    """
    store = bootstrapped(SimMachine())
    grow(store, 200)
    before = store.machine.digest, store.machine.history_floor
    _apply(store, commands.level_barrier(level))
    assert (store.machine.digest, store.machine.history_floor) == before
    grow(store, 1)
    engine = store.tree.engine
    tables = open_tables(engine)
    with engine.read() as txn:
        assert load_state(txn, tables).format == level
    store.close(clean=True)


@pytest.mark.parametrize("restart", [None, SimMachine.kill, SimMachine.lose_power])
@pytest.mark.parametrize("has_barrier", [False, True])
def test_raising_the_level_without_a_barrier_triggers_one_snapshot(level, has_barrier, restart):
    """Leaders of older releases write no barrier, so an older release could rebuild the tree from
    their log.
    """
    machine = SimMachine()
    store = bootstrapped(machine)
    if has_barrier:
        _apply(store, commands.level_barrier(level))
    assert not store.snapshots.should_take()
    _apply(store, commands.raise_feature_level(level))
    if restart:
        store.machine.flush_tree()
        restart(machine, store)
        store = machine.open()
        catch_up(store)
    assert store.snapshots.should_take() is not has_barrier
    take(machine, store)
    grow(store, 1)
    assert not store.snapshots.should_take()
    store.close(clean=True)
    store = machine.open()
    grow(store, 1)
    assert not store.snapshots.should_take()
    store.close(clean=True)


@pytest.mark.parametrize("split", [1, 2, 3])
@pytest.mark.parametrize("order", [1, -1])
def test_a_barrier_counts_only_directly_before_the_raise_regardless_of_batching(
    level, order, split
):
    """The search for the barrier skips most batches of long entries."""
    store = bootstrapped(SimMachine())
    other = commands.count_subtree("/zookeeper/quota/a/zookeeper_stats")
    before = [other, commands.level_barrier(level)][::order]
    entries = [*before, commands.raise_feature_level(level), other]
    _apply(store, *entries[:split])
    _apply(store, *entries[split:])
    assert store.snapshots.should_take() is (order == -1)
    store.close(clean=True)


@pytest.mark.uncompiled
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_tree_that_an_older_release_applied_is_rebuilt_once(level, has_snapshot, monkeypatch):
    """That release's snapshot has the old format too, which must not cause another rebuild."""
    machine = SimMachine()
    store = bootstrapped(machine)
    with monkeypatch.context() as older_release:
        older_release.setattr(ApplyContext, "require_level", lambda _ctx, _level: None)
        _apply(store, commands.raise_feature_level(level))
        if has_snapshot:
            take(machine, store)
        store.close(clean=True)
    store = machine.open()
    assert f"level {level}, so the results of writes since then may change" in store.rebuilt_because
    grow(store, 1)
    store.close(clean=True)
    store = machine.open()
    assert not store.rebuilt_because
    store.close(clean=True)
