"""Pauses or slows so many disks together that the other voters cannot commit.

No server can gain anything by stepping down or by sending its clients away. The cluster must keep
its leader, connections and sessions, stay ready, answer local reads, and resume its writes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from coord.raft.violation import require
from tests.system.sim import minority, programs
from tests.system.sim.cluster import Cluster
from tests.system.sim.degrading import degrade
from tests.system.sim.engine.kernel import US_PER_MS, US_PER_S
from tests.system.sim.history import Op, Outcome
from tests.system.sim.library import LibraryClient
from tests.system.sim.member import Member
from tests.system.sim.plan import Degradation, Plan, SharedPause
from tests.system.sim.rolling import unready
from tests.system.sim.service import Service, judged, production_plan, serving
from tests.system.sim.zk_client import ZkClient

READ_EVERY_MS: Final = 300
READ_WITHIN_US: Final = US_PER_S
POLL_S: Final = 0.25
RESUMED_S: Final = 1
WRITE_SYNCS: Final = 12
"""On slow disks, a client gets the time of this many syncs to finish one write and then another.
A write can need two syncs of the leader and two of a follower, because it waits behind others, and
a sync can take 30% longer than usual."""
AFTERMATH_S: Final = 6
"""How long the cluster is watched after the pause. This outlasts a slow leader's patience."""


class Reader:
    """A program that reads one znode again and again."""

    def __init__(self, now_us: int) -> None:
        self.served_us = now_us

    def next(self) -> programs.Intent:
        return programs.get(programs.TREE)

    def answered(self, op: Op) -> None:
        if op.outcome is Outcome.OK and not op.code:
            self.served_us = op.complete_us


def plan_for(seed: int, pause: SharedPause) -> Plan:
    return replace(production_plan(seed, pause.voters), observers=pause.observers)


def run(cluster: Cluster, pause: SharedPause) -> None:
    """Run the phase on a cluster that has not started. Raises InvariantViolation."""
    with serving(cluster) as service:
        leader, readers = service.leader, _add_clients(service, pause)
        mortal = service.add_mortal(service.stream.choice(cluster.running()))
        for client in cluster.active():
            if client is not mortal:
                service.require_connected(client)
        service.pass_s(service.stream.uniform(1.2, 4))

        spared = service.stream.sample(range(1, pause.voters + 1), pause.spared)
        paused = [it for it in cluster.running() if it.id not in spared]
        _begin(service, pause, paused)
        session = mortal.session
        service.kill_within(mortal, math.inf)  # Its expiry is the only write of an idle cluster.
        _watch(service, leader, readers, pause.length_ms / 1_000)
        if pause.sync_ms:
            service.require_writes(WRITE_SYNCS * pause.sync_ms / 1_000)
        _end(service, pause, paused)
        service.require_writes(RESUMED_S)
        _watch(service, leader, readers, AFTERMATH_S)
        require(not service.is_open(session), "dead-sessions-expire", cluster.describe())


def _add_clients(service: Service, pause: SharedPause) -> list[Reader]:
    """Give every server idle clients and a reader, and writers if the pause has a load."""
    readers = []
    for member in service.cluster.running():
        service.add_idlers([member])
        # A ZooKeeper client's read is local, so it needs no pending write of another session.
        readers.append(Reader(service.kernel.now_us))
        service.add_client(ZkClient, [member], readers[-1], READ_EVERY_MS)
        if pause.think_ms:
            kind = service.stream.choice((LibraryClient, ZkClient))
            service.add_writer(kind, [member], think_ms=pause.think_ms)
    return readers


def _in_turn(service: Service, pause: SharedPause, members: Sequence[Member]) -> Iterator[Member]:
    """Yield the members in a random order, within ``spread_ms`` in all."""
    gap_us = pause.spread_ms * US_PER_MS // len(members)
    for member in service.stream.sample(members, len(members)):
        yield member
        service.kernel.run_until(service.kernel.now_us + gap_us)


def _begin(service: Service, pause: SharedPause, members: Sequence[Member]) -> None:
    how = Degradation("slow-disk", pause.sync_ms) if pause.sync_ms else Degradation("stuck-disk")
    for member in _in_turn(service, pause, members):
        degrade(service.cluster, member, how)


def _end(service: Service, pause: SharedPause, members: Sequence[Member]) -> None:
    for member in _in_turn(service, pause, members):
        service.kernel.emit("nemesis", "resume-disk", member.process.name)
        member.writer.conditions = service.cluster.disk
        member.writer.hurry()
        member.writer.release()


def _watch(service: Service, leader: Member, readers: Sequence[Reader], seconds: float) -> None:
    """Let time pass. A leader that steps down during a pause causes no election until it ends."""
    cluster = service.cluster
    end_us = service.kernel.now_us + seconds * US_PER_S
    while service.kernel.now_us < end_us:
        service.pass_s(POLL_S)
        now_us = service.kernel.now_us
        state = f"at {now_us} us: {cluster.describe()}"
        require(leader.leads, "healthy-leaders-stay", state)
        for reader in readers:
            require(now_us - reader.served_us < READ_WITHIN_US, "reads-continue", state)
        refusing = unready(cluster)
        require(not refusing, "needed-servers-stay-ready", f"{refusing} are not ready {state}")


def shared_pause(pause: SharedPause, seed: int) -> None:
    """The phase of the drawn plans, for one given pause."""
    with judged(Cluster(plan_for(seed, pause))) as cluster:
        run(cluster, pause)


def one_disk_stays_stuck(seed: int, *, is_leader: bool) -> None:
    """All disks hang, and all but one recover. The others can then commit, so that server must
    give up its leadership and its clients as if its disk alone had hung."""
    pause = SharedPause(5_000)
    with judged(Cluster(plan_for(seed, pause))) as cluster, serving(cluster) as service:
        leader = service.leader
        sick = leader if is_leader else service.followers[0]
        service.add_load(service.others([sick]))
        roamers = service.add_idlers([sick])
        for client in roamers:
            client.servers = list(cluster.members)
        service.pass_s(2)
        _begin(service, pause, cluster.running())
        _watch(service, leader, [], pause.length_ms / 1_000)
        service.allow_elections(1 if is_leader else 0)
        _end(service, pause, service.others([sick]))
        service.require_writes(3)
        service.wait(lambda: all(it.connections_lost for it in roamers), 3, "sick-server-is-left")
        require(sick.id in unready(cluster), "sick-server-is-left", cluster.describe())
        service.require_normal(minority.LINK_BOUND_S)


_PAUSES: Final = {
    "short-pause": SharedPause(3_000),
    "long-pause": SharedPause(12_000, observers=1),
    "busy-pause": SharedPause(6_000, think_ms=20, spread_ms=20),
    "idle-pause": SharedPause(12_000, think_ms=0),
    "single-server-pause": SharedPause(12_000, voters=1),
    "single-server-and-observer": SharedPause(6_000, voters=1, observers=1),
    "majority-pause": SharedPause(6_000, voters=5, spared=2),
    "equally-slow-disks": SharedPause(12_000, sync_ms=1_200),
    "single-slow-disk": SharedPause(12_000, sync_ms=3_000, voters=1),
}
SCENARIOS: Final[dict[str, Callable[[int], None]]] = {
    **{name: partial(shared_pause, pause) for name, pause in _PAUSES.items()},
    "leader-stays-stuck": partial(one_disk_stays_stuck, is_leader=True),
    "follower-stays-stuck": partial(one_disk_stays_stuck, is_leader=False),
}
"""Each takes a seed, so that ``tests.system.mutants`` can use it too."""
