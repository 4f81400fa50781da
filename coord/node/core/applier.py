"""Applies committed log entries to the tree in steps, so that the event loop keeps running.

Between batches, the applier advances the flush of the tree. It also reports when the read index of
a linearizable read has been applied. A session's write may be proposed while its earlier reads are
still waiting. Those reads must not see the write, so they are served before it is applied.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from coord.model.commands import STAMP
from coord.model.errors import (
    CorruptionError,
    NewerFormatError,
    StorageError,
)
from coord.model.limits import KIB
from coord.node.scheduler import Job, Priority
from coord.raft import Index, LogSlice
from coord.raft.unstable import payload_bytes, split_by_bytes, sub_slice
from coord.store.apply.state_machine import split_batch

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from coord.model.steps import Steps
    from coord.node.core.events import DriverEvents
    from coord.node.ports import Loop
    from coord.node.scheduler import Scheduler
    from coord.raft import RaftNode, ReadState
    from coord.store.apply.applied import AppliedBatch
    from coord.store.store import MemberStore

APPLY_ENTRIES_MAX: int = 4_096
"""The most entries in a batch, except that one LogSlice may exceed this limit. The simulator lowers
the value, so it is not Final, which would make mypyc inline it."""
APPLY_BYTES_MAX: Final = 64 * KIB
"""Limits the total size of the commands in a batch, because the batch's results are published in
one step that blocks the event loop. A larger command is applied alone."""
APPLY_CHANGES_MAX: Final = 1_000
"""A soft limit on the znode changes in a batch. The limit on bytes is not enough, because one short
command that ends a session can delete 50,000 ephemeral znodes."""
FLUSHED_BYTES_MAX: Final = 256 * KIB
"""The most unflushed bytes for which ``when_flushed`` runs its callback immediately. The callback
flushes them in one step, and flushing more would delay the event loop."""
FLUSH_POLL_MS: Final = 2
"""How often an otherwise idle loop checks on a flush that runs on a thread."""
READS_WAITING_MAX: Final = 10_000
"""Bounds the ReadIndex rounds that wait for apply. They would otherwise accumulate on a server that
cannot catch up, because it keeps starting rounds to measure its lag."""
APPLY_RETRY_MS: Final = 200
APPLY_FAILURES_TO_LEAVE: Final = 10
"""After this many storage errors (2 s), the server disconnects its clients and, if it is the
leader, tries to transfer leadership. The count restarts when a batch is applied or no work is
left."""
APPLY_FAILURES_TO_END: Final = 150
"""After this many storage errors (30 s), counted in the same way, the server stops so that the next
start rebuilds its tree. While disk space is short, it keeps retrying instead."""


class Applier:
    def __init__(
        self,
        raft: RaftNode,
        store: MemberStore,
        loop: Loop,
        scheduler: Scheduler,
        events: DriverEvents,
        wake: Callable[[], None],
        on_progress: Callable[[], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        """``wake`` asks the Raft driver to call ``run``. ``on_progress`` is called after each
        batch."""
        self.raft = raft
        self._store = store
        self._loop = loop
        self._scheduler = scheduler
        self._events = events
        self._wake_driver = wake
        self._on_progress = on_progress
        self._fail = fail
        self.is_due = True
        """Whether the driver must call ``run``. Initially true, as recovery may leave changes to
        flush."""
        self._suspended = False
        self._current: list[LogSlice] = []
        self._committed: list[LogSlice] = []
        self._applying: Steps[AppliedBatch] | None = None
        """The steps that apply the batch ``_current``."""
        self._has_job = False
        self._is_poll_due = False
        self._reads: deque[tuple[int, Index]] = deque()
        self._storage_failures: tuple[type[Exception], ...] = (
            StorageError,
            *store.tree.failures,
        )
        self._fatal_failures: tuple[type[Exception], ...] = (
            CorruptionError,
            NewerFormatError,
            *store.tree.damage,
        )
        self._flush_waiters: deque[tuple[int, Callable[[], None]]] = deque()
        """The pending (applied index, callback) pairs of ``when_flushed``."""
        self._apply_failures = 0
        self.applied_entries = 0

    @property
    def is_stuck(self) -> bool:
        """Whether writes to the tree have failed repeatedly and work is waiting."""
        return self._apply_failures >= APPLY_FAILURES_TO_LEAVE and self.has_work()

    @property
    def queued(self) -> int:
        return len(self._committed)

    def add(self, committed: list[LogSlice]) -> None:
        """Queue committed, locally durable entries. The driver calls ``run`` afterwards."""
        self._committed.extend(committed)
        self.is_due = True

    def wake(self) -> None:
        """Schedule ``run``, to resume applying entries or flushing the tree."""
        self.is_due = True
        self._wake_driver()

    def add_reads(self, states: list[ReadState]) -> None:
        """Report to ``on_quorum`` that Raft has confirmed these reads, and queue them. Once their
        read index has been applied, they are reported to ``on_reads_confirmed``."""
        # If the queue is full, drop its newest reads. They are still served, because confirming one
        # of the reads added below also confirms all earlier reads.
        while len(self._reads) > READS_WAITING_MAX:
            self._reads.pop()
        self._reads.extend((state.read_id, state.index) for state in states)
        self._events.on_quorum(*max((state.read_id, state.index) for state in states))
        self._confirm_reads()

    def drop_reads(self) -> None:
        """Forget the waiting reads: after a leader change their index may never be committed."""
        self._reads.clear()

    def when_flushed(self, then: Callable[[], None]) -> None:
        """Flush the applied changes in steps, and call ``then`` after the flush or a storage error.

        If at most FLUSHED_BYTES_MAX are unflushed, just call ``then``, which can flush them itself.
        """
        machine = self._store.machine
        if self._store.tree.unflushed_bytes <= FLUSHED_BYTES_MAX:
            then()
        else:
            self._flush_waiters.append((machine.applied_index, then))
            self.wake()

    def _serve_flush_waiters(self) -> None:
        waiters, machine = self._flush_waiters, self._store.machine
        while waiters:
            is_flushed = self._store.tree.flushed_index >= waiters[0][0]
            if not is_flushed and not self._apply_failures:
                machine.begin_flush()
                return
            waiters.popleft()[1]()

    def suspend(self) -> None:
        """Abandon the batch and the flush in progress, and apply nothing until ``resume``."""
        self._suspended = True
        self._put_back()
        self._store.machine.abort_flush()

    def resume(self) -> None:
        self._suspended = False
        self.wake()

    def discard(self) -> None:
        """Drop the queued entries, because an installed snapshot covers them."""
        self._committed.clear()

    def run(self) -> None:
        self.is_due = False
        if not self._has_job:
            self._has_job = True
            self._scheduler.start(self._apply_all(), self._describe, Priority.APPLY)

    def _apply_all(self) -> Job:
        while not self._suspended and self.has_work() and not self._events.holds_apply():
            sleep_ms: int | None = None
            try:
                if self._apply_step():
                    self._continue_flush_later()
                    break
            except self._fatal_failures as error:
                self._applying, self._suspended = None, True
                self._fail(error)
            except self._storage_failures as error:
                self._apply_failed(error)
                sleep_ms = APPLY_RETRY_MS
            if not self.has_work():
                break
            yield sleep_ms
        if self._apply_failures and not self.has_work():
            # Work that fails stays pending, so having no work means that the failures are over.
            self._apply_failures = 0
        self._has_job = False

    def _continue_flush_later(self) -> None:
        """Schedule the next step of a background flush for a later iteration of the event loop."""
        if self._store.tree.is_waiting:
            self._poll()
        elif self.has_work():
            self.wake()

    def _poll(self) -> None:
        """Set a timer to check the flush thread. The apply job does not sleep instead, because that
        would delay newly committed entries."""
        if not self._is_poll_due:
            self._is_poll_due = True
            self._loop.call_later(FLUSH_POLL_MS, self._end_poll)

    def _end_poll(self) -> None:
        self._is_poll_due = False
        self.wake()

    def _describe(self) -> dict[str, object]:
        return {"request": "apply", "revision": self._store.machine.applied_index}

    def has_work(self) -> bool:
        if self._committed or self._applying is not None or self._flush_waiters:
            return True
        return self._store.tree.has_flush_work()

    def _apply_step(self) -> bool:
        """Take one step of applying a batch. Between batches, first advance the tree's flush.

        Returns True if the job should end for now, because no entries are queued or because they
        must wait for the flush thread.
        """
        machine = self._store.machine
        if self._flush_waiters and self._applying is None:
            self._serve_flush_waiters()
            if not self.has_work():
                return True
        if self._applying is None and self._store.tree.has_flush_work():
            machine.flush_step()
            if not self._committed or machine.must_flush:
                return not machine.must_flush or self._store.tree.is_waiting
        if self._applying is None:
            self._current = self._take_committed()
            if stops := self._events.commands_after_reads():
                self._applying = self._apply_after_reads(stops)
            else:
                self._applying = machine.apply_steps(self._current, APPLY_CHANGES_MAX)
        try:
            next(self._applying)
        except StopIteration as end:
            self._applying = None
            self._applied(end.value)
        return False

    def _apply_after_reads(self, stops: Collection[bytes]) -> Steps[AppliedBatch]:
        """Serve the reads that must not see the batch's first entry, and then apply the batch.

        ``stops`` are the commands that must wait for earlier reads. If a later entry holds such a
        command, the batch ends before that entry.
        """
        command = self._current[0].payloads[0][STAMP.size :]
        if command in stops:
            yield from self._events.serve_reads_before(command)
        entries = _until_stop(self._current, stops)
        return (yield from self._store.machine.apply_steps(entries, APPLY_CHANGES_MAX))

    def _apply_failed(self, error: Exception) -> None:
        """Requeue the batch after a storage error, and escalate if the errors continue.

        A local failure must not become a command's result. The other servers apply the command
        successfully, so this one would diverge from them.
        """
        self._put_back()
        self._apply_failures += 1
        if self._apply_failures >= APPLY_FAILURES_TO_END and not self._store.space.disk_is_short:
            self._suspended = True
            self._fail(self._given_up(error))
        elif self._apply_failures % APPLY_FAILURES_TO_LEAVE == 0:
            self._events.on_apply_stalled()

    def _put_back(self) -> None:
        if self._applying is not None:
            self._applying.close()
            self._applying = None
            self._committed[:0] = self._current

    def _given_up(self, error: Exception) -> CorruptionError:
        self._store.invalidate_tree()
        return CorruptionError(
            f"the tree could not be written for {APPLY_FAILURES_TO_END * APPLY_RETRY_MS // 1_000} s"
            f" and is rebuilt at the next start: {error}"
        )

    def _take_committed(self) -> list[LogSlice]:
        """Remove the next batch from the queue (see APPLY_BYTES_MAX and APPLY_ENTRIES_MAX)."""
        taken: list[LogSlice] = []
        count, room = 0, APPLY_BYTES_MAX
        for slice_ in self._committed:
            room -= payload_bytes(slice_)
            if taken and (room < 0 or count + len(slice_.payloads) > APPLY_ENTRIES_MAX):
                break
            taken.append(slice_)
            count += len(slice_.payloads)
        del self._committed[: len(taken)]
        if room < 0 and len(taken) == 1:
            # Split the whole slice now, or its remainder would be measured again for every batch.
            pieces = split_by_bytes(taken[0], APPLY_BYTES_MAX)
            taken = pieces[:1]
            self._committed[:0] = pieces[1:]
        taken, rest = split_batch(taken)
        self._committed[:0] = rest
        return taken

    def _applied(self, batch: AppliedBatch) -> None:
        if batch.last < self._current[-1].last:
            left = [_after(it, batch.last) for it in self._current if it.last > batch.last]
            self._committed[:0] = left
        self._apply_failures = 0
        self.applied_entries += batch.last - batch.first + 1
        self.raft.applied(Index(batch.last))
        self._events.on_applied(batch)
        if self._reads:
            self._confirm_reads()
        self._on_progress()

    def _confirm_reads(self) -> None:
        applied = self._store.machine.applied_index
        confirmed = 0
        while self._reads and self._reads[0][1] <= applied:
            confirmed = max(confirmed, self._reads.popleft()[0])
        if confirmed:
            self._events.on_reads_confirmed(confirmed)


def _until_stop(slices: list[LogSlice], stops: Collection[bytes]) -> list[LogSlice]:
    """Return the first entry, and those that follow until a command is in ``stops``."""
    for at, entries in enumerate(slices):
        for index, payload in enumerate(entries.payloads, entries.first):
            if index > slices[0].first and payload[STAMP.size :] in stops:
                if index == entries.first:
                    return slices[:at]
                return [*slices[:at], sub_slice(entries, entries.first, Index(index - 1))]
    return slices


def _after(entries: LogSlice, index: int) -> LogSlice:
    first = max(entries.first, index + 1)
    return LogSlice(
        Index(first), entries.term, entries.kind, entries.payloads[first - entries.first :]
    )
