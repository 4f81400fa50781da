"""Programs that a hold must not hang: stopping.py HOSTS PATH NAME

Each takes the lock at PATH and prints "ready" from work that only the program's later code, or an
error of the client, can end. Those with "sigterm" in their name then get that signal. Standard
input is closed once another client has the lock. They use only the interface of release 0.4.0.
"""

from __future__ import annotations

import sys

if sys.argv[-1].endswith("greenlets"):
    from gevent import monkey

    monkey.patch_all()

import asyncio
import contextlib
import inspect
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import coord_client as aio
from coord_client import errors, sync

HOSTS, PATH, NAME = sys.argv[1:]
OPTIONS = {"session_timeout_s": 60, "request_timeout_s": 60}
if "stop_timeout_s" in inspect.signature(aio.connect).parameters:
    OPTIONS["stop_timeout_s"] = 0.3
signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job inherits SIG_IGN.
stop, began, pool = threading.Event(), threading.Event(), ThreadPoolExecutor()
local = threading.local()


def ready():
    """Tell the test, once the main thread has had time to begin its wait."""
    began.set()
    stop.wait(0.1)
    os.write(1, b"ready\n")


def hang():
    """Ignore the hold."""
    ready()
    stop.wait()


def stop_after_successor():
    """The process lives on, so the lock must pass on although the work is still running."""
    os.read(0, 1)
    stop.set()


@contextlib.contextmanager
def stopping():
    """Stop the work after the block."""
    try:
        yield
    finally:
        stop.set()


# --- asyncio --------------------------------------------------------------------------------------


async def hang_under_lock(client, executor=None):
    """Wait for the work in the lock's block."""
    async with aio.Lock(client, PATH):
        await asyncio.get_running_loop().run_in_executor(executor, hang)


async def hang_with_client(executor=None):
    """The same, with a client of its own."""
    async with aio.connect(HOSTS, **OPTIONS) as client:
        await hang_under_lock(client, executor)


async def time_out(work):
    """Time out once the work has begun."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            waiting = pool.submit(began.wait)
            asyncio.wrap_future(waiting).add_done_callback(lambda _: limit.reschedule(0))
            await work


async def timeout_around_lock():
    """The client stays open."""
    async with aio.connect(HOSTS, **OPTIONS) as client:
        await time_out(hang_under_lock(client))
        await asyncio.to_thread(stop_after_successor)


async def timeout_around_client():
    """The client's block ends too."""
    await time_out(hang_with_client())
    await asyncio.to_thread(stop_after_successor)


async def cancelled_with_client():
    """As at a shutdown, but the event loop goes on."""
    task = asyncio.create_task(hang_with_client())
    await asyncio.to_thread(began.wait)
    task.cancel()
    await asyncio.to_thread(stop_after_successor)


async def anyio_scope():
    """A cancel scope cancels every await anew."""
    import anyio

    with anyio.CancelScope() as scope:
        asyncio.wrap_future(pool.submit(began.wait)).add_done_callback(lambda _: scope.cancel())
        await hang_with_client()
    await asyncio.to_thread(stop_after_successor)


async def failing_leader():
    """The leader survives a timeout, and later fails for another reason."""

    async def lead(_):
        if not began.is_set():
            await time_out(asyncio.to_thread(hang))
        raise ConnectionError

    async with aio.connect(HOSTS, **OPTIONS) as client:
        task = asyncio.create_task(aio.LeaderElection(client, PATH, "old").run_forever(lead))
        await asyncio.to_thread(stop_after_successor)
        task.cancel()
        await asyncio.wait([task])


def timeout_before_exit():
    """The event loop ends, and the process does not."""
    aio.run(time_out(hang_with_client(pool)))
    stop_after_successor()


def client_in_generator():
    """The end of the event loop closes the generator, and so ends the client's block."""

    async def clients():
        async with aio.connect(HOSTS, **OPTIONS) as client:
            yield client

    async def main():
        await time_out(hang_under_lock(await anext(generator), pool))

    generator = clients()
    asyncio.run(main())
    stop_after_successor()


async def sigterm_stop_after_client():
    """A ``finally`` outside the client's block stops the thread."""
    with stopping():
        await hang_with_client()


