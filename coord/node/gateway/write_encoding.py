"""Turns a client's write into a command: checks its limits, resolves its ACLs and encodes it.

A long write is encoded in time slices. It stays first in its connection's queue meanwhile, so it
keeps its place in the session's order even if the connection ends.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model import commands
from coord.model import requests as rq
from coord.model.acl import OPEN, STEP_BYTES
from coord.model.commands import ACL_ENTRIES_AT_ONCE
from coord.model.copying import to_end
from coord.model.errors import CoordError, TooLargeError
from coord.model.inheritance import inherits_from, with_inherited_acl
from coord.model.limits import COMMAND_BYTES_MAX, TXN_OPERATIONS_MAX
from coord.node.gateway.auth import has_only_open_acls, with_acls_resolved
from coord.node.gateway.quota_writes import affects_quota
from coord.node.time_slices import TURN_WORK

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.reads import ReadServer
    from coord.node.gateway.time_slices import Turns
    from coord.node.gateway.write_limits import WriteLimits

_BARE_WRITES: Final = frozenset({rq.Set, rq.Delete})
"""Carry no ACL."""


class LongWrite(NamedTuple):
    """Waits ahead of a long write. It is served once the session's earlier writes are applied."""

    request: Any
    seq: int
    acked: int


class WriteEncoder:
    """The encoder of one gateway."""

    def __init__(self, limits: WriteLimits, reads: ReadServer, turns: Turns) -> None:
        self.ready: dict[Connection, tuple[Any, Any, bytes | CoordError]] = {}
        """(write as sent, write as checked, command) of long writes that are not proposed yet."""
        self._limits = limits
        self._reads = reads
        self._turns = turns

    def has(self, conn: Connection, request: Any) -> bool:
        """Whether this very write is ``ready``."""
        return conn in self.ready and self.ready[conn][0] is request

    def encode(
        self, conn: Connection, request: Any, seq: int, acked: int
    ) -> tuple[Any, bytes | CoordError]:
        """The write to propose in place of ``request``, and its command. An error in place of the
        command refuses the write without using its ``seq``."""
        if self.ready and self.has(conn, request):
            return self.ready.pop(conn)[1:]
        request = self._limits.checked(conn, request)
        if type(request) not in _BARE_WRITES:
            if not conn.is_zookeeper and inherits_from(request):
                request = to_end(self._inherited(conn, request))
            if not has_only_open_acls(request):
                try:
                    request = to_end(with_acls_resolved(request, conn))
                except TooLargeError as error:
                    return request, error
        command = commands.encode_write(
            request, conn.session, conn.generation, seq, acked, conn.identities
        )
        return request, self._finished(request, command)

    def _finished(self, request: Any, command: bytes) -> bytes | CoordError:
        if type(request) is rq.Multi:
            command = self._limits.with_setting(command)
        if len(command) > COMMAND_BYTES_MAX:
            return self._limits.size_refusal(request, len(command)) or command
        return command

    def put_off(self, conn: Connection, request: Any) -> None:
        """The write must wait in line. If it depends on the tree's ACLs, it is checked again."""
        if conn in self.ready and (affects_quota(request) or inherits_from(request)):
            del self.ready[conn]

    def inherits_long_acl(self, request: Any) -> bool:
        """Whether a short native write becomes a long one by copying its parent's ACL."""
        if type(request) in _BARE_WRITES:
            return False
        packed_acl = self._reads.reader.packed_acl
        return any(len(packed_acl(it) or b"") > STEP_BYTES for it in inherits_from(request))

    def needs_acl_steps(self, conn: Connection, request: Any) -> bool:
        """Whether a write has long ACLs that are not resolved yet, which can take a second."""
        if self.has(conn, request):
            return False
        operations = request.operations if type(request) is rq.Multi else (request,)
        acls = [getattr(it, "acl", OPEN) for it in operations]
        entries = sum([len(acl) for acl in acls if acl is not OPEN])
        return entries > ACL_ENTRIES_AT_ONCE or self.inherits_long_acl(request)

    def _inherited(self, conn: Connection, request: Any) -> Generator[None, None, Any]:
        return with_inherited_acl(request, lambda: self._reads.reader, conn.identities_here)

    def start(self, conn: Connection, _xid: int, write: LongWrite) -> None:
        """Pause the connection until the write is ``ready``."""
        self._turns.add(conn, partial(self._step, self._steps(conn, write)), write.request)

    def after(self, checks: Iterator[Any], conn: Connection, seq: int, acked: int) -> Iterator[Any]:
        """Like ``checks``, which yields None and finally a write. A long one is then ``ready``."""
        for request in checks:
            if request is not None and is_long(request):
                yield None
                yield from self._steps(conn, LongWrite(request, seq, acked))
            yield request

    def _step(self, steps: Iterator[None]) -> bool:
        self._turns.slices.charge(TURN_WORK)
        return next(steps, True) is True

    def _steps(self, conn: Connection, write: LongWrite) -> Iterator[None]:
        request = self._limits.checked(conn, write.request)
        yield
        if not conn.is_zookeeper:
            for parent in inherits_from(request):
                yield from self._reads.reader.load_acl(parent)
            request = yield from self._inherited(conn, request)
        try:
            request = yield from with_acls_resolved(request, conn)
        except TooLargeError as error:
            self.ready[conn] = (write.request, request, error)
            return
        yield
        command = yield from commands.encode_in_steps(
            request, conn.session, conn.generation, write.seq, write.acked, conn.identities
        )
        self.ready[conn] = (write.request, request, self._finished(request, command))
        yield  # Proposing it copies it again.


def is_long(request: Any) -> bool:
    """Whether encoding a write takes more than a few milliseconds. Runs for every write."""
    kind = type(request)
    if kind is rq.Set:
        return len(request.data) > COMMAND_BYTES_MAX
    if kind is rq.Create:
        return len(request.data) > COMMAND_BYTES_MAX or len(request.acl) > ACL_ENTRIES_AT_ONCE
    if kind is not rq.Multi:
        return kind is rq.SetAcl and len(request.acl) > ACL_ENTRIES_AT_ONCE
    if len(request.operations) > TXN_OPERATIONS_MAX:
        return True
    size = entries = 0
    for operation in request.operations:
        kind = type(operation)
        if kind is rq.Set or kind is rq.Create:
            size += len(operation.data)
        if (kind is rq.Create or kind is rq.SetAcl) and operation.acl is not OPEN:
            entries += len(operation.acl)
    return size > COMMAND_BYTES_MAX or entries > ACL_ENTRIES_AT_ONCE
