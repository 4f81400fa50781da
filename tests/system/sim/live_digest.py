"""Computes a state machine's digest independently, to check the one that the server maintains.

At each commit to the tree, ``LiveDigest`` recomputes the checksum of every changed record. The
digest also covers the journal, which stores its rows in blocks. The newest block may be incomplete
and not yet stored in a table, so it is taken from the in-memory ``JournalTail``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast
from zlib import crc32

from coord.raft.violation import require
from coord.store.tables.digest import FACTOR
from coord.store.tables.journal_rows import block_key
from coord.store.tables.schema import CRC_BYTES, DIGESTED

if TYPE_CHECKING:
    from coord.store.apply.state_machine import StateMachine
    from coord.store.tables.journal import JournalTail
    from coord.store.tables.write_behind import BehindTable

MASK: Final = (1 << 64) - 1


class LiveDigest:
    """Tracks the digest of one state machine, starting from its current value."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._env = env = machine._env
        self._sum = machine.digest
        self._tail = machine._tail
        self._partial = _keyed(self._tail)
        """The key of the journal's incomplete block, and that block's contribution to ``_sum``."""
        commit = env.commit

        def watched() -> None:
            self._note_changes()
            commit()

        # Patch only this instance, not its class.
        env.commit = watched  # type: ignore[method-assign]

    @property
    def value(self) -> int:
        """The digest at the machine's applied index."""
        self._catch_up()
        return self._sum

    def _catch_up(self) -> None:
        if self._machine._tail is not self._tail:
            self._tail = self._machine._tail
            key, before = self._partial
            self._partial = _keyed(self._tail)
            if self._partial[0] != key:
                before = 0
            self._sum = (self._sum + self._partial[1] - before) & MASK

    def check(self) -> None:
        """Raise InvariantViolation if the state machine's own digest differs."""
        digest = self._machine.digest
        require(
            digest == self.value,
            "digest-adds-up",
            f"at {self._machine.applied_index}: {digest:x}, its records say {self.value:x}",
        )

    def _note_changes(self) -> None:
        self._catch_up()
        for table in self._env._tables.values():
            if table.fresh and table.name in DIGESTED:
                self._note_table(table)

    def _note_table(self, table: BehindTable) -> None:
        engine_get: Any = self._env.engine_get
        for key, record in table.fresh.items():
            if key == self._partial[0] and table.name == "journal":
                before, self._partial = self._partial[1], (b"", 0)
            elif key in table.committed.records:
                before = _term(key, table.committed.records[key])
            elif key in table.flushing.records:
                before = _term(key, table.flushing.records[key])
            else:
                before = _term(key, cast("bytes | None", engine_get(key, None, table.base)))
            self._sum = (self._sum + _term(key, record) - before) & MASK


def _keyed(tail: JournalTail) -> tuple[bytes, int]:
    key = block_key(tail.block)
    found = tail.record()
    return key, 0 if found is None else _term(*found)


def _term(key: bytes, record: bytes | None) -> int:
    """Return a record's contribution to the digest, ignoring its stored checksum."""
    if record is None:
        return 0
    crc = crc32(memoryview(record)[CRC_BYTES:], crc32(key))
    return (crc + FACTOR) * crc
