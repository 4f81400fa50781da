"""Decodes log entries and applies them. Skips stale, duplicate and out-of-order writes."""

from __future__ import annotations

import ipaddress
import struct
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final

import msgpack

from jepsen_lite.replay.codes import (
    ATTACH_SESSION,
    CLOSE_SESSION,
    CREATE,
    DELETE,
    DROP_HISTORY,
    END_ALL_SESSIONS,
    EXPIRE_SESSION,
    LEVEL_BARRIER,
    MEMBERSHIP_ENTRY,
    MULTI,
    NORMAL_ENTRY,
    OK,
    OPEN_SESSION,
    RAISE_FEATURE_LEVEL,
    REAP_NODE,
    RESULT_UNKNOWN,
    SEQUENCE_GAP,
    SESSION_EXPIRED,
    SESSION_MOVED,
    SET,
    SET_ACL,
)
from jepsen_lite.replay.tree import Tree
from jepsen_lite.replay.znode import Identities

_STAMP: Final = struct.Struct(">QQ")


@dataclass(slots=True)
class ModelSession:
    """One open session. ``results`` maps a write's sequence number to (log index, code, body). The
    client has acknowledged the results up to ``acked``, so those are dropped."""

    generation: int
    timeout_ms: int
    address: str = ""
    nonce: bytes = b""
    epoch: int = 0
    last_seq: int = 0
    acked: int = 0
    results: dict[int, tuple[int, int, tuple[Any, ...]]] = field(default_factory=dict)


@dataclass(slots=True)
class Answer:
    """The result of one log entry. ``executed`` is false for a skipped command, such as a
    duplicate write. A write that the tree refuses counts as executed."""

    index: int
    kind: int
    session: int
    seq: int
    code: int
    body: tuple[Any, ...]
    executed: bool
    arguments: tuple[Any, ...] = ()
    epoch: int = 0
    """For a write, how many times its session's sequence numbers have restarted. A ZooKeeper
    client's writes are numbered by its server, and the numbering restarts when the client
    reconnects."""


class Model:
    """The expected znodes and sessions after the entries applied so far."""

    no_ops: ClassVar[tuple[int, ...]] = (DROP_HISTORY, LEVEL_BARRIER)
    """Commands that change neither znodes nor sessions."""

    def __init__(self, *, check_acls: bool = True) -> None:
        self.index = 0
        self.tree = Tree(check_acls=check_acls)
        self.sessions: dict[int, ModelSession] = {}
        self.ended: dict[int, int] = {}
        """Session → index of the entry that ended it."""

    # --- the log --------------------------------------------------------------------------------

    def apply(self, index: int, entry_kind: int, payload: bytes) -> Answer | None:
        """Apply the next entry and return its result, or None if it is not a command."""
        assert index == self.index + 1, f"entry {index} after {self.index}"
        self.index = index
        self.tree.begin(index)
        if entry_kind == MEMBERSHIP_ENTRY:
            self.tree.publish(payload)
        if entry_kind != NORMAL_ENTRY:
            return None
        wall_ms, _ = _STAMP.unpack_from(payload)
        fields = msgpack.unpackb(payload[_STAMP.size :], use_list=False, strict_map_key=False)
        kind, session, generation, seq, acked, who, *arguments = fields
        proven = tuple((scheme, name) for scheme, name in who or ())
        row = self.sessions.get(session)
        self.tree.stamp(wall_ms, proven + (_by_address(row.address) if row else ()))
        if kind in (CREATE, DELETE, SET, SET_ACL, MULTI, CLOSE_SESSION):
            return self._sequenced(kind, session, generation, seq, acked, tuple(arguments))
        return self._service_entry(kind, session, generation, tuple(arguments))

    def _sequenced(
        self, kind: int, session: int, generation: int, seq: int, acked: int, args: tuple[Any, ...]
    ) -> Answer:
        def answer(code: int, body: tuple[Any, ...] = (), *, executed: bool = False) -> Answer:
            epoch = 0 if row is None else row.epoch
            return Answer(self.index, kind, session, seq, code, body, executed, args, epoch)

        row = self.sessions.get(session)
        if kind == MULTI and not session:  # A server's own write, such as lock cleanup.
            return answer(*self.tree.attempt(kind, session, args), executed=True)
        if row is None:
            return answer(SESSION_EXPIRED)
        if generation != row.generation:
            return answer(SESSION_MOVED)
        if seq <= row.last_seq:
            kept = row.results.get(seq)
            return answer(RESULT_UNKNOWN) if kept is None else answer(kept[1], kept[2])
        if seq > row.last_seq + 1:
            return answer(SEQUENCE_GAP)
        row.last_seq = seq
        row.acked = max(row.acked, acked)
        while row.results and (old := next(iter(row.results))) <= row.acked:
            del row.results[old]
        if kind == CLOSE_SESSION:
            self._end_session(session)
            self.tree.pass_locks_on()
            return answer(OK, executed=True)
        code, body = self.tree.attempt(kind, session, args)
        row.results[seq] = (self.index, code, body)
        return answer(code, body, executed=True)

    def _service_entry(
        self, kind: int, session: int, generation: int, args: tuple[Any, ...]
    ) -> Answer:
        code, executed = OK, True
        if kind == OPEN_SESSION:
            session = self.index
            self.sessions[session] = ModelSession(generation=1, timeout_ms=args[0], address=args[2])
            self.tree.open_session(session, client=args[3])
        elif kind == ATTACH_SESSION:
            code = self._attach(session, args)
        elif kind == EXPIRE_SESSION:
            row = self.sessions.get(session)
            executed = row is not None and row.generation == generation
            if executed:
                self._end_session(session)
                self.tree.pass_locks_on()
        elif kind == REAP_NODE:
            executed = self.tree.reap(*args)
        elif kind == END_ALL_SESSIONS:
            for open_session in list(self.sessions):
                self._end_session(open_session)
        elif kind == RAISE_FEATURE_LEVEL:
            self.tree.level = max(self.tree.level, args[0])
        elif kind not in self.no_ops:
            raise ValueError(f"entry {self.index}: unknown kind {kind}")
        return Answer(self.index, kind, session, 0, code, (), executed, args)

    # --- sessions -------------------------------------------------------------------------------

    def _attach(self, session: int, args: tuple[Any, ...]) -> int:
        nonce, timeout_ms, address, restart_seq = args
        row = self.sessions.get(session)
        if row is None:
            return SESSION_EXPIRED
        if nonce != row.nonce:
            row.nonce = nonce
            row.generation += 1
            row.timeout_ms, row.address = timeout_ms, address
            if restart_seq:
                row.epoch += 1
                row.last_seq = row.acked = 0
                row.results.clear()
        return OK

    def _end_session(self, session: int) -> None:
        del self.sessions[session]
        self.tree.end_session(session)
        self.ended[session] = self.index


def _by_address(address: str) -> Identities:
    """The ``ip`` identity of a session, unless its address names no IP host."""
    try:
        return (("ip", str(ipaddress.ip_address(address.rpartition(":")[0].strip("[]")))),)
    except ValueError:
        return ()
