"""Checks and describes a backup or a stopped server's directory, read-only (``coord verify``)."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from coord.model.commands import END_ALL_SESSIONS, EXPIRE_SESSION, REAP_NODE
from coord.model.errors import CorruptionError
from coord.store.datadir import former_cluster
from coord.store.datadir.check_process import UnreadableError
from coord.store.datadir.files import SNAPSHOT_SUFFIX, TREE_PREFIX
from coord.store.datadir.lock import reading
from coord.store.datadir.open import LOG
from coord.store.datadir.quarantine import Diagnosis, DirectoryDoctor, Finding
from coord.store.datadir.verify_files import verify_environment_in_child
from coord.store.datadir.verify_snapshot import verify_in_child
from coord.store.engine.kv import Environment, ReadTxn
from coord.store.engine.lmdb_kv import open_image, open_reader
from coord.store.log.raft_log import RaftLog
from coord.store.log.redo_environment import open_log_reader
from coord.store.tables.journal_rows import Row, block_key, rows_of
from coord.store.tables.schema import CRC_BYTES, Tables, open_tables
from coord.store.tables.state import load_state
from coord.store.tables.tree_metadata import TreeMetadata, read_metadata
from coord.store.tables.znode_record import STAMPED


@dataclass(frozen=True, slots=True)
class Contents:
    """A summary of a tree. ``last_write_ms`` is wall-clock time, or 0 if no write was found."""

    metadata: TreeMetadata
    last_write_ms: int
    znodes: int
    ephemerals: int
    sessions: int
    data_bytes: int


@dataclass(frozen=True, slots=True)
class LogEnd:
    """The server's id (``node``), and the term and revision of its last log entry. The log may be
    ahead of the tree."""

    node: int
    term: int
    revision: int


@dataclass(frozen=True, slots=True)
class Examined:
    """The result of a check. ``contents`` describes the newest tree or snapshot read, if any."""

    diagnosis: Diagnosis
    contents: Contents | None = None
    log: LogEnd | None = None
    unused_restore_of: str = ""
    """The id of the cluster that a restored server has yet to replace, or "" if none is known."""

    @property
    def is_intact(self) -> bool:
        return not (self.diagnosis.lost_because or self.diagnosis.damaged)


def examine_backup(path: Path) -> Examined:
    """Check a backup. Raises NewerFormatError, or StorageError if the file cannot be read."""
    try:
        verify_in_child(path)
    except CorruptionError as error:
        return Examined(Diagnosis((Finding(path, str(error)),)))
    contents = _contents(open_image(path))
    return Examined(Diagnosis((Finding(path),), cluster_id=contents.metadata.cluster_id), contents)


def examine_directory(directory: Path, on_part: Callable[[Path], None]) -> Examined:
    """Check a directory, reporting progress to ``on_part``.

    Raises DirectoryInUseError, NewerFormatError, or StorageError if the check cannot finish.
    """
    with reading(directory):
        diagnosis = DirectoryDoctor(directory, on_part).examine()
        log, found = None, []
        for part in diagnosis.findings:
            if part.path.name.startswith(TREE_PREFIX):
                found.append(_tree_contents(part))
            elif part.problem:
                continue
            elif part.path.name == LOG:
                log = _log_end(part.path)
            elif part.path.suffix == SNAPSHOT_SUFFIX:
                found.append(_contents(open_image(part.path)))
    newest = max(filter(None, found), key=lambda contents: contents.metadata.index, default=None)
    pending = former_cluster.pending(directory)
    return Examined(diagnosis, newest, log, pending.cluster if pending else "")


def _log_end(path: Path) -> LogEnd:
    with closing(open_log_reader(path, live=False)) as env:
        log = RaftLog(env)
        return LogEnd(log.identity.node_id, log.term(log.last_index()) or 0, log.last_index())


def _tree_contents(tree: Finding) -> Contents | None:
    # A tree that the next start will rebuild (as in a copied data directory) is usually still
    # readable. Verify such a tree before reading it, because LMDB can abort on a corrupt file.
    with suppress(CorruptionError, UnreadableError):
        if tree.will_rebuild:
            verify_environment_in_child("tree", tree.path)
        if tree.will_rebuild or not tree.problem:
            return _contents(open_reader(tree.path, live=False))
    return None


def _contents(env: Environment) -> Contents:
    """Describe a verified tree, and close it."""
    with closing(env):
        tables = open_tables(env)
        with env.read() as txn:
            metadata, state = read_metadata(env, txn), load_state(txn, tables)
            assert state is not None, "read_metadata found it"
            counts = map(txn.count, (tables.nodes, tables.ephemerals, tables.sessions))
            znodes, ephemerals, sessions = counts
            size = state.size - state.history_size
            return Contents(
                metadata, last_write_ms(txn, tables), znodes, ephemerals, sessions, size
            )


def _is_write(row: Row) -> bool:
    """Whether a journal row records a client's change to znodes. Deletes by a restore or an expiry
    do not count, because they could make an unused copy of the data look newer than one in use."""
    is_automatic = row.kind in (END_ALL_SESSIONS, EXPIRE_SESSION, REAP_NODE)
    return bool(row.wall_ms and (row.tail or row.spilled)) and not is_automatic


def last_write_ms(txn: ReadTxn, tables: Tables) -> int:
    """The wall-clock time of the write with the highest revision that can be found, or else 0.

    An earlier write can have a later time if a leader's clock was wrong. The time comes from the
    journal, or from the znodes if the journal holds no write.
    """
    for key, record in txn.scan_back(tables.journal, b""):
        if len(key) == len(block_key(0)):
            times = [row.wall_ms for row in rows_of(record[CRC_BYTES:]) if _is_write(row)]
            if times:
                return times[-1]
    newest = (0, 0)
    for _, record in txn.scan(tables.nodes, b""):
        _crc, _czxid, mzxid, _ctime, mtime, *_ = STAMPED.unpack_from(record)
        if mtime:  # Skip /zookeeper/config after a membership change, which sets its mtime to 0.
            newest = max(newest, (mzxid, mtime))
    return newest[1]
