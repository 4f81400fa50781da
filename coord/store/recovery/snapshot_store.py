"""Takes, sends, receives and installs snapshots.

A snapshot is used, and the log compacted, only after ``SnapshotStorage.verify`` has checked it in a
child process. The two newest snapshots are kept, along with any that is being sent.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from coord.model.errors import (
    CoordError,
    CorruptionError,
    ForeignDataError,
    NewerFormatError,
    StorageError,
)
from coord.model.limits import LOG_BYTES_KEPT_MAX, LOG_ENTRIES_KEPT_MIN, SNAPSHOT_LOG_BYTES_MIN
from coord.raft.types import Index, SnapshotMeta
from coord.store.engine.kv import Environment
from coord.store.engine.worker import Worker
from coord.store.log.level_barriers import lacks_barrier
from coord.store.log.log_writer import LogWriter
from coord.store.log.raft_log import LogWrite, RaftLog
from coord.store.recovery.interfaces import SnapshotStorage
from coord.store.recovery.space import SpaceGuard
from coord.store.recovery.tree_recovery import TreeRecovery

RETRY_CHECKS: Final = 30
"""Calls of ``should_take`` after which a failed snapshot is retried if writes are refused."""
KEPT: Final = 2
_CHECKSUM_BYTES: Final = 32

OnTaken = Callable[[SnapshotMeta | BaseException], None]
OnInstalled = Callable[[BaseException | None], None]


@dataclass(frozen=True, slots=True)
class SnapshotPolicy:
    """When to take one and how much log to keep."""

    log_bytes_min: int = SNAPSHOT_LOG_BYTES_MIN
    """Take one when the log has grown by more than this and by more than the tree's size."""
    log_entries_kept: int = LOG_ENTRIES_KEPT_MIN
    """A follower this many entries behind still catches up from the log."""
    log_bytes_kept_max: int = LOG_BYTES_KEPT_MAX
    """Unless they take more than this."""
    log_behind_transfer_bytes_max: int = 4 << 30
    """The log behind a snapshot being sent is kept up to this size."""
    delay_eighths: int = 0
    """How much more the log must have grown, in eighths. Logs grow alike on all members: with one
    delay they would all take their snapshots at the same moment."""


