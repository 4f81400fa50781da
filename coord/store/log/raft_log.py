"""The durable Raft log, with hard state, membership, compaction point and clean-shutdown marker.

There is one writer, which commits all pending writes in one transaction, and the event loop reads.
They share an immutable ``LogExtent`` that is replaced after each commit. Each read uses a new
transaction so that no reader pins old pages.

The log starts after ``marker``, the index, term and membership of the last entry that was compacted
or replaced by a snapshot. Compaction moves the marker immediately. The records below it are never
read again, and the following transactions each delete a bounded number of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from threading import Lock
from typing import Any, Final
from zlib import crc32

from coord.model.errors import CorruptionError, NewerFormatError, StorageError
from coord.raft.types import (
    HardState,
    Index,
    LogSlice,
    Membership,
    SnapshotMeta,
    Term,
)
from coord.store.engine.kv import Environment, ReadTxn, Table, WriteTxn
from coord.store.log.log_extent import TAIL_BYTES, LogExtent, LogStarts, LogVolume, read_extent
from coord.store.log.log_records import (
    CLUSTER,
    FORMAT,
    GUEST,
    HARD_STATE,
    IDENTITY,
    MARKER,
    MEMBERSHIP,
    SHUTDOWN_MARKER,
    CleanShutdownMarker,
    Identity,
    MetaRecord,
    decode_slice,
    encode_slice,
    key_of,
    split_slice,
)

LOG_FORMAT: Final = 1
"""Raised when an older version could not read the log environment."""
_TRIM_RECORDS_MAX: Final = 256
"""Records deleted below the marker per transaction, so that a cut never delays a commit much."""


@dataclass(slots=True)
class LogWrite:
    """What must become durable together. Entries first cut the log from their first index on."""

    slices: list[LogSlice] = field(default_factory=list)
    hard_state: HardState | None = None
    membership: Membership | None = None
    """Newest appended configuration, if it changed."""
    compact_before: Index | None = None
    """Entries below are not needed any more: a verified snapshot covers them, and the core was
    told (``compacted``) before this is submitted, so that no read can race with the deletion."""
    install: SnapshotMeta | None = None
    """The log starts after this snapshot; it comes with ``shutdown_marker`` for the tree to be
    built."""
    shutdown_marker: CleanShutdownMarker | None = None
    settled: bool = False
    """This node is a guest no more."""


class Begun:
    """A batch on its way to the disk."""

    __slots__ = ("batch", "checksum_before", "sizes", "txn", "view")

    def __init__(
        self, batch: list[LogWrite], txn: WriteTxn, view: LogExtent, checksum_before: int | None
    ) -> None:
        self.batch = batch
        self.txn = txn
        self.view = view
        """What the log is once the batch is on the disk."""
        self.sizes: list[tuple[Index, int]] = []
        """(last index, bytes) of each record."""
        self.checksum_before = checksum_before
        """The environment's, which a failure leaves."""


