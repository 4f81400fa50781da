"""The table of open sessions, with their sequence numbers and stored write results.

The table is kept in memory. A session's row is written to the tree when the session is opened or
attached to a connection. Other updates are written by a checkpoint, at least every 1,024 entries.
After a restart, the updates since the last checkpoint are recovered from the journal.

A *batch* is a group of log entries that are applied in one storage transaction. In this module,
"committed" refers to that transaction, not to Raft's commit index.

All servers must store identical rows, but a checkpoint may rewrite an unchanged row on one server
and not on another. A row must therefore depend only on the log, and not on when it was written. For
example, ``changed_index`` is the index of the last entry that changed a stored field, rather than
the index of the checkpoint that wrote the row.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple, Self

import msgpack

from coord.store.tables.schema import CRC_BYTES, NO_CRC, U64

Result = tuple[int, int, tuple[Any, ...]]
"""The (error code, revision, reply body) of an applied write."""

ATTACHES_KEPT: Final = 8


class SessionDetails(NamedTuple):
    """The rarely read fields of a session.

    ``attaches`` holds up to eight recent connections as (revision, wall_ms, address), newest last.
    """

    secret_hash: bytes
    client: str
    opened_wall_ms: int
    nonce: bytes
    attaches: tuple[tuple[int, int, str], ...]


class SessionInfo(NamedTuple):
    """The fields of a session that change only when it is attached to a connection.

    ``packed`` is its ``SessionDetails`` in msgpack. They are kept packed because every server holds
    every session in memory, and unpacked details take three times the space.
    """

    id: int
    timeout_ms: int
    address: str
    packed: bytes

    @classmethod
    def of(cls, session: int, timeout_ms: int, address: str, details: SessionDetails) -> Self:
        return cls(session, timeout_ms, address, msgpack.packb(details))

    @property
    def details(self) -> SessionDetails:
        return SessionDetails(*msgpack.unpackb(self.packed, use_list=False))

    def attached(self, nonce: bytes, timeout_ms: int, attach: tuple[int, int, str]) -> SessionInfo:
        """A copy that records a new connection, given as (revision, wall_ms, address)."""
        old = self.details
        attaches = (*old.attaches, attach)[-ATTACHES_KEPT:]
        details = old._replace(nonce=nonce, attaches=attaches)
        _revision, _wall_ms, address = attach
        return SessionInfo.of(self.id, timeout_ms, address, details)


class SessionRow(NamedTuple):
    """One open session. Rows are immutable, so readers never see an uncommitted change.

    ``last_seq`` is the sequence number of the last applied write. The results up to ``acked`` have
    been dropped. An attach can reset both numbers to 0.

    Invariant: ``results`` holds the results of the writes acked + 1 … last_seq, in order.

    Invariant: ``ephemerals`` equals the number of the session's records in the table
    ``ephemerals``. The number is not stored; the records are counted at startup.
    """

    info: SessionInfo
    generation: int
    last_seq: int
    acked: int
    results: tuple[Result, ...]
    ephemerals: int
    changed_index: int

    @property
    def id(self) -> int:
        """The index of the entry that opened the session, or an imported session's ZooKeeper id."""
        return self.info.id

    @property
    def timeout_ms(self) -> int:
        """The time without heartbeats after which the leader may expire the session."""
        return self.info.timeout_ms

    @property
    def secret_hash(self) -> bytes:
        """SHA-256 of the secret that lets a client attach."""
        return self.info.details.secret_hash

    @property
    def address(self) -> str:
        """The client's address from the last logged open or attach, or empty if unknown."""
        return self.info.address

    @property
    def client(self) -> str:
        """A descriptive label for the client."""
        return self.info.details.client

    @property
    def opened_revision(self) -> int:
        return self.info.id

    @property
    def result_bytes(self) -> int:
        return len(msgpack.packb(self.results))

    def result_of(self, seq: int) -> Result | None:
        """The result of write ``seq``, or None if it is unapplied or already acknowledged."""
        if not self.acked < seq <= self.last_seq:
            return None
        return self.results[seq - self.acked - 1]

    def finish(self, seq: int, acked: int, result: Result) -> SessionRow:
        """Return the row after write ``seq``, with the earlier results up to ``acked`` dropped and
        ``result`` added."""
        info, generation, last_seq, last_acked, results, ephemerals, _ = self
        assert seq == last_seq + 1, "a session's writes are applied in order"
        if acked > last_acked:
            acked = acked if acked < last_seq else last_seq  # Faster than min().
            results = results[acked - last_acked :]
        else:
            acked = last_acked
        _code, revision, _body = result
        results = (*results, result)
        return _new(SessionRow, (info, generation, seq, acked, results, ephemerals, revision))

    def encode(self) -> bytes:
        """The record for the table ``sessions``, with a placeholder checksum."""
        state = (self.generation, self.last_seq, self.acked, self.results, self.changed_index)
        packed: bytes = msgpack.packb((self.info, *state))
        return NO_CRC + packed

    @classmethod
    def decode(cls, record: bytes) -> SessionRow:
        """Inverse of :meth:`encode`. ``ephemerals`` is not stored, so it is 0 in the result."""
        info, generation, last_seq, acked, results, changed_index = msgpack.unpackb(
            record[CRC_BYTES:], use_list=False
        )
        return cls(SessionInfo(*info), generation, last_seq, acked, results, 0, changed_index)


