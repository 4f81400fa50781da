"""Implements the store's key-value interface (``kv``) with LMDB.

When LMDB creates an environment (its term for a database), it syncs neither the file's header nor
the directory. A crash could leave an invalid file, or an empty file that LMDB would silently
initialise again. This module therefore creates an environment in a temporary directory, syncs it,
and then renames the directory.

LMDB's locks do not survive a fork. While an environment is open, a child process must execute a new
program instead of continuing as a copy of its parent.
"""

from __future__ import annotations

import os
import resource
import shutil
import struct
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread
from types import TracebackType
from typing import Any, BinaryIO, Final, Self, cast

import lmdb

from coord.file_lookup import exists, is_directory
from coord.model.errors import CorruptionError, StorageError
from coord.model.limits import MIB
from coord.store.engine.durability import sync_all, sync_directory
from coord.store.engine.freeze_guard import FreezeGuard
from coord.store.engine.kv import ReadTxn, Table, WriteTxn
from coord.store.engine.worker import outcome_of
from coord.store.engine.writeback import Writeback

DATA_FILE: Final = "data.mdb"
_LIB_VERSION: Final = 0
"""Selects LMDB 0.9. py-lmdb 3 also bundles LMDB 1.0, but 0.9 cannot read the files that 1.0
writes."""
_TABLES_MAX: Final = 32
_READERS_MAX: Final = 256
_META_PAGES: Final = 2
_META_PAGE: Final = struct.Struct("=40xI92xQ")
"""Unpacks the page size and the last page's number from a meta page of LMDB 0.9."""
_SPARE_TXNS: Final = 4
_LIVE_GROWTH_BYTES: Final = 8 << 30
"""Extra map space for reading a running server's file, which may grow meanwhile."""
EXHAUSTION: Final = (lmdb.MemoryError, lmdb.ReadersFullError)
"""The errors that mean a lack of memory or of reader slots, and say nothing about the file."""
DAMAGE: Final[tuple[type[Exception], ...]] = (
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.InvalidError,
    lmdb.VersionMismatchError,
    lmdb.IncompatibleError,
    lmdb.CursorFullError,
    lmdb.PageFullError,
    lmdb.BadValsizeError,
    lmdb.NotFoundError,
    lmdb.BadTxnError,
    lmdb.BadDbiError,
)
"""LMDB errors that are treated as corruption, although some can also result from misuse of LMDB's
API."""


