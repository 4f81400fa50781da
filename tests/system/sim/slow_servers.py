"""Scenarios with slow servers that drawn plans do not cover, most of all those in which the leader
must stay. Each takes a seed and raises InvariantViolation if it fails, so that
``tests.system.mutants`` can use it too."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import combinations
from typing import Any, Final

from coord.model import requests as rq
from coord.raft.violation import require
from coord.session.expiry import GRACE_MS
from tests.system.sim import minority, programs
from tests.system.sim.chores import Setup
from tests.system.sim.clients import SimClient
from tests.system.sim.cluster import Cluster
from tests.system.sim.degrading import degrade, repair
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.library import LibraryClient
from tests.system.sim.member import Member
from tests.system.sim.plan import Degradation, Knobs, Plan
from tests.system.sim.service import EXPIRY_S, Client, Service, judged, production_plan, serving
from tests.system.sim.zk_client import ZkClient

SEED: Final = 1
"""The seed with which the tests run each scenario, with and without a planted bug."""
MBIT: Final = 125_000
"""1 Mbit/s, in bytes per second."""
LARGE: Final = 520_000
EXCUSED_S: Final = 30
"""The most by which a slow server may delay the expiry of a session."""
WATCHED_S: Final = 20
"""How long a leader must stay: twice the longest time in which a slow one must be replaced."""

UPLINK: Final = Degradation("bandwidth", 2 * MBIT, "out", large_bytes=LARGE)
LATENCY: Final = Degradation("latency", 100)
SLOW_DISK: Final = Degradation("slow-disk", 250)
NOISY_DISK: Final = Degradation("slow-disk", 100)
STUCK_DISK: Final = Degradation("stuck-disk")
CPU: Final = Degradation("cpu", 10)
FAULTS: Final = {
    "uplink": UPLINK,
    "narrow-uplink": replace(UPLINK, amount=MBIT),
    "downlink": replace(UPLINK, direction="in"),
    "latency": LATENCY,
    "loss": Degradation("loss", 20),
    "mtu": Degradation("mtu", large_bytes=64_000),
    "slow-disk": SLOW_DISK,
    "stuck-disk": STUCK_DISK,
    "cpu": CPU,
}


@contextmanager
def _service(plan: Plan, **settings: Any) -> Iterator[Service]:
    cluster = Cluster(plan)
    cluster.settings = settings
    with judged(cluster), serving(cluster) as service:
        yield service


def _transfer(service: Service, to: Member) -> None:
    service.allow_elections(1)
    service.cluster.operator.ask(service.leader.id, rq.TRANSFER, {"to": to.id}, lambda _reply: None)
    service.wait(lambda: to.leads, 2, "transfer-succeeds")
    service.allow_elections(0)


def slow_minority(how: Degradation, seed: int) -> None:
    """The phase of the drawn plans, for one given fault."""
    with judged(Cluster(production_plan(seed, how.voters))) as cluster:
        minority.run(cluster, how)


def all_servers(how: Degradation, seed: int, *, under_load: bool = True) -> None:
    """All servers have the same fault, so no other leader would do better. The fault begins either
    under load or some time before it."""
    with _service(production_plan(seed, how.voters)) as service:
        members = service.cluster.running()
        if under_load:
            service.add_load(members, how.large_bytes)
        service.pass_s(service.stream.uniform(1, 5))
        if how.one_link:
            for one, two in combinations(members, 2):
                degrade(service.cluster, one, how, two)
        else:
            for member in members:
                degrade(service.cluster, member, how)
                service.kernel.run_until(service.kernel.now_us + service.stream.randrange(100_000))
        if not under_load:
            service.pass_s(10)
            service.add_load(members)
            service.add_writer(LibraryClient, members, how.large_bytes)
        service.pass_s(WATCHED_S)
        require(
            any(it.served_us > service.kernel.now_us - 15 * US_PER_S for it in service.writers),
            "writes-resume",
            service.cluster.describe(),
        )


def refused_clients(seed: int) -> None:
    """All links have 1 Mbit/s, and each large write holds up the acknowledgements of heartbeats for
    seconds. Followers refuse their ZooKeeper clients meanwhile, but no session expires."""
    with _service(production_plan(seed)) as service:
        leader, followers = service.leader, service.followers
        for _ in range(4):
            service.add_idlers(followers)
            service.pass_s(0.3)
        service.add_writer(LibraryClient, [leader], 1_000_000, think_ms=3_000)
        for one, two in combinations(service.cluster.running(), 2):
            degrade(service.cluster, one, Degradation("bandwidth", MBIT), two)
        service.pass_s(2 * WATCHED_S)


def unconfirmed_leader(seed: int) -> None:
    """All links have 1 Mbit/s, and the leader refuses its own ZooKeeper client while a large write
    keeps the followers from confirming it. The client waits longer than its timeout to retry, as
    clients that back off do, and its session is still there."""
    with _service(production_plan(seed)) as service:
        _, refused = service.add_idlers([service.leader])
        service.pass_s(2)
        for one, two in combinations(service.cluster.running(), 2):
            degrade(service.cluster, one, Degradation("bandwidth", MBIT), two)
        _refuse(service, refused, service.leader)


def cut_off_follower(seed: int) -> None:
    """The same for the client of one follower, whose downlink has 1 Mbit/s."""
    with _service(production_plan(seed)) as service:
        follower = service.followers[0]
        _, refused = service.add_idlers([follower])
        service.pass_s(2)
        degrade(service.cluster, follower, Degradation("bandwidth", MBIT, "in"))
        _refuse(service, refused, follower)


def _refuse(service: Service, client: Client, server: Member) -> None:
    writer = service.add_writer(LibraryClient, [service.leader], 1_000_000)
    service.wait(lambda: server.node.liveness.is_cut_off, 5, "cut-off")
    writer.stopping = True
    client.process.pause()
    service.pass_s(6.5)
    client.process.resume()
    service.pass_s(10)


def unheard_follower(seed: int) -> None:
    """The leader stops hearing one follower, which still reaches the other. That follower's client
    keeps its session while the handover is pending, which here it remains."""
    with _service(production_plan(seed), auto_transfer=False) as service:
        leader, follower = service.leader, service.followers[0]
        service.add_mortal(follower)
        service.pass_s(2)
        degrade(service.cluster, leader, Degradation("mtu", direction="in"), follower)
        service.pass_s(WATCHED_S)


def frozen_host(seed: int) -> None:
    """A follower freezes, and its client dies with it. The other follower's last report still shows
    a good link to it, which must not delay the end of the session."""
    with _service(production_plan(seed)) as service:
        follower = service.followers[0]
        for _ in range(3):
            mortal = service.add_mortal(follower)
            service.pass_s(service.stream.uniform(2, 4))
            service.kill(mortal)
            follower.process.pause()
            service.pass_s(EXPIRY_S)
            follower.process.resume()
            service.pass_s(5)


def unknown_dead_client(seed: int) -> None:
    """A client dies just before a slow leader is replaced. The former leader remains too slow to
    report its clients, but it delays the end of that session only for a limited time."""
    with _service(production_plan(seed)) as service:
        leader, followers = service.leader, service.followers
        service.add_load(followers, 64_000)
        mortal = service.add_mortal(followers[0])
        service.pass_s(2)
        service.allow_elections(1)
        degrade(service.cluster, leader, Degradation("bandwidth", MBIT // 2))
        delay_s = minority.LINK_BOUND_S + EXCUSED_S
        service.kill(mortal, delay_s)
        service.pass_s(EXPIRY_S + delay_s)


def full_load(seed: int) -> None:
    """Clients write without a pause, and fill the leader's uplink of 100 Mbit/s. The followers have
    the same uplinks, but theirs are idle."""
    with _service(production_plan(seed)) as service:
        members = service.cluster.running()
        for member in members:
            degrade(service.cluster, member, replace(UPLINK, amount=100 * MBIT))
        service.add_load(members)
        for kind in (LibraryClient, ZkClient) * 2:
            service.add_writer(kind, members, LARGE, think_ms=0)
        service.pass_s(8)


def busy_session(seed: int, *, on_leader: bool) -> None:
    """One session pipelines 200 pairs of a write and a read on a server that needs a millisecond
    for each batch. The other clients of that server get normal service all the time."""
    with _service(production_plan(seed)) as service:
        server = service.leader if on_leader else service.followers[0]
        apply_steps = server.store.machine.apply_steps

        def apply_slowly(*arguments: Any) -> Any:
            server.loop.spend(1)
            return apply_steps(*arguments)

        server.store.machine.apply_steps = apply_slowly
        for kind in (LibraryClient, ZkClient):
            service.require_connected(service.add_writer(kind, [server]))
        busy = service.add_busy_session(server, 200)
        service.require_connected(busy)
        service.require_normal(0)
        service.wait(lambda: busy.writes_done > 1_000, 1, "writes-resume")
        service.kill(busy)


def snapshot_transfer(seed: int) -> None:
    """A snapshot fills the leader's uplink for a long time. All uplinks have 2 Mbit/s."""
    knobs = Knobs(log_entries_kept=1, history_entries=1, checkpoint_entries=64)
    with _service(replace(production_plan(seed), knobs=knobs)) as service:
        cluster, leader, (near, far) = service.cluster, service.leader, service.followers
        service.add_load([leader, near])
        far.process.crash()
        values = Setup(
            [programs.create(f"/{n}", service.stream.randbytes(LARGE)) for n in range(8)]
        )
        filler = SimClient(cluster.network, "filler", 3, values, cluster.history)
        filler.start()
        service.wait(lambda: values.done == 8, 5, "writes-resume")
        for _ in range(2):  # A log is compacted up to the older of two snapshots.
            service.pass_s(1)
            leader.node.housekeeping.take_snapshot(lambda _outcome: None)
        service.pass_s(1)
        far.start()
        service.wait(lambda: far.node is not None, 1, "start")
        for member in cluster.running():
            degrade(cluster, member, UPLINK)
        within_s = 1.5 * 8 * LARGE / UPLINK.amount
        installs = far.node.driver.snapshots
        service.wait(lambda: installs.installed > 0, within_s, "slow-follower-catches-up")


