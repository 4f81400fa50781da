"""Adds up sampled requests and open connections by client, for ``coord top``.

A *client* is all the connections that share a host, a client name and a user. An application that
spreads its load over many sessions is therefore one row.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.health.ranking import shortened
from coord.model.accounts import value_of
from coord.model.acl import USER

if TYPE_CHECKING:
    from collections.abc import Collection, Container, Mapping

    from coord.node.gateway.base.connection import Connection

ROWS_MAX: Final = 50
TEXT_CHARS_MAX: Final = 512

Client = tuple[str, str, str]
"""(host, client name, user). The user is "" without a login."""


def client_of(conn: Connection) -> Client:
    user = value_of(USER, conn.identities)[:TEXT_CHARS_MAX] if conn.identities else ""
    return conn.address.rpartition(":")[0], conn.client[:TEXT_CHARS_MAX], user


class Source:
    """The description of a sampled connection. Samples refer to this instead of the connection, so
    that they do not keep a closed connection's buffers in memory."""

    __slots__ = ("address", "client", "has_opened_session", "session")

    def __init__(self, conn: Connection) -> None:
        self.address = conn.address
        self.update(conn)

    def update(self, conn: Connection) -> None:
        self.client = client_of(conn)
        self.session = conn.session
        self.has_opened_session = conn.generation == 1


class Load:
    """What the samples say about one connection. The figures are estimates."""

    __slots__ = ("handshakes", "reads", "weighed", "writes", "written_bytes")

    def __init__(self) -> None:
        self.reads = self.writes = self.handshakes = self.written_bytes = 0
        self.weighed = 0
        """The number of writes that were sampled for their size. It is a lower bound on the
        writes, of which the sample of requests can miss all if they are few."""


class Census:
    """The open connections of each client at one moment."""

    def __init__(self, connections: Collection[Connection]) -> None:
        clients = list(map(client_of, connections))
        self.connections = Counter(clients)
        self.sessionless = Counter(client_of(conn) for conn in connections if not conn.session)
        newest = dict(zip(clients, connections, strict=True))
        self.largest = {
            client: Source(newest[client]) for client, _ in self.connections.most_common(ROWS_MAX)
        }
        """The newest connection of each of the clients that have the most."""


class Row(NamedTuple):
    """A client's totals, as ``Activity.clients`` sends them. ``address`` and ``session`` are those
    of its busiest connection. Readers take the fields by position, so add new ones at the end."""

    address: str
    session: int
    name: str
    reads: int
    writes: int
    user: str | None
    written_bytes: int
    sessions: int
    """The attached sessions, and those that have left this server during the sampled period."""
    connections: int


def without_users(rows: list[list[Any]]) -> list[list[Any]]:
    """Replace the user of each row by None."""
    at = Row._fields.index("user")
    return [[None if field == at else it for field, it in enumerate(row)] for row in rows]


def rows_of(loads: Mapping[Source, Load], census: Census, attached: Container[int]) -> list[Row]:
    """Return up to ROWS_MAX rows, busiest first. Idle clients are included, so that a leak of
    connections shows. ``attached`` holds the sessions that are connected to this server."""
    by_client: dict[Client, list[tuple[Source, Load]]] = defaultdict(list)
    for source, load in loads.items():
        by_client[source.client].append((source, load))
    for client, source in census.largest.items():
        # A single connection without a session is a command such as `coord top` itself.
        if client not in by_client and (source.session or census.connections[client] > 1):
            by_client[client].append((source, Load()))
    rows = [_row(client, parts, census, attached) for client, parts in by_client.items()]
    rows.sort(key=lambda row: -row.reads - row.writes)
    return shortened(rows, ROWS_MAX, lambda row: (row.written_bytes, row.connections, row.writes))


def _row(
    client: Client, parts: list[tuple[Source, Load]], census: Census, attached: Container[int]
) -> Row:
    reads = writes = weighed = written_bytes = opened_and_gone = 0
    gone = set()
    busiest, most = parts[0][0], 0
    for source, load in parts:
        reads += load.reads
        writes += load.writes
        weighed += load.weighed
        written_bytes += load.written_bytes
        if source.session and source.session not in attached:
            gone.add(source.session)
            opened_and_gone += load.handshakes * source.has_opened_session
        if load.reads + load.writes > most:
            busiest, most = source, load.reads + load.writes
    connections = census.connections[client]
    # Under load, the sample misses most short sessions, but each sampled open stands for several.
    sessions = connections - census.sessionless[client] + max(len(gone), opened_and_gone)
    _, name, user = client
    counts = reads, max(writes, weighed)
    return Row(
        busiest.address, busiest.session, name, *counts, user, written_bytes, sessions, connections
    )
