"""Scenarios in which one of three servers is behind a link of 2 Mbit/s with a 200 ms round trip.

They use the default timeouts and megabytes of data, which drawn plans do not have. Each raises
InvariantViolation if it fails, so that ``tests.system.mutants`` can use it too.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from coord.raft.violation import require
from tests.system.sim import programs
from tests.system.sim.chores import Setup
from tests.system.sim.clients import SimClient
from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_MS, US_PER_S
from tests.system.sim.member import Member
from tests.system.sim.plan import Knobs, Plan
from tests.system.sim.rolling import Writes
from tests.system.sim.strike import both_ways
from tests.system.sim.tuned import in_force
from tests.system.sim.zk_client import ZkClient

BYTES_PER_S: Final = 250_000
DELAY_US: Final = 100 * US_PER_MS
MB: Final = 1_000_000
LOOK_US: Final = 50 * US_PER_MS
OVERHEAD: Final = 1.1
"""The bytes that may cross the link for each byte that the follower needs."""
VALUE: Final = programs.register(0)


class Site:
    """A cluster with a leader, a ``near`` follower and a ``far`` one behind the slow link."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.kernel = cluster.kernel
        self.leader, self.near, self.far = sorted(cluster.running(), key=lambda it: not it.leads)
        self.term = self.leader.node.raft.term
        self._noise = random.Random(cluster.plan.seed)
        self._clients = 0
        for frm, to in both_ways([self.far.id], [self.leader.id, self.near.id]):
            cluster.network.throttle(frm, to, BYTES_PER_S, DELAY_US)

    @property
    def carried(self) -> int:
        """The bytes sent between the leader and the far server, in the busier direction."""
        paths = both_ways([self.leader.id], [self.far.id])
        return max(self.cluster.network.carried[path] for path in paths)

    def ask(self, server: Member, intents: list[programs.Intent], think_ms: int = 0) -> Setup:
        """Start a patient client that sends these requests to ``server``, one at a time."""
        self._clients += 1
        cluster, name, program = self.cluster, f"c{self._clients}", Setup(intents)
        for other in cluster.members.values():
            if other is not server:
                cluster.network.cut(name, other.process.name)
        patient = {"think_ms": think_ms, "timeout_ms": 40_000, "patience_ms": 30_000}
        SimClient(cluster.network, name, 3, program, cluster.history, **patient).start()
        return program

    def sets(self, count: int, size: int) -> list[programs.Intent]:
        """Writes that lengthen the log, but do not enlarge the tree."""
        return [programs.set_data(VALUE, self._noise.randbytes(size)) for _ in range(count)]

    def serve(self, server: Member, intents: list[programs.Intent], within_s: float) -> None:
        """Require that ``server`` answers these requests in time."""
        count, program = len(intents), self.ask(server, intents)
        self.wait(lambda: program.done == count, within_s, "served-on-a-slow-link")

    def wait(self, reached: Callable[[], bool], within_s: float, rule: str) -> None:
        """Require that ``reached`` holds in time, and that the leader stays until then."""
        end_us = self.kernel.now_us + within_s * US_PER_S
        while not reached():
            require(self.kernel.now_us < end_us, rule, self.cluster.describe())
            self.kernel.run_until(self.kernel.now_us + LOOK_US)
            stays = self.leader.leads and self.leader.node.raft.term == self.term
            require(stays, "healthy-leaders-stay", self.cluster.describe())

    def pass_s(self, seconds: float) -> None:
        end_us = self.kernel.now_us + seconds * US_PER_S
        self.wait(lambda: self.kernel.now_us >= end_us, seconds + 1, "")

    def snapshot(self) -> int:
        """Take a snapshot on the leader, and return its size."""
        taken = []
        while not self.leader.node.housekeeping.take_snapshot(taken.append):
            self.pass_s(0.05)
        self.wait(lambda: bool(taken), 5, "snapshot")
        return taken[0].length

    def compact(self) -> int:
        """Take the two snapshots that compact the leader's log, and return the newer one's size."""
        for _ in range(2):
            self.serve(self.leader, self.sets(3, 1), 5)
            size = self.snapshot()
        return size

    def leave_behind(self, size: int) -> None:
        """Stop the far server, and add ``size`` bytes to the tree."""
        self.far.process.crash()
        self.pass_s(0.5)
        values = (self._noise.randbytes(MB // 2) for _ in range(2 * size // MB))
        self.serve(self.leader, [programs.create(f"/v{at}", it) for at, it in enumerate(values)], 9)

    def catch_up(self, size: int, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Require that the far server gets the ``size`` bytes that it lacks at about the link's
        speed, that little else is sent, and that it stays in contact with the leader."""
        before, leader, far = self.carried, self.leader.node.raft, self.far
        wanted, follows = leader.last_index, False

        def has_caught_up() -> bool:
            nonlocal follows
            meanwhile()
            if far.node is None:
                return False
            now = far.node.raft.leader == self.leader.id
            require(now or not follows, "slow-follower-keeps-its-leader", self.cluster.describe())
            follows = now
            return far.node.raft.applied_index >= wanted

        far.start()
        self.wait(has_caught_up, 1.3 * size / BYTES_PER_S + 3, "slow-follower-catches-up")
        self.require_sent(before, size)

    def require_sent(self, before: int, size: int) -> None:
        sent = self.carried - before
        require(sent <= OVERHEAD * size, "sent-once", f"{sent} bytes were sent for {size}")


@contextmanager
def site(seed: int = 1) -> Iterator[Site]:
    """A running cluster whose logs keep no entries for slow followers."""
    knobs = Knobs(log_entries_kept=1, history_entries=1, checkpoint_entries=64)
    plan = Plan(seed, programs=(), knobs=knobs)
    cluster = Cluster(plan)
    with in_force(plan):
        cluster.prepare()
        yield Site(cluster)


def by_snapshot(at: Site) -> None:
    """A follower catches up from a snapshot."""
    at.leave_behind(3 * MB)
    at.catch_up(at.compact())


def by_log(at: Site) -> None:
    """A follower catches up from entries that each take longer than an election timeout."""
    at.leave_behind(3 * MB)
    at.catch_up(3 * MB)


def from_a_new_leader(at: Site) -> None:
    """A new leader must first find the follower's position, and probes it with a large entry."""
    at.ask(at.leader, at.sets(2, MB // 2))
    at.pass_s(1)
    at.leave_behind(0)
    at.leader.node.driver.transfer(at.near.node.id)
    at.kernel.run_until(at.kernel.now_us + US_PER_S)
    at.leader, at.near, at.term = at.near, at.leader, at.term + 1
    at.catch_up(MB)


def as_the_majority(at: Site) -> None:
    """The other follower fails, so writes wait for the transfer. The leader must not give up."""
    at.leave_behind(2 * MB)
    size = at.compact()
    at.far.start()
    at.pass_s(1.5)
    at.near.process.crash()
    at.ask(at.leader, at.sets(1, 1))
    at.catch_up(size)
    at.serve(at.leader, at.sets(1, MB), 7)


def first_commit(at: Site) -> None:
    """A new leader's first commit waits for the transfer. ZooKeeper clients are refused
    meanwhile, so that time does not count towards the timeouts of sessions."""
    cluster, program = at.cluster, Writes()
    at.leave_behind(2 * MB)
    timing = {"think_ms": 200, "timeout_ms": 4_000, "patience_ms": 1_000}
    ZkClient(cluster.network, "live", 3, program, cluster.history, **timing).start()
    at.wait(lambda: program.began_us > 0, 5, "served-on-a-slow-link")
    sessions = at.near.store.machine.sessions
    session = max(sessions.rows)
    at.leader.process.crash()
    # An attach that was accepted before the refusals began would renew the session.
    at.kernel.run_until(at.kernel.now_us + 3 * US_PER_S)
    at.far.start()
    at.kernel.run_until(at.kernel.now_us + 20 * US_PER_S)
    assert at.near.node.driver.accepts_proposals
    require(sessions.get(session) is not None, "live-sessions-stay", cluster.describe())


def under_writes(at: Site) -> None:
    """Writes take half of the link, and the leader compacts its log all the time. One snapshot is
    enough, and the leader's clients do not wait for the slow follower."""
    at.leave_behind(3 * MB)
    size, before = at.compact(), at.carried
    began_us = at.kernel.now_us
    program = at.ask(at.leader, at.sets(1_000, 12_500), think_ms=200)
    at.far.start()
    leader = at.leader.node.raft
    while at.far.node is None or at.far.node.raft.applied_index < leader.commit - 20:
        at.pass_s(0.5)
        at.snapshot()
        waited_s = (at.kernel.now_us - began_us) / US_PER_S
        require(waited_s < 60, "slow-follower-catches-up", at.cluster.describe())
    assert program.done > 8 * waited_s
    installed = at.far.node.driver.snapshots.installed
    require(installed == 1, "sent-once", f"{installed} snapshots were installed")
    at.require_sent(before, 1.1 * size + program.done * 12_500)


def short_queue(at: Site) -> None:
    """While a follower catches up, other messages to it are not held up for long."""
    at.leave_behind(0)
    at.serve(at.leader, at.sets(300, 10_000), 9)
    before, began_us = at.carried, at.kernel.now_us

    def check_queue() -> None:
        queued_s = (at.carried - before) / BYTES_PER_S - (at.kernel.now_us - began_us) / US_PER_S
        require(queued_s < 1, "link-queue-is-short", f"{queued_s:.1f} s of data wait")

    at.catch_up(3 * MB, check_queue)


def reads(at: Site) -> None:
    """The far server answers linearizable reads, which take a round trip to the leader."""
    at.serve(at.far, [programs.get(VALUE)] * 10, 5)


def forwarded_write(at: Site) -> None:
    """A large write through the far server crosses the link once in each direction."""
    before = at.carried
    at.serve(at.far, at.sets(1, MB), 12)
    at.pass_s(2)
    at.require_sent(before, MB)


def leaders_write(at: Site) -> None:
    """While the majority depends on the far server, a large write through the leader is slow to
    commit. The leader does not propose it again, because later writes would wait for each copy."""
    at.pass_s(1)
    at.near.process.crash()
    before = at.carried
    at.serve(at.leader, at.sets(1, MB) + at.sets(1, 1), 7)
    at.require_sent(before, MB)


def handover(at: Site) -> None:
    """Leadership moves to the far server at the first attempt, although clients are writing."""
    for _ in range(3):
        at.ask(at.leader, at.sets(1_000, 10), think_ms=10)
    at.pass_s(2)
    at.leader.node.driver.transfer(at.far.node.id)
    at.kernel.run_until(at.kernel.now_us + 700 * US_PER_MS)
    require(at.far.leads, "transfer-succeeds", at.cluster.describe())


def crawling_leader(at: Site) -> None:
    """The leader's own link becomes so slow that one entry would take a minute. Its followers do
    not wait for the rest, but elect one of themselves and take writes again."""
    for other in (at.near, at.far):
        at.cluster.network.throttle(at.leader.process.name, other.process.name, BYTES_PER_S // 16)
    at.ask(at.leader, at.sets(1, MB))
    at.pass_s(2)
    program = at.ask(at.near, at.sets(1, 1))
    at.kernel.run_while(lambda: not program.done, at.kernel.now_us + 15 * US_PER_S)
    require(program.done == 1, "sick-leader-leaves", at.cluster.describe())


def joining(at: Site) -> None:
    """The far server loses its disk, rejoins and becomes a voter again."""
    at.leave_behind(MB)
    size, before = at.compact(), at.carried
    at.far.wipe()
    at.far.start()
    at.wait(lambda: at.far.key in at.leader.voters(), 15, "slow-follower-catches-up")
    at.require_sent(before, size)


def without_room(at: Site) -> None:
    """Nothing but heartbeats and questions is sent to a follower that has no room."""
    at.leave_behind(2 * MB)
    at.compact()
    at.far.start()
    at.wait(lambda: at.far.node is not None, 1, "start")
    at.far.disk.free_bytes, before = -at.far.store.space.reserve_bytes, at.carried
    at.pass_s(10)
    at.require_sent(before, 100_000)
    assert "not enough space" in at.far.node.driver.snapshots.obstacle
    size = at.compact()
    at.pass_s(2)
    at.far.mend_disk()
    at.catch_up(size)
    assert not at.far.node.driver.snapshots.obstacle


SCENARIOS: Final = (
    by_snapshot,
    by_log,
    from_a_new_leader,
    as_the_majority,
    first_commit,
    under_writes,
    short_queue,
    reads,
    forwarded_write,
    leaders_write,
    handover,
    crawling_leader,
    joining,
    without_room,
)
