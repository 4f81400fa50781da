"""How a program makes a client."""

from __future__ import annotations

import ssl
from collections.abc import Iterable

from coord.model.acl import Acl
from coord.model.limits import SESSION_TIMEOUT_MS
from coord_client.client import REQUEST_TIMEOUT_S, Client
from coord_client.connection import TcpDialer
from coord_client.settings import SessionSettings


def connect(
    hosts: str,
    *,
    session_timeout_s: float = SESSION_TIMEOUT_MS / 1_000,
    request_timeout_s: float = REQUEST_TIMEOUT_S,
    client_name: str = "",
    session: bool = True,
    tls: ssl.SSLContext | None = None,
    auth: Iterable[tuple[str, str | bytes]] = (),
    default_acl: Iterable[Acl] | None = None,
) -> Client:
    """A client of the service at ``hosts``; use it with ``async with``, or start() and close().

    ``hosts``: "h1:2181,h2:2181/app": any of the nodes, and a path that all paths lie under.
    ``request_timeout_s``: default for each operation. ``session`` False: no session; only admin
    calls and reads at ReadLevel.STALE, but they work on a node without quorum. ``auth``:
    credentials as for :meth:`Client.add_auth`; if one is refused, start() raises AuthFailedError.
    ``default_acl``: the ACL of znodes that are created without ``acl``, including missing parents
    and the paths of new recipes.
    """
    return Client(
        hosts,
        SessionSettings(round(session_timeout_s * 1_000) if session else 0, client_name),
        request_timeout_s=request_timeout_s,
        dial=TcpDialer(tls),
        auth=auth,
        default_acl=default_acl,
    )
