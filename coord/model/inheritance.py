"""The ``inherit`` ACL scheme: a create request that asks for a copy of the parent's ACL.

A client cannot always make that copy, because getACL hides password hashes from callers without
ADMIN. The server that receives the request copies the ACL before the write enters the log, so the
log and the tree hold ordinary ACLs only.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

from coord.model import requests as rq
from coord.model.acl import (
    ADMIN,
    ALL,
    CREATE,
    DELETE,
    LOADED_AT_ONCE,
    OPEN,
    PERSONAL,
    READ,
    WRITE,
    Acl,
    Identity,
)
from coord.model.authorization import TreeView, acl_allows, role_allows
from coord.model.errors import BadArgumentsError, NoAuthError, NoNodeError
from coord.model.inherit_rules import CALLER, CREATORS, RECIPE_PATH, SCHEME
from coord.model.paths import check_path, parent_of
from coord.model.steps import to_end


def with_inherited_acl(
    request: Any,
    tree: Callable[[], TreeView],
    identities: tuple[Identity, ...],
) -> Generator[None, None, Any]:
    """Resolve ``inherit`` in a single create, or in the last two operations of a transaction.

    This limits a request to two ACL lookups. ACL validation refuses ``inherit`` anywhere else.
    """
    if type(request) is not rq.Multi:
        return (yield from _resolved(request, tree(), identities, in_multi=False))
    last = request.operations[-2:]
    resolved: tuple[Any, ...] = ()
    for each in last:
        operation = yield from _resolved(each, tree(), identities, in_multi=True)
        resolved += (operation,)
    return request if resolved == last else rq.Multi((*request.operations[:-2], *resolved))


def inherits_from(request: Any) -> list[str]:
    """The znodes whose ACLs ``with_inherited_acl`` may read for a write."""
    last: Any = request.operations[-2:] if type(request) is rq.Multi else (request,)
    return [parent_of(each.path + "0") for each in last if _rule_of(each) is not None]


def _rule_of(request: Any) -> Acl | None:
    if type(request) is not rq.Create or isinstance(request.acl, str) or len(request.acl) != 1:
        return None
    rule: Acl = request.acl[0]
    return rule if rule.scheme == SCHEME else None


def _resolved(
    request: Any, tree: TreeView, identities: tuple[Identity, ...], *, in_multi: bool
) -> Generator[None, None, Any]:
    rule = _rule_of(request)
    # Do not resolve a rule that adds ADMIN: the caller could then read the copied password hashes.
    if rule is None or rule.id not in (CREATORS, CALLER) or rule.perms & ADMIN:
        return request
    try:
        check_path(request.path, sequential=True)
    except BadArgumentsError:
        return request
    # A sequential path may end in a slash, so append "0" as its sequence number.
    path = parent_of(request.path + "0")
    if not role_allows(request.path, CREATE, identities):
        return request  # Apply refuses the create. Do not reveal here whether the parent exists.
    parent = tree.acl(path)
    if parent is None or not acl_allows(path, parent[0], CREATE, identities):
        # In a transaction, refuse the create here. If the parent changed before apply, the create
        # could otherwise succeed without the inherited ACL.
        if in_multi and parent is None:
            return rq.Refuse(NoNodeError.code, f"znode {path} does not exist")
        if in_multi:
            return rq.Refuse(NoAuthError.code, f"the ACL of {path} does not allow this")
        # Apply refuses a single create unless the parent or the caller's roles change first. The
        # fallback ACL admits only the caller.
        return request._replace(acl=_for_users(ALL, identities) or (Acl(0, "world", "anyone"),))
    acl = yield from _inherited(path, parent[0], rule, identities)
    return request._replace(acl=acl)


def recipe_path_acl(parent_path: str, parent: tuple[Acl, ...]) -> tuple[Acl, ...]:
    return to_end(_inherited(parent_path, parent, RECIPE_PATH, ()))


def _inherited(
    path: str, parent: tuple[Acl, ...], rule: Acl, identities: tuple[Identity, ...]
) -> Generator[None, None, tuple[Acl, ...]]:
    if parent == OPEN:
        return OPEN
    if rule.id == CALLER:
        needed = [bit for bit in (READ, WRITE, DELETE) if rule.perms & bit]
        if all(acl_allows(path, parent, bit, identities) for bit in needed):
            return parent
        if own := _for_users(rule.perms, identities):
            return (*parent, *own)
    copy: list[Acl] = []
    for entry in parent:
        is_widened = bool(entry.perms & CREATE) and (
            rule.id == CREATORS or acl_allows(path, (entry,), CREATE, identities)
        )
        copy.append(entry._replace(perms=entry.perms | rule.perms) if is_widened else entry)
        if not len(copy) % LOADED_AT_ONCE:
            yield
    return tuple(copy)


def _for_users(perms: int, identities: tuple[Identity, ...]) -> tuple[Acl, ...]:
    return tuple(Acl(perms, scheme, name) for scheme, name in identities if scheme in PERSONAL)
