"""Consecutive creates or deletes in a transaction share one check and one write of their parent."""

from __future__ import annotations

import pytest

from coord.model.acl import CREATE, OPEN, Acl
from coord.model.errors import NoAuthError, NoNodeError, NotEmptyError
from coord.model.paths import QUOTA
from coord.model.requests import Compare, Create, Delete, SetAcl
from coord.model.znode import CreateMode
from tests.support.store.tree_fixtures import contents, log

__all__ = ["log"]


def _create(path, mode=CreateMode.PERSISTENT):
    return Create(path, b"", OPEN, mode, 0)


def test_later_operations_see_the_parents_counters(log):
    """Sequential names, comparisons and the check that a znode is empty depend on those
    counters.
    """
    names = [f"/d/{number:010}" for number in range(3)]

    applied = log.multi(
        _create("/d"),
        *[_create("/d/", CreateMode.PERSISTENT_SEQUENTIAL)] * 3,
        Compare("/d", "children", "=", 3),
        *(Delete(path, -1) for path in (*names, "/d")),
    )

    assert applied.code == 0
    assert [it[1] for it in applied.body[1:4]] == names
    assert log.stat("/").pzxid == applied.index


@pytest.mark.parametrize(
    ("rest", "error"),
    [
        ([Delete("/d/a", -1)], NoAuthError),
        ([Delete("/d", -1)], NotEmptyError),
        ([_create("/none/a")], NoNodeError),
        ([SetAcl("/", (Acl(0, "world", "anyone"),), -1), _create("/e")], NoAuthError),
    ],
)
def test_a_transaction_that_fails_after_creating_siblings_changes_no_znode(log, rest, error):
    """The permission to create a child does not carry over to another operation."""
    log.create("/d", acl=(Acl(CREATE, "world", "anyone"),))
    before = contents(log.env)["nodes"]

    applied = log.multi(_create("/d/a"), _create("/d/b"), *rest)

    assert applied.body[1][-1] == error.code
    assert contents(log.env)["nodes"] == before


def test_a_new_quota_counts_the_children_created_just_before_it(log):
    """Counting descends only into znodes whose stored child count is not zero."""
    stats = f"{QUOTA}/d/zookeeper_stats"

    log.multi(*map(_create, (f"{QUOTA}/d", "/d", "/d/e", "/d/e/a", "/d/e/b", stats)))

    assert log.reader.get(stats)[0] == b"count=4,bytes=0"
