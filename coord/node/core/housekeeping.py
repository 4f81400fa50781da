"""Takes snapshots, compacts the log, and deletes expired TTL and empty container znodes."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from coord.model import commands
from coord.model.errors import CorruptionError, StorageError
from coord.node.core.lock_paths import LockPathSweeper
from coord.store.log.raft_log import LogWrite

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.core.driver import Driver
    from coord.raft.types import Index, SnapshotMeta
    from coord.store.log.log_writer import LogWriter
    from coord.store.query.reader import TreeReader
    from coord.store.store import MemberStore

REAP_BATCH: Final = 128
"""One call of ``reap`` proposes to delete at most this many expired TTL znodes and empty
containers."""
UNFLUSHED_CHECKS_MAX: Final = 60
"""The tree is flushed once changes have stayed unflushed for this many calls of ``check``, which
runs once a second."""


class Housekeeping:
    def __init__(self, driver: Driver, store: MemberStore, log_writer: LogWriter) -> None:
        self._driver = driver
        self._store = store
        self._log_writer = log_writer
        self._reaped: set[tuple[str, int, int]] = set()
        """Pending deletions of TTL and container znodes, kept so that they are not proposed twice.
        A change of term may lose proposals, so the set is valid only for term ``_reaped_in``."""
        self._reaped_in = 0
        self._lock_paths = LockPathSweeper()
        self._is_settling = False
        self.has_more_to_reap = False
        """Whether the last ``reap`` may have left work unfinished, and should be repeated soon."""
        self._flushes = self._applied = 0
        """The state machine's flush count and applied index at the previous check."""
        self._unflushed_checks = 0
        self._is_testing_disk = self._awaits_flush = False
        self._copy_was_corrupt = False
        self.snapshots_taken = 0
        self.last_error: str | None = None

    def check(self) -> None:
        """Flush the tree if writes have stopped or changes have long been unflushed. Take a
        snapshot if one is due, usually because the log has grown.

        A test write to the log comes first. The tree is on the same device, and writing it would
        block the event loop if that device had paused.
        """
        if self._is_testing_disk:
            return
        machine, is_short = self._store.machine, self._store.space.disk_is_short
        self._store.size_write_buffer()
        is_waiting = self._store.tree.has_pending and machine.flushes == self._flushes
        self._unflushed_checks = self._unflushed_checks + 1 if is_waiting else 0
        is_idle = machine.applied_index == self._applied and not self._driver.applier.has_work()
        is_late = self._unflushed_checks >= UNFLUSHED_CHECKS_MAX
        # Flush at once if the disk is nearly full, because deletes and dropped history free their
        # pages only when they are flushed.
        flushes = self._store.tree.has_pending and (is_idle or is_late or is_short)
        self._flushes, self._applied = machine.flushes, machine.applied_index
        if is_short:
            self._store.snapshots.make_room()
        takes_snapshot = self._store.snapshots.should_take()
        write_tree = partial(self._write_tree, flushes=flushes, takes_snapshot=takes_snapshot)
        if is_short:
            write_tree()  # On a full disk, a test write could stop the server.
        elif flushes or takes_snapshot:
            self._is_testing_disk = True
            self.write(LogWrite(is_probe=True), write_tree)

    def _write_tree(self, *, flushes: bool, takes_snapshot: bool) -> None:
        self._is_testing_disk = False
        if self._driver.stopped:
            return
        if flushes:
            self._store.machine.begin_flush()
            self._driver.applier.wake()
        if takes_snapshot:
            self.take_snapshot(lambda _outcome: None)

    def take_snapshot(self, on_done: Callable[[SnapshotMeta | BaseException], None]) -> bool:
        """Start a snapshot and pass it, or the error, to ``on_done``.

        Returns False, without calling ``on_done``, if a snapshot is being taken or installed.
        """
        if self._awaits_flush or self._store.snapshots.is_busy:
            return False
        self._awaits_flush = True
        index = self._store.machine.applied_index
        self._driver.applier.when_flushed(partial(self._take, on_done, index))
        return True

    def _take(self, on_done: Callable[[SnapshotMeta | BaseException], None], index: int) -> None:
        def done(outcome: SnapshotMeta | BaseException) -> None:
            # The snapshot is a copy of the tree, so the tree is considered corrupt if the copy is.
            # A tree that cannot be rebuilt gets a second attempt, in case only the copying failed.
            may_retry = self._store.snapshots.lacks_snapshot and not self._copy_was_corrupt
            self._copy_was_corrupt = isinstance(outcome, CorruptionError)
            if isinstance(outcome, CorruptionError) and not may_retry:
                self._driver.fail(outcome)
            elif isinstance(outcome, BaseException):
                self.last_error = str(outcome)
            elif not self._driver.stopped:
                self.snapshots_taken += 1
                self.last_error = None
                self._driver.raft.snapshot_available()
                self.compact_log()
            # Wake the driver, because Raft may have to send the new snapshot to a follower, and the
            # applier may have to retry a failed flush.
            self._driver.applier.wake()
            on_done(outcome)

        self._awaits_flush = False
        # Mark the snapshots that are being sent, so that the new snapshot does not displace them.
        # Reading a chunk also sets the mark, but each new snapshot resets it, and a slow transfer
        # may have read no chunk since then.
        for meta in self._driver.raft.snapshots_in_transfer():
            self._store.snapshots.note_sending(meta.checksum)
        # The snapshot must include entry ``index``, the last one applied when the snapshot was
        # requested. No flush is needed if that entry is already in the tree's file.
        if not self._store.snapshots.take(done, flush=self._store.tree.flushed_index < index):
            on_done(StorageError("a snapshot from the leader is being installed"))

    def compact_log(self) -> None:
        """Remove the entries that a verified snapshot covers and that need not be retained."""
        first = self._store.compaction_limit(self._driver.raft.matches_in_contact())
        if first <= self._store.log.first_index():
            return
        # Raft must stop reading the entries before they are deleted.
        self._driver.raft.compacted(first)
        self.write(LogWrite(compact_before=first))

    def settle(self) -> bool:
        """Record in the log store that a committed membership now lists this newly joined server.

        Returns whether this call started the write.
        """
        is_due = self._store.log.is_unlisted and not self._is_settling
        if not is_due or not self._driver.raft.is_settled:
            return False
        self._is_settling = True
        self.write(LogWrite(settled=True))
        return True

    def write(self, write: LogWrite, on_durable: Callable[[], None] = lambda: None) -> None:
        """Submit a log write that does not come from Raft."""

        def done(error: BaseException | None) -> None:
            if error is None:
                on_durable()
            elif not self._driver.stopped:
                # Every later write would fail too. Stop now, instead of sending heartbeats until
                # the next write reveals the failure.
                self._driver.fail(error)

        self._log_writer.submit(write, done)

    def reap(self, reader: TreeReader) -> None:
        """On the leader, propose deleting expired TTL znodes, empty containers and the parent
        znodes of unused locks.

        Each deletion is conditional, because the znode may change before the entry is applied.
        """
        self.has_more_to_reap = False
        if not self._driver.accepts_proposals:
            return
        if self._reaped_in != self._driver.raft.term:
            self._reaped_in = self._driver.raft.term
            self._reaped.clear()
        due = reader.reapable(self._driver.log_now_ms, REAP_BATCH)
        self.has_more_to_reap = len(due) == REAP_BATCH
        fresh = [entry for entry in due if entry not in self._reaped]
        self._reaped &= set(due)
        if fresh and self._driver.propose([commands.reap_node(*entry) for entry in fresh]):
            self._reaped.update(fresh)
        if deletions := self._lock_paths.deletions(reader, self._driver.log_now_ms):
            self._driver.propose(deletions)  # If this fails, the next scan finds the paths again.
        self.has_more_to_reap |= self._lock_paths.is_scanning

    @property
    def first_index(self) -> Index:
        return self._store.log.first_index()
