"""A transaction that deletes many znodes, and ways to measure the work of reading its history."""

from __future__ import annotations

import pytest

from coord.model.acl import OPEN, READ, Acl
from coord.model.requests import Create, Delete
from coord.store.query import history
from tests.support.store.tree_fixtures import Log, make_lmdb

PATHS = ["/d", *(f"/d/{number}" for number in range(600))]


def acl_of(path):
    """A different ACL for each znode."""
    return (*OPEN, Acl(READ, "digest", f"{path}:hash"))


@pytest.fixture
def log(tmp_path, monkeypatch):
    """A tree with PATHS. Lowered limits split a large journal entry into about ten records, each
    decoded in about ten steps."""
    for module in ("tables.journal", "apply.batch", "apply.multi"):
        monkeypatch.setattr(f"coord.store.{module}.SPILL_BYTES", 10_000)
    monkeypatch.setattr(history, "DECODED_BYTES", 1_000)
    monkeypatch.setattr(history, "SEARCHED_BYTES", 1)  # The last record can be short.
    made = Log(make_lmdb(tmp_path / "env"))
    assert made.multi(*(Create(it, b"", acl_of(it), 0, 0) for it in PATHS)).code == 0
    yield made
    made.env.close()


def delete_all(log, *more):
    """Delete PATHS in one transaction, the parent last, and return its journal row."""
    revision = log.multi(*(Delete(it, -1) for it in reversed(PATHS)), *more).index
    row = log.reader.journal().row_at(revision)
    assert row.spilled > 5
    return row


def results_of(monkeypatch, owner, name):
    """A list that receives the result of each call."""
    results, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *it: results.append(x := function(*it)) or x)
    return results


def most_per_step(log, steps, results):
    """Run ``steps``, and return the largest number of ``results`` that one step added. The tree is
    written and flushed between steps."""
    most = 0
    for _ in steps:
        most = max(most, len(results))
        log.set("/", b"")
        log.machine.flush_tree()
        log.reader.refresh()
        results.clear()
    return max(most, len(results))
