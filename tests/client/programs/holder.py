"""Works under one hold: holder.py HOSTS PATH RECIPE WAY ENDING STOP_TIMEOUT JOURNAL

The work writes "begin PID ZNODE" to the journal. Once it is told to stop it writes "stopping", and
its last step lasts until the test deletes the journal. The endings other than signals start when
standard input is closed. With the STOP_TIMEOUT "default", all settings are the defaults.
The last step prints "saved" unless the program has closed its database by then.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import inspect
import multiprocessing
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import coord_client as aio
from coord_client import errors, sync
from tests.support.polling import HANG_AFTER_S, until, wait_until

HOSTS, PATH, RECIPE, WAY, ENDING, STOP_TIMEOUT = sys.argv[1:-1]
JOURNAL = Path(sys.argv[-1])
OPTIONS = {"session_timeout_s": 60, "request_timeout_s": 60}
if STOP_TIMEOUT == "default":
    OPTIONS = {}
elif (
    "stop_timeout_s" in inspect.signature(aio.connect).parameters
):  # Earlier releases run this too.
    OPTIONS["stop_timeout_s"] = float(STOP_TIMEOUT)
INPUT = os.dup(0)  # multiprocessing replaces a worker's standard input.
signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job inherits SIG_IGN.
STOPPED = {
    "job": [errors.GuardError],
    "double_barrier": [errors.ConnectionLostError, errors.MisuseError],
}.get(RECIPE, [])
"""A job that stopped early is not acknowledged, and a closed client cannot wait for its round."""
WITH_FUNCTION = ("election", "partitioner", "scheduler")
"""These wait for their calls. Under a block, only the end of the client does."""
POOL = ThreadPoolExecutor()
is_database_closed = threading.Event()
is_finished = threading.Event()
"""Python waits for an ordinary thread at an ordinary exit, so that work ends by itself."""


def note(line):
    """Append to the journal."""
    with JOURNAL.open("a") as journal:
        journal.write(f"{line}\n")


def note_begin(hold):
    """A multi-lock has several znodes, which are released together."""
    guard = hold.guards()[0] if RECIPE == "multi_lock" else hold.guard()
    note(f"begin {os.getpid()} {guard.path}")


def blocking_work(hold):
    """Work in steps, and check the hold between them."""
    note_begin(hold)
    while hold.is_held and not is_finished.wait(0.05):
        pass
    last_step()


def last_step():
    """Go on until the test deletes the journal."""
    note("stopping")
    wait_until(lambda: not JOURNAL.exists(), within_s=HANG_AFTER_S)
    if not is_database_closed.is_set():
        os.write(1, b"saved\n")


@contextlib.contextmanager
def database(is_used=True):
    """A resource that the last step needs."""
    try:
        yield
    finally:
        if is_used:
            is_database_closed.set()


def process_work():
    """Another process cannot see the hold, so it is always in its last step."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    last_step()


# --- asyncio --------------------------------------------------------------------------------------


async def work(hold):
    """Run the work in the chosen way."""
    if WAY == "to_thread":
        await asyncio.to_thread(blocking_work, hold)
    elif WAY == "executor":
        await asyncio.get_running_loop().run_in_executor(ThreadPoolExecutor(), blocking_work, hold)
    elif WAY == "wrap_future":
        await asyncio.wrap_future(ThreadPoolExecutor().submit(blocking_work, hold))
    elif WAY == "anyio":
        import anyio.to_thread

        await anyio.to_thread.run_sync(blocking_work, hold)
    else:
        note_begin(hold)
        try:
            await asyncio.Event().wait()
        finally:
            note("stopping")
            await until(lambda: not JOURNAL.exists())


async def use_recipe(client):
    """Run the work under a hold of the chosen recipe."""
    if RECIPE == "election":
        return await aio.LeaderElection(client, PATH, "old").run_forever(work)
    if RECIPE == "scheduler":
        return await aio.Scheduler(client, PATH, every_s=1, drain_s=0.1).run_forever(work)
    if RECIPE == "partitioner":
        with contextlib.suppress(errors.ConnectionLostError):  # It ends with its client.
            await aio.Partitioner(client, PATH, ["p"], "old").run(work)
        return None
    if RECIPE == "job":
        block = await aio.WorkQueue(client, PATH).get()
    elif RECIPE == "acquire":
        block = await aio.Lock(client, PATH).acquire(timeout_s=60)
    else:
        block = {
            "lock": aio.Lock(client, PATH),
            "semaphore": aio.Semaphore(client, PATH, 1),
            "read_lock": aio.ReadWriteLock(client, PATH).read,
            "multi_lock": aio.MultiLock(client, [f"{PATH}/a", f"{PATH}/b"]),
            "double_barrier": aio.DoubleBarrier(client, PATH, 1),
        }[RECIPE]
    with contextlib.suppress(*STOPPED):
        async with block as hold:
            return await work(hold)


