"""A simulated next version of coord, for testing rolling upgrades.

The next version supports one feature level more than the servers have when the simulation starts.
The new level adds an entry type, the *mark*, which updates a metadata record in the tree. It also
adds a field to each session's row in the tree: the index of the entry that wrote the row. A row
with this field is called *wide*. An older server stops on a mark or a wide row, so the cluster must
not write either until every member has announced that it supports the level.

An existing row keeps its width until its session changes. The next version therefore has to read
both widths, in the tree at startup and in snapshots.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import TYPE_CHECKING, ClassVar, Final, cast

import msgpack

from coord.model import commands
from coord.model.errors import OK, NewerFormatError
from coord.store.apply import dispatch, retention
from coord.store.apply.applied import ApplyLimits
from coord.store.apply.state_machine import StateMachine
from coord.store.tables.schema import CRC_BYTES, FEATURE_LEVEL, seal, unseal
from coord.store.tables.sessions import SessionRow, session_key

if TYPE_CHECKING:
    from coord.node.node import Node
    from coord.store.apply.batch import ApplyContext, Steps
    from coord.store.engine.kv import ReadTxn, Table
    from coord.store.tables.write_behind import WriteBehind
    from tests.system.sim.member import Member

MARK: Final = 399
MARK_MS: Final = 250
_RECORD: Final = b"marks"
_HEAD: Final = b"\x97\xcd\x01\x8f"
"""The bytes that follow a mark's timestamp: a msgpack array of seven items, and the kind MARK."""
ROW_FIELDS: Final = 6
"""The number of fields in the current version's session row. The next version appends one."""


class NextLimits(ApplyLimits):
    """A state machine that is given limits of this class behaves as the next version."""

    level: ClassVar[int]


@cache
def next_limits(level: int) -> type[NextLimits]:
    """Return the limits class of a next version that supports ``level``."""
    return type("NextLimits", (NextLimits,), {"level": level})


def mark(text: str) -> bytes:
    """Encode a mark command."""
    packed: bytes = msgpack.packb((MARK, 0, 0, 0, 0, None, text))
    return packed


def apply_command(ctx: ApplyContext, index: int, payload: bytes) -> Steps:
    """Apply a command as the version installed on this server would. A version older than the
    simulated next one rejects a mark as an unknown command."""
    at = commands.STAMP.size
    is_mark = payload[at : at + len(_HEAD)] == _HEAD
    is_next = isinstance(ctx.limits, NextLimits)
    if not is_mark or not is_next:
        yield from dispatch.apply_command(ctx, index, payload)
        if is_next:
            _rewrite_attached(ctx, payload)
        return
    wall_ms, log_ms, fields = commands.decode(payload)
    ctx.enter(index, wall_ms, log_ms, 0, None)
    record = ctx.others("facts").load(_RECORD)
    count = 0 if record is None else msgpack.unpackb(record[CRC_BYTES:])[0]
    packed: bytes = msgpack.packb((count + 1, index, fields[-1]))
    ctx.put("facts", _RECORD, packed)
    ctx.keep(MARK, 0, 0, 0, (OK, None, ()))
    ctx.answer(MARK, 0, 0, 0, OK, (count + 1,))


# --- the wider record ---------------------------------------------------------------------------

_checkpoint_narrow: Final = retention._checkpoint_sessions


def checkpoint_sessions(ctx: ApplyContext) -> Steps:
    """Write the sessions that changed since the last checkpoint, as the installed version would.

    The current version may also rewrite unchanged rows, and replicas may differ in which ones. In
    the next version that would make replicas diverge, because rewriting a row can make it wide. So
    the next version writes exactly the rows that changed since the last regular checkpoint.
    """
    if not isinstance(ctx.limits, NextLimits):
        yield from _checkpoint_narrow(ctx)
        return
    last = retention.last_checkpoint(ctx.index - 1)
    ctx.sessions.checkpoint(ctx.index)
    for row in map(ctx.sessions.get, ctx.sessions.open_ids()):
        if row is not None and row.changed_index > last:
            _write_row(ctx, row)


