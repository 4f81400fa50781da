"""A temporary table of znodes in ZooKeeper's stored form, so that a tree need not fit in memory."""

from __future__ import annotations

import sqlite3
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from coord.model.acl import READ_ONLY, Acl
from coord.model.errors import StorageError
from coord.model.paths import CONFIG, RESERVED, ROOT
from coord.protocol.zookeeper import jute
from coord.store.tables.schema import HASH_BYTES, PathKeys

READ_ONLY_ACL: Final = jute.packed_acl(READ_ONLY)
SYSTEM_PATHS: Final = tuple(path.encode() for path in (ROOT, *RESERVED))
CONFIG_PATH: Final = CONFIG.encode()


class Znode(NamedTuple):
    """A znode. The fields from ``czxid`` on are ZooKeeper's StatPersisted."""

    path: bytes
    data: bytes | None
    acl: bytes
    """The Jute-encoded ACL."""
    czxid: int = 0
    mzxid: int = 0
    ctime_ms: int = 0
    mtime_ms: int = 0
    version: int = 0
    created: int = 0
    """The sequence counter, which counts child creations and numbers the next sequential child."""
    aversion: int = 0
    owner: int = 0
    """The signed id of the owning session, a marker for a container or a TTL, or 0."""
    pzxid: int = 0


_FIELDS: Final = ", ".join(Znode._fields)
_SCHEMA: Final = f"""
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA cache_size = -65536;
    CREATE TABLE znodes (key BLOB NOT NULL UNIQUE, scan, {_FIELDS});
    CREATE INDEX owners ON znodes (owner) WHERE owner != 0;
    BEGIN;
"""
_SELECT: Final = f"SELECT {_FIELDS} FROM znodes "  # noqa: S608 - constants
_PUT: Final = f"REPLACE INTO znodes VALUES (?, ?{', ?' * len(Znode._fields)})"  # noqa: S608


@lru_cache(maxsize=1_024)
def decoded_acl(acl: bytes) -> tuple[Acl, ...]:
    return jute.Body(acl, 0, len(acl)).acl()


def parent_of(path: bytes) -> bytes:
    """The parent's path; the root is its own parent."""
    return path[: path.rfind(b"/")] or b"/"


def is_within(path: bytes, roots: Sequence[bytes]) -> bool:
    return any(path == root or path.startswith(root.rstrip(b"/") + b"/") for root in roots)


@contextmanager
def staged(directory: Path | None = None) -> Iterator[Staging]:
    """Yield an empty table, stored under ``directory`` or the system's temporary directory.
    Raises StorageError, OSError."""
    with tempfile.TemporaryDirectory(prefix="coord-staging-", dir=directory) as temporary:
        try:
            with closing(
                sqlite3.connect(Path(temporary, "znodes"), isolation_level=None)
            ) as database:
                database.executescript(_SCHEMA)
                yield Staging(database)
        except sqlite3.OperationalError as error:
            raise StorageError(f"{temporary}: {error}") from error


