"""A candidate that reports its progress on standard output: shutdown.py HOSTS PATH STYLE"""

from __future__ import annotations

import asyncio
import atexit
import multiprocessing
import os
import re
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue

from tests.support.polling import wait_until

late_handlers = []
atexit.register(lambda: [handler() for handler in late_handlers])  # It runs after the client's.

import coord_client  # noqa: E402
from coord_client import LeaderElection, errors, sync  # noqa: E402

HOSTS, PATH, STYLE = sys.argv[1:]
OPTIONS = {"session_timeout_s": 40, "request_timeout_s": 600}
if STYLE in ("stubborn", "until-main-ends"):  # Their work ignores its hold for this long.
    OPTIONS["stop_timeout_s"] = 5
assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job inherits SIG_IGN.


def say(word):
    """Tell the test."""
    os.write(1, f"{word}\n".encode())


reports = SimpleQueue()


def wait_for_signal():
    """Keep the main thread idle, and pass on the reports that make the test send its signal.

    ``Event.wait``, which ``Thread.start`` uses too, is not safe against a signal that arrives just
    as it begins. Python can then sleep without running the handler, or raise RuntimeError.
    """
    while True:
        with suppress(Empty):
            say(reports.get(timeout=0.5))


async def lead_async(leadership):
    """Lead until cancelled."""
    # Once the loop is idle: exit_on_sigterm could interrupt the creation of a task, which warns.
    asyncio.get_running_loop().call_later(0.1, say, "leading")
    await leadership.wait_lost()


async def main():
    """The README's election."""
    async with coord_client.connect(HOSTS, **OPTIONS) as client:
        await LeaderElection(client, PATH, "old").run_forever(lead_async)


def wait_until_main_sleeps():
    """Wait until the main thread has ended, and sleeps in its wait for the other threads.

    Python does not run the handler of a signal that arrives just as that wait begins.
    """
    threading.main_thread().join()
    status = Path(f"/proc/self/task/{os.getpid()}/status")
    seen = []

    def is_asleep():
        """Compare two polls, because a wait for the interpreter lock also shows as sleep."""
        text = status.read_bytes()
        seen.append(re.findall(rb"(?m)^(?:State|voluntary_ctxt_switches):\s+(\w+)", text))
        return seen[-1][0] == b"S" and seen[-2:-1] == seen[-1:]

    if status.exists():
        wait_until(is_asleep)


def lead(leadership):
    """Lead until interrupted or closed."""
    if STYLE.startswith("thread-after-main"):
        wait_until_main_sleeps()
    report = reports.put if STYLE in ("thread", "pool-block", "passed-on") else say
    report("leading")
    leadership.wait_lost()


def blocking():
    """The same election with the blocking client."""
    with sync.connect(HOSTS, **OPTIONS) as client:
        client.election(PATH, "old").run_forever(lead)


def on_thread():
    """No block closes this client, and Python waits for the thread."""
    election = sync.connect(HOSTS, **OPTIONS).start().election(PATH, "old")
    threading.Thread(target=election.run_forever, args=[lead]).start()


def in_pool_block():
    """The pool's block waits for a leader and a standby before the client's block can end."""
    with sync.connect(HOSTS, **OPTIONS) as client, ThreadPoolExecutor() as pool:
        for name in ("old", "standby"):
            pool.submit(client.election(PATH, name).run_forever, lead)
        wait_for_signal()


def next_in_line(is_nested):
    """The first thread's release grants the lock to the second, after the signal."""

    def work(number):
        outer = client.lock(f"{PATH}-{number}") if is_nested else nullcontext()
        with outer, client.lock(PATH) as hold:
            hold.wait_lost()

    with sync.connect(HOSTS, **OPTIONS) as client, ThreadPoolExecutor() as pool:
        futures = [pool.submit(work, number) for number in range(2)]
        while len(client.lock(PATH).contenders()) < 2:
            pass
        threading.Timer(0.2, say, ["leading"]).start()
        futures[0].result()


def failing_job():
    """The shutdown makes a job fail, as a signal to all processes of a service does."""

    def work():
        with client.lock(f"{PATH}-probe") as probe, queue.get():
            threading.Timer(0.2, say, ["leading"]).start()
            probe.wait_lost()
            raise ChildProcessError

    with ThreadPoolExecutor() as pool, sync.connect(HOSTS, **OPTIONS) as client:
        queue = client.work_queue(PATH, max_attempts=1)
        queue.put(b"")
        pool.submit(work).exception()


async def failing_task(number):
    """A job fails just before the signal, which does not cancel the job's task."""

    async def work():
        async with await queue.get():
            asyncio.get_running_loop().call_soon(signal.raise_signal, number)
            raise ChildProcessError

    async with coord_client.connect(HOSTS, **OPTIONS) as client:
        queue = coord_client.WorkQueue(client, PATH, max_attempts=1)
        await queue.put(b"")
        working = asyncio.gather(work(), return_exceptions=True)
        try:
            await asyncio.Event().wait()
        finally:
            await working


def passed_on():
    """The main thread acquires a lock for a thread that enters no block."""
    client = sync.connect(HOSTS, **OPTIONS).start()

    def work(hold):
        lead(hold)
        threading.main_thread().join()
        client.transaction().add(hold.guard()).commit()

    threading.Thread(target=work, args=[client.election(PATH, "old").campaign()]).start()
    wait_for_signal()


def last_step(client, hold):
    """Lead until told to stop, and then make a write that fails if the hold has been released."""
    threading.Timer(0.2, say, ["leading"]).start()  # By then the main thread is waiting.
    hold.wait_lost()
    os.read(0, 1)  # The test ends the step.
    client.transaction().add(hold.guard()).commit()
    say("finished")


