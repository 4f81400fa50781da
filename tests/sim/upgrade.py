"""A next version of coord, as far as a cluster can tell: it knows the level after the plan's.

That level brings one entry type (a mark, with a record of its own among the facts of the tree) and
one wider record: the row of a session names the entry that wrote it as well. An older member knows
neither, and what reaches it ends it: a cluster must not write them before every member has
announced the level. Rows of before stay as they are until their session changes, so that the next
version meets both widths: in trees it finds when it starts, and in snapshots.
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
    from tests.sim.member import Member

MARK: Final = 399
MARK_MS: Final = 250
_RECORD: Final = b"marks"
_HEAD: Final = b"\x97\xcd\x01\x8f"
"""How a mark begins behind its stamp: an array of seven, and its kind."""
ROW_FIELDS: Final = 6
"""Of a session's row as this version writes it; the next one appends another."""


class NextLimits(ApplyLimits):
    """Given to the state machine of a node of the next version: tells it from an older one."""

    level: ClassVar[int]


@cache
def next_limits(level: int) -> type[NextLimits]:
    """Those of a next version that supports ``level``."""
    return type("NextLimits", (NextLimits,), {"level": level})


def mark(text: str) -> bytes:
    """The command of the new type."""
    packed: bytes = msgpack.packb((MARK, 0, 0, 0, 0, None, text))
    return packed


def apply_command(ctx: ApplyContext, index: int, payload: bytes) -> Steps:
    """As the version that applies knows it: an older one refuses marks like any unknown kind."""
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
    """Write the sessions that changed since the last fold, as the version that applies does.

    The next one writes exactly those that changed since the last regular fold. Replicas of this
    version may differ in which rows they write once more, which would change their width there.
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
    """A session that was just opened or attached has been written as the level before does."""
    _, _, (kind, session, *_) = commands.decode(payload)
    if kind in {commands.OPEN_SESSION, commands.ATTACH_SESSION}:
        row = ctx.sessions.get(session or ctx.index)
        if row is not None and row.changed_index == ctx.index:
            _write_row(ctx, row)


def _write_row(ctx: ApplyContext, row: SessionRow) -> None:
    """What decides is the level at this entry: the members cut their batches differently."""
    packed = row.encode()[CRC_BYTES:]
    level = ctx.others("facts").load(FEATURE_LEVEL)
    assert isinstance(ctx.limits, NextLimits)
    if level is not None and msgpack.unpackb(level[CRC_BYTES:]) >= ctx.limits.level:
        packed = msgpack.packb((*msgpack.unpackb(packed), ctx.index))
    ctx.put("sessions", session_key(row.id), packed)


class _BothWidths:
    """A reader of the tree that shows every session's row as this version writes it."""

    def __init__(self, txn: ReadTxn, sessions: Table, met: set[int]) -> None:
        self._txn = txn
        self._sessions = sessions
        self._met = met
        self.get = txn.get

    def scan(
        self, table: Table, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """See ``coord.store.engine.kv``."""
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
    """The next version's: it reads rows of sessions of either width."""

    def __init__(self, env: WriteBehind, limits: ApplyLimits) -> None:
        self.widths: set[int] = set()
        """Of the rows that it found."""
        super().__init__(env, limits)

    def _load_sessions(self, txn: ReadTxn) -> None:
        both = _BothWidths(txn, self._tables.sessions, self.widths)
        super()._load_sessions(cast("ReadTxn", both))


def open_machine(env: WriteBehind, limits: ApplyLimits) -> StateMachine:
    """As the installed version does it. Raises CorruptionError, NewerFormatError."""
    if isinstance(limits, NextLimits):
        return NextMachine(env, limits)
    try:
        return StateMachine(env, limits)
    except ValueError as error:  # what this version says to a field too many
        raise NewerFormatError(f"a record is not as this version writes it: {error}") from error


def met_both_widths(machine: StateMachine) -> bool:
    """Its tree held rows of this version beside rows of the next."""
    return isinstance(machine, NextMachine) and len(machine.widths) > 1


# --- the new entry type -------------------------------------------------------------------------


class Marker:
    """What the next version does with its new entry type: its leader writes one now and then."""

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
