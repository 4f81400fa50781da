"""Whatever the lookahead claims equals what applying the log in order gives."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from coord.model import commands
from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, READ, Acl
from coord.model.commands import STAMP
from coord.model.limits import MIB
from coord.model.paths import parent_of
from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.lookahead import footprint, long_transactions, lookahead
from coord.store.lookahead.lookahead import Lookahead
from tests.store.tree_fixtures import Log, contents

DIRECTORIES = ("/a", "/b", "/c", "/a/d")
PATHS = (*DIRECTORIES, *(f"{it}/{name}" for it in DIRECTORIES for name in ("x", "s0000000001")))
ACLS = (OPEN, OPEN, (Acl(READ, "world", "anyone"),), (Acl(ALL, "ip", "10.0.0.1"),))
QUOTA = ("/zookeeper/quota/c", "/zookeeper/quota/c/zookeeper_stats")


def new_log():
    """A tree at feature level 2 with the directories and six sessions."""
    log = Log(MemoryEnvironment())
    log.apply(commands.raise_feature_level(2))
    for path in DIRECTORIES:
        log.create(path)
    for number in range(6):
        log.open_session(f"10.0.0.{number % 2 + 1}:5")
    return log


def piece(index, command):
    """One stamped entry."""
    return LogSlice(Index(index), Term(1), EntryKind.NORMAL, [STAMP.pack(index, index) + command])


def look(ahead, command):
    """Take all steps of the next entry; (its result, the number of steps)."""
    entry, steps, result = piece(ahead.index + 1, command), 0, None
    while ahead.index < entry.first and not ahead.is_stopped:
        result, steps = ahead.step(entry), steps + 1
    return result, steps


def _operation(noise):
    path, data = noise.choice(PATHS), noise.randbytes(noise.choice((1, 1, 1_500)))
    return noise.choice(
        (
            rq.Create(path, data, OPEN, noise.choice((0, 1, 1, 4)), 0),
            rq.Create(path, data, OPEN, 1, 0),
            rq.Create(f"{noise.choice(DIRECTORIES)}/s", data, OPEN, noise.choice((2, 3)), 0),
            rq.Set(path, data, noise.choice((-1, -1, 1))),
            rq.Set(path, data, -1),
            rq.Delete(path, -1),
            rq.SetAcl(path, noise.choice(ACLS), -1),
        )
    )


def _commands(noise, log):
    """The entries of a random request."""
    session, kind = noise.choice(list(log.seqs)), noise.random()
    if kind < 0.03:
        return [commands.expire_session(session, 1, {})]
    if kind < 0.04:
        return [commands.attach_session(session, b"n", 9_000, "10.0.0.3:5", restart_seq=False)]
    if kind < 0.05:
        limit = rq.Create(f"{QUOTA[0]}/zookeeper_limits", b"countHardLimit=2", OPEN, 0, 0)
        return [
            log.command(0, it) for it in (*(rq.Create(p, b"", OPEN, 0, 0) for p in QUOTA), limit)
        ]
    if kind < 0.08:
        stat = log.reader.stat(path := noise.choice(PATHS)) and log.stat(path)
        return [commands.reap_node(path, stat.mzxid, stat.pzxid)] if stat else []
    request = _operation(noise)
    if kind < 0.3:
        compare = rq.Compare(noise.choice(PATHS), "exists", "=", True)
        request = rq.Multi((request, noise.choice((compare, _operation(noise)))))
    write = log.command(session, request)
    numbers = range(commands.entry_count(write))
    entries = [commands.entry_of(write, session, 1, log.seqs[session], n) for n in numbers]
    return entries * noise.choice((1, 1, 1, 2))  # A gateway can send a write twice.


def _check_reads(ahead, truth, unapplied, seen):
    changed = {change.path for change in unapplied}
    for path in (*PATHS, "/"):
        if ahead.is_readable(path):
            seen["read"] += 1
            assert ahead.reader.get(path) == truth.reader.get(path)
            assert ahead.reader.acl(path) == truth.reader.acl(path)
            assert ahead.reader.children(path) == truth.reader.children(path)
        if ahead.is_readable(path, with_children=False):
            acls = [it.reader.acl(path) for it in (ahead, truth)]
            assert len({it and it[0] for it in acls}) == 1
        if ahead.is_unchanged(path, recursive=False):
            parents = {parent_of(it.path) for it in unapplied if not (it.stat and it.prev_stat)}
            assert path not in changed | parents
        if ahead.is_unchanged(path, recursive=True):
            seen["recursive"] += bool(changed)
            assert not any(f"{it}/".startswith(f"{path}/") for it in changed)


def _run(seed, seen):
    noise, truth, slow = random.Random(seed), new_log(), new_log()
    backlog, ahead = [], Lookahead(slow.machine, slow.env)
    for _ in range(60):
        for command in _commands(noise, truth):
            entry = piece(truth.machine.applied_index + 1, command)
            batch = truth.machine.apply([entry])
            truth.reader.refresh()
            backlog.append((entry, batch.changes))
            result = None if ahead.is_stopped else look(ahead, command)[0]
            seen["stopped" if ahead.is_stopped else "executed" if result else "skipped"] += 1
            assert result is None or [result] == batch.results
        while backlog and (ahead.is_stopped or noise.random() < 0.45):
            ahead.on_applied(slow.machine.apply([backlog.pop(0)[0]]).results)
            if noise.random() < 0.1:
                slow.machine.fold()
            if ahead.is_stopped and not backlog:
                ahead = Lookahead(slow.machine, slow.env)
        _check_reads(ahead, truth, [it for _, changes in backlog for it in changes], seen)
    for entry, _ in backlog:
        ahead.on_applied(slow.machine.apply([entry]).results)
    assert contents(slow.env) == contents(truth.env)
    assert not any(table.dirty or table.fresh for table in ahead._tables)


@pytest.mark.uncompiled
@pytest.mark.parametrize("long_bytes", [0, lookahead.LONG_BYTES])
@pytest.mark.parametrize("first", [0, 25])
def test_results_and_reads_equal_those_in_log_order(first, long_bytes, monkeypatch):
    """While the tree advances and is flushed under it. Values of 1,500 bytes are skipped, or are
    sent in parts."""
    monkeypatch.setattr(lookahead, "LONG_BYTES", long_bytes)
    monkeypatch.setattr(lookahead, "SHORT_BYTES", 1_560 if first else 200)
    monkeypatch.setattr(commands, "COMMAND_BYTES_MAX", 1_550)
    monkeypatch.setattr(commands, "WRITE_PART_BYTES", 700)
    seen = Counter()
    for seed in range(first, first + 25):
        _run(seed, seen)
    assert min(seen[it] for it in ("executed", "skipped", "stopped", "read", "recursive")) > 20


def _creates(count, data=b""):
    return rq.Multi(tuple(rq.Create(f"/a/{n}", data, OPEN, 0, 0) for n in range(count)))


def test_a_long_transaction_is_read_in_steps():
    """Bounded by operations, and by bytes."""
    log = new_log()
    ahead, (first, second, third, *_) = Lookahead(log.machine, log.env), log.seqs
    large = rq.Multi(tuple(rq.Set("/b", bytes(MIB // 8), -1) for _ in range(15)))
    steps = []
    for session, request in ((first, _creates(5_000)), (second, large)):
        steps.append(look(ahead, log.command(session, request))[1])
        while ahead.long.decode_some():
            steps[-1] += 1
    assert steps[0] > 5_000 // footprint.DECODED_OPERATIONS
    assert steps[1] > 15 * MIB // 8 // footprint.DECODED_BYTES
    assert [ahead.is_readable(it) for it in ("/a", "/a/7", "/b", "/a/d")] == [*[False] * 3, True]
    assert look(ahead, log.command(third, rq.Set("/c", b"", -1)))[0].code == 0


@pytest.mark.parametrize("data_bytes", [40, 500])
def test_a_write_waits_for_decoding_only_if_the_transaction_contains_its_path(data_bytes):
    """Here as a value, so both writes are independent. The larger transaction comes in parts."""
    log = new_log()
    ahead, (first, second, *_) = Lookahead(log.machine, log.env), log.seqs
    write = log.command(first, _creates(5_000, b"/b".ljust(data_bytes)))
    for number in range(commands.entry_count(write)):
        assert look(ahead, commands.entry_of(write, first, 1, 1, number))[1] <= 2
    unnamed, named = (look(ahead, log.command(second, rq.Set(it, b"", -1))) for it in ("/c", "/b"))
    assert (unnamed[0].code, unnamed[1]) == (0, 1)
    assert named[0].code == 0
    assert named[1] > 5_000 // footprint.DECODED_OPERATIONS


def test_searches_in_one_transaction_are_bounded():
    """A connection's watches are all checked in one step."""
    log = new_log()
    ahead = Lookahead(log.machine, log.env)
    look(ahead, log.command(next(iter(log.seqs)), _creates(1_000, bytes(1_100))))
    paths = [f"/{number}/x" for number in range(100)]
    assert 0 < sum(map(ahead.is_readable, paths)) <= long_transactions.SEARCHED_BYTES_MAX // MIB
    assert ahead.long.is_in_doubt
    while ahead.long.decode_some():
        pass
    assert all(map(ahead.is_readable, paths))


def test_a_write_to_a_large_znode_is_skipped():
    """Its command is short, but its work is not."""
    log = new_log()
    log.create("/large", bytes(lookahead.ZNODE_BYTES_MAX))
    ahead = Lookahead(log.machine, log.env)
    assert look(ahead, log.command(next(iter(log.seqs)), rq.Set("/large", b"", -1)))[0] is None
