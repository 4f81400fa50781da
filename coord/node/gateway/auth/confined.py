"""Checks reads and watches against a user's roles, which may grant only parts of the tree.

The check precedes the lookup, so a refusal does not reveal whether the path exists, except for
ancestors of granted paths. Writes are checked later, when they are applied. The one-shot watches in
a setWatches request are checked as they are restored.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model import authorization
from coord.model import requests as rq
from coord.model.acl import READ
from coord.model.errors import NoAuthError, NoNodeError
from coord.model.operations import Effect, Needs, needing, role_permissions
from coord.model.paths import join

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.gateway.base.connection import Connection
    from coord.store.query.reader import TreeReader

_BEFORE_LOGIN: Final = needing(Needs.NOTHING) | {rq.HangUp, rq.Admin}
"""The requests that ``screened`` lets through without a login. The handlers of Connect and Admin
check the login where one is needed."""
_ROLE_NEEDS: Final = role_permissions(*Effect)
_WATCHES_PATH: Final = needing(Needs.READ_AT_OR_BELOW)
_HAS_PARTS: Final = needing(Needs.EACH_PART)


def screened(conn: Connection, request: Any) -> Any:
    """Check the connection's login and roles before a request's handler runs, which may check more.
    Return ``request``, or the NoAuthError to reply with."""
    kind, who = type(request), conn.identities_here
    if conn.needs_login and kind not in _BEFORE_LOGIN:
        return NoAuthError(authorization.login_required(conn.identities or ()))
    try:
        if kind in _HAS_PARTS:
            for part in request[0]:
                authorization.require_role(part.path, _ROLE_NEEDS[type(part)], who)
        elif kind in _ROLE_NEEDS:
            authorization.require_role(request.path, _ROLE_NEEDS[kind], who)
        elif kind in _WATCHES_PATH and not authorization.leads_to_grant(request.path, who):
            authorization.require_role(request.path, READ, who)
    except NoAuthError as error:
        return error.with_traceback(None)  # The traceback would form a reference cycle.
    return request


def ancestor_stat(reader: TreeReader, path: str, who: authorization.Who) -> bytes | None:
    """Return the packed Stat of ``path`` if the roles of ``who`` grant a path below it but not
    ``path`` itself. Otherwise return None. This lets a client browse down to its grants. Raises
    NoNodeError, NoAuthError."""
    if not authorization.leads_to_grant(path, who):
        return None
    found = reader.acl(path)
    if found is None:
        raise NoNodeError(f"znode {path} does not exist")
    authorization.require_acl(path, found[0], READ, who)
    return found[1]


def ancestor_page(
    exists: Callable[[str], object], path: str, names: list[str], after: str, limit: int
) -> tuple[list[str], bool]:
    """Return a page of the ``names`` that exist below ``path``, and whether more follow.

    ``names`` are the children of ``path`` that lead to the client's grants
    (``names_toward_grants``). A ``limit`` of 0 means no limit.
    """
    page: list[str] = []
    stem = join(path, "")
    for name in names:
        if name > after and exists(stem + name):
            if limit and len(page) == limit:
                return page, True
            page.append(name)
    return page, False
