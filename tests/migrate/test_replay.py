"""Recovery of ZooKeeper's state from fuzzy, torn and damaged files."""

from __future__ import annotations

import os
import struct

import pytest

from coord.migrate.replay import read_directory, read_file
from coord.migrate.staging import staged
from coord.model.acl import READ_ONLY
from coord.model.errors import CorruptionError, DirectoryInUseError, StorageError
from coord.protocol.zookeeper.jute import INT, packed_acl
from tests.support.zookeeper.files import (
    EPOCH,
    SESSION,
    append_digest,
    buffer,
    create,
    delete,
    log,
    multi,
    node,
    set_data,
    snapshot,
    with_digest,
)


class Notes(list):
    note = list.append

    def progress(self, stage, count):
        pass


def read(directory, notes=None):
    """The znodes by path, and the last zxid."""
    with staged() as staging:
        read_directory(directory, None, staging, Notes() if notes is None else notes)
        return {znode.path.decode(): znode for znode in staging.by_path()}, staging.zxid


HISTORY = (
    create("/a", b"first"),
    create("/a/x"),
    multi(delete("/a/x"), delete("/a")),
    multi(create("/a", b"second", created=2), create("/a/y"), create("/a/z", created=2)),
    set_data("/a", b"third", 1),
    delete("/a/y"),
)


@pytest.mark.parametrize(
    "saved",
    [
        [],
        [node("", created=1, pzxid=1), node("/a", b"first", zxid=1), node("/a/x", zxid=2)],
        [node(""), node("/a", b"second", zxid=4, created=1), node("/a/y", zxid=4)],
        [
            node("", created=2, pzxid=4),
            node("/a", b"third", zxid=4, mzxid=5, version=1, created=2, pzxid=6),
            node("/a/z", zxid=4),
        ],
    ],
    ids=["before", "early", "inside a multi", "after"],
)
def test_a_fuzzy_snapshot_leads_to_the_same_tree(tmp_path, saved):
    """The result does not depend on how much of the log the snapshot already contains."""
    snapshot(tmp_path, 0, *saved)
    log(tmp_path, 1, *HISTORY)

    tree, zxid = read(tmp_path)

    assert (list(tree), zxid) == (["/", "/a", "/a/z"], 6)
    assert (tree["/"].created, tree["/"].pzxid) == (2, 4)
    assert tree["/a"].data == b"third"
    assert tree["/a"][3:] == (4, 5, 1_004, 1_005, 1, 2, 0, 0, 6)


def test_an_acl_missing_from_the_snapshot_comes_from_the_log(tmp_path):
    """The ACL table is saved before the znodes, so it can lack an ACL that they use."""
    snapshot(tmp_path, 0, node("/a", zxid=1, acl=7))
    log(tmp_path, 1, create("/a", acl=packed_acl(READ_ONLY)))

    assert read(tmp_path)[0]["/a"].acl == packed_acl(READ_ONLY)


def test_a_failed_multi_changes_nothing(tmp_path):
    """ZooKeeper logs the operations that preceded the error as if they had succeeded."""
    snapshot(tmp_path, 0)
    log(tmp_path, 1, multi(create("/a"), (-1, INT.pack(-101))))

    assert list(read(tmp_path)[0]) == ["/"]


@pytest.mark.parametrize(
    "rest",
    [
        b"",
        with_digest((-11, b""), node("", pzxid=2))[1],
        INT.pack(1) + buffer(b"/e"),
        with_digest((-11, INT.pack(1) + buffer(b"/e")), node("", pzxid=2))[1],
    ],
    ids=["3.5", "digest", "list", "both"],
)
def test_closing_a_session_deletes_its_ephemerals(tmp_path, rest):
    """The cases cover every layout of the closeSession transaction."""
    snapshot(tmp_path, 1, node("/e", zxid=1, owner=SESSION), sessions=[(SESSION, 4_000)])
    log(tmp_path, 2, (-11, rest))

    tree, _ = read(tmp_path)

    assert (list(tree), tree["/"].pzxid) == (["/"], 2)


@pytest.mark.parametrize("padding", [0, 4_096])
@pytest.mark.parametrize("lost", [1, 20, 85])
def test_a_torn_last_record_is_reported_and_skipped(tmp_path, lost, padding):
    """A crash during the last write loses only that unacknowledged transaction."""
    snapshot(tmp_path, 0)
    path = log(tmp_path, 1, create("/a"), create("/b", b"12345"))
    path.write_bytes(path.read_bytes()[:-lost] + bytes(padding))

    tree, zxid = read(tmp_path, notes := Notes())

    assert (list(tree), zxid) == (["/", "/a"], 1)
    assert "incomplete last record" in notes[0]


def test_a_damaged_byte_before_the_last_log_record_raises_corruption_error(tmp_path):
    """A damaged length must not be taken for a torn tail, which would drop the records after it."""
    snapshot(tmp_path, 0)
    end = log(tmp_path, 1, create("/a")).stat().st_size
    path = log(tmp_path, 1, create("/a"), create("/b"))
    intact = path.read_bytes()
    for at in [*range(8), *range(16, end)]:
        path.write_bytes(intact[:at] + bytes([intact[at] ^ 0x10]) + intact[at + 1 :])
        with pytest.raises(CorruptionError, match=path.name):
            read(tmp_path)


def test_the_import_falls_back_to_an_older_snapshot_if_the_newest_is_damaged(tmp_path):
    """The log leads from the older snapshot to the same state, across a change of epoch."""
    snapshot(tmp_path, 0)
    log(tmp_path, EPOCH + 1, create("/a", b"value"))
    log(tmp_path, 2 * EPOCH + 1, create("/b"))
    newer = snapshot(tmp_path, EPOCH + 1, node("/a", b"value", zxid=EPOCH + 1))
    newer.write_bytes(newer.read_bytes().replace(b"value", b"VALUE"))

    tree, zxid = read(tmp_path, notes := Notes())

    assert (tree["/a"].data, zxid) == (b"value", 2 * EPOCH + 1)
    assert newer.name in notes[0]


