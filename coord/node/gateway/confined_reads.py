"""Serves the reads of a connection that its roles confine to parts of the tree."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from coord.model import authorization
from coord.model import requests as rq
from coord.model.acl import UNPACED_BYTES_MAX
from coord.model.errors import NoAuthError, NoNodeError
from coord.node.gateway.confined import ancestor_listing, screened

if TYPE_CHECKING:
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.reads import ReadServer
    from coord.node.gateway.time_slices import Turns
    from coord.store.query.reader import TreeReader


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
    is_lookup = type(request) is rq.Exists or type(request) is rq.Children
    if not (is_lookup and authorization.grants_below(request.path, conn.identities_here)):
        return conn.codec.error(xid, reads.reader.revision, refusal)
    packed = reads.reader.packed_acl(request.path) or b""
    if len(packed) <= UNPACED_BYTES_MAX:
        return _ancestor_reply(reads.reader, conn, xid, request, refusal)
    loading = reads.reader.acl_loader.load(packed)

    def step() -> bool:
        if next(loading, True) is None:
            return False
        turns.gateway.send(conn, _ancestor_reply(reads.reader, conn, xid, request, refusal))
        return True

    turns.slices.charge(len(packed) >> 8)
    turns.add(conn, step, request)
    return None


def _ancestor_reply(
    reader: TreeReader, conn: Connection, xid: int, request: Any, refusal: NoAuthError
) -> bytes:
    try:
        found = ancestor_listing(reader, request.path, conn.identities_here)
    except (NoAuthError, NoNodeError) as error:
        return conn.codec.error(xid, reader.revision, error)
    if found is None:
        return conn.codec.error(xid, reader.revision, refusal)
    names, stat = found
    if type(request) is rq.Exists:
        return conn.codec.reply(xid, reader.revision, (stat,))
    names = [name for name in names if name > request.after]
    page = names[: request.limit or None]
    body = (page, stat, len(page) < len(names), request.revision or reader.revision)
    return conn.codec.reply(xid, reader.revision, body)
