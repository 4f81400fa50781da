"""Buffers the tree's commits in memory and flushes them together to the storage engine (LMDB).

The tree's file may lag behind the commits, because the Raft log can replay the missing entries
after a crash. One flush can cover thousands of entries, so a page that changes often is written
once per flush. A flush writes the records and the applied index in one engine transaction, so the
file always matches the applied index that it stores.

A table's layers, newest first, are ``fresh`` (the open write transaction), ``committed``,
``flushing`` (what was committed when the current flush began) and the engine. A failed flush keeps
its layer and is retried. Except for the tables in SEALED_BY_WRITER, a commit *seals* the records
(fills in their checksums) and updates the state digest. Long commits and flushes run in *steps*,
between which other work may run.

A view from ``read`` shows the latest commit. A view from ``pinned`` does not change. The buffer is
not thread-safe, so another thread must use the engine that ``flushed_engine`` returns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from struct import Struct
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self, cast
from zlib import crc32

from coord.model.errors import CorruptionError, StorageError
from coord.model.limits import KIB, MIB, WRITE_BUFFER_BYTES
from coord.model.steps import Steps, to_end
from coord.store.engine.kv import Environment, ReadTxn, Table, WriteTxn
from coord.store.engine.layers import Layer, SortedLayer, merged
from coord.store.engine.overlay import Overlay, Rows, Scan
from coord.store.tables.digest import FACTOR, Totals
from coord.store.tables.schema import (
    COPIED_BYTES_MAX,
    CRC_BYTES,
    SEALED_BY_WRITER,
    resealed,
)

if TYPE_CHECKING:
    from coord.store.tables.state import State

FLUSH_CHANGES: Final = 98_304
"""A flush is due after this many applied entries or changed records. This limits how much of the
log a restart has to replay."""
HIDDEN_MAX: Final = 4_096
"""A flush is due when the ``committed`` layer of a table in ``_SCANNED`` has deleted this many
records of the layers below. Until the deletions are flushed, scans may have to skip the records."""
_SCANNED: Final = ("nodes", "reap")
"""Tables whose deletions are flushed early, because the same ranges are scanned repeatedly."""
PAGE_BYTES: Final = 4 * KIB
EARLY_FLUSH_BYTES: Final = 2 * MIB
"""A flush is due when the buffered bytes reach this size plus PAGE_BYTES for each change. That
happens only with large records. Large records do not share pages, so buffering more of them would
save no page writes and only lengthen the engine's commit."""
THREAD_BYTES: Final = 12 * MIB
"""A flush that is estimated to write at least this much runs on a thread."""
DENSE_THREAD_BYTES: Final = 1 * MIB
"""A dense flush (``is_dense``) runs on a thread if it holds at least this much. Such a
flush spends its time in the kernel, which can take 15 ms per MiB to find new pages. The thread does
not hold the GIL during that time, so it rarely delays the event loop."""
WAITING_CHANGES_MAX: Final = 1_536
"""A large flush may wait for earlier flushes to reach the disk, but only until this many new
changes are buffered. A longer wait could let the buffer fill before the flush ends, and the server
would have to stop applying entries."""
RECORD_BYTES: Final = 128
"""Memory that a buffered record takes besides its key and its bytes."""

STEP_RECORDS: Final = 384
"""A step of a commit or flush ends after about this many records."""
STEP_BYTES: Final = 1 * MIB
"""A step also ends after about this many bytes of records."""
MERGED_RECORDS: Final = 2_048
"""The most records that a commit adds to a table's ``committed`` layer in one step. A larger commit
adds its records to a copy of the layer, in several steps. The copy then replaces the layer, so that
readers never see half a commit."""
LARGE_RECORD_BYTES: Final = 128 * KIB
"""A commit caches the checksum and length of a record of at least this size, including its key."""

_CRC: Final = Struct(">I")
_crc_of: Final = _CRC.unpack_from
_pack_crc: Final = _CRC.pack


