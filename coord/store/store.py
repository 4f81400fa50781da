"""``MemberStore``: one interface to a server's log, state machine, snapshots and space monitor.

``coord.store.datadir.open`` opens it on a data directory, ``coord.store.memory_store`` on a
simulated disk.
"""

from __future__ import annotations

from collections.abc import Callable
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
from coord.store.tables.write_behind import WriteBehind

_HEADROOM_PER_BUFFER_BYTE: Final = 16
_WORKER_WAIT_S: Final = 1.0
"""How long a clean stop waits for a snapshot being copied, before leaving it behind."""


@dataclass(frozen=True, slots=True)
class StoreOptions:
    """Whose store it is, and everything about it that can be set."""

    node_id: NodeId
    random_bytes: Callable[[int], bytes]
    """Makes the incarnation of a new directory."""
    limits: ApplyLimits = field(default_factory=ApplyLimits)
    snapshots: SnapshotPolicy = field(default_factory=SnapshotPolicy)
    reserve_bytes: int = SPACE_RESERVE_BYTES
    quota_bytes: int = MAP_BYTES // 4
    """Replicated bytes, without history, above which user writes are refused."""
    map_bytes: int = MAP_BYTES
    """Size of the tree's sparse map, without history: what it can never outgrow. The log's is
    larger."""
    redo_half_bytes: int = REDO_HALF_BYTES
    """Half of the log's redo file: whole blocks of 4 KiB."""
    allow_remote_file_system: bool = False
    write_buffer_bytes: int = WRITE_BUFFER_BYTES


class MemberStore:
    """One node's log, tree and snapshots."""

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
        self._recovery = recovery
        self._make_worker = make_worker
        self._worker: Worker | None = None
        self._on_close = on_close
        self._closed = False
        self._write_buffer_bytes = write_buffer_bytes
        self.size_write_buffer()

    def attach(self, post: Callable[[Callable[[], None]], object], log_writer: LogWriter) -> None:
        """Connect to the running node: ``post`` runs a call on its loop, from any thread. Before
        the first snapshot is taken or received."""
        self._worker = self._make_worker(post)
        self.snapshots.attach(self._worker, log_writer)

    @property
    def node_id(self) -> NodeId:
        """The member whose directory this is."""
        return self.log.identity.node_id

    @property
    def incarnation(self) -> Incarnation:
        """Random identity of this directory: a wiped disk comes back as somebody else."""
        return self.log.identity.incarnation

    @property
    def cluster_id(self) -> bytes | None:
        """The cluster this node belongs to; None before it belongs to one."""
        return self.log.cluster_id

    @property
    def machine(self) -> StateMachine:
        """The tree; another object after an installation."""
        return self._recovery.machine

    @property
    def tree(self) -> WriteBehind:
        """The tree's environment; another object after an installation."""
        return self._recovery.env

    @property
    def rebuilt_because(self) -> str:
        """Why the tree was rebuilt when this store was opened; "" if it was not."""
        return self._recovery.rebuilt_because

    def reader(self) -> TreeReader:
        """A reader of the committed tree. After an installation, make another."""
        return TreeReader(self._recovery.env)

    def is_empty(self) -> bool:
        """Never part of a cluster: may found one, or join one."""
        return self.log.is_empty()

    def bootstrap(self, cluster_id: bytes, membership: Membership) -> None:
        """Found the cluster, durably: term 1 and the entry (1, 1) that holds the first
        membership; every founder writes the same. Raises StorageError."""
        _, first = bootstrap_entries(membership)
        self.log.bootstrap(cluster_id, first, membership)
        self._recovery.adopt_cluster()

    def join(self, cluster_id: bytes) -> None:
        """Belong to a cluster that exists, durably; its leader sends the rest. Raises
        StorageError."""
        self.log.join(cluster_id)
        self._recovery.adopt_cluster()

    def compaction_limit(self) -> Index:
        """The log may be cut before this entry (see SnapshotStore.compaction_limit)."""
        return self.snapshots.compaction_limit()

    def writes_allowed(self) -> bool:
        """User writes may be taken: there is disk space and quota. Cheap."""
        return self.space.writes_allowed()

    def size_write_buffer(self) -> None:
        """Shrink the buffer while disk space is short. A flush writes beside the pages that it
        replaces, so larger flushes make the tree's file larger for good."""
        fitting = max(MIB, self.space.headroom_bytes // _HEADROOM_PER_BUFFER_BYTE)
        self.tree.buffer_bytes = min(self._write_buffer_bytes, fitting)

    def invalidate_tree(self) -> None:
        """The tree is wrong: the next start builds it anew. Raises StorageError."""
        self._recovery.invalidate()

    def wait_worker(self, timeout_s: float) -> bool:
        """Wait for copying or checking that is under way; False if it still runs."""
        return self._worker is None or self._worker.wait(timeout_s)

    def close(self, *, clean: bool) -> None:
        """Release everything; the log writer must have been closed. ``clean``: sync the tree and
        record that, so that it is trusted after a reboot too. Raises StorageError."""
        if self._closed:
            return
        self._closed = True
        idle = self.wait_worker(_WORKER_WAIT_S)
        self._recovery.close(clean=clean, keep_open=not idle)
        self._on_close()