class SnapshotStore:
    """Verified snapshots of this node. All methods run on the loop."""

    def __init__(
        self,
        storage: SnapshotStorage,
        recovery: TreeRecovery,
        log: RaftLog,
        policy: SnapshotPolicy,
        space: SpaceGuard,
    ) -> None:
        self._storage = storage
        self._recovery = recovery
        self._log = log
        self._policy = policy
        self._space = space
        self._worker: Worker | None = None
        self._log_writer: LogWriter | None = None
        self._busy = False
        self._retry_at_bytes = 0
        self._checks_to_retry = 0
        self._tree_bytes = 0
        self._sent: set[bytes] = set()
        """Checksums of snapshots read from since one was last taken: they are being sent."""
        self._sent_before: set[bytes] = set()
        """The same, of the round before: they stay until the next one is taken."""
        self._received: set[bytes] = set()
        """Checksums of snapshots that somebody has sent since one was last taken."""
        self._waiting: Callable[[], None] | None = None
        self._kept: tuple[SnapshotMeta, ...] = ()
        """What the loop goes by. The shelf may be a step ahead, on the worker thread."""
        self._note_kept()
        self._level = self._searched = self._needed_at = 0
        self._note_level()
        space.snapshot_sizes = self._sizes
        space.look()

    def _sizes(self) -> tuple[int, int]:
        env = self._recovery.env
        with suppress(*env.failures):  # Apply deals with a tree that cannot be read.
            self._tree_bytes = env.used_bytes()
        return self._kept[0].length if self._kept else 0, self._tree_bytes + env.unflushed_bytes

    def attach(self, worker: Worker, log_writer: LogWriter | None) -> None:
        """Call this before ``take``. Only ``install`` needs the log writer."""
        self._worker = worker
        self._log_writer = log_writer

    @property
    def is_busy(self) -> bool:
        """One is being taken or installed."""
        return self._busy

    def newest(self) -> SnapshotMeta | None:
        """The newest verified snapshot."""
        return self._kept[0] if self._kept else None

    # --- taking ---------------------------------------------------------------------------------

    def should_take(self) -> bool:
        """The log has outgrown the last snapshot or the free space, or space is short and the tree
        has become smaller than its snapshot, or an older release could replay the log."""
        grown, space = self._log.log_bytes(), self._space
        self._note_level()
        if self._retry_at_bytes and space.disk_is_short:
            # Writes are refused, so the log will not grow, and only a snapshot may end that.
            self._checks_to_retry -= 1
            if self._checks_to_retry <= 0:
                self._retry_at_bytes = 0
        if self._busy or grown <= self._retry_at_bytes:
            return False
        if self._needed_at > self._newest_index():
            return True
        least = space.worth_a_snapshot_bytes
        if grown > max(least, space.headroom_bytes // 4):
            return True
        if space.disk_is_short:
            newest, tree = self._sizes()
            if newest > tree + least:
                return True
        if grown <= self._policy.log_bytes_min:
            return False
        wanted = max(self._policy.log_bytes_min, self._recovery.env.used_bytes())
        return grown > wanted + wanted * self._policy.delay_eighths // 8

    def _newest_index(self) -> int:
        return self._kept[0].index if self._kept else 0

    def _note_level(self) -> None:
        """Ask for a snapshot if a released leader has raised the feature level without a barrier.
        An older release that rebuilds the tree then starts from that snapshot, and refuses it."""
        machine = self._recovery.machine
        if machine.feature_level != self._level:
            first = max(self._searched, self._newest_index() + 1, self._log.first_index())
            if lacks_barrier(self._log, first, machine.applied_index):
                self._needed_at = machine.applied_index
        self._level, self._searched = machine.feature_level, machine.applied_index

    def take(self, on_done: OnTaken, *, flush: bool = True) -> bool:
        """Snapshot what is committed now, or without ``flush`` what the tree's file holds. False if
        one is being taken or installed.

        Copying runs on a worker thread under a read transaction, the check in a child process;
        ``on_done`` gets the verified snapshot, or the reason why there is none.
        """
        if self._busy:
            return False
        # The log and the tree grow during the copy, and must not find the disk full.
        ample = 2 * (self._recovery.env.used_bytes() + self._space.reserve_bytes)
        # Deleted space returns with a delay, so it must not be measured again here.
        fits = not self._space.shortage(ample) or self.make_room()
        shortage = "" if fits else self._shortage()
        if shortage:
            advice = "enlarge the disk or delete other files on it"
            on_done(StorageError(f"not enough space to take a snapshot: {shortage}; {advice}"))
            return True
        try:
            env = self._recovery.env.flushed_engine() if flush else self._recovery.env.engine
        except StorageError as error:
            on_done(error)
            return True
        self._busy = True
        storage, newest = self._storage, self.newest()
        txn = env.read()

        def job() -> SnapshotMeta:
            with txn:
                meta = storage.write(env, txn)
            try:
                if newest is not None and meta.index <= newest.index:
                    return newest
                storage.verify(meta)
                storage.keep(meta)
                return meta
            finally:
                # Unless it was kept: neither damage nor a check that could not be made leaves it.
                storage.discard(meta.checksum)

        def done(outcome: SnapshotMeta | CoordError) -> None:
            if isinstance(outcome, CoordError):
                self._put_off()
            else:
                self._retry_at_bytes = 0
                self._prune()
            self._finish()
            on_done(outcome)

        self._run(job, done)
        return True

    def _shortage(self) -> str:
        return self._space.shortage(self._recovery.env.used_bytes())

    def make_room(self) -> bool:
        """Delete the older snapshots if a new one then fits: without it the log only grows. One
        that is being sent goes only if it must. Returns whether a new one fits."""
        if self._busy:
            return False
        older, in_use = self._kept[1:], self._sent | self._sent_before
        for spare in ([meta for meta in older if meta.checksum not in in_use], list(older)):
            needed = self._recovery.env.used_bytes() - sum(meta.length for meta in spare)
            if not self._space.shortage(needed):
                for meta in spare:
                    self._storage.drop(meta)
                self._note_kept()
                return True
        return False

    def _put_off(self) -> None:
        """Try again when the log has grown once more, not at every look; but for want of room, as
        soon as there is some: a full disk refuses the writes that the log would grow by."""
        grown = self._log.log_bytes() + self._policy.log_bytes_min
        self._retry_at_bytes = 0 if self._shortage() else grown
        self._checks_to_retry = RETRY_CHECKS

    def _prune(self) -> None:
        """Keep the last two, and what somebody still reads or sends."""
        self._sent_before, self._sent = self._sent, set()
        for meta in self._storage.kept()[KEPT:]:
            if meta.checksum not in self._sent_before:
                self._storage.drop(meta)
        self._storage.discard_others(self._received)
        self._received.clear()
        self._note_kept()

    def _note_kept(self) -> None:
        # One that arrived and was not installed before a crash is ahead of this node: it neither
        # covers this node's log nor is this node's to send.
        applied = self._recovery.machine.applied_index
        self._kept = tuple(meta for meta in self._storage.kept() if meta.index <= applied)
        self._log.set_snapshot(self.newest())

    def kept(self) -> tuple[SnapshotMeta, ...]:
        """Every verified snapshot, newest first."""
        return self._kept

    def drop_damaged(self, meta: SnapshotMeta) -> None:
        """This one is no longer what it was when it was verified. Nobody is sent it any more."""
        self._storage.drop(meta)
        self._note_kept()

    def drop_older(self) -> None:
        """Delete every snapshot but the newest."""
        for meta in self._kept[1:]:
            self._storage.drop(meta)
        self._note_kept()

    def compaction_limit(self) -> Index:
        """The log may be cut before this entry: what the *older* of the last two snapshots
        covers (so that both can rebuild the tree), less the entries always kept, less what
        follows a snapshot being sent."""
        kept = self._kept
        first = self._log.first_index()
        if not kept:
            return first
        limit = min(kept[:KEPT][-1].index + 1, self._first_always_kept())
        for meta in kept:
            if meta.checksum in self._sent or meta.checksum in self._sent_before:
                behind = self._log.bytes_after(meta.index)
                if behind <= self._policy.log_behind_transfer_bytes_max:
                    limit = min(limit, meta.index + 1)
        return max(first, Index(limit))

    def _first_always_kept(self) -> int:
        """Of the newest entries, which stay whatever snapshots cover."""
        log, policy = self._log, self._policy
        last = log.last_index()
        newest = range(max(log.first_index(), last - policy.log_entries_kept + 1), last + 1)
        most = min(policy.log_bytes_kept_max, max(0, self._space.headroom_bytes // 4))
        excess = bisect_left(newest, -most, key=lambda index: -log.bytes_after(Index(index - 1)))
        return newest.start + excess

    # --- sending and receiving ------------------------------------------------------------------

    def read_chunk(self, checksum: bytes, offset: int, size: int) -> bytes | None:
        """A piece of a verified snapshot; None if it is gone."""
        data = self._storage.read(checksum, offset, size)
        if data is not None:
            self._sent.add(checksum)
        return data

    def receive_chunk(self, meta: SnapshotMeta, offset: int, data: bytes) -> int:
        """Store a piece; returns the offset wanted next (``meta.length``: complete).

        A piece that does not continue what is here is ignored, so that a transfer resumes where
        it stopped, across restarts too. Raises CorruptionError, StorageError.
        """
        if len(meta.checksum) != _CHECKSUM_BYTES or not 0 <= offset <= meta.length:
            raise CorruptionError("the announced snapshot has invalid metadata")
        if any(kept.checksum == meta.checksum for kept in self._storage.kept()):
            return meta.length
        self._received.add(meta.checksum)
        present = self._storage.arrived(meta.checksum)
        if present > meta.length:
            self._storage.discard(meta.checksum)
            return 0
        if data and offset == present and offset + len(data) <= meta.length:
            shortage = self._space.shortage(meta.length - present)
            if shortage:
                raise StorageError(f"not enough space to receive a snapshot: {shortage}")
            self._storage.append(meta.checksum, data)
            present += len(data)
        return present

    # --- installing -----------------------------------------------------------------------------

    def install(self, meta: SnapshotMeta, on_done: OnInstalled) -> None:
        """Replace log and tree by a snapshot that has arrived whole.

        (1) verify it and make it durable; (2) one log transaction: marker, the log discarded
        unless it holds the snapshot's last entry, the next tree generation, dirty; (3) build and
        open that generation. A start after a crash finds what (2) recorded and goes on with (3).

        Until ``on_done`` no entry may be written. It gets None; a CorruptionError if the file is
        bad (then nothing has changed, and it was dropped); any other error is fatal. The old tree
        stays open until ``on_done`` has returned.
        """
        if self._busy:
            self._waiting = lambda: self.install(meta, on_done)
            return
        self._busy = True
        _Installation(self, meta, on_done).begin()

    def _finish(self) -> None:
        self._busy = False
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting()

    def _run(
        self,
        job: Callable[[], SnapshotMeta],
        done: Callable[[SnapshotMeta | CoordError], None],
    ) -> None:
        assert self._worker is not None, "attach comes first"
        self._worker.run(job, done)

    # --- what an installation needs -------------------------------------------------------------

    def verify_arrived(self, meta: SnapshotMeta) -> SnapshotMeta:
        """Step 1, on the worker thread. Raises CorruptionError, ForeignDataError,
        NewerFormatError, StorageError."""
        storage = self._storage
        if any(kept.checksum == meta.checksum for kept in storage.kept()):
            return meta
        try:
            if storage.arrived(meta.checksum) != meta.length:
                # While the installation waited for the log's disk, snapshots were taken and what
                # nobody added to was removed.
                raise CorruptionError("the received snapshot is missing or incomplete")
            storage.sync(meta.checksum)
            metadata = storage.verify(meta)
        except (CorruptionError, NewerFormatError):
            storage.discard(meta.checksum)
            raise
        if self._log.cluster_id not in {None, metadata.cluster_id}:
            storage.discard(meta.checksum)
            raise ForeignDataError("the received snapshot belongs to another cluster")
        storage.keep(meta)
        return meta

    def submit(self, write: LogWrite, on_done: Callable[[BaseException | None], None]) -> None:
        """Write the log through the node's one writer."""
        assert self._log_writer is not None, "attach comes first"
        self._log_writer.submit(write, on_done)

    @property
    def recovery(self) -> TreeRecovery:
        """The tree to be replaced."""
        return self._recovery

    def run(
        self,
        job: Callable[[], SnapshotMeta],
        done: Callable[[SnapshotMeta | CoordError], None],
    ) -> None:
        """Run a step of an installation on the worker."""
        self._run(job, done)

    def installed(self) -> None:
        """The tree is the snapshot's now."""
        self._prune()
        self._finish()

    def not_installed(self) -> None:
        """The snapshot was refused."""
        self._finish()


class _Installation:
    """One run of the three steps, as a chain of callbacks."""

    def __init__(self, store: SnapshotStore, meta: SnapshotMeta, on_done: OnInstalled) -> None:
        self._store = store
        self._meta = meta
        self._on_done = on_done
        self._generation = store.recovery.generation + 1

    def begin(self) -> None:
        self._store.run(lambda: self._store.verify_arrived(self._meta), self._verified)

    def _verified(self, outcome: SnapshotMeta | CoordError) -> None:
        if isinstance(outcome, CoordError):
            self._store.not_installed()
            self._on_done(outcome)
            return
        shutdown_marker = self._store.recovery.announced(self._generation)
        self._store.submit(
            LogWrite(install=self._meta, shutdown_marker=shutdown_marker), self._recorded
        )

    def _recorded(self, error: BaseException | None) -> None:
        if error is not None:
            self._on_done(error)
            return
        self._store.run(self._build, self._built)

    def _build(self) -> SnapshotMeta:
        self._store.recovery.build(self._generation, self._meta)
        return self._meta

    def _built(self, outcome: SnapshotMeta | CoordError) -> None:
        if isinstance(outcome, CoordError):
            # The log has already been replaced: from here on there is no way back.
            self._on_done(StorageError(f"the verified snapshot cannot be installed: {outcome}"))
            return
        shutdown_marker = self._store.recovery.completed(self._generation)
        self._store.submit(LogWrite(shutdown_marker=shutdown_marker), self._named)

    def _named(self, error: BaseException | None) -> None:
        if error is not None:
            self._on_done(error)
            return
        try:
            old: Environment = self._store.recovery.replace()
        except CoordError as failure:
            self._on_done(StorageError(f"the installed tree cannot be opened: {failure}"))
            return
        self._store.installed()
        self._on_done(None)
        old.close()
        self._store.recovery.forget_old()
