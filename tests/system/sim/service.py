"""Clients that measure the service of a cluster with production settings, and the rules for it.

The rules use only what clients see, the session table and the number of elections. They know
nothing of how a server notices that it is slow.

- ``healthy-majority-serves``: writes have their normal latency again within a bound.
- ``writes-resume``: writes succeed within a bound, however slowly.
- ``live-sessions-stay``: the session of a running client does not expire.
- ``live-clients-stay-connected``: a delay that is short beside its timeout disconnects no client.
- ``dead-sessions-expire``: the session of a dead client expires within a bound.
- ``few-leader-changes`` and ``healthy-leaders-stay``: there are few elections, or none.
"""

from __future__ import annotations

import gc
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import cycle
from typing import Final

from coord.model.types import SessionId
from coord.raft.violation import InvariantViolation
from coord.session.expiry import GRACE_MS
from tests.system.sim import degrading, programs
from tests.system.sim.checkers import judge
from tests.system.sim.chores import Setup
from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_MS, US_PER_S
from tests.system.sim.history import Op, Outcome
from tests.system.sim.library import LibraryClient
from tests.system.sim.member import Member
from tests.system.sim.plan import Plan
from tests.system.sim.tuned import in_force
from tests.system.sim.zk_client import ZkClient

NORMAL_US: Final = 60 * US_PER_MS
"""The longest write that counts as normal. Without a fault, the slowest take about 15 ms."""
LARGE_US_PER_BYTE: Final = 0.15
"""What each follower's copy of the largest write adds to NORMAL_US. Healthy simulated links take no
time for it, but the servers cannot measure more than about 500 Mbit/s, and tolerate a few times the
delay that they expect for all copies."""
OBSERVED_S: Final = 4
"""How long the service is watched after its bound has passed."""
STARTED_S: Final = 4
"""Servers that have just started need this long to measure each other and exchange the results."""
TIMEOUT_MS: Final = 4_000
"""The shortest session timeout that ZooKeeper grants by default."""
PATIENT_TIMEOUT_MS: Final = 40_000
DEAD_TIMEOUT_MS: Final = 2_000
EXPIRY_S: Final = (DEAD_TIMEOUT_MS + GRACE_MS) / 1_000 + 1
THINK_MS: Final = 300
LOOK_US: Final = 50 * US_PER_MS

Client = LibraryClient | ZkClient


def production_plan(seed: int, voters: int = 3) -> Plan:
    """A plan without faults, clients or lowered limits."""
    return Plan(seed, nodes=voters, programs=(), clients=0)


class Writer:
    """A program that sets one znode again and again, and records how long it had to wait."""

    def __init__(self, size: int, think_ms: int, now_us: int) -> None:
        self.served_us = now_us
        """When the newest write succeeded."""
        self.began_us = -1
        """When that write was sent."""
        self.size = size
        self._think_us = think_ms * US_PER_MS
        self._count = 0
        self._waits: list[tuple[int, int]] = []

    def next(self) -> programs.Intent:
        self._count += 1
        return programs.set_data(programs.TREE, (b"%d" % self._count).ljust(self.size))

    def answered(self, op: Op) -> None:
        if op.outcome is Outcome.OK and not op.code:
            # A client also waits while its writes fail and while it has no connection.
            due_us = min(op.invoke_us, self.served_us + self._think_us)
            self._waits.append((due_us, op.complete_us))
            self.served_us, self.began_us = op.complete_us, op.invoke_us

    def waits(self, now_us: int, normal_us: float) -> list[tuple[int, int]]:
        """The start and end of each wait that was longer than normal, including a current one."""
        waits = [*self._waits, (self.served_us + self._think_us, now_us)]
        return [(start, end) for start, end in waits if end - start > normal_us]


class Pairs:
    """A program that alternates between a write and a read."""

    def __init__(self) -> None:
        self._intents = cycle((programs.set_data(programs.TREE, b""), programs.get(programs.TREE)))

    def next(self) -> programs.Intent:
        return next(self._intents)

    def answered(self, op: Op) -> None:
        pass