def test_missing_transactions_are_refused(tmp_path):
    """A missing log directory, a log that ends early and a gap each have their own error."""
    snapshot(tmp_path, 1, node("/a", zxid=3))
    with pytest.raises(StorageError, match="--log-dir"):
        read(tmp_path)
    log(tmp_path, 1, create("/b"), create("/c"))
    with pytest.raises(CorruptionError, match="ends at zxid 0x2, but a snapshot has reached 0x3"):
        read(tmp_path)
    log(tmp_path, 5, create("/d"))
    with pytest.raises(CorruptionError, match="between zxids 0x2 and 0x5"):
        read(tmp_path)


def test_a_growing_log_is_refused(tmp_path):
    """Importing from a server that still runs would lose its later writes."""
    snapshot(tmp_path, 0)
    log(tmp_path, 1, *[set_data("/", b"", 1)] * 1_000)
    notes = Notes()
    notes.progress = lambda *_: log(tmp_path, 1_001, create("/late"))

    with pytest.raises(DirectoryInUseError, match="still writing"):
        read(tmp_path, notes)


def test_a_dry_run_accepts_a_log_that_is_being_written(tmp_path):
    """Records that arrive behind the zeros already read are not reported as damage."""
    snapshot(tmp_path, 0)
    path = log(tmp_path, 1, *[set_data("/", b"", 1)] * 1_000)
    path.write_bytes(path.read_bytes() + bytes(4_096))
    os.utime(path, (0, 0))
    notes = Notes()
    notes.progress = lambda *_: log(tmp_path, 1, *[set_data("/", b"", 1)] * 1_003)

    with staged() as staging:
        read_directory(tmp_path, None, staging, notes, may_change=True)
        assert staging.zxid >= 1_000


FIRST = EPOCH + 1
AFTER_FIRST = node("", created=1, pzxid=FIRST), node("/a", zxid=FIRST, time_ms=1_001)
LOST = node("", created=2, pzxid=FIRST + 1), AFTER_FIRST[1], node("/b", zxid=FIRST + 1)
NEW_SESSION = (-10, INT.pack(4_000))


@pytest.mark.parametrize(
    ("damaged_zxid", "next_epoch", "reason"),
    [
        (FIRST + 1, [NEW_SESSION], "are missing from the log"),
        (FIRST + 1, [], "are missing from the log"),
        (2 * EPOCH, [NEW_SESSION], "no digest proves"),
        (2 * EPOCH, [], "no digest proves"),
        (2 * EPOCH, [with_digest(NEW_SESSION, *LOST)], "differs from the digest"),
        (None, [with_digest(NEW_SESSION, *LOST)], "differs from the digest"),
    ],
)
def test_a_log_that_lacks_the_last_transactions_of_an_epoch_is_refused(
    tmp_path, damaged_zxid, next_epoch, reason
):
    """The zxids in the log show no gap, because the next epoch starts again at 1."""
    snapshot(tmp_path, 0)
    log(tmp_path, FIRST, with_digest(create("/a"), *AFTER_FIRST))
    log(tmp_path, 2 * EPOCH + 1, *next_epoch)
    if damaged_zxid:
        snapshot(tmp_path, damaged_zxid).write_bytes(b"ZKSN")

    with pytest.raises(CorruptionError, match=reason):
        read(tmp_path)


def test_a_damaged_snapshot_is_skipped_if_a_later_digest_matches(tmp_path):
    """Without the digest, a snapshot from the start of an epoch might hold transactions that the
    log lacks.
    """
    snapshot(tmp_path, 0)
    log(tmp_path, FIRST, create("/a"))
    snapshot(tmp_path, 2 * EPOCH).write_bytes(b"ZKSN")
    log(tmp_path, 2 * EPOCH + 1, with_digest(NEW_SESSION, *AFTER_FIRST))

    assert list(read(tmp_path)[0]) == ["/", "/a"]


@pytest.mark.parametrize("as_hashed", ["/é", "/?"])
def test_the_digest_matches_in_any_locale_of_zookeeper(tmp_path, as_hashed):
    """In the C locale, Java hashes a question mark for each non-ASCII character."""
    snapshot(tmp_path, 1, node("/é"))
    log(tmp_path, 2, with_digest(NEW_SESSION, node(""), node(as_hashed)))

    assert list(read(tmp_path)[0]) == ["/", "/é"]


def test_data_at_the_end_of_a_record_is_not_mistaken_for_a_digest(tmp_path):
    """The data and the version are the record's last 12 bytes, where a digest would be."""
    snapshot(tmp_path, 0)
    log(tmp_path, 1, set_data("/gone", struct.pack(">ii", 2, 0), 1))

    assert read(tmp_path)[1] == 1


def test_a_snapshot_whose_digest_has_a_later_zxid_needs_the_log_up_to_that_zxid(tmp_path):
    """No znode in the snapshot reflects the last transaction. Only the digest does."""
    path = snapshot(tmp_path, FIRST, *AFTER_FIRST)
    append_digest(path, FIRST + 1, *LOST)
    log(tmp_path, FIRST, create("/a"))

    with pytest.raises(CorruptionError, match="a snapshot has reached 0x100000002"):
        read(tmp_path)
    with staged() as staging, pytest.raises(CorruptionError, match="incomplete without the log"):
        read_file(path, staging, Notes())
