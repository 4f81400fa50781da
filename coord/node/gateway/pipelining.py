"""Proposes a ZooKeeper session's writes while its earlier reads still wait (decision 0012).

In ``[write 1, read, write 2]``, the read must see write 1 and nothing from write 2 on. That
includes the writes of other sessions: if write 2 releases a lock, the read must not see the next
holder's data. Write 2 may still *overtake* the read on its way into the log, provided that this
server answers the read before it applies write 2. The applier therefore ends its batch before
write 2, and serves the overtaken reads that are still unanswered. The reads run between two batches
like ordinary reads, so their watches and the order of events need no special care.

An overtaken read cannot be answered once write 2 is applied. If the connection ends, for example
because a snapshot replaces the tree, the read is dropped and a ZooKeeper client reports a
connection loss. A native client would resend the read and could see its own later write, so its
writes overtake nothing while its connection is open.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model import commands
from coord.model import requests as rq
from coord.model.errors import NoAuthError
from coord.model.limits import KIB, MIB
from coord.model.operations import Effect, with_effect
from coord.model.znode import Stat
from coord.node.gateway.auth.confined import screened
from coord.node.gateway.base.connection import Connection, Phase, Waiting
from coord.node.gateway.reads.listings import LISTED_BETWEEN
from coord.node.gateway.writes.writer import WRITES
from coord.store.tables.znode_record import STAT_AT, STAT_END

if TYPE_CHECKING:
    from coord.model.steps import Steps
    from coord.node.gateway.context import Context
    from coord.node.gateway.reads.long_reads import LongReads
    from coord.node.gateway.reads.pending_writes import PendingWrites
    from coord.node.gateway.reads.short_reads import ShortReads
    from coord.node.gateway.writes.window import Window
    from coord.node.gateway.writes.writer import Writer

BUDGET_BYTES: Final = 2 * MIB
"""Limits the total estimated size of the replies to overtaken reads. The applier must produce these
replies even if the client reads nothing, so this bounds their memory and the delay of other writes,
unless the znodes outgrow the estimates."""
READ_BYTES: Final = 2 * KIB
"""Added to each estimated reply size, to account for the time that any read takes."""
NAME_BYTES: Final = 256
WRITES_MAX: Final = 32
"""The most writes that may be ahead of unanswered reads at one time. Each such write starts a new
apply batch, and these extra batches delay the writes of other clients."""
_READS: Final = with_effect(Effect.ZNODE_READ) | {rq.Sync}


class _Overtaken(NamedTuple):
    """The unanswered reads between the write ``seq`` and the write before it."""

    conn: Connection
    seq: int
    reads: deque[Waiting]
    cost: int


class Pipelining:
    """Proposes writes ahead of their session's earlier reads, and later answers those reads.

    Invariant: the write that overtook a read stays in its connection's ``in_flight`` until the read
    is answered. Whatever waits for the writes in flight therefore waits for these reads too.
    """

    def __init__(
        self,
        context: Context,
        reads: ShortReads,
        long_reads: LongReads,
        pending: PendingWrites,
        writer: Writer,
        window: Window,
    ) -> None:
        self._tree = context.tree
        self._scheduler = context.scheduler
        self._rounds = context.rounds
        self._replies = context.replies
        self._queues = context.queues
        self._jobs = context.jobs
        self._reads = reads
        self._long_reads = long_reads
        self._pending = pending
        self._writer = writer
        self._window = window
        self._room = BUDGET_BYTES
        self.commands: dict[bytes, _Overtaken] = {}
        """The overtaken reads, keyed by the last log command of the write that overtook them."""

    # --- proposing ------------------------------------------------------------------------------

    def may_overtake(self, conn: Connection) -> bool:
        first = conn.waiting[0]
        may_pass = conn.is_zookeeper and first is not conn.kept_in_place
        has_room = may_pass and len(self.commands) < WRITES_MAX and self._window.has_room
        return has_room and conn.waiting_writes > 0 and type(first.request) in _READS

    def overtake(self, conn: Connection) -> None:
        """Submit the first queued write if only syncs and single-znode reads precede it, and they
        fit the remaining budget. Otherwise it stays queued, and ``may_overtake`` becomes false."""
        count, cost = _leading_reads(conn), 0
        if type(conn.waiting[count].request) not in WRITES:
            conn.keep_first_in_place()
            return
        for read in islice(conn.waiting, count):
            cost += self._cost(conn, read.request)
            if cost > self._room:
                conn.keep_first_in_place()
                return
        reads = deque([conn.take_first() for _ in range(count)])
        write, seq = conn.take_first(), conn.next_seq
        self._writer.submit(conn, write.xid, write.request, write.seq, write.acked)
        if conn.next_seq == seq:
            # The write was not proposed: it was queued again, or a refusal was queued in its place.
            # Put the reads back before it.
            for read in reversed(reads):
                conn.wait_first(read)
            return
        self.commands[_command(conn, -1)] = _Overtaken(conn, seq, reads, cost)
        self._room -= cost
        conn.count_overtaken(count)

    def _cost(self, conn: Connection, request: Any) -> int:
        """Estimate the size of a read's reply. For a long listing, or a read that the client's
        login or roles forbid, the estimate exceeds the budget, so that no write overtakes it."""
        if conn.is_confined and screened(conn, request) is not request:
            return BUDGET_BYTES + 1
        # A write in flight may give the znode a larger value than it has now.
        cost = READ_BYTES + len(request.path) + conn.longest_write
        record = self._tree.reader.record(request.path)
        if record is None:
            return cost
        stat = Stat.unpack(record[STAT_AT:STAT_END])
        if type(request) is rq.Get:
            cost += stat.data_length
        elif type(request) is rq.Children:
            is_long = stat.num_children > LISTED_BETWEEN
            cost += BUDGET_BYTES if is_long else NAME_BYTES * stat.num_children
        return cost + len(record)

    # --- serving --------------------------------------------------------------------------------

    def serve_early(self, conn: Connection) -> None:
        """Serve overtaken reads as soon as the write before them is answered, so that they need not
        wait for the overtaking write to commit. Any reads that remain go to ``serve_before``."""
        command = _command(conn, 0)
        overtaken = self.commands.get(command)
        if overtaken is None:
            return
        while overtaken.reads and not conn.pause_reasons and self._scheduler.has_time():
            read = overtaken.reads[0]
            if read.round > self._rounds.confirmed or read.entry > self._pending.released:
                return
            if not self._serve_short(conn, read):
                return
            self._answered(command)

    def serve_before(self, command: bytes) -> Steps[None]:
        """Serve the reads that ``command``, the next entry to be applied, has overtaken.

        The reads need no ReadIndex round. The command was proposed after they arrived, so it
        follows in the log every write that was acknowledged before they arrived. The applier may
        abandon these steps and call this method again, so a read stays queued until it is answered.
        """
        conn, seq, reads, _ = self.commands[command]
        if conn.in_flight[0][0] != seq:
            # An earlier write of the session has not been applied. The entry is out of order, so it
            # has no effect, and its write will be resent.
            return
        while reads and _is_open(conn):
            read = reads[0]
            if not self._serve_short(conn, read):
                # Serve a long read in steps. The applier may wait for these steps, because they do
                # not depend on the client.
                steps = self._long_reads.steps(conn, read.xid, read.request)
                while _is_open(conn) and self._jobs.step(conn, read.xid, steps):
                    yield
            self._answered(command)
            self._queues.limit_replies(conn)
            yield
        if not _is_open(conn):
            # Drop the reads now, to keep the class invariant. The write may leave ``in_flight``
            # before the gateway calls ``lost``.
            self.lost(conn)

    def _serve_short(self, conn: Connection, read: Waiting) -> bool:
        """Answer a read, or return False if that takes several steps."""
        request = screened(conn, read.request) if conn.is_confined else read.request
        if isinstance(request, NoAuthError):
            self._replies.refuse(conn, read.xid, request)
            return True
        frame = self._reads.serve(conn, read.xid, request)
        if frame is not None:
            self._replies.send(conn, frame)
        return frame is not None

    def _answered(self, command: bytes) -> None:
        overtaken = self.commands.get(command)
        if overtaken is not None:  # Sending may have ended the connection.
            overtaken.reads.popleft()
            overtaken.conn.count_overtaken(-1)
            if not overtaken.reads:
                self._room += self.commands.pop(command).cost

    def lost(self, conn: Connection) -> None:
        """Drop the reads of a connection that has ended. Its writes may still commit."""
        if conn.overtaken:
            for command in [key for key, it in self.commands.items() if it.conn is conn]:
                self._room += self.commands.pop(command).cost
            conn.count_overtaken(-conn.overtaken)


def _is_open(conn: Connection) -> bool:
    """Whether the connection is open. This is a function because mypy would assume that the result
    of an inline test cannot change between two steps."""
    return conn.phase is not Phase.CLOSED


def _leading_reads(conn: Connection) -> int:
    for count, waiting in enumerate(conn.waiting):
        if type(waiting.request) not in _READS:
            return count
    return len(conn.waiting)


def _command(conn: Connection, position: int) -> bytes:
    """Return the last log command of ``conn.in_flight[position]``. A large write has several."""
    seq, _, write, _ = conn.in_flight[position]
    last = commands.entry_count(write) - 1
    return commands.entry_of(write, conn.session, conn.generation, seq, last) if last else write
