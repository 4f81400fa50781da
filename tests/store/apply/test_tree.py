"""Single operations on the tree: the Stat's rules, the order of errors, kinds of node, limits."""

from __future__ import annotations

import pytest

from coord.model import commands, errors, requests
from coord.model.acl import ADMIN, ALL, CREATE, DELETE, OPEN, READ, READ_ONLY, WRITE, Acl
from coord.model.events import ChangeKind
from coord.model.features import FEATURE_LEVEL
from coord.model.limits import (
    DATA_BYTES_MAX,
    INLINE_DATA_BYTES_MAX,
    NAME_BYTES_MAX,
    TTL_MS_MAX,
    VALUE_BYTES_MAX,
)
from coord.model.znode import CreateMode, Stat
from coord.store.apply.applied import ApplyLimits
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.tables import schema
from tests.support.store.subtree import subtree
from tests.support.store.tree_fixtures import Log, changes_of, contents, log

__all__ = ["log"]

ALICE = ("digest", "alice:x")
BOB = ("digest", "bob:y")


def test_an_empty_tree_has_the_root_and_the_reserved_nodes(log: Log) -> None:
    """Root and /zookeeper exist from the start with zxid 0 and time 0, as in ZooKeeper."""
    listed = subtree(log.reader, "/")
    assert [path for path, _, _ in listed] == [
        "/",
        "/zookeeper",
        "/zookeeper/config",
        "/zookeeper/quota",
    ]
    assert log.stat("/") == Stat(0, 0, 0, 0, 0, -1, 0, 0, 0, 1, 0)
    assert log.stat("/zookeeper") == Stat(0, 0, 0, 0, 0, -2, 0, 0, 0, 2, 0)
    acl = log.reader.acl("/zookeeper/config")
    assert acl is not None
    assert acl[0] == READ_ONLY


def test_two_empty_trees_are_equal() -> None:
    first, second = MemoryEnvironment(), MemoryEnvironment()
    assert Log(first).machine.digest == Log(second).machine.digest
    assert contents(first) == contents(second)


def test_create_initialises_the_stat_and_updates_the_parents_stat(log: Log) -> None:
    log.now_ms = 7
    created = log.create("/a", b"hello")
    path, stat = created.body
    assert (created.code, path) == (0, "/a")
    now = 1_000_007
    assert Stat.unpack(stat) == Stat(1, 1, now, now, 0, 0, 0, 0, 5, 0, 1)
    assert log.stat("/") == Stat(0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 1)


def test_set_changes_only_data_length_mzxid_mtime_and_version_in_the_stat(log: Log) -> None:
    log.create("/a", b"1")
    log.create("/a/b")
    before, parent = log.stat("/a"), log.stat("/")
    log.now_ms = 9
    (stat,) = log.set("/a", b"three").body
    assert Stat.unpack(stat) == before._replace(
        mzxid=3, mtime_ms=1_000_009, version=1, data_length=5
    )
    assert log.stat("/") == parent
    assert log.reader.get("/a") == (b"three", stat)


def test_delete_increments_the_parents_cversion_and_updates_its_pzxid(log: Log) -> None:
    """The reported cversion is 2 × creates − children, so a delete also adds one."""
    log.create("/a")
    log.create("/a/b")
    log.create("/a/c")
    assert log.delete("/a/b").body == ()
    stat = log.stat("/a")
    assert (stat.cversion, stat.num_children, stat.pzxid) == (3, 1, 4)
    assert (stat.mzxid, stat.version, stat.children_created) == (1, 0, 2)
    assert log.reader.get("/a/b") is None


def test_set_acl_changes_only_aversion_in_the_stat(log: Log) -> None:
    log.create("/a", b"1")
    before = log.stat("/a")
    log.now_ms = 50
    applied = log.write(requests.SetAcl("/a", READ_ONLY, 0))
    assert Stat.unpack(applied.body[0]) == before._replace(aversion=1)
    assert log.write(requests.SetAcl("/a", OPEN, 0), who=(ALICE,)).code == errors.NoAuthError.code
    found = log.reader.acl("/a")
    assert found is not None
    assert found[0] == READ_ONLY


