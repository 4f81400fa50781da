"""Handles reads of paths that a connection's roles do not cover.

Most are refused. Exists and Children are still answered on an ancestor of a granted path, because
client libraries check each ancestor before they create a path, and browsing starts at the root.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model import authorization
from coord.model import requests as rq
from coord.model.errors import CoordError, NoAuthError, NoNodeError
from coord.model.paths import join
from coord.node.gateway.auth.confined import ancestor_page, ancestor_stat

if TYPE_CHECKING:
    from coord.model.steps import Steps
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.node.gateway.reads.listings import Listings

NAMES_AT_ONCE: Final = 256
"""How many child names one step looks up when it lists an ancestor of granted paths. Each grant can
add a name, and a user can have 16,384 grants."""


def _is_keeper_probe(conn: Connection, request: Any) -> bool:
    is_get = conn.is_zookeeper and not conn.needs_login and type(request) is rq.Get
    return is_get and request.path in authorization.KEEPER_PROBES


class ConfinedReads:
    """Serves single-znode reads whose client has not logged in or lacks the required role."""

    def __init__(self, context: Context, listings: Listings) -> None:
        self._tree = context.tree
        self._replies = context.replies
        self._jobs = context.jobs
        self._role_refusals = context.traffic.role_refusals
        self._listings = listings

    def serve(self, conn: Connection, xid: int, request: Any, refusal: NoAuthError) -> None:
        """Send ``refusal``, with two exceptions. Exists or Children on an ancestor of a granted
        path is answered if its ACL allows. A logged-in ZooKeeper client gets NoNodeError for a Get
        of a path that ClickHouse reads when it connects (``KEEPER_PROBES``), because ClickHouse
        fails on any other error."""
        is_lookup = type(request) is rq.Exists or type(request) is rq.Children
        if is_lookup and authorization.leads_to_grant(request.path, conn.identities_here):
            self._jobs.start(conn, xid, request, self._steps(conn, xid, request, refusal))
        elif _is_keeper_probe(conn, request):
            self._refuse(conn, xid, NoNodeError(f"znode {request.path} does not exist"))
        else:
            self._refuse(conn, xid, refusal)

    def _refuse(self, conn: Connection, xid: int, refusal: CoordError) -> None:
        self._role_refusals.note(conn, refusal.missing_grant)
        self._replies.send(conn, conn.codec.error(xid, self._tree.reader.revision, refusal))

    def _steps(self, conn: Connection, xid: int, request: Any, refusal: NoAuthError) -> Steps[None]:
        path, names, found = request.path, [], None
        if type(request) is rq.Children:
            names = authorization.names_toward_grants(path, conn.identities_here)
        if len(names) > NAMES_AT_ONCE:
            found = self._listings.follow(path)
            for at in range(0, len(names), NAMES_AT_ONCE):
                yield
                children = [join(path, name) for name in names[at : at + NAMES_AT_ONCE]]
                found.paths.update(filter(self._tree.reader.stat, children))
        yield from self._tree.reader.load_acl(path)
        reader = self._tree.reader
        stat = ancestor_stat(reader, path, conn.identities_here)
        if stat is None:
            self._refuse(conn, xid, refusal)
        elif type(request) is rq.Exists:
            self._replies.reply(conn, xid, (stat,))
        else:
            exists = reader.stat if found is None else found.paths.__contains__
            page, more = ancestor_page(exists, path, names, request.after, request.limit)
            self._replies.reply(conn, xid, (page, stat, more, request.revision or reader.revision))
