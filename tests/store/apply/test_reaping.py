"""TTL and container nodes: when they may be reaped, and the check when the delete is applied."""

from __future__ import annotations

from coord.model import commands
from coord.model.errors import BadVersionError, NoNodeError
from coord.model.znode import CreateMode
from tests.support.store.tree_fixtures import Log, check_structure, log

__all__ = ["log"]


def ttl(log: Log, path: str, ttl_ms: int) -> None:
    """Create a node with a time to live."""
    assert log.create(path, mode=CreateMode.PERSISTENT_TTL, ttl_ms=ttl_ms).code == 0


def due(log: Log, log_ms: int, limit: int = 100) -> list[str]:
    """Paths of the candidates."""
    return [path for path, _, _ in log.reader.reapable(log_ms, limit)]


def reap(log: Log, path: str) -> int:
    """Apply a reap of the node as it is now."""
    stat = log.stat(path)
    return log.apply(commands.reap_node(path, stat.mzxid, stat.pzxid)).code


def test_a_write_restarts_the_ttl_and_expired_nodes_are_listed_by_deadline(log: Log) -> None:
    ttl(log, "/a", 100)
    ttl(log, "/b", 50)
    assert due(log, 49) == []
    assert due(log, 50) == ["/b"]
    assert due(log, 100) == ["/b", "/a"]
    assert due(log, 100, limit=1) == ["/b"]
    log.now_ms = 30
    log.set("/b", b"")
    assert due(log, 79) == []
    assert due(log, 80) == ["/b"]


def test_a_ttl_node_does_not_expire_while_it_has_children(log: Log) -> None:
    """The TTL keeps running, so the node may expire as soon as its last child is deleted."""
    ttl(log, "/a", 10)
    log.create("/a/b")
    log.now_ms = 50
    log.set("/a", b"")
    assert due(log, 1_000) == []
    log.delete("/a/b")
    assert due(log, 59) == []
    assert due(log, 60) == ["/a"]


def test_a_container_can_be_reaped_only_after_its_last_child_is_deleted(log: Log) -> None:
    log.create("/c", mode=CreateMode.CONTAINER)
    assert due(log, 10**6) == []
    log.create("/c/1")
    log.create("/c/2")
    log.delete("/c/1")
    assert due(log, 10**6) == []
    log.delete("/c/2")
    assert due(log, 0) == ["/c"]
    log.create("/c/3")
    assert due(log, 10**6) == []


def test_reaping_deletes_the_node(log: Log) -> None:
    ttl(log, "/a", 10)
    stat = log.stat("/a")
    log.now_ms = 10
    batch = log.apply_all(commands.reap_node("/a", stat.mzxid, stat.pzxid))
    assert [(applied.code, applied.body) for applied in batch.results] == [(0, ())]
    assert [change.path for change in batch.changes] == ["/a"]
    assert log.reader.get("/a") is None
    assert due(log, 10**6) == []
    assert log.stat("/").num_children == 1
    check_structure(log.env)


def test_reaping_fails_if_the_node_has_changed_or_is_not_eligible(log: Log) -> None:
    ttl(log, "/a", 10)
    stale = log.stat("/a")
    log.now_ms = 9
    log.set("/a", b"")
    assert reap(log, "/a") == BadVersionError.code, "its time is not over"
    log.now_ms = 19
    command = commands.reap_node("/a", stale.mzxid, stale.pzxid)
    assert log.apply(command).code == BadVersionError.code, "it was written"
    log.create("/a/b")
    assert reap(log, "/a") == BadVersionError.code, "it has a child"
    log.delete("/a/b")
    pzxid = stale.pzxid
    command = commands.reap_node("/a", log.stat("/a").mzxid, pzxid)
    assert log.apply(command).code == BadVersionError.code, "it had a child"
    assert reap(log, "/a") == 0
    assert log.apply(command).code == NoNodeError.code
    log.create("/plain")
    assert reap(log, "/plain") == BadVersionError.code


def test_the_ttl_is_kept_when_data_moves_between_inline_and_blob_storage(log: Log) -> None:
    ttl(log, "/a", 10)
    for now_ms, size in ((5, 5_000), (6, 3), (7, 2_000)):
        log.now_ms = now_ms
        log.set("/a", b"x" * size)
        found = log.reader.get("/a")
        assert found is not None
        assert found[0] == b"x" * size
        assert due(log, now_ms + 9) == []
        assert due(log, now_ms + 10) == ["/a"]
    check_structure(log.env)


def test_a_deleted_ttl_node_is_not_listed_for_reaping(log: Log) -> None:
    ttl(log, "/a", 10)
    log.set("/a", b"x" * 2_000)
    log.delete("/a")
    assert due(log, 10**6) == []
    check_structure(log.env)