async def wait_input_closed():
    """Use a thread only on Windows, whose event loop cannot watch the pipe."""
    is_closed, loop = asyncio.Event(), asyncio.get_running_loop()

    def read():
        os.read(INPUT, 1)
        loop.call_soon_threadsafe(is_closed.set)

    if sys.platform == "win32":
        threading.Thread(target=read, daemon=True).start()
        await is_closed.wait()
    else:
        loop.add_reader(INPUT, is_closed.set)
        await is_closed.wait()
        loop.remove_reader(INPUT)


async def main():
    """SIGTERM interrupts the recipe's own task. At the other endings, it runs in the background."""
    if WAY == "anyio":  # Its worker thread is older than the hold.
        import anyio.to_thread

        await anyio.to_thread.run_sync(int)
    if ENDING == "close":
        client = await aio.connect(HOSTS, **OPTIONS).start()
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(client.close)
            await use_recipe(client)
    async with aio.connect(HOSTS, **OPTIONS) as client:
        if ENDING in ("sigterm", "handover", "plain-sigint"):
            with database(RECIPE in WITH_FUNCTION):
                await use_recipe(client)
        task = asyncio.create_task(use_recipe(client))
        await wait_input_closed()
        if ENDING == "cancel":
            task.cancel()
            with database(RECIPE in WITH_FUNCTION):
                await asyncio.wait([task])


# --- blocking -------------------------------------------------------------------------------------


def blocking_recipe(client, work):
    """Return the functions that run ``work`` under the chosen recipe, and that cancel it."""
    if RECIPE == "election":
        election = client.election(PATH, "old")
        return lambda: election.run_forever(work), election.cancel
    if RECIPE == "partitioner":
        partitioner = client.partitioner(PATH, ["p"], "old")
        return lambda: partitioner.run(work), partitioner.stop
    if RECIPE == "scheduler":
        scheduler = client.scheduler(PATH, every_s=1, drain_s=0.1)
        return lambda: scheduler.run_forever(work), scheduler.cancel
    make = {
        "job": lambda: client.work_queue(PATH).get(),
        "acquire": lambda: client.lock(PATH).acquire(timeout_s=60),
        "lock": lambda: client.lock(PATH),
        "semaphore": lambda: client.semaphore(PATH, 1),
        "read_lock": lambda: client.read_write_lock(PATH).read,
        "multi_lock": lambda: client.multi_lock([f"{PATH}/a", f"{PATH}/b"]),
        "double_barrier": lambda: client.double_barrier(PATH, 1),
    }[RECIPE]

    def run():
        with contextlib.suppress(*STOPPED), make() as hold:
            work(hold)

    return run, is_finished.set


def wait_elsewhere(hold):
    """The main thread has the hold, and a signal interrupts its wait."""
    if WAY == "submit":
        # If a signal interrupts submit while it starts a worker, Python itself never exits.
        is_submitted = threading.Event()
        future = POOL.submit(lambda: is_submitted.wait() and blocking_work(hold))
        is_submitted.set()
        future.result()
    elif WAY == "process":
        note_begin(hold)
        concurrent.futures.ProcessPoolExecutor(1).submit(process_work).result()
    else:
        (thread := threading.Thread(target=blocking_work, args=[hold])).start()
        thread.join()


def serve(client):
    """Start the work on another thread, and wait for the ending."""
    if WAY in ("submit", "process", "join"):
        with database(RECIPE in WITH_FUNCTION):
            blocking_recipe(client, wait_elsewhere)[0]()
    run, cancel = blocking_recipe(client, blocking_work)
    if WAY == "pool":
        ThreadPoolExecutor().submit(run)
    else:
        threading.Thread(target=run, daemon=WAY != "thread").start()
    os.read(INPUT, 1)
    if ENDING == "cancel" or (ENDING == "exit" and WAY == "pool"):
        cancel()


@sync.per_process
def own_client():
    """The client of a forked worker."""
    with database(), sync.connect(HOSTS, **OPTIONS) as client:
        yield client


def blocking_main():
    """Close the client by a block, by ``per_process``, or not at all."""
    aio.exit_on_sigterm()
    if WAY == "thread":
        with database(), sync.connect(HOSTS, **OPTIONS) as client:
            serve(client)
    else:
        serve(own_client() if WAY == "fork" else sync.connect(HOSTS, **OPTIONS).start())


if __name__ != "__main__":  # A process pool that does not fork imports this file.
    pass
elif ENDING.startswith("plain-"):
    asyncio.run(main())
elif WAY in ("task", "to_thread", "executor", "wrap_future", "anyio"):
    with database():
        aio.run(main())
elif WAY == "fork":
    multiprocessing.get_context("fork").Process(target=blocking_main).start()
else:
    blocking_main()
