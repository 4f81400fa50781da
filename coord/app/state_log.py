"""Logs a server's changes of state, by comparing the state with that of the previous check.

This module polls the node, so Raft, the store and the simulator do not depend on it. The main
messages are explained in docs/operations/troubleshooting.md.
"""

from __future__ import annotations

import logging
from bisect import bisect
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from coord.health.lag import entries_text
from coord.health.server_network import shared_addresses
from coord.health.status_views import NEEDED, LinkFault
from coord.model.commands import EXPIRE_SESSION
from coord.model.limits import TICK_MS
from coord.node.admin.status import write_refusal
from coord.node.core import leaders
from coord.node.periodic import UPKEEP_MS
from coord.raft.types import NO_NODE, NodeId
from coord.store.log.log_writer import MeasuredLogWriter

if TYPE_CHECKING:
    from coord.node.node import Node
    from coord.raft.node import ProgressStatistics
    from coord.raft.types import Membership

CHECK_MS_MIN: Final = UPKEEP_MS - TICK_MS // 2
"""The shortest interval between checks. It is just under UPKEEP_MS, so that the next upkeep timer
triggers a check even if the previous one ran slightly late."""
PATIENCE_MS: Final = 1_000
"""The minimum delay before logging a lost quorum, a silent follower, or this server's lag."""
STARTUP_MS: Final = 5_000
"""The longer delay before logging problems that are normal while servers start or join."""
CLOCK_STEP_MS: Final = 1_000
SLOW_WRITE_S: Final = 0.02
SLOW_WRITES_MIN: Final = 5
DISK_WINDOW_MS: Final = 2_000
SESSIONS_WINDOW_MS: Final = 1_000
SESSIONS_NAMED_MAX: Final = 5

_LEADER_CHANGES: Final = {
    leaders.START: "this server has started",
    leaders.HANDED_OVER: "this server transferred leadership",
    leaders.LINK_LOST: "the connection to the previous leader closed",
    leaders.SUPERSEDED: "this server stepped down or was replaced",
    leaders.SILENCE: "the previous leader was not heard, or transferred leadership",
}
_SILENT: Final = "it does not answer, although its connection is open"

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Problem:
    """A condition whose beginning and end are logged. ``forget`` ends it without logging."""

    begins: str
    ends: str
    level: int = logging.WARNING
    since_ms: int | None = None
    logged_cause: str = ""

    def update(self, now_ms: int, cause: str, patience_ms: int = 0, **fields: Any) -> None:
        """Log the problem once it has lasted ``patience_ms``, or its end if ``cause`` is empty."""
        if not cause:
            if self.logged_cause and self.since_ms is not None:
                log.info(self.ends, extra={**fields, "duration_ms": now_ms - self.since_ms})
            self.forget()
            return
        if self.since_ms is None:
            self.since_ms = now_ms
        if not self.logged_cause and now_ms - self.since_ms >= patience_ms:
            self.logged_cause = cause
            log.log(self.level, self.begins, extra={**fields, "cause": cause})

    def forget(self) -> None:
        self.since_ms, self.logged_cause = None, ""


class _Peer:
    def __init__(self) -> None:
        self.was_linked = False
        self.lost = _Problem("peer lost", "peer is back")
        self.stopped = _Problem("peer stopped", "peer is back", logging.INFO)
        self.behind = _Problem("peer is behind", "peer has caught up")
        self.snapshot = _Problem("sending a snapshot", "snapshot transfer ended", logging.INFO)


class LinkLog:
    """Logs peer connections that keep failing, with the address and the error."""

    def __init__(self, is_linked: Callable[[int], bool] = lambda _server: True) -> None:
        self._is_linked = is_linked
        self._problems: dict[tuple[int, int], _Problem] = {}

    def check(self, now_ms: int, faults: Sequence[LinkFault]) -> None:
        current = {(it.source, it.target): it for it in faults}
        for source, target in self._problems.keys() - current.keys():
            problem = self._problems.pop((source, target))
            # A fault also vanishes when the peer stops or is removed. That is not a recovery.
            if self._is_linked(source) and self._is_linked(target):
                problem.update(now_ms, "", source=source, target=target)
        for link, fault in current.items():
            new = _Problem("peer connection fails", "peer connection works again")
            self._problems.setdefault(link, new).update(now_ms, fault.describe(), STARTUP_MS)


