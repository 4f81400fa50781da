"""Opens a server's store on its data directory, creating the directory if it is new.

``docs/internals/storage.md`` lists the files.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from coord.file_lookup import exists, matching
from coord.model.errors import CorruptionError, ForeignDataError, StorageError
from coord.raft.types import Incarnation, NodeId
from coord.store.apply.state_machine import StateMachine
from coord.store.datadir import modes
from coord.store.datadir.corruption_marker import CorruptionMarker
from coord.store.datadir.files import (
    SNAPSHOTS,
    TREE_PREFIX,
    DirectorySnapshotStorage,
    DirectoryTrees,
    remove_leftovers,
    require_finished,
)
from coord.store.datadir.lock import DirectoryLock
from coord.store.datadir.reserve import ReserveFile
from coord.store.datadir.verify_files import verify_log_in_child
from coord.store.datadir.verify_snapshot import verify_in_child
from coord.store.engine.durability import sync_directory
from coord.store.engine.file_system import require_local
from coord.store.engine.kv import Environment
from coord.store.engine.lmdb_kv import create_environment, environment_exists
from coord.store.engine.worker import ThreadWorker
from coord.store.log.log_records import Identity
from coord.store.log.raft_log import RaftLog, format_records
from coord.store.log.redo_environment import open_log
from coord.store.recovery.clean_shutdown import read_boot_id
from coord.store.recovery.snapshot_store import SnapshotStore
from coord.store.recovery.space import SpaceGuard, free_bytes_of, snapshot_bytes_in
from coord.store.recovery.tree_recovery import TreeRecovery
from coord.store.store import MemberStore, StoreOptions

__all__ = ["MemberStore", "StoreOptions", "open_member_store"]

LOG: Final = "log"
INCARNATION_BYTES: Final = 7
"""The number of random bytes in an incarnation. Seven bytes fit a signed 64-bit integer. Two data
directories draw the same incarnation with probability 2⁻⁵⁶."""
_LOG_MAP_BYTES_MIN: Final = 8 << 30
"""The minimum size of the log's memory map. While a leader sends a snapshot, it keeps up to
4 GiB of later log entries for the receiver, however small the tree is."""
_HISTORY_MAP_BYTES: Final = 8 << 30
"""Extra space in the tree's memory map for history, which does not count towards the storage quota.
Between two trims, history can exceed its own limit by several GiB."""


def tree_map_bytes(map_bytes: int) -> int:
    return map_bytes + _HISTORY_MAP_BYTES


def open_member_store(
    directory: Path,
    options: StoreOptions,
    *,
    free_bytes: Callable[[], int] | None = None,
    boot_id: str | None = None,
    check_snapshot: Callable[[Path], None] = verify_in_child,
    check_log: Callable[[Path], None] = verify_log_in_child,
) -> MemberStore:
    """Open the store, and initialise the directory if it is new.

    A tree that is unsafe to use is rebuilt. If the ``CorruptionMarker`` is set, a child process
    verifies the log before it is opened, and the tree is always rebuilt.

    Tests can replace the file system's ``free_bytes``, the machine's ``boot_id``,
    ``check_snapshot`` and ``check_log``.

    Raises DirectoryInUseError, NewerFormatError, ForeignDataError, CorruptionError or StorageError.
    """
    _make_directory(directory)
    if not options.allow_remote_file_system:
        require_local(directory)
    free_bytes = free_bytes or free_bytes_of(directory)
    lock = DirectoryLock(directory)
    closers: list[Callable[[], None]] = [lock.release]
    try:
        require_finished(directory)
        corruption_marker = CorruptionMarker(directory)
        doubt = corruption_marker.reason()
        if doubt and environment_exists(directory / LOG):
            check_log(directory / LOG)
        reserve = ReserveFile(directory, options.reserve_bytes)
        _make_room(directory, reserve, free_bytes)
        env = _open_log(directory, options)
        closers.append(env.close)
        log = RaftLog(env)
        log.check_vote()
        _require_own(directory, log.identity.node_id, options.node_id)
        snapshot_storage = DirectorySnapshotStorage(directory, check_snapshot)
        closers.append(snapshot_storage.close)
        recovery = TreeRecovery(
            DirectoryTrees(directory, tree_map_bytes(options.map_bytes)),
            snapshot_storage,
            log,
            read_boot_id() if boot_id is None else boot_id,
            lambda tree: StateMachine(tree, options.limits),
            doubt=doubt,
        )
        corruption_marker.clear()
    except BaseException:
        _run_backwards(closers)
        raise
    space = SpaceGuard(
        free_bytes,
        reserve,
        log.written_bytes,
        lambda: recovery.machine.data_bytes,
        options.quota_bytes,
        lambda: recovery.env.unflushed_bytes,
        snapshot_bytes_in(directory / SNAPSHOTS),
    )
    snapshots = SnapshotStore(snapshot_storage, recovery, log, options.snapshots, space)
    close, buffer_bytes = partial(_run_backwards, closers), options.write_buffer_bytes
    return MemberStore(log, recovery, snapshots, space, ThreadWorker, close, buffer_bytes)


def _make_directory(directory: Path) -> None:
    """Create the directory and sync its parents. If a crash lost the directory's own entry, the
    synced files in it would be lost too."""
    if environment_exists(directory / LOG):
        return
    made = [parent for parent in directory.parents if not exists(parent)]
    try:
        directory.mkdir(modes.DATA_DIRECTORY, parents=True, exist_ok=True)
        # Sync even if the directory existed: an earlier start may have crashed before syncing it.
        for parent in (directory, *made):
            # Skip an unreadable parent, which cannot be opened for a sync.
            with suppress(PermissionError):
                sync_directory(parent.parent)
    except OSError as error:
        raise StorageError(f"{directory}: {error.strerror}") from error


def _make_room(directory: Path, reserve: ReserveFile, free_bytes: Callable[[], int]) -> None:
    """Free disk space before the log is opened, because opening it writes a checkpoint. If the disk
    is nearly full, release the reserve file. ``SpaceGuard`` does that too, but is created only
    after the log is open."""
    remove_leftovers(directory)
    if free_bytes() < reserve.size // 2:
        reserve.give_up()


def _require_own(directory: Path, owner: NodeId, node_id: NodeId) -> None:
    if owner != node_id:
        raise ForeignDataError(f"{directory}: belongs to server {owner}, not server {node_id}")


def _open_log(directory: Path, options: StoreOptions) -> Environment:
    path = directory / LOG
    # The log reaches back to the older of the two retained snapshots, so it can outgrow
    # the tree. A full memory map could stop all members, so the map is much larger than needed.
    # It cannot be unlimited, because some machines have only 512 GiB of address space.
    map_bytes = _LOG_MAP_BYTES_MIN + 4 * (options.map_bytes + options.snapshots.log_bytes_min)
    if not environment_exists(path):
        if matching(directory, TREE_PREFIX + "[0-9]*") or exists(directory / SNAPSHOTS):
            # The server has lost its votes and acknowledged entries, so it must not start as if it
            # were new.
            raise CorruptionError(f"{path}: missing, though the directory was in use")
        number = 1 + int.from_bytes(options.random_bytes(INCARNATION_BYTES), "big")
        identity = Identity(options.node_id, Incarnation(number))
        create_environment(path, map_bytes=map_bytes, meta=format_records(identity))
    return open_log(path, map_bytes=map_bytes, half_bytes=options.redo_half_bytes)


def _run_backwards(closers: list[Callable[[], None]]) -> None:
    while closers:
        closers.pop()()
