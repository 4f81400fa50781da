"""Ending a session changes the tree as deleting its ephemerals one by one does."""

from __future__ import annotations

import pytest

from coord.model.acl import ALL, OPEN, Acl
from coord.model.paths import QUOTA
from coord.model.requests import Create, Delete
from coord.model.znode import CreateMode
from coord.store.engine.memory_kv import MemoryEnvironment
from tests.support.store.tree_fixtures import Log, check_structure, contents

pytestmark = pytest.mark.slow

STATS = f"{QUOTA}/a/zookeeper_stats"
PARENTS = ("", "/a", "/a/5-nested", "/container", "/ttl", STATS)
PATHS = sorted(f"{parent}/{number}" for parent in PARENTS for number in range(110))


def _populated():
    log = Log(MemoryEnvironment())
    session = log.open_session()
    for path in ("/a", "/a/5-nested", f"{QUOTA}/a", f"{QUOTA}/a/zookeeper_limits", STATS):
        log.create(path)
    log.create("/container", mode=CreateMode.CONTAINER)
    log.create("/ttl", mode=CreateMode.PERSISTENT_TTL, ttl_ms=1_000)
    values, acls = (b"", b"short", bytes(1_100)), (OPEN, (*OPEN, Acl(ALL, "digest", "a:b")))
    creates = [
        Create(path, values[at % 3], acls[at % 2], CreateMode.EPHEMERAL, 0)
        for at, path in enumerate(PATHS)
    ]
    assert log.multi(*creates, session=session).code == 0
    return log, session


@pytest.mark.parametrize("is_flushed", [False, True])
def test_closing_a_session_has_the_same_effect_as_deleting_each_ephemeral(is_flushed):
    """This includes the parents' counters, their expiry, the quota's usage and the history."""
    (closed, session), (deleted, _) = _populated(), _populated()
    if is_flushed:
        closed.reopen()

    revision = closed.close(session).index
    deleted.multi(*(Delete(path, -1) for path in PATHS))

    found, expected = contents(closed.env), contents(deleted.env)
    for table in ("nodes", "blobs", "ephemerals", "reap", "gone", "graves"):
        assert found[table] == expected[table], table
    history = list(closed.reader.changes_after(revision - 1))
    assert history == list(deleted.reader.changes_after(revision - 1))
    assert (closed.stat("/ttl").cversion, closed.stat("/ttl").num_children) == (220, 0)
    assert closed.machine.ephemeral_count == 0
    check_structure(closed.env)