def operators_choice(how: Degradation, seed: int) -> None:
    """An operator moves leadership to a distant server. It stays there until a real fault."""
    with _service(production_plan(seed)) as service:
        distant = service.followers[0]
        degrade(service.cluster, distant, Degradation("latency", 40))
        service.add_load(service.others([distant]))
        service.pass_s(5)
        _transfer(service, distant)
        service.pass_s(2 * WATCHED_S)
        service.allow_elections(2)
        degrade(service.cluster, distant, how)
        if how.large_bytes:
            service.add_writer(LibraryClient, service.others([distant]), how.large_bytes)
        service.require_normal(minority.bound_s(how))


def choice_beside_a_slow_voter(seed: int) -> None:
    """The delays of a third server are not among those that the operator has accepted."""
    with _service(production_plan(seed)) as service:
        service.wait_no_abandoned()
        chosen, slow = service.followers
        service.add_load(service.others([chosen, slow]) * 2)
        degrade(service.cluster, slow, LATENCY)
        service.pass_s(5)
        _transfer(service, chosen)
        repair(service.cluster)
        service.pass_s(5)
        service.allow_elections(2)
        degrade(service.cluster, chosen, CPU)
        service.require_normal(minority.SERVER_BOUND_S)


def handover_off(how: Degradation, seed: int) -> None:
    """With ``auto_transfer`` off a slow leader stays, but one that cannot commit still leaves."""
    with _service(production_plan(seed), auto_transfer=False) as service:
        leader = service.leader
        service.add_load(service.followers)
        service.pass_s(2)
        degrade(service.cluster, leader, how)
        service.pass_s(WATCHED_S)
        service.allow_elections(1)
        degrade(service.cluster, leader, STUCK_DISK)
        service.require_normal(minority.LINK_BOUND_S)
        require(not leader.leads, "sick-leader-leaves", service.cluster.describe())


