"""Applies ZooKeeper's logged transactions to the staging table.

Snapshots are fuzzy: each znode is saved at a different moment, so it may already reflect some of
the transactions that follow. Transactions record results, not requests, and can be applied again.
One that finds no znode is skipped, since a later one deletes that znode.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from coord.migrate.staging import Staging, Znode, parent_of
from coord.model import requests as rq
from coord.model.errors import ProtocolError
from coord.protocol.zookeeper.jute import Body, packed_acl
from coord.protocol.zookeeper.operations import CREATE2, CREATE_CONTAINER, CREATE_TTL

CONTAINER_OWNER: Final = -(2**63)
TTL_OWNER: Final = -(2**56)
"""0xff00000000000000; the TTL in milliseconds is added to it."""

_ERROR: Final = -1
_CREATE_SESSION: Final = -10
_CLOSE_SESSION: Final = -11
_DELETE_CONTAINER: Final = 20


class Header(NamedTuple):
    """ZooKeeper's TxnHeader."""

    session: int
    cxid: int
    zxid: int
    time_ms: int
    kind: int

    @classmethod
    def read(cls, body: Body) -> Header:
        """Read it from the start of a transaction. Raises ProtocolError."""
        return cls(body.long(), body.integer(), body.long(), body.long(), body.integer())


def apply(staging: Staging, header: Header, body: Body) -> None:
    """Apply the transaction whose header has been read. Raises ProtocolError."""
    kind = header.kind
    if kind in (rq.CREATE, CREATE2, CREATE_CONTAINER, CREATE_TTL):
        _create(staging, header, body)
    elif kind in (rq.DELETE, _DELETE_CONTAINER):
        _delete(staging, _path(body), header.zxid)
    elif kind in (rq.SET, rq.RECONFIG):
        if znode := staging.get(_path(body)):
            znode = znode._replace(data=body.buffer(), version=body.integer())
            staging.put([znode._replace(mzxid=header.zxid, mtime_ms=header.time_ms)])
    elif kind == rq.SET_ACL:
        if znode := staging.get(_path(body)):
            staging.put([znode._replace(acl=packed_acl(body.acl()), aversion=body.integer())])
    elif kind == rq.MULTI:
        parts = body.vector(lambda: (body.integer(), body.buffer() or b"")) or []
        if all(part != _ERROR for part, _ in parts):
            for part, raw in parts:
                apply(staging, header._replace(kind=part), Body(raw, 0, len(raw)))
    elif kind == _CREATE_SESSION:
        staging.sessions[header.session] = body.integer()
    elif kind == _CLOSE_SESSION:
        _close_session(staging, header, body)
    elif kind not in (_ERROR, rq.CHECK):
        raise ProtocolError(f"its type {kind} is unknown")


def _path(body: Body) -> bytes:
    return body.buffer() or b"/"


def _create(staging: Staging, header: Header, body: Body) -> None:
    path, data, acl = _path(body), body.buffer(), packed_acl(body.acl())
    owner = CONTAINER_OWNER if header.kind == CREATE_CONTAINER else 0
    if header.kind in (rq.CREATE, CREATE2) and body.boolean():
        owner = header.session
    created = body.integer()
    if header.kind == CREATE_TTL:
        owner = TTL_OWNER + body.long()
    zxid, time_ms = header.zxid, header.time_ms
    # If the snapshot has a later state of the znode, the log leads to that state again.
    staging.put([Znode(path, data, acl, zxid, zxid, time_ms, time_ms, owner=owner, pzxid=zxid)])
    parent = staging.get(parent_of(path))
    if parent is not None and zxid >= parent.pzxid:
        # Not for an older transaction: the counter would go back. In a multi, pzxid is shared.
        if zxid == parent.pzxid:
            created = max(created, parent.created)
        staging.put([parent._replace(created=created, pzxid=zxid)])


def _delete(staging: Staging, path: bytes, zxid: int) -> None:
    staging.delete(path)
    parent = staging.get(parent_of(path))
    if parent is not None and zxid > parent.pzxid:
        staging.put([parent._replace(pzxid=zxid)])


def _close_session(staging: Staging, header: Header, body: Body) -> None:
    """From 3.6 on the transaction lists the ephemerals, which a fuzzy snapshot may lack."""
    try:
        listed = body.vector(body.buffer) or []
    except ProtocolError:
        listed = []  # No list: the record ends here, or its digest follows.
    staging.sessions.pop(header.session, None)
    paths = {path for path in listed if path and path.startswith(b"/")}
    for path in paths.union(staging.owned_by(header.session)):
        _delete(staging, path, header.zxid)
