"""Election candidates with a takeover period, on the real client and servers, in virtual time.

If a client closes its connection and does not reconnect within that period, its session ends early.

One invariant is checked after every event: a running client that may still act on its holds has an
open session. The simulated servers treat every closed connection as closed by the client, which is
the worst that a proxy can do while it closes both sides.
"""

from __future__ import annotations

import contextlib
import random
from types import SimpleNamespace

import pytest

from coord.node.gateway.sessions import takeover
from coord_client import LeaderElection
from coord_client._session.connection import Connector
from coord_client._session.liveness import Liveness
from tests.support.sampling import sampled
from tests.system.sim.app_client import AppClient
from tests.system.sim.cluster import Cluster
from tests.system.sim.contenders import is_held
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.plan import CLASSES, Fault, Plan
from tests.system.sim.tuned import in_force

pytestmark = pytest.mark.slow
TIMEOUT_S = 10
FAULTS = (*CLASSES["network"], "kill", "kill-all", "power", "pause", "absent", "mute", "vanish")


class Candidates:
    """Clients of one election. ``terms`` lists each (client, hold) that has led."""

    def __init__(self, cluster, count):
        self.cluster, self.terms = cluster, []
        cluster.prepare()
        options = {"timeout_ms": TIMEOUT_S * 1_000, "patience_ms": 300, "takeover_ms": 800}
        for n in range(count):
            app = AppClient(cluster.network, f"c{n}", 3, self._program, cluster.history, **options)
            cluster.clients.append(app)
            app.start()
        self.run(2)

    def _program(self, app):
        async def turn(client):
            async with LeaderElection(client, "/leader", app.process.name) as hold:
                self.terms.append((app, hold))
                await hold.wait_lost()

        return SimpleNamespace(turn=turn)

    def leaders(self):
        return [app for app, hold in self.terms if not app.vanished and is_held(hold)]

    def _check(self):
        assert len(self.leaders()) <= 1, "two leaders"
        for app in self.cluster.active():
            if app.is_relying_on_session:
                for member in self.cluster.running():
                    machine = member.node.store.machine
                    is_open = machine.sessions.get(app.session) is not None
                    assert is_open or machine.applied_index < app.session, "its session has ended"
        return True

    def run(self, seconds):
        kernel = self.cluster.kernel
        kernel.run_while(self._check, kernel.now_us + round(seconds * US_PER_S))

    def own_server(self):
        (leader,) = self.leaders()
        running = self.cluster.running()
        return next(each for each in running if leader.session in each.node.gateway.attached)

    def raft_leader(self):
        return next(each for each in self.cluster.running() if each.leads)


@contextlib.contextmanager
def candidates(plan, count=3):
    """A cluster in which one of ``count`` candidates leads."""
    with in_force(plan), contextlib.closing(Cluster(plan)) as cluster:
        yield Candidates(cluster, count)


@pytest.fixture
def world():
    """Three candidates and no fault."""
    with candidates(Plan(1)) as started:
        yield started


def test_a_crashed_leader_is_replaced_within_a_second(world):
    """Without a takeover period, this would take the whole session timeout."""
    for _ in range(2):
        world.leaders()[0].vanish()
        world.run(1)
        assert len(world.leaders()) == 1


def test_a_frozen_leader_is_replaced_only_after_its_timeout(world):
    """Its connection stays open, so the takeover period does not start."""
    world.leaders()[0].process.pause()
    world.run(TIMEOUT_S / 2)
    assert len(world.terms) == 1
    world.run(TIMEOUT_S)
    assert len(world.terms) == 2


def test_takeover_completes_if_its_period_ends_while_there_is_no_quorum(world):
    others = [each for each in world.cluster.running() if each is not world.own_server()]
    world.leaders()[0].vanish()
    for member in others:
        member.process.pause()
    world.run(2)
    for member in others:
        member.process.crash()
        member.start()
    world.run(TIMEOUT_S / 2)
    assert len(world.leaders()) == 1


@pytest.mark.parametrize("victim", [Candidates.own_server, Candidates.raft_leader])
def test_elected_client_stays_leader_through_server_crashes(world, victim):
    """The client reconnects to another server within the takeover period."""
    for _ in range(20):
        member = victim(world)
        member.process.crash()
        world.run(1)
        member.start()
        world.run(1)
    assert len(world.terms) == len(world.leaders()) == 1


def reset_connection(world):
    """A proxy closes both sides, and the client attaches again in time."""
    world.leaders()[0].hang_up()
    world.run(3)
    assert len(world.terms) == len(world.leaders()) == 1


def _cut_off(world, app):
    for member in world.cluster.running():
        world.cluster.network.cut(member.process.name, app.process.name)


def leave_silent_server(world):
    """The client leaves an unresponsive server, and reaches no other for longer than the period."""
    _cut_off(world, world.leaders()[0])
    world.run(4.5)
    world.cluster.network.heal_all()
    world.run(2)
    assert len(world.terms) == len(world.leaders()) == 1


def lose_connection(world):
    """A proxy closes both sides and stays down. The leader stops before the next one starts."""
    (old,) = world.leaders()
    _cut_off(world, old)
    old.hang_up()
    world.run(1)
    assert world.leaders() not in ([], [old])


def be_sent_away(world):
    """A server disconnects the client, which finds no other for longer than the period."""
    world.own_server().node.gateway.end_all("draining", "stopping")
    _cut_off(world, world.leaders()[0])
    world.run(3)
    assert len(world.terms) == len(world.leaders()) == 1


@pytest.mark.parametrize(
    "scenario", [reset_connection, leave_silent_server, lose_connection, be_sent_away]
)
def test_connection_loss_never_ends_the_session_of_a_client_that_still_leads(world, scenario):
    scenario(world)


def _ignore_generation(self, session, _generation, _takeover_ms):
    for generation in range(20):
        self._forwarder.forward(takeover.commands.expire_session(session, generation, {}))


@pytest.mark.parametrize(
    ("scenario", "bug"),
    [
        (lose_connection, (Liveness, "closed", lambda *_: None)),
        (leave_silent_server, (Connector, "_drop", lambda _, link, why: link.abort(why))),
        (reset_connection, (takeover.Takeovers, "_expire", _ignore_generation)),
    ],
)
def test_session_invariant_fails_if_any_takeover_safeguard_is_removed(
    world, monkeypatch, scenario, bug
):
    monkeypatch.setattr(*bug)
    with pytest.raises(AssertionError, match="its session has ended"):
        scenario(world)


@pytest.mark.parametrize("seed", sampled(range(10), range(2)))
def test_session_invariant_holds_and_a_leader_emerges_after_random_faults(seed):
    draw = random.Random(seed)
    faults = tuple(
        Fault(1_000 * n, draw.choice(FAULTS), length_ms=draw.randrange(100, 4_000), pick=n)
        for n in range(20)
    )
    with candidates(Plan(seed, faults=faults, fault_ms=25_000), 5) as world:
        world.cluster.nemesis.start()
        for _ in range(50):
            draw.choice(world.cluster.active()).hang_up()
            world.run(0.5)
        world.cluster.nemesis.stop()
        world.cluster.repair()
        world.run(1.5 * TIMEOUT_S)
        assert len(world.leaders()) == 1
