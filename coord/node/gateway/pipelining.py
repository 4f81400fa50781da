"""Proposes a session's writes while its earlier reads still wait (decision 0012).

In ``[write 1, read, write 2]``, the read must see write 1 and nothing from write 2 on. That
includes the writes of other sessions: if write 2 releases a lock, the read must not see the next
holder's data. Write 2 may still *overtake* the read on its way into the log, provided that this
server answers the read before it applies write 2. The applier therefore ends its batch before
write 2, and serves the overtaken reads that are still unanswered. The reads run between two batches
like ordinary reads, so their watches and the order of events need no special care. Here, a request
that opens or closes a watch counts as a read.

An overtaken read cannot be answered once write 2 is applied. If the connection ends, for example
because a snapshot replaces the tree, the read is dropped and a ZooKeeper client reports a
connection loss. A native client resends the read, and must repair a result that shows its own later
write. A native client therefore has to ask for pipelining.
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
    from collections.abc import Callable

    from coord.model.steps import Steps
    from coord.node.gateway.context import Context
    from coord.node.gateway.reads.long_reads import LongReads
    from coord.node.gateway.reads.pending_writes import PendingWrites
    from coord.node.gateway.reads.short_reads import ShortReads
    from coord.node.gateway.watches.streams import Streams
    from coord.node.gateway.writes.window import Window
    from coord.node.gateway.writes.writer import Writer

BUDGET_BYTES: Final = 2 * MIB
"""Limits the total estimated size of the replies to overtaken reads. The applier must produce these
replies even if the client reads nothing, so this bounds their memory and the delay of other writes,
unless the znodes outgrow the estimates."""
READ_BYTES: Final = 2 * KIB
"""Added to each estimated reply size, to account for the time that any read takes."""
NAME_BYTES: Final = 256
LISTED_BYTES: Final = KIB
"""Like READ_BYTES, for each znode in the listing that opens a watch."""
WRITES_MAX: Final = 32
"""The most writes that may be ahead of unanswered reads at one time. Each such write starts a new
apply batch, and these extra batches delay the writes of other clients."""
KEPT_PLACES: Final = 8
"""A connection leaves one of the WRITES_MAX places free for each write that it has in flight, up to
this many. A busy client would otherwise take each place again as soon as it is free, and its
neighbours would change from reading to writing only once per commit."""
PLACE_BYTES: Final = 16 * KIB
"""The part of BUDGET_BYTES that belongs to each place. Only a cost above it draws on the shared
rest, so a few small reads fit however much other clients read."""
_SHORT_REPLIES: Final = frozenset(
    {rq.Watch, rq.Unwatch, rq.AddWatch, rq.RemoveWatches, rq.CheckWatches, rq.WhoAmI}
)
"""The requests that their handlers answer at once, without reading a znode."""
_READS: Final = with_effect(Effect.ZNODE_READ) | {rq.Sync, rq.ListWatch} | _SHORT_REPLIES
_TOO_COSTLY: Final = BUDGET_BYTES + 1


class _Overtaken(NamedTuple):
    """The unanswered reads between the write ``seq`` and the write before it."""

    conn: Connection
    seq: int
    reads: deque[Waiting]
    cost: int
    """What the reads take from the shared part of the budget."""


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
        streams: Streams,
        handle: Callable[[Connection, int, Any], None],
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
        self._streams = streams
        self._handle = handle
        self._pending = pending
        self._writer = writer
        self._window = window
        self._room = BUDGET_BYTES - WRITES_MAX * PLACE_BYTES
        self._in_steps: Waiting | None = None
        """The latest read that ``serve_before`` began to serve in steps. ``serve_early`` can run
        between those steps, and must not answer the read a second time."""
        self.commands: dict[bytes, _Overtaken] = {}
        """The overtaken reads, keyed by the last log command of the write that overtook them."""

    # --- proposing ------------------------------------------------------------------------------

    def may_overtake(self, conn: Connection) -> bool:
        """Whether ``overtake`` is worth a try, given that the first queued request must wait."""
        first = conn.waiting[0]
        if not conn.waiting_writes or not conn.is_pipelined or first is conn.kept_in_place:
            return False
        kept = min(len(conn.in_flight), KEPT_PLACES)
        has_room = len(self.commands) + kept < WRITES_MAX and (
            self._window.has_room
            or (conn.next_seq != conn.not_exempt_seq and self._window.may_exempt(conn))
        )
        return has_room and conn.phase is Phase.ATTACHED and type(first.request) in _READS

    def overtake(self, conn: Connection) -> None:
        """Submit the first queued write if only reads precede it, they fit the remaining budget,
        and the write window admits it. Otherwise it stays queued, and ``may_overtake`` becomes
        false."""
        count, cost = _leading_reads(conn), -PLACE_BYTES
        write, seq = conn.waiting[count], conn.next_seq
        # A resent write can be answered from its stored result, which must follow the reads.
        if type(write.request) not in WRITES or not (conn.is_zookeeper or write.seq == seq):
            conn.keep_first_in_place()
            return
        for read in islice(conn.waiting, count):
            cost += self._cost(conn, read.request)
            if cost > self._room:
                conn.keep_first_in_place()
                return
        reads = deque([conn.take_first() for _ in range(count)])
        conn.take_first()
        conn.count_overtaken(count)
        self._writer.submit(conn, write.xid, write.request, write.seq, write.acked)
        if conn.next_seq == seq:
            # The write was not proposed: it was queued again, or a refusal was queued in its place.
            # Put the reads back before it.
            if self._window.withdraw(conn):
                # The write is not exempt from the full window. It must not wait in the window's
                # queue, which takes a connection's first request for its write. Restore the
                # original request, which can still overtake the reads when there is room.
                conn.replace_first(write)
                conn.mark_not_exempt()
            conn.count_overtaken(-count)
            for read in reversed(reads):
                conn.wait_first(read)
            return
        cost = max(cost, 0)
        self.commands[_command(conn, -1)] = _Overtaken(conn, seq, reads, cost)
        self._room -= cost

    def _cost(self, conn: Connection, request: Any) -> int:
        """Estimate the size of a read's reply. The estimate exceeds the budget for a read that no
        write may overtake: a long listing, a watch that replays history at the client's pace, or a
        read that the client's login or roles forbid."""
        kind = type(request)
        if conn.is_confined and screened(conn, request) is not request:
            return _TOO_COSTLY
        if kind in _SHORT_REPLIES:
            return _TOO_COSTLY if kind is rq.Watch and request.resume is not None else READ_BYTES
        cost = READ_BYTES + len(request.path)
        if kind is rq.ListWatch:
            # Every write in flight may add to the subtree.
            cost += sum([len(command) for _, _, command, _ in conn.in_flight])
        elif conn.in_flight:
            # A write in flight may give the znode a larger value than it has now.
            cost += conn.longest_write
        record = self._tree.reader.record(request.path)
        if record is None:
            return cost
        stat = Stat.unpack(record[STAT_AT:STAT_END])
        if kind is rq.Get:
            cost += stat.data_length
        elif kind is rq.Children:
            names = min(stat.num_children, request.limit or stat.num_children)
            cost += _TOO_COSTLY if names > LISTED_BETWEEN else NAME_BYTES * names
        elif kind is rq.ListWatch:
            cost += self._listing_cost(request)
        return cost + len(record)

    def _listing_cost(self, request: rq.ListWatch) -> int:
        page, is_long = self._tree.reader.look(
            request.path, "", LISTED_BETWEEN, lambda path: request.recursive or path == request.path
        )
        if is_long:
            return _TOO_COSTLY
        values = [Stat.unpack(stat).data_length for _, stat in page if request.with_values]
        return sum([LISTED_BYTES + len(path) for path, _ in page]) + sum(values)

    # --- serving --------------------------------------------------------------------------------

    def serve_early(self, conn: Connection) -> None:
        """Serve overtaken reads as soon as the write before them is answered and their read round
        is confirmed, so that they need not wait for the overtaking write to commit. Any reads that
        remain go to ``serve_before``."""
        command = _command(conn, 0)
        overtaken = self.commands.get(command)
        if overtaken is None:
            return
        while overtaken.reads and not conn.pause_reasons and self._scheduler.has_time():
            read = overtaken.reads[0]
            if read.round > self._rounds.confirmed or read.entry > self._pending.released:
                return
            if read is self._in_steps or not self._serve_short(conn, read):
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
                steps, self._in_steps = self._steps(conn, read), read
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
        if isinstance(request, NoAuthError) or type(request) in _SHORT_REPLIES:
            self._handle(conn, read.xid, request)
            return True
        if type(request) is rq.ListWatch:
            # A listing replies and opens its watch in its last step, so it can be started again.
            return not self._jobs.step(conn, read.xid, self._steps(conn, read))
        frame = self._reads.serve(conn, read.xid, request)
        if frame is not None:
            self._replies.send(conn, frame)
        return frame is not None

    def _steps(self, conn: Connection, read: Waiting) -> Steps[None]:
        if type(read.request) is rq.ListWatch:
            # Nothing is applied between these steps, so the stream has no changes to replay.
            revision = self._tree.reader.revision
            return self._streams.list_watch(conn, read.xid, read.request, revision)
        return self._long_reads.steps(conn, read.xid, read.request)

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
