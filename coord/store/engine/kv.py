"""Key-value engine interface: ordered byte tables, snapshot-isolated readers, one atomic writer.

``LmdbEnvironment`` implements it on a file. ``MemoryEnvironment`` implements it for tests and the
simulator, and can drop unsynced commits. Both pass the same tests.

``get``, ``put`` and ``delete`` have py-lmdb's signatures, so its C methods need no wrapper.

Rules:

1. A key is 1 to 511 bytes long; values may be empty.
2. There is at most one write transaction. A second ``write()`` waits (LMDB, on another thread) or
   fails.
3. A transaction must not write to a table while it has an open scan of that table.
4. A table must be opened before any transaction that uses it begins.
5. One thread at a time may use a transaction. A write transaction stays on its first thread.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import TracebackType
from typing import Final, Protocol, Self

KEY_BYTES_MAX: Final = 511
"""The longest key that LMDB 0.9 accepts."""


class Table(Protocol):
    """An opaque table handle from ``Environment.table``, valid only in that environment."""


class ReadTxn(Protocol):
    """A consistent view of the environment. Except for ``write_behind.LiveView``, it excludes later
    commits until refreshed.

    Reads may raise ``Environment.failures`` as well as StorageError.
    """

    def get(self, key: bytes, default: None, db: Table, /) -> bytes | None:
        """The value of ``key``, or None."""
        ...

    def scan(
        self, db: Table, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Records with start <= key < stop (None: to the end), ascending. Stopping early is
        safe."""
        ...

    def scan_back(
        self, db: Table, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """The same records as ``scan``, descending."""
        ...

    def scan_keys(self, db: Table, start: bytes, stop: bytes | None = None) -> Iterator[bytes]:
        """The keys of the same records as ``scan``."""
        ...

    def count(self, db: Table) -> int: ...

    def close(self) -> None:
        """Release the state that this transaction pins. Idempotent."""
        ...

    def __enter__(self) -> Self: ...

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close; a write transaction that was not committed is aborted."""
        ...


class WriteTxn(ReadTxn, Protocol):
    """The write transaction. It sees its own changes, which others see only after ``commit``."""

    def put(self, key: bytes, value: bytes, *, db: Table) -> object: ...

    def delete(self, key: bytes, *, db: Table) -> bool:
        """Remove ``key``; False if there was none."""
        ...

    def discard(self, key: bytes, *, db: Table) -> None:
        """Remove ``key`` if it exists. Unlike ``delete``, this does not report whether it existed,
        which can save the engine a lookup."""
        ...

    def commit(self) -> None:
        """Make the changes visible, and durable if the environment syncs every commit.

        After a StorageError it is unknown whether the changes survive. If the environment syncs
        every commit, the process must exit without acknowledging them, because a retried fsync can
        report success for lost data.
        """
        ...

    def abort(self) -> None:
        """Drop the changes. Idempotent, harmless after ``commit``."""
        ...


class Environment(Protocol):
    """A set of tables with one writer and any number of readers."""

    name: str
    """The name used in error messages, such as the path of the file."""
    failures: tuple[type[Exception], ...]
    """The engine's own exceptions, which reads, ``put`` and ``delete`` may raise."""
    damage: tuple[type[Exception], ...]
    """The subset of ``failures`` that is treated as corruption."""
    commit_checksum: int | None
    """A nonzero 32-bit checksum of the Raft log's metadata and tail, which ``RaftLog`` sets before
    committing. A newly opened environment has the newest commit's checksum here, or None if that is
    unknown. At startup, ``RaftLog`` recomputes it, and a mismatch shows that a write was lost."""

    def table(self, name: str) -> Table:
        """Open a table, which must happen before any transaction that uses it begins. A writable
        environment creates it if it is missing."""
        ...

    def read(self) -> ReadTxn:
        """Begin reading the newest committed state."""
        ...

    def write(self) -> WriteTxn: ...

    def refresh(self, txn: ReadTxn) -> ReadTxn:
        """Move a long-lived reader to the newest committed state, and return the reader to use.
        Scans and bound methods of the old reader may become invalid."""
        ...

    def sync(self) -> None:
        """Make all commits durable. A ``WriteBehind`` must be flushed first. Raises
        StorageError."""
        ...

    def used_bytes(self) -> int:
        """The approximate size of the stored records and index pages, excluding free pages."""
        ...

    def close(self) -> None:
        """Close; all transactions must have ended. Idempotent."""
        ...