NOBODY: Final = SessionRow(SessionInfo(0, 0, "", b""), -1, 0, 0, (), 0, 0)
"""The placeholder for a session that is not open. Its generation, −1, matches no command."""

_new: Final = tuple.__new__


class SessionTable:
    """All open sessions as of the last committed batch."""

    __slots__ = ("dirty", "rows")

    def __init__(self) -> None:
        self.rows: dict[int, SessionRow] = {}
        self.dirty: dict[int, None] = {}
        """The sessions whose rows in the tree may be out of date, as an ordered set."""

    def get(self, session: int) -> SessionRow | None:
        return self.rows.get(session)

    def ids(self) -> list[int]:
        return sorted(self.rows)

    def __len__(self) -> int:
        return len(self.rows)

    def __iter__(self) -> Iterator[SessionRow]:
        return iter(self.rows.values())

    def results_of(self, session: int, seq: int) -> Result | None:
        row = self.rows.get(session)
        return None if row is None else row.result_of(seq)

    def publish(self, batch: SessionBatch) -> None:
        """Merge a committed batch's changes into the table, and reset ``batch`` for reuse."""
        rows = self.rows
        checkpoint_index = batch.checkpoint_index
        if checkpoint_index:
            self.dirty = {}
        dirty = self.dirty
        for session, row in batch.live.items():
            if row is NOBODY:
                rows.pop(session, None)
                dirty.pop(session, None)
                continue
            rows[session] = row
            if row.changed_index > checkpoint_index:
                dirty[session] = None
        batch.live = {}
        batch.checkpoint_index = 0


class SessionBatch:
    """A batch's view of the session table. Its changes are private until they are published.

    ``rows`` holds the committed rows. ``live`` holds the rows that this batch has changed, with
    NOBODY for each session that it has ended. ``checkpoint_index`` is the index of the batch's last
    checkpoint, or 0 if it has had none.
    """

    __slots__ = ("_table", "checkpoint_index", "count", "live", "rows")

    def __init__(self, table: SessionTable) -> None:
        self._table = table
        self.rows = table.rows
        self.live: dict[int, SessionRow] = {}
        self.checkpoint_index = 0
        self.count = len(table)

    def get(self, session: int) -> SessionRow | None:
        """The session's row at this point of the batch, or None if it is not open."""
        row = self.live.get(session)
        if row is None:
            return self.rows.get(session)
        return None if row is NOBODY else row

    def put(self, row: SessionRow) -> None:
        self.live[row.info.id] = row

    def open(self, row: SessionRow) -> None:
        self.put(row)
        self.count += 1

    def end(self, session: int) -> None:
        self.live[session] = NOBODY
        self.count -= 1

    def count_ephemerals(self, session: int, change: int) -> None:
        row = self.get(session)
        assert row is not None, "an ephemeral's session is open"
        info, generation, last_seq, acked, results, ephemerals, changed_index = row
        ephemerals += change
        self.live[session] = _new(
            SessionRow, (info, generation, last_seq, acked, results, ephemerals, changed_index)
        )

    def open_ids(self) -> list[int]:
        rows = {**self.rows, **self.live}
        return sorted(session for session, row in rows.items() if row is not NOBODY)

    def checkpoint(self, index: int) -> list[SessionRow]:
        """Record a checkpoint at ``index``, and return the rows that it must write."""
        dirty = {} if self.checkpoint_index else self._table.dirty
        rows = [self.get(session) for session in {**dirty, **self.live}]
        previous = self.checkpoint_index
        self.checkpoint_index = index
        return [row for row in rows if row is not None and row.changed_index > previous]


def session_key(session: int) -> bytes:
    """A session's key in the tables ``sessions`` and ``ended``."""
    return U64.pack(session)