def stuck_with_handover_off(seed: int) -> None:
    """With ``auto_transfer`` off, a leader still leaves if its uplink keeps it from committing."""
    with _service(production_plan(seed), auto_transfer=False) as service:
        service.add_load(service.followers, LARGE)
        service.allow_elections(1)
        degrade(service.cluster, service.leader, replace(UPLINK, amount=MBIT))
        service.require_normal(minority.LINK_BOUND_S)


def slow_successor(seed: int) -> None:
    """Of five voters, the leader is slow, and so is the one that would campaign first."""
    with _service(production_plan(seed, 5)) as service:
        slow = [service.leader, min(service.followers, key=lambda it: it.id)]
        service.add_load(service.others(slow), LARGE)
        service.allow_elections(1)
        for member in slow:
            degrade(service.cluster, member, UPLINK)
        service.require_normal(minority.LINK_BOUND_S)


def two_faults(first: Degradation, second: Degradation, seed: int) -> None:
    """The leader becomes slow, and 15 s later its successor does. With three voters, the first
    fault has ended by then. The first handover helped, so it must not delay the second."""
    with _service(production_plan(seed, first.voters)) as service:
        cluster = service.cluster
        service.wait_no_abandoned()
        service.add_load(service.followers, first.large_bytes or second.large_bytes)
        service.pass_s(service.stream.uniform(1, 5))
        slow: list[Member] = []
        for how in (first, second):
            slow.append(service.leader)
            service.move_clients(service.others(slow))
            service.pass_s(0.5)
            began_us = service.kernel.now_us
            service.allow_elections(2)
            degrade(cluster, slow[-1], how)
            service.require_normal(minority.bound_s(how))
            if first.voters == 3:
                repair(cluster)
                slow.clear()
            service.pass_s(14.5 - (service.kernel.now_us - began_us) / US_PER_S)


