"""The values that four-letter words report. Times are in milliseconds, and sizes in bytes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple


class Latency(NamedTuple):
    """The time from a sampled request's arrival to its reply."""

    min: int = 0
    avg: float = 0.0
    max: int = 0


NO_LATENCY: Final = Latency()
NO_XID: Final = -1


@dataclass(frozen=True, slots=True)
class ServerInfo:
    """The values of ``srvr``. ``zxid`` is the revision that the server has applied."""

    version: str
    mode: str
    """One of leader, follower, observer, standalone and read-only."""
    latency: Latency
    received: int
    sent: int
    connections: int
    outstanding: int
    zxid: int
    nodes: int


class LeaderInfo(NamedTuple):
    """The leader's id and peer host, or -1 and "" if this server is not caught up with a quorum."""

    id: int
    host: str
    is_this_server: bool


@dataclass(frozen=True, slots=True)
class QuorumInfo:
    """The leader's counts of recently active members. As in ZooKeeper, ``learners`` counts both
    followers and observers."""

    learners: int
    synced_followers: int
    synced_observers: int


@dataclass(frozen=True, slots=True)
class MonitorInfo:
    """The rows of ``mntr``. Descriptor counts are None if unknown or unlimited."""

    server: ServerInfo
    ephemerals: int
    sessions: int
    watches: int
    data_bytes: int
    open_descriptors: int | None
    max_descriptors: int | None
    uptime_ms: int
    voters: int
    snapshots: int
    entries_applied: int
    connections_refused: int
    quorum: QuorumInfo | None
    """None unless this server leads a cluster of several members."""


class ConnectionInfo(NamedTuple):
    """One connection's statistics. A brief listing sets only the fields before ``session``."""

    address: str
    is_read: bool
    """False if the gateway has paused reading from the connection."""
    is_congested: bool
    """Whether replies or watch events for the client are backed up."""
    queued: int
    received: int
    sent: int
    session: int = 0
    last_operation: str = "NA"
    established_ms: int = 0
    """When the connection was opened, in Unix time."""
    timeout_ms: int = 0
    last_xid: int = NO_XID
    last_zxid: int = 0
    last_response_ms: int = 0
    """When the last sampled request was answered, on the server's monotonic clock."""
    last_latency_ms: int = 0
    latency: Latency = NO_LATENCY


class ClientsInfo(NamedTuple):
    connections: tuple[ConnectionInfo, ...]
    left_out: int = 0


class WatchCounts(NamedTuple):
    """A server's totals of watching connections, watched paths and watches."""

    owners: int
    paths: int
    watches: int


class Watching(NamedTuple):
    session: int
    path: str


class WatchInfo(NamedTuple):
    watching: tuple[Watching, ...]
    left_out: int = 0


class Deadline(NamedTuple):
    """A session's or connection's line in ``dump``, and the Unix time shown as its expiry."""

    at_ms: int
    line: str


@dataclass(frozen=True, slots=True)
class SessionsInfo:
    sessions: tuple[tuple[int, int], ...]
    """The id and timeout of each listed session, sorted by id."""
    deadlines: tuple[Deadline, ...] | None
    """The sessions' deadlines, or None if this server does not track them. Only a leader does."""
    ephemerals: tuple[tuple[int, tuple[str, ...]], ...]
    """Pairs of a session id and its listed ephemeral paths."""
    connections: tuple[Deadline, ...]
    left_out: int = 0
    """How many entries were omitted to keep the reply short, not counting the ephemeral znodes of
    omitted sessions."""


@dataclass(frozen=True, slots=True)
class SettingsInfo:
    """The settings that ``conf`` shows. ``membership`` has the lines of /zookeeper/config."""

    client_port: int
    data_dir: str
    tick_ms: int
    connections_per_address_max: int
    session_timeout_ms_min: int
    session_timeout_ms_max: int
    node: int
    election_ticks_max: int
    peer_port: int
    is_observer: bool
    membership: tuple[str, ...]


class DirectoryInfo(NamedTuple):
    """Disk usage. ``log_bytes`` covers current and quarantined logs, ``data_bytes`` the rest."""

    data_bytes: int
    log_bytes: int