def test_creating_a_grandchild_or_setting_a_child_does_not_change_pzxid(log: Log) -> None:
    log.create("/a")
    log.create("/a/b")
    log.create("/a/b/c")
    log.set("/a/b", b"x")
    assert log.stat("/a").pzxid == 2


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (requests.Create("/a", b"", OPEN, 1, 0), errors.BadArgumentsError),
        (requests.Create("/none/a", b"", OPEN, 5, 0), errors.BadArgumentsError),
        (requests.Create("/none/a", b"", OPEN, 5, TTL_MS_MAX + 1), errors.BadArgumentsError),
        (
            requests.Create("/none/a", b"x" * (VALUE_BYTES_MAX + 1), OPEN, 0, 0),
            errors.TooLargeError,
        ),
        (requests.Create("/none/a", b"", (), 0, 0), errors.InvalidAclError),
        (requests.Create("/none/a", b"", (Acl(1, "", "x"),), 0, 0), errors.InvalidAclError),
        (requests.Create("/none/a", b"", OPEN, 0, 0), errors.NoNodeError),
        (requests.Create("/locked/taken", b"", OPEN, 0, 0), errors.NoAuthError),
        (requests.Create("/taken", b"", OPEN, 0, 0), errors.NodeExistsError),
        (requests.Create("/", b"", OPEN, 0, 0), errors.NodeExistsError),
        (
            requests.Create("/" + "n" * (NAME_BYTES_MAX - 9), b"", OPEN, 2, 0),
            errors.BadArgumentsError,
        ),
        (requests.Delete("/", -1), errors.BadArgumentsError),
        (requests.Delete("/zookeeper", 5), errors.BadArgumentsError),
        (requests.Delete("/zookeeper/quota", -1), errors.BadArgumentsError),
        (requests.Delete("/none/a", -1), errors.NoNodeError),
        (requests.Delete("/locked/none", -1), errors.NoAuthError),
        (requests.Delete("/none", 5), errors.NoNodeError),
        (requests.Delete("/parent", 5), errors.BadVersionError),
        (requests.Delete("/parent", 0), errors.NotEmptyError),
        (requests.Set("/none", b"", 5), errors.NoNodeError),
        (requests.Set("/locked", b"", 5), errors.NoAuthError),
        (requests.Set("/taken", b"", 5), errors.BadVersionError),
        (requests.Set("/taken", b"x" * (VALUE_BYTES_MAX + 1), 0), errors.TooLargeError),
        (requests.SetAcl("/none", (), 5), errors.InvalidAclError),
        (requests.SetAcl("/none", OPEN, 5), errors.NoNodeError),
        (requests.SetAcl("/locked", OPEN, 5), errors.NoAuthError),
        (requests.SetAcl("/taken", OPEN, 5), errors.BadVersionError),
    ],
)
def test_the_first_error_in_zookeepers_order_wins(
    log: Log, request_: requests.Write, error: type[errors.RequestError]
) -> None:
    """Many of the requests break several rules. A rejected request changes no znode."""
    log.create("/taken")
    log.create("/parent")
    log.create("/parent/child")
    log.create("/locked", acl=(Acl(ALL, *ALICE), Acl(READ, "world", "anyone")))
    before, index = contents(log.env)["nodes"], log.machine.applied_index
    applied = log.write(request_, who=(BOB,))
    assert (applied.code, applied.index) == (error.code, index + 1)
    assert contents(log.env)["nodes"] == before


@pytest.mark.parametrize(
    ("permission", "request_"),
    [
        (CREATE, requests.Create("/a/new", b"", OPEN, 0, 0)),
        (DELETE, requests.Delete("/a/b", -1)),
        (WRITE, requests.Set("/a", b"2", -1)),
        (ADMIN, requests.SetAcl("/a", OPEN, -1)),
    ],
)
def test_each_operation_needs_its_permission(
    log: Log, permission: int, request_: requests.Write
) -> None:
    """That permission suffices and the four others do not. A delete checks the parent's ACL."""
    for held, expected in ((permission, 0), (ALL & ~permission, errors.NoAuthError.code)):
        log.create("/a", acl=(Acl(held, *ALICE), Acl(CREATE | DELETE, *BOB)))
        log.create("/a/b", acl=READ_ONLY, who=(BOB,))
        assert log.write(request_, who=(ALICE,)).code == expected
        for path in ("/a/new", "/a/b"):
            log.write(requests.Delete(path, -1), who=(BOB,))
        assert log.delete("/a").code == 0


