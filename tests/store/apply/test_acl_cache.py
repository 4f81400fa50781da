"""Replicas reach the same state whatever their ACL caches hold and wherever their batches end."""

from __future__ import annotations

import random

import pytest

from coord.model import acl as acls
from coord.model import commands
from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, READ, Acl
from coord.raft.types import EntryKind, Index, LogSlice, Term
from tests.support.store.tree_fixtures import Log, contents, make_memory

pytestmark = pytest.mark.slow

PATHS = ("/a", "/a/x", "/b", "/b/x")
ACLS = [
    (*(Acl(ALL, "digest", f"{n}:{'x' * 480}") for n in range(count)), *OPEN)
    for count in (0, 4, 20, 300, 600)  # On both sides of each size at which apply pauses.
]
DENYING = (*ACLS[-1][:-1], Acl(READ, "world", "anyone"))


def operation(draw, *, in_multi):
    """A write that may or may not succeed."""
    path, version = draw.choice(PATHS), draw.choice((-1, -1, 1))
    acl = draw.choice([*ACLS, DENYING] if path == "/b/x" else ACLS)
    choices = [
        rq.Create(path, b"", acl, 0, 0),
        rq.SetAcl(path, acl, version),
        rq.Set(path, draw.randbytes(2), version),
        rq.Delete(path, version),
    ]
    if in_multi:
        return draw.choice([*choices, rq.Check(path, version)])
    multi = rq.Multi((operation(draw, in_multi=True), operation(draw, in_multi=True)))
    return draw.choice([*choices, multi])


def replay(directory, writes, changes_max, between_steps):
    """The results and the records of a new replica."""
    log = Log(make_memory(directory))
    session, machine, results = log.open_session(), log.machine, []
    left = [commands.STAMP.pack(1, 1) + log.command(session, it) for it in writes]
    while left:
        entries = LogSlice(Index(machine.applied_index + 1), Term(1), EntryKind.NORMAL, left)
        batch = run_out(machine.apply_steps([entries], changes_max), between_steps)
        assert batch.last >= entries.first, "a batch applies at least one entry"
        results += batch.results
        left = left[batch.last + 1 - entries.first :]
    return results, contents(log.env)


def run_out(steps, between_steps):
    """The batch that the steps return."""
    for _ in range(10_000):
        between_steps()
        try:
            next(steps)
        except StopIteration as end:
            return end.value
    raise AssertionError("apply makes no progress")


@pytest.mark.parametrize("seed", range(6))
def test_results_and_records_are_the_same_with_a_cold_or_warm_acl_cache(tmp_path, seed):
    """Only the server that has served reads of a znode has its ACL cached."""
    draw = random.Random(seed)
    writes = [operation(draw, in_multi=False) for _ in range(150)]
    replay(tmp_path, writes, 0, lambda: None)
    warm = replay(tmp_path, writes, 0, lambda: None)
    assert [it.seq for it in warm[0]] == list(range(1, 151))
    assert sum(not it.code for it in warm[0]) > 20
    for changes_max in (0, 1_000):
        cold = replay(tmp_path, writes, changes_max, acls._large.clear)
        assert cold[0] == warm[0]
        assert [name for name, records in warm[1].items() if cold[1][name] != records] == []
