"""Reads of the committed tree."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from coord.model.acl import READ_ONLY, unpack
from coord.model.errors import CorruptionError
from coord.model.znode import CreateMode, Stat
from coord.raft.types import EntryKind, Incarnation, Member, Membership, NodeId
from coord.store.engine.kv import Environment
from coord.store.query.reader import TreeReader
from coord.store.tables.schema import PathKeys, open_tables
from tests.support.store.subtree import subtree
from tests.support.store.tree_fixtures import Log, make_lmdb, make_memory


@pytest.fixture(params=[make_lmdb, make_memory], ids=["lmdb", "memory"])
def log(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Log]:
    """A log over an empty environment of each kind."""
    env: Environment = request.param(tmp_path / "tree")
    made = Log(env)
    yield made
    made.reader.close()
    env.close()


def names(log: Log, path: str, after: str = "", limit: int = 0) -> tuple[list[str], bool]:
    """A listing without its Stat."""
    found = log.reader.children(path, after, limit)
    assert found is not None
    return found[0], found[2]


def test_reads_of_a_missing_node_return_none_or_an_empty_page(log: Log) -> None:
    reader = log.reader
    assert reader.get("/a") is None
    assert reader.stat("/a") is None
    assert reader.acl("/a") is None
    assert reader.children("/a") is None
    assert reader.records("/a", "", 10) == ([], False)


def test_reads_return_the_written_data_stat_and_acl(log: Log) -> None:
    (_, stat) = log.create("/a", b"data", acl=READ_ONLY).body
    assert log.reader.revision == 1
    assert log.reader.get("/a") == (b"data", stat)
    acl = log.reader.packed_acl("/a")
    assert unpack(acl) == READ_ONLY
    assert log.reader.get_with_acl("/a") == (b"data", stat, acl)
    assert log.reader.stat_with_acl("/a") == (stat, acl)
    assert log.reader.stat("/a") == stat
    assert log.reader.acl("/a") == (READ_ONLY, stat)
    assert log.reader.get_with_acl("/") == (b"", log.stat("/").pack(), b"")


def test_children_are_sorted_and_paged(log: Log) -> None:
    """Names are sorted by their bytes, and each page has a flag for whether more follow."""
    for name in ("b", "a", "é", "a-", "z"):
        log.create(f"/{name}")
        log.create(f"/{name}/below")
    assert names(log, "/") == (["a", "a-", "b", "z", "zookeeper", "é"], False)
    assert names(log, "/", limit=2) == (["a", "a-"], True)
    assert names(log, "/", "a-", 2) == (["b", "z"], True)
    assert names(log, "/", "z", 2) == (["zookeeper", "é"], False)
    assert names(log, "/", "aa", 1) == (["b"], True)
    assert names(log, "/a") == (["below"], False)
    assert names(log, "/a/below") == ([], False)


def test_a_listing_has_only_direct_children_even_if_paths_share_a_prefix(log: Log) -> None:
    for path in ("/a", "/a/a", "/a/a/a", "/aa", "/aa/a"):
        log.create(path)
    assert names(log, "/a") == (["a"], False)
    assert names(log, "/a/a") == (["a"], False)
    assert names(log, "/aa") == (["a"], False)
    assert names(log, "/") == (["a", "aa", "zookeeper"], False)


def test_a_subtree_is_listed_depth_first_and_can_be_resumed_anywhere(log: Log) -> None:
    paths = ["/t", "/t/a", "/t/a/x", "/t/a/y", "/t/a-", "/t/b", "/t/b/z"]
    for path in paths:
        log.create(path, path.encode())
    entries = subtree(log.reader, "/t")
    assert [path for path, _, _ in entries] == paths
    assert all(data == path.encode() for path, data, _ in entries)
    assert all(stat == log.stat(path).pack() for path, _, stat in entries)
    for position, path in enumerate(paths):
        page, more = log.reader.records("/t", path, 2)
        assert [one for one, _ in page] == paths[position + 1 : position + 3]
        assert more == (position + 3 < len(paths))
    assert [one for one, _ in log.reader.records("/t", "/t/a/xx", 10)[0]] == paths[3:]
    assert log.reader.records("/", "/t/b", 10)[0][0][0] == "/t/b/z"
    assert len(subtree(log.reader, "/")) == len(paths) + 4


@pytest.mark.parametrize("list_all", [TreeReader.children, subtree])
def test_a_listing_shorter_than_the_child_count_raises_corruption_error(
    log: Log, list_all: Callable[[TreeReader, str], object]
) -> None:
    """A lost page removes its znodes without causing a checksum error."""
    for path in ("/a", "/a/b", "/a/c"):
        log.create(path)
    engine = log.env.flushed_engine()
    with engine.write() as txn:
        assert txn.delete(PathKeys().key(b"/a/b"), db=open_tables(engine).nodes)
        txn.commit()
    pinned = TreeReader(engine)
    with pytest.raises(CorruptionError, match="/a records 2 children, but 1 were found"):
        list_all(pinned, "/a")
    pinned.close()


def test_a_pinned_reader_does_not_see_later_writes_until_refreshed(log: Log) -> None:
    log.create("/a", b"1")
    other = log.reader.pin()
    log.set("/a", b"2")
    first = other.get("/a")
    assert first is not None
    assert (first[0], other.revision) == (b"1", 1)
    log.machine.flush_tree()
    other.refresh()
    second = other.get("/a")
    assert second is not None
    assert (second[0], other.revision) == (b"2", 2)
    other.close()


def test_a_pinned_reader_lists_children_as_of_its_pinned_revision(log: Log) -> None:
    for name in "abc":
        log.create(f"/{name}")
    pinned = log.reader.pin()
    log.delete("/b")
    log.create("/bb")
    found = pinned.children("/", "a", 2)
    assert found is not None
    assert (found[0], pinned.revision) == (["b", "c"], 3)
    pinned.close()
    assert names(log, "/", "a", 2) == (["bb", "c"], True)


def test_no_op_entries_advance_the_revision(log: Log) -> None:
    log.skip_to(10)
    assert (log.reader.revision, log.machine.applied_index) == (10, 10)


def test_owners_returns_the_sorted_ephemeral_paths_of_a_session(log: Log) -> None:
    first, second = log.open_session(), log.open_session()
    for session, path in ((first, "/b"), (second, "/c"), (first, "/a")):
        log.create(path, mode=CreateMode.EPHEMERAL, session=session)
    assert log.reader.owners(first) == ["/a", "/b"]
    assert log.reader.owners(second) == ["/c"]
    assert log.reader.owners(99) == []


def test_membership_cluster_id_and_history_id_survive_reopening(log: Log) -> None:
    first = Membership((Member(NodeId(1), Incarnation(5)),)).encode()
    second = Membership((Member(NodeId(2), Incarnation(6)),)).encode()
    log.machine.adopt_cluster(b"cluster", 7)
    log.apply_all(first, second, kind=EntryKind.CONFIG)
    log.reopen()
    assert log.machine.membership == second
    assert (log.machine.cluster_id, log.machine.history_id) == (b"cluster", 7)


def test_stat_is_returned_in_zookeepers_68_byte_wire_format(log: Log) -> None:
    log.create("/a", b"xy")
    raw = log.reader.stat("/a")
    assert raw is not None
    assert len(raw) == 68
    assert raw[:8] == (1).to_bytes(8, "big")
    assert Stat.unpack(raw).data_length == 2


def test_long_parent_paths_are_not_kept_in_the_key_cache(log: Log) -> None:
    """Reads of paths that do not exist must not be able to exhaust memory."""
    path = ""
    for _ in range(10):
        path += "/" + "p" * 100
        log.create(path, b"x")
        assert log.reader.get(path) is not None
        assert log.reader.get(path + "/none/none") is None
    assert 0 < max(map(len, log.reader._keys.cache)) <= 512
