"""Runs Raft's Ready loop: proposes commands, writes the log and sends messages.

The driver collects the input of one iteration of the event loop and handles it together in a
*flush*, which is unrelated to a flush of the tree. A flush batches the proposals, the log changes
and the messages for each peer.

A Ready's ``messages`` are sent in the same flush, and its ``messages_after`` only when its own
write and every earlier one are durable. Entries are applied only once they are durable on this
server (docs/internals/raft.md).

The driver does not poll. Outside a flush, code that creates work for it must call ``wake``.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from coord.model.commands import STAMP
from coord.node.core.applier import Applier
from coord.node.core.proposals import PROPOSAL_BATCH_BYTES_MAX, Proposals
from coord.node.core.snapshot_transfer import SnapshotTransfer
from coord.node.peers.outbox import PeerOutbox
from coord.raft import NO_NODE, RaftRefusal
from coord.raft.messages import InstallSnapshot
from coord.raft.unstable import payload_bytes
from coord.store.log.raft_log import LogWrite

if TYPE_CHECKING:
    from collections.abc import Container

    from coord.node.core.events import DriverEvents
    from coord.node.ports import Cancellable, Clock, Loop, Transport
    from coord.node.scheduler import Scheduler
    from coord.raft import NodeId, RaftNode, Ready, Term
    from coord.raft.messages import Message
    from coord.store.log.log_writer import LogWriter
    from coord.store.store import MemberStore

HOLD_MS: Final = 5
"""While a log write is in progress, commands accumulate for the next batch. Batches thus grow with
the load, so more commands share each write and each message. If the write has not finished this
long after the previous batch, the commands are proposed *ahead* of the disk. They would otherwise
wait for the leader's sync in progress, and then again for a follower's."""


class Driver:
    """Runs one RaftNode on one store, without waiting for log writes. Not thread-safe."""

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
        self.outbox = PeerOutbox(raft.awaiting, transport, self._on_dropped)
        self._waiting: deque[Ready] = deque()
        """The Readys that wait for their own or an earlier log write to become durable, oldest
        first. The first one's write is in progress."""
        self._proposed_ms = 0
        self._hold: Cancellable | None = None
        """The timer for proposing ahead. Only the next batch clears it, so if the timer has fired
        without proposing, the commands wait until the log writes have finished."""
        self.applier = Applier(
            raft, store, loop, scheduler, events, self.wake, self._on_applied, self.fail
        )
        self.snapshots = SnapshotTransfer(raft, store, self.applier, events, self.wake, self.fail)
        self._opened_term: Term | None = None
        """The latest term for which ``_open_term`` has queued the first commands."""
        self._stamp_term: Term | None = None
        self._stamp_base_ms = 0
        self.proposed = 0
        """The number of commands that this server has appended as leader."""
        self.flushes = 0

    # --- inputs ---------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        return self.raft.is_leader

    @property
    def accepts_proposals(self) -> bool:
        """Whether this server is the leader and has applied the first entry of its term.

        Its state then includes all earlier terms, so it knows every session and the log time (the
        cluster's replicated clock).
        """
        return self.raft.is_leader and self.store.machine.applied_term == self.raft.term

    @property
    def log_end(self) -> int:
        """On the leader, the index of the last entry once the queued commands are appended."""
        return self.raft.last_index + len(self.proposals.commands)

    @property
    def applied_entries(self) -> int:
        return self.applier.applied_entries

    def propose(self, commands: list[bytes]) -> bool:
        """Queue commands for the log. Returns False if not the leader, or if the queue is full."""
        if not self.raft.is_leader or not self.proposals.add(commands):
            return False
        self.wake()
        return True

    def post(self, to: NodeId, message: object) -> None:
        """Send a node-to-node message with the next flush (dropped if there is no link)."""
        self.outbox.add(to, message)
        self.wake()

    def step(self, messages: list[Message]) -> None:
        step = self.raft.step
        for message in messages:
            step(message)
        self._wake_for_work()

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            self.raft.tick()
            self.outbox.tick()
        self._wake_for_work()

    def _wake_for_work(self) -> None:
        """Schedule a flush only if there is work. Most ticks and heartbeat responses leave none."""
        if not self._flush_due and (
            self.outbox.gathered or self.proposals.commands or self.raft.has_ready()
        ):
            self.wake()

    def _on_applied(self) -> None:
        self._open_term()
        self._wake_for_work()

    def _open_term(self) -> None:
        """Once a new leader accepts proposals, put its first commands ahead of those that have
        arrived since the election."""
        if self.accepts_proposals and self._opened_term != self.raft.term:
            self._opened_term = self.raft.term
            self.proposals.add_first(self._events.first_commands())

    def queues(self) -> dict[str, int]:
        return {
            "proposals": len(self.proposals.commands),
            "log_writes": len(self._waiting),
            "apply": self.applier.queued,
        }

    def read_index(self, read_id: int) -> bool:
        """Request a read index for linearizable reads. Returns False if no leader is known.

        This does not wake the driver. Call it from ``on_flush``, so that the same flush sends it.
        """
        return self.raft.read_index(read_id)

    def transfer(self, successor: NodeId) -> None:
        """Start transferring leadership to ``successor``. Raises RaftRefusal."""
        self.raft.transfer(successor)
        self._events.on_transfer(self.raft.term)
        self.wake()

    def wake(self) -> None:
        """Schedule one flush, to run after the input of this iteration of the event loop."""
        if not self._flush_due and not self.stopped:
            self._flush_due = True
            self._loop.call_soon(self._flush)

    def stop(self) -> None:
        """Stop processing. The log writer may finish a write, but its result is ignored."""
        self.stopped = True
        self.snapshots.stop()
        self.applier.suspend()

    def fail(self, error: BaseException) -> None:
        """Stop after a fatal error, so that nothing more is acknowledged, and report the error."""
        self.stopped = True
        self.snapshots.stop()
        self._events.on_fatal(error)

    # --- the loop -------------------------------------------------------------------------------

    def _flush(self) -> None:
        if self.stopped:
            return
        self.flushes += 1
        self._events.on_flush()
        # Clear the flag only after ``on_flush``. This flush handles the work that ``on_flush``
        # queues, so that work must not schedule another flush.
        self._flush_due = False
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
        if not self._waiting:
            self._propose_batch()
        elif self._hold is None:
            # The pause grows with the number of unfinished writes, so that the batches of a very
            # slow disk do not use up a follower's ``max_inflight``.
            due_ms = self._proposed_ms + max(HOLD_MS, len(self._waiting))
            # Use a timer even if that time has passed. The event loop then polls first, and may
            # find that the write has finished, so a busy loop is not mistaken for a slow disk.
            delay_ms = max(1, due_ms - self._clock.monotonic_ms())
            self._hold = self._loop.call_later(delay_ms, self._propose_ahead)

    def _propose_ahead(self) -> None:
        """Propose a batch although log writes are in progress, if other voters can write it.

        The followers can commit these entries without the leader, so Raft's limit on uncommitted
        entries does not bound them. The limit here bounds the leader's memory while its disk hangs,
        and the size of the log writer's next transaction.
        """
        if self.stopped or not self._waiting or not self.proposals.commands:
            return
        unsynced = sum(payload_bytes(it) for ready in self._waiting for it in ready.entries)
        if unsynced < PROPOSAL_BATCH_BYTES_MAX and len(self.raft.membership.voters) > 1:
            self._propose_batch()
            self.wake()

    def _propose_batch(self) -> None:
        """Append the next batch. Commands that cannot be proposed now stay queued for a later
        flush."""
        if not self.accepts_proposals:
            return
        self._open_term()  # ``accepts_proposals`` can become true before a batch is reported.
        stamp, batch = self._stamp(), self.proposals.next_batch()
        # Raft refuses if too much is uncommitted, or during a leadership transfer.
        if self.raft.propose([stamp + command for command in batch]) is not None:
            self.proposed += len(batch)
            self.proposals.proposed(batch)
            self._proposed_ms = self._clock.monotonic_ms()
            if self._hold is not None:
                self._hold.cancel()
                self._hold = None

    def _stamp(self) -> bytes:
        """The wall time and log time that prefix each command of a batch.

        Log time is the cluster's replicated clock, in ms. In each term, it starts at the last
        applied value and advances with the leader's monotonic clock, so setting the wall clock does
        not affect it.
        """
        now_ms = self._clock.monotonic_ms()
        if self._stamp_term != self.raft.term:
            self._stamp_term = self.raft.term
            self._stamp_base_ms = self.store.machine.log_ms - now_ms
        return STAMP.pack(self._clock.wall_ms(), max(0, self._stamp_base_ms + now_ms))

    @property
    def log_now_ms(self) -> int:
        """The log time (see ``_stamp``) that a command proposed now would carry."""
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
                # Send to half of the peers first, so that they write in parallel with the leader
                # (dissertation §10.2.1).
                self.outbox.send_half()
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
        """Submit a Ready's write, and hold its ``messages_after`` until the write is durable.

        A Ready with nothing to write still waits for earlier ones, because its votes and
        acknowledgements may refer to state that they are writing.
        """
        self._waiting.append(ready)
        if ready.needs_sync:
            write = LogWrite(ready.entries, ready.hard_state, ready.appended_membership)
            self._log_writer.submit(write, self._on_written)
        elif len(self._waiting) == 1:
            self._release()

    def _on_written(self, error: BaseException | None) -> None:
        """Finish the first waiting Ready. The log writer reports in the order of submission."""
        if self.stopped:
            return
        if error is not None:
            # EIO, ENOSPC or a short write leaves the disk's contents unknown, so nothing more may
            # be acknowledged (docs/internals/storage.md).
            self.fail(error)
            return
        self._release()
        self._wake_for_work()

    def _release(self) -> None:
        """Report the first waiting Ready to Raft as persisted, and queue its ``messages_after``. Do
        the same for the Readys right behind it that have nothing to write."""
        waiting = self._waiting
        released = [waiting.popleft()]
        while waiting and not waiting[0].needs_sync:
            released.append(waiting.popleft())
        # Call ``persisted`` before queueing the messages, because it can advance the commit index.
        # The outbox uses that index to defer acknowledgements of entries that are already
        # committed.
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
        """On the leader, return the voting follower with the highest match index, or NO_NODE. Only
        followers that were heard from recently and are not in ``unfit`` are considered."""
        voters = [
            progress
            for progress in self.raft.statistics().progress
            if progress.recently_active and not progress.is_learner and progress.id not in unfit
        ]
        return max(voters, key=lambda progress: progress.match).id if voters else NO_NODE

    def hand_over(self, unfit: Container[NodeId] = ()) -> bool:
        """Try to transfer leadership to the best successor. True means a transfer is under way."""
        successor = self.best_successor(unfit)
        if not self.is_leader or not successor:
            return False
        try:
            self.transfer(successor)
        except RaftRefusal:
            return bool(self.raft.transferee)  # An earlier transfer may still be in progress.
        return True
