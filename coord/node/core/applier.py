"""Applies committed log entries to the tree in time slices, so that the event loop keeps running.

Between batches it advances the flush of the tree. After a storage error it retries the same batch.
It also holds each linearizable read until its read index has been applied.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from coord.model.errors import (
    CorruptionError,
    NewerFormatError,
    StorageError,
)
from coord.model.limits import KIB
from coord.node.commit_priority import RETRY_MS
from coord.node.core.apply_cost import ApplyCost
from coord.raft import Index, LogSlice
from coord.raft.unstable import cut_to_bytes, payload_bytes
from coord.store.apply.state_machine import cut_batch
from coord.store.query.counts import FLUSHED_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from coord.node.commit_priority import CommitPriority
    from coord.node.core.events import DriverEvents
    from coord.node.ports import Clock, Scheduler
    from coord.node.time_slices import Describe
    from coord.raft import RaftNode, ReadState
    from coord.store.apply.applied import AppliedBatch
    from coord.store.store import MemberStore

APPLY_BUDGET_MS: Final = 5
"""An apply that takes longer is cut here and continued after ticks, heartbeats and peers."""
CONTINUED_BUDGET_MS: Final = 1
"""For the rest of a long batch. Another client's write waits for one slice at each of its hops."""
SLOW_STEP_MS: Final = 5
"""A long command rests after a step this slow, for as long as the step took, ..."""
REST_MS_MAX: Final = 15
"""... up to this. Other writes then make several hops between two steps."""
APPLY_ENTRIES_MAX: int = 4_096
"""Not Final: a compiled copy would hold the number, and simulated nodes are given smaller ones."""
APPLY_BYTES_MAX: Final = 64 * KIB
"""Commands in one batch, unless the first is larger. A batch is published in one step."""
APPLY_CHANGES_MAX: Final = 1_000
"""A short command that ends a session can make 10,000 changes."""
FLUSH_POLL_MS: Final = 2
"""How often an otherwise idle loop checks on a flush or a count that is waiting."""
APPLY_RETRY_MS: Final = 200
APPLY_FAILURES_TO_LEAVE: Final = 10
"""After 2 s of failed applies a leader hands over."""
APPLY_FAILURES_TO_END: Final = 150
"""After 30 s of failed applies, though there is space, the tree's file is beyond hope."""


