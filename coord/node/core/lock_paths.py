"""Deletes the znodes of locks that are no longer in use, so that they do not accumulate.

A *lock path* is the parent znode of a lock's contenders. The lock recipe creates it with a fixed
value, the *mark*, which identifies it as a lock. The leader deletes unused lock paths with ordinary
conditional transactions, which servers of any release can apply.

A client of coord 0.1.0 can fail if its lock path vanishes. When such a client requests a lock,
``keep_lock_path`` tries to exempt the path from deletion, or to recreate it if it is missing.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from coord.model import commands
from coord.model import requests as rq
from coord.model.acl import CREATE, STEP_BYTES, SUPER, UNPACED_BYTES_MAX, Acl, Identity, unpack
from coord.model.authorization import allows
from coord.model.errors import BadArgumentsError
from coord.model.inheritance import recipe_path_acl
from coord.model.paths import check_path, parent_of
from coord.model.recipes import CONTENDER, LOCK_PATH_TTL_MS, MARKS, is_lock_mark
from coord.model.steps import to_end
from coord.model.znode import CreateMode, Stat
from coord.store.query.history import node_before

if TYPE_CHECKING:
    from coord.store.query.reader import TreeReader

IDLE_MS: Final = 30_000
"""The minimum time between the starts of two scans by the same server."""
SCAN_BATCH: Final = 500
BATCH_ACL_BYTES: Final = 4 * STEP_BYTES
"""The approximate limit on the ACL bytes that one batch of a scan examines. Small ACLs (up to
UNPACED_BYTES_MAX) do not count."""
ACL_BYTES_MAX: Final = 8 * STEP_BYTES
"""The longest ACL that the sweeper decodes, so as not to block the event loop. A lock path is kept
if its ACL or its parent's ACL exceeds this size."""
_RESTORED_DEPTH_MAX: Final = 16
"""The most paths that ``keep_lock_path`` creates again for one lock request: the lock path, and any
ancestors that are lock paths too."""
_DELETION_RECORDS_MAX: Final = 2
"""Deleting a lock path makes two changes: it sets the ACL and deletes the znode. The journal
therefore needs at most this many extra records to store them."""
_CONTENDER_SUFFIX: Final = f"/{CONTENDER}"


class LockPathSweeper:
    """Deletes unused lock paths. Each scan visits the childless lock paths in batches, and skips
    any that have had children since the previous scan began."""

    def __init__(self) -> None:
        self._cursor: bytes | None = None
        self._unexamined: deque[str] = deque()
        self._next_scan_ms = 0
        self._scan_revision = 0
        self._previous_revision = 0

    @property
    def is_scanning(self) -> bool:
        return self._cursor is not None or bool(self._unexamined)

    def deletions(self, reader: TreeReader, log_ms: int) -> list[bytes]:
        if not self.is_scanning:
            if log_ms < self._next_scan_ms:
                return []
            self._next_scan_ms = log_ms + IDLE_MS
            self._previous_revision, self._scan_revision = self._scan_revision, reader.revision
        if not self._unexamined:
            paths, self._cursor = reader.childless_with_ttl(
                LOCK_PATH_TTL_MS, self._cursor, SCAN_BATCH
            )
            self._unexamined.extend(paths)
        found, room = [], BATCH_ACL_BYTES
        while self._unexamined and room > 0:
            path = self._unexamined.popleft()
            own, parent = reader.packed_acl(path), reader.packed_acl(parent_of(path))
            if own is None or parent is None:
                continue
            room -= sum(len(it) for it in (own, parent) if len(it) > UNPACED_BYTES_MAX)
            if command := self._deletion(reader, path, own, parent):
                found.append(command)
        return found

    def _deletion(self, reader: TreeReader, path: str, own: bytes, parent: bytes) -> bytes | None:
        stat = Stat.unpack(reader.stat(path) or b"")
        # Keep a path whose data or ACL was ever set, or whose children have changed since the
        # previous scan began. The pzxid check also catches a path that was used, or deleted and
        # created again, after this scan listed it.
        if stat.version or stat.aversion or stat.pzxid > self._previous_revision:
            return None
        if max(len(own), len(parent)) > ACL_BYTES_MAX:
            return None
        acl = unpack(own)
        # A client may create the path again with the inherited ACL. If the current ACL is
        # different, deleting the path could change who can take the lock.
        if set(acl) != set(recipe_path_acl(parent_of(path), unpack(parent))):
            return None
        found = reader.get(path)
        if found is None or not is_lock_mark(found[0]):
            return None
        operations = (
            rq.Compare(path, "mzxid", "=", stat.mzxid),
            # This SetAcl only makes the transaction fail if the ACL has changed meanwhile. No other
            # operation can check the ACL version.
            rq.SetAcl(path, acl, 0),
            rq.Delete(path, 0),
        )
        return _transaction((SUPER,), *operations)


