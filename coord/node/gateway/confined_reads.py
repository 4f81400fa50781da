"""Serves the reads of a connection that its roles confine to parts of the tree."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model import authorization
from coord.model import requests as rq
from coord.model.acl import UNPACED_BYTES_MAX
from coord.model.errors import NoAuthError, NoNodeError
from coord.model.events import Change, ChangeKind
from coord.model.paths import join, parent_of
from coord.node.gateway.confined import ancestor_page, ancestor_stat, screened
from coord.node.gateway.time_slices import Found

if TYPE_CHECKING:
    from collections.abc import Iterator

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.reads import ReadServer
    from coord.node.gateway.time_slices import Turns

REFUSAL_WORK: Final = 50
LOOKUP_WORK: Final = 10
NAMES_AT_ONCE: Final = 256
"""Looked up in one slice. A user can have 16,384 grants."""


def read_confined(
    reads: ReadServer, turns: Turns, conn: Connection, xid: int, request: Any
) -> bytes | None:
    """``ReadServer.serve`` for a connection that roles limit.

    Exists and Children are also answered on an ancestor of a granted path: client libraries check
    each ancestor before they create a path, and browsing starts at the root.
    """
    refusal = screened(conn, request)
    if not isinstance(refusal, NoAuthError):
        return reads.serve(conn, xid, request)
    if turns.slices.left <= 0:
        turns.postpone(conn, xid, request)
        return None
    turns.slices.charge(REFUSAL_WORK)
    is_lookup = type(request) is rq.Exists or type(request) is rq.Children
    if not (is_lookup and authorization.leads_to_grant(request.path, conn.identities_here)):
        return conn.codec.error(xid, reads.reader.revision, refusal)
    steps = _reply_in_steps(reads, turns, conn, xid, request, refusal)
    if (frame := next(steps)) is not None:
        return frame

    def step() -> bool:
        reply = next(steps)
        if reply is not None:
            turns.gateway.send(conn, reply)
        return reply is not None

    turns.add(conn, step, request)
    return None


class _Children(Found):
    """Also follows creates, so that a listing that takes several slices is current at its end."""

    def __init__(self, parent: str) -> None:
        super().__init__()
        self._parent = parent

    def update(self, changes: list[Change]) -> None:
        for change in changes:
            if change.kind == ChangeKind.DELETED:
                self.paths.discard(change.path)
            elif change.kind == ChangeKind.CREATED and parent_of(change.path) == self._parent:
                self.paths.add(change.path)


def _reply_in_steps(
    reads: ReadServer, turns: Turns, conn: Connection, xid: int, request: Any, refusal: NoAuthError
) -> Iterator[bytes | None]:
    """None after each slice, and then the reply."""
    path, names, found = request.path, [], None
    if type(request) is rq.Children:
        names = authorization.names_toward_grants(path, conn.identities_here)
        grants = authorization.count_grants_below(path, conn.identities_here)
        turns.slices.charge(grants + LOOKUP_WORK * len(names))
    if len(names) > NAMES_AT_ONCE:
        found = turns.found[conn] = _Children(path)
        for at in range(0, len(names), NAMES_AT_ONCE):
            yield None
            children = [join(path, name) for name in names[at : at + NAMES_AT_ONCE]]
            found.paths.update(filter(reads.reader.stat, children))
    packed = reads.reader.packed_acl(path) or b""
    if len(packed) > UNPACED_BYTES_MAX:
        turns.slices.charge(len(packed) >> 8)
        yield None
        yield from reads.reader.acl_loader.load(packed)
    reader = reads.reader
    try:
        stat = ancestor_stat(reader, path, conn.identities_here)
    except (NoAuthError, NoNodeError) as error:
        yield conn.codec.error(xid, reader.revision, error)
        return
    if stat is None:
        yield conn.codec.error(xid, reader.revision, refusal)
    elif type(request) is rq.Exists:
        yield conn.codec.reply(xid, reader.revision, (stat,))
    else:
        exists = reader.stat if found is None else found.paths.__contains__
        page, more = ancestor_page(exists, path, names, request.after, request.limit)
        turns.slices.charge(len(page))
        body = (page, stat, more, request.revision or reader.revision)
        yield conn.codec.reply(xid, reader.revision, body)
