"""Uses the blocking client under monkey patching: greenlets.py HOSTS gevent|eventlet early|late"""

from __future__ import annotations

import importlib
import sys
from pathlib import Path

HOSTS, LIBRARY, PATCHED = sys.argv[1:]
if PATCHED == "late":
    importlib.import_module("coord_client.sync")
green = importlib.import_module(LIBRARY)
if LIBRARY == "gevent":
    importlib.import_module("gevent.monkey").patch_all()
else:
    green.monkey_patch()

import asyncio  # noqa: E402
import gc  # noqa: E402
import logging  # noqa: E402
import queue  # noqa: E402
import signal  # noqa: E402
import threading  # noqa: E402
import time  # noqa: E402

from coord_client import errors, sync  # noqa: E402

ROOT = f"/{LIBRARY}-{PATCHED}"
MAIN = threading.get_native_id()


def check_synchronous():
    """Django makes this check before each query."""
    assert threading.get_native_id() == MAIN
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return True
    raise AssertionError("the application sees the client's event loop")


def calls_yield(one, two):
    """Greenlets take turns with a lock, through two clients."""
    inside = []

    def work(client):
        with client.lock(f"{ROOT}/lock"):
            inside.append(client)
            client.update(f"{ROOT}/n", lambda old: check_synchronous() and old + b".", default=b"")
            assert inside.pop() is client
            assert not inside

    for each in [green.spawn(work, client) for client in (one, two) * 5]:
        each.get() if LIBRARY == "gevent" else each.wait()
    assert one.get(f"{ROOT}/n").data == b"." * 10


def waits_can_be_interrupted(one, two):
    """By the library's own timeout, and by a signal handler, which runs in the hub."""
    lock = two.lock(f"{ROOT}/lock")
    with one.lock(f"{ROOT}/lock"):
        with green.Timeout(0.05, False):
            lock.acquire()
            raise AssertionError("two holders")
        if sys.platform == "win32":  # It has no timer signal.
            return
        signal.signal(signal.SIGALRM, lambda *_: two.session_id and lock.cancel())
        signal.setitimer(signal.ITIMER_REAL, 0.05, 0.05)
        try:
            lock.acquire()
        except errors.OperationCancelledError:
            signal.setitimer(signal.ITIMER_REAL, 0)
    lock.acquire().release()


def application_code_runs_in_greenlets(client):
    """Callbacks, log handlers and partition workers can use the library's queues."""
    heard = queue.Queue()
    handler = logging.Handler()
    handler.emit = lambda record: heard.put(check_synchronous() and record.levelname)
    logging.getLogger("coord_client").addHandler(handler)
    with client.live_config(
        f"{ROOT}/config",
        default=0,
        file="config.json",
        convert=lambda value: check_synchronous() and client.sync() and value,
    ) as config:
        config.on_change(lambda value: heard.put(check_synchronous() and client.sync() and value))
        client.put(f"{ROOT}/config", b"1")
        assert heard.get(timeout=60) == 1
        client.put(f"{ROOT}/config", b"{")
        assert heard.get(timeout=60) == "WARNING"
    assert Path("config.json").read_bytes() == b"1"
    partitioner = client.partitioner(f"{ROOT}/partitions", ["a"], "me")
    partitioner.run(lambda _: check_synchronous() and partitioner.stop())


def callbacks_can_wait_and_close():
    """A waiting callback holds up neither other greenlets nor, later, its own close."""
    gate, seen = threading.Event(), []
    client = sync.connect(HOSTS).start()
    client.on_state(seen.append)
    with client.node_cache(f"{ROOT}/stop") as cache:
        cache.on_change(lambda _: gate.wait() and client.close())
        client.put(f"{ROOT}/stop", b"")
        try:
            cache.wait_for(timeout_s=0.2)
        except errors.OperationTimeoutError:
            gate.set()
        assert gate.is_set()
        while not seen:
            green.sleep(0.01)
    assert seen == [sync.ConnectionState.CLOSED]


def heartbeats_continue(client):
    """This greenlet does not yield until a heartbeat has been acknowledged."""
    inner = client.read(lambda inner: inner)
    before, deadline = inner.hold_until_ms, time.monotonic() + 60
    while inner.hold_until_ms <= before:
        assert time.monotonic() < deadline


def work_ends_before_its_hold():
    """The end of the client's block must not release the lock of a working greenlet."""
    began, written = threading.Event(), []

    def work():
        with client.lock(f"{ROOT}/last-step") as hold:
            began.set()
            hold.wait_lost()
            green.sleep(0.1)
            written.append(client.transaction().add(hold.guard()).commit())

    with sync.connect(HOSTS) as client:
        green.spawn(work)
        began.wait()
    assert written


def clients_leave_no_descriptors():
    """Each has a thread with a hub."""
    counts = []
    for _ in range(4):
        with sync.connect(HOSTS) as client:
            client.sync()
        green.sleep(0.01)
        gc.collect()
        counts.append(len(list(Path("/dev/fd").iterdir())))
    assert counts[-1] <= counts[0] + 2, counts


first, second = sync.connect(HOSTS).start(), sync.connect(HOSTS).start()
assert check_synchronous()
assert asyncio.run(asyncio.sleep(0, True))
calls_yield(first, second)
waits_can_be_interrupted(first, second)
application_code_runs_in_greenlets(first)
callbacks_can_wait_and_close()
with sync.connect(HOSTS, session_timeout_s=2) as brief:
    heartbeats_continue(brief)
work_ends_before_its_hold()
if sys.platform != "win32":  # It has no /dev/fd.
    clients_leave_no_descriptors()
sys.stdout.write("done\n")
