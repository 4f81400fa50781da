"""The guarantees of shared locks, multi-locks and handover under simulated faults."""

from __future__ import annotations

import contextlib
import math

import pytest

from coord.model.errors import CoordError, OperationTimeoutError
from coord_client import LeaderElection, MultiLock, ReadWriteLock, Semaphore
from tests.system.sim import contenders
from tests.system.sim.contenders import below, is_held, timeout_s

pytestmark = pytest.mark.slow
sim = contenders.sim


@contextlib.asynccontextmanager
async def holding(lock, app):
    """Yield the hold, or None if acquiring it timed out."""
    try:
        hold = await lock.acquire(timeout_s(app))
    except OperationTimeoutError:
        yield None
        return
    try:
        yield hold
        await app.think()
    finally:
        await hold.release(math.inf)


def test_a_writer_holds_alone(sim):
    """Readers share the lock, but a writer holds it alone. Conflicting holds get rising tokens."""
    holds, writers, sharing = [], [], set()

    async def turn(client, app):
        lock, writes = ReadWriteLock(client, "/rw"), app.stream.random() < 0.3
        async with holding(lock.write if writes else lock.read, app) as hold:
            if hold:
                conflicts = holds if writes else writers
                assert not any(is_held(each) or each.token >= hold.token for each in conflicts)
                holds.append(hold)
                writers.extend([hold] * writes)
                sharing.add(sum(map(is_held, holds)))

    sim.run_faults(turn)
    sim.until_more(writers)
    assert below(sim.stop(), "/rw") == []
    assert max(sharing) > 1


def test_a_semaphore_admits_its_permits_and_no_more(sim):
    """A semaphore with two permits admits two holders and no more, each with its own token."""
    holds, sharing = [], set()

    async def turn(client, app):
        async with holding(Semaphore(client, "/s", 2), app) as hold:
            if hold:
                holds.append(hold)
                sharing.add(sum(map(is_held, holds)))

    sim.run_faults(turn)
    sim.until_more(holds)
    assert below(sim.stop(), "/s") == []
    assert max(sharing) == 2
    assert len({hold.token for hold in holds}) == len(holds)


def test_multi_locks_exclude_each_other_without_deadlock(sim):
    """Clients that lock two of three paths in random order neither share a path nor deadlock."""
    paths, holds = ["/m/a", "/m/a/nested", "/m/b"], []

    async def turn(client, app):
        async with holding(MultiLock(client, app.stream.sample(paths, 2)), app) as multi:
            for hold in multi._holds if multi else ():
                earlier = [each for each in holds if each.path == hold.path]
                assert not any(is_held(each) or each.token >= hold.token for each in earlier)
                holds.append(hold)

    sim.run_faults(turn)
    sim.until_more(holds)
    assert below(sim.stop(), "/m") == paths


def test_handover_elects_the_named_candidate_and_never_two(sim):
    """A handover elects the named candidate if that candidate's session stays open, and there are
    never two leaders at once."""
    terms, handovers, clients = [], [], {}

    async def turn(client, app):
        name = app.process.name
        clients[name] = client
        async with LeaderElection(client, "/e", name) as hold:
            assert not any(is_held(each) or each.token >= hold.token for _, each in terms)
            terms.append((name, hold))
            next_term = len(terms)
            await app.think()
            successor = app.stream.choice(sorted(clients))
            session = clients[successor].session_id
            with contextlib.suppress(CoordError):
                await hold.hand_over(successor, timeout_s(app))
                handovers.append((next_term, successor, session))

    sim.run_faults(turn)
    sim.until_more(handovers)
    finished = [each for each in handovers if each[0] < len(terms)]
    assert below(sim.stop(), "/e") == []
    alive = {clients[app.process.name].session_id for app in sim.cluster.active()}
    checked = [(terms[term][0], name) for term, name, session in finished if session in alive]
    assert len(checked) >= 5
    assert all(elected == named for elected, named in checked)