class Part:
    """A portion of one commit's changes to one table, with their checksums computed."""

    __slots__ = ("added", "created", "deleted", "digest", "large", "records", "removed", "table")

    def __init__(self, table: BehindTable) -> None:
        self.table = table
        self.records: Layer = {}
        self.created: list[bytes] = []
        self.deleted: list[bytes] = []
        self.large: dict[bytes, tuple[int, int]] = {}
        self.digest = self.added = self.removed = 0
        """``digest`` is the change to the state digest (unused for tables in SEALED_BY_WRITER).
        ``added`` counts the bytes written, and ``removed`` the bytes replaced or deleted."""


class BehindTable:
    """One table of the engine, with its in-memory layers. Do not keep a reference to ``committed``
    or ``flushing``, because a commit or flush can replace those objects."""

    __slots__ = (
        "base",
        "committed",
        "flushing",
        "found",
        "fresh",
        "is_lazy",
        "large",
        "late",
        "merged",
        "name",
        "written",
    )

    def __init__(self, name: str, base: Table) -> None:
        self.name = name
        self.base = base
        self.is_lazy = name not in SEALED_BY_WRITER
        self.fresh: Layer = {}
        self.written = SortedLayer(self.fresh)
        """A sorted view of ``fresh``, for scans."""
        self.found: dict[bytes, tuple[int, int]] = {}
        """The (checksum, length) of each record that ``Records.load`` has read from the engine in
        the open transaction, or (0, 0) for a missing record. The length includes the key. The
        commit can thus update the digest without a second read."""
        self.committed = Overlay()
        self.flushing = Overlay()
        """Invariant: this layer is replaced, never changed, so threads and views can share it."""
        self.merged: Overlay | None = None
        """The value of ``committed`` after the next commit, if ``merge_ahead`` has prepared it."""
        self.large: dict[bytes, tuple[int, int]] = {}
        """Caches the checksum (meaningless for SEALED_BY_WRITER tables) and length of large records
        as they are committed. Replacing or deleting a record needs them to update the digest and
        total size. Getting them from the engine would read the whole record from disk."""
        self.late: Callable[[], tuple[bytes, bytes] | None] | None = None
        """A callback that builds an already committed record on demand. It returns (key, record),
        or None if there is nothing new. The journal uses it to delay joining the pieces of its
        incomplete block until the table is read, changed or flushed."""

    def is_flushed(self, key: bytes) -> bool:
        return not (
            key in self.fresh or key in self.committed.records or key in self.flushing.records
        )

    def restore(self, records: Layer) -> None:
        """Roll ``fresh`` back to ``records``, an earlier copy of it."""
        self.fresh.clear()
        self.fresh.update(records)
        self.written.forget()

    def seal(self, keys: list[bytes], engine_get: Any) -> tuple[Part, int]:
        """Checksum the ``fresh`` records of ``keys``, and compute their effect on the digest. Stops
        after STEP_BYTES, and returns the changes and the number of keys processed."""
        part, fresh, large, found = Part(self), self.fresh, self.large, self.found
        committed, flushing, records = self.committed.records, self.flushing.records, part.records
        done = added = removed = sums = squares = 0
        for key in keys:
            done += 1
            record = fresh[key]
            if large and key in large:
                old_crc, length = large.pop(key)
            elif key in found:
                old_crc, length = found[key]
            else:
                layer = committed if key in committed else flushing
                old: bytes | None = layer[key] if key in layer else engine_get(key, None, self.base)
                old_crc = length = 0
                if old is not None:
                    old_crc, length = _crc_of(old)[0], len(old) + len(key)
            crc = 0
            if length:
                removed += length
            elif record is None:
                continue
            else:
                part.created.append(key)
            if record is None:
                part.deleted.append(key)
            else:
                length = len(record) + len(key)
                if self.is_lazy:
                    is_small = length < COPIED_BYTES_MAX
                    body = record[CRC_BYTES:] if is_small else memoryview(record)[CRC_BYTES:]
                    crc = crc32(body, crc32(key))
                    fresh[key] = record = _pack_crc(crc) + body
                added += length
                if length >= LARGE_RECORD_BYTES:
                    part.large[key] = crc, length
            records[key] = record
            sums += crc - old_crc
            squares += (crc - old_crc) * (crc + old_crc)
            if added + removed >= STEP_BYTES:
                break
        # Each record adds crc² + FACTOR · crc to the state digest (see ``digest.mix64``).
        # The loop totals crc² in ``squares`` and crc in ``sums``, subtracting the old records'
        # values. The slow multiplication by FACTOR is then done once instead of once per record.
        part.digest, part.added, part.removed = squares + FACTOR * sums, added, removed
        return part, done

    def merge_ahead(self, parts: list[Part], below: Scan) -> Steps[None]:
        """Set ``merged`` to a copy of ``committed``, and add ``parts`` to the copy in steps. A
        flush that begins before the commit may discard ``merged``."""
        yield
        merged = self.merged = self.committed.copy()
        for part in parts:
            if part.table is self:
                yield
                merged.add(part.records, part.created, part.deleted)
        if len(merged.hidden) > MERGED_RECORDS:
            yield from merged.find_gaps(below)

    def sealed(self, key: bytes, record: bytes) -> bytes:
        """Return ``record``, which comes from ``fresh``, with its real checksum filled in."""
        return resealed(key, record) if self.is_lazy else record


