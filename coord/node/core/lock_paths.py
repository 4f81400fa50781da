"""Finds the lock paths that a recipe created and that are no longer in use.

The leader deletes them with ordinary conditional transactions, which every release can apply.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model import commands
from coord.model import requests as rq
from coord.model.acl import SUPER
from coord.model.inheritance import recipe_path_acl
from coord.model.paths import parent_of
from coord.model.recipes import LOCK_PATH_TTL_MS, is_lock_mark
from coord.model.znode import Stat

if TYPE_CHECKING:
    from coord.store.query.reader import TreeReader

IDLE_MS: Final = 30_000
"""The least time between scans. Paths in use stay: 0.1.0 clients fail if one vanishes mid-call."""
SCAN_BATCH: Final = 500


class LockPathSweeper:
    """Scans in batches for paths that have been empty since the previous scan began."""

    def __init__(self) -> None:
        self._cursor: bytes | None = None
        self._next_scan_ms = 0
        self._scan_revision = 0
        self._previous_revision = 0

    @property
    def is_scanning(self) -> bool:
        """Whether the current scan has more batches."""
        return self._cursor is not None

    def deletions(self, reader: TreeReader, log_ms: int) -> list[bytes]:
        """The commands to propose for the next batch."""
        if self._cursor is None:
            if log_ms < self._next_scan_ms:
                return []
            self._next_scan_ms = log_ms + IDLE_MS
            self._previous_revision, self._scan_revision = self._scan_revision, reader.revision
        paths, self._cursor = reader.childless_with_ttl(LOCK_PATH_TTL_MS, self._cursor, SCAN_BATCH)
        return [command for path in paths if (command := self._deletion(reader, path))]

    def _deletion(self, reader: TreeReader, path: str) -> bytes | None:
        own, parent = reader.acl(path), reader.acl(parent_of(path))
        if own is None or parent is None:
            return None
        acl, stat = own[0], Stat.unpack(own[1])
        if stat.version or stat.aversion or stat.pzxid > self._previous_revision:
            return None
        # With another ACL, deleting the path would change who can take the lock.
        if set(acl) != set(recipe_path_acl(parent_of(path), parent[0])):
            return None
        found = reader.get(path)
        if found is None or not is_lock_mark(found[0]):
            return None
        operations = (
            rq.Compare(path, "mzxid", "=", stat.mzxid),
            rq.SetAcl(path, acl, 0),  # The only operation that checks the ACL version.
            rq.Delete(path, 0),
        )
        return commands.encode_write(rq.Multi(operations), 0, 0, 0, 0, (SUPER,))
