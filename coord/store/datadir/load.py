"""Creates a data directory from imported znodes and sessions, for a migration from ZooKeeper.

Records are written directly into the tree, because no command can set a version, a time or a zxid.
Then, as in a restore from a backup, a first snapshot is written, and finally the log.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Final, cast

from coord.model import acl as acls
from coord.model import commands
from coord.model.accounts import Accounts, Edit
from coord.model.errors import InvalidAclError, StorageError, TooLargeError
from coord.model.features import FEATURE_LEVEL
from coord.model.limits import INLINE_DATA_BYTES_MAX, MIB, VALUE_BYTES_MAX
from coord.model.paths import QUOTA, check_path
from coord.model.znode import Stat
from coord.raft.types import Incarnation, Member, MemberRole, Membership
from coord.store.apply import quotas
from coord.store.apply.tree import Tree
from coord.store.datadir import aside, former_cluster, modes, restore
from coord.store.datadir.files import SNAPSHOTS, TREE_PREFIX
from coord.store.datadir.open import INCARNATION_BYTES, tree_map_bytes
from coord.store.engine.kv import Table
from coord.store.engine.lmdb_kv import LmdbWriteTxn
from coord.store.tables import znode_record as records
from coord.store.tables.schema import CRC_BYTES, U64, PathKeys, blob_key, open_tables, seal
from coord.store.tables.sessions import (
    SessionBatch,
    SessionDetails,
    SessionInfo,
    SessionRow,
    SessionTable,
    session_key,
)

_COMMIT_BYTES: Final = 16 * MIB
"""The loader commits after this many bytes, because LMDB keeps uncommitted pages in memory."""
_QUOTAS: Final = QUOTA.encode() + b"/"
_INTERNAL_SCHEMES: Final = frozenset((acls.SUPER[0], acls.PROOF, acls.ROLE, acls.SCOPE))


@contextmanager
def loading(directory: Path, wall_ms: int, map_bytes: int) -> Iterator[Loader]:
    """Lock an empty directory and yield a ``Loader`` that fills it. The imported data is removed
    unless ``Loader.finish`` succeeds.

    ``map_bytes`` is the server's setting ``storage.map_bytes``.

    Raises ForeignDataError, DirectoryInUseError, StorageError.
    """
    restore.require_empty(directory, "import")
    with aside.writing(directory):
        restore.require_empty(directory, "import")
        loader = None
        try:
            # The snapshot directory is created first and the log last. A server refuses to start
            # with a snapshot directory but no log, so it cannot use a half-finished import.
            (directory / SNAPSHOTS).mkdir(modes.SUBDIRECTORY)
            with closing(loader := Loader(directory, wall_ms, map_bytes)):
                yield loader
        except OSError as error:
            raise StorageError(f"{error.filename or directory}: {error.strerror}") from error
        finally:
            if loader is None or not loader.is_finished:
                _clear(directory)


def _clear(directory: Path) -> None:
    for path in sorted(directory.iterdir(), key=lambda path: path.name == SNAPSHOTS):
        if path.name in aside.IS_EMPTY_WITH:
            continue
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink()


class Loader:
    """Writes the imported znodes and sessions into a new tree. The caller supplies every znode,
    including the root and the reserved ones, with correct child counts. The file is smallest if
    znodes are added in key order, because LMDB then fills its pages completely."""

    def __init__(self, directory: Path, wall_ms: int, map_bytes: int) -> None:
        self.size = 0
        """The bytes of keys and records written so far."""
        self.is_finished = False
        self._directory = directory
        self._wall_ms = wall_ms
        self._scratch = restore.Scratch(directory / f"{TREE_PREFIX}0", tree_map_bytes(map_bytes))
        self._keys = PathKeys()
        self._blobs = self._committed = 0
        self._quota_paths: list[bytes] = []
        self._scratch.create()
        with restore.open_machine(self._scratch):
            pass  # Opening the state machine creates the tables and the state record.
        self._env = self._scratch.open()
        self._tables = open_tables(self._env)
        self._txn = cast("LmdbWriteTxn", self._env.write())
        self._is_open = True
        for key in list(self._txn.scan_keys(self._tables.nodes, b"")):
            self._txn.discard(key, db=self._tables.nodes)

    def add_session(self, session: int, timeout_ms: int, secret: bytes, client: str) -> None:
        """Add an open session. Its timeout starts when the cluster first has a leader."""
        details = SessionDetails(sha256(secret).digest(), client, self._wall_ms, b"", ())
        row = SessionRow(SessionInfo.of(session, timeout_ms, "", details), 1, 0, 0, (), 0, 0)
        self._put(self._tables.sessions, session_key(session), row.encode()[CRC_BYTES:])

    def add(
        self,
        path: str,
        data: bytes | None,
        acl: tuple[acls.Acl, ...],
        stat: Stat,
        *,
        is_container: bool = False,
        ttl_ms: int = 0,
    ) -> None:
        """Add a znode. Raises RequestError if the tree cannot hold it unchanged."""
        check_path(path)
        flags = records.CONTAINER if is_container else records.TTL if ttl_ms else 0
        if data is None:
            data, flags = b"", flags | records.NULL
        if len(data) > VALUE_BYTES_MAX:
            raise TooLargeError(f"it has {len(data)} bytes; at most {VALUE_BYTES_MAX} are allowed")
        raw, packed_acl, tables = path.encode(), _packed_acl(acl), self._tables
        key = self._keys.key(raw)
        if len(data) > INLINE_DATA_BYTES_MAX:
            flags |= records.BLOB
            self._blobs += 1
            # A large value is stored separately, under a key that contains the revision that wrote
            # it. An import uses a counter instead. The counter stays far below the cluster's first
            # revision, so the keys of later writes cannot collide with this one.
            blob = blob_key(*divmod(self._blobs, 2**16))
            self._put(tables.blobs, blob, data)
            data = blob
        # Log time, the clock for TTLs, starts at the import's wall-clock time, so a TTL keeps
        # running from the znode's mtime instead of starting again.
        modified_ms = min(max(stat.mtime_ms, 0), self._wall_ms) if ttl_ms else 0
        if ttl_ms:
            data = records.TTL_FIELDS.pack(ttl_ms, modified_ms) + data
        head = records.STAMPED.pack(0, *stat, stat.mzxid)
        record = (
            head + records.pack_shape(flags, len(packed_acl), len(raw)) + raw + packed_acl + data
        )
        self._put(tables.nodes, key, record[CRC_BYTES:])
        if stat.ephemeral_owner:
            self._put(tables.ephemerals, session_key(stat.ephemeral_owner) + key, raw)
        elif ttl_ms and not stat.num_children:
            self._put(tables.reap, U64.pack(ttl_ms + modified_ms) + key, raw)
        elif is_container and stat.cversion and not stat.num_children:
            self._put(tables.reap, U64.pack(0) + key, raw)
        if raw.startswith(_QUOTAS):
            self._quota_paths.append(raw)

    def finish(
        self,
        own: Member,
        others: Sequence[Member],
        revision: int,
        random_bytes: Callable[[int], bytes],
        accounts: list[Edit],
    ) -> int:
        """Complete the directory for the server ``own``, and return the tree's final revision.

        ``own`` is the only voter. ``others`` are listed as joining members. Each starts with an
        empty directory, receives the data and becomes a voter, unless started as an observer. Every
        member gets a new random incarnation. The edits in ``accounts`` create the first users and
        roles.
        """
        self._txn.commit()
        self._close_environment()
        self._count_quotas()
        members = [own, *(replace(other, role=MemberRole.JOINING) for other in others)]
        for at, member in enumerate(members):
            number = 1 + int.from_bytes(random_bytes(INCARNATION_BYTES), "big")
            members[at] = replace(member, incarnation=Incarnation(number))
        meta_members = Membership(tuple(sorted(members, key=lambda member: member.id)))
        cluster_id = restore.begin_anew(self._scratch, random_bytes, revision, self._wall_ms)
        payloads = [commands.raise_feature_level(FEATURE_LEVEL)]
        if accounts:
            payloads.append(commands.edit_accounts(b"", 0, accounts))
        meta = restore.first_snapshot(
            self._directory, self._scratch, meta_members, self._wall_ms, *payloads
        )
        self.close()
        if others:
            # Record the other members, so that this server contacts them at its first start. It
            # delays serving while one of them runs another cluster, such as from a second import.
            peers = {other.id: other.peer for other in others}
            former_cluster.write(self._directory, former_cluster.FormerCluster("", peers, (), 0))
        restore.make_log(self._directory, members[0], cluster_id, meta)
        self.is_finished = True
        return meta.index

    def close(self) -> None:
        self._close_environment()
        shutil.rmtree(self._scratch.path, ignore_errors=True)

    def _close_environment(self) -> None:
        if self._is_open:
            self._is_open = False
            self._txn.abort()
            self._env.close()

    def _put(self, table: Table, key: bytes, body: bytes) -> None:
        record = seal(key, body)
        try:
            if not self._txn.put(key, record, db=table, append=True):
                self._txn.put(key, record, db=table)
        except self._env.failures as error:
            raise StorageError(f"{self._scratch.path}: {error}") from error
        self.size += len(key) + len(record)
        if self.size - self._committed > _COMMIT_BYTES:
            self._txn.commit()
            self._txn, self._committed = cast("LmdbWriteTxn", self._env.write()), self.size

    def _count_quotas(self) -> None:
        """Compute each quota's usage. ZooKeeper does not log it, but recounts it at startup."""
        with restore.open_machine(self._scratch) as (env, machine):
            with env.write() as txn:
                sessions = SessionBatch(SessionTable())
                tree = Tree(txn, open_tables(env), self._keys, sessions, 0, frozenset(), Accounts())
                for raw in self._quota_paths:
                    quotas.after_create(tree, raw)
                txn.commit()
            machine.flush_tree()


@lru_cache(maxsize=1_024)
def _packed_acl(acl: tuple[acls.Acl, ...]) -> bytes:
    for entry in acl:
        if entry.scheme in _INTERNAL_SCHEMES:
            raise InvalidAclError(f"its ACL uses the scheme {entry.scheme}, which coord reserves")
    return records.pack_acl(acl)
