"""Runs Raft's Ready loop: proposes commands, writes the log and sends messages.

One flush handles all input from one iteration of the event loop. Proposals become one entry
batch, messages one socket write per peer, and log changes one write. Committed entries go to
``applier`` and snapshot chunks to ``snapshot_transfer``.

``messages`` are sent immediately, ``messages_after`` only when every earlier write is durable.
Entries are applied only once they are durable on this server (docs/internals/raft.md).

Nothing polls for work. Whoever queues some, or calls Raft from outside, calls ``wake``.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from coord.model.commands import STAMP
from coord.node.core.applier import Applier
from coord.node.core.proposals import Proposals
from coord.node.core.snapshot_transfer import SnapshotTransfer
from coord.node.peers.outbox import PeerOutbox
from coord.raft import NO_NODE, RaftRefusal
from coord.raft.messages import InstallSnapshot
from coord.store.log.raft_log import LogWrite

if TYPE_CHECKING:
    from collections.abc import Container

    from coord.node.core.events import DriverEvents
    from coord.node.ports import Clock, Loop, Transport
    from coord.node.scheduler import Scheduler
    from coord.raft import NodeId, RaftNode, Ready, Term
    from coord.raft.messages import Message
    from coord.store.log.log_writer import LogWriter
    from coord.store.store import MemberStore

WRITES_UNDER_WAY_MAX: Final = 1
"""While this many log writes are under way, proposals gather for the next: the disk sets the pace,
and a batch costs one write, one message to each peer and one apply, however many clients there are.
"""


class Driver:
    """Runs one RaftNode on one store. Single-threaded; never blocks on the log's disk."""

    def __init__(
        self,
        raft: RaftNode,
        store: MemberStore,
        log_writer: LogWriter,
        transport: Transport,
        loop: Loop,
        scheduler: Scheduler,
        clock: Clock,
        events: DriverEvents,
    ) -> None:
        self.raft = raft
        self.store = store
        self.stopped = False
        self._log_writer = log_writer
        self._loop = loop
        self._clock = clock
        self._events = events
        self._flush_due = False
        self.proposals = Proposals()
        self.outbox = PeerOutbox(raft.awaiting, transport, clock, loop, self.wake, self._on_dropped)
        self._waiting: deque[Ready] = deque()
        """The oldest Ready that is being written to the log, and the later ones that must wait."""
        self.applier = Applier(
            raft, store, loop, scheduler, events, self.wake, self._wake_for_work, self.fail
        )
        self.snapshots = SnapshotTransfer(raft, store, self.applier, events, self.wake, self.fail)
        self._stamp_term: Term | None = None
        self._stamp_base_ms = 0
        self.proposed = 0
        """Commands that entered this leader's log."""
        self.flushes = 0

    # --- inputs ---------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """This node leads its term (perhaps not yet ready to take proposals)."""
        return self.raft.is_leader

    @property
    def accepts_proposals(self) -> bool:
        """Leader whose own first entry is applied: it knows every session and the log's time."""
        return self.raft.is_leader and self.store.machine.applied_term == self.raft.term

    @property
    def applied_entries(self) -> int:
        """Entries applied since this process started."""
        return self.applier.applied_entries

    def propose(self, commands: list[bytes]) -> bool:
        """Queue commands for the next flush; False if the queue is full or this is no leader."""
        if not self.raft.is_leader or not self.proposals.add(commands):
            return False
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

    def tick(self, count: int = 1) -> None:
        """Raft ticks. Most leave nothing to do, and then nothing is flushed."""
        for _ in range(count):
            self.raft.tick()
            self.outbox.tick()
        self._wake_for_work()

    def _wake_for_work(self) -> None:
        """Flush only if there is work: most ticks and heartbeat responses leave none."""
        if not self._flush_due and (
            self.outbox.gathered or self.proposals.commands or self.raft.has_ready()
        ):
            self.wake()

    def queues(self) -> dict[str, int]:
        """What waits: proposals for the log, log writes for the disk, committed runs for apply."""
        return {
            "proposals": len(self.proposals.commands),
            "log_writes": len(self._waiting),
            "apply": self.applier.queued,
        }

    def read_index(self, read_id: int) -> bool:
        """Start a linearizable read round; False if no leader is known. Called while a flush
        begins, which then sends it."""
        return self.raft.read_index(read_id)

    def transfer(self, successor: NodeId) -> None:
        """Give leadership away. Raises RaftRefusal."""
        self.raft.transfer(successor)
        self._events.on_transfer(self.raft.term)
        self.wake()

    def wake(self) -> None:
        """Flush once after the input of this turn of the loop."""
        if not self._flush_due and not self.stopped:
            self._flush_due = True
            self._loop.call_soon(self._flush)

    def stop(self) -> None:
        """Do nothing any more; a write in flight is left to the log writer."""
        self.stopped = True
        self.snapshots.stop()
        self.applier.suspend()

    def fail(self, error: BaseException) -> None:
        """The node cannot go on: nothing is acknowledged from here on."""
        self.stopped = True
        self.snapshots.stop()
        self._events.on_fatal(error)

    # --- the loop -------------------------------------------------------------------------------

    def _flush(self) -> None:
        """Turn queued input into one batch of output."""
        if self.stopped:
            return
        self.flushes += 1
        self._events.on_flush()
        self._flush_due = False  # Only now: this flush handles whatever on_flush has queued.
        if self.proposals.commands:
            self._propose_queued()
        if self.raft.has_ready():
            self._dispatch(self.raft.ready())
        outbox = self.outbox
        if outbox.gathered:
            outbox.send()
        if self.applier.is_due:
            self.applier.run()
        if outbox.deferred and not self.stopped:
            outbox.send_deferred()

    def _propose_queued(self) -> None:
        if len(self._waiting) < WRITES_UNDER_WAY_MAX and self.accepts_proposals:
            # What is left waits for the end of the log write, or for a tick.
            stamp, batch = self._stamp(), self.proposals.next_batch()
            # Raft refuses if too much is uncommitted, or while leadership moves.
            if self.raft.propose([stamp + command for command in batch]) is not None:
                self.proposed += len(batch)
                self.proposals.proposed(batch)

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
        if ready.appended_membership is not None:
            self._events.on_membership()
        if ready.messages:
            self._queue(ready.messages)
        if ready.must_wait:
            if ready.needs_sync and self.outbox.gathered:
                self.outbox.send_half()  # They write while this disk does (dissertation §10.2.1).
            self._persist(ready)
        if ready.committed:
            self.applier.add(ready.committed)
        if ready.read_states:
            self.applier.add_reads(ready.read_states)
        if ready.reads_dropped:
            self._events.on_reads_dropped()
        if ready.snapshot_chunk is not None:
            self.snapshots.receive(ready.snapshot_chunk)
            if not self._waiting:
                self.snapshots.install_if_due()
        if ready.refused_snapshot is not None:
            self._events.on_snapshot_refused(ready.refused_snapshot)
        if ready.leadership is not None:
            self._on_leadership(*ready.leadership)

    def _queue(self, messages: list[Message]) -> None:
        add, commit = self.outbox.add_raft, self.raft.commit
        for message in messages:
            whole = (
                self.snapshots.with_data(message) if type(message) is InstallSnapshot else message
            )
            if whole is not None:
                add(whole, commit)

    def _on_dropped(self, peer: NodeId) -> None:
        self.raft.unreachable(peer)
        self._events.on_send_failed(peer)

    # --- durability -----------------------------------------------------------------------------

    def _persist(self, ready: Ready) -> None:
        self._waiting.append(ready)
        if ready.needs_sync:
            write = LogWrite(ready.entries, ready.hard_state, ready.appended_membership)
            self._log_writer.submit(write, self._on_written)
        elif len(self._waiting) == 1:
            self._release()

    def _on_written(self, error: BaseException | None) -> None:
        """The log writer reports in the order of submission, so this is the first waiting Ready."""
        if self.stopped:
            return
        if error is not None:
            # EIO, ENOSPC and short writes look alike: what the disk holds is unknown, so
            # nothing may be acknowledged from here on (docs/internals/storage.md).
            self.fail(error)
            return
        self._release()
        self._wake_for_work()

    def _release(self) -> None:
        """Release the first waiting Ready, and those after it that have nothing to write."""
        waiting = self._waiting
        released = [waiting.popleft()]
        while waiting and not waiting[0].needs_sync:
            released.append(waiting.popleft())
        # Raft goes first, because the outbox ranks acknowledgements by the new commit index.
        self.raft.persisted(released[-1].seq)
        for ready in released:
            if ready.messages_after:
                self._queue(ready.messages_after)
        if not waiting:
            self.snapshots.install_if_due()

    # --- leadership -----------------------------------------------------------------------------

    def _on_leadership(self, term: Term, leader: NodeId) -> None:
        self.applier.drop_reads()
        if not self.is_leader:
            self.proposals.clear()
        self._events.on_leadership(term, leader)
        self.wake()

    def best_successor(self, unfit: Container[NodeId] = ()) -> NodeId:
        """The live voter that has most of the log, to hand leadership to; NO_NODE if none."""
        voters = [
            progress
            for progress in self.raft.statistics().progress
            if progress.recently_active and not progress.is_learner and progress.id not in unfit
        ]
        return max(voters, key=lambda progress: progress.match).id if voters else NO_NODE

    def hand_over(self, unfit: Container[NodeId] = ()) -> bool:
        """Give leadership to the best follower that is not ``unfit``; False if this node does not
        lead or none can."""
        successor = self.best_successor(unfit)
        if not self.is_leader or not successor:
            return False
        try:
            self.transfer(successor)
        except RaftRefusal:
            return bool(self.raft.transferee)  # A transfer is under way already, or impossible.
        return True
