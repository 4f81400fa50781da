"""Restarts servers whenever the real health code allows it, and requires that writes continue.

This runs after the fault phase, with the faults that were in effect at its end left in place. A
stopped server misses some writes, and may return with a handicap that delays or prevents its
catching up. The harness does not reason about any of this. Like an operator, it believes what
``coord member list`` or the chart's stop hook says, and then stops the next server at once.

Some faults stay hidden while the leader lives: an MTU black hole between the followers, and a stuck
disk that no write has reached. These begin just before a wait, as in ``coord status --wait``, and
the cluster is idle during it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import permutations
from typing import TYPE_CHECKING, Any, Final

from coord.health.diagnosis import diagnose, seats_of
from coord.health.meters import TEST_INTERVAL_MS, TEST_INTERVAL_MS_MAX
from coord.health.speeds import LARGE_BYTES
from coord.health.status_views import NodeView
from coord.health.status_wait import StatusWait
from coord.health.stopping import StopWait
from coord.health.voter_tests import EXPIRY_MS
from coord.model.errors import StorageError
from coord.model.fault_tolerance import strength
from coord.node.access import NodeAccess
from coord.node.core.speed_monitor import ROUND_MS
from coord.raft.violation import require
from coord.server.http.monitoring import health
from tests.system.sim import programs
from tests.system.sim.clients import SimClient
from tests.system.sim.engine.kernel import US_PER_MS, US_PER_S
from tests.system.sim.engine.network import GIVE_UP_US
from tests.system.sim.engine.peers import host_name
from tests.system.sim.history import Op, Outcome
from tests.system.sim.strike import both_ways

if TYPE_CHECKING:
    from coord.node.node import Node
    from tests.system.sim.cluster import Cluster
    from tests.system.sim.member import Member

HANDICAPS: Final = ("", "slow-link", "black-hole", "full-disk", "no-snapshots", "partial")
HIDDEN_FAULTS: Final = ("followers-black-hole", "idle-stuck-disk")
NOTICED_US: Final = GIVE_UP_US + US_PER_S // 2
"""The time that the servers get to notice the last fault. No evidence can be newer than a fault."""
POLL_US: Final = 200 * US_PER_MS
PATIENCE_US: Final = 2 * US_PER_S
"""How long the harness waits for permission to stop a server."""
CONTINUES_US: Final = 6 * US_PER_S
"""The limit for the next write: an election with split votes, and the client's search."""
COMMIT_PATIENCE_MS: Final = 5_000
"""How long the writing client waits for a working voter. CONTINUES_US still limits the write."""
SNAPSHOT_US: Final = 30 * US_PER_S
"""The further time for the next write if it has to wait for a snapshot on a slow link."""
SHORT_LOG_ENTRIES: Final = 100
SNAPSHOT_BYTES_PER_S: Final = 25_000
READY_US: Final = 3 * US_PER_S
DISK_TESTED_US: Final = (TEST_INTERVAL_MS + ROUND_MS) * US_PER_MS
"""A repaired disk counts as slow until its next test, which begins within this time."""
TESTED_US: Final = (TEST_INTERVAL_MS_MAX + TEST_INTERVAL_MS) * US_PER_MS
"""A link that has lost several large pings gets its next one within this time."""
WAIT_MS: Final = 2_000
STUCK_US: Final = 15 * US_PER_S
"""This outlasts a wait and CONTINUES_US. A write that is stuck cannot be released any earlier."""
HAND_OVER_US: Final = 200 * US_PER_MS
SLOW_BYTES_PER_S: Final = 5_000
MISSED_WRITES: Final = 16
"""Together they take the slow link twice as long as CONTINUES_US."""
MISSED_BYTES: Final = 4_000
PROBE_BYTES: Final = 200
BLACK_HOLE_BYTES: Final = 1_400
PATH: Final = "/rolling"