def sigterm_stop_after_run():
    """A ``finally`` outside the event loop stops the thread."""
    with stopping():
        aio.run(hang_with_client(pool))


async def sigterm_lock_again():
    """The cleanup needs the lock that stays for the thread, which it stops only afterwards."""
    with stopping(), contextlib.suppress(errors.ConnectionLostError):
        async with aio.connect(HOSTS, **OPTIONS) as client:
            try:
                await hang_under_lock(client)
            finally:
                await aio.Lock(client, PATH).acquire()


async def sigterm_unrelated_call():
    """A call that is older than the block does not keep its lock."""
    waiting = asyncio.get_running_loop().run_in_executor(None, stop_after_successor)
    try:
        async with aio.connect(HOSTS, **OPTIONS) as client, aio.Lock(client, PATH):
            ready()
            await asyncio.Event().wait()
    finally:
        await waiting


async def sigterm_leader_beside_newer_calls():
    """Another task's calls do not keep the leadership, in the default executor or in a pool."""
    loop, is_leading = asyncio.get_running_loop(), asyncio.Event()

    async def lead(_):
        is_leading.set()
        await asyncio.Event().wait()

    async with aio.connect(HOSTS, **OPTIONS) as client, asyncio.TaskGroup() as tasks:
        tasks.create_task(aio.LeaderElection(client, PATH, "old").run_forever(lead))
        await is_leading.wait()
        await asyncio.gather(
            asyncio.to_thread(stop_after_successor), loop.run_in_executor(pool, hang)
        )


async def sigterm_thread_uses_loop():
    """The thread writes through the event loop until it gets an error."""
    loop = asyncio.get_running_loop()

    def write():
        ready()
        while True:
            asyncio.run_coroutine_threadsafe(client.put(f"{PATH}-data", b""), loop).result()

    try:
        async with aio.connect(HOSTS, **OPTIONS) as client, aio.Lock(client, PATH):
            writing = loop.run_in_executor(None, write)
            await asyncio.shield(writing)
    finally:
        await asyncio.gather(writing, return_exceptions=True)


# --- blocking -------------------------------------------------------------------------------------


def write_for_ever(client):
    """Retry through outages, as a careful program does."""
    with contextlib.suppress(errors.MisuseError):
        while not stop.wait(0.01):
            with contextlib.suppress(errors.ConnectionLostError, errors.OperationTimeoutError):
                client.put(f"{PATH}-data", b"")


def watch_for_ever(client):
    """The same with a watch."""
    with contextlib.suppress(errors.MisuseError), client.watch(f"{PATH}-data") as stream:
        while not stop.wait(0.01):
            with contextlib.suppress(errors.ConnectionLostError):
                stream.next()


def poll_state(client):
    """Send no request."""
    while client.state is not sync.ConnectionState.CLOSED:
        stop.wait(0.01)


def start_under_lock(client, work):
    """Run ``work`` on a thread, in the lock's block."""

    def run():
        with client.lock(PATH):
            ready()
            work(client)

    (thread := threading.Thread(target=run)).start()
    began.wait()
    return thread


def after_block(work):
    """The client's block ends, and the program waits for the thread."""
    with sync.connect(HOSTS, **OPTIONS) as client:
        thread = start_under_lock(client, work)
    thread.join()


def writer_after_block():
    """See ``after_block``."""
    after_block(write_for_ever)


def watcher_after_block():
    """See ``after_block``."""
    after_block(watch_for_ever)


def poller_after_block():
    """See ``after_block``."""
    after_block(poll_state)


def sigterm_writer():
    """Nothing closes the client."""
    start_under_lock(sync.connect(HOSTS, **OPTIONS).start(), write_for_ever)
    stop.wait()


def sigterm_writer_without_block():
    """The main thread has the hold."""
    client = sync.connect(HOSTS, **OPTIONS).start()
    client.lock(PATH).acquire()
    threading.Thread(target=write_for_ever, args=[client]).start()
    hang()


def sigterm_writer_in_pool():
    """The lock's block is waiting for the writer."""
    with sync.connect(HOSTS, **OPTIONS) as client, client.lock(PATH):
        pool.submit(lambda: (ready(), write_for_ever(client))).result()


