"""Each obvious mistake with a recipe works, or gives an error or a warning with advice."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord_client import (
    Client,
    DoubleBarrier,
    Group,
    LeaderElection,
    Lock,
    MultiLock,
    Partitioner,
    ReadWriteLock,
    Scheduler,
    Semaphore,
    WorkQueue,
)
from coord_client._blocking import locks as sync_locks
from coord_client._blocking import recipes as sync_recipes
from coord_client._blocking import work as sync_work
from coord_client.errors import BadArgumentsError, MisuseError, OperationTimeoutError
from coord_client.sync import SyncClient
from tests.support.client.helpers import WRONG_WITH, client_of
from tests.support.client.virtual import fast_in_virtual_time

SELF_WAIT = "already holds; locks are not reentrant"
STILL_RUNNING = "is still running .* after it was told to stop"


@pytest.fixture
def blocking(cluster, request):
    """A blocking client."""
    cluster.set_wall_clock(time.time)
    options = getattr(request, "param", {})
    with SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial, **options)) as client:
        yield client


@contextlib.contextmanager
def on_log(pattern, action):
    """Call ``action`` when a matching message is logged. One must be."""
    seen = []

    class Handler(logging.Handler):
        def emit(self, record):
            if re.search(pattern, record.getMessage()):
                seen.append(record)
                action()

    log, handler = logging.getLogger("coord_client"), Handler()
    log.addHandler(handler)
    try:
        yield
    finally:
        log.removeHandler(handler)
    assert seen


# --- the wrong function ---------------------------------------------------------------------------


async def _coroutine(hold):
    await hold.wait_lost()


def _generator(_):
    yield


async def _async_generator(_):
    yield


async def _cancelled_inside(_):
    task = asyncio.create_task(asyncio.sleep(1))
    task.cancel()
    await task


ASYNC_RUNNERS = {
    "run": lambda client: LeaderElection(client, "/r", "me").run,
    "run_forever": lambda client: LeaderElection(client, "/r", "me").run_forever,
    "partitioner": lambda client: Partitioner(client, "/r", ["p"], "me").run,
    "scheduler": lambda client: Scheduler(client, "/r", every_s=1).run_forever,
}
BLOCKING_RUNNERS = ("run", "run_forever", "partitioner", "scheduler")


def blocking_runner(client, name):
    """A method that runs work, and the function that stops it."""
    if name == "scheduler":
        scheduler = client.scheduler("/r", every_s=1)
        return scheduler.run_forever, scheduler.cancel
    if name == "partitioner":
        partitioner = client.partitioner("/r", ["p"], "me")
        return partitioner.run, partitioner.stop
    election = client.election("/r", "me")
    return getattr(election, name), election.cancel


async def complaints(work, caplog):
    """Await ``work`` for up to a minute, and return the text of its error and of the log."""
    try:
        await asyncio.wait_for(work, 60)
    except (MisuseError, TimeoutError) as error:
        return f"{error}\n{caplog.text}"
    return caplog.text


@pytest.mark.slow
@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("runner", ASYNC_RUNNERS)
@pytest.mark.parametrize(
    ("work", "advice"),
    [
        (lambda _: None, "must be an `async def` function"),
        (_generator, "generator"),
        (_async_generator, "generator"),
        (lambda: None, "must take one argument"),
        (lambda _a, _b: None, "must take one argument"),
        ("called", "coroutine"),
    ],
)
@fast_in_virtual_time
async def test_asyncio_recipes_report_an_unusable_work_function(
    cluster, caplog, runner, work, advice
):
    """Otherwise the member would hold the leadership or partition without doing any work."""
    with contextlib.closing(_coroutine(None)) as called:
        async with client_of(cluster) as client:
            running = ASYNC_RUNNERS[runner](client)(called if work == "called" else work)
            assert advice in await complaints(running, caplog)


@pytest.mark.slow
@pytest.mark.parametrize("runner", BLOCKING_RUNNERS)
@pytest.mark.parametrize(
    ("work", "advice"),
    [
        (_coroutine, "cannot be async"),
        (lambda hold: _coroutine(hold), "cannot be async"),  # noqa: PLW0108
        (_generator, "generator"),
        (_async_generator, "generator|async"),
        (lambda _a, _b: None, "must take one argument"),
    ],
)
def test_blocking_recipes_report_an_unusable_work_function(blocking, runner, work, advice):
    """Calling a coroutine or generator function does not run its body, which would look like
    finished work.
    """
    run, stop = blocking_runner(blocking, runner)
    with on_log(advice, stop):
        try:
            run(work)
        except MisuseError as error:
            logging.getLogger("coord_client").error("%s", error)


async def _returns_at_once(_):
    pass


async def _fails_while_stopping(_):
    try:
        await asyncio.sleep(3_600)
    finally:
        raise ZeroDivisionError


@pytest.mark.parametrize(
    ("work", "advice"),
    [
        (_returns_at_once, "keep it running"),
        (_cancelled_inside, "work raised CancelledError"),
        (_fails_while_stopping, "failed while stopping: ZeroDivisionError"),
    ],
)
@fast_in_virtual_time
async def test_run_forever_logs_work_that_returns_or_fails_and_keeps_running(
    cluster, caplog, work, advice
):
    async with client_of(cluster) as client:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(LeaderElection(client, "/r", "me").run_forever(work), 5)
    assert advice in caplog.text


@pytest.mark.slow
@pytest.mark.usefixtures("for_hours")
@pytest.mark.parametrize("runner", ASYNC_RUNNERS)
@pytest.mark.parametrize("reason", ["loss", "shutdown"])
@pytest.mark.usefixtures("wall_clock")
@pytest.mark.parametrize("stop_s", [1, 60])
@fast_in_virtual_time
async def test_warning_is_logged_if_work_ignores_cancellation_for_too_long(
    cluster, caplog, runner, reason, stop_s
):
    """The hold is released once the work has stopped."""
    holds = asyncio.Queue()

    async def work(hold):
        holds.put_nowait(hold)
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(3_600)
        await asyncio.sleep(stop_s)

    async with client_of(cluster) as client:
        running = asyncio.create_task(ASYNC_RUNNERS[runner](client)(work))
        hold = await holds.get()
        if reason == "loss":
            cluster.remove(hold.path)
        else:
            running.cancel()
        await asyncio.sleep(40)
        assert len(re.findall(STILL_RUNNING, caplog.text)) == (stop_s > 30)
        running.cancel()
        await asyncio.wait([running])
        assert running.cancelled()
        assert await client.exists(hold.path) is None


@pytest.mark.slow
@pytest.mark.parametrize("runner", BLOCKING_RUNNERS)
@pytest.mark.parametrize("blocking", [{"stop_timeout_s": 0.01}], indirect=True)
def test_warning_is_logged_if_blocking_work_continues_after_losing_its_hold(
    cluster, blocking, runner
):
    """A thread cannot be cancelled, so the client can only report that it is still running."""
    run, stop = blocking_runner(blocking, runner)
    warned = threading.Event()

    def work(hold):
        blocking.read(lambda _: cluster.remove(hold.path))
        assert warned.wait(30)
        stop()

    with on_log(STILL_RUNNING, warned.set):
        run(work)


@pytest.mark.parametrize("runner", ["run", "run_forever", "with"])
def test_system_exit_releases_the_leadership(blocking, runner):
    """SIGTERM reaches a blocking leader as SystemExit."""
    election = blocking.election("/r", "me")

    def work(_):
        raise SystemExit

    def block(work):
        with election as leadership:
            work(leadership)

    with pytest.raises(SystemExit):
        getattr(election, runner, block)(work)
    assert election.contenders() == []


# --- waiting for oneself --------------------------------------------------------------------------

LOCKS = {
    "lock": lambda client: Lock(client, "/r"),
    "election": lambda client: LeaderElection(client, "/r", "me"),
    "read": lambda client: ReadWriteLock(client, "/r").read,
    "write": lambda client: ReadWriteLock(client, "/r").write,
    "semaphore": lambda client: Semaphore(client, "/r", 1),
    "multi": lambda client: MultiLock(client, ["/a", "/r"]),
}
CONFLICTS = [
    *((name, name) for name in LOCKS if name != "read"),
    ("read", "write"),
    ("write", "read"),
    ("lock", "multi"),
    ("multi", "lock"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("outer", "inner"), CONFLICTS)
@fast_in_virtual_time
async def test_task_that_waits_for_a_lock_it_already_holds_gets_one_warning(
    cluster, caplog, outer, inner
):
    """``acquire_nowait``, a timeout and a release by another task still behave as usual."""
    async with client_of(cluster) as client, LOCKS[outer](client) as hold:
        assert await LOCKS[inner](client).acquire_nowait() is None
        assert not caplog.messages
        with pytest.raises(OperationTimeoutError):
            await LOCKS[inner](client).acquire(timeout_s=5)
        assert SELF_WAIT in caplog.text
        asyncio.get_running_loop().call_later(5, lambda: client.clean_up(hold.release()))
        assert (await LOCKS[inner](client).acquire()).is_held
    assert len(caplog.messages) == 1


async def _same_object_in_a_child_task(client, _):
    async def enter():
        async with lock:
            pass

    async with (lock := Lock(client, "/r")):
        await asyncio.gather(enter())


async def _through_another_client(client, other):
    async with Lock(client, "/r"), Lock(other, "/r"):
        pass


async def _election_inside_its_work(client, _):
    await LeaderElection(client, "/r", "a").run_forever(
        lambda _: LeaderElection(client, "/r", "b").campaign()
    )


async def _every_permit(client, _):
    for _ in range(3):
        await Semaphore(client, "/r", 2).acquire()


async def _reader_behind_a_writer(client, other):
    async with ReadWriteLock(client, "/r").read:
        other.spawn(ReadWriteLock(other, "/r").write.acquire(), "writer")
        await asyncio.sleep(0.1)
        await ReadWriteLock(client, "/r").read.acquire()


async def _name_in_use(client, _):
    for _ in range(2):
        await Group(client, "/r").join("a", wait=True)


async def _view_read_before_entering(client, _):
    assert Group(client, "/r").view().members == {}


async def _view_awaited_before_entering(client, _):
    await Group(client, "/r").view().wait_changed()


async def _update_after_leaving(client, _):
    member = await Group(client, "/r").join("a")
    await member.leave()
    await member.update(b"new")


async def _client_not_started(client, _):
    await Lock(Client("n1"), "/r").acquire()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (_same_object_in_a_child_task, SELF_WAIT),
        (_through_another_client, SELF_WAIT),
        (_election_inside_its_work, SELF_WAIT),
        (_every_permit, SELF_WAIT),
        (_reader_behind_a_writer, SELF_WAIT),
        (_name_in_use, "give each member a name of its own"),
        (_view_read_before_entering, "enter it with"),
        (_view_awaited_before_entering, "enter it with"),
        (_update_after_leaving, "join again first"),
        (_client_not_started, "has not been started"),
    ],
)
@fast_in_virtual_time
async def test_self_deadlocks_and_calls_in_the_wrong_order_are_reported(
    cluster, caplog, mistake, advice
):
    async with client_of(cluster) as client, client_of(cluster) as other:
        assert advice in await complaints(mistake(client, other), caplog)


@pytest.mark.parametrize("permits", [1, 2])
@fast_in_virtual_time
async def test_waiting_for_another_task_logs_no_self_deadlock_warning(cluster, caplog, permits):
    """Neither a hold that was already released nor one of several permits causes the warning."""

    async def use():
        for _ in range(2):
            async with Semaphore(client, "/r", permits):
                await asyncio.sleep(5)

    async with client_of(cluster) as client:
        if permits == 2:
            await Semaphore(client, "/r", permits).acquire()
        await asyncio.gather(use(), use())
    assert not caplog.messages


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outer", "inner"),
    [
        (lambda client: client.lock("/r"), lambda client: client.multi_lock(["/r"])),
        (lambda c: c.read_write_lock("/r").read, lambda c: c.read_write_lock("/r").write),
    ],
)
def test_thread_that_waits_for_a_lock_it_already_holds_gets_a_warning(blocking, outer, inner):
    """It acquires the lock once another thread has released the first hold."""
    with (
        outer(blocking) as hold,
        ThreadPoolExecutor(1) as other,
        on_log(SELF_WAIT, lambda: other.submit(hold.release)),
    ):
        assert inner(blocking).acquire(timeout_s=30).is_held


@pytest.mark.slow
def test_waiting_for_another_thread_logs_no_self_deadlock_warning(blocking, caplog):
    """The threads share a client, but not their holds."""
    with blocking.lock("/r"), ThreadPoolExecutor(1) as other, pytest.raises(OperationTimeoutError):
        other.submit(blocking.lock("/r").acquire, 1.2).result()
    assert not caplog.messages


# --- the wrong statement, object, thread or loop --------------------------------------------------


@fast_in_virtual_time
async def test_using_an_asyncio_recipe_like_a_blocking_one_raises_with_advice(cluster):
    async with client_of(cluster) as client:
        queue, group = WorkQueue(client, "/q"), Group(client, "/g")
        await queue.put(b"")
        locks = [make(client) for make in LOCKS.values()]
        others = [await queue.get(), await group.join("a"), group.view()]
        for each in (*locks, *others, DoubleBarrier(client, "/b", 1)):
            assert not hasattr(each, "__enter__")
            # A job inherits a hold's __exit__, so every version of Python reaches our own advice.
            kind = AttributeError if each is others[0] else WRONG_WITH
            with pytest.raises(kind, match="async with"), each:
                pass
        for lock in locks:
            with pytest.raises(AttributeError, match=r"hold\.release\(\)"):
                await lock.release()
        with pytest.raises(AttributeError, match=r"\.read or its \.write"):
            async with ReadWriteLock(client, "/r"):
                pass
        with pytest.raises(BadArgumentsError, match="identity must be a str"):
            LeaderElection(client, "/r", b"me")


async def test_using_a_blocking_recipe_like_an_asyncio_one_raises_with_advice(blocking):
    queue, group = blocking.work_queue("/q"), blocking.group("/g")
    queue.put(b"")
    election, both = blocking.election("/e", "me"), blocking.read_write_lock("/w")
    locks = [blocking.lock("/l"), election, both.read, blocking.semaphore("/s", 1)]
    others = [queue.get(), group.join("a"), group.view(), election.leaders()]
    for each in (*locks, *others, blocking.double_barrier("/b", 1)):
        assert not hasattr(each, "__aenter__")
        kind = AttributeError if each is others[0] else WRONG_WITH
        with pytest.raises(kind, match=r"a plain `with`|use 'with'"):
            async with each:
                pass
    for lock in locks:
        with pytest.raises(AttributeError, match=r"hold\.release\(\)"):
            lock.release()
    with pytest.raises(AttributeError, match=r"\.read or \.write"):
        both.acquire()
    with pytest.raises(MisuseError, match="needs the asyncio client"):
        Partitioner(blocking, "/p", ["a"], "me")


@fast_in_virtual_time
async def test_is_held_can_be_read_from_another_thread(cluster, caplog):
    """Work in ``asyncio.to_thread`` does this. A loss that the thread detects first is
    permanent.
    """
    skew_ms = 0
    loop = asyncio.get_running_loop()
    client = Client("n1", dial=cluster.dial, clock_ms=lambda: loop.now_ms() + skew_ms)
    async with client, Lock(client, "/l") as hold:
        ended_on = []
        hold.on_end(lambda: ended_on.append(threading.current_thread()))
        with ThreadPoolExecutor(1) as other:
            assert other.submit(lambda: hold.is_held).result()
            skew_ms = 60_000
            assert not other.submit(lambda: hold.is_held).result()
        skew_ms = 0
        assert not hold.is_held
    assert ended_on == [threading.current_thread()]


@fast_in_virtual_time
async def test_recipe_call_from_another_event_loop_raises_and_changes_nothing(cluster):
    """The correct loop can therefore still release the hold."""
    async with client_of(cluster) as client, Group(client, "/g").view() as view:
        queue = WorkQueue(client, "/q")
        await queue.put(b"")
        hold, job = await Lock(client, "/l").acquire(), await queue.get()
        member = await Group(client, "/g").join("a")
        calls = [hold.release(), hold.wait_lost(), hold.hand_over("b"), job.ack(), job.release()]
        with ThreadPoolExecutor(1) as other:
            for call in (*calls, member.leave(), view.wait_changed()):
                with pytest.raises(MisuseError, match="belongs to another event loop"):
                    other.submit(asyncio.run, call).result()
        assert (hold.is_held, job.is_held, member.is_member) == (True, True, True)


@pytest.mark.parametrize("module", [sync_locks, sync_recipes, sync_work])
def test_help_explains_the_blocking_recipes(module):
    """A docstring that only refers to the asyncio class is of no use in ``help()``."""
    for _, kind in inspect.getmembers(module, inspect.isclass):
        if kind.__module__ == module.__name__:
            public = (member for name, member in vars(kind).items() if not name.startswith("_"))
            for each in (kind, *public):
                assert not each.__doc__.startswith("See "), each


@pytest.mark.parametrize("is_lost", [True, False])
def test_work_error_is_logged_after_a_release_but_not_after_a_lost_leadership(
    blocking, caplog, is_lost
):
    """A loss is already logged as a warning. After a release, nothing else would report
    the error.
    """
    election = blocking.election("/e", "me")

    def work(leadership):
        if is_lost:
            blocking.delete(leadership.path)
        else:
            leadership.release()
        leadership.wait_lost()
        election.cancel()
        blocking.get("/missing")

    election.run_forever(work)
    assert ("lost the leadership" in caplog.text) == is_lost
    assert ("work failed" in caplog.text) != is_lost


def test_leader_request_that_fails_because_the_client_is_closing_is_not_logged(cluster, caplog):
    def work(_):
        client.close()
        client.get("/")

    client = SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)).start()
    client.election("/e", "me").run_forever(work)
    assert caplog.messages == []
