"""The ``inherit`` ACL scheme: a create request that asks for a copy of the parent's ACL.

A client cannot always make that copy, because getACL hides password hashes from callers without
ADMIN. The server that receives the request makes it before the write enters the log, so the log
and the tree hold ordinary ACLs only.
"""

from __future__ import annotations

from typing import Any, Final

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, DELETE, READ, WRITE, Acl, Identity
from coord.model.authorization import TreeView, allows
from coord.model.errors import BadArgumentsError
from coord.model.limits import ACL_ID_BYTES_MAX
from coord.model.paths import check_path, parent_of

SCHEME: Final = "inherit"
CREATORS: Final = "creators"
"""The entry's permissions are added for every identity that has CREATE on the parent."""
CALLER: Final = "caller"
"""The entry's permissions are added for the caller, if it lacks them."""


def with_inherited_acl(
    request: Any,
    tree: TreeView,
    identities: tuple[Identity, ...],
) -> Any:
    """Resolve ``inherit`` in a create that stands alone or ends a transaction.

    That is one lookup per request at most. Any other use is left for ACL validation to refuse.
    """
    if type(request) is rq.Multi and request.operations:
        last = request.operations[-1]
        resolved = with_inherited_acl(last, tree, identities)
        return request if resolved is last else rq.Multi((*request.operations[:-1], resolved))
    if type(request) is not rq.Create or isinstance(request.acl, str) or len(request.acl) != 1:
        return request
    (rule,) = request.acl
    # ADMIN on the copy would reveal the parent's password hashes.
    if rule.scheme != SCHEME or rule.id not in (CREATORS, CALLER) or rule.perms & ADMIN:
        return request
    try:
        check_path(request.path, sequential=True)
    except BadArgumentsError:
        return request
    path = parent_of(request.path + "0")  # A sequential path may end with a slash.
    parent = tree.acl(path)
    if parent is None or not allows(path, parent[0], CREATE, identities):
        # Apply refuses this, unless the parent changes first. Then only the caller gets access.
        return request._replace(acl=_for_users(ALL, identities) or (Acl(0, "world", "anyone"),))
    return request._replace(acl=_inherited(path, parent[0], rule, identities))


def _inherited(
    path: str, parent: tuple[Acl, ...], rule: Acl, identities: tuple[Identity, ...]
) -> tuple[Acl, ...]:
    widened = {entry for entry in parent if entry.perms & CREATE}
    if rule.id == CALLER:
        needed = [bit for bit in (READ, WRITE, DELETE) if rule.perms & bit]
        if all(allows(path, parent, bit, identities) for bit in needed):
            return parent
        if own := _for_users(rule.perms, identities):
            return (*parent, *own)
        widened = {entry for entry in widened if allows(path, (entry,), CREATE, identities)}
    return tuple(
        entry._replace(perms=entry.perms | rule.perms) if entry in widened else entry
        for entry in parent
    )


def _for_users(perms: int, identities: tuple[Identity, ...]) -> tuple[Acl, ...]:
    return tuple(Acl(perms, scheme, name) for scheme, name in identities if scheme == "digest")


def is_exact_copy(visible: tuple[Acl, ...], rule: Acl) -> bool:
    """Whether the ACL that getACL returned for the parent is what ``rule`` would resolve to."""
    return not any(
        (entry.scheme == "digest" and entry.id.endswith(":x"))
        or (entry.perms & CREATE and rule.perms & ~entry.perms)
        # The ZooKeeper protocol stores entries that the native one refuses.
        or not 0 < entry.perms <= ALL
        or len(entry.id.encode()) > ACL_ID_BYTES_MAX
        for entry in visible
    )