class StateLog:
    """Logs state changes. Call ``check`` whenever ``is_due``.

    ``link_faults`` returns the failing peer connections. ``stopped`` holds the peers that announced
    a planned stop.
    """

    def __init__(
        self,
        node: Node,
        link_faults: Callable[[], list[LinkFault]] = list,
        stopped: Container[int] = (),
    ) -> None:
        self._link_faults = link_faults
        self._links = LinkLog(lambda it: it == node.id or node.is_linked(NodeId(it)))
        self._stopped = stopped
        self._node = node
        self._now_ms = node.clock.monotonic_ms()
        self._clock_offset_ms = node.clock.wall_ms() - self._now_ms
        self._stalls = node.ticker.stalls
        self._cluster = _ClusterLog(node, stopped)
        self._storage = _StorageLog(node)
        self._sessions = _SessionLog(node)

    @property
    def is_due(self) -> bool:
        return self._node.clock.monotonic_ms() - self._now_ms >= CHECK_MS_MIN

    def check(self) -> None:
        node, before_ms = self._node, self._now_ms
        node.ticker.check()  # Detect an event loop stall since the last tick.
        self._now_ms = now_ms = node.clock.monotonic_ms()
        if node.ticker.stalls != self._stalls:
            self._stalls = node.ticker.stalls
            cause = "the process was paused, short of CPU or memory, or waiting for a disk"
            log.warning("server stalled", extra={"duration_ms": now_ms - before_ms, "cause": cause})
        self._check_clock(now_ms)
        self._storage.check(now_ms)
        faults = [
            it for it in self._link_faults() if it.is_refusal or it.target not in self._stopped
        ]
        self._links.check(now_ms, faults)
        self._cluster.check(now_ms, faults)
        self._sessions.check(now_ms)

    def _check_clock(self, now_ms: int) -> None:
        clock = self._node.clock
        offset_ms = clock.wall_ms() - now_ms
        if clock.monotonic_ms() - now_ms > CLOCK_STEP_MS // 2:
            return  # The process was paused between the clock readings.
        step_ms, self._clock_offset_ms = offset_ms - self._clock_offset_ms, offset_ms
        if abs(step_ms) >= CLOCK_STEP_MS:
            direction = "forward" if step_ms > 0 else "backward"
            log.warning("system clock jumped", extra={"direction": direction, "ms": abs(step_ms)})