def interrupt_wait(submit):
    """Interrupt a wait for a pool, with no limit on how long the client may wait in turn."""
    options = OPTIONS | {it: float("inf") for it in OPTIONS if it == "stop_timeout_s"}
    with stopping(), sync.connect(HOSTS, **options) as client, client.lock(PATH):
        submit().result()


def sigterm_wait_beside_another_pool():
    """The client's block does not wait for calls that may be unrelated."""
    interrupt_wait(lambda: ThreadPoolExecutor().submit(stop.wait) and pool.submit(hang))


def sigterm_wait_for_a_backlog():
    """Nor does it wait for queued calls, which the program may cancel afterwards."""
    single = ThreadPoolExecutor(1)
    interrupt_wait(lambda: single.submit(hang) and single.submit(int))


def sigterm_thread_ends_without_release():
    """The exit waits for it and closes the session, even while its local data is being freed."""
    client = sync.connect(HOSTS, **OPTIONS).start()

    class Connection:
        def __del__(self):
            stop.wait(0.3)

    def work():
        local.connection = Connection()
        client.lock(PATH).acquire().__enter__()
        ready()
        poll_state(client)
        stop.wait(0.3)

    threading.Thread(target=work).start()
    stop.wait()


def sigterm_stop_in_teardown():
    """The code after the ``yield`` stops the thread, and uses the client."""

    @sync.per_process
    def own_client():
        with sync.connect(HOSTS, **OPTIONS) as client, stopping():
            yield client
            client.put(f"{PATH}-data", b"")

    start_under_lock(own_client(), lambda _: stop.wait())
    stop.wait()


def sigterm_thread_in_line():
    """The pool's block waits for a call, which waits for the lock that stays for busy pools."""
    with sync.connect(HOSTS, **OPTIONS) as client, pool, client.lock(PATH):
        pool.submit(client.lock(PATH).acquire)
        hang()


def sigterm_unrelated_thread():
    """A thread that is older than the block does not keep its lock."""
    threading.Thread(target=stop_after_successor).start()
    pool.submit(int).result()
    with sync.connect(HOSTS, **OPTIONS) as client, client.lock(PATH):
        hang()


def caught_ctrl_c():
    """The program carries on, beside a pool that is always busy."""
    pool.submit(stop_after_successor)
    with sync.connect(HOSTS, **OPTIONS) as client:
        with contextlib.suppress(KeyboardInterrupt), client.lock(PATH):
            ready()
            raise KeyboardInterrupt
        with client.lock(PATH):
            pass
        stop.wait()


def carry_on(inside=lambda: None, error=KeyboardInterrupt):
    """Catch an interruption of the lock's block, and never ask for the lock again."""
    with sync.connect(HOSTS, **OPTIONS) as client:
        with contextlib.suppress(error), client.lock(PATH):
            inside()
            ready()
            raise error
        stop_after_successor()


def caught_beside_older_call():
    """A library calls ``sys.exit``, while a consumer runs in a pool for the life of the program."""
    pool.submit(stop.wait)
    carry_on(error=SystemExit)


def caught_beside_stream_of_calls():
    """The pool is never idle as a whole."""

    def feed():
        while not stop.wait(0.05):
            pool.submit(stop.wait, 0.12)

    threading.Thread(target=feed).start()
    carry_on()


def caught_beside_new_thread():
    """A library starts its thread at its first use."""
    carry_on(threading.Thread(target=stop.wait).start)


def caught_in_task():
    """An unrelated call is running."""

    async def main():
        waiting = asyncio.get_running_loop().run_in_executor(None, stop_after_successor)
        async with aio.connect(HOSTS, **OPTIONS) as client:
            with contextlib.suppress(SystemExit):
                async with aio.Lock(client, PATH):
                    ready()
                    sys.exit(2)
            await waiting

    asyncio.run(main())


def caught_beside_idle_greenlets():
    """Under gevent, an idle worker looked busy."""
    carry_on(lambda: pool.submit(int).result())


program = globals()[NAME]
if inspect.iscoroutinefunction(program):
    aio.run(program())
else:
    aio.exit_on_sigterm()
    program()
