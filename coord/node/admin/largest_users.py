"""Finds the host or session that uses the most of a limit, for ``coord doctor``."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from coord.model.limits import HTTP_WATCH_CLIENT
from coord.model.types import NO_SESSION

if TYPE_CHECKING:
    from coord.health.reports import LimitName
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context


def http_watches(context: Context) -> list[Connection]:
    """Return the connections of the HTTP watches. Each such watch has its own."""
    return [
        conn
        for conn in context.connections
        if conn.client == HTTP_WATCH_CLIENT and getattr(conn.link, "is_http", False)
    ]


def largest_user(context: Context, limit: LimitName) -> list[Any] | None:
    """Return [use, host, session], or None if the node cannot tell who uses the limit.

    A limit per session or connection is attributed to a session. A shared limit is attributed to a
    host, with NO_SESSION, because a leak spreads over many sessions.
    """
    sessions, registry = context.store.machine.sessions, context.registry
    if limit == "sessions":
        return _largest_host(Counter([_host(row.info.address) for row in sessions]))
    if limit == "http_watches":
        return _largest_host(Counter([_host(conn.address) for conn in http_watches(context)]))
    if limit == "watch_bytes":
        return _largest_host(_watch_bytes(context))
    if limit == "ephemerals" and len(sessions):
        row = max(sessions, key=lambda it: it.ephemerals)
        return [row.ephemerals, _host(row.address), row.id]
    if limit == "watches" and context.connections:
        conn = max(context.connections, key=registry.count_of)
        return [registry.count_of(conn), _host(conn.address), conn.session]
    return None


def _watch_bytes(context: Context) -> Counter[str]:
    by_host: Counter[str] = Counter()
    for conn in context.connections:
        if size := context.registry.bytes_of(conn):
            by_host[_host(conn.address)] += size
    return by_host


def _largest_host(by_host: Counter[str]) -> list[Any] | None:
    if not by_host:
        return None
    [(host, use)] = by_host.most_common(1)
    return [use, host, NO_SESSION]


def _host(address: str) -> str:
    return address.rpartition(":")[0]