class RaftLog:
    """``coord.raft.storage.Storage`` on a key-value environment, and its writer."""

    def __init__(self, env: Environment) -> None:
        """Read and check the whole log. Raises CorruptionError, NewerFormatError, StorageError."""
        self._env = env
        self._name = env.name
        self._log: Table = env.table("log")
        self._meta: Table = env.table("meta")
        self._meta_records: dict[bytes, bytes] = {}
        """The records of the table ``meta``, as they are or are about to be."""
        self._meta_checksum: int | None = None
        self._turn = Lock()
        """Held while a transaction is written and becomes the view."""
        self._view: LogExtent
        self._starts: LogStarts
        self._read_all()
        self._volume = LogVolume(self._view.first, self._view.last, env.used_bytes())
        self._snapshot: SnapshotMeta | None = None
        self._failure: BaseException | None = None
        self.wait_for_writer: Callable[[], None] = lambda: None
        """Called before a fact is written here and now: what the log's writer has begun on this
        same thread must end first."""

    def _read_all(self) -> None:
        env = self._env
        try:
            with env.read() as txn:
                self._check_format(txn)
                self._identity: Identity = self._require(txn, IDENTITY)
                self._cluster_id: bytes | None = self._load(txn, CLUSTER)
                self._hard_state: HardState = self._load(txn, HARD_STATE) or HardState()
                self._membership: Membership = self._load(txn, MEMBERSHIP) or Membership()
                self._is_guest = bool(self._load(txn, GUEST))
                self._shutdown_marker: CleanShutdownMarker = (
                    self._load(txn, SHUTDOWN_MARKER) or CleanShutdownMarker()
                )
                marker: SnapshotMeta | None = self._load(txn, MARKER)
                self._view, starts = read_extent(self._name, txn, self._log, marker)
                self._starts = LogStarts(starts, self._view.first)
        except env.damage as error:
            raise CorruptionError(f"{self._name}: {error}") from error
        if env.commit_checksum not in {None, self._commit_checksum(self._view)}:
            raise CorruptionError(
                f"{self._name}: stale page: the log does not match its last commit"
            )

    def check_vote(self) -> None:
        """Raise CorruptionError if the hard state is older than the entries: it was durable
        before any of them, so a later vote may be missing."""
        newest = self._view.terms[-1][1] if self._view.terms else Term(0)
        if self._hard_state.term < newest:
            raise CorruptionError(
                f"{self._name}: table meta, hard_state: term {self._hard_state.term} is older "
                f"than the last entry's term {newest}"
            )

    def lost_since(self, applied: Index, term: Term) -> str:
        """How this log is proven to have lost entries by a sound tree that has applied one: nothing
        is applied before it is durable. "" if it is not."""
        view = self._view
        if applied < view.first or view.term(applied) == term:
            return ""
        return (
            f"{self._name}: durable entries are missing: entry {applied} of term {term} was "
            f"applied, but the log ends at {view.last} of term {view.term(view.last)}"
        )

    def _commit_checksum(self, view: LogExtent) -> int:
        """By which this log knows the state that a commit left: all facts and the last run. Not 0,
        which stands for none."""
        if self._meta_checksum is None:
            self._meta_checksum = crc32(
                b"".join(self._meta_records[key] for key in sorted(self._meta_records))
            )
        return crc32(view.tail, self._meta_checksum) or 1

    # --- Storage: reads of the loop -------------------------------------------------------------

    def initial_state(self) -> tuple[HardState, Membership, SnapshotMeta | None]:
        """Hard state, newest appended membership, and what the log starts after."""
        return self._hard_state, self._membership, self._view.marker

    def first_index(self) -> Index:
        """First index that ``slices`` can return."""
        return self._view.first

    def last_index(self) -> Index:
        """Last durable index; the marker's for an empty log, 0 without one."""
        return self._view.last

    def term(self, index: Index) -> Term | None:
        """Term of an entry or of the marker; None if cut away or beyond the end."""
        return self._view.term(index)

    def slices(self, first: Index, last: Index, max_bytes: int) -> list[LogSlice]:
        """Entries first..last, cut at ``max_bytes`` but never empty. Neighbouring runs of one
        term and kind come as one. Raises CorruptionError."""
        view = self._view
        assert view.first <= first <= last <= view.last, (
            f"entries {first}..{last} of a log that holds {view.first}..{view.last}"
        )
        found: list[LogSlice] = []
        wanted = first
        with self._env.read() as txn:
            for entries in self._read_slices(txn, first, last):
                if not entries.first <= wanted <= entries.last or entries.term != view.term(wanted):
                    raise CorruptionError(f"{self._name}: table log, entry {wanted}: missing")
                part = _within(entries, wanted, last)
                taken = _limit_to_bytes(part, max_bytes, at_least_one=not found)
                if taken is not None:
                    max_bytes -= sum(map(len, taken.payloads))
                    _join(found, taken)
                if taken is not part:
                    return found
                wanted = Index(part.last + 1)
        if wanted <= last:
            raise CorruptionError(f"{self._name}: table log, entry {wanted}: missing")
        return found

    def snapshot(self) -> SnapshotMeta | None:
        """Newest verified snapshot that can be sent to a follower."""
        return self._snapshot

    # --- facts beside the entries ---------------------------------------------------------------

    @property
    def env(self) -> Environment:
        """What it is kept in, for its writer."""
        return self._env

    @property
    def identity(self) -> Identity:
        """Node id and incarnation of this data directory."""
        return self._identity

    @property
    def is_guest(self) -> bool:
        """This node joined a running cluster, and no committed configuration has listed it yet. If
        the cluster does not know it, then not because it was replaced or removed: the leader that
        let it in was lost before anybody else knew."""
        return self._is_guest

    @property
    def cluster_id(self) -> bytes | None:
        """The cluster this log belongs to; None before the node belongs to one."""
        return self._cluster_id

    @property
    def shutdown_marker(self) -> CleanShutdownMarker:
        """The durable trust record of the tree."""
        return self._shutdown_marker

    @property
    def has_backlog(self) -> bool:
        """Records below the marker wait to be deleted by the next transactions."""
        return self._failure is None and self._starts.has_obsolete

    def is_empty(self) -> bool:
        """Nothing was ever decided here: no vote, no entry, no snapshot, no cluster."""
        return self._cluster_id is None and self._hard_state == HardState() and self._view.last == 0

    def log_bytes(self) -> int:
        """Bytes of the entries after the newest snapshot (estimated for what was there at
        start)."""
        return self._volume.bytes_after(self._snapshot.index if self._snapshot else Index(0))

    def bytes_after(self, index: Index) -> int:
        """Bytes of the entries after ``index``."""
        return self._volume.bytes_after(index)

    def written_bytes(self) -> int:
        """Bytes of entries written so far: grows only, and starts anywhere."""
        return self._volume.total

    def set_snapshot(self, meta: SnapshotMeta | None) -> None:
        """The newest verified snapshot has changed."""
        self._snapshot = meta

    # --- writes: the writer thread --------------------------------------------------------------

    def write(self, batch: list[LogWrite]) -> None:
        """Make everything in ``batch`` durable in one transaction, in order.

        Raises StorageError: then nothing in the batch may be acknowledged, what the disk holds
        is unknown, and every later call fails too.
        """
        begun = self.begin(batch)
        error: BaseException | None = None
        try:
            begun.txn.commit()
        except BaseException as caught:  # noqa: BLE001 - raised below, as what it means here
            error = caught
        failure = self.finish(begun, error)
        if failure is not None:
            raise failure from error

    def begin(self, batch: list[LogWrite]) -> Begun:
        """The first part of ``write``: everything but making it durable, which is the caller's.
        Until ``finish`` nobody else writes. Raises as ``write`` does."""
        if self._failure is not None:
            raise StorageError(f"{self._name}: an earlier commit failed: {self._failure}")
        self._turn.acquire()
        begun = Begun(batch, self._env.write(), self._view, self._env.commit_checksum)
        try:
            self._fill(begun)
        except BaseException as error:
            begun.txn.close()
            self._turn.release()
            raise self._failed(error) from error
        self._env.commit_checksum = self._commit_checksum(begun.view)
        return begun

    def finish(self, begun: Begun, error: BaseException | None) -> BaseException | None:
        """The transaction is durable, or has failed: returns what ``write`` would raise."""
        begun.txn.close()
        if error is None:
            self._view = begun.view
        else:
            self._env.commit_checksum = begun.checksum_before
        self._turn.release()
        if error is not None:
            return self._failed(error)
        for last, size in begun.sizes:
            self._volume.add(last, size)
        for write in begun.batch:
            self._remember(write)
        return None

    def _failed(self, error: BaseException) -> BaseException:
        """Remember that a write has failed, and say what that means."""
        self._failure = error
        if isinstance(error, self._env.damage):
            return CorruptionError(f"{self._name}: {error}")
        if isinstance(error, self._env.failures):
            return StorageError(f"{self._name}: {error}")
        return error

    def _fill(self, begun: Begun) -> None:
        """Put the batch into its transaction."""
        txn, view, log = begun.txn, begun.view, self._log
        for write in begun.batch:
            for entries in write.slices:
                if entries.first <= view.last:
                    view = self._truncate(txn, view, entries.first)
                assert entries.first == view.last + 1, (
                    f"entry {entries.first} does not follow {view.last}"
                )
                tail = b""
                for part in split_slice(entries):
                    key, value = encode_slice(part)
                    txn.put(key, value, db=log)
                    self._starts.append(part.first)
                    begun.sizes.append((part.last, len(value)))
                    tail = value[:TAIL_BYTES]
                view = view.appended(entries, tail)
            if write.hard_state is not None:
                self._store(txn, HARD_STATE, write.hard_state)
            if write.membership is not None:
                self._store(txn, MEMBERSHIP, write.membership)
            if write.compact_before is not None:
                view = self._compact(txn, view, write.compact_before)
            if write.install is not None:
                view = self._install(txn, view, write.install)
            if write.shutdown_marker is not None:
                self._store(txn, SHUTDOWN_MARKER, write.shutdown_marker)
            if write.settled:
                self._store(txn, GUEST, False)
        if self._starts.has_obsolete:
            for start in self._starts.take_obsolete(_TRIM_RECORDS_MAX):
                txn.discard(key_of(Index(start)), db=log)
        begun.view = view

    def _remember(self, write: LogWrite) -> None:
        if write.hard_state is not None:
            self._hard_state = write.hard_state
        if write.membership is not None:
            self._membership = write.membership
        if write.shutdown_marker is not None:
            self._shutdown_marker = write.shutdown_marker
        if write.settled:
            self._is_guest = False
        if write.install is not None and self._view.marker == write.install:
            self._membership = write.install.membership
        if write.install is not None or write.compact_before is not None:
            self._volume.compact(self._view.first, self._view.last)

    def write_shutdown_marker(self, shutdown_marker: CleanShutdownMarker) -> None:
        """Make the trust record durable, here and now. Raises StorageError."""
        self._write_meta(SHUTDOWN_MARKER, shutdown_marker)
        self._shutdown_marker = shutdown_marker

    def join(self, cluster_id: bytes) -> None:
        """Remember that this directory belongs to a running cluster, as a guest. As
        ``write_shutdown_marker``."""
        assert self._cluster_id in {None, cluster_id}, "a directory never changes its cluster"
        self._write_meta(GUEST, True)
        self._write_meta(CLUSTER, cluster_id)
        self._is_guest, self._cluster_id = True, cluster_id

    def bootstrap(self, cluster_id: bytes, first: LogSlice, membership: Membership) -> None:
        """Found a cluster: its id, the first term and the entry that holds the first membership,
        in one transaction. As ``write_shutdown_marker``."""
        assert self.is_empty(), "only an empty directory can found a cluster"
        state = HardState(first.term)
        with self._env.write() as txn:
            key, value = encode_slice(first)
            txn.put(key, value, db=self._log)
            self._starts.append(first.first)
            self._store(txn, CLUSTER, cluster_id)
            self._store(txn, HARD_STATE, state)
            self._store(txn, MEMBERSHIP, membership)
            view = self._view.appended(first, value[:TAIL_BYTES])
            self._end(txn, view)
        self._cluster_id, self._hard_state, self._membership = cluster_id, state, membership
        self._view = view
        self._volume.add(first.last, len(value))

    # --- inside a write transaction -------------------------------------------------------------

    def _truncate(self, txn: WriteTxn, view: LogExtent, index: Index) -> LogExtent:
        """Drop ``index`` and everything after it; a run that straddles it keeps its prefix."""
        assert index >= view.first, "truncation below the marker"
        for key in list(txn.scan_keys(self._log, key_of(index))):
            txn.delete(key, db=self._log)
        self._starts.truncate(index)
        for key, value in txn.scan_back(self._log, b"", key_of(index)):
            entries = decode_slice(self._name, key, value)
            if entries.last >= index:
                txn.put(
                    *encode_slice(_within(entries, entries.first, Index(index - 1))), db=self._log
                )
            break
        return view.truncated(index)

    def _compact(self, txn: WriteTxn, view: LogExtent, before: Index) -> LogExtent:
        if before <= view.first:
            return view
        assert before <= view.last + 1, "cut beyond the end of the log"
        marker = self._marker_at(Index(before - 1), view)
        self._store(txn, MARKER, marker)
        self._starts.compact(before)
        return view.compacted(marker)

    def _install(self, txn: WriteTxn, view: LogExtent, meta: SnapshotMeta) -> LogExtent:
        """The log now starts after the snapshot; it is discarded unless it holds the snapshot's
        last entry (then its tail may have been acknowledged and stays)."""
        if view.term(meta.index) == meta.term:
            return view
        if view.last > meta.index:
            view = self._truncate(txn, view, max(view.first, Index(meta.index + 1)))
        self._store(txn, MARKER, meta)
        self._store(txn, MEMBERSHIP, meta.membership)
        self._starts.compact(Index(meta.index + 1))
        return LogExtent(Index(meta.index + 1), meta.index, (), meta)

    def _store(self, txn: WriteTxn, record: MetaRecord, value: Any) -> None:
        encoded = self._meta_records[record.key] = record.encode(value)
        self._meta_checksum = None
        txn.put(record.key, encoded, db=self._meta)

    def _end(self, txn: WriteTxn, view: LogExtent) -> None:
        """Commit what leaves the log at ``view``."""
        before, self._env.commit_checksum = self._env.commit_checksum, self._commit_checksum(view)
        try:
            txn.commit()
        except BaseException:
            self._env.commit_checksum = before
            raise

    def _write_meta(self, record: MetaRecord, value: Any) -> None:
        self.wait_for_writer()
        try:
            with self._turn, self._env.write() as txn:
                self._store(txn, record, value)
                self._end(txn, self._view)
        except self._env.damage as error:
            raise CorruptionError(f"{self._name}: {error}") from error
        except self._env.failures as error:
            raise StorageError(f"{self._name}: {error}") from error

    def _marker_at(self, index: Index, view: LogExtent) -> SnapshotMeta:
        """Marker of a log cut after ``index``. Its membership is the snapshot's: entries between
        the two stay in the log, so whoever needs an older one finds it there."""
        assert self._snapshot is not None, "the log is cut only behind a verified snapshot"
        assert index <= self._snapshot.index, "the snapshot does not cover the cut"
        term = view.term(index)
        assert term is not None, "cut outside the log"
        return SnapshotMeta(index, term, self._snapshot.membership)

    # --- reading records ------------------------------------------------------------------------

    def _read_slices(self, txn: ReadTxn, first: Index, last: Index) -> Iterator[LogSlice]:
        """The runs that hold first..last, checked."""
        begin = key_of(first)
        for key, _ in txn.scan_back(self._log, b"", key_of(first + 1)):
            begin = key
            break
        for key, value in txn.scan(self._log, begin, key_of(last + 1)):
            yield decode_slice(self._name, key, value)

    def _check_format(self, txn: ReadTxn) -> None:
        version = self._require(txn, FORMAT)
        if version > LOG_FORMAT:
            raise NewerFormatError(
                f"{self._name}: format {version} was written by a newer version;"
                f" this one reads up to {LOG_FORMAT}"
            )

    def _load(self, txn: ReadTxn, record: MetaRecord) -> Any:
        value = txn.get(record.key, None, self._meta)
        if value is None:
            return None
        self._meta_records[record.key] = value
        return record.decode(self._name, value)

    def _require(self, txn: ReadTxn, record: MetaRecord) -> Any:
        value = self._load(txn, record)
        if value is None:
            raise CorruptionError(
                f"{self._name}: table meta, {record.key.decode()}: missing; not a coord log"
            )
        return value


