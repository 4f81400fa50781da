"""The Ready loop: propose → persist → send → apply → notify. Sole caller of RaftNode, sole applier.

One flush serves everything that arrived in one turn of the loop: proposals become one run of
entries, messages one frame per peer, durable work one transaction of the log writer, committed
entries one transaction of the tree. Nothing here is paid per request.

Order of durability (docs/internals/raft.md): ``messages`` leave at once, ``messages_after`` only
when every write submitted before them is durable; entries are applied only once durable on this
node.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING, Final, Protocol

from coord.model.commands import STAMP
from coord.model.errors import (
    CorruptionError,
    ForeignDataError,
    NewerFormatError,
    StorageError,
)
from coord.model.limits import MIB, NODE_BYTES_IN_FLIGHT_MAX, NODE_WRITES_IN_FLIGHT_MAX
from coord.node.peers.outbox import PeerOutbox
from coord.raft import NO_NODE, Index, Role
from coord.raft.messages import InstallSnapshot
from coord.store.apply.state_machine import cut_batch
from coord.store.log.raft_log import LogWrite

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Generator
    from typing import Any

    from coord.node.ports import Clock, Scheduler, Transport
    from coord.raft import LogSlice, NodeId, RaftNode, Ready, SnapshotMeta, Term
    from coord.raft.messages import Message
    from coord.store.apply.applied import AppliedBatch
    from coord.store.datadir.open import Store
    from coord.store.log.log_writer import LogWriter

APPLY_BUDGET_MS: Final = 5
"""An apply that takes longer is cut here and continued after ticks, heartbeats and peers."""
APPLY_ENTRIES_MAX: int = 4_096
"""Not Final: a compiled copy would hold the number, and simulated nodes are given smaller ones."""
APPLY_RETRY_MS: Final = 200
APPLY_FAILURES_TO_LEAVE: Final = 10
"""After 2 s of failed applies a leader hands over."""
APPLY_FAILURES_TO_END: Final = 150
"""After 30 s of failed applies, though there is space, the tree's file is beyond hope."""
PROPOSALS_MAX: Final = 7 * NODE_WRITES_IN_FLIGHT_MAX
"""Commands waiting for a leader that may not propose yet; past it new ones are dropped and
their gateways send them again."""
PROPOSAL_BYTES_MAX: Final = 7 * NODE_BYTES_IN_FLIGHT_MAX
"""The same for their bytes."""
WRITES_UNDER_WAY_MAX: Final = 1
"""While this many log writes are under way, proposals gather for the next: the disk sets the pace,
and a batch costs one write, one message to each peer and one apply, however many clients there are.
"""
RUN_BYTES_MAX: Final = 4 * MIB


class DriverEvents(Protocol):
    """What the rest of the node hears."""

    def on_flush(self) -> None:
        """A flush begins: hand over what has gathered (commands, read rounds)."""

    def wants_flush(self) -> bool:
        """``on_flush`` would hand something over. Asked by each tick."""
        ...

    def on_send_failed(self, peer: NodeId) -> None:
        """Messages to this peer were dropped."""

    def on_applied(self, batch: AppliedBatch) -> None:
        """The tree has taken these entries; called once per batch, in order."""

    def on_apply_stalled(self) -> None:
        """The tree could not be written for a while."""

    def on_reads_confirmed(self, read_id: int) -> None:
        """Rounds up to ``read_id`` may be served from the applied state."""

    def on_reads_dropped(self) -> None:
        """Outstanding read rounds are void; start new ones."""

    def on_leadership(self, term: Term, leader: NodeId) -> None:
        """Term or leader changed as this node sees it (leader 0: unknown)."""

    def on_installed(self) -> None:
        """A snapshot replaced the tree."""

    def on_snapshot_refused(self, meta: SnapshotMeta) -> None:
        """A follower could not use the snapshot that it was sent."""

    def on_fatal(self, error: BaseException) -> None:
        """The node cannot go on; nothing unacknowledged may be acknowledged any more."""


class _Turn:
    """A Ready whose messages wait until it, and every one before it, is durable."""

    __slots__ = ("durable", "messages", "seq")

    def __init__(self, seq: int, messages: list[Message]) -> None:
        self.seq = seq
        self.messages = messages
        self.durable = False


