"""The key-value engine on LMDB.

Transactions expose py-lmdb's C methods as attributes, so a ``get`` is one C call. An environment is
created in a temporary directory and renamed, because LMDB syncs neither its first two pages nor the
directory. A crash could otherwise leave an invalid file, or an empty one that LMDB would silently
initialise again.

LMDB's locks do not survive a fork: spawn child processes while an environment is open.
"""

from __future__ import annotations

import os
import shutil
import struct
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread
from types import TracebackType
from typing import Any, BinaryIO, Final, Self, cast

import lmdb

from coord.model.errors import CorruptionError, StorageError
from coord.model.limits import MAP_BYTES
from coord.store.engine.durability import sync_all
from coord.store.engine.freeze_guard import FreezeGuard
from coord.store.engine.kv import ReadTxn, Table, WriteTxn
from coord.store.engine.worker import outcome_of
from coord.store.engine.writeback import Writeback

DATA_FILE: Final = "data.mdb"
_LIB_VERSION: Final = 0
"""LMDB 0.9 files. py-lmdb 3 also bundles LMDB 1.0, whose files 0.9 cannot read."""
_TABLES_MAX: Final = 32
_READERS_MAX: Final = 256
_META_PAGES: Final = 2
_SPARE_TXNS: Final = 4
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
"""What LMDB raises when it meets a page that is not what it wrote. The last four would else be
answers to mistakes of ours."""


class LmdbReadTxn:
    """A reader. ``get`` is py-lmdb's bound C method."""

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
        """Records with start <= key < stop, ascending."""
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
        """Records with start <= key < stop, descending."""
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
        """Keys with start <= key < stop, ascending; values are not touched."""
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
        """Number of records in the table."""
        return self._txn.stat(cast("Any", db))["entries"]

    def close(self) -> None:
        """End the transaction."""
        self._guard.wait()
        self._txn.abort()

    def renew(self, env: lmdb.Environment) -> None:
        """Let go of the pinned state and pin the newest one (py-lmdb keeps aborted readers for
        reuse, so this is cheap)."""
        self.close()
        self._txn = env.begin()
        self.get = self._txn.get

    @property
    def handle(self) -> lmdb.Transaction[bytes]:
        """py-lmdb's transaction, for the copy of the environment it pins."""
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
    """Where pages have changed places a walk along them may go in a circle, for ever."""
    return CorruptionError(f"{name}: keys out of order: {after.hex()} follows {before.hex()}")


class LmdbWriteTxn(LmdbReadTxn):
    """The writer. ``put`` and ``delete`` are py-lmdb's bound C methods."""

    __slots__ = ("_env", "delete", "put")

    put: Callable[..., Any]
    delete: Callable[..., Any]

    def __init__(self, txn: lmdb.Transaction[bytes], env: LmdbEnvironment) -> None:
        super().__init__(txn, env.name, env.guard)
        self._env = env
        self.put = txn.put
        self.delete = txn.delete

    def discard(self, key: bytes, *, db: Table) -> None:
        """Remove ``key``, if there is one."""
        self.delete(key, db=db)

    def commit(self) -> None:
        """Commit; durable when the environment syncs every commit. Raises StorageError,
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

    def abort(self) -> None:
        """Drop the changes; harmless after ``commit``."""
        self._txn.abort()


class LmdbEnvironment:
    """Tables in ``directory/data.mdb``. Make it with ``open_environment``."""

    failures: tuple[type[Exception], ...] = (lmdb.Error,)
    damage: tuple[type[Exception], ...] = DAMAGE

    def __init__(self, env: lmdb.Environment, file: Path) -> None:
        self.name = str(file)
        self.commit_checksum: int | None = None
        self._env = env
        self._readonly = env.flags()["readonly"]
        self._tables: dict[str, Any] = {}
        self.writeback = None if env.flags()["sync"] else Writeback(file)
        self.guard = FreezeGuard(None if self._readonly else file.parent)

    def expect_commit(self, size: int) -> None:
        """Announce that the next commit writes about ``size`` bytes of whole pages."""
        if self.writeback is not None:
            self.writeback.expected_bytes = size

    def is_writing_back(self) -> bool:
        """Whether a large commit should wait for earlier ones to reach the disk."""
        return self.writeback is not None and self.writeback.is_busy()

    @staticmethod
    def in_thread(
        job: Callable[[], None], must_block: Callable[[], bool] = lambda: False
    ) -> Generator[None, None, None]:
        """Run a write transaction on a thread, since a large commit cannot be divided. A step waits
        for the thread only if ``must_block``; closing the generator always does. Raises as ``job``
        does."""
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
        """Handle of a table, made if missing. Raises StorageError."""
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
        """Begin writing; waits for another writer. Raises StorageError, CorruptionError."""
        try:
            self._env.reader_check()  # a reader that was killed would pin its pages for good
            return LmdbWriteTxn(self._env.begin(write=True), self)
        except lmdb.Error as error:
            raise self._not_begun("write", error) from error

    def _not_begun(self, what: str, error: lmdb.Error) -> StorageError:
        """A file that has outgrown the map of its only writer has not grown: its meta page is
        damaged. That of another process may have."""
        outgrown = isinstance(error, lmdb.MapResizedError) and not self._readonly
        kind = CorruptionError if outgrown or isinstance(error, DAMAGE) else StorageError
        return kind(f"{self.name}: cannot {what}: {error}")

    def refresh(self, txn: ReadTxn) -> ReadTxn:
        """Move a reader to the newest committed state."""
        assert isinstance(txn, LmdbReadTxn)
        txn.renew(self._env)
        return txn

    def sync(self) -> None:
        """Flush everything committed to the disk. Raises StorageError."""
        try:
            self._env.sync(True)
        except lmdb.Error as error:
            raise StorageError(f"{self.name}: sync failed: {error}") from error

    def used_bytes(self) -> int:
        """Bytes of all pages in use by tables opened so far."""
        page = 0
        pages = 0
        self.guard.wait()
        with self._env.begin() as txn:
            for handle in self._tables.values():
                stat = txn.stat(handle)
                page = stat["psize"]
                pages += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return page * pages

    @contextmanager
    def copy(self, txn: ReadTxn) -> Iterator[BinaryIO]:
        """A compacted copy of the state that ``txn`` pins, to be read to its end. Another thread
        makes it, without holding the interpreter's lock. Raises StorageError once it has ended."""
        source, sink = os.pipe()
        outcomes: list[BaseException | None] = []

        def work() -> None:
            outcomes.append(outcome_of(lambda: self._copy_to(sink, txn)))
            os.close(sink)

        # A daemon, as its reader is: whoever stops reading ends it.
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
        """Close; all transactions must have ended."""
        self._tables.clear()
        self.guard.close()
        self._env.close()


