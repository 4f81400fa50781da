"""The log's key-value engine: commits go to a redo file and are checkpointed into LMDB later.

A *commit* here is a storage transaction of the Raft log, not a Raft commit.

The redo file makes commits cheaper: an LMDB commit needs several page writes and two consecutive
syncs, but a redo record needs one write and one sync. Until its checkpoint, a commit also stays in
memory, where reads find it. A commit that is larger than half of the file goes directly to LMDB.

A checkpoint copies the recent commits to LMDB in one synced transaction. A background checkpoint
starts after about 1 MiB of records, after one record of at least 512 KiB, or when writing switches
between the redo file's two halves. At startup, the commits made after the last checkpoint are
replayed from the redo file.

A crash leaves a prefix of whole commits that includes every commit reported as durable.

Records are written one at a time, so only the newest can be torn. Replay therefore reports a gap
in the records as corruption. It also reports corruption if the log ends before the commit that
``CommitFloor`` has recorded as durable.
"""

from __future__ import annotations

import os
from pathlib import Path
from threading import Lock, Thread
from typing import Any, Final, NamedTuple, cast

import msgpack

from coord.model.decoding import checked_fields, unpack
from coord.model.errors import CorruptionError, StorageError
from coord.model.limits import KIB, MIB, REDO_HALF_BYTES
from coord.store.engine.durability import drop_cache, sync_directory
from coord.store.engine.kv import Environment, ReadTxn, Table, WriteTxn
from coord.store.engine.layers import Layer
from coord.store.engine.lmdb_kv import open_environment, open_reader
from coord.store.log.commit_floor import CommitFloor
from coord.store.log.log_records import check_record, seal
from coord.store.log.redo_file import REDO_FILE, RedoFile
from coord.store.log.redo_records import SALT_BYTES, encode, records_in
from coord.store.log.redo_views import Layers, RedoTable, RedoView, RedoWriter, lay

_META: Final = "meta"
_CRC_BYTES: Final = 4
EARLY_CHECKPOINT_BYTES: Final = 1 * MIB
"""A checkpoint is due after this many bytes of records, even if the current half of the redo file
is not full. All servers log the same entries, so they checkpoint at about the same time, which
delays the whole cluster's writes. Several small checkpoints cause less delay than one large one."""
LARGE_RECORD_BYTES: Final = 512 * KIB
"""A record of at least this size starts a checkpoint at once, unless one is running or has
failed."""
CACHED_BYTES_MAX: Final = 16 * MIB
"""The log's LMDB file is dropped from the page cache when the large records that started
checkpoints add up to this size. The file is rarely read again, and would displace the pages of the
znode tree."""
_BASE: Final = b"redo"
"""The key under which ``Base`` is stored, with a checksum, in the table ``meta``."""


class Base(NamedTuple):
    """Describes the last checkpoint. LMDB holds the commits up to ``number``. Only redo records
    that carry ``salt`` are replayed. A new random salt is chosen at each start. An empty salt
    means that the redo file has not been used yet."""

    number: int = 0
    commit_checksum: int = 0
    salt: bytes = b""


class Staged:
    """A commit together with its encoded redo record."""

    __slots__ = ("changes", "commit_checksum", "number", "record")

    def __init__(self, number: int, commit_checksum: int, salt: bytes, changes: list[Any]) -> None:
        self.number = number
        self.commit_checksum = commit_checksum
        self.changes = changes
        self.record = encode(number, commit_checksum, salt, changes)


