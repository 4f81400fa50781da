"""Applies ZooKeeper's logged transactions to the staging table.

Snapshots are fuzzy: each znode is saved at a different moment, so it may already reflect some of
the transactions that follow. Transactions record results, not requests, and can be applied again.
An update of a missing znode is skipped, since a later transaction deletes that znode.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from coord.migrate import digests
from coord.migrate.staging import Staging, Znode, parent_of
from coord.model import requests as rq
from coord.model.errors import ProtocolError
from coord.protocol.zookeeper.jute import Body, packed_acl
from coord.protocol.zookeeper.operations import CREATE2, CREATE_CONTAINER, CREATE_TTL

CONTAINER_OWNER: Final = -(2**63)
TTL_OWNER: Final = -(2**56)
"""Since ZooKeeper 3.5.4, a TTL znode's owner is this (0xff00000000000000) plus its TTL in ms."""

_ERROR: Final = -1
_CREATE_SESSION: Final = -10
_CLOSE_SESSION: Final = -11
_DELETE_CONTAINER: Final = 20
_HEADER_BYTES: Final = 32
_DIGEST: Final = struct.Struct(">iq")


class Header(NamedTuple):
    """ZooKeeper's TxnHeader."""

    session: int
    cxid: int
    zxid: int
    time_ms: int
    kind: int

    @classmethod
    def read(cls, body: Body) -> Header:
        """Raises ProtocolError."""
        return cls(body.long(), body.integer(), body.long(), body.long(), body.integer())


def replay(staging: Staging, header: Header, raw: bytes) -> digests.Digest | None:
    """Apply a log record, and return the digest that ends it, if any. Raises ProtocolError."""
    body = Body(raw, _HEADER_BYTES, len(raw))
    version, value = _DIGEST.unpack(raw[-_DIGEST.size :])
    is_bare = len(raw) == _HEADER_BYTES + _DIGEST.size and version == digests.VERSION
    if header.kind == _CLOSE_SESSION and is_bare:  # A digest, but no list of ephemerals.
        _apply(staging, header, Body(b"", 0, 0))
    else:
        _apply(staging, header, body)
    has_digest = version == digests.VERSION and not body.is_exhausted
    return digests.Digest(header.zxid, value) if has_digest else None


def _apply(staging: Staging, header: Header, body: Body) -> None:
    """Apply a transaction. Reads all its fields, so that only a digest can remain in ``body``."""
    kind = header.kind
    if kind in (rq.CREATE, CREATE2, CREATE_CONTAINER, CREATE_TTL):
        _create(staging, header, body)
    elif kind in (rq.DELETE, _DELETE_CONTAINER):
        _delete(staging, _path(body), header.zxid)
    elif kind in (rq.SET, rq.RECONFIG):
        znode, data, version = staging.get(_path(body)), body.buffer(), body.integer()
        if znode:
            znode = znode._replace(data=data, version=version)
            staging.put([znode._replace(mzxid=header.zxid, mtime_ms=header.time_ms)])
    elif kind == rq.SET_ACL:
        znode, acl, version = staging.get(_path(body)), packed_acl(body.acl()), body.integer()
        if znode:
            staging.put([znode._replace(acl=acl, aversion=version)])
    elif kind == rq.MULTI:
        parts = body.vector(lambda: (body.integer(), body.buffer() or b"")) or []
        if all(part != _ERROR for part, _ in parts):
            for part, raw in parts:
                _apply(staging, header._replace(kind=part), Body(raw, 0, len(raw)))
    elif kind == _CREATE_SESSION:
        staging.sessions[header.session] = body.integer()
    elif kind == _CLOSE_SESSION:
        _close_session(staging, header, body)
    elif kind == _ERROR:
        body.integer()
    elif kind == rq.CHECK:
        _path(body)
        body.integer()
    else:
        raise ProtocolError(f"its type {kind} is unknown")


def _path(body: Body) -> bytes:
    return body.buffer() or b"/"


def _create(staging: Staging, header: Header, body: Body) -> None:
    path, data, acl = _path(body), body.buffer(), packed_acl(body.acl())
    owner = CONTAINER_OWNER if header.kind == CREATE_CONTAINER else 0
    if header.kind in (rq.CREATE, CREATE2) and body.boolean():
        owner = header.session
    created = body.integer() % 2**32
    if header.kind == CREATE_TTL:
        owner = TTL_OWNER + body.long()
    zxid, time_ms = header.zxid, header.time_ms
    # The snapshot may hold a newer state of this znode. Later transactions rebuild that state.
    staging.put([Znode(path, data, acl, zxid, zxid, time_ms, time_ms, owner=owner, pzxid=zxid)])
    parent = staging.get(parent_of(path))
    if parent is not None and zxid >= parent.pzxid:
        # The creates of one multi share a zxid, so the parent's sequence counter may already
        # include the multi's later creates. Do not lower the counter.
        if zxid == parent.pzxid:
            created = max(created, parent.created)
        staging.put([parent._replace(created=created, pzxid=zxid)])


def _delete(staging: Staging, path: bytes, zxid: int) -> None:
    staging.delete(path)
    parent = staging.get(parent_of(path))
    if parent is not None and zxid > parent.pzxid:
        staging.put([parent._replace(pzxid=zxid)])


def _close_session(staging: Staging, header: Header, body: Body) -> None:
    """Delete a session and its ephemerals, including any that the record lists (ZooKeeper 3.6+)."""
    listed = [] if body.is_exhausted else body.vector(body.buffer) or []
    staging.sessions.pop(header.session, None)
    paths = {path for path in listed if path and path.startswith(b"/")}
    for path in paths.union(staging.owned_by(header.session)):
        _delete(staging, path, header.zxid)
