"""Resolves the ACLs in a connection's writes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from coord.model import requests as rq
from coord.model.acl import OPEN, Acl
from coord.model.limits import WRITE_BYTES_MAX
from coord.node.gateway.identity import resolve_acl

if TYPE_CHECKING:
    from coord.node.gateway.connection import Connection

Resolved = dict[int, tuple[Acl, ...] | str]
"""Results of ``resolve_acl``, by ``id`` of the ACL."""


def with_acls_resolved(request: Any, conn: Connection, known: Resolved | None = None) -> Any:
    """The write with its ACLs as the tree stores them, or with the reason why they name nobody:
    the tree refuses that in its turn."""
    kind = type(request)
    if kind is rq.Create or kind is rq.SetAcl:
        if request.acl == OPEN:
            return request
        acl = known.get(id(request.acl)) if known else None
        if acl is None:
            acl = resolve_acl(request.acl, conn.identities or (), is_zookeeper=conn.is_zookeeper)
        return request._replace(acl=acl)
    if kind is rq.Multi:
        return _multi_with_acls_resolved(request, conn, known)
    return request


def _multi_with_acls_resolved(
    request: rq.Multi, conn: Connection, known: Resolved | None
) -> rq.Multi:
    """Only the first operations, where these are more already than a command may hold: the write
    is refused for its size in any case, and a small request must not grow beyond all measure."""
    if all([getattr(it, "acl", OPEN) == OPEN for it in request.operations]):  # noqa: C419
        return request
    resolved: list[Any] = []
    room = WRITE_BYTES_MAX
    for operation in request.operations:
        found = with_acls_resolved(operation, conn, known)
        resolved.append(found)
        if found is not operation:
            room -= sum([len(entry.id) for entry in found.acl if type(entry) is Acl])
            if room < 0:
                break
    return rq.Multi(tuple(resolved))
