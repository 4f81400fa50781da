"""Collects the values for four-letter words from a running server.

These requests are infrequent, so they may iterate over connections or sessions, but never over the
tree. Listings have a bounded length.
"""

from __future__ import annotations

from copy import copy
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Final

from coord.model.acl import identities_of_address
from coord.node.access import NodeAccess
from coord.raft.types import NO_NODE, MemberRole
from coord.server.words import machine, render
from coord.server.words.info import (
    NO_XID,
    ClientsInfo,
    ConnectionInfo,
    Deadline,
    DirectoryInfo,
    Latency,
    LeaderInfo,
    MonitorInfo,
    QuorumInfo,
    ServerInfo,
    SessionsInfo,
    WatchCounts,
    WatchInfo,
    Watching,
)
from coord.server.words.operations import name_of

if TYPE_CHECKING:
    from pathlib import Path

    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.base.traffic import Latencies
    from coord.node.node import Node
    from coord.server.listener import ClientListener
    from coord.server.words.info import SettingsInfo

LISTED_MAX: Final = 2_000
"""The most entries in one list of connections, sessions, ephemeral znodes or watches. A full list
takes about 5 ms to collect and another 5 ms to format."""


class Collector:
    def __init__(
        self,
        node: Node,
        listener: ClientListener,
        version: str,
        directory: Path,
        settings: SettingsInfo,
    ) -> None:
        self._node = NodeAccess(node)
        self._listener = listener
        self._version = version
        self._directory = directory
        self._settings = settings
        self._view = self._node.views.for_report((), "")

    def for_client(self, address: str) -> Collector:
        """Return a collector that lists only the paths that an anonymous client at ``address`` may
        see. Four-letter words carry no credentials."""
        collector = copy(self)
        collector._view = self._node.views.for_report(identities_of_address(address), address)
        return collector

    def requires_login(self) -> bool:
        return self._node.settings.auth_required

    # --- the node -------------------------------------------------------------------------------

    def is_serving(self) -> bool:
        """Whether the server is serving in ZooKeeper's sense, which most words require.

        It must be caught up with a quorum or be in read-only mode. Its disk must not be stuck,
        unless the other voters cannot commit without it. The feature level must allow sessions.
        """
        if self._node.level_refusal():
            return False
        state = self._node.condition()
        is_of_use = self._has_quorum() or self._node.gateway.is_read_only
        return is_of_use and (not state.is_stuck or state.is_needed)

    def _has_quorum(self) -> bool:
        state = self._node.condition()
        is_current = state.lag.is_caught_up or state.excuses_lag
        return state.leader != NO_NODE and is_current and not self._node.gateway.is_cut_off

    def mode(self) -> str:
        """The server's role, under ZooKeeper's name for it."""
        members = self._node.members
        if self._node.gateway.is_read_only:
            return render.READ_ONLY
        if len(members) == 1:
            return render.STANDALONE
        if self._node.condition().leader == self._node.id:
            return render.LEADER
        return render.OBSERVER if self._is_observer() else render.FOLLOWER

    def _is_observer(self) -> bool:
        members = self._node.members
        return any(it.id == self._node.id and it.role is not MemberRole.VOTER for it in members)

    def leader(self) -> LeaderInfo:
        leader = self._node.condition().leader
        if not self._has_quorum():
            return LeaderInfo(-1, "", is_this_server=False)
        peer = next((it.peer for it in self._node.members if it.id == leader), "")
        return LeaderInfo(leader, peer.rpartition(":")[0].strip("[]"), leader == self._node.id)

    def uptime_ms(self) -> int:
        return self._node.statistics().uptime_ms

    def server(self) -> ServerInfo:
        return self._server(self._node.tree_counts().nodes)

    def _server(self, nodes: int) -> ServerInfo:
        gateway = self._node.gateway
        (received, sent), outstanding = gateway.traffic.totals(()), 0
        for conn in gateway.connections:  # Sum inline for speed: there can be 10,000.
            traffic = conn.traffic
            received += traffic.received
            sent += traffic.sent
            if conn.in_flight or conn.waiting:
                outstanding += conn.backlog
        return ServerInfo(
            version=self._version,
            mode=self.mode(),
            latency=_latency(gateway.traffic.latencies),
            received=received,
            sent=sent,
            connections=self._listener.connections,
            outstanding=outstanding,
            zxid=self._node.views.revision,
            nodes=nodes,
        )

    def monitor(self) -> MonitorInfo:
        node = self._node
        counts, status = node.tree_counts(), node.statistics()
        voters = [m for m in node.members if m.role is MemberRole.VOTER]
        return MonitorInfo(
            server=self._server(counts.nodes),
            ephemerals=counts.ephemerals,
            sessions=len(node.sessions),
            watches=node.registry.total(),
            data_bytes=counts.data_bytes,
            open_descriptors=machine.open_descriptors(),
            max_descriptors=machine.descriptors_max(),
            uptime_ms=status.uptime_ms,
            voters=len(voters),
            snapshots=status.snapshots_taken,
            entries_applied=node.applied_entries,
            connections_refused=self._listener.refused,
            quorum=self._quorum(),
        )

    def _quorum(self) -> QuorumInfo | None:
        if self._node.condition().leader != self._node.id or self.mode() != render.LEADER:
            return None
        others = self._node.followers()
        commit = self._node.earlier_commit()
        synced = [it for it in others if it.recently_active and commit and it.match >= commit]
        return QuorumInfo(
            learners=sum(it.recently_active for it in others),
            synced_followers=sum(not it.is_learner for it in synced),
            synced_observers=sum(it.is_learner for it in synced),
        )

    # --- settings and machine -------------------------------------------------------------------

    def settings(self) -> SettingsInfo:
        """The values of ``conf``, with the members as /zookeeper/config lists them."""
        # Tolerate invalid UTF-8: the super user can write this znode.
        lines = self._node.views.config()[0].decode(errors="replace").splitlines()
        return replace(self._settings, is_observer=self._is_observer(), membership=tuple(lines))

    def directories(self) -> DirectoryInfo:
        return machine.directory_sizes(self._directory)

    def environment(self) -> tuple[tuple[str, str], ...]:
        return machine.environment(self._version)

    # --- connections, sessions, watches ---------------------------------------------------------

    def clients(self, *, brief: bool) -> ClientsInfo:
        """List the connections. ``brief`` omits their session details, as ``stat`` does."""
        connections = self._node.gateway.connections
        listed = tuple([_info_of(conn, brief) for conn in islice(connections, LISTED_MAX)])
        return ClientsInfo(listed, len(connections) - len(listed))

    def sessions(self) -> SessionsInfo:
        sessions, open_now = self._node.sessions, self._node.gateway.connections
        rows = list(islice(sessions.values(), LISTED_MAX))
        connections = list(islice(open_now, LISTED_MAX))
        now_ms = self._node.clock.wall_ms()
        unread = max(0, sum([row.ephemerals for row in rows]) - LISTED_MAX)
        return SessionsInfo(
            sessions=tuple(sorted((row.id, row.timeout_ms) for row in rows)),
            deadlines=self._deadlines(),
            ephemerals=self._view.ephemerals_now(
                (it.id for it in rows if it.ephemerals), LISTED_MAX
            ),
            connections=tuple(
                Deadline(
                    now_ms + conn.timeout_ms,
                    f"ip: /{conn.address} sessionId: {conn.session:#x}",
                )
                for conn in connections
            ),
            left_out=len(sessions) - len(rows) + len(open_now) - len(connections) + unread,
        )

    def _deadlines(self) -> tuple[Deadline, ...] | None:
        """The sessions' expiry times in Unix time, or None if this server does not track them."""
        clock = self._node.clock
        skew_ms = clock.wall_ms() - clock.monotonic_ms()
        due = self._node.session_deadlines()
        if due is None:
            return None
        return tuple(
            Deadline(at_ms + skew_ms, f"{session:#x}") for session, at_ms in islice(due, LISTED_MAX)
        )

    def watch_counts(self) -> WatchCounts:
        return WatchCounts(*self._node.registry.counts())

    def watching(self) -> WatchInfo:
        registry = self._node.registry
        pairs = (
            Watching(conn.session, path)
            for conn in filter(registry.count_of, self._node.gateway.connections)
            for path in registry.paths_of(conn)
        )
        listed = tuple(islice(pairs, LISTED_MAX))
        more = len(listed) == LISTED_MAX
        visible = set(self._view.listable_now(list(dict.fromkeys([it.path for it in listed]))))
        shown = tuple(it for it in listed if it.path in visible)
        return WatchInfo(shown, max(0, (registry.total() if more else len(listed)) - len(shown)))

    # --- resets ---------------------------------------------------------------------------------

    def reset_connections(self) -> None:
        gateway = self._node.gateway
        gateway.traffic.reset_connections(gateway.connections)

    def reset_server(self) -> None:
        """Reset the server's statistics but not those of its connections, for ``srst``."""
        gateway = self._node.gateway
        gateway.traffic.reset(gateway.connections)


def _latency(measured: Latencies) -> Latency:
    return Latency(measured.min, measured.average, measured.max)


def _info_of(conn: Connection, brief: bool) -> ConnectionInfo:
    """Describe a connection. The fields are passed by position for speed, because a listing can
    have thousands of connections."""
    traffic = conn.traffic
    is_congested = conn.pause_reasons != 0 and conn.is_congested
    head = conn.address, not conn.paused, is_congested, conn.backlog, traffic.received, traffic.sent
    if brief:
        return ConnectionInfo(*head)
    return ConnectionInfo(
        *head,
        conn.session,
        name_of(traffic.last_request),
        traffic.opened_wall_ms,
        conn.timeout_ms,
        NO_XID,
        traffic.last_revision,
        traffic.last_sent_ms,
        traffic.latencies.last,
        _latency(traffic.latencies),
    )