def slow_role(how: Degradation, seed: int) -> None:
    """Whichever server leads is slow, as if the leader's work exceeded its quota. Handing over does
    not help, so it becomes rare."""
    with _service(production_plan(seed)) as service:
        service.add_load(service.cluster.running())
        service.allow_elections(4)
        end_us, slow = service.kernel.now_us + 150 * US_PER_S, None
        while service.kernel.now_us < end_us:
            if service.leader is not slow:
                slow = service.leader
                repair(service.cluster)
                degrade(service.cluster, slow, how)
            service.pass_s(0.25)


def _abandon_session(service: Service, timeout_s: int) -> Callable[[], bool]:
    """Open a session and kill its client. The result tells whether the session has ended."""
    cluster = service.cluster
    size, timeout_ms = len(cluster.members), timeout_s * 1_000
    client = ZkClient(
        cluster.network, "dead", size, Setup([]), cluster.history, timeout_ms=timeout_ms
    )
    cluster.clients.append(client)
    client.start()
    service.wait(lambda: bool(client.session), 5, "writes-resume")
    service.pass_s(0.5)
    session = client.session
    client.vanish()
    return lambda: any(session not in it.store.machine.sessions.rows for it in cluster.running())


def hiccups(how: Degradation, length_s: float, period_s: float, timeout_s: int, seed: int) -> None:
    """Whichever server leads is slow for a part of each period. Each time caused a handover, which
    restarted the timeout of a dead client's session. It must end within twice its timeout,
    unless blocked links extend it."""
    with _service(production_plan(seed, how.voters)) as service:
        service.add_load(service.cluster.running(), how.large_bytes)
        has_ended = _abandon_session(service, timeout_s)
        due_us = service.kernel.now_us + 2 * (timeout_s + GRACE_MS / 1_000 + 1) * US_PER_S
        due_us += EXCUSED_S * US_PER_S if how.large_bytes else 0
        service.allow_elections(2)
        while not has_ended():
            degrade(service.cluster, service.leader, how)
            for seconds in (length_s, period_s - length_s):
                end_us = service.kernel.now_us + seconds * US_PER_S
                while service.kernel.now_us < end_us and not has_ended():
                    require(service.kernel.now_us < due_us, "dead-sessions-expire", "it is open")
                    service.pass_s(0.25)
                repair(service.cluster)


def forced_elections(
    how: Degradation | None, length_s: float, period_s: float, seed: int, voters: int = 3
) -> None:
    """In each period, the leader has a fault that ends its term, or is paused if ``how`` is None.
    A dead client's session never ended, because each election restarted its timeout. It must end
    after twice its timeout, not counting the faults, and live sessions must stay."""
    with _service(production_plan(seed, voters)) as service:
        servers, timeout_s = service.cluster.running(), 20
        for kind in (LibraryClient, ZkClient):
            service.add_idler(kind, servers, 10_000)
        service.add_writer(LibraryClient, servers, how.large_bytes if how else 0, timeout_ms=10_000)
        has_ended = _abandon_session(service, timeout_s)
        served_s = 0.0
        while not has_ended():
            due_s = 2 * (timeout_s + GRACE_MS / 1_000 + 1)
            require(served_s < due_s, "dead-sessions-expire", "it is open")
            service.allow_elections(3)
            leader = service.leader
            if how is None:
                leader.process.pause()
                service.pass_s(length_s)
                leader.process.resume()
            else:
                degrade(service.cluster, leader, how)
                service.pass_s(length_s)
                repair(service.cluster)
            service.pass_s(period_s - length_s)
            served_s += period_s - length_s


def brief_disk_hiccup(seed: int) -> None:
    """The leader's disk is slow for 3 s. The leader must not hand over as the disk recovers."""
    with _service(production_plan(seed)) as service:
        service.add_load(service.followers)
        service.pass_s(service.stream.uniform(1, 3))
        degrade(service.cluster, service.leader, NOISY_DISK)
        service.pass_s(3)
        repair(service.cluster)
        service.pass_s(5)