class Staging:
    """A source's znodes. For a source on disk, the open sessions are included too."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self.zxid = 0
        self.election_zxid = 0
        """The zxid at which the source's last epoch began, or 0 if unknown. Clients can see this
        zxid even if that epoch has no writes."""
        self.sessions: dict[int, int] = {}
        """Timeout in milliseconds, by signed session id."""
        self._database = database
        self._keys = PathKeys()
        self._scan = 0

    def __len__(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM znodes").fetchone()[0])

    def get(self, path: bytes) -> Znode | None:
        return next(self._select("WHERE key = ?", self._keys.key(path)), None)

    def put(self, znodes: Iterable[Znode]) -> None:
        key, scan = self._keys.key, self._scan
        self._database.executemany(_PUT, ((key(znode[0]), scan, *znode) for znode in znodes))

    def delete(self, path: bytes) -> None:
        """Remove a znode if it exists, but not its children."""
        self._database.execute("DELETE FROM znodes WHERE key = ?", (self._keys.key(path),))

    def delete_subtree(self, root: bytes) -> int:
        return self._database.execute(
            "DELETE FROM znodes WHERE path = ? OR (path > ? AND path < ?)",
            (root, root + b"/", root + b"0"),  # "0" follows "/" in ASCII.
        ).rowcount

    def clear(self) -> None:
        self._database.execute("DELETE FROM znodes")
        self.zxid, self.sessions = 0, {}

    def add_system_znodes(self) -> None:
        for path in SYSTEM_PATHS:
            if self.get(path) is None:
                acl = READ_ONLY_ACL if path == CONFIG_PATH else jute.OPEN_ON_WIRE
                self.put([Znode(path, b"", acl)])

    def owned_by(self, session: int) -> list[bytes]:
        return [znode.path for znode in self._select("WHERE owner = ? AND owner != 0", session)]

    def owners(self) -> dict[int, int]:
        query = "SELECT owner, count(*) FROM znodes WHERE owner != 0 GROUP BY 1"
        return dict(self._database.execute(query))

    def longer_than(self, size: int) -> list[bytes]:
        query = "SELECT path FROM znodes WHERE length(path) + length(data) > ? ORDER BY path"
        return [path for (path,) in self._database.execute(query, (size,))]

    def acl_uses(self) -> list[tuple[bytes, int, bytes]]:
        """Return (ACL, number of znodes, first path) for each ACL except OPEN_ACL_UNSAFE."""
        query = "SELECT acl, count(*), min(path) FROM znodes WHERE acl != ? GROUP BY 1"
        return list(self._database.execute(query, (jute.OPEN_ON_WIRE,)))

    def acls(self) -> list[bytes]:
        return [acl for (acl,) in self._database.execute("SELECT DISTINCT acl FROM znodes")]

    def newest_zxid(self) -> int:
        query = "SELECT max(max(mzxid, pzxid)) FROM znodes"
        return int(self._database.execute(query).fetchone()[0] or 0)

    def descendants(self, root: bytes) -> Iterator[Znode]:
        """The znodes below ``root``, which must not be "/"."""
        return self._select("WHERE path > ? AND path < ? ORDER BY path", root + b"/", root + b"0")

    def unordered(self) -> Iterator[Znode]:
        """All znodes, in the order that is fastest to read."""
        return self._select("")

    def by_path(self, *, reverse: bool = False) -> Iterator[Znode]:
        """All znodes, parents before their children unless reversed."""
        # Sorting only the paths keeps the data out of SQLite's temporary files.
        query = "SELECT path FROM znodes ORDER BY path"
        for (path,) in self._database.execute(query + " DESC" if reverse else query):
            znode = self.get(path)
            assert znode is not None, "the table does not change meanwhile"
            yield znode

    def by_key(self) -> Iterator[tuple[Znode, int]]:
        """All znodes with their child counts, in the order of the store's keys."""
        query = "SELECT substr(key, 1, ?), count(*) FROM znodes GROUP BY 1"
        counts = dict(self._database.execute(query, (HASH_BYTES,)))
        prefix = self._keys.prefix
        for znode in self._select("ORDER BY key"):
            path = znode[0]
            # The root's key has the same prefix as its children's keys, so subtract the root.
            yield znode, counts[prefix(b"")] - 1 if path == b"/" else counts.get(prefix(path), 0)

    def orphans(self) -> list[bytes]:
        return [znode.path for znode in self.by_path() if self.get(parent_of(znode.path)) is None]

    def begin_scan(self) -> None:
        """Begin a scan. To survive ``sweep``, a znode must now be passed to ``put`` or ``keep``."""
        self._scan += 1

    def keep(self, path: bytes) -> None:
        """Record that the current scan found this znode unchanged."""
        key = self._keys.key(path)
        self._database.execute("UPDATE znodes SET scan = ? WHERE key = ?", (self._scan, key))

    def sweep(self) -> int:
        """Remove the znodes that the current scan did not find, and return their number."""
        return self._database.execute("DELETE FROM znodes WHERE scan < ?", (self._scan,)).rowcount

    def _select(self, clause: str, *values: object) -> Iterator[Znode]:
        return map(Znode._make, self._database.execute(_SELECT + clause, values))