class RedoEnvironment:
    """A ``kv.Environment`` in which every commit is durable.

    Any thread may read, even during a commit. Commits run one at a time.
    """

    def __init__(self, engine: Environment, directory: Path, *, read_only: bool = False) -> None:
        """Load the last checkpoint and replay the redo file. Call ``begin`` before writing.

        Raises CorruptionError on detecting missing or damaged data, and StorageError for other
        failures. A damaged final record is ignored unless known to be durable.
        """
        self.name = engine.name
        self.failures = engine.failures
        self.damage = engine.damage
        self.file: RedoFile | None = None
        """The open redo file, or None before ``begin`` and after ``close``."""
        self._engine = engine
        self._tables: dict[str, RedoTable] = {}
        self._turn = Lock()
        """The lock that the open write transaction holds."""
        self._checkpointing: Layers = {}
        """Changes moved out of ``_dirty`` for a checkpoint. They stay here until it succeeds."""
        self._checkpointer: Thread | None = None
        self._dirty_bytes = 0
        """The size of the records committed since the last checkpoint began."""
        self._cached_bytes = 0
        self._failure: BaseException | None = None
        self._path = directory / REDO_FILE
        self._floor = CommitFloor(directory, read_only=read_only)
        try:
            self._base = _read_base(engine)
            self._dirty, self._number, self._commit_checksum = self._replayed()
            """``_dirty`` holds the changes committed since the last checkpoint began. ``_number``
            and ``_commit_checksum`` describe the newest visible commit."""
            self.commit_checksum: int | None = self._commit_checksum or None
        except BaseException:
            self._floor.close()
            raise

    def _replayed(self) -> tuple[Layers, int, int]:
        """Return the changes after the last checkpoint, and the newest commit's number and
        checksum."""
        number, commit_checksum, salt = self._base
        layers: Layers = {}
        if salt:
            try:
                found = {record.number: record for record in records_in(self._read(), salt)}
            except ValueError as error:
                raise CorruptionError(f"{self._path}: a record does not decode: {error}") from error
            newest = max(found, default=0)
            while number < newest:
                if number + 1 not in found:
                    raise CorruptionError(f"{self._path}: commit {number + 1}: damaged or missing")
                number, commit_checksum, changes = found[number + 1]
                lay(layers, changes)
        if number < self._floor.number:
            raise CorruptionError(
                f"{self._path}: its newest commit is {number}, but {self._floor.number} was "
                "durable: the latest writes were lost"
            )
        return layers, number, commit_checksum

    def _read(self) -> bytes:
        try:
            return self._path.read_bytes()
        except FileNotFoundError as error:
            raise CorruptionError(f"{self._path}: missing, though the log was in use") from error
        except OSError as error:
            raise StorageError(f"{self._path}: cannot be read: {error.strerror}") from error

    def begin(self, half_bytes: int = REDO_HALF_BYTES) -> None:
        """Checkpoint the replayed commits and open the redo file for writing.

        The checkpoint stores a new salt, which invalidates all existing records. A new redo file is
        made durable before the checkpoint, because a stored salt without a file counts as
        corruption. An existing file is opened after the checkpoint has saved its commits, because
        ``RedoFile`` erases a file of the wrong size. Raises StorageError, CorruptionError.
        """
        is_new = not self._base.salt
        if is_new:
            self.file = RedoFile(self._path, half_bytes)
            try:
                sync_directory(self._path.parent)
            except OSError as error:
                raise StorageError(f"{self._path.parent}: sync failed: {error.strerror}") from error
        self._base = self._base._replace(salt=os.urandom(SALT_BYTES))
        self._checkpoint(self._dirty, self._number, self._commit_checksum)
        self._raise_failure()
        self._dirty = {}
        if not is_new:
            self.file = RedoFile(self._path, half_bytes)

    # --- Environment ----------------------------------------------------------------------------

    def table(self, name: str) -> Table:
        found = self._tables.get(name)
        if found is None:
            found = self._tables[name] = RedoTable(name, self._engine.table(name))
        return cast("Table", found)

    def read(self) -> ReadTxn:
        """Begin reading the newest committed state. Raises StorageError."""
        # Copy the in-memory changes before beginning the LMDB transaction. In the other order, the
        # changes of a checkpoint that finished in between would be missing from both.
        layers = self.layers()
        return RedoView(self.look(), layers)

    def look(self) -> ReadTxn:
        """Begin reading LMDB without the uncheckpointed changes."""
        return self._engine.read()

    def write(self) -> RedoWriter:
        """Begin a write transaction, first waiting for any open one to end."""
        self._turn.acquire()
        return RedoWriter(self, self._turn.release)

    def refresh(self, txn: ReadTxn) -> ReadTxn:
        txn.close()
        return self.read()

    def sync(self) -> None:
        """Do nothing, because every commit is already durable."""

    def used_bytes(self) -> int:
        """The approximate size of the data in LMDB, excluding uncheckpointed changes."""
        return self._engine.used_bytes()

    def close(self) -> None:
        """Close, after a last checkpoint if the redo file is open. If a commit or checkpoint has
        failed, skip this checkpoint and leave the commits for the next start to replay."""
        self._wait_for_checkpoint()
        if self.file is not None:
            if self._failure is None and self._dirty:
                self._checkpoint(self._dirty, self._number, self._commit_checksum)
            self.file.close()
            self.file = None
        self._floor.close()
        self._engine.close()

    # --- commits --------------------------------------------------------------------------------

    def layers(self) -> Layers:
        """Copy the changes that are not checkpointed yet.

        Another thread may move changes from ``_dirty`` to ``_checkpointing`` and on to LMDB.
        A reader must look at these three places in that order. It may then see a change twice, but
        cannot miss one.
        """
        dirty = [(name, dict(layer)) for name, layer in list(self._dirty.items())]
        found = {name: dict(layer) for name, layer in self._checkpointing.items()}
        for name, layer in dirty:
            found.setdefault(name, {}).update(layer)
        return found

    def commit(self, changes: list[Any]) -> None:
        self.persist(self.stage(changes))

    def stage(self, changes: list[Any]) -> Staged:
        """Encode the next commit as a redo record. Raises StorageError, CorruptionError.

        To finish the commit, call ``persist``. Alternatively, if the record fits in the current
        half of the redo file, write it durably yourself, then call ``file.advance`` and ``settle``.
        """
        self._raise_failure()
        return Staged(self._number + 1, self.commit_checksum or 0, self._base.salt, changes)

    def persist(self, staged: Staged) -> None:
        """Make a commit durable, then visible. After a StorageError or CorruptionError it is
        unknown whether the commit survives, and all later commits fail."""
        file = self.file
        assert file is not None, "opened for reading only"
        if len(staged.record) > file.room:
            self._turn_over()
        try:
            if len(staged.record) <= file.room:
                file.write(staged.record)
            else:
                self._through(staged)
        except BaseException as error:
            self.fail(error)
            raise
        self.settle(staged)

    def settle(self, staged: Staged) -> None:
        """Make a durable commit visible."""
        lay(self._dirty, staged.changes)
        self._number, self._commit_checksum = staged.number, staged.commit_checksum
        self._floor.reached(staged.number, staged.commit_checksum)
        size = len(staged.record)
        self._dirty_bytes += size
        is_due = size >= LARGE_RECORD_BYTES or self._dirty_bytes >= EARLY_CHECKPOINT_BYTES
        if is_due and not self._checkpointing and self._failure is None:
            self._wait_for_checkpoint()
            if size >= LARGE_RECORD_BYTES:
                self._cached_bytes += size
            self._begin_checkpoint()

    def fail(self, error: BaseException) -> None:
        """Record a failed commit or checkpoint, so that all later commits fail."""
        self._failure = error

    def _turn_over(self) -> None:
        """Switch to the other half of the file, and start a checkpoint of the commits in memory.

        The previous checkpoint must have succeeded first. Until then, the other half may hold the
        only durable copy of some commits.
        """
        assert self.file is not None
        self._wait_for_checkpoint()
        self._raise_failure()
        self.file.turn()
        if self._dirty:
            self._begin_checkpoint()

    def _begin_checkpoint(self) -> None:
        self._checkpointing = self._dirty
        self._dirty, self._dirty_bytes = {}, 0
        arguments = (self._checkpointing, self._number, self._commit_checksum)
        thread = Thread(target=self._checkpoint, args=arguments, name="log-checkpoint", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # The process has reached its thread limit.
            self._checkpoint(*arguments)
        else:
            self._checkpointer = thread

    def _through(self, staged: Staged) -> None:
        """Write a commit that is larger than half of the file directly to LMDB. This counts as a
        checkpoint, so earlier commits must already be in LMDB, or replay would skip them."""
        self._wait_for_checkpoint()
        self._raise_failure()
        layers: Layers = {}
        lay(layers, staged.changes)
        self._checkpoint(layers, staged.number, staged.commit_checksum)
        self._raise_failure()

    def _wait_for_checkpoint(self) -> None:
        if self._checkpointer is not None:
            self._checkpointer.join()
            self._checkpointer = None

    def _raise_failure(self) -> None:
        failure = self._failure
        if failure is None:
            return
        if isinstance(failure, CorruptionError):
            raise failure
        if isinstance(failure, self.damage):
            # Report corruption rather than a disk failure, because corruption has its own remedy,
            # which is to get the data from the other servers.
            raise CorruptionError(f"{self.name}: {failure}")
        raise StorageError(f"{self.name}: an earlier commit failed: {failure}")

    def _checkpoint(self, layers: Layers, number: int, commit_checksum: int) -> None:
        """Write ``layers`` and the new ``Base`` to LMDB in one synced transaction. An error is
        passed to ``fail`` instead of being raised."""
        base: bytes = msgpack.packb(Base(number, commit_checksum, self._base.salt))
        try:
            tables = {name: self._engine.table(name) for name in (_META, *layers)}
            with self._engine.write() as txn:
                for name, layer in layers.items():
                    _write(txn, tables[name], layer)
                txn.put(_BASE, seal(_BASE, base), db=tables[_META])
                txn.commit()
        except BaseException as error:  # noqa: BLE001 - raised by the next commit
            self.fail(error)
            return
        if self._cached_bytes >= CACHED_BYTES_MAX:
            self._cached_bytes = 0
            drop_cache(Path(self.name))
        self._checkpointing = {}


def _write(txn: WriteTxn, table: Table, layer: Layer) -> None:
    for key in sorted(layer):
        value = layer[key]
        if value is None:
            txn.delete(key, db=table)
        else:
            txn.put(key, value, db=table)


def _read_base(engine: Environment) -> Base:
    try:
        meta = engine.table(_META)
        with engine.read() as txn:
            record = txn.get(_BASE, None, meta)
    except engine.damage as error:
        raise CorruptionError(f"{engine.name}: {error}") from error
    if record is None:
        return Base()
    check_record(engine.name, _META, "redo", _BASE, record)
    try:
        base = Base(*checked_fields(unpack(record[_CRC_BYTES:]), int, int, bytes))
        if base.number >= 2**63 or base.commit_checksum >= 2**32:
            raise ValueError("a number is out of range")
    except ValueError as error:
        raise CorruptionError(f"{engine.name}: cannot decode the checkpoint: {error}") from error
    return base


def open_log(
    directory: Path, *, map_bytes: int, half_bytes: int = REDO_HALF_BYTES
) -> RedoEnvironment:
    """Open the log's environment, which ``create_environment`` made, for reading and writing.
    Raises CorruptionError, StorageError."""
    engine = open_environment(directory, sync=True, map_bytes=map_bytes)
    try:
        env = RedoEnvironment(engine, directory)
    except BaseException:
        engine.close()
        raise
    try:
        env.begin(half_bytes)
    except BaseException:
        env.close()
        raise
    return env


def open_log_reader(directory: Path, *, live: bool) -> Environment:
    """Open the log's environment read-only. Raises CorruptionError, StorageError.

    ``live`` means that another process is using the log. The reader then sees only the last
    checkpoint, which is a consistent earlier state. Otherwise it sees every commit.
    """
    engine = open_reader(directory, live=live)
    if live:
        return engine
    try:
        return RedoEnvironment(engine, directory, read_only=True)
    except BaseException:
        engine.close()
        raise