def joined(is_passed_on):
    """The signal interrupts ``join``, after which Python may take the thread for ended."""
    with sync.connect(HOSTS, **OPTIONS) as client:
        election, work = client.election(PATH, "old"), partial(last_step, client)
        if is_passed_on:
            thread = threading.Thread(target=work, args=[election.campaign()])
        else:
            thread = threading.Thread(target=election.run_forever, args=[work])
        thread.start()
        thread.join()


def in_pool(is_inner):
    """The main thread leads, and waits for a pool that may end inside the leadership."""
    pool = ThreadPoolExecutor()
    with (
        sync.connect(HOSTS, **OPTIONS) as client,
        client.election(PATH, "old") as hold,
        pool if is_inner else nullcontext(),
    ):
        pool.submit(last_step, client, hold).result()


def watching():
    """The main thread never releases its hold, and two other threads wait for the cluster."""
    client = sync.connect(HOSTS, **OPTIONS).start()
    election = client.election(PATH, "old")
    hold = election.campaign()

    def watch():
        with suppress(errors.ConnectionLostError), client.watch("/quiet") as stream:
            reports.put("leading")
            stream.next()
        client.transaction().add(hold.guard()).commit()
        say("finished")

    def stand_by():
        with suppress(errors.ConnectionLostError):
            election.campaign()

    threading.Thread(target=stand_by).start()
    while len(election.contenders()) < 2:
        pass
    threading.Thread(target=watch).start()
    wait_for_signal()


def until_main_ends():
    """The work ignores its hold, and ends with the main thread."""
    client = sync.connect(HOSTS, **OPTIONS).start()

    def work():
        with client.lock(PATH) as hold:
            reports.put("leading")
            threading.main_thread().join()
            with suppress(errors.MisuseError):
                client.transaction().add(hold.guard()).commit()
            say("kept" if client.read(lambda inner: inner.hold_remaining_s) else "released")

    threading.Thread(target=work).start()
    wait_for_signal()


def stubborn_daemon():
    """The work ignores the request to stop."""
    election = sync.connect(HOSTS, **OPTIONS).start().election(PATH, "old")
    work = lambda _: (reports.put("leading"), threading.Event().wait())  # noqa: E731
    threading.Thread(target=election.run_forever, args=[work], name="report", daemon=True).start()
    wait_for_signal()


@sync.per_process
def own_client():
    """The client of this process."""
    with sync.connect(HOSTS, **OPTIONS) as client:
        yield client


def reopening():
    """An exit handler and a daemon thread ask for a client after it has been closed."""
    is_closed = threading.Event()

    def attempt(open_client):
        try:
            open_client()
        except errors.MisuseError:
            say("refused")

    start = lambda: is_closed.wait() and attempt(sync.connect(HOSTS).start)  # noqa: E731
    thread = threading.Thread(target=start, daemon=True)
    thread.start()
    late_handlers.extend([is_closed.set, thread.join, lambda: attempt(own_client)])
    own_client()


def draining():
    """After the signal, a thread finishes its items, each with a client of its own."""

    def drain():
        for _ in range(2):
            sync.connect(HOSTS, **OPTIONS).start().close()
        say("finished")

    try:
        say("leading")
        wait_for_signal()
    finally:
        with ThreadPoolExecutor() as pool:
            pool.submit(drain).result()


def stuck():
    """A cleanup that survives a duplicate of the signal, and never ends."""
    try:
        signal.raise_signal(signal.SIGTERM)
    finally:
        signal.raise_signal(signal.SIGTERM)
        say("stuck")
        wait_for_signal()


def terminate_a_child():
    """The child dies of the signal, and its parent carries on."""
    context = multiprocessing.get_context("fork")
    started = context.Event()
    child = context.Process(target=lambda: (started.set(), signal.pause()))
    child.start()
    started.wait()
    child.terminate()
    child.join()
    say(child.exitcode)


async def call(function):
    """Block the event loop."""
    function()


if STYLE == "run":
    coord_client.run(main())
elif STYLE == "run-service":
    coord_client.run(main(), sigterm_status=0)
elif STYLE.startswith("run-failing-"):
    coord_client.run(failing_task(signal.Signals[STYLE.removeprefix("run-failing-")]))
elif STYLE == "run-stuck":
    coord_client.run(call(stuck))
elif STYLE == "run-fork":
    coord_client.run(call(terminate_a_child))
else:
    if STYLE.endswith("-service"):
        coord_client.exit_on_sigterm(status=0)
    else:
        coord_client.exit_on_sigterm()
    {
        "blocking": blocking,
        "blocking-stuck": stuck,
        "blocking-fork": terminate_a_child,
        "asyncio.run": lambda: asyncio.run(main()),
        "thread": lambda: (on_thread(), wait_for_signal()),
        "thread-after-main": on_thread,
        "pool-block": in_pool_block,
        "next-in-line": lambda: next_in_line(False),
        "nested-in-line": lambda: next_in_line(True),
        "failing": failing_job,
        "passed-on": passed_on,
        "joined": lambda: joined(False),
        "joined-passed-on": lambda: joined(True),
        "draining": draining,
        "watching": watching,
        "pool": lambda: in_pool(False),
        "inner-pool": lambda: in_pool(True),
        "until-main-ends": until_main_ends,
        "stubborn": stubborn_daemon,
        "reopening": reopening,
    }[STYLE.removesuffix("-service")]()
