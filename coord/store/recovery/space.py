"""Monitors disk space and the storage quota, to refuse client writes before the disk is full.

A failed log commit stops the server, so space is checked before entries are appended. The server
keeps a *reserve*, a preallocated file that it can delete to gain space. While the free space is
less than the reserve's size, most client writes are refused, but not session commands or deletes.
If free space keeps shrinking, the reserve is released to make room for those commands. When space
returns, the reserve is allocated again and client writes resume.

The same writes are also refused if the next snapshot would not fit, because compacting the log
requires a snapshot. If a majority of voters has disk space, ``SpaceTracker`` allows writes
even though this server lacks space.
"""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol

from coord.model.causes import Cause, Fault
from coord.model.limits import MIB, REDO_HALF_BYTES

RESERVE_FILE: Final = "reserve"
_LOOK_EVERY_CALLS: Final = 256
_LOOK_EVERY_BYTES: Final = 4 * MIB
_FREED_PER_CALL_BYTES: Final = 16 * MIB
"""The space of a deleted snapshot becomes free gradually. This much is assumed to become free per
call of ``writes_allowed``, which on average runs at least once per tick."""
_MTIME_STEP_NS: Final = 2_000_000_000
"""The coarsest resolution of modification times. Two changes this close can have the same time."""
_HEADROOM_PER_LOG_BYTE: Final = 16
"""The disk space that one byte of log may need. A write is stored in the log, the tree and two
snapshots, and a small write has a large overhead."""


class Reserve(Protocol):
    """Preallocated disk space that can be released when the disk fills."""

    size: int
    held: bool

    def make(self) -> None:
        """Try to allocate the space. On failure, ``held`` stays False."""

    def give_up(self) -> None:
        """Return the space to the file system."""


