"""Formats the four-letter words that describe a whole server, as ZooKeeper 3.8 does.

Monitoring tools parse this text, so labels, separators and line endings must not change.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from coord.server.words.info import (
        ConnectionInfo,
        DirectoryInfo,
        Latency,
        MonitorInfo,
        QuorumInfo,
        ServerInfo,
        SettingsInfo,
    )

READ_ONLY: Final = "read-only"
STANDALONE: Final = "standalone"
LEADER: Final = "leader"
OBSERVER: Final = "observer"
FOLLOWER: Final = "follower"

_PEER_STATES: Final = {
    LEADER: "leading - broadcast",
    FOLLOWER: "following - broadcast",
    OBSERVER: "observing - broadcast",
}
_READ: Final = 1
_WRITE: Final = 4
_NO_PORT: Final = -1
_DEFAULT_BACKLOG: Final = -1
_FAST_LEADER_ELECTION: Final = 3
_UNKNOWN_PROPOSAL_SIZES: Final = "-1/-1/-1"
"""The sizes that ZooKeeper reports before its first proposal. coord does not measure them."""


def srvr(info: ServerInfo) -> str:
    return "".join(f"{line}\n" for line in (*_heading(info), *_server_lines(info)))


def stat(info: ServerInfo, clients: Iterable[str]) -> str:
    lines = (*_heading(info), "Clients:", *clients, "", *_server_lines(info))
    return "".join(f"{line}\n" for line in lines)


def _heading(info: ServerInfo) -> Iterator[str]:
    yield f"Zookeeper version: {info.version}"
    if info.mode == READ_ONLY:
        yield "READ-ONLY mode; serving only read-only clients"


def _server_lines(info: ServerInfo) -> Iterator[str]:
    yield f"Latency min/avg/max: {_latency(info.latency)}"
    yield f"Received: {info.received}"
    yield f"Sent: {info.sent}"
    yield f"Connections: {info.connections}"
    yield f"Outstanding: {info.outstanding}"
    yield f"Zxid: {info.zxid:#x}"
    yield f"Mode: {info.mode}"
    yield f"Node count: {info.nodes}"
    if info.mode == LEADER:
        yield f"Proposal sizes last/min/max: {_UNKNOWN_PROPOSAL_SIZES}"


def _latency(latency: Latency) -> str:
    return f"{latency.min}/{round(latency.avg, 4)}/{latency.max}"


def interest_ops(info: ConnectionInfo) -> int:
    """The socket events that the server waits for, as Java's SelectionKey bits."""
    return _READ * info.is_read + _WRITE * info.is_congested


def connection(info: ConnectionInfo, *, brief: bool) -> str:
    """Format one client, as ``stat`` (brief) and ``cons`` list it."""
    text = (
        f" /{info.address}[{interest_ops(info):x}]"
        f"(queued={info.queued},recved={info.received},sent={info.sent}"
    )
    if not brief and info.session:
        xid = f",lcxid={info.last_xid:#x}" if info.last_xid >= 0 else ""
        latency = info.latency
        return (
            f"{text},sid={info.session:#x},lop={info.last_operation}"
            f",est={info.established_ms},to={info.timeout_ms}{xid}"
            f",lzxid={info.last_zxid:#x},lresp={info.last_response_ms}"
            f",llat={info.last_latency_ms},minlat={latency.min}"
            f",avglat={int(latency.avg)},maxlat={latency.max})"
        )
    return text + ")"


def mntr(info: MonitorInfo) -> str:
    return "".join(f"zk_{name}\t{value}\n" for name, value in monitor_rows(info))


def monitor_rows(info: MonitorInfo) -> list[tuple[str, object]]:
    """The names and values of ``mntr``, without the ``zk_`` prefix."""
    rows = [*_server_rows(info), *_machine_rows(info)]
    if info.quorum is not None:
        rows += _quorum_rows(info.quorum)
    return rows


def _server_rows(info: MonitorInfo) -> Iterator[tuple[str, object]]:
    server = info.server
    yield "version", server.version
    yield "server_state", server.mode
    if server.mode in _PEER_STATES:
        yield "peer_state", _PEER_STATES[server.mode]
    yield "ephemerals_count", info.ephemerals
    yield "num_alive_connections", server.connections
    yield "avg_latency", round(server.latency.avg, 4)
    yield "min_latency", server.latency.min
    yield "max_latency", server.latency.max
    yield "outstanding_requests", server.outstanding
    yield "znode_count", server.nodes
    yield "global_sessions", info.sessions
    yield "local_sessions", 0
    yield "packets_sent", server.sent
    yield "packets_received", server.received
    yield "watch_count", info.watches
    yield "approximate_data_size", info.data_bytes


def _machine_rows(info: MonitorInfo) -> Iterator[tuple[str, object]]:
    if info.open_descriptors is not None:
        yield "open_file_descriptor_count", info.open_descriptors
    if info.max_descriptors is not None:
        yield "max_file_descriptor_count", info.max_descriptors
    yield "uptime", info.uptime_ms
    if info.server.mode != STANDALONE:
        yield "quorum_size", info.voters
    yield "snap_count", info.snapshots
    yield "commit_count", info.entries_applied
    yield "connection_rejected", info.connections_refused


def _quorum_rows(info: QuorumInfo) -> Iterator[tuple[str, object]]:
    yield "learners", info.learners
    # Before 3.6, ZooKeeper called the "learners" row "followers". Dashboards still use that name.
    yield "followers", info.learners
    yield "synced_followers", info.synced_followers
    yield "synced_non_voting_followers", 0
    yield "synced_observers", info.synced_observers
    yield "pending_syncs", 0


def conf(info: SettingsInfo, sizes: DirectoryInfo) -> str:
    rows: list[tuple[str, object]] = [
        ("clientPort", info.client_port),
        ("secureClientPort", _NO_PORT),
        ("dataDir", info.data_dir),
        ("dataDirSize", sizes.data_bytes),
        ("dataLogDir", info.data_dir),
        ("dataLogSize", sizes.log_bytes),
        ("tickTime", info.tick_ms),
        ("maxClientCnxns", info.connections_per_address_max),
        ("minSessionTimeout", info.session_timeout_ms_min),
        ("maxSessionTimeout", info.session_timeout_ms_max),
        ("clientPortListenBacklog", _DEFAULT_BACKLOG),
        ("serverId", info.node),
        ("initLimit", info.election_ticks_max),
        ("syncLimit", info.election_ticks_max),
        ("electionAlg", _FAST_LEADER_ELECTION),
        ("electionPort", info.peer_port),
        ("quorumPort", info.peer_port),
        ("peerType", int(info.is_observer)),
    ]
    lines = [f"{name}={value}" for name, value in rows]
    return "\n".join([*lines, "membership: ", *info.membership])


def envi(rows: Sequence[tuple[str, str]]) -> str:
    """Format the process and host details. ``rows`` must begin with ``zookeeper.version``."""
    return "".join(f"{line}\n" for line in ("Environment:", *(f"{k}={v}" for k, v in rows)))


def dirs(info: DirectoryInfo) -> str:
    return f"datadir_size: {info.data_bytes}\nlogdir_size: {info.log_bytes}\n"
