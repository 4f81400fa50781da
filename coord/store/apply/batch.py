"""The working state for applying a batch of entries, which is committed or discarded as a whole.

Here a commit is that of the tree's write transaction, not Raft's. Apply is a generator that yields
to let other work run, and a *step* is the work between two yields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from coord.model import requests
from coord.model.accounts import Accounts
from coord.model.commands import STAMP
from coord.model.errors import (
    LimitError,
    RequestError,
    ResultUnknownError,
    SequenceGapError,
    SessionExpiredError,
    SessionMovedError,
)
from coord.model.features import LEVEL_1
from coord.model.steps import Steps
from coord.store.apply.applied import Applied, AppliedBatch, ApplyLimits
from coord.store.apply.tree import Tree
from coord.store.tables.digest import MASK, Totals
from coord.store.tables.journal import SPILL_BYTES, JournalTail, JournalWriter
from coord.store.tables.journal_rows import ROW, pack_extra
from coord.store.tables.records import Records
from coord.store.tables.schema import NEWEST_FORMAT, NO_CRC, PathKeys, Tables
from coord.store.tables.sessions import SessionBatch, SessionRow, SessionTable
from coord.store.tables.state import State
from coord.store.tables.write_behind import BehindWriter

STEP_OPERATIONS: Final = 250
"""The target number of operations per step, chosen so that a step takes a few milliseconds."""
STEP_ACL_BYTES: Final = 256 * 1_024
"""A step also ends after processing this many bytes of ACLs (``Tree.acl_bytes``), which takes about
as long as STEP_OPERATIONS operations."""
_ROW_BYTES: Final = ROW.size
_pack_row: Final = ROW.pack
_new: Final = tuple.__new__

Outcome = tuple[int, Any, tuple[Any, ...]]
"""The result of a command: (error code or OK, the journal row's ``detail``, reply body). The detail
is, for example, an error message (see ``journal_rows``)."""


class ApplyContext:
    """The committed state plus the effects of the entries that the current batch has applied.

    ``index`` is the entry being applied, and ``log_ms`` is the highest log time seen. ``tree``
    accesses the znode tables, and ``others`` the tables that only some commands use.

    After a commit the context equals the committed state, so the next batch reuses it. A batch that
    does not commit can leave it in the middle of an entry, and it must then be replaced.
    """

    __slots__ = (
        "_history_before",
        "_others",
        "_spilled",
        "batch",
        "ended_due",
        "first_block",
        "format",
        "index",
        "journal",
        "limits",
        "log_ms",
        "oldest_ms",
        "operations",
        "sessions",
        "tables",
        "totals",
        "tree",
        "txn",
        "wall_ms",
        "work",
    )

    def __init__(
        self,
        txn: BehindWriter,
        tables: Tables,
        limits: ApplyLimits,
        state: State,
        tail: JournalTail,
        sessions: SessionTable,
        keys: PathKeys,
        limited: frozenset[bytes],
        accounts: Accounts,
    ) -> None:
        self.txn = txn
        self.tables = tables
        self.limits = limits
        self.totals = Totals(0, 0)
        """The change in the state digest and in the size of the replicated tables that is due to
        this batch's journal writes. ``txn.commit`` computes the change for the other tables."""
        self.sessions = SessionBatch(sessions)
        self.tree = tree = Tree(
            txn, tables, keys, self.sessions, limits.ephemerals_per_session, limited, accounts
        )
        self.operations: dict[int, Callable[..., tuple[Any, ...]]] = {
            requests.SET: tree.set,
            requests.CREATE: tree.create,
            requests.DELETE: tree.delete,
            requests.SET_ACL: tree.set_acl,
        }
        """The ``Tree`` method for each write that can be sent outside a transaction, by opcode."""
        self.journal = JournalWriter(txn, tables.journal, self.totals, tail)
        self._history_before = state.history_size
        self.format = state.format
        self.index = state.applied
        self.work = 0
        """An estimate of recent work, in operations, that is used to decide when to yield."""
        self.wall_ms = 0
        self.log_ms = state.log_ms
        self.first_block = state.first_block
        self.oldest_ms = state.oldest_ms
        self.ended_due = state.ended_due
        self.batch = AppliedBatch(state.applied + 1, state.applied, state.term)
        self._spilled = 0
        """The number of records that ``spill_ahead`` has written for the current entry."""
        self._others: dict[str, Records] = {}

    @property
    def history_size(self) -> int:
        """The bytes that history occupies (``State.history_size``), including the current batch
        except for the rows still in ``journal.rows``."""
        return self._history_before + self.totals.size + self.tree.tombstone_bytes

    def others(self, name: str) -> Records:
        """The accessor for the table ``sessions``, ``ended``, ``ended_order`` or ``facts``."""
        records = self._others.get(name)
        if records is None:
            records = Records(self.txn, getattr(self.tables, name))
            self._others[name] = records
        return records

    def put(self, name: str, key: bytes, body: bytes) -> None:
        """Write a record to a table that ``others`` accepts."""
        records = self.others(name)
        records.store(key, NO_CRC + body)

    def drop(self, name: str, key: bytes) -> None:
        self.others(name).store(key, None)

    def require_level(self, level: int) -> None:
        """Raise the tree's format version, so that releases that lack feature level ``level``
        refuse to open the tree."""
        self.format = max(self.format, min(level, NEWEST_FORMAT))

    def enter(self, index: int, wall_ms: int, log_ms: int, session: int, who: Any) -> None:
        """Start applying an entry. Log time never decreases, even if the entry's stamp is older."""
        self.index = index
        self.wall_ms = wall_ms
        self.log_ms = max(self.log_ms, log_ms)
        tree = self.tree
        tree.index, tree.wall_ms, tree.log_ms = index, wall_ms, self.log_ms
        tree.index_packed, tree.wall_packed = index.to_bytes(8, "big"), wall_ms.to_bytes(8, "big")
        tree.session, tree.who = session, who
        tree.row = []

    def answer(
        self, kind: int, session: int, generation: int, seq: int, code: int, body: tuple[Any, ...]
    ) -> None:
        self.batch.results.append(
            _new(Applied, (self.index, kind, session, generation, seq, code, body))
        )

    def refuse(
        self, kind: int, session: int, generation: int, seq: int, error: RequestError
    ) -> None:
        """Answer the current entry, which had no effect, with ``error``."""
        message = str(error)
        self.answer(kind, session, generation, seq, error.code, (message,) if message else ())

    def spill_ahead(self) -> Steps[None]:
        """Write the current entry's changes to separate journal records if they are large. This
        does nothing below feature level 2. Call ``keep`` afterwards to append the row that refers
        to those records."""
        changes = self.tree.row
        if self.tree.bounds is not LEVEL_1 and sum(map(len, changes)) > SPILL_BYTES:
            self._spilled = yield from self.journal.spill_in_steps(self.index, changes)

    def keep(self, kind: int, session: int, seq: int, acked: int, outcome: Outcome) -> None:
        """Append the current entry's row to the journal."""
        row = self.sessions.get(session) if session else None
        address = b"" if row is None else row.info.address.encode()
        spilled, changes, self._spilled = self._spilled, b"", 0
        if not spilled:
            spilled, changes = self.journal.spill(self.index, self.tree.row)
        extra = pack_extra(self.tree.who, outcome[1])
        stamp = STAMP.pack(self.wall_ms, self.log_ms)
        code, address_size, extra_size = outcome[0], len(address), len(extra)
        length = _ROW_BYTES + address_size + extra_size + len(changes)
        head: bytes = _pack_row(
            length, self.index, stamp, kind, code, session, seq, acked, spilled,
            address_size, extra_size,
        )  # fmt: skip
        self.journal.rows.append(head + address + extra + changes)

    def finish(
        self, kind: int, session: int, generation: int, seq: int, acked: int, outcome: Outcome
    ) -> None:
        """Record a write's outcome in its session, in the journal and in the batch's results."""
        code, _, body = outcome
        row = self.sessions.get(session) if session else None
        if row is not None:
            self.sessions.put(row.finish(seq, acked, (code, self.index, body)))
        self.keep(kind, session, seq, acked, outcome)
        self.answer(kind, session, generation, seq, code, body)

    def end_batch(self, term: int) -> tuple[State, AppliedBatch]:
        """Return the new state and the committed batch's results, and prepare for the next
        batch."""
        batch, tree, added, totals = self.batch, self.tree, self.totals, self.txn.env.totals
        batch.last, batch.term = self.index, term
        batch.changes, batch.unread, batch.over_quota = tree.changes, tree.unread, tree.over_quota
        batch.missing_grants = tree.missing_grants
        batch.refused_contenders = tree.refused_contenders
        totals.digest += added.digest
        totals.size += added.size
        state = State(
            self.format,
            self.index,
            term,
            self.log_ms,
            totals.digest & MASK,
            totals.size,
            self.history_size,
            self.first_block,
            self.oldest_ms,
            self.ended_due,
        )
        self.batch = AppliedBatch(self.index + 1, self.index, term)
        self._history_before = state.history_size
        self.work = added.digest = added.size = 0
        tree.reset()
        return state, batch


def obstacle(
    row: SessionRow | None, generation: int, seq: int, acked: int, in_flight_max: int
) -> tuple[int, tuple[Any, ...]] | None:
    """Decide whether a session's write may be executed, so that it takes effect once and in order.

    Returns None if it may. Otherwise returns the (code, body) to reply with, and the write must
    have no effect.
    """
    if row is None:
        return SessionExpiredError.code, ("the session has ended",)
    if generation != row.generation:
        return SessionMovedError.code, (f"the session was attached again ({row.generation})",)
    if seq <= row.last_seq:
        result = row.result_of(seq)
        if result is None:
            return ResultUnknownError.code, (f"the result of write {seq} is no longer kept",)
        code, _revision, body = result
        return code, body
    if seq != row.last_seq + 1:
        return SequenceGapError.code, (f"write {seq} came, {row.last_seq + 1} is next",)
    if row.last_seq - max(acked, row.acked) >= in_flight_max:
        return LimitError.code, (f"{in_flight_max} writes have not been acknowledged",)
    return None