def slow_beside_a_silent_session(
    how: Degradation, timeout_s: int, within_s: int, seed: int
) -> None:
    """A leader that has inherited a dead client's session stays slow, and is still replaced."""
    with _service(production_plan(seed), session_timeout_ms_max=3_600_000) as service:
        service.wait_no_abandoned()
        successor = service.followers[0]
        service.add_load(service.others([successor]), how.large_bytes)
        _abandon_session(service, timeout_s)
        _transfer(service, successor)
        service.pass_s(2)
        service.allow_elections(2)
        degrade(service.cluster, successor, how)
        service.require_normal(within_s)
        repair(service.cluster)
        for client in service.cluster.active():
            client.stopping = True
        service.wait_no_abandoned()


_LINKS: Final = Degradation("bandwidth", 2 * MBIT, one_link=True, large_bytes=LARGE)
_EVERYWHERE: Final = {
    "links": _LINKS,
    "uplinks": UPLINK,
    "latency": LATENCY,
    "distant-and-large": replace(LATENCY, large_bytes=LARGE),
    "cpu": CPU,
    "disks": SLOW_DISK,
}
_DEAD_LEADER: Final = replace(SLOW_DISK, leader=False, leader_dies=True)

SCENARIOS: Final[dict[str, Callable[[int], None]]] = {
    **{f"leader-{name}": partial(slow_minority, how) for name, how in FAULTS.items()},
    **{
        f"follower-{name}": partial(slow_minority, replace(how, leader=False))
        for name, how in FAULTS.items()
    },
    "one-link-latency": partial(slow_minority, replace(LATENCY, one_link=True)),
    "one-link-bandwidth": partial(slow_minority, _LINKS),
    "two-of-five": partial(slow_minority, replace(UPLINK, voters=5, servers=2)),
    "dead-leader-slow-disk": partial(slow_minority, replace(_DEAD_LEADER, amount=850)),
    "dead-leader-slower-disk": partial(slow_minority, replace(_DEAD_LEADER, amount=3_000)),
    **{f"all-{name}": partial(all_servers, how) for name, how in _EVERYWHERE.items()},
    "all-links-before-load": partial(all_servers, _LINKS, under_load=False),
    "refused-clients": refused_clients,
    "unconfirmed-leader": unconfirmed_leader,
    "cut-off-follower": cut_off_follower,
    "unheard-follower": unheard_follower,
    "frozen-host": frozen_host,
    "unknown-dead-client": unknown_dead_client,
    "full-load": full_load,
    "busy-session-leader": partial(busy_session, on_leader=True),
    "busy-session-follower": partial(busy_session, on_leader=False),
    "snapshot-transfer": snapshot_transfer,
    "operators-choice-disk": partial(operators_choice, replace(SLOW_DISK, amount=850)),
    "operators-choice-uplink": partial(operators_choice, UPLINK),
    "operators-choice-latency": partial(operators_choice, Degradation("latency", 250)),
    "choice-beside-a-slow-voter": choice_beside_a_slow_voter,
    "handover-off-latency": partial(handover_off, LATENCY),
    "handover-off-cpu": partial(handover_off, CPU),
    "handover-off-stuck": stuck_with_handover_off,
    "slow-successor": slow_successor,
    "two-faults": partial(two_faults, replace(UPLINK, amount=MBIT, large_bytes=64_000), CPU),
    "two-faults-of-five": partial(two_faults, replace(CPU, voters=5), LATENCY),
    "slow-role": partial(slow_role, CPU),
    "brief-disk-hiccup": brief_disk_hiccup,
    "hiccups-disk": partial(hiccups, NOISY_DISK, 8, 18, 40),
    "hiccups-cpu": partial(hiccups, CPU, 5, 30, 60),
    "hiccups-latency": partial(hiccups, LATENCY, 4, 15, 20),
    "hiccups-uplink": partial(hiccups, UPLINK, 3, 15, 20),
    "elections-pause": partial(forced_elections, None, 1, 8),
    "elections-pause-alone": partial(forced_elections, None, 1, 8, voters=1),
    "elections-stuck-disk": partial(forced_elections, STUCK_DISK, 3, 18),
    "elections-often-stuck-disk": partial(forced_elections, STUCK_DISK, 3, 5),
    "elections-long-stuck-disk": partial(forced_elections, STUCK_DISK, 7, 18),
    "elections-uplink": partial(forced_elections, UPLINK, 4, 18),
    "silent-session-expires-first": partial(slow_beside_a_silent_session, SLOW_DISK, 12, 15),
    "silent-session-blocked": partial(slow_beside_a_silent_session, UPLINK, 20, 10),
    "silent-session-long": partial(slow_beside_a_silent_session, SLOW_DISK, 90, 66),
}
