"""The ``inherit`` ACL scheme: a create request that asks for a copy of the parent's ACL.

A client cannot always make that copy, because getACL hides password hashes from callers without
ADMIN. From INHERIT_LEVEL on, the request enters the log with its rule, and apply copies the ACL.
The results and messages of ``inherited_acl`` are therefore replicated state. Below that level, the
server that receives the request catches up with the leader and makes the copy itself. The tree
holds ordinary ACLs only.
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
from coord.model.inherit_rules import CALLER, CREATORS, INHERITING_MAX, RECIPE_PATH, SCHEME
from coord.model.paths import check_path, parent_of
from coord.model.steps import to_end


def inheriting(request: Any) -> list[int]:
    """The positions of a write's operations that inherit an ACL. A single write has position 0."""
    operations = _operations_of(request)
    last = range(len(operations))[-INHERITING_MAX:]
    return [at for at in last if _has_valid_rule(operations[at])]


def inherits_from(request: Any) -> list[str]:
    """The znodes whose ACLs ``with_inherited_acl`` reads for a write."""
    return [source_of(_operations_of(request)[at].path) for at in inheriting(request)]


def source_of(path: str) -> str:
    """The parent of the znode that a create of ``path`` makes."""
    # A sequential path may end in a slash, so append "0" as its sequence number.
    return parent_of(path + "0")


def with_inherited_acl(
    request: Any,
    tree: Callable[[], TreeView],
    identities: tuple[Identity, ...],
) -> Generator[None, None, Any]:
    """Return the write with its ``inherit`` rules resolved against ``tree``."""
    in_multi = type(request) is rq.Multi
    for at in inheriting(request):
        operations = list(_operations_of(request))
        create = operations[at]
        found = tree().acl(source_of(create.path))
        parent = None if found is None else found[0]
        acl = yield from inherited_acl(
            create.path, create.acl[0], parent, identities, in_multi=in_multi
        )
        operations[at] = acl if isinstance(acl, rq.Refuse) else create._replace(acl=acl)
        request = rq.Multi(tuple(operations)) if in_multi else operations[0]
    return request


def _operations_of(request: Any) -> tuple[Any, ...]:
    return request.operations if type(request) is rq.Multi else (request,)


def _has_valid_rule(request: Any) -> bool:
    if type(request) is not rq.Create or isinstance(request.acl, str) or len(request.acl) != 1:
        return False
    rule: Acl = request.acl[0]
    # A rule must not add ADMIN, because the caller could then read the copied password hashes.
    if rule.scheme != SCHEME or rule.id not in (CREATORS, CALLER) or rule.perms & ADMIN:
        return False
    try:
        check_path(request.path, sequential=True)
    except BadArgumentsError:
        return False
    return True


def inherited_acl(
    path: str,
    rule: Acl,
    parent: tuple[Acl, ...] | None,
    identities: tuple[Identity, ...],
    *,
    in_multi: bool,
) -> Generator[None, None, tuple[Acl, ...] | rq.Refuse]:
    """Return the ACL for a create of ``path``, or the refusal that replaces the create in its
    transaction. ``parent`` is the parent's ACL before the write, or None if it does not exist."""
    if not role_allows(path, CREATE, identities):
        return (rule,)  # Apply refuses the create. Do not reveal whether the parent exists.
    source = source_of(path)
    if parent is not None and acl_allows(source, parent, CREATE, identities):
        return (yield from _inherited(source, parent, rule, identities))
    if not in_multi:
        # The create fails, unless the gateway resolves the rule and the parent or the caller's
        # roles change before apply. For that case, the ACL admits only the caller.
        return _for_users(ALL, identities) or (Acl(0, "world", "anyone"),)
    # Without a refusal, a change of the parent could let the create succeed with the wrong ACL.
    if parent is None:
        return rq.Refuse(NoNodeError.code, f"znode {source} does not exist")
    return rq.Refuse(NoAuthError.code, f"the ACL of {source} does not allow this")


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
