"""A hold as a context manager, and ``is_leader``, in both clients."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from coord_client import Client, LeaderElection, Lock, MultiLock, Semaphore
from coord_client.errors import MisuseError, OperationTimeoutError
from coord_client.sync import SyncClient
from tests.support.client.helpers import client_of
from tests.support.client.virtual import fast_in_virtual_time

LOCKS = {
    "lock": (Lock, "/l"),
    "semaphore": (Semaphore, "/l", 1),
    "multi_lock": (MultiLock, ["/a", "/b"]),
}


@pytest.fixture
def blocking(cluster):
    """A blocking client."""
    with SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client:
        yield client


@pytest.mark.slow
@pytest.mark.parametrize("kind", LOCKS)
@pytest.mark.parametrize("timeout_s", [0, 30])
@fast_in_virtual_time
async def test_hold_from_acquire_with_a_timeout_works_in_async_with(cluster, kind, timeout_s):
    make, *arguments = LOCKS[kind]
    async with client_of(cluster) as client:
        lock = make(client, *arguments)
        async with await lock.acquire(timeout_s=timeout_s) as hold:
            assert hold.is_held
            with pytest.raises(OperationTimeoutError):
                await lock.acquire(timeout_s=timeout_s)
        assert await lock.acquire_nowait() is not None


@pytest.mark.parametrize("kind", LOCKS)
@fast_in_virtual_time
async def test_acquire_works_in_async_with_without_await(cluster, kind):
    """``acquire`` is still a coroutine function, so it also works with ``create_task``."""
    make, *arguments = LOCKS[kind]
    async with client_of(cluster) as client:
        lock = make(client, *arguments)
        async with lock.acquire(timeout_s=5) as hold:
            assert hold.is_held
        assert inspect.iscoroutinefunction(lock.acquire)
        assert (await asyncio.create_task(lock.acquire(timeout_s=0))).is_held


@pytest.mark.parametrize("kind", LOCKS)
@pytest.mark.parametrize("timeout_s", [0, 30])
def test_hold_from_blocking_acquire_with_a_timeout_works_in_a_with_statement(
    blocking, kind, timeout_s
):
    lock = getattr(blocking, kind)(*LOCKS[kind][1:])
    with lock.acquire(timeout_s=timeout_s) as hold:
        assert hold.is_held
        with pytest.raises(OperationTimeoutError):
            lock.acquire(timeout_s=0)
    assert not hold.is_held
    assert lock.acquire_nowait() is not None


@fast_in_virtual_time
async def test_plain_with_on_an_asyncio_hold_raises_and_releases_the_lock(cluster):
    """The program has no other reference to the hold, so it could not release the lock itself."""
    async with client_of(cluster) as client:
        lock = Lock(client, "/l")
        with pytest.raises(MisuseError, match="needs `async with`"), await lock.acquire():
            pass
        assert await lock.acquire(timeout_s=30)


@fast_in_virtual_time
async def test_acquire_in_the_wrong_with_statement_raises_an_error_with_advice(cluster):
    """The lock is not acquired."""
    async with client_of(cluster) as client:
        lock = Lock(client, "/l")
        with pytest.raises(MisuseError, match=r"acquire\(\) needs `async with`"), lock.acquire():
            pass
        with pytest.raises(MisuseError, match=r"if hold := await lock\.acquire_nowait"):
            async with lock.acquire_nowait():
                pass
        assert await asyncio.create_task(lock.acquire_nowait())


@pytest.mark.parametrize("method", ["acquire", "acquire_nowait"])
@fast_in_virtual_time
async def test_result_of_acquire_passes_inspect_iscoroutine(cluster, method):
    """Otherwise a helper that awaits only coroutines would return a truthy object, and its caller
    would run without the lock.
    """
    async with client_of(cluster) as client:
        result = getattr(Lock(client, "/l"), method)()
        hold = await result if inspect.iscoroutine(result) else result
        assert hold.is_held


async def test_async_with_on_a_blocking_hold_raises_and_releases_the_lock(blocking):
    """The program has no other reference to the hold, so it could not release the lock itself."""
    lock = blocking.lock("/l")
    with pytest.raises(MisuseError, match="needs a plain `with`"):
        async with lock.acquire():
            pass
    assert lock.acquire(timeout_s=30)


@fast_in_virtual_time
async def test_is_leader_reflects_winning_losing_and_resigning(cluster):
    """Two election objects on the same client have separate values."""
    async with client_of(cluster) as client:
        first, second = (LeaderElection(client, "/e", name) for name in "ab")
        assert not first.is_leader
        leadership = await first.campaign()
        task = asyncio.create_task(second.run_forever(lambda hold: hold.wait_lost()))
        await asyncio.sleep(1)
        assert (first.is_leader, second.is_leader) == (True, False)
        cluster.remove(leadership.path)
        await asyncio.sleep(5)
        assert (first.is_leader, second.is_leader) == (False, True)
        task.cancel()
        await asyncio.wait([task])
        assert not second.is_leader


def test_blocking_is_leader_is_true_only_while_leading(blocking):
    """The property can still be read after the client is closed."""
    election, seen = blocking.election("/e", "me"), []
    election.run(lambda _: seen.append(election.is_leader))
    assert (seen, election.is_leader) == ([True], False)
    election.campaign()
    blocking.close()
    assert not election.is_leader