def sync_directory(directory: Path) -> None:
    """Make the names in a directory durable (a rename is not before this)."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_all(fd)
    finally:
        os.close(fd)


def sync_file(file: Path) -> None:
    """Make a file's content durable."""
    fd = os.open(file, os.O_RDONLY)
    try:
        sync_all(fd)
    finally:
        os.close(fd)


def environment_exists(directory: Path) -> bool:
    """An environment was made there once; it may be damaged."""
    return directory.is_dir()


def create_environment(
    directory: Path,
    *,
    map_bytes: int = MAP_BYTES,
    meta: Iterable[tuple[bytes, bytes]] = (),
) -> None:
    """Make an environment at ``directory`` that holds the records ``meta`` in a table of that
    name, so that a crash at any point leaves either nothing there or all of it. Raises
    StorageError."""
    fresh = directory.with_name(directory.name + ".new")
    if fresh.exists():
        shutil.rmtree(fresh)
    try:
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
    map_bytes: int = MAP_BYTES,
) -> LmdbEnvironment:
    """Open an environment that ``create_environment`` made.

    ``sync=False``: commits survive the process, not the machine. Raises CorruptionError if its
    file is missing, empty or not LMDB's; StorageError for other failures of the disk.
    """
    file = directory / DATA_FILE
    try:
        size = file.stat().st_size
    except FileNotFoundError as error:
        raise CorruptionError(f"{file}: missing, though its directory exists") from error
    except OSError as error:
        raise StorageError(f"{file}: {error.strerror}") from error
    if size < _META_PAGES * 4096:
        # LMDB would take it for a new file: in a directory that had one, that is lost data.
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
    """Open an environment only to read it. ``live``: another process uses it. Raises
    CorruptionError, StorageError."""
    file = directory / DATA_FILE
    if not file.exists():
        raise CorruptionError(f"{file}: missing, though its directory exists")
    try:
        env = _open(directory, sync=True, readonly=True, map_bytes=MAP_BYTES, lock=live)
    except DAMAGE as error:
        raise CorruptionError(f"{file}: not a readable LMDB 0.9 file: {error}") from error
    except lmdb.Error as error:
        raise StorageError(f"{file}: cannot open: {error}") from error
    try:
        if live:
            env.reader_check()  # a reader that was killed would pin its pages for good
        return LmdbEnvironment(env, file)
    except BaseException:
        env.close()
        raise


def damage_of(error: BaseException) -> CorruptionError | None:
    """What ``error`` says about a file, if it says that a file is damaged."""
    if isinstance(error, CorruptionError):
        return error
    if isinstance(error, struct.error):
        return CorruptionError(f"a record is truncated: {error}")
    return CorruptionError(f"LMDB: {error}") if isinstance(error, DAMAGE) else None


def open_image(file: Path) -> LmdbEnvironment:
    """Open a file that nobody writes (a snapshot), read-only and without a lock file. Check its
    structure first. Raises CorruptionError."""
    try:
        env = _open(file, sync=True, readonly=True, map_bytes=MAP_BYTES, lock=False, subdir=False)
    except lmdb.Error as error:
        raise CorruptionError(f"{file}: not a readable LMDB 0.9 file: {error}") from error
    return LmdbEnvironment(env, file)


def _open(
    path: Path,
    *,
    sync: bool,
    readonly: bool,
    map_bytes: int,
    lock: bool = True,
    subdir: bool = True,
) -> lmdb.Environment:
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
        readahead=True,  # Otherwise an uncached value of 1 MiB takes 256 reads in a row.
        meminit=True,  # Otherwise unused parts of pages carry heap memory, such as passwords.
        lib_version=_LIB_VERSION,
    )
