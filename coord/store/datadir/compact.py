"""Shrinks the files of a stopped server to free disk space (``coord compact``).

LMDB reuses free pages but never shrinks a file, so the tree's file and the log's file are replaced.
The tree is rebuilt from an up-to-date snapshot. The log entries that it covers are deleted, and so
are older snapshots. The remaining entries are copied to a new log file.

A server can start from the directory even if the command is interrupted. The tree and snapshots
are changed by the server's own crash-safe code, and a verified copy replaces the log atomically.
Extra space is needed only for a new snapshot and the log's copy.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from coord.model.errors import CorruptionError, StorageError
from coord.raft.types import Index, SnapshotMeta
from coord.store.datadir import aside, modes
from coord.store.datadir.files import SNAPSHOTS, TREE_PREFIX, snapshot_path
from coord.store.datadir.lock import DirectoryLock
from coord.store.datadir.open import LOG, open_member_store
from coord.store.datadir.verify_files import verify_log_in_child
from coord.store.datadir.verify_snapshot import verify_in_child
from coord.store.engine.durability import sync_directory
from coord.store.engine.lmdb_kv import DATA_FILE, open_reader, sync_file
from coord.store.engine.worker import InlineWorker
from coord.store.log.commit_floor import FLOOR_FILE
from coord.store.log.raft_log import LogWrite, RaftLog
from coord.store.log.redo_environment import open_log_reader
from coord.store.log.redo_file import REDO_FILE
from coord.store.recovery.space import RESERVE_FILE
from coord.store.recovery.tree_recovery import NO_TREE_YET
from coord.store.store import MemberStore, StoreOptions


class Sizes(NamedTuple):
    """The bytes that the parts of a data directory occupy on the disk."""

    tree: int
    log: int
    snapshots: int


class Compacted(NamedTuple):
    """The result of ``coord compact``.

    ``unapplied`` counts the log entries that the tree does not include. They stay in the log,
    because only a running server can learn whether they are committed. ``rebuilt_because`` is the
    reason why the existing tree could not be used, or "".
    """

    before: Sizes
    after: Sizes
    unapplied: int
    history_bytes: int
    rebuilt_because: str


def compact(directory: Path, on_step: Callable[[str], None]) -> Compacted:
    """Compact the directory, calling ``on_step`` with a description before each step.

    Raises DirectoryInUseError, NewerFormatError, CorruptionError, StorageError.
    """
    try:
        with DirectoryLock(directory):
            before = _sizes(directory)
            with closing(open_log_reader(directory / LOG, live=False)) as env:
                node_id = RaftLog(env).identity.node_id
            # Free the reserved space, since the disk may be full. The server recreates the file.
            (directory / RESERVE_FILE).unlink(missing_ok=True)
        # The server's settings are unknown here, so assume that they allow a remote file system.
        # The map size need not be exact, because LMDB enlarges a map that is smaller than its data.
        options = StoreOptions(
            node_id,
            os.urandom,
            reserve_bytes=0,
            map_bytes=sum(before),
            allow_remote_file_system=True,
        )
        on_step("taking a snapshot")
        store = open_member_store(directory, options)
        try:
            unapplied = store.log.last_index() - store.machine.applied_index
            history_bytes = store.machine.history_bytes
            because = "" if store.rebuilt_because == NO_TREE_YET else store.rebuilt_because
            if store.machine.applied_index:
                _check_newest(store, directory)
                _keep_one_snapshot(store)
                store.invalidate_tree()
        finally:
            store.close(clean=True)
        on_step("rebuilding the tree")
        open_member_store(directory, options).close(clean=True)
        on_step("copying the log")
        with aside.writing(directory):
            _copy_log(directory / LOG)
            return Compacted(before, _sizes(directory), unapplied, history_bytes, because)
    except OSError as error:
        raise StorageError(f"{error.filename or directory}: {error.strerror}") from error


def _sizes(directory: Path) -> Sizes:
    def size(part: str) -> int:
        return sum(file.stat().st_blocks * 512 for file in directory.glob(f"{part}/*"))

    return Sizes(size(TREE_PREFIX + "*"), size(LOG), size(SNAPSHOTS))


def _check_newest(store: MemberStore, directory: Path) -> None:
    """Have the newest snapshot replaced if it is up to date but corrupt. Otherwise a new snapshot
    would be discarded as redundant, and the corrupt one would become the only copy of the data."""
    newest = store.snapshots.newest()
    if newest is not None and newest.index == store.machine.applied_index:
        try:
            verify_in_child(snapshot_path(directory / SNAPSHOTS, newest))
        except CorruptionError as error:
            store.snapshots.note_failure(newest.checksum, error)


def _keep_one_snapshot(store: MemberStore) -> None:
    outcomes: list[SnapshotMeta | BaseException] = []
    store.snapshots.attach(InlineWorker(lambda call: call()), None)
    store.snapshots.take(outcomes.append)
    (snapshot,) = outcomes
    if isinstance(snapshot, BaseException):
        raise snapshot
    store.snapshots.drop_older()
    store.log.write([LogWrite(compact_before=Index(snapshot.index + 1))])
    while store.log.has_backlog:
        store.log.write([])


def _copy_log(log: Path) -> None:
    """Replace the log's LMDB file by a copy that has the same records and no free pages."""
    # The log's directory may be a mount, and a rename cannot cross mounts, so ``fresh`` is inside
    # it. If a crash leaves ``fresh`` behind, the server removes it at startup.
    fresh = log / f"{LOG}.new"
    copy = fresh / DATA_FILE
    fresh.mkdir(modes.SUBDIRECTORY)
    try:
        with (
            closing(open_reader(log, live=False)) as env,
            env.read() as txn,
            env.copy(txn) as image,
            copy.open("wb") as file,
        ):
            shutil.copyfileobj(image, file)
        shutil.copymode(log / DATA_FILE, copy)
        sync_file(copy)
        # These files record the log's newest transactions. Verification uses them to check that
        # the copy has not lost any.
        for name in (REDO_FILE, FLOOR_FILE):
            (fresh / name).symlink_to((log / name).absolute())
        verify_log_in_child(fresh)
        # Delete the lock file, because it holds the old data file's last transaction id. LMDB
        # chooses between its two meta pages by that id, and an even id would select the copy's
        # empty meta page. LMDB resets the id only if no other process has the lock file open. A
        # child process that was verifying the log for a killed server may still have it open.
        (log / "lock.mdb").unlink(missing_ok=True)
        copy.replace(log / DATA_FILE)
        sync_directory(log)
    finally:
        shutil.rmtree(fresh, ignore_errors=True)