def test_the_super_identity_can_set_data_without_write_permission(log: Log) -> None:
    log.create("/a", acl=(Acl(READ, *ALICE),))
    assert log.write(requests.Set("/a", b"2", -1), who=(BOB,)).code == errors.NoAuthError.code
    assert log.write(requests.Set("/a", b"2", -1), who=(("super", ""),)).code == 0


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (requests.Create("/none/a", b"x" * (DATA_BYTES_MAX + 1), OPEN, 0, 0), errors.TooLargeError),
        (requests.Create("/none/a", b"", (Acl(32, "world", "x"),), 0, 0), errors.InvalidAclError),
        (requests.Create("/none/a", b"", READ_ONLY * 257, 0, 0), errors.InvalidAclError),
        (requests.Set("/taken", b"x" * (DATA_BYTES_MAX + 1), 0), errors.TooLargeError),
    ],
)
def test_level_1_keeps_its_lower_limits(request_, error):
    log = Log(MemoryEnvironment(), level=1)
    log.create("/taken")
    assert log.write(request_).code == error.code


@pytest.mark.uncompiled
def test_duplicate_acl_entries_are_removed_at_level_1() -> None:
    log = Log(MemoryEnvironment(), level=1)
    log.create("/a", acl=(*READ_ONLY, *READ_ONLY, Acl(ALL, *ALICE)))
    log.create("/b", acl=OPEN * 2)
    found, opened = log.reader.acl("/a"), log.reader.acl("/b")
    assert found is not None
    assert opened is not None
    assert found[0] == (*READ_ONLY, Acl(ALL, *ALICE))
    assert opened[0] is OPEN