class _Flush(NamedTuple):
    """The applied index and the size of the changes that one flush writes."""

    applied: int
    size: int
    """Bytes of the keys and records."""
    written: int
    """An estimate of the bytes that the engine will write."""
    is_dense: bool
    """Whether ``size`` averages at least PAGE_BYTES per change."""


class WriteBehind:
    """An ``Environment`` that buffers commits for an engine. It must be the engine's only
    writer."""

    def __init__(self, engine: Environment) -> None:
        self.name = engine.name
        self.failures = engine.failures
        self.damage = engine.damage
        self.commit_checksum: int | None = None
        self.buffer_bytes = WRITE_BUFFER_BYTES
        """The limit on the memory of unflushed changes. A commit is never split, so it can exceed
        the limit. Even then, more commits are accepted once a flush has begun."""
        self.head: State | None = None
        """The state machine's state as of the newest commit, or None before it is loaded."""
        self.totals = Totals(0, 0)
        """The state digest and the size of the records it covers, after the last commit. The state
        machine sets these totals at startup. ``commit`` does not count the tables in
        SEALED_BY_WRITER, so the state machine adds the journal's records itself."""
        self.before_flush: Callable[[], None] = _nothing
        """Called when a flush begins, so that the state machine can add its state record."""
        self.flushes = 0
        self.flushed_index = 0
        """The applied index in the engine."""
        self._engine = engine
        self._tables: dict[str, BehindTable] = {}
        self._parts: list[Part] | None = None
        """The open transaction's changes, once ``prepare_commit`` has sealed them."""
        self._changes = 0
        """The number of commits since the last flush began, plus the number of records that each of
        them changed. A record that two commits change counts twice."""
        self._records = self._bytes = 0
        """Number and size of the records in ``committed``."""
        self._txn = engine.read()
        self.engine_get: Any = self._txn.get
        self._is_closed = False
        self._flush: _Flush | None = None
        """Set from the start of a flush until it has succeeded."""
        self._steps: Steps[None] | None = None
        """The generator that performs the flush, or None if no attempt is in progress."""
        self._is_due = False
        self._is_requested = False
        self._has_failed = False
        self._is_urgent = False
        """Whether the blocking ``flush`` method is running. A flush then does not wait for earlier
        flushes to reach the disk. If the flush runs on a thread, ``flush_step`` blocks until the
        thread ends."""
        self.is_waiting = False
        """Whether the flush is waiting for its thread to end, or for earlier flushes to reach the
        disk before it starts the thread."""
        self.pins: set[PinnedView] = set()

    # --- Environment ----------------------------------------------------------------------------

    def table(self, name: str) -> Table:
        """The handle of a table, which is created if missing. Raises StorageError."""
        found = self._tables.get(name)
        if found is None:
            found = self._tables[name] = BehindTable(name, self._engine.table(name))
            self._renew()
        return cast("Table", found)

    def read(self) -> LiveView:
        return LiveView(self)

    def write(self) -> BehindWriter:
        """Begin a write transaction. Views do not see its changes until it commits."""
        return BehindWriter(self)

    def pinned(self) -> PinnedView:
        """Return a view that later commits do not change, without flushing. Close the view soon,
        because the engine cannot reuse freed pages while it is open."""
        for table in self._tables.values():
            self.complete(table)
        layers = {it.name: (it.flushing, it.committed.copy()) for it in self._tables.values()}
        return PinnedView(self, self._engine.read(), layers)

    def refresh(self, txn: Any) -> LiveView:
        """Return a view of the latest commit. A pinned view is closed and replaced by a new one. A
        live view is always current, so it is returned unchanged."""
        view: LiveView = txn
        if isinstance(view, PinnedView):
            view.close()
            return self.pinned()
        return view

    def sync(self) -> None:
        """Make the flushed changes durable. Raises StorageError."""
        assert not self.has_pending, "flush first"
        self._engine.sync()

    def used_bytes(self) -> int:
        """The bytes in use in the engine, which excludes unflushed changes."""
        return self._engine.used_bytes()

    def close(self) -> None:
        """Close without flushing, since the log can replay unflushed changes. Idempotent."""
        if not self._is_closed:
            self._is_closed = True
            self.abort_flush()
            for view in list(self.pins):
                view.close()
            self._txn.close()
            self._engine.close()
            # These callbacks refer to the state machine, which refers to this object. Break the
            # cycle, so that the state machine is freed without waiting for the garbage collector.
            self.before_flush = _nothing
            for table in self._tables.values():
                table.late = None

    # --- flushing ---------------------------------------------------------------------------------

    @property
    def has_pending(self) -> bool:
        return self._changes > 0 or self._flush is not None

    @property
    def unflushed_bytes(self) -> int:
        """Bytes of committed records that have not reached the file."""
        return self._bytes + (0 if self._flush is None else self._flush.size)

    @property
    def is_flushing(self) -> bool:
        return self._steps is not None

    def is_flush_due(self) -> bool:
        """Whether the next commit must wait for a flush to begin. After a failed flush, this stays
        true until a flush succeeds."""
        return self._is_due or self._has_failed

    def has_flush_work(self) -> bool:
        return self._steps is not None or self._is_due or self._has_failed

    def request_flush(self) -> None:
        self._is_requested = self._is_due = True

    def _has_enough(self) -> bool:
        """Whether a flush was requested or a threshold for flushing is reached. A quarter of the
        buffer is reserved for the commits that arrive during a flush."""
        if self._is_requested:
            return True
        quarters = 3 if self._flush is None else 1
        if self._bytes + RECORD_BYTES * self._records >= self.buffer_bytes // 4 * quarters:
            return True
        if self._bytes >= EARLY_FLUSH_BYTES + PAGE_BYTES * self._changes:
            return True
        since = self.flushed_index if self._flush is None else self._flush.applied
        if self._changes >= FLUSH_CHANGES or self._applied() - since >= FLUSH_CHANGES:
            return True
        for name in _SCANNED:
            if name in self._tables and len(self._tables[name].committed.hidden) >= HIDDEN_MAX:
                return True
        return self._page_bytes() >= self.buffer_bytes

    def _page_bytes(self) -> int:
        """Estimate how many bytes of pages a flush will rewrite in the znode table. The engine
        holds those pages in memory until its commit. The estimate assumes that pages are at least
        half full."""
        if self.head is None:
            return 0
        changed = len(self._tables["nodes"].committed.records)
        return min(PAGE_BYTES * changed, 2 * (self.head.size - self.head.history_size))

    def _applied(self) -> int:
        return 0 if self.head is None else self.head.applied

    def begin_flush(self) -> None:
        """Begin to flush the changes committed so far, or retry a flush that did not complete."""
        assert self._steps is None, "one flush at a time"
        if self._flush is None:
            self.before_flush()
            for table in self._tables.values():
                self.complete(table)
            size = self._bytes
            written = size + RECORD_BYTES * self._records + self._page_bytes()
            self._flush = _Flush(self._applied(), size, written, size >= PAGE_BYTES * self._changes)
            for table in self._tables.values():
                if table.committed.records:
                    table.flushing, table.committed, table.merged = table.committed, Overlay(), None
            self._changes = self._records = self._bytes = 0
            self._is_requested = self._is_due = False
        self._steps = self._flush_steps(self._flush)

    def flush_step(self) -> None:
        """Take one step of the current flush.

        Raises StorageError or CorruptionError. The attempt is then aborted, and its changes stay in
        memory for a retry.
        """
        assert self._steps is not None, "a flush has begun"
        try:
            next(self._steps)
        except StopIteration:
            self._steps, self._has_failed = None, False
        except BaseException as error:
            self.abort_flush()
            self._has_failed = True
            if isinstance(error, self.damage):
                raise CorruptionError(f"{self.name}: {error}") from error
            if isinstance(error, self.failures):
                raise StorageError(f"{self.name}: cannot be written: {error}") from error
            raise

    def abort_flush(self) -> None:
        """Stop the current flush, if there is one. Its changes stay in memory for the next
        attempt."""
        if self._steps is not None:
            self._steps.close()
            self._steps = None

    def flush(self) -> None:
        """Write all committed changes, blocking until done. Raises as ``flush_step`` does."""
        self._finish_flush()
        while self.has_pending:
            self.begin_flush()
            self._finish_flush()

    def _finish_flush(self) -> None:
        self._is_urgent = True
        try:
            while self._steps is not None:
                self.flush_step()
        finally:
            self._is_urgent = False

    def _flush_steps(self, flush: _Flush) -> Steps[None]:
        steps = self._write([(it.base, it.flushing.records) for it in self._tables.values()])
        if hasattr(self._engine, "in_thread"):
            is_large = flush.written >= THREAD_BYTES
            if (is_large or flush.is_dense) and hasattr(self._engine, "expect_commit"):
                self._engine.expect_commit(flush.written)
            if is_large or (flush.is_dense and flush.size >= DENSE_THREAD_BYTES):
                steps = self._on_thread(steps, after_writeback=is_large)
        yield from steps
        self._renew()
        for table in self._tables.values():
            table.flushing = Overlay()
        self._flush, self.flushed_index = None, flush.applied
        self._is_due = self._has_enough()
        self.flushes += 1

    def _on_thread(self, steps: Steps[None], *, after_writeback: bool) -> Steps[None]:
        engine: Any = self._engine
        self.is_waiting = True
        try:
            # Wait for earlier flushes to reach the disk. Otherwise dirty pages pile up until Linux
            # writes them all at once, which delays the Raft log's writes.
            while after_writeback and not self._is_urgent and engine.is_writing_back():
                if self._changes >= WAITING_CHANGES_MAX:
                    break
                yield
            yield from engine.in_thread(partial(to_end, steps), lambda: self._is_urgent)
        finally:
            self.is_waiting = False

    def _write(self, layers: list[tuple[Table, Layer]]) -> Steps[None]:
        with self._engine.write() as txn:
            for base, records in layers:
                changes, left = iter(records.items()), len(records)
                while left:
                    left -= _write_some(txn, base, changes)
                    yield
            txn.commit()

    def flushed_engine(self) -> Environment:
        """Flush all commits and return the engine. Raises as ``flush`` does."""
        self.flush()
        return self._engine

    def _renew(self) -> None:
        self._txn = self._engine.refresh(self._txn)
        self.engine_get = self._txn.get

    # --- for views and the writer ---------------------------------------------------------------

    def get(self, key: bytes, _default: None, db: Table, /) -> bytes | None:
        """Return the committed record with its checksum, or None."""
        table = cast("BehindTable", db)
        if table.late is not None:
            self.complete(table)
        if key in table.committed.records:
            return table.committed.records[key]
        if key in table.flushing.records:
            return table.flushing.records[key]
        record: bytes | None = self.engine_get(key, None, table.base)
        return record

    def complete(self, table: BehindTable) -> None:
        found = None if table.late is None else table.late()
        if found is not None:
            self.amend(cast("Table", table), found[0], found[1])

    def amend(self, db: Table, key: bytes, record: bytes) -> None:
        """Add a record, which must have its checksum, to the last commit."""
        table = cast("BehindTable", db)
        created = [key] if self.get(key, None, db) is None else []
        self._count(table, -1)
        table.committed.add({key: record}, created, [])
        self._count(table, 1)

    def _count(self, table: BehindTable, sign: int) -> None:
        self._records += sign * len(table.committed.records)
        self._bytes += sign * table.committed.size

    @property
    def engine(self) -> Environment:
        """The engine, without the unflushed changes."""
        return self._engine

    @property
    def engine_txn(self) -> ReadTxn:
        """A read transaction on the engine as of the last flush."""
        return self._txn

    def prepare_commit(self) -> Steps[None]:
        """Do most of a commit's work, in steps if it is large. The transaction must not write
        afterwards."""
        parts: list[Part] = []
        changed = [table for table in self._tables.values() if table.fresh]
        records = size = 0
        for table in changed:
            # First add the record that the ``table.late`` callback supplies. Otherwise ``seal``
            # could find no old record under that key, and a read between two steps could then add
            # one, which would make the result of ``seal`` wrong.
            self.complete(table)
            keys, at = list(table.fresh), 0
            while at < len(keys):
                if records >= STEP_RECORDS or size >= STEP_BYTES:
                    records = size = 0
                    yield
                part, done = table.seal(keys[at : at + STEP_RECORDS], self.engine_get)
                parts.append(part)
                at, records, size = at + done, records + done, size + part.added + part.removed
        while left := [it for it in changed if len(it.fresh) > MERGED_RECORDS and not it.merged]:
            yield from left[0].merge_ahead(parts, partial(self._scan_below, left[0]))
        self._parts = parts

    def _scan_below(self, table: BehindTable, start: bytes, stop: bytes | None) -> Rows:
        return _scan(self._txn, table.base, (table.flushing,), start, stop)

    def commit(self) -> None:
        """Move the write transaction's changes from ``fresh`` to ``committed``."""
        if self._parts is None:
            to_end(self.prepare_commit())
        self._changes += 1
        for part in self._parts or ():
            table = part.table
            self._changes += len(part.records)
            self._count(table, -1)
            if table.merged is None:
                table.committed.add(part.records, part.created, part.deleted)
            else:
                table.committed = table.merged
            self._count(table, 1)
            if part.large:
                table.large.update(part.large)
            if table.is_lazy:
                self.totals.digest += part.digest
                self.totals.size += part.added - part.removed
        self.abort()
        self._is_due = self._has_enough()

    def abort(self) -> None:
        """Discard the write transaction's changes and cached reads."""
        self._parts = None
        for table in self._tables.values():
            if table.fresh or table.found:
                table.merged = None
                table.found.clear()
                table.fresh.clear()
                table.written.forget()


