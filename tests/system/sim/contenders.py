"""Runs clients that compete in a recipe, on the real client library, under simulated faults."""

from __future__ import annotations

import contextlib
import math
import random
from types import SimpleNamespace

import pytest

from tests.support.sampling import sampled
from tests.system.sim.app_client import AppClient
from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.plan import Fault, Plan
from tests.system.sim.tuned import in_force

CONTENDERS = 5
FAULTS = ("absent", "mute", "clients", "clients", "kill", "isolate", "power-all", "vanish")


class Simulation:
    """Clients that repeat ``turn(client, app)`` while servers fail and sessions expire."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.is_healed = False

    @property
    def now_s(self):
        return self.cluster.kernel.now_us / US_PER_S

    def run_faults(self, turn):
        def program(app):
            return SimpleNamespace(turn=lambda client: turn(client, app))

        cluster = self.cluster
        cluster.prepare()
        for n in range(CONTENDERS):
            options = {"think_ms": 300, "timeout_ms": 1_000, "patience_ms": 500}
            app = AppClient(cluster.network, f"c{n}", 3, program, cluster.history, **options)
            cluster.clients.append(app)
            app.start()
        cluster.suffer()
        cluster.heal()
        cluster._heal_rest()
        self.is_healed = True

    def until(self, condition):
        kernel = self.cluster.kernel
        assert kernel.run_while(lambda: not condition(), kernel.now_us + 15 * US_PER_S)

    def until_more(self, events):
        before = len(events)
        self.until(lambda: len(events) >= before + 10)

    def stop(self):
        """Cancel the clients' work, leave the sessions open, and return the final tree."""
        cluster = self.cluster
        for app in cluster.active():
            app.stopping = True
        self.until(lambda: all(app.is_idle for app in cluster.active()))
        self.until(lambda: not cluster._orphans() and cluster._has_converged())
        return cluster.running()[0].tree()


@pytest.fixture(params=sampled(range(2), [0]))
def sim(request):
    """A simulation that injects each of FAULTS once, in a seeded order."""
    draw = random.Random(request.param)
    faults = tuple(
        Fault(500 + 1_200 * n, kind, "leader", length_ms=300 if "all" in kind else 2_500, pick=n)
        for n, kind in enumerate(draw.sample(FAULTS, len(FAULTS)))
    )
    plan = Plan(request.param, faults=faults, fault_ms=12_000)
    with in_force(plan), contextlib.closing(Cluster(plan)) as cluster:
        yield Simulation(cluster)


def timeout_s(app):
    """Return no timeout, or for one call in five a very short one that can interrupt the call."""
    return app.stream.uniform(0, 0.02) if app.stream.random() < 0.2 else math.inf


def has_session(hold):
    """Whether the session in which ``hold`` was acquired is certain to be still open."""
    return hold._client.session_id == hold._session_id and hold._client.hold_remaining_s > 0


def is_held(hold):
    """Like ``Hold.is_held``, but without side effects, so that any client's task may call it."""
    return not hold._is_over and has_session(hold)


def below(tree, path):
    """The descendants of a path."""
    return sorted(each for each in tree if each.startswith(path + "/"))