class _ClusterLog:
    """Logs changes of peers, leader, quorum, membership and feature level."""

    def __init__(self, node: Node, stopped: Container[int]) -> None:
        self._node = node
        self._stopped = stopped
        self._faulty: set[int] = set()
        self._candidates: set[NodeId] = set()
        self._peers: dict[NodeId, _Peer] = {}
        self._leadership = (0, NO_NODE)
        """The term and the leader that were logged last."""
        self._leader_seen_ms = node.clock.monotonic_ms()
        self._quorum = _Problem("quorum lost", "quorum regained", logging.ERROR)
        self._behind = _Problem("server is behind", "server has caught up")
        self._digests = _Problem("replicas differ", "replicas agree again", logging.ERROR)
        self._shared = _Problem("members share an address", "members have their own addresses")
        self._membership = node.raft.membership
        self._sharing = shared_addresses(self._membership.members)
        self._level = node.store.machine.feature_level

    def check(self, now_ms: int, faults: Sequence[LinkFault]) -> None:
        node = self._node
        self._faulty = {end for it in faults for end in (it.source, it.target)} - {node.id}
        self._check_peers(now_ms)
        self._check_candidates()
        self._check_leader(now_ms)
        election_ms = node.settings.raft.election_ticks_max * TICK_MS
        patience_ms = max(PATIENCE_MS if self._leadership[1] else STARTUP_MS, 2 * election_ms)
        self._quorum.update(now_ms, self._why_no_quorum(), patience_ms)
        self._check_lag(now_ms)
        self._digests.update(now_ms, "no majority agrees on a digest" if node.digest_alarm else "")
        if node.raft.membership is not self._membership:
            previous, self._membership = _describe(self._membership), node.raft.membership
            self._sharing = shared_addresses(self._membership.members)
            if (members := _describe(self._membership)) != previous:
                log.info("membership changed", extra={"members": members, "previous": previous})
        self._shared.update(now_ms, "; ".join(self._sharing), STARTUP_MS)
        if (level := node.store.machine.feature_level) != self._level:
            fields = {"feature_level": level, "previous": self._level}
            log.info("feature level changed", extra=fields)
            self._level = level

    def _check_lag(self, now_ms: int) -> None:
        lag = self._node.lag()
        # A new server's wait for its first snapshot counts as lag only if progress stalls.
        is_joining = not self._node.store.machine.applied_index and not lag.is_stalled
        if lag.is_caught_up:
            self._behind.update(now_ms, "")
        elif not is_joining and not self._why_no_quorum() and self._node.raft.live_leader:
            self._behind.update(now_ms, f"it {lag.describe()}", PATIENCE_MS)
        elif not self._behind.logged_cause:
            self._behind.forget()  # Time spent joining or without a quorum does not count as lag.

    def _check_peers(self, now_ms: int) -> None:
        node = self._node
        ids = [member.id for member in node.raft.membership.members if member.id != node.id]
        self._peers = {it: self._peers.get(it) or _Peer() for it in ids}
        followers = node.raft.followers()
        progress = {it.id: it for it in followers}
        for peer_id, peer in self._peers.items():
            self._check_peer(now_ms, peer_id, peer, progress.get(peer_id))

    def _check_candidates(self) -> None:
        candidates = {it.id for it in self._node.membership_manager.candidates} - self._peers.keys()
        for peer in sorted(candidates - self._candidates):
            remedy = f"unless it was started with --observer, run `coord member add {peer}`"
            log.info("peer is not a member", extra={"peer": peer, "remedy": remedy})
        self._candidates = candidates

    def _check_peer(
        self, now_ms: int, peer_id: NodeId, peer: _Peer, progress: ProgressStatistics | None
    ) -> None:
        is_stopped = peer_id in self._stopped
        peer.stopped.update(now_ms, "it was asked to stop" if is_stopped else "", peer=peer_id)
        if is_stopped:
            peer.lost.forget()
        elif not self._node.is_linked(peer_id):
            cause = "its connection closed" if peer.was_linked else "cannot connect to it"
            peer.lost.update(now_ms, cause, 0 if peer.was_linked else STARTUP_MS, peer=peer_id)
        elif progress is None and peer.lost.logged_cause == _SILENT:
            peer.lost.forget()  # Only a leader can see a peer's silence end.
        elif peer_id not in self._faulty:  # LinkLog reports failing connections.
            if not peer.was_linked and not peer.lost.logged_cause:
                peer.lost.forget()  # Waiting for the peer to start does not count as silence.
            peer.was_linked = True
            is_silent = progress is not None and not progress.recently_active
            peer.lost.update(now_ms, _SILENT if is_silent else "", PATIENCE_MS, peer=peer_id)
        is_sending = progress is not None and progress.state == "snapshot"
        # Exclude a follower that is down, which can also be in state "snapshot".
        is_sending = is_sending and not is_stopped and not peer.lost.logged_cause
        cause = "the log no longer has the entries that it needs" if is_sending else ""
        peer.snapshot.update(now_ms, cause, peer=peer_id)
        commit = self._node.lag_meter.earlier_commit()
        voters = (it.id for it in self._node.raft.membership.voters)
        if progress is None or commit is None or not progress.recently_active:
            peer.behind.forget()
        elif is_sending and not progress.match and peer_id not in voters:
            peer.behind.forget()  # A new member logs its own warning if the transfer stalls.
        else:
            lacking = entries_text(self._node.raft.commit - progress.match)
            state = f"lacks {lacking}" if progress.match else "has confirmed no entry"
            if progress.state == "snapshot":
                state += f", and has accepted {progress.snapshot_offset:,} bytes of the snapshot"
            cause = f"it answers, but {state}" if progress.match < commit else ""
            peer.behind.update(now_ms, cause, STARTUP_MS, peer=peer_id)

    def _check_leader(self, now_ms: int) -> None:
        node = self._node
        term, leader = node.raft.term, node.raft.live_leader
        if leader == NO_NODE:
            return
        if (term, leader) != self._leadership:
            role = "leader" if leader == node.id else "follower"
            fields: dict[str, Any] = {"leader": leader, "term": term, "role": role}
            reason = leaders.START
            if previous := self._leadership[1]:
                if node.leaders.kept[-1].term != term:
                    return  # The node has not yet recorded why the leader changed.
                reason = node.leaders.kept[-1].reason
                fields |= {"previous": previous, "leaderless_ms": now_ms - self._leader_seen_ms}
            log.info("leader elected", extra={**fields, "cause": _LEADER_CHANGES[reason]})
            self._leadership = (term, leader)
            if not self._quorum.logged_cause:
                self._quorum.forget()  # The new leader has had no time to confirm heartbeats.
        self._leader_seen_ms = now_ms

    def _why_no_quorum(self) -> str:
        node = self._node
        if leader := node.raft.live_leader:
            is_cut_off = node.gateway.is_cut_off
            return f"leader {leader} does not confirm heartbeats" if is_cut_off else ""
        voters = [member.id for member in node.raft.membership.voters]
        if not voters:
            return ""  # This server has not joined yet, so it has lost no quorum.
        lost = [
            it for it in voters if it in self._faulty or (it != node.id and not node.is_linked(it))
        ]
        if 2 * len(lost) >= len(voters):
            return f"no leader, and no connection to server {', '.join(map(str, lost))}"
        if node.is_stuck:
            return f"no leader, and this server's disk is {'full' if _is_full(node) else 'stuck'}"
        return "no leader: too few voters answer, although enough connections are open"