def _nothing() -> None:
    """The ``before_flush`` callback while no state machine is attached."""


def _write_some(txn: WriteTxn, base: Table, changes: Iterator[tuple[bytes, bytes | None]]) -> int:
    put, delete = txn.put, txn.delete
    done = moved = 0
    for key, record in islice(changes, STEP_RECORDS):
        if record is None:
            delete(key, db=base)
        else:
            put(key, record, db=base)
            moved += len(record)
        done += 1
        if moved >= STEP_BYTES:
            break
    return done


def _scan(
    txn: ReadTxn,
    base: Table,
    layers: tuple[Overlay, ...],
    start: bytes,
    stop: bytes | None,
    *,
    descending: bool = False,
) -> Rows:
    scan: Scan = partial(txn.scan_back if descending else txn.scan, base)
    for layer in layers:
        if layer.records:
            scan = partial(layer.scan_back if descending else layer.scan, scan)
    return scan(start, stop)


class LiveView:
    """A read view of the latest commit. Subclasses show other states."""

    __slots__ = ("env",)

    def __init__(self, env: WriteBehind) -> None:
        self.env = env

    def get(self, key: bytes, default: None, db: Table, /) -> bytes | None:
        return self.env.get(key, default, db)

    def base(self) -> ReadTxn:
        return self.env.engine_txn

    def layers(self, table: BehindTable) -> tuple[Overlay, ...]:
        """The in-memory layers of committed changes that this view reads, oldest first."""
        self.env.complete(table)
        return (table.flushing, table.committed)

    def scan(self, db: Table, start: bytes, stop: bytes | None = None) -> Rows:
        return self._rows(cast("BehindTable", db), start, stop, descending=False)

    def scan_back(self, db: Table, start: bytes, stop: bytes | None = None) -> Rows:
        return self._rows(cast("BehindTable", db), start, stop, descending=True)

    def _rows(
        self, table: BehindTable, start: bytes, stop: bytes | None, *, descending: bool
    ) -> Rows:
        layers = self.layers(table)
        return _scan(self.base(), table.base, layers, start, stop, descending=descending)

    def scan_keys(self, db: Table, start: bytes, stop: bytes | None = None) -> Iterator[bytes]:
        return (key for key, _ in self.scan(db, start, stop))

    def count(self, db: Table) -> int:
        """Count the table's records. This scans the table if it has unflushed changes."""
        table = cast("BehindTable", db)
        if table.fresh or any(layer.records for layer in self.layers(table)):
            return sum(1 for _ in self.scan(db, b""))
        return self.base().count(table.base)

    def close(self) -> None:
        """A live view holds no resources."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()


class PinnedView(LiveView):
    """A read view fixed at one commit, made of an engine transaction and a snapshot of the
    in-memory layers."""

    __slots__ = ("_layers", "_txn", "head")

    def __init__(
        self, env: WriteBehind, txn: ReadTxn, layers: dict[str, tuple[Overlay, Overlay]]
    ) -> None:
        super().__init__(env)
        self.head = env.head
        self._txn = txn
        self._layers = layers
        env.pins.add(self)

    def base(self) -> ReadTxn:
        return self._txn

    def layers(self, table: BehindTable) -> tuple[Overlay, ...]:
        return self._layers[table.name]

    def get(self, key: bytes, default: None, db: Table, /) -> bytes | None:
        table = cast("BehindTable", db)
        flushing, committed = self._layers[table.name]
        if key in committed.records:
            return committed.records[key]
        if key in flushing.records:
            return flushing.records[key]
        return self._txn.get(key, default, table.base)

    def close(self) -> None:
        """Release the engine's transaction. Idempotent."""
        if self in self.env.pins:
            self.env.pins.remove(self)
            self._txn.close()