def is_old_contender(create: rq.Create) -> bool:
    """Whether this looks like a 0.1.0 client's lock request. Later clients use a transaction."""
    is_named = create.path.endswith(_CONTENDER_SUFFIX)
    return is_named and create.mode == CreateMode.EPHEMERAL_SEQUENTIAL


def keep_lock_path(reader: TreeReader, create: rq.Create, who: tuple[Identity, ...]) -> list[bytes]:
    """Return commands that ensure that the lock path exists for a 0.1.0 client's lock request.
    Propose them before the request, ``create``.

    The log may hold a deletion of the path that ``reader`` does not show yet, so the commands cover
    both cases. If the path exists, one command rewrites its mark. That raises the path's version,
    which exempts it from deletion. If the path is missing, the other commands recreate it.
    Repeating the commands is harmless.
    """
    path, mark = create.path.removesuffix(_CONTENDER_SUFFIX), MARKS["lock"]
    try:
        check_path(path)
    except BadArgumentsError:
        return []
    found = _deletable(reader, path) or _deleted(reader, path)
    if found is None or found[0] != mark or not allows(path, found[1], CREATE, who):
        return []
    # Rewrite the mark as the superuser, because a client that may take the lock need not have WRITE
    # permission on its path.
    keep = _transaction((SUPER,), rq.Compare(path, "value", "=", mark), rq.Set(path, mark, 0))
    restore: list[bytes] = []
    while found is not None and len(restore) < _RESTORED_DEPTH_MAX:
        restore.append(_transaction(who, rq.Create(path, *found, int(CreateMode.PERSISTENT), 0)))
        path = parent_of(path)
        found = _deletable(reader, path) or _deleted(reader, path)
    return [keep, *reversed(restore)]


def _deletable(reader: TreeReader, path: str) -> tuple[bytes, tuple[Acl, ...]] | None:
    """The data and ACL of a lock path that the leader may delete once it is unused, or None."""
    if reader.ttl_ms(path) != LOCK_PATH_TTL_MS:
        return None
    found, packed = reader.get(path), reader.packed_acl(path) or b""
    if not found or len(packed) > ACL_BYTES_MAX or not _is_unchanged_lock(*found):
        return None
    return found[0], unpack(packed)


def _deleted(reader: TreeReader, path: str) -> tuple[bytes, tuple[Acl, ...]] | None:
    """The data and ACL of a lock path that the leader appears to have deleted, or None if the path
    exists or the retained history has no such deletion."""
    row = None if reader.stat(path) else reader.journal().row_at(reader.last_revision(path))
    if row is None or row.session or row.spilled > _DELETION_RECORDS_MAX:
        return None
    old = to_end(node_before(reader.journal, path, row.revision))
    return (old[0], unpack(old[2])) if old and _is_unchanged_lock(old[0], old[1]) else None


def _is_unchanged_lock(data: bytes, packed_stat: bytes) -> bool:
    stat = Stat.unpack(packed_stat)
    return is_lock_mark(data) and not stat.version and not stat.aversion


def _transaction(who: tuple[Identity, ...], *operations: rq.Operation) -> bytes:
    return commands.encode_write(rq.Multi(operations), 0, 0, 0, 0, who)