def format_records(identity: Identity) -> list[tuple[bytes, bytes]]:
    """What the table ``meta`` of a new log holds."""
    return [
        (FORMAT.key, FORMAT.encode(LOG_FORMAT)),
        (IDENTITY.key, IDENTITY.encode(identity)),
    ]


def _within(entries: LogSlice, first: Index, last: Index) -> LogSlice:
    begin = max(first, entries.first)
    if begin == entries.first and entries.last <= last:
        return entries
    end = min(last, entries.last)
    payloads = entries.payloads[begin - entries.first : end - entries.first + 1]
    return LogSlice(Index(begin), entries.term, entries.kind, payloads)


def _limit_to_bytes(entries: LogSlice, max_bytes: int, *, at_least_one: bool) -> LogSlice | None:
    """``entries`` itself if it fits, else its longest prefix that does; None if that is empty."""
    if sum(map(len, entries.payloads)) <= max_bytes:
        return entries
    count = 0
    for payload in entries.payloads:
        max_bytes -= len(payload)
        if max_bytes < 0:
            break
        count += 1
    if not count and not at_least_one:
        return None
    count = max(count, 1)
    if count == len(entries.payloads):
        return entries
    return LogSlice(entries.first, entries.term, entries.kind, entries.payloads[:count])


def _join(found: list[LogSlice], entries: LogSlice) -> None:
    """Append ``entries``, to the last run if it continues it."""
    if found and (found[-1].term, found[-1].kind) == (entries.term, entries.kind):
        found[-1].extend(entries.payloads)
    else:
        found.append(LogSlice(entries.first, entries.term, entries.kind, list(entries.payloads)))