class Driver:
    """Runs one RaftNode on one store. Single-threaded; never blocks on the log's disk."""

    def __init__(
        self,
        raft: RaftNode,
        store: Store,
        log_writer: LogWriter,
        transport: Transport,
        scheduler: Scheduler,
        clock: Clock,
        events: DriverEvents,
    ) -> None:
        self.raft = raft
        self.store = store
        self.stopped = False
        self._log_writer = log_writer
        self._transport = transport
        self._scheduler = scheduler
        self._clock = clock
        self._events = events
        self._flush_due = False
        self._proposals: list[bytes] = []
        self._proposal_bytes = 0
        self.outbox = PeerOutbox(raft.awaiting, self._send, clock, scheduler, self.wake)
        self._waiting: deque[_Turn] = deque()
        """Readys that wait for their turn of durability. Invariant: seqs grow, and the first is
        not durable yet."""
        self._committed: list[LogSlice] = []
        self._applying: Generator[None, None, AppliedBatch] | None = None
        """The batch ``_current`` on its way into the tree."""
        self._apply_pause_due = False
        self._reads: deque[tuple[int, Index]] = deque()
        self._leadership: tuple[Term, NodeId] = (raft.term, raft.leader)
        self._stamp_term: Term | None = None
        self._stamp_base_ms = 0
        self._install_due: SnapshotMeta | None = None
        self._installing = False
        self._storage_failures: tuple[type[Exception], ...] = (
            StorageError,
            *store.tree.failures,
        )
        self._fatal_failures: tuple[type[Exception], ...] = (
            CorruptionError,
            NewerFormatError,
            *store.tree.damage,
        )
        self._apply_failures = 0
        self.on_transfer: Callable[[Term], None] = lambda _term: None
        """Told when this leader has asked another to take over."""
        self.applied_entries = 0
        self.proposed = 0
        """Commands that entered this leader's log."""
        self.flushes = 0

    # --- inputs ---------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """This node leads its term (perhaps not yet ready to take proposals)."""
        return self.raft.role is Role.LEADER

    @property
    def accepts_proposals(self) -> bool:
        """Leader whose own first entry is applied: it knows every session and the log's time."""
        return self.is_leader and self.store.machine.applied_term == self.raft.term

    @property
    def apply_is_stuck(self) -> bool:
        """The tree could not be written again and again, and something waits for it."""
        return self._apply_failures >= APPLY_FAILURES_TO_LEAVE and self._has_applying_to_do()

    def propose(self, commands: list[bytes]) -> bool:
        """Queue commands for the next flush; False if the queue is full or this is no leader."""
        if not self.is_leader or len(self._proposals) >= PROPOSALS_MAX:
            return False
        if self._proposal_bytes >= PROPOSAL_BYTES_MAX:
            return False
        self._proposals.extend(commands)
        self._proposal_bytes += sum(map(len, commands))
        self.outbox.wrote()
        self.wake()
        return True

    def post(self, to: NodeId, message: object) -> None:
        """Send a node-to-node message with the next flush (dropped if there is no link)."""
        self.outbox.add(to, message)
        self.wake()

    def step(self, messages: list[Message]) -> None:
        """Raft messages from a peer."""
        step = self.raft.step
        for message in messages:
            step(message)
        self._wake_for_work()

    def tick(self) -> None:
        """One Raft tick. Most leave nothing to do, and then nothing is flushed."""
        self.raft.tick()
        self.outbox.tick()
        self._wake_for_work()

    def _wake_for_work(self) -> None:
        """Flush if there is anything to do: half of the answers to heartbeats, and nearly all
        ticks, leave nothing. What is left to apply need not be asked for: whoever leaves it sees
        to it that it goes on."""
        if self._flush_due:
            return
        raft = self.raft
        if (
            raft.has_ready()
            or self.outbox.gathered
            or self._proposals
            or self._leadership != (raft.term, raft.leader)
            or self._events.wants_flush()
        ):
            self.wake()

    def queues(self) -> dict[str, int]:
        """What waits: proposals for the log, log writes for the disk, committed runs for apply."""
        return {
            "proposals": len(self._proposals),
            "log_writes": len(self._waiting),
            "apply": len(self._committed),
        }

    def read_index(self, read_id: int) -> bool:
        """Start a linearizable read round; False if no leader is known (the next tick's flush
        asks again). Called while a flush begins, which then sends it."""
        return self.raft.read_index(read_id)

    def transfer(self, successor: NodeId) -> None:
        """Give leadership away. Raises RaftRefusal."""
        self.raft.transfer(successor)
        self.on_transfer(self.raft.term)
        self.wake()

    def wake(self) -> None:
        """Flush once after the input of this turn of the loop."""
        if not self._flush_due and not self.stopped:
            self._flush_due = True
            self._scheduler.call_soon(self.flush)

    def stop(self) -> None:
        """Do nothing any more; a write in flight is left to the log writer."""
        self.stopped = True
        self._put_back()
        self.store.machine.drop_fold()

    def fail(self, error: BaseException) -> None:
        """The node cannot go on: nothing is acknowledged from here on."""
        self.stopped = True
        self._events.on_fatal(error)

    # --- the loop -------------------------------------------------------------------------------

    def flush(self) -> None:
        """Turn queued input into one batch of output."""
        self._flush_due = False
        if self.stopped:
            return
        self.flushes += 1
        self._events.on_flush()
        if self._proposals:
            self._propose_queued()
        raft, outbox = self.raft, self.outbox
        may_have_more = False
        while raft.has_ready():
            ready = raft.ready()
            self._dispatch(ready)
            if ready.committed:
                may_have_more = True
                break  # Apply it before asking for more; the next flush follows at once.
        if outbox.gathered:
            outbox.send()
        if self._leadership != (raft.term, raft.leader):
            self._note_leadership()
            may_have_more = True
        if self._has_applying_to_do():
            self._apply()
            may_have_more = True
        if outbox.news and not self.stopped:
            outbox.send_news()
        if outbox.gathered or (may_have_more and raft.has_ready()):
            self.wake()

    def _propose_queued(self) -> None:
        if not self.is_leader:
            self._forget_proposals()
        elif self.accepts_proposals and len(self._waiting) < WRITES_UNDER_WAY_MAX:
            stamp = self._stamp()
            while self._proposals:
                count = self._run_length()
                run = [stamp + command for command in self._proposals[:count]]
                if self.raft.propose(run) is None:
                    return  # Too much is uncommitted, or leadership moves: they wait.
                self.proposed += count
                del self._proposals[:count]
                self._proposal_bytes -= sum(map(len, run)) - count * len(stamp)

    def _run_length(self) -> int:
        """How many of the queued commands make the next run: all but when they are large."""
        if self._proposal_bytes <= RUN_BYTES_MAX:
            return len(self._proposals)
        room = RUN_BYTES_MAX
        for count, command in enumerate(self._proposals):
            room -= len(command)
            if room < 0:
                return max(1, count)
        return len(self._proposals)

    def _forget_proposals(self) -> None:
        """Their gateways send them to the next leader."""
        self._proposals.clear()
        self._proposal_bytes = 0

    def _stamp(self) -> bytes:
        """wall_ms and log_ms of a batch: log time starts at the last applied value and advances
        by this leader's monotonic clock, so that clock steps have no effect."""
        now_ms = self._clock.monotonic_ms()
        if self._stamp_term != self.raft.term:
            self._stamp_term = self.raft.term
            self._stamp_base_ms = self.store.machine.log_ms - now_ms
        return STAMP.pack(self._clock.wall_ms(), max(0, self._stamp_base_ms + now_ms))

    @property
    def log_now_ms(self) -> int:
        """Log time as this leader would stamp it now."""
        if self._stamp_term != self.raft.term:
            return self.store.machine.log_ms
        return self._stamp_base_ms + self._clock.monotonic_ms()

    def _dispatch(self, ready: Ready) -> None:
        if ready.messages:
            self._queue(ready.messages)
        if ready.must_wait:
            if ready.needs_sync and self.outbox.gathered:
                self.outbox.send_half()  # They write while this disk does (dissertation §10.2.1).
            self._persist(ready)
        if ready.committed:
            self._committed.extend(ready.committed)
        if ready.read_states:
            self._reads.extend((state.read_id, state.index) for state in ready.read_states)
            self._confirm_reads()
        if ready.reads_dropped:
            self._events.on_reads_dropped()
        if ready.snapshot_chunk is not None:
            self._store_chunk(ready)
        if ready.refused_snapshot is not None:
            self._events.on_snapshot_refused(ready.refused_snapshot)

    def _queue(self, messages: list[Message]) -> None:
        add, commit = self.outbox.add_raft, self.raft.commit
        for message in messages:
            whole = self._filled(message) if type(message) is InstallSnapshot else message
            if whole is not None:
                add(whole, commit)

    def _send(self, peer: NodeId, messages: list[Any]) -> None:
        if not self._transport.send(peer, messages):
            self.raft.unreachable(peer)
            self._events.on_send_failed(peer)

    # --- durability -----------------------------------------------------------------------------

    def _persist(self, ready: Ready) -> None:
        turn = _Turn(ready.seq, ready.messages_after)
        self._waiting.append(turn)
        if not ready.needs_sync:
            turn.durable = True
            self._release()  # This very flush sends what that lets go.
            return
        write = LogWrite(ready.entries, ready.hard_state, ready.appended_membership)

        def done(error: BaseException | None) -> None:
            if self.stopped:
                return
            if error is not None:
                # EIO, ENOSPC and short writes look alike: what the disk holds is unknown, so
                # nothing may be acknowledged from here on (docs/internals/storage.md).
                self.fail(error)
                return
            turn.durable = True
            self._release()
            self._wake_for_work()

        self._log_writer.submit(write, done)

    def _release(self) -> None:
        """Report and let go what is durable, in order."""
        turns: list[_Turn] = []
        waiting = self._waiting
        while waiting and waiting[0].durable:
            turns.append(waiting.popleft())
        if turns:
            self.raft.persisted(turns[-1].seq)  # First: what is committed by it is answered first.
            for turn in turns:
                self._queue(turn.messages)
            self._maybe_install()

    # --- applying -------------------------------------------------------------------------------

    def _apply(self) -> None:
        """Apply what is committed, at most APPLY_BUDGET_MS at a time."""
        if self._apply_pause_due or self._installing:
            return
        deadline_ms = self._clock.monotonic_ms() + APPLY_BUDGET_MS
        while self._has_applying_to_do():
            try:
                has_waited = self._apply_step()
            except self._fatal_failures as error:
                self._applying = None
                self.fail(error)
                return
            except self._storage_failures as error:
                self._apply_failed(error)
                return
            if has_waited or self._clock.monotonic_ms() >= deadline_ms:
                if self._has_applying_to_do():
                    self._pause_apply(0)
                return

    def _has_applying_to_do(self) -> bool:
        return bool(self._committed) or self._applying is not None or self._machine_folds()

    def _machine_folds(self) -> bool:
        machine = self.store.machine
        return machine.is_folding or machine.must_fold

    def _apply_step(self) -> bool:
        """A step of the batch on its way; between two batches, one of the fold. True: there was
        only a fold to go on with, which nobody waits for."""
        machine = self.store.machine
        if self._applying is None and self._machine_folds():
            machine.fold_step()
            if not self._committed or machine.must_fold:
                return not machine.must_fold
        if self._applying is None:
            self._current = self._take_committed()
            self._applying = machine.apply_steps(self._current)
        try:
            next(self._applying)
        except StopIteration as end:
            self._applying = None
            self._applied(end.value)
        return False

    def _apply_failed(self, error: Exception) -> None:
        """A local failure is never a result: nothing was applied, stall and try again."""
        self._put_back()
        self._apply_failures += 1
        if self._apply_failures >= APPLY_FAILURES_TO_END and not self.store.space.disk_is_short:
            self.fail(self._given_up(error))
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
        self.store.distrust_tree()
        return CorruptionError(
            f"the tree could not be written for {APPLY_FAILURES_TO_END * APPLY_RETRY_MS // 1_000} s"
            f" and is rebuilt at the next start: {error}"
        )

    def _take_committed(self) -> list[LogSlice]:
        taken: list[LogSlice] = []
        count = 0
        for slice_ in self._committed:
            if taken and count + len(slice_.payloads) > APPLY_ENTRIES_MAX:
                break
            taken.append(slice_)
            count += len(slice_.payloads)
        del self._committed[: len(taken)]
        taken, rest = cut_batch(taken)
        self._committed[:0] = rest
        return taken

    def _pause_apply(self, delay_ms: int) -> None:
        self._apply_pause_due = True

        def resume() -> None:
            self._apply_pause_due = False
            self.wake()

        if delay_ms:
            self._scheduler.call_later(delay_ms, resume)
        else:
            self._scheduler.call_soon(resume)

    def _applied(self, batch: AppliedBatch) -> None:
        self._apply_failures = 0
        self.applied_entries += batch.last - batch.first + 1
        self.raft.applied(Index(batch.last))
        self._events.on_applied(batch)
        self._confirm_reads()

    def _confirm_reads(self) -> None:
        applied = self.store.machine.applied_index
        confirmed = 0
        while self._reads and self._reads[0][1] <= applied:
            confirmed = max(confirmed, self._reads.popleft()[0])
        if confirmed:
            self._events.on_reads_confirmed(confirmed)

    def _note_leadership(self) -> None:
        self._leadership = now = (self.raft.term, self.raft.leader)
        self._reads.clear()  # They wait for entries that may never be committed.
        if not self.is_leader:
            self._forget_proposals()
        self._events.on_leadership(*now)

    # --- snapshots ------------------------------------------------------------------------------

    def _filled(self, message: InstallSnapshot) -> InstallSnapshot | None:
        """A snapshot message with its bytes, or None if the file is gone."""
        data = self.store.snapshots.read_chunk(message.meta.checksum, message.offset, message.size)
        if data is None:
            self.raft.snapshot_unavailable(message.to)
            return None
        return replace(message, data=data)

    def _store_chunk(self, ready: Ready) -> None:
        chunk = ready.snapshot_chunk
        assert chunk is not None
        if self._installing or self._install_due is not None:
            return
        try:
            held = self.store.snapshots.receive_chunk(chunk.meta, chunk.offset, chunk.data)
        except StorageError:
            # Unanswered, the leader offers it again after a pause; there may be room then.
            self.raft.chunk_dropped(chunk.meta.checksum)
            return
        self.raft.chunk_stored(chunk.meta.checksum, held)
        # Before the leader has said that this is all, the core goes on taking entries, which an
        # installation would lose: a file may be whole from an earlier transfer.
        if chunk.done and held >= chunk.meta.length:
            self._install_due = chunk.meta
            self._maybe_install()

    def _maybe_install(self) -> None:
        """Install the received snapshot once every earlier Ready is durable. The core takes no
        entries meanwhile; what was committed and not applied is covered by the snapshot."""
        meta = self._install_due
        if meta is None or self._waiting:
            return
        self._install_due = None
        self._installing = True
        self._put_back()
        self.store.machine.drop_fold()

        def done(error: BaseException | None) -> None:
            self._installing = False
            if self.stopped:
                return
            if isinstance(error, CorruptionError | ForeignDataError | NewerFormatError):
                self.raft.chunk_failed(meta.checksum)
            elif error is not None:
                self.fail(error)
            else:
                self._committed.clear()
                self.raft.snapshot_installed(meta)
                self._events.on_installed()
            self.wake()

        self.store.snapshots.install(meta, done)

    def run_when_idle(self, call: Callable[[], None]) -> None:
        """Run ``call`` between applies (it needs the tree's committed state to hold still)."""
        if self._applying is None:
            call()
        else:
            self._scheduler.call_soon(lambda: self.run_when_idle(call))

    def best_successor(self, unfit: Container[NodeId] = ()) -> NodeId:
        """The live voter that has most of the log, to hand leadership to; NO_NODE if none."""
        voters = [
            progress
            for progress in self.raft.statistics().progress
            if progress.recently_active and not progress.is_learner and progress.id not in unfit
        ]
        return max(voters, key=lambda progress: progress.match).id if voters else NO_NODE
