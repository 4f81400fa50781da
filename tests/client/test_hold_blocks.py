"""A hold as a context manager, and ``is_leader``, in both clients."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from coord_client import Client, LeaderElection, Lock, MultiLock, Semaphore
from coord_client.errors import MisuseError, OperationTimeoutError
from coord_client.sync import SyncClient
from tests.support.client.helpers import client_of, on_both_lock_paths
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
@on_both_lock_paths
@pytest.mark.parametrize("kind", LOCKS)
@pytest.mark.parametrize("timeout_s", [0, 30])
@fast_in_virtual_time
async def test_asyncio_block_with_a_timeout(cluster, kind, timeout_s):
    """A busy lock raises, and the end of the block releases."""
    make, *arguments = LOCKS[kind]
    async with client_of(cluster) as client:
        lock = make(client, *arguments)
        async with await lock.acquire(timeout_s=timeout_s) as hold:
            assert hold.is_held
            with pytest.raises(OperationTimeoutError):
                await lock.acquire(timeout_s=timeout_s)
        assert await lock.acquire_nowait() is not None


@on_both_lock_paths
@pytest.mark.parametrize("kind", LOCKS)
@fast_in_virtual_time
async def test_asyncio_block_without_await(cluster, kind):
    """The statement raised a TypeError about coroutines. The call still is one."""
    make, *arguments = LOCKS[kind]
    async with client_of(cluster) as client:
        lock = make(client, *arguments)
        async with lock.acquire(timeout_s=5) as hold:
            assert hold.is_held
        assert inspect.iscoroutinefunction(lock.acquire)
        assert (await asyncio.create_task(lock.acquire(timeout_s=0))).is_held


@pytest.mark.parametrize("kind", LOCKS)
@pytest.mark.parametrize("timeout_s", [0, 30])
def test_blocking_block_with_a_timeout(blocking, kind, timeout_s):
    """The statement raised TypeError and kept the lock."""
    lock = getattr(blocking, kind)(*LOCKS[kind][1:])
    with lock.acquire(timeout_s=timeout_s) as hold:
        assert hold.is_held
        with pytest.raises(OperationTimeoutError):
            lock.acquire(timeout_s=0)
    assert not hold.is_held
    assert lock.acquire_nowait() is not None


@on_both_lock_paths
@fast_in_virtual_time
async def test_plain_with_gives_an_asyncio_hold_back(cluster):
    """The program has no other reference to the hold."""
    async with client_of(cluster) as client:
        lock = Lock(client, "/l")
        with pytest.raises(MisuseError, match="needs `async with`"), await lock.acquire():
            pass
        assert await lock.acquire(timeout_s=30)


@on_both_lock_paths
@fast_in_virtual_time
async def test_a_call_in_the_wrong_statement_says_what_to_write(cluster):
    """Both raised a TypeError about protocols. Neither takes the lock."""
    async with client_of(cluster) as client:
        lock = Lock(client, "/l")
        with pytest.raises(MisuseError, match=r"acquire\(\) needs `async with`"), lock.acquire():
            pass
        with pytest.raises(MisuseError, match=r"if hold := await lock\.acquire_nowait"):
            async with lock.acquire_nowait():
                pass
        assert await asyncio.create_task(lock.acquire_nowait())


@on_both_lock_paths
@pytest.mark.parametrize("method", ["acquire", "acquire_nowait"])
@fast_in_virtual_time
async def test_a_helper_that_awaits_only_coroutines_acquires(cluster, method):
    """It took the call for a true result, so its caller worked without the lock."""
    async with client_of(cluster) as client:
        result = getattr(Lock(client, "/l"), method)()
        hold = await result if inspect.iscoroutine(result) else result
        assert hold.is_held


async def test_async_with_gives_a_blocking_hold_back(blocking):
    """The program has no other reference to the hold."""
    lock = blocking.lock("/l")
    with pytest.raises(MisuseError, match="needs a plain `with`"):
        async with lock.acquire():
            pass
    assert lock.acquire(timeout_s=30)


@on_both_lock_paths
@fast_in_virtual_time
async def test_is_leader(cluster):
    """It follows a win, a loss and a resignation, and belongs to the object."""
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


def test_blocking_is_leader(blocking):
    """It can still be read once the client is closed."""
    election, seen = blocking.election("/e", "me"), []
    election.run(lambda _: seen.append(election.is_leader))
    assert (seen, election.is_leader) == ([True], False)
    election.campaign()
    blocking.close()
    assert not election.is_leader