class LmdbReadTxn:
    """A read transaction. ``get`` is py-lmdb's C method itself, which saves a Python call."""

    __slots__ = ("_guard", "_name", "_txn", "get")

    get: Callable[[bytes, None, Any], bytes | None]

    def __init__(self, txn: lmdb.Transaction[bytes], name: str, guard: FreezeGuard) -> None:
        self._guard = guard
        self._txn = txn
        self._name = name
        self.get = txn.get

    def scan(
        self, db: Table, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        with self._txn.cursor(cast("Any", db)) as cursor:
            if not (cursor.set_range(start) if start else cursor.first()):
                return
            if start and cursor.key() < start:
                raise _out_of_order(self._name, start, cursor.key())
            last = b""
            for record in cursor.iternext():
                key = record[0]
                if stop is not None and key >= stop:
                    return
                if key <= last:
                    raise _out_of_order(self._name, last, key)
                last = key
                yield record

    def scan_back(
        self, db: Table, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        if stop == b"":
            return
        with self._txn.cursor(cast("Any", db)) as cursor:
            beyond = stop is not None and cursor.set_range(stop)
            if not (cursor.prev() if beyond else cursor.last()):
                return
            last = stop
            for record in cursor.iterprev():
                key = record[0]
                if key < start:
                    return
                if last is not None and key >= last:
                    raise _out_of_order(self._name, key, last)
                last = key
                yield record

    def scan_keys(self, db: Table, start: bytes, stop: bytes | None = None) -> Iterator[bytes]:
        with self._txn.cursor(cast("Any", db)) as cursor:
            if not (cursor.set_range(start) if start else cursor.first()):
                return
            if start and cursor.key() < start:
                raise _out_of_order(self._name, start, cursor.key())
            last = b""
            for key in cursor.iternext(values=False):
                if stop is not None and key >= stop:
                    return
                if key <= last:
                    raise _out_of_order(self._name, last, key)
                last = key
                yield key

    def count(self, db: Table) -> int:
        return self._txn.stat(cast("Any", db))["entries"]

    def close(self) -> None:
        self._guard.wait()
        self._txn.abort()

    def renew(self, env: lmdb.Environment) -> None:
        """Restart the transaction, so that it sees the latest commit. This is cheap, because
        py-lmdb reuses aborted read transactions."""
        self.close()
        self._txn = env.begin()
        self.get = self._txn.get

    @property
    def handle(self) -> lmdb.Transaction[bytes]:
        return self._txn

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()


def _out_of_order(name: str, before: bytes, after: bytes) -> CorruptionError:
    """The error for keys out of order. Scans check the order, because misplaced pages could make a
    cursor loop forever."""
    return CorruptionError(f"{name}: keys out of order: {after.hex()} follows {before.hex()}")


class LmdbWriteTxn(LmdbReadTxn):
    """A write transaction. ``put`` and ``delete`` are py-lmdb's C methods, like ``get``."""

    __slots__ = ("_env", "delete", "put")

    put: Callable[..., Any]
    delete: Callable[..., Any]

    def __init__(self, txn: lmdb.Transaction[bytes], env: LmdbEnvironment) -> None:
        super().__init__(txn, env.name, env.guard)
        self._env = env
        self.put = txn.put
        self.delete = txn.delete

    def discard(self, key: bytes, *, db: Table) -> None:
        self.delete(key, db=db)

    def commit(self) -> None:
        """Commit the changes, durably if the environment syncs every commit. Raises StorageError,
        CorruptionError."""
        writeback = self._env.writeback
        if writeback is not None:
            writeback.before_commit()
        try:
            self._txn.commit()
        except DAMAGE as error:
            raise CorruptionError(f"{self._env.name}: commit failed: {error}") from error
        except lmdb.Error as error:
            raise StorageError(f"{self._env.name}: commit failed: {error}") from error
        finally:
            if writeback is not None:
                writeback.after_commit()
        self._env.measure_again()

    def abort(self) -> None:
        self._txn.abort()


class LmdbEnvironment:
    failures: tuple[type[Exception], ...] = (lmdb.Error,)
    damage: tuple[type[Exception], ...] = DAMAGE

    def __init__(self, env: lmdb.Environment, file: Path) -> None:
        self.name = str(file)
        self.commit_checksum: int | None = None
        self._env = env
        self._readonly = env.flags()["readonly"]
        self._tables: dict[str, Any] = {}
        self._used: tuple[tuple[int, int], int] | None = None
        self.writeback = None if env.flags()["sync"] else Writeback(file)
        self.guard = FreezeGuard(None if self._readonly else file.parent)

    def expect_commit(self, size: int) -> None:
        """Announce that the next commit writes about ``size`` bytes, so that ``Writeback`` can
        decide when to start writing them to disk."""
        if self.writeback is not None:
            self.writeback.expected_bytes = size

    def is_writing_back(self) -> bool:
        return self.writeback is not None and self.writeback.is_busy()

    @staticmethod
    def in_thread(
        job: Callable[[], None], must_block: Callable[[], bool] = lambda: False
    ) -> Generator[None, None, None]:
        """Run ``job``, a write transaction, on a thread, so that a large commit does not block the
        event loop. If no thread can start, run the job inline.

        The generator yields while the thread runs. If ``must_block`` returns True or the generator
        is closed, the generator blocks until the thread ends. The job's exception is raised in the
        caller, unless the generator was closed.
        """
        outcomes: list[BaseException | None] = []
        thread = Thread(target=lambda: outcomes.append(outcome_of(job)), name="tree-writer")
        try:
            thread.start()
        except RuntimeError:  # The process has reached its thread limit.
            job()
            return
        try:
            while thread.is_alive() and not must_block():
                yield
        finally:
            thread.join()
        if outcomes[0] is not None:
            raise outcomes[0]

    def table(self, name: str) -> Table:
        """Open a table, creating it unless the environment is read-only. Raises StorageError."""
        handle = self._tables.get(name)
        if handle is None:
            try:
                handle = self._env.open_db(name.encode(), create=not self._readonly)
            except lmdb.NotFoundError as error:
                raise CorruptionError(f"{self.name}: table {name} is missing") from error
            except DAMAGE as error:
                raise CorruptionError(f"{self.name}: table {name}: {error}") from error
            except lmdb.Error as error:
                raise StorageError(f"{self.name}: table {name}: {error}") from error
            self._tables[name] = handle
        return cast("Table", handle)

    def read(self) -> ReadTxn:
        """Begin reading. Raises StorageError, CorruptionError."""
        self.guard.wait()
        try:
            return LmdbReadTxn(self._env.begin(), self.name, self.guard)
        except lmdb.Error as error:
            raise self._not_begun("read", error) from error

    def write(self) -> WriteTxn:
        """Begin writing, after waiting for any other writer. Raises StorageError,
        CorruptionError."""
        try:
            self._env.reader_check()  # Release pages still pinned by dead reader processes.
            return LmdbWriteTxn(self._env.begin(write=True), self)
        except lmdb.Error as error:
            raise self._not_begun("write", error) from error

    def _not_begun(self, what: str, error: lmdb.Error) -> StorageError:
        """Classify a failure to begin a transaction.

        MapResizedError means that another process has grown the file. That is normal for a
        read-only process. If this process is the file's only writer, nobody else can have grown the
        file, so the meta page must be corrupt.
        """
        outgrown = isinstance(error, lmdb.MapResizedError) and not self._readonly
        kind = CorruptionError if outgrown or isinstance(error, DAMAGE) else StorageError
        return kind(f"{self.name}: cannot {what}: {error}")

    def refresh(self, txn: ReadTxn) -> ReadTxn:
        assert isinstance(txn, LmdbReadTxn)
        txn.renew(self._env)
        return txn

    def sync(self) -> None:
        try:
            self._env.sync(True)
        except lmdb.Error as error:
            raise StorageError(f"{self.name}: sync failed: {error}") from error

    def used_bytes(self) -> int:
        """The total size in bytes of the pages of the tables that have been opened so far.

        The result is reused until the next commit. Beginning a transaction writes to LMDB's mapped
        lock file, which can block while the disk is paused.
        """
        state = self._env.info()["last_txnid"], len(self._tables)
        if self._used is None or self._used[0] != state:
            self._used = self._count_bytes()
        return self._used[1]

    def measure_again(self) -> None:
        """Renew the result of ``used_bytes`` just after a commit, while the disk is known to work.
        An error is left for the next call of that method to raise."""
        if self._used is not None and self.writeback is not None:
            with suppress(lmdb.Error):
                self.used_bytes()

    def _count_bytes(self) -> tuple[tuple[int, int], int]:
        """Return the measured state and its size. A commit on another thread shows in ``info``
        before a new transaction can see it, so the state is taken from the transaction."""
        page = 0
        pages = 0
        self.guard.wait()
        with self._env.begin() as txn:
            for handle in self._tables.values():
                stat = txn.stat(handle)
                page = stat["psize"]
                pages += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
            return (txn.id(), len(self._tables)), page * pages

    @contextmanager
    def copy(self, txn: ReadTxn) -> Iterator[BinaryIO]:
        """Stream a compacted copy of the state that ``txn`` pins. The caller must read the whole
        stream.

        A thread writes the copy without holding the interpreter lock. If copying fails,
        StorageError is raised on leaving the context.
        """
        source, sink = os.pipe()
        outcomes: list[BaseException | None] = []

        def work() -> None:
            outcomes.append(outcome_of(lambda: self._copy_to(sink, txn)))
            os.close(sink)

        # If the caller closes the pipe early, the thread's write fails and the thread ends.
        copier = Thread(target=work, name="store-copier", daemon=True)
        copier.start()
        try:
            with os.fdopen(source, "rb") as image:
                yield image
        finally:
            copier.join()
        if outcomes[0] is not None:
            raise outcomes[0]

    def _copy_to(self, fd: int, txn: ReadTxn) -> None:
        assert isinstance(txn, LmdbReadTxn)
        try:
            self._env.copyfd(fd, compact=True, txn=txn.handle)
        except DAMAGE as error:
            raise CorruptionError(f"{self.name}: copy failed: {error}") from error
        except lmdb.Error as error:
            raise StorageError(f"{self.name}: copy failed: {error}") from error

    def close(self) -> None:
        self._tables.clear()
        self.guard.close()
        self._env.close()


def sync_file(file: Path) -> None:
    fd = os.open(file, os.O_RDONLY)
    try:
        sync_all(fd)
    finally:
        os.close(fd)


def environment_exists(directory: Path) -> bool:
    """Whether an environment's directory exists, even if its file is missing or corrupt."""
    return is_directory(directory)


def create_environment(
    directory: Path,
    *,
    map_bytes: int,
    meta: Iterable[tuple[bytes, bytes]] = (),
) -> None:
    """Create an environment whose table ``meta`` holds the given records. After a crash,
    ``directory`` is either complete or absent. Raises StorageError."""
    fresh = directory.with_name(directory.name + ".new")
    try:
        if exists(fresh):
            shutil.rmtree(fresh)
        fresh.mkdir(mode=0o750, parents=True)
        env = _open(fresh, sync=True, readonly=False, map_bytes=map_bytes)
        table = env.open_db(b"meta")
        with env.begin(write=True) as txn:
            for key, value in meta:
                txn.put(key, value, db=table)
        env.close()
        sync_file(fresh / DATA_FILE)
        sync_directory(fresh)
        fresh.rename(directory)
        sync_directory(directory.parent)
    except (lmdb.Error, OSError) as error:
        raise StorageError(f"{directory}: cannot create: {error}") from error


def open_environment(
    directory: Path,
    *,
    sync: bool,
    map_bytes: int,
) -> LmdbEnvironment:
    """Open an existing environment for reading and writing.

    With ``sync=False``, commits survive a process crash but may not survive a power loss. Raises
    CorruptionError if the file is missing or lacks a valid header, and StorageError for other
    failures.
    """
    file = directory / DATA_FILE
    try:
        size = file.stat().st_size
    except FileNotFoundError as error:
        raise CorruptionError(f"{file}: missing, though its directory exists") from error
    except OSError as error:
        raise StorageError(f"{file}: {error.strerror}") from error
    if size < _META_PAGES * 4096:
        # LMDB would treat an empty file as a new database, hiding the data loss.
        raise CorruptionError(f"{file}: truncated: {size} bytes is below the minimum of two pages")
    try:
        env = _open(directory, sync=sync, readonly=False, map_bytes=map_bytes)
    except DAMAGE as error:
        raise CorruptionError(f"{file}: not a readable LMDB 0.9 file: {error}") from error
    except lmdb.Error as error:
        raise StorageError(f"{file}: cannot open: {error}") from error
    try:
        return LmdbEnvironment(env, file)
    except BaseException:
        env.close()
        raise


def open_reader(directory: Path, *, live: bool) -> LmdbEnvironment:
    """Open an environment read-only. ``live`` means that another process is using it. Raises
    CorruptionError, StorageError."""
    file = directory / DATA_FILE
    if not exists(file):
        raise CorruptionError(f"{file}: missing, though its directory exists")
    map_bytes = _size_of(file) + (_LIVE_GROWTH_BYTES if live else 0)
    try:
        env = _open(directory, sync=True, readonly=True, map_bytes=map_bytes, lock=live)
    except DAMAGE as error:
        raise CorruptionError(f"{file}: not a readable LMDB 0.9 file: {error}") from error
    except lmdb.Error as error:
        raise StorageError(f"{file}: cannot open: {error}") from error
    try:
        if live:
            env.reader_check()  # Release pages still pinned by dead reader processes.
        return LmdbEnvironment(env, file)
    except BaseException:
        env.close()
        raise


def damage_of(error: BaseException) -> CorruptionError | None:
    """Convert ``error`` to a CorruptionError, or return None if it does not indicate corruption."""
    if isinstance(error, CorruptionError):
        return error
    if isinstance(error, struct.error):
        return CorruptionError(f"a record is truncated: {error}")
    return CorruptionError(f"LMDB: {error}") if isinstance(error, DAMAGE) else None


def open_image(file: Path) -> LmdbEnvironment:
    """Open the LMDB file of a snapshot, read-only and without a lock file. The caller must check
    the file's page structure first, because LMDB can abort the process on a corrupt file. Raises
    CorruptionError, StorageError."""
    map_bytes = _size_of(file)
    try:
        env = _open(file, sync=True, readonly=True, map_bytes=map_bytes, lock=False, subdir=False)
    except DAMAGE as error:
        raise CorruptionError(f"{file}: not a readable LMDB 0.9 file: {error}") from error
    except lmdb.Error as error:
        raise StorageError(f"{file}: cannot open: {error}") from error
    return LmdbEnvironment(env, file)


def _size_of(file: Path) -> int:
    """The map size for reading ``file``. The result must not be 0, because LMDB would then use the
    writer's map size."""
    try:
        return max(file.stat().st_size, MIB)
    except OSError as error:
        raise StorageError(f"{file}: {error.strerror}") from error


def _check_header(file: Path, map_bytes: int) -> None:
    """Raise CorruptionError if the header's page count is far too large for the file. LMDB tries to
    map that many pages, so a corrupt count looks like a lack of address space."""
    with suppress(OSError, struct.error), file.open("rb") as opened:
        size, page_bytes = file.stat().st_size, 0
        for page in range(_META_PAGES):
            opened.seek(page * page_bytes)
            page_bytes, last = _META_PAGE.unpack(opened.read(_META_PAGE.size))
            if last * page_bytes > size + map_bytes:
                raise CorruptionError(f"{file}: the header counts {last:,} pages in {size:,} bytes")


def _no_address_space(path: Path, map_bytes: int) -> StorageError:
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    remedy = "This process has no limit, so the machine has too little. Lower"
    if limit != resource.RLIM_INFINITY:
        remedy = (
            f"This process is limited to {limit // MIB:,} MiB in total. Raise that limit"
            " (ulimit -v, or LimitAS= in systemd), or lower"
        )
    return StorageError(
        f"{path}: not enough address space for a memory map of {map_bytes // MIB:,} MiB. {remedy}"
        " the server's storage.map_bytes and storage.quota_bytes"
    )


def _open(
    path: Path,
    *,
    sync: bool,
    readonly: bool,
    map_bytes: int,
    lock: bool = True,
    subdir: bool = True,
) -> lmdb.Environment:
    """Open an LMDB file. Raises StorageError if the map exceeds the address space, CorruptionError
    if a corrupt header causes that, and lmdb.Error for other failures."""

    def attempt() -> lmdb.Environment:
        return lmdb.open(
            str(path),
            subdir=subdir,
            map_size=map_bytes,
            max_dbs=_TABLES_MAX,
            max_readers=_READERS_MAX,
            max_spare_txns=_SPARE_TXNS,
            readonly=readonly,
            create=not readonly,
            metasync=sync,
            sync=sync,
            lock=lock,
            readahead=True,  # Without readahead, an uncached 1 MiB value takes 256 disk reads.
            meminit=True,  # Clear unused page space, which could otherwise leak passwords.
            lib_version=_LIB_VERSION,
        )

    try:
        try:
            return attempt()
        except lmdb.InvalidError:
            # Read the header again, because LMDB also reports a short read as an invalid file.
            return attempt()
    except lmdb.MemoryError as error:
        _check_header(path / DATA_FILE if subdir else path, map_bytes)
        raise _no_address_space(path, map_bytes) from error
