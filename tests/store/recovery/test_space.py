"""``SpaceGuard`` rejects writes before the disk is full, and allows them again once space
is free.
"""

from __future__ import annotations

import os
import resource
from dataclasses import replace
from pathlib import Path

import pytest

from coord.model import commands, requests
from coord.model.acl import OPEN
from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.datadir.reserve import ReserveFile
from coord.store.recovery.space import RESERVE_FILE, SpaceGuard, free_bytes_of, snapshot_bytes_in
from tests.support.store.store_fixtures import OPTIONS, DirectoryMachine

SIZE = 1 << 20


class Disk:
    """A file system with a settable amount of free space; the reserve takes part of it."""

    def __init__(self, directory: Path, room: int) -> None:
        self.directory = directory
        self.room = room
        self.looks = 0

    def free(self) -> int:
        """The free bytes, as statvfs would report them."""
        self.looks += 1
        held = (self.directory / RESERVE_FILE).exists()
        return self.room - SIZE * held


def test_with_enough_space_the_reserve_is_allocated_and_writes_are_allowed(tmp_path: Path) -> None:
    disk = Disk(tmp_path, 10 * SIZE)
    guard = SpaceGuard(disk.free, ReserveFile(tmp_path, SIZE))
    assert guard.writes_allowed()
    assert (tmp_path / RESERVE_FILE).stat().st_size == SIZE
    assert (tmp_path / RESERVE_FILE).stat().st_blocks * 512 >= SIZE


def test_low_space_rejects_writes_then_releases_the_reserve_until_space_is_freed(
    tmp_path: Path,
) -> None:
    """Writes stop when less than the reserve's size is free. The reserve is released below half of
    that.
    """
    disk = Disk(tmp_path, 10 * SIZE)
    guard = SpaceGuard(disk.free, ReserveFile(tmp_path, SIZE))
    disk.room = 2 * SIZE - 1
    guard.look()
    assert not guard.writes_allowed()
    assert guard.reason == f"disk: {2 * SIZE - 1} bytes free, {2 * SIZE} needed"
    assert guard.disk_is_short
    assert (tmp_path / RESERVE_FILE).exists()
    disk.room = SIZE + SIZE // 2 - 1
    assert not guard.writes_allowed()
    assert not (tmp_path / RESERVE_FILE).exists()
    disk.room = 2 * SIZE - 1
    assert not guard.writes_allowed()
    disk.room = 2 * SIZE
    assert guard.writes_allowed()
    assert (tmp_path / RESERVE_FILE).exists()


def test_free_space_is_checked_every_256_calls_or_after_4_mib_of_log_writes(tmp_path: Path) -> None:
    disk, written = Disk(tmp_path, 10 * SIZE), [0]
    guard = SpaceGuard(disk.free, ReserveFile(tmp_path, SIZE), lambda: written[0])
    disk.looks = 0
    for _ in range(255):
        guard.writes_allowed()
    assert disk.looks == 0
    guard.writes_allowed()
    assert disk.looks == 1
    written[0] = 4 << 20
    disk.room = SIZE
    assert not guard.writes_allowed()


def test_writes_are_rejected_at_the_storage_quota_and_allowed_below_it(tmp_path: Path) -> None:
    used = [0]
    guard = SpaceGuard(
        lambda: 1 << 40, ReserveFile(tmp_path, SIZE), lambda: 0, lambda: used[0], 1_000
    )
    used[0] = 1_000
    guard.look()
    assert guard.reason == "quota: 1000 replicated bytes of 1000"
    assert not guard.disk_is_short
    used[0] = 999
    assert guard.writes_allowed()


def test_history_does_not_count_against_the_quota(tmp_path: Path) -> None:
    """History has a separate limit, and deleting znodes does not shrink it."""
    options = replace(OPTIONS, quota_bytes=1 << 20)
    store = DirectoryMachine(tmp_path / "data", options).open()
    stamp = commands.STAMP.pack(1, 1)

    def is_allowed_after(*writes: requests.Write) -> bool:
        payloads = [stamp + commands.encode_write(each, 0, 0, 0, 0, None) for each in writes]
        first = Index(store.machine.applied_index + 1)
        store.machine.apply([LogSlice(first, Term(1), EntryKind.NORMAL, payloads)])
        store.machine.flush_tree()
        store.space.look()
        return store.writes_allowed()

    paths = [f"/n{number}" for number in range(1_200)]
    data = bytes(1_000)
    assert is_allowed_after(requests.Create("/a", b"", OPEN, 0, 0))
    assert is_allowed_after(*[requests.Set("/a", data, -1)] * 2_000)
    assert store.machine.replicated_bytes > options.quota_bytes
    assert not is_allowed_after(*[requests.Create(path, data, OPEN, 0, 0) for path in paths])
    assert is_allowed_after(*[requests.Delete(path, -1) for path in paths])
    store.close(clean=True)


def test_a_failed_allocation_of_the_reserve_leaves_no_file_and_rejects_writes(
    tmp_path: Path,
) -> None:
    huge = 1 << 60
    guard = SpaceGuard(lambda: 1 << 62, ReserveFile(tmp_path, huge))
    assert not guard.writes_allowed()
    assert not (tmp_path / RESERVE_FILE).exists()


def test_allocating_the_reserve_is_retried_after_running_out_of_file_descriptors(
    tmp_path: Path,
) -> None:
    """An uncaught error here would stop the server's timer, or the server itself."""
    disk = Disk(tmp_path, SIZE)
    guard = SpaceGuard(disk.free, ReserveFile(tmp_path, SIZE))
    disk.room = 10 * SIZE
    lowest_free = os.dup(0)
    os.close(lowest_free)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, hard))
    try:
        assert not guard.writes_allowed()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert guard.writes_allowed()


