"""Runs a healthy cluster on long and narrow links, with the manual's settings for them.

Idle clients on every server must keep their connections through a short cut and while large writes
fill the links. Meanwhile, the sessions of dead clients must end within about twice their timeout.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import permutations
from typing import Final

from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.library import LibraryClient
from tests.system.sim.plan import Knobs, Layout, Plan
from tests.system.sim.service import PATIENT_TIMEOUT_MS, Service, judged, production_plan, serving
from tests.system.sim.strike import both_ways
from tests.system.sim.zk_client import ZkClient

DEFAULTS_UP_TO_MS: Final = 200
"""For longer round trips, the manual doubles the timings."""
DOUBLED: Final = Knobs(
    heartbeat_ticks=10, election_ticks_min=40, election_ticks_max=80, stuck_commit_ticks=200
)
TIMEOUT_MS: Final = 10_000
CUT_S: Final = 1.5


def plan_for(seed: int, layout: Layout) -> Plan:
    knobs = DOUBLED if layout.round_trip_ms > DEFAULTS_UP_TO_MS else Knobs()
    return replace(production_plan(seed, layout.voters), observers=layout.observers, knobs=knobs)


def run(cluster: Cluster, layout: Layout) -> None:
    """Run the phase on a cluster that has not started. Raises InvariantViolation."""
    with serving(cluster) as service:
        delay_us = layout.round_trip_ms * US_PER_MS // 2
        for frm, to in permutations([it.process.name for it in cluster.running()], 2):
            cluster.network.throttle(frm, to, 0, delay_us)
            cluster.network.limit(frm, to, layout.bytes_per_s)
        # A confirmation can wait behind two large writes, and has a third of a timeout to arrive.
        timeout_ms = max(TIMEOUT_MS, 3 * (2 * layout.write_ms + 3 * layout.round_trip_ms + 400))
        for member in cluster.running():
            for kind in (LibraryClient, ZkClient):
                service.require_connected(service.add_idler(kind, [member], timeout_ms))
        service.pass_s(service.stream.uniform(1, 4))
        _cut_follower(service)
        _fill_links(service, layout)


def _cut_follower(service: Service) -> None:
    network, follower = service.cluster.network, service.followers[0]
    paths = list(both_ways([follower.id], [it.id for it in service.others([follower])]))
    for path in paths:
        network.cut(*path)
    service.pass_s(CUT_S)
    for path in paths:
        network.heal(*path)
    service.pass_s(3)


def _fill_links(service: Service, layout: Layout) -> None:
    servers = [service.leader, service.followers[0]]
    mortals = [service.add_idler(ZkClient, [it], TIMEOUT_MS) for it in servers]
    # The delays can be too long for these clients. Their servers then refuse clients, which extends
    # the dead sessions too.
    for server in servers:
        service.add_idlers([server])
    size = layout.bytes_per_s * layout.write_ms // 1_000
    source = service.stream.choice(servers)
    service.add_writer(LibraryClient, [source], size, 0, PATIENT_TIMEOUT_MS)
    service.pass_s(service.stream.uniform(0, 3))
    # The last heartbeat and the expiry each wait behind a large write.
    transit_ms = 2 * (layout.write_ms + layout.round_trip_ms)
    within_s = (1.75 * TIMEOUT_MS + service.leader.node.settings.grace_ms + transit_ms) / 1_000
    for mortal in mortals:
        service.kill_within(mortal, within_s)
    service.wait_expired()
    service.require_writes(5 * (layout.write_ms + layout.round_trip_ms) / 1_000)


def _scenario(layout: Layout, seed: int) -> None:
    with judged(Cluster(plan_for(seed, layout))) as cluster:
        run(cluster, layout)


def _long_refusal(seed: int) -> None:
    """One write blocks a follower's downlink for longer than a session can be extended. Its clients
    have no other server, and keep their sessions by trying to reconnect."""
    with serving(Cluster(production_plan(seed))) as service:
        leader, follower = service.leader, service.followers[0]
        service.add_idlers([follower])
        for other in service.others([follower]):
            service.cluster.network.limit(other.process.name, follower.process.name, 50_000)
        writer = service.add_writer(LibraryClient, [leader], 1_000_000)
        service.require_writes(1)
        writer.stopping = True
        service.pass_s(20)


SCENARIOS: Final[dict[str, Callable[[int], None]]] = {
    "narrow-links": partial(_scenario, Layout(30)),
    "full-links": partial(_scenario, Layout(30, 250_000, write_ms=3_500)),
    "five-continents": partial(_scenario, Layout(320, voters=5, observers=1)),
    "long-refusal": _long_refusal,
}
"""Each takes a seed, so that ``tests.system.mutants`` can use it too."""