def _is_full(node: Node) -> bool:
    """Whether the tree cannot be written because the disk is full, and not because it hangs."""
    return node.is_stuck and node.store.space.disk_is_short and not node.disk_guard.log_is_stuck


def _describe(membership: Membership) -> str:
    roles = {"learner": "observer"}
    members = ", ".join(
        f"{it.id} {roles.get(it.role.name.lower(), it.role.name.lower())} at {it.peer}"
        for it in membership.members
    )
    return f"{members} (change in progress)" if membership.is_joint else members


class _StorageLog:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._refusal = _Problem("writes refused", "writes resumed", logging.ERROR)
        self._short = _Problem("disk is nearly full", "disk has space again", logging.ERROR)
        self._stuck = _Problem("disk is stuck", "disk works again", logging.ERROR)
        self._waits = _Problem("writes wait for the disk", "writes no longer wait for the disk")
        self._full = _Problem("disk is full", "disk is no longer full", logging.ERROR)
        self._slow = _Problem("disk is slow", "disk is no longer slow")
        self._lack = _Problem("no usable snapshot", "a usable snapshot exists again", logging.ERROR)
        self._failure = _Problem("snapshot failed", "snapshots succeed again", logging.ERROR)
        self._window_ms = node.clock.monotonic_ms()
        self._writes = self._slow_writes = 0
        self._taken = node.housekeeping.snapshots_taken
        self._installed = node.driver.snapshots.installed

    def check(self, now_ms: int) -> None:
        node = self._node
        reason = node.store.space.reason
        self._short.update(now_ms, "" if node.spaces.has_space else reason)
        self._refusal.update(now_ms, write_refusal(node).text)
        stuck = "the tree cannot be written" if node.is_stuck else ""
        if _is_full(node):
            self._full.update(now_ms, stuck)
            stuck = ""
        else:
            self._full.update(now_ms, "")
        if node.disk_guard.log_is_stuck:
            stuck_ms = node.settings.raft.stuck_commit_ticks * TICK_MS
            stuck = f"a log write has not finished after {stuck_ms} ms"
            if self._stuck.since_ms is None:
                self._stuck.since_ms = now_ms - stuck_ms
        self._stuck.update(now_ms, stuck)
        self._waits.update(now_ms, NEEDED if stuck and node.disk_guard.is_needed else "")
        self._check_speed(now_ms)
        self._check_snapshots(now_ms)

    def _check_speed(self, now_ms: int) -> None:
        writer = self._node.log_writer
        if now_ms - self._window_ms < DISK_WINDOW_MS or not isinstance(writer, MeasuredLogWriter):
            return
        counts = writer.durations.counts
        total, slow = sum(counts), sum(counts[bisect(writer.durations.bounds, SLOW_WRITE_S) :])
        writes, slow_writes = total - self._writes, slow - self._slow_writes
        if writes < SLOW_WRITES_MIN:
            return
        self._window_ms, self._writes, self._slow_writes = now_ms, total, slow
        # Hysteresis keeps a disk near the limit from being logged repeatedly.
        is_slow = slow_writes > writes * (0.1 if self._slow.logged_cause else 0.5)
        cause = f"{slow_writes} of the last {writes} log writes took over {SLOW_WRITE_S:g} s"
        self._slow.update(now_ms, cause if is_slow else "")

    def _check_snapshots(self, now_ms: int) -> None:
        node = self._node
        taken, installed = node.housekeeping.snapshots_taken, node.driver.snapshots.installed
        if newest := node.store.snapshots.newest():
            fields = {"revision": newest.index, "bytes": newest.length}
            if taken != self._taken:
                log.info("snapshot taken", extra=fields)
            if installed != self._installed:
                log.info("snapshot from the leader installed", extra=fields)
        self._taken, self._installed = taken, installed
        lack = "no snapshot reaches the log, so a power loss would lose this server's data"
        self._lack.update(now_ms, lack if node.store.snapshots.lacks_snapshot else "")
        self._failure.update(now_ms, node.housekeeping.last_error or "")