class Applier:
    """The queue of committed entries and the only caller of the state machine's apply."""

    def __init__(
        self,
        raft: RaftNode,
        store: MemberStore,
        scheduler: Scheduler,
        clock: Clock,
        events: DriverEvents,
        wake: Callable[[], None],
        fail: Callable[[BaseException], None],
        priority: CommitPriority,
    ) -> None:
        self.raft = raft
        self._store = store
        self._scheduler = scheduler
        self._clock = clock
        self._events = events
        self._wake = wake
        self._fail = fail
        self._priority = priority
        self._suspended = False
        self._current: list[LogSlice] = []
        self._committed: list[LogSlice] = []
        self._applying: Generator[None, None, AppliedBatch] | None = None
        """The batch ``_current`` on its way into the tree."""
        self._is_long = False
        """The last slice was long work, which gives way to small writes."""
        self._is_count_waiting = False
        self._apply_pause_due = False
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
        """Each with the count of flushes that it waits for."""
        self._apply_failures = 0
        self.applied_entries = 0
        self.cost = ApplyCost()
        self.is_held = False
        """Set while watch delivery catches up. Wake the driver after clearing it."""
        self.report: Callable[[int, Describe], None] = lambda _took_ms, _describe: None
        """Told how long a run took that used up its budget."""
        self.on_quorum: Callable[[int], None] = lambda _read_id: None
        """Told of a read round as soon as a majority has confirmed it."""
        self.is_behind = False
        """The last run left committed entries unapplied, although the tree can be written."""
        self.blocks_replies = False
        """Set while no later write can be answered ahead of apply, which then must not rest."""
        self.backlogs = 0
        """How often ``is_behind`` has become true."""
        self.on_behind: Callable[[], bool] = lambda: False
        """Called once per run while ``is_behind``. Returns True if it needs the next iteration of
        the loop more urgently than apply does."""

    @property
    def is_stuck(self) -> bool:
        """Writes to the tree have failed repeatedly and work is waiting."""
        return self._apply_failures >= APPLY_FAILURES_TO_LEAVE and self.has_work()

    @property
    def queued(self) -> int:
        """Committed entry batches that are waiting to be applied."""
        return len(self._committed)

    def add(self, committed: list[LogSlice]) -> None:
        """Queue entries that are committed and durable on this server."""
        self._committed.extend(committed)

    def entries_after(self, index: int) -> list[LogSlice]:
        """The unapplied slices that contain entries after ``index``."""
        found: list[LogSlice] = []
        for pieces in (self._committed, [] if self._applying is None else self._current):
            for piece in reversed(pieces):
                if piece.last <= index:
                    break
                found.append(piece)
        found.reverse()
        return found

    def round_at(self, index: int) -> int:
        """The last read round that applying ``index`` will confirm, or 0."""
        confirmed = 0
        for read_id, read_index in self._reads:
            if read_index > index:
                break
            confirmed = max(confirmed, read_id)
        return confirmed

    def add_reads(self, states: list[ReadState]) -> None:
        """Confirm each read round as soon as its index has been applied."""
        self._reads.extend((state.read_id, state.index) for state in states)
        self.on_quorum(max(state.read_id for state in states))
        self._confirm_reads()

    def drop_reads(self) -> None:
        """Forget the waiting reads: after a leader change their index may never be committed."""
        self._reads.clear()

    def when_flushed(self, then: Callable[[], None]) -> None:
        """Flush what has been applied so far, in steps, and then call ``then``. It is also called
        if the flush fails, and at once if so little is unflushed that one step is enough."""
        machine = self._store.machine
        if self._store.tree.unflushed_bytes <= FLUSHED_BYTES_MAX:
            then()
        else:
            self._flush_waiters.append((machine.folds + 1 + machine.is_folding, then))
            self._wake()

    def _serve_flush_waiters(self) -> None:
        waiters, machine = self._flush_waiters, self._store.machine
        while waiters:
            is_flushed = machine.folds >= waiters[0][0] or not self._store.tree.has_pending
            if not is_flushed and not self._apply_failures:
                machine.begin_fold()
                return
            waiters.popleft()[1]()

    def suspend(self) -> None:
        """Abandon the batch and the flush in progress, and apply nothing until ``resume``."""
        self._suspended, self.is_behind = True, False
        self._put_back()
        self._store.machine.drop_fold()

    def resume(self) -> None:
        """Let the next ``run`` apply entries again."""
        self._suspended = False

    def discard(self) -> None:
        """Drop the queued entries, because an installed snapshot covers them."""
        self._committed.clear()
        self._flush_waiters = deque((0, then) for _, then in self._flush_waiters)

    def run(self) -> None:
        """Apply what is committed, at most APPLY_BUDGET_MS at a time."""
        if self._suspended:
            return
        was_behind = self.is_behind
        if was_behind and self.on_behind() and not self._apply_pause_due:
            self._pause_apply(0)
        if not self._apply_pause_due:
            began_ms, before = self._clock.monotonic_ms(), self.applied_entries
            self._apply_slice(began_ms)
            self.cost.add(self._clock.monotonic_ms() - began_ms, self.applied_entries - before)
        has_entries = bool(self._committed) or self._applying is not None
        self.is_behind = has_entries and not self._apply_failures and not self._suspended
        if self.is_behind and not was_behind:
            self.backlogs += 1
            self.on_behind()

    def _apply_slice(self, began_ms: int) -> None:
        budget_ms, index = APPLY_BUDGET_MS, -1
        if self._is_long and not self.blocks_replies and self._priority.must_wait():
            self._pause_apply(RETRY_MS)
            return
        if self._applying is not None:
            budget_ms, index = CONTINUED_BUDGET_MS, self._store.machine.current_index
        deadline_ms = began_ms + budget_ms
        while self.has_work() and not self.is_held:
            try:
                has_waited = self._apply_step()
            except self._fatal_failures as error:
                self._applying, self._suspended = None, True
                self._fail(error)
                return
            except self._storage_failures as error:
                self._apply_failed(error)
                return
            over_ms = self._clock.monotonic_ms() - deadline_ms
            if has_waited or over_ms >= 0:
                took_ms = over_ms + budget_ms
                if over_ms > 0:
                    self.report(took_ms, self._describe)
                self._is_long = not self.blocks_replies and self._is_long_work(index)
                if self._is_long:
                    self._priority.has_run(took_ms)
                if has_waited and (self._store.tree.is_waiting or self._is_count_waiting):
                    self._poll()
                elif self._is_long and over_ms + CONTINUED_BUDGET_MS >= SLOW_STEP_MS:
                    self._pause_apply(min(took_ms, REST_MS_MAX))
                elif self.has_work():
                    self._pause_apply(0)
                return

    def _is_long_work(self, index: int) -> bool:
        """Whether one command has taken a whole slice, or a backlog is slow because of long ACLs.
        A backlog of ordinary commands must not rest."""
        machine = self._store.machine
        if self._applying is not None and machine.current_index == index:
            return True
        return bool(self._committed) and machine.meets_long_acls

    def _poll(self) -> None:
        """Unlike a pause, this lets entries that are committed meanwhile be applied at once."""
        if not self._is_poll_due:
            self._is_poll_due = True
            self._scheduler.call_later(FLUSH_POLL_MS, self._end_poll)

    def _end_poll(self) -> None:
        self._is_poll_due = False
        self._wake()

    def _describe(self) -> dict[str, object]:
        return {"request": "apply", "revision": self._store.machine.applied_index}

    def has_work(self) -> bool:
        """Entries are waiting to be applied, or the tree needs flushing."""
        if self._committed or self._applying is not None or self._flush_waiters:
            return True
        machine = self._store.machine
        return machine.has_fold_work() or machine.counts.has_work

    def _apply_step(self) -> bool:
        """A step of the batch on its way; between two batches, one of the fold. True: there was
        only a fold to go on with, which nobody waits for or which waits for a thread."""
        machine, self._is_count_waiting = self._store.machine, False
        if self._flush_waiters and self._applying is None:
            self._serve_flush_waiters()
            if not self.has_work():
                return True
        if self._applying is None and machine.has_fold_work():
            machine.fold_step()
            if not self._committed or machine.must_fold:
                return not machine.must_fold or self._store.tree.is_waiting
        if self._applying is None and machine.counts.has_work:
            self._count_step()
            if not self._committed:
                return True
        if self._applying is None:
            self._current = self._take_committed()
            self._applying = machine.apply_steps(self._current, APPLY_CHANGES_MAX)
        try:
            next(self._applying)
        except StopIteration as end:
            self._applying = None
            self._applied(end.value)
        return False

    def _count_step(self) -> None:
        """A count gives way to small writes. Pausing apply for that would delay them instead."""
        self._is_count_waiting = self._priority.must_wait()
        if not self._is_count_waiting:
            began_ms = self._clock.monotonic_ms()
            self._store.machine.counts.step()
            self._priority.has_run(self._clock.monotonic_ms() - began_ms)

    def _apply_failed(self, error: Exception) -> None:
        """A local failure is never a result: nothing was applied, stall and try again."""
        self._put_back()
        self._apply_failures += 1
        if self._apply_failures >= APPLY_FAILURES_TO_END and not self._store.space.disk_is_short:
            self._fail(self._given_up(error))
            return
        if self._apply_failures % APPLY_FAILURES_TO_LEAVE == 0:
            self._events.on_apply_stalled()
        self._pause_apply(APPLY_RETRY_MS)

    def _put_back(self) -> None:
        """The batch on its way into the tree is committed and not applied, as before."""
        if self._applying is not None:
            self._applying.close()
            self._applying = None
            self._committed[:0] = self._current

    def _given_up(self, error: Exception) -> CorruptionError:
        self._store.distrust_tree()
        return CorruptionError(
            f"the tree could not be written for {APPLY_FAILURES_TO_END * APPLY_RETRY_MS // 1_000} s"
            f" and is rebuilt at the next start: {error}"
        )

    def _take_committed(self) -> list[LogSlice]:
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
            whole = taken[0]
            head = taken[0] = cut_to_bytes(whole, APPLY_BYTES_MAX)
            if head.last < whole.last:
                self._committed.insert(0, _after(whole, head.last))
        taken, rest = cut_batch(taken)
        self._committed[:0] = rest
        return taken

    def _pause_apply(self, delay_ms: int) -> None:
        self._apply_pause_due = True

        def unpause() -> None:
            self._apply_pause_due = False
            self._wake()

        if delay_ms:
            self._scheduler.call_later(delay_ms, unpause)
        else:
            self._scheduler.call_soon(unpause)

    def _applied(self, batch: AppliedBatch) -> None:
        if batch.last < self._current[-1].last:
            left = [_after(it, batch.last) for it in self._current if it.last > batch.last]
            self._committed[:0] = left
        self._apply_failures, self._is_long = 0, False
        self.applied_entries += batch.last - batch.first + 1
        self.raft.applied(Index(batch.last))
        self._events.on_applied(batch)
        self._confirm_reads()

    def _confirm_reads(self) -> None:
        applied = self._store.machine.applied_index
        confirmed = 0
        while self._reads and self._reads[0][1] <= applied:
            confirmed = max(confirmed, self._reads.popleft()[0])
        if confirmed:
            self._events.on_reads_confirmed(confirmed)


def _after(piece: LogSlice, index: int) -> LogSlice:
    """The entries of a slice that follow ``index``."""
    first = max(piece.first, index + 1)
    return LogSlice(Index(first), piece.term, piece.kind, piece.payloads[first - piece.first :])