def test_a_reserve_file_of_the_wrong_size_is_recreated(tmp_path: Path) -> None:
    """A changed setting or an interrupted allocation can leave such a file."""
    (tmp_path / RESERVE_FILE).write_bytes(b"short")
    guard = SpaceGuard(lambda: 1 << 40, ReserveFile(tmp_path, SIZE))
    assert guard.writes_allowed()
    assert (tmp_path / RESERVE_FILE).stat().st_size == SIZE


def test_free_bytes_of_is_positive_and_at_most_the_size_of_the_file_system(tmp_path: Path) -> None:
    found = os.statvfs(tmp_path)
    assert 0 < free_bytes_of(tmp_path)() <= found.f_blocks * found.f_frsize


def test_unflushed_changes_count_as_used_space(tmp_path):
    """Otherwise the next flush fills the disk before any write has been refused."""
    unflushed = [2 * SIZE]
    reserve = ReserveFile(tmp_path, SIZE)
    guard = SpaceGuard(lambda: 3 * SIZE, reserve, unflushed_bytes=lambda: unflushed[0])
    assert guard.writes_allowed()
    unflushed[0] += 1
    guard.look()
    assert not guard.writes_allowed()
    assert reserve.held


def test_writes_are_rejected_unless_there_is_space_for_two_snapshots(tmp_path: Path) -> None:
    """Stored snapshots count as available space, and so does, briefly, a deleted one that is still
    being freed.
    """
    large = 1 << 30
    disk, stored = Disk(tmp_path, 2 * SIZE + 2 * large), [0]
    guard = SpaceGuard(disk.free, ReserveFile(tmp_path, SIZE), snapshot_bytes=lambda: stored[0])

    def is_allowed(newest: int, tree: int) -> bool:
        guard.snapshot_sizes = lambda: (newest, tree)
        guard.look()
        return guard.writes_allowed()

    assert is_allowed(0, large)
    assert not is_allowed(0, large + 1)
    assert guard.disk_is_short
    disk.room, stored[0] = 2 * SIZE, 2 * large
    assert is_allowed(large, large)
    stored[0] = large
    assert is_allowed(large, large)
    for _ in range(100):
        guard.writes_allowed()
    assert not is_allowed(large, large), "the space never came back"


def test_the_quota_applies_as_soon_as_it_is_reached(tmp_path):
    """The next check of the disk could come megabytes of writes later."""
    used = [999]
    guard = SpaceGuard(lambda: 2**40, ReserveFile(tmp_path, 1), lambda: 0, lambda: used[0], 1_000)
    assert guard.writes_allowed()

    used[0] = 1_000

    assert not guard.writes_allowed()


@pytest.mark.parametrize(
    ("free", "newest", "left", "quota", "is_allowed"),
    [
        (11, 0, 3, None, True),
        (11, 0, 3, 1, False),
        (3.8, 10, 3, None, True),  # A smaller snapshot replaces the newest.
        (3.2, 10, 3, None, False),  # There is no room to write that one.
        (0.8, 10, 0, None, True),
        (0.4, 10, 0, None, True),  # The reserve is released, and can be allocated again.
        (0.4, 0.5, 0, None, False),  # The tree's file does not shrink, so it cannot.
    ],
)
def test_would_allow_writes_without_predicts_the_effect_of_a_smaller_tree(
    tmp_path, free, newest, left, quota, is_allowed
):
    """A smaller tree saves space only in snapshots. A wrong prediction would drop history in vain,
    or keep it although the user has deleted every znode.
    """
    disk, sizes = Disk(tmp_path, 100 * SIZE), [int(newest * SIZE), 10 * SIZE]
    taken = 0
    guard = SpaceGuard(
        lambda: disk.free() - taken - sizes[0],
        ReserveFile(tmp_path, SIZE),
        replicated_bytes=lambda: 1,
        quota_bytes=quota,
        snapshot_bytes=lambda: sizes[0],
    )
    guard.snapshot_sizes = lambda: tuple(sizes)
    taken = int((99 - free - newest) * SIZE)
    guard.look()
    assert not guard.writes_allowed()

    assert guard.would_allow_writes_without((10 - left) * SIZE) == is_allowed
    sizes[1] = left * SIZE
    if not guard.shortage(sizes[1]):
        sizes[0] = sizes[1]
    assert guard.writes_allowed() == is_allowed


@pytest.mark.uncompiled
def test_an_unchanged_snapshot_directory_is_measured_without_listing_it(tmp_path, monkeypatch):
    """A listing would block the event loop while the disk is paused."""
    (tmp_path / "first").write_bytes(bytes(10))
    os.utime(tmp_path, (1_000, 1_000))
    measure = snapshot_bytes_in(tmp_path)
    assert measure() == 10

    with monkeypatch.context() as patch:
        patch.setattr(Path, "iterdir", lambda _: pytest.fail("the directory was listed"))
        (tmp_path / "first").write_bytes(bytes(30))
        assert measure() == 30

    (tmp_path / "second").write_bytes(bytes(5))
    changed_ns = tmp_path.stat().st_mtime_ns
    assert measure() == 35
    (tmp_path / "third").write_bytes(bytes(1))
    os.utime(tmp_path, ns=(changed_ns, changed_ns))  # As on a file system with coarse times.
    assert measure() == 36
