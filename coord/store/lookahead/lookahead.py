"""Executes committed entries out of order, on a private layer over the applied tree.

A short write is *executed* here, by the code that will apply it, if it reads nothing that a
*skipped* entry can change. Its result is then the one that apply will compute. Every other entry is
skipped, and what it can change is noted. An entry whose effects cannot be told stops the lookahead
until it has been applied.

Nothing here changes the tree: all entries are still applied, in order. The tree may advance under
the layer, because it changes only records that the layer hides or that a skipped entry has marked.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from typing import Final, cast

from coord.model import commands, requests
from coord.model.accounts import keys_changed
from coord.model.acl import STEP_BYTES, Identity
from coord.model.commands import STAMP
from coord.model.copying import joined_in_steps
from coord.model.errors import CorruptionError, StorageError
from coord.model.limits import KIB, WRITE_PART_BYTES
from coord.model.paths import parent_of
from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.apply.applied import Applied
from coord.store.apply.dispatch import apply_command
from coord.store.apply.quotas import STATS_SUFFIX, quota_of
from coord.store.apply.state_machine import StateMachine
from coord.store.apply.write_parts import stored_part
from coord.store.apply.writes import apply_writes
from coord.store.engine.kv import Environment
from coord.store.lookahead.footprint import (
    HEAD_FIELDS,
    STRUCTURAL,
    CommandReader,
    Footprint,
    Marks,
    Operation,
    is_system,
)
from coord.store.lookahead.long_transactions import SEARCHABLE_BYTES_MAX, LongTransactions
from coord.store.query.reader import TreeReader
from coord.store.tables.schema import U64, PathKeys, open_tables, successor
from coord.store.tables.sessions import SessionRow
from coord.store.tables.write_behind import BehindTable, WriteBehind
from coord.store.tables.znode_record import Node

SHORT_BYTES: int = 16 * KIB
"""A longer command is skipped. Not Final: the simulator lowers it."""
LONG_BYTES: int = 128 * KIB
"""A longer transaction is skipped before it is decoded. Not Final either."""
SHORT_OPERATIONS: Final = 32
ZNODE_BYTES_MAX: Final = 64 * KIB
"""A short command can take long on a znode with a large ACL or value."""
ENDING_SESSIONS_MAX: Final = 32
"""With more, every znode that has children is assumed to lose one."""
DIRECTORIES_MAX: Final = 500

_WRITES: Final = frozenset(
    {requests.CREATE, requests.DELETE, requests.SET, requests.SET_ACL, requests.MULTI}
)
_ENDS: Final = frozenset({commands.CLOSE_SESSION, commands.EXPIRE_SESSION})
_CHANGE_NO_ZNODE: Final = frozenset(
    {commands.OPEN_SESSION, commands.ATTACH_SESSION, commands.COUNT_SUBTREE}
)

_Steps = Generator[None, None, Applied | None]
_PartKey = tuple[int, int, int, int]
"""Session, generation, seq and number."""


class _UnknownEffectsError(Exception):
    """The entry can change the result of any later one."""


class Lookahead:
    """The entries after the applied index, up to ``index``.

    It needs feature level 2, where no result depends on a session's count of ephemeral znodes.
    """

    def __init__(self, machine: StateMachine, tree: WriteBehind) -> None:
        self.index = machine.applied_index
        self.is_stopped = False
        self.last_long = 0
        """The last entry that was skipped for its size, or because it ends a session."""
        self.executed = Footprint()
        self._skipped = Footprint()
        self.long = LongTransactions()
        """Skipped as well, but not part of ``_skipped``."""
        self._machine = machine
        self._failures: tuple[type[Exception], ...] = (
            StorageError,
            CorruptionError,
            *tree.failures,
            *tree.damage,
        )
        self._layer = WriteBehind(cast("Environment", tree))
        self._layer.head = tree.head
        self._tables = open_tables(self._layer)
        self.reader = TreeReader(self._layer)
        """Shows revision ``index``, but only for the paths that ``is_readable`` accepts."""
        self._keys = PathKeys()
        self._records: Marks[tuple[BehindTable, bytes]] = Marks()
        self._rows: dict[int, SessionRow] = {}
        self._row_marks: Marks[int] = Marks()
        self._parts: dict[_PartKey, bytes] = {}
        self._part_marks: Marks[_PartKey] = Marks()
        self._skipped_sessions: Marks[int] = Marks()
        self._ending: Marks[int] = Marks()
        self._account_keys: Marks[bytes] = Marks()
        self._losing_children: set[str] = set()
        self._results: dict[int, Applied] = {}
        self._steps: _Steps | None = None

    @property
    def is_between_entries(self) -> bool:
        """No work on entry ``index`` + 1 would be lost."""
        return self._steps is None

    def step(self, piece: LogSlice) -> Applied | None:
        """Take a step of entry ``index`` + 1, which ``piece`` contains. Returns its result if it
        is a session's next write and has been executed."""
        if self._steps is None:
            self._steps = self._entry(piece, self.index + 1)
        try:
            next(self._steps)
        except StopIteration as end:
            self._steps = None
            self.reader.revision = self.index = self.index + 1
            result: Applied | None = end.value
            return result
        except _UnknownEffectsError:
            self.is_stopped = True
        except self._failures:
            self.is_stopped = True  # Apply meets the same failure, and handles it.
        return None

    def on_applied(self, results: list[Applied]) -> None:
        """The tree has advanced. Once it has passed ``index``, this object is of no more use."""
        for result in results:
            expected = self._results.pop(result.index, result)
            assert expected == result, f"entry {result.index} had another result out of order"
        applied = self._machine.applied_index
        if applied > self.index:
            return
        self.executed.expire(applied)
        self._skipped.expire(applied)
        self.long.expire(applied)
        self._skipped_sessions.expire(applied)
        self._account_keys.expire(applied)
        if self._ending.expire(applied):
            self._losing_children.clear()
        for table, key in self._records.expire(applied):
            del table.dirty[key]
            table.committed.forget()
        for session in self._row_marks.expire(applied):
            del self._rows[session]
        for part in self._part_marks.expire(applied):
            del self._parts[part]

    # --- what is known at ``index`` -------------------------------------------------------------

    def knows_session(self, session: int) -> bool:
        """Whether the session is open and no skipped entry belongs to it."""
        is_skipped = session in self._skipped_sessions.last
        return not is_skipped and self._machine.sessions.get(session) is not None

    def knows_rights(self, identities: Iterable[Identity] | None) -> bool:
        """Whether no skipped change of the accounts concerns these identities."""
        changed = self._account_keys.last
        if not changed or identities is None:
            return True
        return not any(key in changed for key in self._machine.accounts.keys_behind(identities))

    def ephemerals_of(self, session: int) -> int:
        """About how many ephemeral znodes a session has after its executed writes."""
        row = self._rows.get(session)
        return 0 if row is None else row.ephemerals

    def is_readable(self, path: str, *, with_children: bool = True) -> bool:
        """Whether ``reader`` shows the znode correctly and fast, by default with the names and
        counts of its children."""
        if self._skipped.last_change(path) or is_system(path):
            return False
        if self.long.can_change(path, with_children=with_children):
            return False
        record = self.reader.record(path)
        if record is None:
            return True
        node = Node.of(record)
        if node.acl_length > STEP_BYTES:  # A write could raise UnloadedAclError.
            return False
        return len(record) + node.data_length <= ZNODE_BYTES_MAX and not self._is_ending(path, node)

    def is_unchanged(self, path: str, *, recursive: bool) -> bool:
        """Whether no unapplied entry up to ``index`` can trigger a watch on ``path``."""
        if self.executed.last_change(path):
            return False
        if recursive and (
            path == "/"  # Includes the system znodes.
            or self._ending.last
            or self._skipped.reaches_below(path, DIRECTORIES_MAX)
            or self.executed.reaches_below(path, DIRECTORIES_MAX)
            or self.long.reaches_below(path, DIRECTORIES_MAX)
        ):
            return False
        return self.is_readable(path)

    def _is_ending(self, path: str, node: Node) -> bool:
        """Whether the end of a session deletes the znode or one of its children."""
        ending = self._ending.last
        if node.owner in ending:
            return True
        if not node.children or not ending:
            return False
        if path in self._losing_children or len(ending) > ENDING_SESSIONS_MAX:
            return True
        prefix, txn = self._keys.prefix(path.rstrip("/").encode()), self._layer.read()
        for session in ending:
            start = U64.pack(session) + prefix
            owned = txn.scan(self._tables.ephemerals, start, successor(start))
            if next(owned, None) is not None:
                self._losing_children.add(path)  # The scan can take milliseconds.
                return True
        return False

    # --- entries --------------------------------------------------------------------------------

    def _entry(self, piece: LogSlice, index: int) -> _Steps:
        if piece.kind is EntryKind.NOOP:
            return None
        if piece.kind is not EntryKind.NORMAL:
            raise _UnknownEffectsError
        payload = piece.payloads[index - piece.first]
        if len(payload) <= SHORT_BYTES:
            fields = commands.decode(payload)[2]
            if fields[0] in _WRITES:
                kind, session, arguments = fields[0], fields[1], fields[HEAD_FIELDS:]
                operations = arguments[0] if kind == requests.MULTI else [(kind, *arguments)]
                is_executable = self._is_executable(index, session, operations)
                if not is_executable and self.long.is_in_doubt:
                    while self.long.decode_some():
                        yield
                    is_executable = self._is_executable(index, session, operations)
                if is_executable and self.knows_rights(fields[HEAD_FIELDS - 1]):
                    self.executed.add(index, operations)
                    return (yield from self._execute(index, kind, session, payload))
                self._skipped_sessions.add(index, (session,))
                self._skip(index, operations)
                return None
        yield from self._skip_command(index, payload)
        return None

    def _is_executable(self, index: int, session: int, operations: list[Operation]) -> bool:
        if len(operations) > SHORT_OPERATIONS:
            self.last_long = index
            return False
        if session and not self.knows_session(session):
            return False
        limited = self._machine.limited
        for operation in operations:
            kind, path = operation[0], operation[1]
            if kind == requests.REFUSE:
                continue
            # Writes below a quota share its counters.
            if path.endswith(STATS_SUFFIX) or (limited and quota_of(limited, path.encode())):
                return False
            if not self.is_readable(path):
                return False
            if kind in STRUCTURAL and not self.is_readable(parent_of(path)):
                return False
        return True

    def _execute(self, index: int, kind: int, session: int, payload: bytes) -> _Steps:
        with self._layer.write() as txn:
            run = self._machine.new_run(txn, self._tables)
            if session in self._rows:
                run.sessions.put(self._rows[session])
            before = run.sessions.get(session)
            if kind == requests.MULTI:
                yield from apply_command(run, index, payload)
            else:
                piece = LogSlice(Index(index), Term(0), EntryKind.NORMAL, [payload])
                apply_writes(run, piece, 0, 1)
            tables = cast("tuple[BehindTable, ...]", self._tables)
            self._records.add(index, [(table, key) for table in tables for key in table.fresh])
            txn.commit()
        (result,) = run.batch.results
        self._results[index] = result
        after = run.sessions.get(session)
        if before is None or after is None or after.last_seq == before.last_seq:
            return None
        self._rows[session] = after
        self._row_marks.add(index, (session,))
        return result

    def _skip_command(self, index: int, payload: bytes) -> Iterator[None]:
        command = CommandReader(iter([memoryview(payload)[STAMP.size :]]), len(payload))
        kind, session = command.kind, command.session
        write = (session, command.generation, command.seq)
        if kind == commands.WRITE_PART:
            key = (*write, command.argument())
            self._parts[key] = command.argument()
            self._part_marks.add(index, (key,))
            return
        self._skipped_sessions.add(index, (session,))
        if kind in _ENDS:
            self._ending.add(index, (session,) if session else ())
            self.last_long = index
        elif kind == commands.REAP_NODE:
            self._skip(index, [(kind, command.argument())])
        elif kind in _WRITES or kind == commands.JOIN_PARTS:
            self.last_long = index
            if kind == commands.JOIN_PARTS:
                yield from self._skip_parts(index, write, command.argument())
            else:
                yield from self._skip_write(index, payload, command)
        elif kind == commands.EDIT_ACCOUNTS:
            if len(payload) > SHORT_BYTES:
                self.last_long = index
            _nonce, _version = command.argument(), command.argument()
            for edits in command.items():
                self._account_keys.add(index, keys_changed(edits))
                yield
        elif kind not in _CHANGE_NO_ZNODE:
            raise _UnknownEffectsError

    def _skip_parts(self, index: int, write: tuple[int, int, int], count: int) -> Iterator[None]:
        size = count * WRITE_PART_BYTES
        command = CommandReader((self._part((*write, it)) for it in range(count)), size)
        whole = b""
        if command.kind == requests.MULTI and size <= SEARCHABLE_BYTES_MAX:
            whole = yield from joined_in_steps([self._part((*write, it)) for it in range(count)])
            command = CommandReader(iter([memoryview(whole)]), size)
        yield from self._skip_write(index, whole, command)

    def _skip_write(self, index: int, whole: bytes, command: CommandReader) -> Iterator[None]:
        """``whole``: the bytes that ``command`` reads, or empty if they are in pieces."""
        is_long = command.kind == requests.MULTI and len(whole) > LONG_BYTES
        if not (is_long and self.long.add(index, whole, command.operations())):
            for operations in command.operations():
                self._skip(index, operations)
                yield

    def _part(self, key: _PartKey) -> memoryview:
        if key in self._parts:
            return memoryview(self._parts[key])
        with self._layer.write() as txn:
            part = stored_part(self._machine.new_run(txn, self._tables), *key)
        if part is None:
            raise _UnknownEffectsError
        return part

    def _skip(self, index: int, operations: list[Operation]) -> None:
        if self._skipped.add(index, operations):
            raise _UnknownEffectsError  # It can add a quota.
