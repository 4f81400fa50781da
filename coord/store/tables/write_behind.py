"""Buffers the tree's commits in memory and flushes them to the engine together (``fold``).

The file may lag because the log can replay the missing entries after a crash. One engine
transaction thus covers thousands of entries, and a record that changes often is checksummed and
written once. A flush includes the applied index, so the file always holds the state after some
entry. A failed flush changes nothing and may be retried.

A flush writes the changes committed when it began. It works in steps, and a new commit waits for at
most one step.

A table's layers, newest first, are ``fresh`` (the open write transaction), ``dirty`` (committed but
not flushed) and the engine, with recently flushed records cached in ``clean``. Most records have a
placeholder checksum until they are flushed. ``get`` and ``scan`` return real checksums; hot paths
read the layers directly.

The buffer is not thread-safe, and its views always show the latest commit. ``pinned`` returns a
stable view. For access from another thread, use the engine that ``folded`` returns.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import partial
from itertools import islice
from operator import countOf
from struct import Struct
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, cast
from zlib import crc32

from coord.model.errors import CorruptionError, StorageError
from coord.model.limits import KIB, MIB
from coord.model.sorting import sorted_in_steps
from coord.model.steps import Steps, to_end
from coord.store.engine.gaps import find_gaps, scan_ranges, split_gaps
from coord.store.engine.kv import Environment, ReadTxn, Table, WriteTxn
from coord.store.engine.layers import Layer, SortedLayer, merged
from coord.store.engine.scatter import rewritten_bytes
from coord.store.tables.digest import FACTOR
from coord.store.tables.schema import (
    COPIED_BYTES_MAX,
    CRC_BYTES,
    REMEMBERED,
    SEALED_BY_WRITER,
    resealed,
)

if TYPE_CHECKING:
    from coord.store.tables.state import State

FOLD_CHANGES: Final = 12_288
"""Changed records, counted anew by each commit, that make a fold due. Fewer would write more: a
fold rewrites every page it touches, and a thousand random records touch most pages of a small tree.
More would take memory."""
FOLD_BYTES: Final = 8 * MIB
"""The same for their bytes, which the engine's commit writes in one step.
As much again may gather while a fold is under way."""
EARLY_FOLD_BYTES: Final = 2 * MIB
"""A fold is also due at this size plus a KiB per changed record. Large values share no pages, so
gathering them would only lengthen the commit."""
THREAD_BYTES: Final = 12 * MIB
"""A fold that writes more is written by a thread if the engine can."""
DENSE_THREAD_BYTES: Final = 1 * MIB
"""The same for a fold of large values. It spends its time in the kernel, which can take 15 ms per
MiB to find new pages, and hardly needs the interpreter's lock."""
WAITING_CHANGES_MAX: Final = FOLD_CHANGES // 8
"""A flush stops waiting for writeback after so many new changes. It must end before the next one is
due, or apply would stop."""
RECORD_BYTES: Final = 128
"""What a changed record adds to that size: its key and the engine's overhead."""
_BY_PATH: Final = frozenset({"nodes", "gone", "ephemerals"})
"""The tables in which clients decide where the changed records lie."""

CLEAN_RECORDS_MAX: Final = 16_384
"""Folded records that a table remembers; past it all are forgotten."""
CLEAN_BYTES_MAX: Final = 16 * MIB
STEP_RECORDS: Final = 128
"""Records written in one step of a fold, in half a millisecond."""
SETTLED_RECORDS: Final = 2_048
"""Written records that one step removes from ``dirty``."""
STEP_BYTES: Final = 1 * MIB
"""A step also ends once it has written or replaced this many bytes."""
DENSE_BYTES: Final = 4 * KIB
"""With this much per changed record, a fold writes mostly pages that will not be changed again."""
LARGE_RECORD_BYTES: Final = 128 * KIB
"""From this size, a record's checksum and length are kept in memory (``BehindTable.large``)."""

Changed = list[tuple[bytes, bytes | None]]
Large = dict[bytes, tuple[int, int]]
"""Checksum and length of records, by key."""
Finish = Callable[[WriteTxn, int, int], Callable[[], None]]
"""Called at the end of a fold with what it adds to digest and size of the replicated records;
returns what to do once the fold is committed."""
Frozen = list[tuple["BehindTable", list[bytes], list[bytes | None]]]
"""What a fold writes: keys and their records. Pairing them all at once would take too long."""