def test_sequential_names_follow_the_creation_counter(log: Log) -> None:
    """The suffix is the number of children ever created, including deleted and
    non-sequential ones.
    """
    log.create("/q")
    assert log.create("/q/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL).body[0] == "/q/n-0000000000"
    log.create("/q/other")
    log.delete("/q/other")
    assert log.create("/q/", mode=CreateMode.PERSISTENT_SEQUENTIAL).body[0] == "/q/0000000002"
    assert log.create("/", mode=CreateMode.PERSISTENT_SEQUENTIAL).body[0] == "/0000000001"


def test_ephemerals_belong_to_their_session_and_have_no_children(log: Log) -> None:
    session = log.open_session()
    log.create("/e", mode=CreateMode.EPHEMERAL, session=session)
    assert log.stat("/e").ephemeral_owner == session
    assert log.reader.owners(session) == ["/e"]
    refused = log.create("/e/child")
    assert refused.code == errors.NoChildrenForEphemeralsError.code


def test_a_session_cannot_exceed_its_limit_of_ephemerals_at_level_1() -> None:
    log = Log(MemoryEnvironment(), ApplyLimits(ephemerals_per_session=2), level=1)
    session = log.open_session()

    def one_more() -> int:
        return log.create("/e", mode=CreateMode.EPHEMERAL_SEQUENTIAL, session=session).code

    assert [one_more() for _ in range(3)] == [0, 0, errors.LimitError.code]
    log.delete("/e0000000000")
    assert one_more() == 0


def test_container_and_ttl_nodes_have_ephemeral_owner_zero(log: Log) -> None:
    """ZooKeeper reports the same value to its clients."""
    log.create("/c", mode=CreateMode.CONTAINER)
    log.create("/t", mode=CreateMode.PERSISTENT_TTL, ttl_ms=5)
    assert log.stat("/c").ephemeral_owner == log.stat("/t").ephemeral_owner == 0


@pytest.mark.parametrize(
    ("level", "size"),
    [
        (FEATURE_LEVEL, INLINE_DATA_BYTES_MAX),
        (FEATURE_LEVEL, INLINE_DATA_BYTES_MAX + 1),
        (1, DATA_BYTES_MAX),
    ],
)
def test_large_data_is_returned_by_reads_changes_and_history(level: int, size: int) -> None:
    """Data above 1 KiB is stored separately, in the table ``blobs``."""
    log = Log(MemoryEnvironment(), level=level)
    old, new = b"o" * size, b"n" * size
    log.create("/a", old)
    batch = log.apply_all(log.command(0, requests.Set("/a", new, -1)))
    (change,) = batch.changes
    assert (change.data, change.prev_data) == (new, old)
    found = log.reader.get("/a")
    assert found is not None
    assert found[0] == new
    assert [entry["data"] for entry in changes_of(log.reader, "/a")] == [new, old]
    apart = len(contents(log.env)["blobs"])
    assert apart == (0 if size <= INLINE_DATA_BYTES_MAX else 2)


def test_creating_a_child_does_not_rewrite_the_parents_large_data(log: Log) -> None:
    """The parent's record stays small because it does not contain the data."""
    log.create("/a", b"x" * 100_000)
    log.create("/a/b")
    assert max(len(record) for record in contents(log.env)["nodes"].values()) < 200
    found = log.reader.get("/a")
    assert found is not None
    assert found[0] == b"x" * 100_000


def test_each_write_yields_a_change_with_the_znodes_old_and_new_state(log: Log) -> None:
    batch = log.apply_all(
        *(
            log.command(0, request)
            for request in (
                requests.Create("/a", b"1", OPEN, 0, 0),
                requests.Set("/a", b"2", -1),
                requests.SetAcl("/a", READ_ONLY, -1),
                requests.Delete("/a", -1),
            )
        )
    )
    created, written, restricted, deleted = batch.changes
    assert [change.kind for change in batch.changes] == [
        ChangeKind.CREATED,
        ChangeKind.DATA,
        ChangeKind.ACL,
        ChangeKind.DELETED,
    ]
    assert (created.prev_stat, created.prev_data, created.data) == (None, None, b"1")
    assert (written.prev_stat, written.prev_data) == (created.stat, b"1")
    assert restricted.prev_stat == written.stat
    assert restricted.data is restricted.prev_data is None, "it may be a megabyte, a thousand times"
    assert (deleted.stat, deleted.data) == (None, None)
    assert (deleted.prev_stat, deleted.prev_data) == (restricted.stat, b"2")
    assert [change.revision for change in batch.changes] == [1, 2, 3, 4]


@pytest.mark.uncompiled
def test_paths_with_colliding_parent_hashes_are_not_confused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Keys contain a hash of the parent's path, so lookups also compare the record's full path."""
    monkeypatch.setattr(schema, "parent_hash", lambda _: b"h" * schema.HASH_BYTES)
    log = Log(MemoryEnvironment())
    log.create("/a")
    log.create("/b")
    log.create("/a/x", b"1")
    assert log.create("/b/x").code == errors.BadArgumentsError.code
    missing = log.set("/b/x", b"2")
    assert (missing.code, missing.body) == (errors.NoNodeError.code, ("/b/x",))
    assert log.delete("/b/x").code == errors.NoNodeError.code
    assert log.reader.get("/b/x") is None
    assert log.reader.stat("/b/x") is None
    listing = log.reader.children("/b")
    assert listing is not None
    assert listing[0] == []
    listing = log.reader.children("/a")
    assert listing is not None
    assert listing[0] == ["x"]


def test_ip_acls_are_checked_against_the_sessions_current_address(log: Log) -> None:
    inside = log.open_session("10.1.2.3:5")
    outside = log.open_session("11.1.2.3:5")
    acl = (Acl(ALL, "ip", "10.0.0.0/8"),)
    log.create("/a", acl=acl)

    assert log.set("/a", b"x", session=outside).code == errors.NoAuthError.code
    assert log.set("/a", b"x").code == errors.NoAuthError.code
    assert log.set("/a", b"x", session=inside).code == 0
    multi = requests.Check("/a", -1), requests.Set("/a", b"y", -1)
    assert log.multi(*multi, session=inside).code == 0
    assert log.create("/a/b", session=outside).code == errors.NoAuthError.code

    log.apply(commands.attach_session(inside, b"n", 5_000, "12.0.0.1:5", restart_seq=False))
    assert log.set("/a", b"x", session=inside).code == errors.NoAuthError.code


def test_the_super_identity_bypasses_acls_for_set_and_set_acl(log: Log) -> None:
    """ZooKeeper does the same."""
    log.create("/a", acl=(Acl(READ, "digest", "x:y"),))

    assert log.write(requests.Set("/a", b"x", -1), who=(("super", ""),)).code == 0
    assert log.write(requests.SetAcl("/a", OPEN, -1), who=(("super", ""),)).code == 0


def test_an_acl_marked_invalid_is_rejected_after_the_mode_check_and_before_lookup(log: Log) -> None:
    """The gateway marks an ACL as invalid by replacing it with a string that gives the reason."""
    log.create("/a")
    why: str = "auth stands for nobody"

    refused = log.write(requests.Create("/none/x", b"", why, 0, 0))
    assert (refused.code, refused.body) == (errors.InvalidAclError.code, (why,))
    refused = log.write(
        requests.Create("/x", b"", why, CreateMode.EPHEMERAL, 0)
    )  # It has no session.
    assert refused.code == errors.BadArgumentsError.code
    refused = log.write(requests.SetAcl("/none", why, -1))
    assert (refused.code, refused.body) == (errors.InvalidAclError.code, (why,))
    assert log.multi(requests.SetAcl("/a", why, -1)).body[1] == (errors.InvalidAclError.code,)
