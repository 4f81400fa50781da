"""``MemberStore``: one interface to a server's log, state machine, snapshots and space monitor.

``coord.store.datadir.open`` opens it on a data directory, ``coord.store.memory_store`` on a
simulated disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from coord.model.limits import (
    MAP_BYTES,
    MIB,
    REDO_HALF_BYTES,
    SPACE_RESERVE_BYTES,
    WRITE_BUFFER_BYTES,
)
from coord.raft import bootstrap_entries
from coord.raft.types import Incarnation, Index, Membership, NodeId
from coord.store.apply.applied import ApplyLimits
from coord.store.apply.state_machine import StateMachine
from coord.store.engine.worker import Worker
from coord.store.log.log_writer import LogWriter
from coord.store.log.raft_log import RaftLog
from coord.store.query.reader import TreeReader
from coord.store.recovery.snapshot_store import SnapshotPolicy, SnapshotStore
from coord.store.recovery.space import SpaceGuard
from coord.store.recovery.tree_recovery import TreeRecovery
from coord.store.recovery.unreadable_files import FileKey, UnreadableFile
from coord.store.tables.write_behind import WriteBehind

_HEADROOM_PER_BUFFER_BYTE: Final = 16
_WORKER_WAIT_S: Final = 1.0
"""How long ``close`` waits for the worker's job, such as a snapshot copy, before abandoning it."""


@dataclass(frozen=True, slots=True)
class StoreOptions:
    node_id: NodeId
    random_bytes: Callable[[int], bytes]
    """The source of a new data directory's random id (its incarnation)."""
    limits: ApplyLimits = field(default_factory=ApplyLimits)
    snapshots: SnapshotPolicy = field(default_factory=SnapshotPolicy)
    reserve_bytes: int = SPACE_RESERVE_BYTES
    quota_bytes: int = MAP_BYTES // 4
    """Most client writes are refused once the replicated data, excluding history, reaches this
    size."""
    map_bytes: int = MAP_BYTES
    """The base size of the LMDB memory map that limits the size of the tree. Opening the store
    adds room for history, and derives the log's larger map size from this value."""
    redo_half_bytes: int = REDO_HALF_BYTES
    """Half the size of the redo file, which makes log writes durable. A multiple of 4 KiB."""
    allow_remote_file_system: bool = False
    write_buffer_bytes: int = WRITE_BUFFER_BYTES


class MemberStore:
    def __init__(
        self,
        log: RaftLog,
        recovery: TreeRecovery,
        snapshots: SnapshotStore,
        space: SpaceGuard,
        make_worker: Callable[[Callable[[Callable[[], None]], object]], Worker],
        on_close: Callable[[], None],
        write_buffer_bytes: int,
    ) -> None:
        self.log: Final = log
        self.snapshots: Final = snapshots
        self.space: Final = space
        self.read_errors: Final = snapshots.read_errors
        """The error of each file that the scrub could not read at its last check."""
        self._recovery = recovery
        self._make_worker = make_worker
        self._worker: Worker | None = None
        self._on_close = on_close
        self._closed = False
        self._write_buffer_bytes = write_buffer_bytes
        self.size_write_buffer()

    def attach(self, post: Callable[[Callable[[], None]], object], log_writer: LogWriter) -> None:
        """Connect the store to the running node, before any snapshot is taken or received. ``post``
        schedules a call on the node's event loop from any thread."""
        self._worker = self._make_worker(post)
        self.snapshots.attach(self._worker, log_writer)

    @property
    def node_id(self) -> NodeId:
        return self.log.identity.node_id

    @property
    def incarnation(self) -> Incarnation:
        """The data directory's random id, which distinguishes a wiped server from the original."""
        return self.log.identity.incarnation

    @property
    def cluster_id(self) -> bytes | None:
        """The id of the server's cluster, or None before it bootstraps or joins one."""
        return self.log.cluster_id

    @property
    def machine(self) -> StateMachine:
        """The state machine. Installing a snapshot replaces this object."""
        return self._recovery.machine

    @property
    def tree(self) -> WriteBehind:
        """The key-value environment that holds the tree. Installing a snapshot replaces this
        object."""
        return self._recovery.env

    @property
    def rebuilt_because(self) -> str:
        """Why opening this store built a new tree; "" if the old one was reused."""
        return self._recovery.rebuilt_because

    def unreadable_files(self) -> tuple[UnreadableFile, ...]:
        """The files in use that the scrub could not read at their last check."""
        in_use: list[FileKey] = [("log", 0), ("tree", self._recovery.generation)]
        in_use += [("snapshot", meta.checksum) for meta in self.snapshots.kept()]
        errors = self.read_errors
        return tuple(UnreadableFile(key[0], errors[key]) for key in in_use if key in errors)

    def reader(self) -> TreeReader:
        """Create a reader of the tree. It is valid until a snapshot is installed."""
        return TreeReader(self._recovery.env)

    def is_empty(self) -> bool:
        """Whether this store has never been in a cluster, and so may bootstrap or join one."""
        return self.log.is_empty()

    def bootstrap(self, cluster_id: bytes, membership: Membership) -> None:
        """Durably write term 1 and the first entry, which holds the initial membership. Every
        server that bootstraps the cluster writes the same entry. Raises StorageError."""
        _, first = bootstrap_entries(membership)
        self.log.bootstrap(cluster_id, first, membership)
        self._recovery.adopt_cluster()

    def join(self, cluster_id: bytes) -> None:
        """Durably record that the server joins an existing cluster, whose leader will send the
        data. Raises StorageError."""
        self.log.join(cluster_id)
        self._recovery.adopt_cluster()

    def compaction_limit(self, matches: Iterable[Index] = ()) -> Index:
        return self.snapshots.compaction_limit(matches)

    def writes_allowed(self) -> bool:
        """Whether disk space and the quota allow client writes. The call is cheap."""
        return self.space.writes_allowed()

    def size_write_buffer(self) -> None:
        """Set the buffer for the tree's unflushed changes to its configured size, or less if disk
        space is short. A smaller buffer means smaller flushes. A large flush can permanently grow
        the tree's file, because LMDB writes the new pages before it frees the old ones."""
        fitting = max(MIB, self.space.headroom_bytes // _HEADROOM_PER_BUFFER_BYTE)
        self.tree.buffer_bytes = min(self._write_buffer_bytes, fitting)

    def invalidate_tree(self) -> None:
        """Make the next start rebuild the tree. Raises StorageError."""
        self._recovery.invalidate()

    def wait_worker(self, timeout_s: float) -> bool:
        """Wait for the worker's current job. Returns False if it is still running at the
        timeout."""
        return self._worker is None or self._worker.wait(timeout_s)

    def close(self, *, clean: bool) -> None:
        """Close the store. The log writer must be closed first. With ``clean``, the tree is synced
        and marked clean, so that it need not be rebuilt after a reboot. Raises StorageError."""
        if self._closed:
            return
        self._closed = True
        idle = self.wait_worker(_WORKER_WAIT_S)
        self._recovery.close(clean=clean, keep_open=not idle)
        self._on_close()
