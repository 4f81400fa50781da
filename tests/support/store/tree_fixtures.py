"""Helpers for tests of the state machine: a log, failing disks and table dumps."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any, Self

import msgpack
import pytest

from coord.model import commands, requests
from coord.model.acl import OPEN, Acl, Identity
from coord.model.commands import STAMP
from coord.model.errors import StorageError
from coord.model.features import FEATURE_LEVEL
from coord.model.znode import CreateMode, Stat
from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.apply.applied import Applied, AppliedBatch, ApplyLimits
from coord.store.apply.state_machine import StateMachine
from coord.store.engine.kv import Environment, Table, WriteTxn
from coord.store.engine.lmdb_kv import create_environment, open_environment
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.query.reader import TreeReader
from coord.store.tables import schema
from coord.store.tables.records import Records
from coord.store.tables.schema import TOMBSTONE_BLOB, TOMBSTONE_NODE, U64, Tables, open_tables
from coord.store.tables.state import load_state
from coord.store.tables.write_behind import WriteBehind
from coord.store.tables.znode_record import BLOB, CONTAINER, TTL, Node

MAP_BYTES = 64 * 1024 * 1024
Entry = tuple[EntryKind, bytes]


def changes_of(
    reader: TreeReader, path: str, before: int | None = None, limit: int | None = None
) -> list[dict[str, Any]]:
    """The newest changes of a path."""
    return list(islice(reader.past(path, before), limit))


def slices_of(first: int, entries: list[Entry]) -> list[LogSlice]:
    """Group consecutive entries of the same kind into slices."""
    slices: list[LogSlice] = []
    for index, (kind, payload) in enumerate(entries, first):
        if slices and slices[-1].kind is kind:
            slices[-1].extend([payload])
        else:
            slices.append(LogSlice(Index(index), Term(1), kind, [payload]))
    return slices


def contents(env: Environment) -> dict[str, dict[bytes, bytes]]:
    """Every record of every table, as they are after a flush."""
    if isinstance(env, WriteBehind):
        env = env.flushed_engine()
    tables = open_tables(env)
    with env.read() as txn:
        return {
            name: dict(txn.scan(table, b""))
            for name, table in zip(Tables._fields, tables, strict=True)
        }


def history_size(env: Environment) -> int:
    """The size of the history in bytes, as of the last flush."""
    with env.read() as txn:
        state = load_state(txn, open_tables(env))
    assert state is not None
    return state.history_size


def _bytes_of(records: dict[bytes, bytes]) -> int:
    return sum(len(key) + len(record) for key, record in records.items())


def check_structure(env: Environment) -> None:
    """Check that no blob, tombstone or index entry is orphaned or missing, and that the recorded
    size of the history is right."""
    tables = contents(env)
    nodes = {key: (Node.of(record), record) for key, record in tables["nodes"].items()}
    blobs = {record[node.data_at :] for node, record in nodes.values() if node.flags & BLOB}
    tombstone_rows = [
        (tombstone[8:9], tombstone[9:], tombstone[:8]) for tombstone in tables["graves"]
    ]
    deleted_blobs = [key for what, key, _ in tombstone_rows if what == TOMBSTONE_BLOB]
    assert sorted(tables["blobs"]) == sorted([*blobs, *deleted_blobs])
    assert history_size(env) == _bytes_of(tables["journal"]) + _bytes_of(
        {key: tables["blobs"][key] for key in deleted_blobs}
    )
    tombstones = {key: revision for what, key, revision in tombstone_rows if what == TOMBSTONE_NODE}
    assert {key: record[4:] for key, record in tables["gone"].items()} == tombstones
    assert not tombstones.keys() & nodes.keys()
    owned = {U64.pack(node.owner) + key for key, (node, _) in nodes.items() if node.owner}
    assert tables["ephemerals"].keys() == owned
    assert {key[:8] for key in owned} <= tables["sessions"].keys()
    assert {key[8:] for key in tables["ended_order"]} == tables["ended"].keys()
    assert not tables["ended"].keys() & tables["sessions"].keys()
    waiting = {key for key, (node, _) in nodes.items() if node.flags & (TTL | CONTAINER)}
    assert {key[8:] for key in tables["reap"]} <= waiting


class _FailingTxn:
    """A transaction that fails after ``left`` puts and deletes, or at its commit if sooner."""

    def __init__(self, env: FailingEnvironment, txn: WriteTxn) -> None:
        self._env = env
        self._txn = txn
        self.get = txn.get

    def __getattr__(self, name: str) -> Any:
        return getattr(self._txn, name)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._txn.abort()

    def put(self, key: bytes, value: bytes, *, db: Table) -> object:
        self._env.step()
        return self._txn.put(key, value, db=db)

    def delete(self, key: bytes, *, db: Table) -> bool:
        self._env.step()
        return self._txn.delete(key, db=db)

    def commit(self) -> None:
        if self._env.left is not None:
            self._env.left = 0
            self._env.step()
        self._txn.commit()


class FailingEnvironment:
    """An environment whose writes fail once ``left`` more of them have succeeded."""

    def __init__(self, inner: Environment) -> None:
        self.inner = inner
        self.left: int | None = None
        self.failures = inner.failures
        self.damage = inner.damage
        self.commit_checksum: int | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def write(self) -> Any:
        return _FailingTxn(self, self.inner.write())

    def step(self) -> None:
        """Count one write. Raises StorageError when none is left."""
        if self.left is None:
            return
        if not self.left:
            raise StorageError("the disk failed")
        self.left -= 1


class Log:
    """A log that applies each entry at once. Tests inspect its ``machine`` and ``reader``."""

    def __init__(
        self, env: Environment, limits: ApplyLimits | None = None, level: int = FEATURE_LEVEL
    ) -> None:
        """The tree starts at feature level ``level``. That takes no entry, so the first is 1."""
        self.engine = env
        self.env = WriteBehind(env)
        self.limits = limits
        self.machine = StateMachine(self.env, limits)
        self.reader = TreeReader(self.env)
        self.now_ms = 0
        self.seqs: dict[int, int] = {}
        if self.machine.feature_level < level:
            with self.env.write() as txn:
                facts = Records(txn, open_tables(self.env).facts)
                facts.store(schema.FEATURE_LEVEL, schema.NO_CRC + msgpack.packb(level))
                txn.commit()
            self.reopen()

    def apply_all(self, *entries: bytes, kind: EntryKind = EntryKind.NORMAL) -> AppliedBatch:
        """Apply commands as one batch."""
        stamp = STAMP.pack(1_000_000 + self.now_ms, self.now_ms)
        payloads = [stamp + one if kind is EntryKind.NORMAL else one for one in entries]
        first = Index(self.machine.applied_index + 1)
        batch = self.machine.apply([LogSlice(first, Term(1), kind, payloads)])
        self.reader.refresh()
        return batch

    def apply(self, command: bytes) -> Applied:
        return self.apply_all(command).results[0]

    def skip_to(self, index: int) -> None:
        """Apply empty entries up to an index."""
        count = index - self.machine.applied_index
        if count > 0:
            self.apply_all(*[b""] * count, kind=EntryKind.NOOP)

    def open_session(self, address: str = "10.0.0.1:5") -> int:
        """Open a session and return its id."""
        opened = self.apply(commands.open_session(10_000, b"hash", address, "test"))
        assert opened.code == 0
        self.seqs[opened.session] = 0
        return opened.session

    def command(
        self, session: int, request: requests.Write, who: tuple[Identity, ...] | None = None
    ) -> bytes:
        """Encode the session's next write, acknowledging all earlier ones. With session 0, the
        write has no sequence number."""
        if not session:
            return commands.encode_write(request, 0, 0, 0, 0, who)
        row = self.machine.sessions.get(session)
        generation = 1 if row is None else row.generation
        self.seqs[session] += 1
        seq = self.seqs[session]
        return commands.encode_write(request, session, generation, seq, seq - 1, who)

    def write(
        self,
        request: requests.Write,
        session: int = 0,
        who: tuple[Identity, ...] | None = None,
    ) -> Applied:
        """Apply the session's next write."""
        return self.apply(self.command(session, request, who))

    def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        mode: CreateMode = CreateMode.PERSISTENT,
        acl: tuple[Acl, ...] = OPEN,
        ttl_ms: int = 0,
        session: int = 0,
        who: tuple[Identity, ...] | None = None,
    ) -> Applied:
        return self.write(requests.Create(path, data, acl, int(mode), ttl_ms), session, who)

    def set(self, path: str, data: bytes, version: int = -1, session: int = 0) -> Applied:
        return self.write(requests.Set(path, data, version), session)

    def delete(self, path: str, version: int = -1, session: int = 0) -> Applied:
        return self.write(requests.Delete(path, version), session)

    def multi(self, *operations: requests.Operation, session: int = 0) -> Applied:
        return self.write(requests.Multi(operations), session)

    def close(self, session: int) -> Applied:
        """Close a session."""
        self.seqs[session] += 1
        seq = self.seqs[session]
        row = self.machine.sessions.get(session)
        return self.apply(
            commands.close_session(session, row.generation if row else 1, seq, seq - 1)
        )

    def stat(self, path: str) -> Stat:
        """The Stat of a node that exists."""
        raw = self.reader.stat(path)
        assert raw is not None, f"{path} exists"
        return Stat.unpack(raw)

    def reopen(self) -> None:
        """Flush the tree, and reload the state machine and the reader from the engine."""
        self.machine.flush_tree()
        self.reader.close()
        self.env = WriteBehind(self.engine)
        self.machine = StateMachine(self.env, self.limits)
        self.reader = TreeReader(self.env)


def make_lmdb(directory: Path) -> Environment:
    create_environment(directory, map_bytes=MAP_BYTES)
    return open_environment(directory, sync=False, map_bytes=MAP_BYTES)


def make_memory(directory: Path) -> Environment:
    del directory
    return MemoryEnvironment()


@pytest.fixture
def log() -> Iterator[Log]:
    """A log over an empty environment in memory."""
    env = MemoryEnvironment()
    made = Log(env)
    yield made
    made.reader.close()
    env.close()


def flush_steps(machine: StateMachine) -> Iterator[None]:
    """``flush_tree`` in steps; entries may be applied between them."""
    machine.flush_step()
    while machine.is_flushing:
        yield
        machine.flush_step()