class SpaceGuard:
    """Decides whether disk space and the storage quota allow client writes.

    The constructor takes functions that return current sizes:

    - ``free_bytes``: the file system's free space
    - ``written_bytes``: a counter of the bytes written to the log
    - ``replicated_bytes``: the data that counts against the quota
    - ``unflushed_bytes``: applied changes that will take disk space at the next flush
    - ``snapshot_bytes``: the snapshots on disk, including one that is being written
    """

    def __init__(
        self,
        free_bytes: Callable[[], int],
        reserve: Reserve,
        written_bytes: Callable[[], int] = lambda: 0,
        replicated_bytes: Callable[[], int] = lambda: 0,
        quota_bytes: int | None = None,
        unflushed_bytes: Callable[[], int] = lambda: 0,
        snapshot_bytes: Callable[[], int] = lambda: 0,
    ) -> None:
        self.snapshot_sizes: Callable[[], tuple[int, int]] = lambda: (0, 0)
        """Returns the size of the newest snapshot and the expected size of the next one."""
        self.reserve_bytes = reserve.size
        self.worth_a_snapshot_bytes = reserve.size // 4
        """Taking a snapshot early to free disk space is worthwhile only if that frees more than
        this many bytes."""
        self.headroom_bytes = 0
        """The free space beyond what snapshots and the reserve need. It can be negative."""
        self._snapshot_bytes = snapshot_bytes
        self._stored = 0
        self._available = 0
        self._for_snapshots = 0
        self._deletion_calls = 0
        self._free_bytes = free_bytes
        self._reserve = reserve
        self._written_bytes = written_bytes
        self._replicated_bytes = replicated_bytes
        self._quota_bytes = quota_bytes
        self._unflushed_bytes = unflushed_bytes
        self._calls = 0
        self._seen_bytes = self._first_bytes = written_bytes()
        self.free_bytes = 0
        """The file system's free space at the last measurement."""
        self.reason = ""
        """Why ``writes_allowed`` is False, or "" if it is True."""
        self.disk_is_short = False
        """Whether ``writes_allowed`` is False for lack of disk space. The quota does not affect
        this."""
        self.look()

    def writes_allowed(self) -> bool:
        """Whether this server's disk space and quota allow client writes.

        The disk is measured after a few MiB of log growth or a few hundred calls, and more often as
        ``headroom_bytes`` shrinks. While ``reason`` is set, every call measures the disk.
        """
        self._calls += 1
        self._deletion_calls -= 1
        written = self._written_bytes() - self._seen_bytes
        if (
            self.reason
            or self.is_over_quota()
            or self._calls >= _LOOK_EVERY_CALLS
            or written >= _LOOK_EVERY_BYTES
            or written * _HEADROOM_PER_LOG_BYTE > self.headroom_bytes
        ):
            self.look()
        return not self.reason

    @property
    def fault(self) -> Fault:
        if not self.reason:
            return Fault()
        return Fault(self.reason, Cause.DISK if self.disk_is_short else Cause.QUOTA)

    def would_allow_writes_without(self, tree_bytes: int) -> bool:
        """Whether writes would be allowed if the tree lost ``tree_bytes`` of history.

        Dropping history does not shrink the tree's file, but it makes the next snapshot smaller.
        If there is room to write that snapshot, it can replace the current, larger snapshot.
        Dropping history cannot help with an exceeded quota, which does not count history.
        """
        if not self.reason:
            return True
        if self.is_over_quota():
            return False
        newest, tree = self.snapshot_sizes()
        tree = max(0, tree - tree_bytes)
        if self._available - newest >= tree + self._reserve.size // 2:
            newest = min(newest, tree + self.worth_a_snapshot_bytes)
        lacking_reserve = 0 if self._reserve.held else self._reserve.size
        return _snapshots_need(newest, tree) + lacking_reserve <= self._for_snapshots

    def is_over_quota(self) -> bool:
        return self._quota_bytes is not None and self._replicated_bytes() >= self._quota_bytes

    def shortage(self, size: int) -> str:
        """Return an error message if writing ``size`` more bytes would leave too little free space,
        and otherwise "". At least half the reserve's size must stay free, because below that the
        reserve is released."""
        free, needed = self._free_bytes(), size + self._reserve.size // 2
        return "" if free >= needed else f"disk: {free} bytes free, {needed} needed"

    def look(self) -> None:
        """Measure the disk, release or allocate the reserve, and update ``reason``."""
        self._calls = 0
        before, self._seen_bytes = self._seen_bytes, self._written_bytes()
        reserve = self._reserve
        free = self._free_bytes()
        if reserve.held and free < reserve.size // 2:
            reserve.give_up()
        elif not reserve.held and free >= 2 * reserve.size:
            reserve.make()
            free = self._free_bytes()
        self.free_bytes = free
        self._measure_headroom(free, self._seen_bytes - before)
        free = max(0, free - self._unflushed_bytes())
        used = self._replicated_bytes()
        self.disk_is_short = not reserve.held or free < reserve.size
        if self.disk_is_short:
            kept = reserve.size if reserve.held else 0
            self.reason = f"disk: {free + kept} bytes free, {2 * reserve.size} needed"
        elif self.headroom_bytes < 0:
            self.disk_is_short = True
            self.reason = f"disk: {-self.headroom_bytes} more bytes needed for the next snapshot"
        elif self.is_over_quota():
            self.reason = f"quota: {used} replicated bytes of {self._quota_bytes}"
        else:
            self.reason = ""

    def _measure_headroom(self, free: int, written: int) -> None:
        """Update ``headroom_bytes``. ``written`` is the log's growth since the last measurement.

        Room is set aside for two snapshots, because a new one is written while the previous one
        exists. Stored snapshots occupy that room, so their size is first added to the free space.

        A deleted snapshot frees its space gradually, so the measured space is too low for a while.
        During that time, the available space is assumed to shrink by at most twice ``written``:
        once for the log and once for the tree.
        """
        stored = self._snapshot_bytes()
        if stored < self._stored:
            self._deletion_calls = (self._stored - stored) // _FREED_PER_CALL_BYTES
        expected = self._available - 2 * written if self._deletion_calls > 0 else 0
        self._stored, self._available = stored, max(free + stored, expected)
        unflushed = self._unflushed_bytes()
        in_redo_file = min(self._seen_bytes - self._first_bytes, 2 * REDO_HALF_BYTES)
        self._for_snapshots = self._available - unflushed - in_redo_file - self._reserve.size
        self.headroom_bytes = self._for_snapshots - _snapshots_need(*self.snapshot_sizes())


def _snapshots_need(newest_bytes: int, tree_bytes: int) -> int:
    """The disk space that snapshots need. The next snapshot, of ``tree_bytes``, is written while
    the newest one still exists. Later it must in turn fit beside its successor, which is assumed to
    have the same size."""
    return max(newest_bytes, tree_bytes) + tree_bytes


def snapshot_bytes_in(directory: Path) -> Callable[[], int]:
    """Return a function that reads the total size of the snapshots in ``directory``. Those that are
    being written locally count, but those that are being received do not.

    The directory is listed again only if it has changed. A listing can need the disk, so it would
    block the event loop of every server in a pause of shared storage.
    """
    last = 0
    listed_ns: int | None = None
    files: list[Path] = []

    def read() -> int:
        nonlocal last, listed_ns, files
        # Keep the previous result if a file is renamed during the listing, or if the process has
        # run out of file descriptors.
        with contextlib.suppress(OSError):
            changed_ns = directory.stat().st_mtime_ns
            if changed_ns != listed_ns:
                is_settled = time.time_ns() - changed_ns > _MTIME_STEP_NS
                files = [it for it in directory.iterdir() if it.suffix != ".part"]
                listed_ns = changed_ns if is_settled else None
            last = sum(it.stat().st_size for it in files)
        return last

    return read


def free_bytes_of(directory: Path) -> Callable[[], int]:
    return lambda: shutil.disk_usage(directory).free
