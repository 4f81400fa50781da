"""Validates the ACLs in a connection's writes, and expands their ``auth`` entries.

As in ZooKeeper, an ACL entry with the scheme ``auth`` stands for the identities that the client has
authenticated with.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.acl import OPEN, Acl
from coord.model.acl_validation import resolve_acl_in_steps
from coord.model.commands import ACL_ENTRIES_AT_ONCE
from coord.model.errors import TooLargeError
from coord.model.inherit_rules import INHERITED
from coord.model.inheritance import has_rule
from coord.model.limits import WRITE_BYTES_MAX

if TYPE_CHECKING:
    from coord.node.gateway.base.connection import Connection

ADDED_ENTRY_BYTES: Final = 128
"""The estimated memory of each ACL entry that expanding ``auth`` adds, excluding the entry's id."""


def with_acls_resolved(request: Any, conn: Connection) -> Generator[None, None, Any]:
    """Return the write with its ACLs in the form that the tree stores. A native client's valid
    ``inherit`` rules stay unchanged.

    An invalid ACL is replaced by an error message, so that the state machine refuses the operation
    in log order. Expanding ``auth`` entries can make a request a thousand times larger, so
    TooLargeError is raised as soon as the ACLs' estimated size exceeds the limit for a write.
    """
    is_multi = type(request) is rq.Multi
    operations = list(request.operations) if is_multi else [request]
    room, entries, may_inherit = WRITE_BYTES_MAX, 0, not conn.is_zookeeper
    for at, operation in enumerate(operations):
        if getattr(operation, "acl", OPEN) == OPEN or (may_inherit and has_rule(operation)):
            continue
        acl = yield from resolve_acl_in_steps(
            operation.acl, conn.identities or (), is_zookeeper=conn.is_zookeeper
        )
        operations[at] = operation._replace(acl=acl)
        if not isinstance(acl, str):
            room -= sum([len(entry.id) for entry in acl])
            room -= ADDED_ENTRY_BYTES * max(0, len(acl) - len(operation.acl))
            entries += len(acl) + 4  # An operation takes as long as a few ACL entries.
        if room < 0:
            text = "write is too large once its ACLs are expanded; split it"
            raise TooLargeError(text).at_limit("write_size")
        if entries >= ACL_ENTRIES_AT_ONCE:
            entries = 0
            yield
    return rq.Multi(tuple(operations)) if is_multi else operations[0]


def default_acl(conn: Connection) -> tuple[Acl, ...]:
    """The ACL that the connection's protocol uses for most creates. Like OPEN, it needs no
    validation."""
    return OPEN if conn.is_zookeeper else INHERITED


def has_only_default_acls(request: Any, conn: Connection) -> bool:
    """Whether ``with_acls_resolved`` can be skipped, because it would change nothing."""
    default = default_acl(conn)
    for it in request.operations if type(request) is rq.Multi else (request,):
        kind = type(it)
        needs_check = kind is rq.SetAcl or (kind is rq.Create and it.acl != default)
        if needs_check and it.acl != OPEN:
            return False
    return True
