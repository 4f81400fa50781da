"""Waits of the blocking client: cancellation, zero timeouts, and listing the other waiters."""

from __future__ import annotations

import queue
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord_client import OPEN, Client, ConnectionState, errors, sync
from tests.support.polling import until


@pytest.fixture
def threads():
    """Runs blocking calls."""
    with ThreadPoolExecutor(2) as pool:
        yield pool


@pytest.fixture
def client(cluster, threads):
    """A client that is closed before the threads are joined."""
    with sync.SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as started:
        yield started


async def test_cancel_interrupts_acquire_and_leaves_the_lock_object_usable(client, threads):
    hold, lock = client.lock("/x", b"one").acquire(), client.lock("/x", b"two")
    for wait in (lock.acquire, lock.__enter__):
        waiting = threads.submit(wait)
        await until(lambda: lock.contenders() == [b"one", b"two"])
        lock.cancel()
        with pytest.raises(errors.OperationCancelledError):
            waiting.result()
        await until(lambda: lock.contenders() == [b"one"])
    hold.release()
    lock.cancel()
    with lock as hold:
        assert hold.is_held


@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="no signals to threads")
def test_a_signal_handler_can_cancel_an_acquire(client, threads):
    """The handler runs on the thread that is waiting."""
    client.lock("/x").acquire()
    lock = client.lock("/x")

    def send():
        while len(lock.contenders()) < 2:
            pass
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, lambda *_: lock.cancel())
    try:
        threads.submit(send)
        with pytest.raises(errors.OperationCancelledError):
            lock.acquire()
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize("method", ["run", "run_forever"])
async def test_cancel_makes_election_run_return(client, threads, method):
    """A leader keeps the leadership until its work has returned."""
    one, two = client.election("/e", "one"), client.election("/e", "two")
    stopped = []

    def lead(leadership):
        leadership.wait_lost()
        client.transaction().add(leadership.guard()).commit()
        stopped.append(True)

    leading = threads.submit(getattr(one, method), lead)
    await until(lambda: one.leader() == "one")
    waiting = threads.submit(getattr(two, method), lead)
    await until(lambda: one.contenders() == ["one", "two"])
    for election, running in ((two, waiting), (one, leading)):
        election.cancel()
        assert running.result() is None
    await until(lambda: one.contenders() == [])
    assert stopped == [True]


async def test_waits_on_queues_and_barriers_can_be_cancelled(client, threads):
    jobs, barrier = client.work_queue("/q"), client.barrier("/b")
    double = client.double_barrier("/d", 2)
    barrier.create()
    for recipe, wait in ((jobs, jobs.get), (barrier, barrier.wait), (double, double.enter)):
        waiting = threads.submit(wait)
        await until(lambda recipe=recipe, waiting=waiting: recipe.cancel() or waiting.done())
        assert isinstance(waiting.exception(), errors.OperationCancelledError)


async def test_run_forever_waits_for_a_kazoo_candidate_until_it_leaves_or_is_cancelled(
    client, threads, caplog
):
    theirs = client.create(f"/e/{'0' * 32}__lock__0000000000", make_parents=True).path
    elections = [client.election("/e", name) for name in ("cancelled", "patient")]
    runs = [threads.submit(it.run_forever, lambda hold: hold.wait_lost()) for it in elections]
    await until(lambda: caplog.text.count("another library's contenders") == 2)
    elections[0].cancel()
    await until(runs[0].done)
    client.delete(theirs)
    await until(lambda: elections[1].is_leader)
    elections[1].cancel()
    await until(runs[1].done)
    assert [it.result() for it in runs] == [None, None]


def test_zero_timeout_succeeds_if_no_wait_is_needed_and_otherwise_times_out(client):
    """The OperationTimeoutError is also a TimeoutError."""
    jobs, barrier = client.work_queue("/q"), client.barrier("/b")
    jobs.put(b"")
    takes = [client.lock("/x").acquire, client.semaphore("/s", 1).acquire, jobs.get, barrier.wait]
    for take in takes:
        take(timeout_s=0)
    barrier.create()
    for take in takes:
        with pytest.raises(TimeoutError) as caught:
            take(timeout_s=0)
        assert isinstance(caught.value, errors.OperationTimeoutError)
        assert caught.value.definite


async def test_leaders_iterator_yields_each_change_of_leader(client, cluster):
    """A timeout loses no change. Closing the iterator removes its watch, and closing the client
    ends the iteration.
    """
    election = client.election("/e", "me")
    with election.leaders() as leaders:
        assert next(leaders) is None
        with pytest.raises(errors.OperationTimeoutError):
            leaders.next(timeout_s=0.01)
        with election as leadership:
            assert next(leaders)[:2] == (b"me", leadership.token)
        assert next(leaders) is None
    assert list(leaders) == []
    await until(lambda: not cluster.watched)
    leaders = election.leaders()
    next(leaders)
    client.close()
    assert list(leaders) == []


def test_state_callback_can_read_the_session_id_and_is_held(cluster):
    """It can be registered before the start, and sees each new session and the close."""
    client = sync.SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial))
    seen, holds = queue.SimpleQueue(), []
    client.on_state(lambda state: seen.put((state, client.session_id, [h.is_held for h in holds])))
    with client:
        first = client.session_id
        assert seen.get(timeout=30) == (ConnectionState.CONNECTED, first, [])
        holds.append(client.lock("/x").acquire())
        client.read(lambda _: cluster.expire(first))
        assert seen.get(timeout=30)[0] is ConnectionState.EXPIRED
        assert seen.get(timeout=30) == (ConnectionState.CONNECTED, client.session_id, [False])
        assert client.session_id != first
    assert seen.get(timeout=30)[0] is client.state is ConnectionState.CLOSED


def test_an_acl_can_be_a_list(client):
    acl = list(OPEN)
    client.create("/a", acl=acl)
    client.set_acl("/a", acl)
    client.transaction().create("/b", acl=acl).set_acl("/a", acl).commit()
    assert client.get_acl("/b")[0] == OPEN


def test_returned_types_are_exported():
    """A program can annotate its variables with names from ``coord_client.sync`` alone."""
    pending, missing, visited = [sync.SyncClient], set(), set()
    while pending:
        visited.add(kind := pending.pop())
        members = (getattr(kind, name) for name in dir(kind) if not name.startswith("_"))
        for member in members:
            returned = getattr(getattr(member, "fget", member), "__annotations__", {}).get("return")
            for name in re.findall(r"\w+", str(returned)):
                if name.startswith("Sync") and name not in sync.__all__:
                    missing.add(name)
                elif name.startswith("Sync") and getattr(sync, name) not in visited:
                    pending.append(getattr(sync, name))
    assert not missing
    assert sync.SyncJob in visited