def _rewrite_attached(ctx: ApplyContext, payload: bytes) -> None:
    """Rewrite the row of a session that was just opened or attached, in the next format."""
    _, _, (kind, session, *_) = commands.decode(payload)
    if kind in {commands.OPEN_SESSION, commands.ATTACH_SESSION}:
        row = ctx.sessions.get(session or ctx.index)
        if row is not None and row.changed_index == ctx.index:
            _write_row(ctx, row)


def _write_row(ctx: ApplyContext, row: SessionRow) -> None:
    """Write a session row, in the wide format if the feature level allows it.

    The level is read from the batch's uncommitted state, so that it reflects all earlier entries.
    The level at the start of the batch could differ between servers, because they split the log
    into batches differently.
    """
    packed = row.encode()[CRC_BYTES:]
    level = ctx.others("facts").load(FEATURE_LEVEL)
    assert isinstance(ctx.limits, NextLimits)
    if level is not None and msgpack.unpackb(level[CRC_BYTES:]) >= ctx.limits.level:
        packed = msgpack.packb((*msgpack.unpackb(packed), ctx.index))
    ctx.put("sessions", session_key(row.id), packed)


class _BothWidths:
    """Wraps a read transaction, and converts wide session rows to the current version's format."""

    def __init__(self, txn: ReadTxn, sessions: Table, met: set[int]) -> None:
        self._txn = txn
        self._sessions = sessions
        self._met = met
        self.get = txn.get

    def scan(
        self, table: Table, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        for key, record in self._txn.scan(table, start, stop):
            yield key, self._narrow(key, record) if table is self._sessions else record

    def _narrow(self, key: bytes, record: bytes) -> bytes:
        fields = msgpack.unpackb(unseal("sessions", key, record))
        self._met.add(len(fields))
        if len(fields) == ROW_FIELDS:
            return record
        *known, changed_index, written = fields
        assert changed_index <= written, "a row is written when it has changed, or later"
        return seal(key, msgpack.packb((*known, changed_index)))


class NextMachine(StateMachine):
    """The next version's state machine, which reads session rows of both widths."""

    def __init__(self, env: WriteBehind, limits: ApplyLimits) -> None:
        self.widths: set[int] = set()
        """The field counts of the session rows that were loaded."""
        super().__init__(env, limits)

    def _load_sessions(self, txn: ReadTxn) -> None:
        both = _BothWidths(txn, self._tables.sessions, self.widths)
        super()._load_sessions(cast("ReadTxn", both))


def open_machine(env: WriteBehind, limits: ApplyLimits) -> StateMachine:
    """Open the installed version's state machine. Raises CorruptionError or NewerFormatError."""
    if isinstance(limits, NextLimits):
        return NextMachine(env, limits)
    try:
        return StateMachine(env, limits)
    except ValueError as error:
        # The current version raises ValueError when it decodes a session row in the wide format.
        raise NewerFormatError(f"a record is not as this version writes it: {error}") from error


def met_both_widths(machine: StateMachine) -> bool:
    """Whether the state machine loaded session rows in both the current and the wide format."""
    return isinstance(machine, NextMachine) and len(machine.widths) > 1


# --- the new entry type -------------------------------------------------------------------------


class Marker:
    """Proposes a mark periodically while its server leads and the new level is enabled."""

    def __init__(self, member: Member, node: Node) -> None:
        self._member = member
        self._node = node
        self._later()

    def _later(self) -> None:
        self._member.process.call_later(MARK_MS, self._write)

    def _write(self) -> None:
        node, level = self._node, self._member.version
        if node.driver.accepts_proposals and node.store.machine.feature_level >= level:
            node.driver.propose([mark(self._member.process.name)])
            self._member.reached("entry of the next version")
        self._later()
