"""Finds corrupt files in a stopped server's directory and sets them aside (``coord repair``).

Files are verified in child processes. A repair moves corrupt data to ``quarantine/`` for inspection
instead of deleting it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from coord.file_lookup import exists, matching
from coord.model.errors import CorruptionError, NewerFormatError, StorageError
from coord.model.safe_advice import replace_unreadable
from coord.raft.types import Index
from coord.store.datadir import aside, modes
from coord.store.datadir.check_process import UnreadableError
from coord.store.datadir.corruption_marker import CorruptionMarker
from coord.store.datadir.files import (
    SNAPSHOT_SUFFIX,
    SNAPSHOTS,
    TREE_PREFIX,
    DirectoryTrees,
    require_finished,
)
from coord.store.datadir.open import LOG
from coord.store.datadir.verify_files import verify_environment_in_child
from coord.store.datadir.verify_snapshot import verify_in_child
from coord.store.engine.device_reads import Needed, read_from_device
from coord.store.engine.durability import sync_directory
from coord.store.engine.lmdb_kv import DATA_FILE, open_reader
from coord.store.engine.lmdb_structure import offsets_in_use
from coord.store.log.raft_log import RaftLog
from coord.store.log.redo_environment import open_log_reader
from coord.store.log.redo_file import REDO_FILE
from coord.store.recovery.clean_shutdown import read_boot_id, why_unsafe
from coord.store.recovery.snapshot_file import SnapshotFile
from coord.store.tables.schema import open_tables
from coord.store.tables.tree_metadata import TreeMetadata, read_metadata

_WILL_REBUILD: Final = "will be rebuilt at the next start: "


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of checking a log, tree or other file. ``will_rebuild`` marks a tree that needs
    no repair, because the next start will not use it. ``problem`` says why the file is corrupt or
    will not be used, or is ""."""

    path: Path
    problem: str = ""
    will_rebuild: bool = False


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The result of checking a directory or file. If a directory is beyond repair, ``lost_because``
    gives the reason, and the server must rejoin the cluster as a new incarnation."""

    findings: tuple[Finding, ...]
    lost_because: str = ""
    cluster_id: bytes = b""
    """The cluster that the data belongs to; empty if unknown."""
    lacks_snapshot: bool = False
    """Whether the server can start only from its present tree, as no snapshot reaches the log."""
    is_only_member: bool = False
    """Whether an intact log shows that the cluster has no other member."""

    @property
    def damaged(self) -> tuple[Finding, ...]:
        return tuple(f for f in self.findings if f.problem and not f.will_rebuild)


def _cluster_of(snapshots: list[Finding]) -> bytes:
    for finding in snapshots:
        if not finding.problem:
            file = SnapshotFile(finding.path)
            file.close()
            return file.metadata.cluster_id
    return b""


class DirectoryDoctor:
    """Checks a directory and quarantines its corrupt files. The caller must hold the directory's
    lock.

    ``on_part`` is called with the path of each log, tree or snapshot before it is read, which may
    take a while.
    """

    def __init__(self, directory: Path, on_part: Callable[[Path], None] = lambda _: None) -> None:
        self._directory = directory
        self._on_part = on_part

    def examine(self) -> Diagnosis:
        """Check the log, the snapshots and any tree that startup would reuse. Raises
        NewerFormatError if one has a newer format, ForeignDataError if a move of the data was
        interrupted, or StorageError if a check is inconclusive, as when a file cannot be read."""
        try:
            require_finished(self._directory)
            return self._examine()
        except NewerFormatError as error:
            raise NewerFormatError(
                f"{error}. Start or repair the server with that version. Nothing was changed"
            ) from error
        except OSError as error:
            raise StorageError(f"{error.filename}: {error.strerror}") from error

    def _examine(self) -> Diagnosis:
        log = self._verified("log", self._directory / LOG, replace_unreadable(self._directory))
        snapshots = [self._snapshot(path) for path in self._snapshot_files()]
        if log.problem:
            return Diagnosis((log, *snapshots), log.problem, _cluster_of(snapshots))
        env = open_log_reader(self._directory / LOG, live=False)
        try:
            return self._beside(RaftLog(env), log, snapshots)
        finally:
            env.close()

    def _beside(self, log: RaftLog, found: Finding, snapshots: list[Finding]) -> Diagnosis:
        needs_tree = log.first_index() > 1 and not any(self._continues(s, log) for s in snapshots)
        marker, cluster_id = CorruptionMarker(self._directory), log.cluster_id or b""
        doubt, others = marker.reason(), snapshots
        if doubt and needs_tree and log.is_only_member:
            # The marker demands a rebuild, which is impossible, and no peer has the data. Check the
            # tree instead. If it is intact, quarantining the marker lets the server start.
            problem = f"the tree is suspect and cannot be rebuilt: {doubt}"
            doubt, others = "", [*snapshots, Finding(marker.path, problem)]
        tree = self._tree(log, doubt, is_needed=needs_tree)
        findings = (found, *([tree] if tree is not None else []), *others)
        if tree is not None and not tree.problem:
            if lost := self._lost_entries(log, tree.path):
                return Diagnosis(findings, lost, cluster_id)
            return Diagnosis(findings, "", cluster_id, needs_tree, log.is_only_member)
        lost = ""
        if needs_tree:
            what = tree.problem.removeprefix(_WILL_REBUILD) if tree else "no tree exists"
            lost = (
                f"the tree cannot be used ({what}), and no snapshot covers the entries before "
                f"the log, which starts at {log.first_index()}"
            )
        return Diagnosis(findings, lost, cluster_id, is_only_member=log.is_only_member)

    def _verified(self, kind: str, path: Path, if_unreadable: str) -> Finding:
        self._on_part(path)
        try:
            verify_environment_in_child(kind, path)
            _require_readable(path / DATA_FILE, partial(offsets_in_use, path / DATA_FILE))
            for redo in matching(path, REDO_FILE):
                _require_readable(redo)
        except CorruptionError as error:
            return Finding(path, str(error))
        except UnreadableError as error:
            raise UnreadableError(f"{error}. Nothing was changed. {if_unreadable}") from error
        return Finding(path)

    def _tree(self, log: RaftLog, doubt: str, *, is_needed: bool) -> Finding | None:
        """Check the server's current tree, unless ``doubt`` gives a reason to rebuild it. Returns
        None if the server has never had one. ``is_needed`` means that it cannot be rebuilt."""
        shutdown_marker = log.shutdown_marker
        if shutdown_marker.generation == 0:
            return None
        path = self._directory / f"{TREE_PREFIX}{shutdown_marker.generation}"
        identity = DirectoryTrees(self._directory, 0).identity(shutdown_marker.generation)
        reason = doubt or why_unsafe(shutdown_marker, identity, read_boot_id())
        if reason:
            return Finding(path, _WILL_REBUILD + reason, will_rebuild=True)
        if is_needed:
            return self._verified("tree", path, replace_unreadable(self._directory))
        remedy = (
            f"Make the file readable for the server's user, or move {path.name}/ out of"
            f" {self._directory} if the disk cannot read it. The next start then rebuilds the tree"
        )
        return self._verified("tree", path, remedy)

    def _lost_entries(self, log: RaftLog, path: Path) -> str:
        env = open_reader(path, live=False)
        try:
            open_tables(env)
            with env.read() as txn:
                metadata: TreeMetadata = read_metadata(env, txn)
        finally:
            env.close()
        return log.lost_since(metadata.index, metadata.term)

    def _snapshot_files(self) -> list[Path]:
        return matching(self._directory / SNAPSHOTS, "*" + SNAPSHOT_SUFFIX)

    def _snapshot(self, path: Path) -> Finding:
        self._on_part(path)
        try:
            verify_in_child(path)
            _require_readable(path)
        except CorruptionError as error:
            return Finding(path, str(error))
        except UnreadableError as error:
            raise UnreadableError(
                f"{error}. Nothing was changed. Make the file readable for the server's user, or"
                f" move it out of {SNAPSHOTS}/ if the disk cannot read it, and try again"
            ) from error
        return Finding(path)

    @staticmethod
    def _continues(snapshot: Finding, log: RaftLog) -> bool:
        """Whether the tree can be rebuilt from this snapshot and the log."""
        if snapshot.problem:
            return False
        file = SnapshotFile(snapshot.path)
        file.close()
        return log.term(Index(file.meta.index)) == file.meta.term

    def clear(self, diagnosis: Diagnosis) -> Path:
        """Move the damaged files to a new quarantine directory, and return its path.

        If the data directory is beyond repair, all data is moved, so that the server starts as a
        new incarnation. Raises StorageError.
        """
        try:
            if diagnosis.lost_because:
                destination = aside.set_aside(self._directory)
                assert destination is not None, "the directory held data"
                return destination
            aside.require_movable(self._directory, [it.path for it in diagnosis.damaged])
            destination = aside.new_place(self._directory)
            destination.mkdir(modes.SUBDIRECTORY)
            for finding in diagnosis.damaged:
                finding.path.rename(destination / finding.path.name)
            for directory in (destination, self._directory / SNAPSHOTS, self._directory):
                if exists(directory):
                    sync_directory(directory)
        except OSError as error:
            raise StorageError(f"{error.filename}: {error.strerror}") from error
        return destination


def _require_readable(file: Path, needed: Needed | None = None) -> None:
    """Raise UnreadableError for a bad sector that the page cache has hidden from a check."""
    try:
        read_from_device(file, pauses=False, needed=needed)
    except StorageError as error:
        raise UnreadableError(str(error)) from error