class Writes:
    """A client's program that writes continuously, and remembers when it last succeeded."""

    def __init__(self) -> None:
        self.large = 0
        """The number of large writes to send next."""
        self.is_large = False
        """Whether every write is too large for a black hole."""
        self.began_us = -1
        """When the newest acknowledged write was first sent."""
        self._count = 0

    def next(self) -> programs.Intent:
        self._count += 1
        if self._count == 1:
            return programs.create(PATH)
        if not self.large:
            size = MISSED_BYTES if self.is_large else PROBE_BYTES
            return programs.set_data(PATH, b"%d" % self._count * (size // 4))
        self.large -= 1
        return programs.create(f"{PATH}/{self._count}", bytes(MISSED_BYTES))

    def answered(self, op: Op) -> None:
        if op.outcome is Outcome.OK:
            self.began_us = op.invoke_us


class RollingRestart:
    """Tries ``plan.restarts`` times to stop a server. If none may stop, it ends all faults."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._kernel = cluster.kernel
        self._stream = cluster.kernel.streams.get("rolling")
        self._writes = Writes()
        self._client = SimClient(
            cluster.network,
            "rolling",
            len(cluster.members),
            self._writes,
            cluster.history,
            think_ms=400,
            timeout_ms=30_000,
            patience_ms=1_000,
        )
        # That keeps its search short, but a commit that needs a slow voter can take longer. Leaving
        # a working voter would only start the attach and the write again.
        self._client.patience_with = lambda server: (
            COMMIT_PATIENCE_MS if _is_working_voter(cluster, server) else self._client.patience_ms
        )

    def run(self) -> None:
        """Raises InvariantViolation if a stop that was allowed interrupts the writes."""
        cluster = self._cluster
        # Health cannot foresee a random failure, or one of a disk that nothing has written to yet.
        network = cluster.plan.network
        cluster.network.conditions = replace(network, break_ppm=0, drop_ppm=0)
        for member in cluster.members.values():
            member.disk.fail_tree(None)
        self.start_writing()
        self._pass(NOTICED_US)
        for _ in range(cluster.plan.restarts):
            handicap = cluster.plan.handicap or self._stream.choice(HANDICAPS + HIDDEN_FAULTS)
            if not self._wait(lambda: bool(self._may_stop()), PATIENCE_US):
                cluster.repair()
            elif handicap in HIDDEN_FAULTS:
                self._wait_despite(handicap)
            else:
                self._restart(cluster.members[self._stream.choice(self._may_stop())], handicap)

    def _wait_despite(self, fault: str) -> None:
        """Begin one of HIDDEN_FAULTS, and stop the leader if a wait allows it."""
        cluster = self._cluster
        leader = next((it for it in cluster.running() if it.leads), None)
        if leader is None or leader.process.paused:
            return
        with self._idle():
            until_us = self._kernel.now_us + STUCK_US
            self.hide(fault, leader, until_us)
            is_allowed = any(waits_allow(cluster, leader.id))
        if is_allowed:
            self._writes.is_large = True
            self._restart(leader, "", has_waited=True)
            self._writes.is_large = False
        cluster.repair()
        if fault == "idle-stuck-disk":
            self._pass(max(0, until_us - self._kernel.now_us))

    def hide(self, fault: str, leader: Member, stuck_until_us: int, count: int = 0) -> None:
        """Give ``count`` followers one of HIDDEN_FAULTS, by default one or two. A black hole lasts
        until ``Cluster.repair``."""
        self._kernel.emit("nemesis", "hidden", fault)
        followers = [it for it in self._cluster.running() if it is not leader]
        self._stream.shuffle(followers)
        for member in followers[: count or self._stream.choice((1, 2))]:
            if fault == "followers-black-hole":
                for pair in both_ways([member.id], [it.id for it in followers if it is not member]):
                    self._cluster.network.drop_large(*pair, BLACK_HOLE_BYTES)
            elif member.writer is not None:
                member.writer.stalled_until_us = stuck_until_us

    @contextmanager
    def _idle(self) -> Iterator[None]:
        running = [it.process for it in self._cluster.clients if not it.process.paused]
        for process in running:
            process.pause()
        self._pass(POLL_US)
        yield
        for process in running:
            process.resume()

    def start_writing(self) -> None:
        self._cluster.clients.append(self._client)
        self._client.start()

    def _may_stop(self) -> list[int]:
        """The running voters that may be stopped. There are none unless writes succeed now."""
        if self._writes.began_us < self._kernel.now_us - 2 * US_PER_S:
            return []
        nodes = _answering(self._cluster)
        return sorted(_by_status(nodes) | _by_hook(nodes))

    def _restart(self, member: Member, handicap: str, *, has_waited: bool = False) -> None:
        cluster, writes = self._cluster, self._writes
        self._kernel.emit("nemesis", "restart", member.process.name)
        cluster.invariants.reached["stop allowed"] += 1
        before = cluster.describe()
        followers = _following_the_log_of(cluster, member)
        unnoticed = [] if has_waited else unnoticed_black_holes(cluster, member.id)
        assert member.node is not None
        way = self._stream.choice(("kill", "hand over", "freeze"))
        if way == "hand over":
            self._kernel.schedule(0, member.node.hand_over, member.process)
            self._pass(HAND_OVER_US)
        if way == "freeze":  # It returns with what it knew about its health before.
            member.process.pause()
            for other in cluster.members.values():
                cluster.network.break_streams(member.process.name, other.process.name)
        else:
            member.process.crash()
        stopped_us = self._kernel.now_us
        self._wait(lambda: writes.began_us >= stopped_us, CONTINUES_US)
        if writes.began_us < stopped_us and _needs_slow_snapshot(cluster, followers):
            self._wait(lambda: writes.began_us >= stopped_us, SNAPSHOT_US)
        if writes.began_us < stopped_us and unnoticed:
            for path in unnoticed:
                cluster.network.carry_large(*path)
            self._wait(lambda: writes.began_us >= stopped_us, CONTINUES_US)
        require(
            writes.began_us >= stopped_us,
            "allowed-stops-are-harmless",
            f"no write after node {member.id} stopped. Before: {before}. Now: {cluster.describe()}",
        )
        self.miss_writes(compacts=bool(self._stream.randrange(2)))
        self.handicap(member, handicap)
        member.process.resume()
        member.start()
        if way == "freeze":
            self._pass(NOTICED_US)

    def miss_writes(self, *, compacts: bool) -> None:
        """Write enough to make catching up slow for a server that is stopped."""
        client, writes = self._client, self._writes
        writes.large, usual_ms, client.think_ms = MISSED_WRITES, client.think_ms, 0
        self._wait(lambda: not writes.large, CONTINUES_US)
        writes.large, client.think_ms = 0, usual_ms
        # Lag is measured in time, so a burst that overloads a running server's link is a new fault.
        running = [it.process.name for it in self._cluster.running() if not it.process.paused]
        rates = [self._cluster.network.bytes_per_s(*path) for path in permutations(running, 2)]
        if any(0 < rate * CONTINUES_US < MISSED_WRITES * MISSED_BYTES * US_PER_S for rate in rates):
            self._pass(NOTICED_US)
        # A log is compacted up to the older of two snapshots.
        for _ in range(2 * compacts):
            for member in self._cluster.running():
                assert member.node is not None
                if not member.process.paused:
                    member.node.housekeeping.take_snapshot(lambda _outcome: None)
            self._pass(2 * POLL_US)

    def handicap(self, member: Member, kind: str) -> None:
        """Give a stopped server one of HANDICAPS, which lasts until ``Cluster.repair``."""
        network, name = self._cluster.network, member.process.name
        others = [it for it in self._cluster.members if it != member.id]
        self._kernel.emit("nemesis", "handicap", kind)
        if kind == "full-disk":
            member.disk.free_bytes = 0
        elif kind == "no-snapshots":
            member.disk.snapshot_error = StorageError("snapshot: No space left on device")
        elif kind == "partial":
            for pair in both_ways([member.id], [self._stream.choice(others)]):
                network.cut(*pair)
        for other in map(host_name, others):
            if kind == "slow-link":
                network.throttle(other, name, SLOW_BYTES_PER_S)
            elif kind == "black-hole":
                network.drop_large(other, name, BLACK_HOLE_BYTES)

    def _pass(self, length_us: int) -> None:
        self._kernel.run_until(self._kernel.now_us + length_us)

    def _wait(self, is_reached: Callable[[], bool], within_us: int) -> bool:
        return poll(self._cluster, is_reached, within_us)


def poll(cluster: Cluster, is_reached: Callable[[], bool], within_us: int) -> bool:
    """Run until a condition holds that is too costly to check after every event."""
    kernel = cluster.kernel
    deadline_us = kernel.now_us + within_us
    while not is_reached():
        if kernel.now_us >= deadline_us:
            return False
        kernel.run_until(kernel.now_us + POLL_US)
    return True


def _is_working_voter(cluster: Cluster, server: int) -> bool:
    """Whether ``server`` leads, or is a voter that has caught up and can forward a write."""
    nodes = {it.id: it for it in _answering(cluster)}
    node = nodes.get(server)
    if node is None or node.raft.leader not in nodes or not cluster.members[node.raft.leader].leads:
        return False
    return node.raft.leader == server or (
        any(it.id == server for it in node.raft.membership.voters)
        and node.lag().is_caught_up
        and not any(
            cluster.network.is_too_large(*path, MISSED_BYTES)
            for path in both_ways([server], [node.raft.leader])
        )
    )


def _following_the_log_of(cluster: Cluster, leader: Member) -> dict[int, int]:
    """The last index of each voter that has caught up, and whose next entry ``leader`` has."""
    if leader.node is None or not leader.leads:
        return {}
    raft = leader.node.raft
    voters = {it.id for it in raft.membership.voters} - {leader.id}
    return {
        node.id: node.raft._raft.log.last
        for node in _answering(cluster)
        if node.id in voters and node.lag().is_caught_up
        if node.raft._raft.log.last + 1 >= raft._raft.log.first
    }


def _needs_slow_snapshot(cluster: Cluster, followers: dict[int, int]) -> bool:
    """Whether the new leader has compacted the next entry of one of the old leader's ``followers``,
    and has a slow link to it.

    Health does not compare the starts of the voters' logs, so it cannot foresee this. The delay is
    accepted only with a log so short that a voter can miss all of it and still count as caught up.
    """
    return cluster.plan.knobs.log_entries_kept <= SHORT_LOG_ENTRIES and any(
        0 < cluster.network.bytes_per_s(host_name(it.id), host_name(voter)) <= SNAPSHOT_BYTES_PER_S
        for it in cluster.running()
        if it.node is not None and it.leads
        for voter, last in followers.items()
        if voter != it.id and last + 1 < it.node.raft._raft.log.first
    )


def unnoticed_black_holes(cluster: Cluster, stopping: int) -> list[tuple[str, str]]:
    """The black holes between the other voters that a single status cannot show yet.

    The link's last test passed and has not expired, and its receiver's lag is within the limit.
    This excuses only the status, so the result is empty if the stop hook also allows the stop.
    """
    nodes = _answering(cluster)
    if stopping in _by_hook(nodes):
        return []
    found = []
    for sender, receiver in permutations([it for it in views(nodes) if it.id != stopping], 2):
        link, lag = sender.tests and sender.tests.links.get(receiver.id), receiver.lag
        if not link or link.losses or link.age_ms is None or link.age_ms > EXPIRY_MS:
            continue
        if lag is None or not lag.is_caught_up or lag.is_since_start or lag.ms > lag.limit_ms:
            continue
        path = (host_name(sender.id), host_name(receiver.id))
        if cluster.network.is_too_large(*path, LARGE_BYTES):
            found.append(path)
    return found


def unready(cluster: Cluster) -> set[int]:
    """The servers that are down or whose ``/readyz`` fails."""
    ready = {it.id for it in cluster.running() if health.report(NodeAccess(it.node))["ready"]}
    return cluster.members.keys() - ready


def check_ready(cluster: Cluster, members: list[Member]) -> None:
    """Check the converse: without faults, every member is ready and the status is healthy."""

    def faults() -> list[Any]:
        nodes = [member.node for member in members if member.node is not None]
        checks = [it for node in nodes for it in health.readiness(NodeAccess(node))]
        return [it for it in checks if not it.is_ok]

    def reasons() -> Sequence[str]:
        found = diagnose(views([it.node for it in members if it.node is not None]))
        return () if found.healthy else found.reasons

    # This alarm stays until the next snapshot. Its remedy tells the operator to take one.
    for node in (member.node for member in members):
        if node is not None and node.statistics().as_dict().get("last_snapshot_error"):
            node.housekeeping.take_snapshot(lambda _outcome: None)
    poll(cluster, lambda: not any(map(_has_slow_disk, members)), DISK_TESTED_US)
    is_ready = poll(cluster, lambda: not faults(), READY_US)
    is_ready = is_ready and poll(cluster, lambda: not reasons(), TESTED_US)
    require(is_ready, "healthy-servers-are-ready", "" if is_ready else f"{faults()} {reasons()}")


def _has_slow_disk(member: Member) -> bool:
    node = member.node
    if node is None or (speeds := NodeAccess(node).speeds()) is None:
        return False
    return speeds.sync_ms > node.lag().limit_ms


def waits_allow(cluster: Cluster, server: int, limit_ms: int = WAIT_MS) -> tuple[bool, bool]:
    """Whether ``coord status --wait`` and the stop hook let ``server`` stop. Both begin now, and
    run until the command ends."""
    kernel, by_hook = cluster.kernel, False
    status, hook = StatusWait(kernel.now_us // US_PER_MS, limit_ms), StopWait()
    while True:
        nodes, now_ms = _answering(cluster), kernel.now_us // US_PER_MS
        found = views(nodes)
        pending = status.observe(found, now_ms)
        by_hook = server in _by_hook(nodes, hook, now_ms) or by_hook
        if pending is None or (pending.is_obstacle and now_ms >= status.deadline_ms):
            return pending is None and strength(seats_of(found)).survives > 0, by_hook
        kernel.run_until(kernel.now_us + POLL_US)


def _answering(cluster: Cluster) -> list[Node]:
    return [it.node for it in cluster.running() if it.node is not None and not it.process.paused]


def views(nodes: list[Node]) -> list[NodeView]:
    """The servers' statuses."""
    return [NodeView.of_status(str(node.id), node.statistics().as_dict()) for node in nodes]


def _by_status(nodes: list[Node]) -> set[int]:
    seats = seats_of(views(nodes))
    return {
        seat.id
        for seat in seats
        if seat.voter and seat.ready
        if strength([replace(it, up=False) if it is seat else it for it in seats]).survives >= 0
    }


def _by_hook(nodes: list[Node], wait: StopWait | None = None, now_ms: int = 0) -> set[int]:
    """The voters whose hook finds a majority: a proven one in ``wait``, or else one at present."""
    bodies = [health.report(NodeAccess(node)) for node in nodes]
    found = set()
    for own in bodies:
        others = [it for it in bodies if it is not own]
        present, proven = (wait or StopWait()).count_others(own, others, now_ms)
        if own["votes"] and own["ready"] and (proven if wait else present) > own["voters"] // 2:
            found.add(own["node"])
    return found
