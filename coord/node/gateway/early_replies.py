"""Answers requests ahead of apply while a long command, a flush or watch delivery delays it.

Results come from ``coord.store.lookahead``, which sees only committed entries. A connection that
has been shown a revision beyond the applied tree is *ahead*. It stays paused until the tree reaches
that revision, so it is never shown an older state. Meanwhile its writes are proposed, and its reads
are served from the lookahead if they do not depend on a skipped entry. Anything else waits.

A reply is sent early only if no unapplied entry can trigger one of the connection's watches, so
events still precede the replies that follow them in the log.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.errors import OK, CoordError
from coord.model.features import LIMITS_LEVEL
from coord.model.inheritance import inherits_from
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord.node.gateway.confined import screened
from coord.node.gateway.connection import Pause, Phase, Waiting
from coord.node.gateway.listings import LISTED_BETWEEN
from coord.node.gateway.reads import ReadServer
from coord.node.gateway.write_limits import creates_ephemeral
from coord.protocol.zookeeper.operations import foreign_prefix
from coord.store.lookahead.lookahead import Lookahead

if TYPE_CHECKING:
    from coord.node.core.applier import Applier
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Dispatcher
    from coord.node.gateway.reads import ReadRounds
    from coord.node.ports import Clock
    from coord.store.apply.applied import Applied, AppliedBatch
    from coord.store.query.reader import TreeReader
    from coord.store.store import MemberStore
    from coord.watch.registry import WatchRegistry

DELAY_MS: Final = 10
"""How long apply must stand still first. Looking ahead applies each entry twice."""
ENTRIES_PER_MS: Final = 8
"""It must stand still one more millisecond for so many waiting entries."""
SLOW_ENTRY_MS: Final = 4
"""Apply counts as standing still while its entries take this long on average."""
POLL_MS: Final = 5
TURN_MS: Final = 5
TURN_STEPS: Final = 200
"""Bounds of the work in one iteration of the event loop."""
WATCHES_MAX: Final = 100
"""A connection with more waits for apply, because each reply would check them all."""
_READS: Final = frozenset({rq.Get, rq.Exists, rq.Children, rq.GetAcl, rq.Sync})
_AHEAD: Final = int(Pause.AHEAD)
_MAY_BE_PAUSED_FOR: Final = _AHEAD | int(Pause.ADMISSION)
_SESSION: Final = int(ReadLevel.SESSION)


class EarlyReplies:
    """The lookahead of one server, and the connections that are ahead of its tree."""

    def __init__(
        self,
        store: MemberStore,
        applier: Applier,
        reads: ReadServer,
        rounds: ReadRounds,
        registry: WatchRegistry,
        clock: Clock,
        ephemerals_max: int,
    ) -> None:
        self.gateway: Dispatcher
        self.lookahead: Lookahead | None = None
        self.sent = 0
        """Replies that were sent early."""
        self._store = store
        self._applier = applier
        self._reads = reads
        self._ahead_reads: ReadServer | None = None
        self._rounds = rounds
        self._registry = registry
        self._clock = clock
        self._ephemerals_max = ephemerals_max
        self._ahead: dict[Connection, int] = {}
        """The revision at which each connection's ``Pause.AHEAD`` ends."""
        self._results: dict[Connection, deque[Applied]] = {}
        self._due: dict[Connection, None] = {}
        """The connections that may have something to be answered."""
        self._shown = 0
        """The highest revision in an early reply."""
        self._round = 0
        """The last read round whose index the lookahead has reached."""
        self._backlog, self._stalled_at, self._since_ms = -1, -1, 0
        self._is_poll_due = False

    def reader_of(self, conn: Connection) -> TreeReader:
        """The tree that includes the connection's answered writes. It has no history."""
        if self.lookahead is not None and conn.pause_reasons & _AHEAD:
            return self.lookahead.reader
        return self._reads.reader

    def must_wait(self, conn: Connection, write: Any) -> bool:
        """Whether the gateway's checks of a write, which read the applied tree, could miss a change
        that has been acknowledged. The write then waits as a linearizable read would."""
        lookahead, tree = self.lookahead, self._reads.reader
        if lookahead is None or self._shown <= tree.revision:
            return False
        operations = write.operations if type(write) is rq.Multi else (write,)
        if created := sum(map(creates_ephemeral, operations)):
            row = self._store.machine.sessions.get(conn.session)
            owned = max(row.ephemerals if row else 0, lookahead.ephemerals_of(conn.session))
            if owned + created > self._ephemerals_max:
                return True
        if conn.is_zookeeper:
            paths = "".join([getattr(it, "path", "") for it in operations])
            return not paths.isascii() and bool(foreign_prefix(paths))
        return any(
            not lookahead.is_readable(path, with_children=False)
            or lookahead.reader.packed_acl(path) != tree.packed_acl(path)
            for path in inherits_from(write)
        )

    # --- following apply ------------------------------------------------------------------------

    def on_behind(self) -> bool:
        """Committed entries are waiting to be applied. Returns True while the paths of a long
        command are being read, because every request after it waits for that."""
        now_ms, machine = self._clock.monotonic_ms(), self._store.machine
        index, backlog = machine.current_index, self._applier.backlogs
        is_fast = SLOW_ENTRY_MS * (index - self._stalled_at) > now_ms - self._since_ms
        if is_fast or backlog != self._backlog:
            self._backlog, self._stalled_at, self._since_ms = backlog, index, now_ms
        has_long = self.lookahead is not None and self.lookahead.last_long > machine.applied_index
        is_slow = has_long or machine.meets_long_acls or self._has_stalled(now_ms - self._since_ms)
        is_reading = is_slow and self._is_wanted() and self._turn(now_ms + TURN_MS)
        if not self._is_poll_due:
            self._is_poll_due = True
            self._reads.slices.scheduler.call_later(POLL_MS, self._poll)
        return is_reading

    def _has_stalled(self, waited_ms: int) -> bool:
        """Whether apply has stood still for longer than its backlog explains. Among many short
        entries, looking ahead would only slow apply down, and so lengthen the backlog."""
        if waited_ms < DELAY_MS:
            return False
        index = (
            self._store.machine.applied_index if self.lookahead is None else self.lookahead.index
        )
        pieces = self._applier.entries_after(index)
        backlog = pieces[-1].last - index if pieces else 0
        return waited_ms >= DELAY_MS + backlog // ENTRIES_PER_MS

    def _poll(self) -> None:
        self._is_poll_due = False
        if self._applier.is_behind:
            self.on_behind()

    def _is_wanted(self) -> bool:
        gateway = self.gateway
        is_awaited = gateway.admission.writes_in_flight or gateway.waiting_reads or self._due
        is_in_doubt = self.lookahead is not None and self.lookahead.long.is_in_doubt
        return bool(is_awaited or is_in_doubt) and self._store.machine.feature_level >= LIMITS_LEVEL

    def on_applied(self, batch: AppliedBatch) -> list[Connection]:
        """Returns the connections that the tree has caught up with. The caller serves them."""
        lookahead = self.lookahead
        assert lookahead is not None
        lookahead.on_applied(batch.results)
        reached = [conn for conn, revision in self._ahead.items() if revision <= batch.last]
        for conn in reached:
            del self._ahead[conn]
            conn.unpause(Pause.AHEAD)
        if batch.last >= lookahead.index + (not lookahead.is_between_entries):
            self.reset()
            return reached
        for conn, results in list(self._results.items()):
            while results and results[0].index <= batch.last:
                results.popleft()
            if not results:
                del self._results[conn]
        self._due.update(dict.fromkeys([*self._results, *self._ahead]))
        return reached

    def reset(self) -> None:
        """Drop the lookahead: the tree has reached it, or has been replaced."""
        self.lookahead = self._ahead_reads = self._reads.hold = None
        self._applier.blocks_replies = False
        self._ahead.clear()
        self._results.clear()
        self._due.clear()

    # --- answering ------------------------------------------------------------------------------

    def _turn(self, deadline_ms: int) -> bool:
        lookahead = self.lookahead or self._start()
        if lookahead.long.is_in_doubt:
            self._settle_doubt(lookahead, deadline_ms)
        else:
            self._advance(lookahead, deadline_ms)
        self._applier.blocks_replies = lookahead.is_stopped
        reached = self._applier.round_at(lookahead.index)
        if reached > self._round:
            self._round = reached
            self._due.update(self.gateway.waiting_reads)
        for _ in range(min(len(self._due), TURN_STEPS)):
            conn = next(iter(self._due))
            del self._due[conn]
            self._serve(lookahead, conn)
            if self._clock.monotonic_ms() > deadline_ms:
                break
        self.gateway.flush()
        is_reading = not (lookahead.is_between_entries or lookahead.is_stopped)
        return is_reading or lookahead.long.is_in_doubt

    def _advance(self, lookahead: Lookahead, deadline_ms: int) -> None:
        room = TURN_STEPS
        for piece in self._applier.entries_after(lookahead.index):
            while lookahead.index < piece.last and not lookahead.is_stopped and room > 0:
                result = lookahead.step(piece)
                if result is not None:
                    self._take(lookahead, result)
                may_go_on = self._clock.monotonic_ms() < deadline_ms
                room = room - 1 if may_go_on and not lookahead.long.is_in_doubt else 0

    def _settle_doubt(self, lookahead: Lookahead, deadline_ms: int) -> None:
        """Decode the long transactions, and then try again whatever they may have held up."""
        for _ in range(TURN_STEPS):
            if not lookahead.long.decode_some():
                self._due.update(self.gateway.waiting_reads)
                self._due.update(dict.fromkeys([*self._results, *self._ahead]))
                return
            if self._clock.monotonic_ms() >= deadline_ms:
                return

    def _start(self) -> Lookahead:
        self.lookahead = lookahead = Lookahead(self._store.machine, self._store.tree)
        self._ahead_reads = reads = ReadServer(lookahead.reader, self._registry, self._clock)
        reads.slices, reads.limit_hits = self._reads.slices, self._reads.limit_hits
        reads.serve_in_turns = _put_back
        self._reads.hold = self._hold
        self._round = 0
        return lookahead

    def _take(self, lookahead: Lookahead, result: Applied) -> None:
        conn = self.gateway.attached.get(result.session)
        if conn is not None and conn.generation == result.generation:
            self._results.setdefault(conn, deque()).append(result)
            self._serve(lookahead, conn)

    def _serve(self, lookahead: Lookahead, conn: Connection) -> None:
        results = self._results.get(conn)
        if results and self._may_reply(lookahead, conn):
            while results and self._is_next(lookahead, conn, results[0]):
                result = results.popleft()
                self._show(conn, result.index)
                self.gateway.answer_early(conn, result)
        self.serve_waiting(conn)

    @staticmethod
    def _is_next(lookahead: Lookahead, conn: Connection, result: Applied) -> bool:
        if not conn.in_flight or conn.in_flight[0][0] != result.seq:
            return False
        # An error's text depends on the znode's ACL, which the lookahead has only while it exists.
        is_current = result.index == lookahead.index and result.kind != rq.MULTI
        return result.code == OK or (is_current and not conn.codec.closes_on(result.code))

    def serve_waiting(self, conn: Connection) -> None:
        """Serve a connection's queued requests as far as that is possible ahead of apply."""
        lookahead, reads, waiting = self.lookahead, self._ahead_reads, conn.waiting
        if lookahead is None or reads is None:
            return
        if lookahead.index <= self._store.machine.applied_index:
            return
        is_checked = False
        while waiting and not conn.pause_reasons & ~_AHEAD:
            if conn.pause_reasons and self.gateway.propose_next(conn):
                continue
            xid, request, _, _, round_id = waiting[0]
            if conn.in_flight or round_id > max(self._round, self._rounds.confirmed):
                return
            if not self._applier.is_behind or not self._may_read(lookahead, conn, request):
                return
            if reads.slices.left <= 0:
                self._due[conn] = None
                return
            is_checked = is_checked or self._may_reply(lookahead, conn)
            if not is_checked:
                return
            waiting.popleft()
            self._pause_until(conn, lookahead.index)  # Also if the read is put back.
            frame = reads.serve(conn, xid, request)
            if frame is None:
                return
            self._show(conn, lookahead.index)
            self.gateway.send(conn, frame)

    @staticmethod
    def _may_read(lookahead: Lookahead, conn: Connection, request: Any) -> bool:
        kind = type(request)
        if kind not in _READS or not lookahead.knows_session(conn.session):
            return False
        if conn.is_confined and isinstance(screened(conn, request), CoordError):
            return False
        if kind is rq.Sync:
            return True
        if kind is not rq.GetAcl and request.watch:
            if not lookahead.is_unchanged(request.path, recursive=False):
                return False
        elif not lookahead.is_readable(request.path):
            return False
        if kind is not rq.Children:
            return True
        stat = lookahead.reader.stat(request.path)
        count = 0 if stat is None else Stat.unpack(stat).num_children
        is_paged = request.after or request.revision or 0 < request.limit < count
        return count <= LISTED_BETWEEN and not is_paged

    def _may_reply(self, lookahead: Lookahead, conn: Connection) -> bool:
        # HTTP handlers read the applied tree directly after a write.
        if conn.phase is not Phase.ATTACHED or getattr(conn.link, "is_http", False):
            return False
        if conn.pause_reasons & ~_MAY_BE_PAUSED_FOR or not self.gateway.has_all_events(conn):
            self._due[conn] = None
            return False
        if not lookahead.knows_rights(conn.identities):
            return False
        watches = self._registry.count_of(conn)
        if not watches:
            return True
        return watches <= WATCHES_MAX and all(
            lookahead.is_unchanged(path, recursive=recursive)
            for path, recursive in self._registry.watched_by(conn)
        )

    def _show(self, conn: Connection, revision: int) -> None:
        self.sent += 1
        conn.shown_ahead = revision
        self._shown = max(self._shown, revision)
        self._pause_until(conn, revision)

    def _pause_until(self, conn: Connection, revision: int) -> None:
        if revision > self._store.machine.applied_index:
            self._ahead[conn] = max(revision, self._ahead.get(conn, 0))
            conn.pause(Pause.AHEAD)

    def _hold(self, conn: Connection, xid: int, request: Any) -> bool:
        """Keep a session read from missing a write that this server has acknowledged to another
        client. No guarantee requires that, but programs that use one server rely on it."""
        if self.lookahead is None or getattr(request, "level", None) != _SESSION:
            return False
        reads = request.reads if type(request) is rq.MultiRead else (request,)
        changes = (self.lookahead.executed.last_change(getattr(it, "path", "")) for it in reads)
        revision = min(self._shown, max(changes, default=0))
        if revision <= self._store.machine.applied_index or conn.phase is not Phase.ATTACHED:
            return False
        _put_back(conn, xid, request)
        self._pause_until(conn, revision)
        self._due[conn] = None
        return True


def _put_back(conn: Connection, xid: int, request: Any) -> None:
    conn.wait_first(Waiting(xid, request, 0, 0, 0))