class BehindWriter(LiveView):
    """The single write transaction. Its changes are kept in each table's ``fresh`` layer."""

    __slots__ = ()

    def _rows(
        self, table: BehindTable, start: bytes, stop: bytes | None, *, descending: bool
    ) -> Rows:
        rows = super()._rows(table, start, stop, descending=descending)
        keys = table.written.within(start, stop)
        if not keys:
            return rows
        changed = [(key, table.fresh[key]) for key in (keys[::-1] if descending else keys)]
        return merged(rows, changed, descending=descending, finish=table.sealed)

    def get(self, key: bytes, default: None, db: Table, /) -> bytes | None:
        """Return the record, with its checksum, as this transaction sees it."""
        table = cast("BehindTable", db)
        if key in table.fresh:
            record = table.fresh[key]
            return None if record is None else table.sealed(key, record)
        return self.env.get(key, default, db)

    def put(self, key: bytes, value: bytes, *, db: Table) -> object:
        """Store ``value``, which must start with a placeholder checksum, or with the real checksum
        in the tables of SEALED_BY_WRITER."""
        cast("BehindTable", db).fresh[key] = value
        return True

    def delete(self, key: bytes, *, db: Table) -> bool:
        existed = self.get(key, None, db) is not None
        self.discard(key, db=db)
        return existed

    def discard(self, key: bytes, *, db: Table) -> None:
        cast("BehindTable", db).fresh[key] = None

    def commit(self) -> None:
        """Make the changes visible. They survive a process exit only after a flush."""
        self.env.commit()

    def abort(self) -> None:
        self.env.abort()

    def close(self) -> None:
        self.env.abort()