_CRC: Final = Struct(">I")
_crc_of: Final = _CRC.unpack_from
_pack_crc: Final = _CRC.pack


class BehindTable:
    """Handle of one table. A commit can replace the objects ``dirty`` and ``committed``."""

    __slots__ = (
        "base",
        "clean",
        "clean_bytes",
        "committed",
        "dirty",
        "fresh",
        "is_lazy",
        "is_remembered",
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
        self.is_remembered = name in REMEMBERED
        self.dirty: Layer = {}
        self.fresh: Layer = {}
        self.committed, self.written = SortedLayer(self.dirty), SortedLayer(self.fresh)
        """The same two, for scans."""
        self.merged: tuple[SortedLayer, int] | None = None
        """From ``merge_ahead``: the next ``committed``, and the bytes of ``fresh``."""
        self.clean: dict[bytes, bytes] = {}
        """Invariant: unless ``dirty`` hides it, a record is the engine's, but for the checksum."""
        self.clean_bytes = 0
        """Of the records in ``clean``."""
        self.large: Large = {}
        """Large records that this process has written to the engine. Replacing or deleting one
        needs its checksum, and the engine would read all of it, a page at a time, from disk."""
        self.late: Callable[[], tuple[bytes, bytes] | None] | None = None
        """Gives a committed record that its owner puts together only when somebody reads the table
        or folds it, or None if there is nothing new."""

    def complete(self) -> None:
        """Called before ``dirty`` is read of a table that has ``late`` records."""
        found = None if self.late is None else self.late()
        if found is not None:
            self.dirty[found[0]] = found[1]

    def is_flushed(self, key: bytes) -> bool:
        """Whether only the engine holds the record."""
        return key not in self.fresh and key not in self.dirty

    def restore(self, records: Layer) -> None:
        """Put ``fresh`` back to an earlier copy."""
        self.fresh.clear()
        self.fresh.update(records)
        self.written.forget()

    def merge_ahead(self, engine: Callable[[], ReadTxn]) -> Steps[None]:
        """Prepare ``dirty`` as it will be after the commit. ``fresh`` must not change any more.
        A record that is settled meanwhile only becomes dirty again."""
        merged: Layer = {}
        size = 0
        for layer in (self.dirty.copy(), self.fresh):
            records, size = iter(layer.items()), 0
            while some := dict(islice(records, SETTLED_RECORDS)):
                merged.update(some)
                size += sum(map(len, filter(None, some.values())))
                yield
        committed = SortedLayer(merged)
        if _deletes_many(merged):
            committed = SortedLayer((yield from _in_key_order(merged)))
            committed.gaps = yield from find_gaps(engine, self.base, committed)
        self.merged = (committed, size)

    def settle(self, folded: Changed) -> None:
        """These records are in the engine now; what has changed since stays dirty."""
        clean, dirty = self.clean, self.dirty
        for key, record in folded:
            if dirty[key] is record:
                del dirty[key]
        self.committed.forget()
        if self.is_remembered:
            for key, record in folded:
                self.clean_bytes -= len(clean.pop(key, b""))
                if record is not None:
                    clean[key] = record
                    self.clean_bytes += len(record)
            if len(clean) > CLEAN_RECORDS_MAX or self.clean_bytes > CLEAN_BYTES_MAX:
                clean.clear()
                self.clean_bytes = 0

    def shown(self, key: bytes, record: bytes | None) -> bytes | None:
        """A record of a layer as readers get it: sealed."""
        return None if record is None else self.sealed(key, record)

    def sealed(self, key: bytes, record: bytes) -> bytes:
        """A record of a layer with its real checksum."""
        return resealed(key, record) if self.is_lazy else record

    def changed(self, start: bytes, stop: bytes | None, layers: tuple[SortedLayer, ...]) -> Layer:
        """The layers' unsealed records in a range. A later layer hides an earlier one."""
        self.complete()
        return {key: layer.records[key] for layer in layers for key in layer.within(start, stop)}


class WriteBehind:
    """An ``Environment`` in front of another, which only this object writes."""

    def __init__(self, engine: Environment) -> None:
        self.name = engine.name
        self.failures = engine.failures
        self.damage = engine.damage
        self.witness: int | None = None
        self.head: State | None = None
        """What the newest commit stands at; None before the first."""
        self.freeze: Callable[[], Finish] = lambda: _nothing
        """The state machine's part of a fold: called as one begins, and what it returns at its
        end."""
        self.folds = 0
        self._engine = engine
        self._tables: dict[str, BehindTable] = {}
        self._changes = 0
        self._bytes = 0
        self._txn = engine.read()
        self.engine_get: Any = self._txn.get
        self._is_closed = False
        self._steps: Steps[None] | None = None
        """The fold under way."""
        self._adopt: Callable[[], None] | None = None
        """Set once its transaction is committed."""
        self._frozen_changes = 0
        self._frozen_bytes = 0
        """What it writes, by the measures of ``is_fold_due``."""
        self._has_failed = False
        """The last fold has."""
        self._is_urgent = False
        """The caller is blocked until the fold ends."""
        self.is_waiting = False
        """The fold waits for a thread. Its steps return at once and do nothing meanwhile."""
        self.pins: set[PinnedView] = set()

    # --- Environment ----------------------------------------------------------------------------

    def table(self, name: str) -> Table:
        """Handle of a table, made if missing. Raises StorageError."""
        found = self._tables.get(name)
        if found is None:
            found = self._tables[name] = BehindTable(name, self._engine.table(name))
            self._renew()
        return cast("Table", found)

    def read(self) -> LiveView:
        """A live view of what was committed."""
        return LiveView(self)

    def write(self) -> BehindWriter:
        """Begin a write transaction; nothing of it is seen before its commit."""
        return BehindWriter(self)

    def pinned(self) -> PinnedView:
        """A view that later commits do not change. It does not flush. Close it soon, because the
        engine cannot reuse pages meanwhile."""
        for table in self._tables.values():
            table.complete()
        layers = {table.name: table.committed.copy() for table in self._tables.values()}
        return PinnedView(self, self._engine.read(), layers)

    def refresh(self, txn: Any) -> LiveView:
        """Move a pinned view to the latest commit. Other views are live."""
        view: LiveView = txn
        if isinstance(view, PinnedView):
            view.close()
            return self.pinned()
        return view

    def sync(self) -> None:
        """Make what was folded durable. Raises StorageError."""
        assert not self.has_pending, "fold first"
        self._engine.sync()

    def used_bytes(self) -> int:
        """Bytes of what was folded."""
        return self._engine.used_bytes()

    def close(self) -> None:
        """Close without folding: what is not folded is in the log. Idempotent."""
        if not self._is_closed:
            self._is_closed = True
            self.drop_fold()
            for view in list(self.pins):
                view.close()
            self._txn.close()
            self._engine.close()
            # These refer to the state machine. The cycles would keep it until a full collection.
            self.freeze = lambda: _nothing
            for table in self._tables.values():
                table.late = None

    # --- folding --------------------------------------------------------------------------------

    @property
    def has_pending(self) -> bool:
        """Something was committed and is not folded."""
        return self._changes > 0 or self._steps is not None

    @property
    def unflushed_bytes(self) -> int:
        """Bytes of committed records that have not reached the file."""
        return self._bytes + (self._frozen_bytes if self._steps is not None else 0)

    @property
    def is_folding(self) -> bool:
        """A fold is under way."""
        return self._steps is not None

    def is_fold_due(self) -> bool:
        """Enough has gathered, and nothing may be committed before a fold of it has begun; or the
        last fold has failed, and nothing before one has succeeded."""
        if self._bytes >= EARLY_FOLD_BYTES + KIB * self._changes:
            return True
        return self._changes >= FOLD_CHANGES or self._bytes >= FOLD_BYTES or self._has_failed

    def begin_fold(self) -> None:
        """Begin to write what was committed until now."""
        assert self._steps is None, "one fold at a time"
        for table in self._tables.values():
            table.complete()
        frozen = [(it, list(it.dirty), list(it.dirty.values())) for it in self._tables.values()]
        self._frozen_changes, self._changes = self._changes, 0
        self._frozen_bytes, self._bytes = self._bytes, 0
        self._steps = self._fold(frozen, self.freeze())

    def fold_step(self) -> None:
        """One step of the fold under way. After the last nothing of it is pending.

        Raises StorageError, CorruptionError: then nothing has changed, and none is under way.
        """
        assert self._steps is not None, "a fold has begun"
        try:
            next(self._steps)
        except StopIteration:
            self._steps, self._has_failed = None, False
        except BaseException as error:
            self.drop_fold()
            self._has_failed = True
            if isinstance(error, self.damage):
                raise CorruptionError(f"{self.name}: {error}") from error
            if isinstance(error, self.failures):
                raise StorageError(f"{self.name}: cannot be written: {error}") from error
            raise

    def drop_fold(self) -> None:
        """End the fold under way, if there is one, as if it had not begun."""
        if self._steps is not None:
            self._steps.close()
            self._steps = None
            self._changes += self._frozen_changes
            self._bytes += self._frozen_bytes

    def fold(self) -> None:
        """Write everything that was committed, at once. Raises as ``fold_step`` does."""
        self._end_fold()
        self.begin_fold()
        self._end_fold()

    def _end_fold(self) -> None:
        self._is_urgent = True
        try:
            while self._steps is not None:
                self.fold_step()
        finally:
            self._is_urgent = False

    def _fold(self, frozen: Frozen, finish: Finish) -> Steps[None]:
        if self._frozen_changes > 2 * FOLD_CHANGES:
            yield  # Listing so many records has taken a step by itself.
        steps = self._write(frozen, finish)
        is_dense = self._frozen_bytes >= DENSE_BYTES * self._frozen_changes
        if hasattr(self._engine, "in_thread"):
            size = self._commit_bytes(frozen)
            is_large = size >= THREAD_BYTES
            if (is_large or is_dense) and hasattr(self._engine, "expect_commit"):
                self._engine.expect_commit(size)
            if is_large or (is_dense and self._frozen_bytes >= DENSE_THREAD_BYTES):
                steps = self._on_thread(steps, after_writeback=is_large)
        try:
            yield from steps
        finally:
            # A thread completes its commit even if the fold is dropped.
            adopt, self._adopt = self._adopt, None
            if adopt is not None:
                self._renew()
                adopt()
        # Until a record is settled, ``dirty`` repeats the engine and hides what ``clean`` has.
        settled = self._frozen_changes  # A large commit has taken a step by itself.
        for table, keys, records in frozen:
            for at in range(0, len(keys), SETTLED_RECORDS):
                if settled >= SETTLED_RECORDS:
                    settled = 0
                    yield
                changed = _pairs(keys, records, at, SETTLED_RECORDS)
                table.settle(changed)
                settled += len(changed)
            if table.committed.gaps and not _deletes_many(table.dirty):
                table.committed.gaps = []
        self.folds += 1

    def _on_thread(self, steps: Steps[None], *, after_writeback: bool) -> Steps[None]:
        engine: Any = self._engine
        self.is_waiting = True
        try:
            # Otherwise dirty pages pile up until Linux writes them all, ahead of the log's commits.
            while after_writeback and not self._is_urgent and engine.is_writing_back():
                if self._changes >= WAITING_CHANGES_MAX:
                    break
                yield
            yield from engine.in_thread(partial(to_end, steps), lambda: self._is_urgent)
        finally:
            self.is_waiting = False

    def _commit_bytes(self, frozen: Frozen) -> int:
        """About what the engine will write. Its pages are half full, and scattered ones take a
        system call each, so those count three times."""
        size = self._frozen_bytes + RECORD_BYTES * self._frozen_changes
        for table, keys, _ in frozen:
            if table.name in _BY_PATH:
                size += 3 * rewritten_bytes(self._txn, table.base, keys)
        return size

    def _write(self, frozen: Frozen, finish: Finish) -> Steps[None]:
        digest = size = 0
        large: dict[BehindTable, Large] = {table: {} for table, _, _ in frozen}
        with self._engine.write() as txn:
            for table, keys, records in frozen:
                at = 0
                while at < len(keys):
                    changed = _pairs(keys, records, at, STEP_RECORDS)
                    if table.is_lazy:
                        terms = _fold_sealing(txn, table, changed, large[table])
                    else:
                        terms = _fold_as_is(txn, table.base, changed)
                    at += terms[0]
                    digest += terms[1]
                    size += terms[2]
                    yield
            adopt = finish(txn, digest, size)
            txn.commit()
        for table, written in large.items():
            table.large.update(written)
        self._adopt = adopt

    def folded(self) -> Environment:
        """The engine, holding everything that was committed. Raises as ``fold`` does."""
        if self.has_pending:
            self.fold()
        return self._engine

    def _renew(self) -> None:
        self._txn = self._engine.refresh(self._txn)
        self.engine_get = self._txn.get

    # --- for views and the writer ---------------------------------------------------------------

    def get(self, key: bytes, _default: None, db: Table, /) -> bytes | None:
        """The committed record, sealed."""
        table = cast("BehindTable", db)
        if table.late is not None:
            table.complete()
        if key in table.dirty:
            return table.shown(key, table.dirty[key])
        record: bytes | None = self.engine_get(key, None, table.base)
        return record

    @property
    def engine(self) -> Environment:
        """The engine, which lacks what is not flushed."""
        return self._engine

    @property
    def engine_txn(self) -> ReadTxn:
        """The engine as of the last fold."""
        return self._txn

    def prepare_commit(self) -> Steps[None]:
        """Do most of a large commit's work in steps. Only ``commit`` or ``abort`` may follow."""
        for table in self._tables.values():
            if len(table.fresh) > SETTLED_RECORDS and table.late is None:
                yield from table.merge_ahead(lambda: self._txn)

    def commit(self) -> None:
        """What the writer left in ``fresh`` is committed, and ``head`` with it."""
        self._changes += 1
        for table in self._tables.values():
            fresh = table.fresh
            if fresh:
                self._changes += len(fresh)
                if table.merged is None:
                    self._bytes += sum(map(len, filter(None, fresh.values())))
                    table.dirty.update(fresh)
                    if table.committed.gaps:
                        split_gaps(table.committed.gaps, fresh)
                else:
                    table.committed, size = table.merged
                    table.dirty, table.merged = table.committed.records, None
                    self._bytes += size
                fresh.clear()
                table.written.forget()

    def abort(self) -> None:
        """Drop what is in ``fresh``."""
        for table in self._tables.values():
            if table.fresh:
                table.merged = None
                table.fresh.clear()
                table.written.forget()


def _in_key_order(layer: Layer) -> Generator[None, None, Layer]:
    """Scans sort the layer's keys again after each step of settling, which is then quick."""
    keys = yield from sorted_in_steps(list(layer))
    ordered: Layer = {}
    for at in range(0, len(keys), SETTLED_RECORDS):
        yield
        ordered.update({key: layer.pop(key) for key in keys[at : at + SETTLED_RECORDS]})
    return ordered


def _deletes_many(layer: Layer) -> bool:
    return countOf(layer.values(), None) > SETTLED_RECORDS


def _pairs(keys: list[bytes], records: list[bytes | None], at: int, count: int) -> Changed:
    return list(zip(keys[at : at + count], records[at : at + count], strict=True))


def _nothing(_txn: WriteTxn, _digest: int, _size: int) -> Callable[[], None]:
    """Before there is a state machine."""
    return lambda: None


def _fold_as_is(txn: WriteTxn, base: Table, changed: Changed) -> tuple[int, int, int]:
    put, delete = txn.put, txn.delete
    done = moved = 0
    for key, record in changed:
        if record is None:
            delete(key, db=base)
        else:
            put(key, record, db=base)
            moved += len(record)
        done += 1
        if moved >= STEP_BYTES:
            break
    return done, 0, 0


def _fold_sealing(
    txn: WriteTxn, table: BehindTable, changed: Changed, written: Large
) -> tuple[int, int, int]:
    """Seal and write up to STEP_BYTES. Returns the number of records done, and what they add to
    the digest (any integer, mod 2⁶⁴) and to the size. Large records are noted in ``written``."""
    base, large = table.base, table.large
    put, delete, get = txn.put, txn.delete, txn.get
    done = digest = removed = added = 0
    for key, record in changed:
        if key in large:
            crc, length = large.pop(key)
        else:
            old = get(key, None, base)
            crc, length = (0, 0) if old is None else (_crc_of(old)[0], len(old))
        if length:
            digest -= (crc + FACTOR) * crc
            removed += length + len(key)
            if record is None:
                delete(key, db=base)
        if record is not None:
            is_small = len(record) < COPIED_BYTES_MAX
            body = record[CRC_BYTES:] if is_small else memoryview(record)[CRC_BYTES:]
            crc = crc32(body, crc32(key))
            head, is_large = _pack_crc(crc), len(record) >= LARGE_RECORD_BYTES
            put(key, head + body, db=base)
            digest += (crc + FACTOR) * crc
            added += len(record) + len(key)
            if is_large:
                written[key] = crc, len(record)
        done += 1
        if added + removed >= STEP_BYTES:
            break
    return done, digest, added - removed


class LiveView:
    """Reads what was committed last."""

    __slots__ = ("env",)

    def __init__(self, env: WriteBehind) -> None:
        self.env = env

    def get(self, key: bytes, default: None, db: Table, /) -> bytes | None:
        """The committed record, sealed."""
        return self.env.get(key, default, db)

    def base(self) -> ReadTxn:
        """The engine under the layers."""
        return self.env.engine_txn

    def layers(self, table: BehindTable) -> tuple[SortedLayer, ...]:
        """What lies over the engine here, oldest first."""
        return (table.committed,)

    def scan(
        self, db: Table, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Records with start <= key < stop, ascending."""
        table = cast("BehindTable", db)
        layers = self.layers(table)
        if layers[0].gaps:
            ranges = layers[0].around_gaps(start, stop)
            base = scan_ranges(self.base(), table.base, ranges)
            changed = {
                key: layers[0].records[key] for it in ranges for key in layers[0].within(*it)
            }
            changed.update(table.changed(start, stop, layers[1:]))
        else:
            changed = table.changed(start, stop, layers)
            base = self.base().scan(table.base, start, stop)
        if not changed:
            return base
        return merged(base, sorted(changed.items()), descending=False, finish=table.sealed)

    def scan_back(
        self, db: Table, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """The same, descending."""
        table = cast("BehindTable", db)
        changed = sorted(table.changed(start, stop, self.layers(table)).items(), reverse=True)
        base = self.base().scan_back(table.base, start, stop)
        return merged(base, changed, descending=True, finish=table.sealed)

    def scan_keys(self, db: Table, start: bytes, stop: bytes | None = None) -> Iterator[bytes]:
        """Keys of the same records as ``scan``."""
        return (key for key, _ in self.scan(db, start, stop))

    def count(self, db: Table) -> int:
        """Number of records in the table."""
        table = cast("BehindTable", db)
        base = self.base()
        total, get = base.count(table.base), base.get
        for key, record in table.changed(b"", None, self.layers(table)).items():
            total += (record is not None) - (get(key, None, table.base) is not None)
        return total

    def close(self) -> None:
        """Nothing is pinned."""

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
    """Reads the state of one commit: an engine transaction under copies of the layers."""

    __slots__ = ("_layers", "_txn", "head")

    def __init__(self, env: WriteBehind, txn: ReadTxn, layers: dict[str, SortedLayer]) -> None:
        super().__init__(env)
        self.head = env.head
        self._txn = txn
        self._layers = layers
        env.pins.add(self)

    def base(self) -> ReadTxn:
        """The engine as it was."""
        return self._txn

    def layers(self, table: BehindTable) -> tuple[SortedLayer, ...]:
        """What was not flushed then."""
        return (self._layers[table.name],)

    def get(self, key: bytes, default: None, db: Table, /) -> bytes | None:
        """The record as it was, sealed."""
        table = cast("BehindTable", db)
        records = self._layers[table.name].records
        if key in records:
            return table.shown(key, records[key])
        return self._txn.get(key, default, table.base)

    def close(self) -> None:
        """Release the engine's transaction. Idempotent."""
        if self in self.env.pins:
            self.env.pins.remove(self)
            self._txn.close()


class BehindWriter(LiveView):
    """The one write transaction. Its changes lie in ``fresh`` of the tables."""

    __slots__ = ()

    def layers(self, table: BehindTable) -> tuple[SortedLayer, ...]:
        """Its own changes on top."""
        return (table.committed, table.written)

    def get(self, key: bytes, default: None, db: Table, /) -> bytes | None:
        """The record as this transaction sees it, sealed."""
        table = cast("BehindTable", db)
        if key in table.fresh:
            return table.shown(key, table.fresh[key])
        return self.env.get(key, default, db)

    def put(self, key: bytes, value: bytes, *, db: Table) -> object:
        """Store ``value`` under ``key``; its first bytes are room for the checksum where the
        table's records are sealed by the fold."""
        cast("BehindTable", db).fresh[key] = value
        return True

    def delete(self, key: bytes, *, db: Table) -> bool:
        """Remove ``key``; False if there was none."""
        existed = self.get(key, None, db) is not None
        self.discard(key, db=db)
        return existed

    def discard(self, key: bytes, *, db: Table) -> None:
        """Remove ``key``, if there is one."""
        cast("BehindTable", db).fresh[key] = None

    def commit(self) -> None:
        """Make the changes visible; a fold makes them survive the process."""
        self.env.commit()

    def abort(self) -> None:
        """Drop the changes; harmless after ``commit``."""
        self.env.abort()

    def close(self) -> None:
        """As ``abort``."""
        self.env.abort()