class Service:
    """A running cluster and its clients. Every method that lets time pass checks the sessions
    and the elections. A broken rule raises InvariantViolation."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.kernel = cluster.kernel
        self.stream = cluster.kernel.streams.get("service")
        self.writers: list[Writer] = []
        self._live: dict[int, str] = {}
        """The name of each running client, by its first session."""
        self._dead: dict[int, float] = {}
        """When the session of each killed client must have ended."""
        self._connected: dict[Client, int] = {}
        """The clients that must keep their connections, and how many each had lost before."""
        self._elections = 0
        self._elections_max = 0
        self._elected_us = 0
        """When the latest election was noticed."""
        self.allow_elections(0)

    @property
    def leader(self) -> Member:
        """The leader of the newest term. This waits for an election to finish."""
        self.wait(lambda: any(it.leads for it in self.cluster.running()), 5, "writes-resume")
        leaders = [it for it in self.cluster.running() if it.leads]
        return max(leaders, key=lambda it: it.node.raft.term)

    @property
    def followers(self) -> list[Member]:
        """The other running servers, in a random order."""
        found = self.others([self.leader])
        return self.stream.sample(found, len(found))

    def others(self, members: Sequence[Member]) -> list[Member]:
        return [it for it in self.cluster.running() if it not in members]

    # --- clients --------------------------------------------------------------------------------

    def add_load(self, servers: Sequence[Member], large_bytes: int = 0) -> None:
        """Start a native and a ZooKeeper writer on two of ``servers``, and an idle client of each
        kind. With ``large_bytes``, a third client writes values of that size."""
        one, two = self.stream.sample(servers, 2)
        self.add_writer(LibraryClient, [one])
        self.add_writer(ZkClient, [two])
        self.add_idlers(servers)
        if large_bytes:
            self.add_writer(self.stream.choice((LibraryClient, ZkClient)), servers, large_bytes)

    def add_patient_load(self, servers: Sequence[Member]) -> None:
        """Like ``add_load``, for a cluster whose every commit takes longer than usual clients wait
        for a connection."""
        for kind in (LibraryClient, ZkClient):
            self.writers.append(Writer(0, THINK_MS, self.kernel.now_us))
            self.add_client(kind, servers, self.writers[-1], THINK_MS, PATIENT_TIMEOUT_MS)
        self.add_idlers(servers)

    def add_writer(
        self,
        kind: type[Client],
        servers: Sequence[Member],
        size: int = 0,
        think_ms: int = THINK_MS,
        timeout_ms: int = TIMEOUT_MS,
    ) -> Client:
        writer = Writer(size, think_ms, self.kernel.now_us)
        self.writers.append(writer)
        return self.add_client(kind, servers, writer, think_ms, timeout_ms)

    def add_busy_session(self, server: Member, pairs: int) -> Client:
        """Start a ZooKeeper client that pipelines ``pairs`` writes, each followed by a read."""
        client = self.add_client(ZkClient, [server], Pairs(), THINK_MS)
        client.depth = 2 * pairs
        client.standing = 0  # An addWatch would hold back the writes behind it.
        return client

    def add_idler(self, kind: type[Client], servers: Sequence[Member], timeout_ms: int) -> Client:
        return self.add_client(kind, servers, Setup([]), timeout_ms=timeout_ms)

    def add_idlers(self, servers: Sequence[Member]) -> list[Client]:
        """Start a client of each kind that only keeps its session alive."""
        return [self.add_client(kind, servers, Setup([])) for kind in (LibraryClient, ZkClient)]

    def add_mortal(self, server: Member) -> Client:
        """Start an idle client for ``kill``."""
        kind = self.stream.choice((LibraryClient, ZkClient))
        return self.add_client(kind, [server], Setup([]), timeout_ms=DEAD_TIMEOUT_MS)

    def move_clients(self, servers: Sequence[Member]) -> None:
        """Make all clients reconnect to ``servers``."""
        for client in self.cluster.active():
            client.servers = [it.id for it in servers]
            client.hang_up()

    def kill(self, client: Client, delay_s: float = 0) -> None:
        """Kill a client. From now on, require that its session ends at most ``delay_s`` late."""
        self.kill_within(client, EXPIRY_S + delay_s)

    def kill_within(self, client: Client, within_s: float) -> None:
        """Kill a client, and require that its session ends within ``within_s``."""
        self._dead[client.session] = self.kernel.now_us + within_s * US_PER_S
        del self._live[client.session]
        client.vanish()

    def require_expiry(self, client: Client) -> None:
        """Kill a client, and require that its session ends within EXPIRY_S of that or of a later
        election, which restarts the timeout. ``allow_elections`` limits their number."""
        killed_us, session = self.kernel.now_us, client.session
        self.kill_within(client, math.inf)
        while self.kernel.now_us < max(killed_us, self._elected_us) + EXPIRY_S * US_PER_S:
            self._look()
        if self.is_open(session):
            self._fail("dead-sessions-expire", f"session {session} is still open")

    def add_client(
        self,
        kind: type[Client],
        servers: Sequence[Member],
        program: programs.Program,
        think_ms: int = 0,
        timeout_ms: int = TIMEOUT_MS,
    ) -> Client:
        cluster, name = self.cluster, f"c{len(self.cluster.clients) + 1}"
        has_defaults = kind is LibraryClient and timeout_ms < PATIENT_TIMEOUT_MS
        client = kind(
            cluster.network,
            name,
            len(cluster.members),
            program,
            cluster.history,
            think_ms=think_ms,
            timeout_ms=timeout_ms,
            # ZooKeeper's clients leave a server that is silent for two thirds of the timeout.
            patience_ms=0 if has_defaults else 2 * timeout_ms // 3,
        )
        if isinstance(client, LibraryClient):
            client.hasty = 0
        client.servers = [it.id for it in servers]
        cluster.clients.append(client)
        client.start()
        self.wait(lambda: bool(client.session), 10, "writes-resume", "no session was opened")
        self._live[client.session] = name
        return client

    # --- rules ----------------------------------------------------------------------------------

    @property
    def elections(self) -> int:
        """The number of leaders elected since the last call of ``allow_elections``."""
        return self.cluster.invariants.checker.elections - self._elections

    def allow_elections(self, count: int) -> None:
        """From now on, require that at most ``count`` leaders are elected."""
        self._elections += self.elections
        self._elections_max = count

    def require_connected(self, client: Client) -> None:
        """From now on, require that the client keeps its connection."""
        self._connected[client] = client.connections_lost

    def wait_expired(self) -> None:
        """Wait until the session of each killed client has ended, or has broken its bound."""
        while any(map(self.is_open, self._dead)):
            self._look()

    def wait_no_abandoned(self) -> None:
        """Wait for the end of the sessions that have no connection, such as the one that set the
        cluster up. A new leader would defer its own handover for them."""
        nodes = [it.node for it in self.cluster.running()]

        def are_attached() -> bool:
            sessions = nodes[0].store.machine.sessions.rows
            return all(any(it in node.gateway.attached for node in nodes) for it in sessions)

        self.wait(are_attached, 120, "dead-sessions-expire")

    def require_normal(
        self,
        bound_s: int,
        tolerated_s: float = 0,
        was_mild: Callable[[int, int], bool] = lambda _from_us, _to_us: False,
    ) -> None:
        """Require that all slow writes from now on fall within ``bound_s``.

        The bound counts from the first slow write, because a fault can be harmless until something
        exposes it, as an MTU black hole is until a large message is sent. A write may take
        ``tolerated_s`` longer than normal before it counts as slow. If the fault ``was_mild``
        during the bound, the leader need not leave, and writes may be slow until it does.
        """
        size = max(it.size for it in self.writers) * (self.cluster.plan.nodes - 1)
        normal_us = NORMAL_US + size * LARGE_US_PER_BYTE + tolerated_s * US_PER_S
        began_us = first_us = self.kernel.now_us
        while self.kernel.now_us < first_us + (bound_s + OBSERVED_S) * US_PER_S:
            self.pass_s(0.25)
            now_us = self.kernel.now_us
            waits = [it for writer in self.writers for it in writer.waits(now_us, normal_us)]
            if waits := [it for it in waits if it[1] > began_us]:
                first_us = max(began_us, min(start for start, _ in waits))
                start_us, last_us = max(waits, key=lambda it: it[1])
                due_us = first_us + bound_s * US_PER_S
                is_replaced = began_us < self._elected_us <= max(start_us, due_us)
                if last_us > due_us and (is_replaced or not was_mild(first_us, due_us)):
                    self._fail(
                        "healthy-majority-serves",
                        f"writes became slow at {first_us} us, and one still waited from"
                        f" {start_us} to {last_us} us",
                    )

    def require_writes(self, within_s: float) -> None:
        """Require that each writer completes a write that it sends from now on."""
        began_us = self.kernel.now_us
        self.wait(
            lambda: all(it.began_us >= began_us for it in self.writers), within_s, "writes-resume"
        )

    def wait(self, reached: Callable[[], bool], within_s: float, rule: str, what: str = "") -> None:
        end_us = self.kernel.now_us + within_s * US_PER_S
        while not reached():
            if self.kernel.now_us >= end_us:
                self._fail(rule, what or "the time is up")
            self._look()

    def pass_s(self, seconds: float) -> None:
        end_us = self.kernel.now_us + seconds * US_PER_S
        while self.kernel.now_us < end_us:
            self._look()

    def _look(self) -> None:
        elections = self.elections
        self.kernel.run_until(self.kernel.now_us + LOOK_US)
        if self.elections > elections:
            self._elected_us = self.kernel.now_us
        for session, name in self._live.items():
            if not self.is_open(session):
                self._fail("live-sessions-stay", f"session {session} of {name} expired")
        for client, lost in self._connected.items():
            if client.connections_lost > lost:
                self._fail("live-clients-stay-connected", f"{client.process.name} was disconnected")
        for session, due_us in self._dead.items():
            if self.kernel.now_us >= due_us and self.is_open(session):
                self._fail("dead-sessions-expire", f"session {session} is still open")
        if self.elections > self._elections_max:
            rule = "few-leader-changes" if self._elections_max else "healthy-leaders-stay"
            self._fail(rule, f"{self.elections} leaders were elected")

    def is_open(self, session: int) -> bool:
        machines = [it.store.machine for it in self.cluster.running()]
        newest = max(machines, key=lambda it: it.applied_index)
        return newest.sessions.get(SessionId(session)) is not None

    def _fail(self, rule: str, what: str) -> None:
        raise InvariantViolation(
            rule, f"at {self.kernel.now_us} us: {what}: {self.cluster.describe()}"
        )

    def finish(self) -> None:
        """End all faults, and require that the cluster recovers as it must after any plan."""
        degrading.repair(self.cluster)
        self.cluster.settle()


@contextmanager
def judged(cluster: Cluster) -> Iterator[Cluster]:
    """Run the checkers on the cluster's history at the end of the block."""
    yield cluster
    cluster.history.over_us = cluster.kernel.now_us
    problems = judge(cluster.history)
    assert not problems, problems


@contextmanager
def serving(cluster: Cluster) -> Iterator[Service]:
    """Start a cluster, and let it recover at the end of the block."""
    # The previous cluster can hold 600 MB of large values in reference cycles. The collector counts
    # objects and not bytes, so it would let several such clusters pile up.
    gc.collect()
    with in_force(cluster.plan):
        cluster.prepare()
        service = Service(cluster)
        service.pass_s(STARTED_S)
        yield service
        service.finish()