class _SessionLog:
    """Logs expired sessions, but only on the leader. Another server may be replaying old entries,
    and would log old expiries as new."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._expired = 0
        self._revision = 0
        self._quiet_until_ms = 0

    def check(self, now_ms: int) -> None:
        node = self._node
        expired = node.liveness.controls[EXPIRE_SESSION]
        if expired != self._expired and node.driver.accepts_proposals:
            if now_ms < self._quiet_until_ms:
                return
            self._quiet_until_ms = now_ms + SESSIONS_WINDOW_MS
            self._log(expired - self._expired)
        self._expired, self._revision = expired, node.store.machine.applied_index

    def _log(self, count: int) -> None:
        machine = self._node.store.machine
        # Fetch extra sessions, because the list also holds closed ones.
        newest = machine.ended_since(0, 2 * SESSIONS_NAMED_MAX)
        for session in reversed(newest if count <= SESSIONS_NAMED_MAX else []):
            ended = machine.ended_session(session)
            if ended is None or ended["ended_revision"] <= self._revision:
                continue
            if ended["reason"]["kind"] == "expired":
                count -= 1
                fields = {key: ended[key] for key in ("client", "address", "timeout_ms")}
                if takeover_ms := ended["reason"].get("takeover_ms"):
                    fields.update(cause="the client's connection closed", takeover_ms=takeover_ms)
                log.info("session expired", extra={"session": f"{session:#x}", **fields})
        if count > 0:
            log.warning("sessions expired", extra={"count": count})
