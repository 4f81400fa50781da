"""A hold is released after its work has ended and not before, for each combination of recipe, way
of running the work, and way of stopping the process.

Each combination (a cell) is a real process. The test watches the hold's znode with a separate
client. That znode must exist while the test keeps the work in its last step. Once the work has
ended, the process must exit and a successor must get the hold.

``COORD_CLIENT_SOURCE=DIRECTORY`` runs the programs with the client of another source tree.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import coord_client as aio
from coord.testing import Cluster
from coord_client import Partitioner, WorkQueue, connect
from coord_client.recipes.assignment import assign
from tests.support.polling import HANG_AFTER_S, until

pytestmark = pytest.mark.integration
PROGRAMS = Path(__file__).parent / "programs"
ROOT = Path(__file__).parents[2]
SOURCE = Path(os.environ.get("COORD_CLIENT_SOURCE") or ROOT)
IMPORTS = os.pathsep.join(map(str, (SOURCE, SOURCE / "client", ROOT)))
RECIPES = (
    *("lock", "acquire", "semaphore", "read_lock", "multi_lock", "double_barrier"),
    *("election", "job", "partitioner", "scheduler"),
)
SIGNALS = {
    **dict.fromkeys(("sigterm", "close"), signal.SIGTERM),
    **dict.fromkeys(("ctrl-c", "plain-sigint", "plain-background"), signal.SIGINT),
}
"""With "close", the program calls ``close()``. The plain endings use ``asyncio.run``."""
SIGNALLED = list(itertools.product(RECIPES, ("sigterm", "ctrl-c")))
ALL = [*SIGNALLED, *itertools.product(RECIPES, ("cancel", "exit")), ("partitioner", "handover")]
SOME = [("lock", "sigterm"), ("election", "ctrl-c"), ("job", "sigterm")]
UNAIDED = [("lock", "close"), ("job", "plain-sigint"), ("election", "plain-background")]
CELLS = {
    **dict.fromkeys(("task", "thread", "daemon", "pool", "fork"), ALL),
    **dict.fromkeys(("to_thread", "executor"), UNAIDED + ALL),
    "submit": SIGNALLED,  # Only a signal can end a main thread that is waiting for other threads.
    **dict.fromkeys(("process", "join", "wrap_future", "anyio"), SOME),
}
STOPPING = re.findall(
    r"^(?:async )?def (\w+)\(\):",
    (PROGRAMS / "stopping.py").read_text().partition("# --- asyncio")[2],
    re.MULTILINE,
)
CONCURRENT_CELLS = 8
LAST_STEP_S = 0.5
LONG_STEP_S = 20
LONG_CELLS = [
    ("to_thread", "election", "cancel"),  # The guide's pattern for uvicorn.
    ("fork", "election", "exit"),  # And that for gunicorn.
    ("executor", "scheduler", "sigterm"),
    ("executor", "job", "sigterm"),
    ("to_thread", "partitioner", "handover"),
    ("anyio", "election", "cancel"),
    ("submit", "election", "sigterm"),
    ("thread", "lock", "ctrl-c"),
]
PRIVATE_NAMES = [
    *("threading._active", "threading._SHUTTING_DOWN", "threading._register_atexit"),
    *("sys._current_frames", "sys._current_exceptions"),
    *("concurrent.futures.thread._threads_queues", "concurrent.futures.thread._worker"),
]


@pytest.fixture(scope="module")
def hosts():
    """A server for the whole module."""
    with Cluster(1) as cluster:
        yield cluster.hosts


def successor():
    """A member's name that takes the partition from the program."""
    names = (f"new-{number}" for number in itertools.count())
    shares = lambda name: dict(assign(dict.fromkeys(("old", name), frozenset("p"))))  # noqa: E731
    return next(name for name in names if shares(name)["p"] == name)


@contextlib.contextmanager
def started(folder, program, *arguments):
    """Start a program. Yields its process, and a function that reads its output."""
    folder.mkdir(exist_ok=True)
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(
            [sys.executable, "-P", PROGRAMS / program, *arguments],
            env=os.environ | {"PYTHONPATH": IMPORTS},
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            process_group=None if sys.platform == "win32" else 0,
        ) as process,
    ):
        try:
            yield process, (folder / "log").read_text
        finally:
            if sys.platform == "win32":
                process.kill()
            else:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


async def take_over(client, path, recipe):
    """Acquire the hold as a successor would, and return it. The wait times out before the old
    session would expire.
    """
    got = asyncio.get_running_loop().create_future()

    async def work(hold):
        got.set_result(hold)
        await hold.wait_lost()

    async with asyncio.timeout(HANG_AFTER_S), asyncio.TaskGroup() as tasks:
        if recipe == "partitioner":
            task = tasks.create_task(Partitioner(client, path, ["p"], "next").run(work))
        elif recipe == "scheduler":
            task = tasks.create_task(
                aio.Scheduler(client, path, every_s=1, drain_s=0).run_forever(work)
            )
        else:
            take = {
                "election": aio.LeaderElection(client, path, "next").campaign,
                "semaphore": aio.Semaphore(client, path, 1).acquire,
                "read_lock": aio.ReadWriteLock(client, path).write.acquire,
                "multi_lock": aio.MultiLock(client, [f"{path}/a", f"{path}/b"]).acquire,
                "double_barrier": aio.DoubleBarrier(client, path, 1).enter,
                "job": WorkQueue(client, path).get,
            }.get(recipe, aio.Lock(client, path).acquire)
            await (hold := await take()).release()
            return hold
        await got
        task.cancel()
    return got.result()


async def check_cell(client, hosts, folder, way, recipe, ending, settings=""):
    """Stop one process, and check what another client observes."""
    path, journal = f"/{way}-{recipe}-{ending}{settings}", folder / "journal"
    if recipe == "job":  # The second is for the successor if the first is acknowledged.
        for _ in range(2):
            await WorkQueue(client, path).put(b"")
    # After a signal, the last step exceeds stop_timeout_s, unless the exit would not wait for it.
    is_patient = ending in SIGNALS and way not in ("daemon", "fork", "task")
    # A plain ending gets that time once more to end its event loop, so it must not be too short.
    step_s = 10 * LAST_STEP_S if ending.startswith("plain-") else LAST_STEP_S
    arguments = hosts, path, recipe, way, ending, settings or str(step_s / 3 if is_patient else 60)
    folder.mkdir()
    journal.touch()
    with started(folder, "holder.py", *arguments, journal) as (process, log):
        await until(lambda: journal.read_text().count("\n") > (way == "process"), log)
        _, pid, znode = journal.read_text().split()[:3]
        session = (await client.exists(znode)).ephemeral_owner
        async with client.watch(znode) as changes, asyncio.TaskGroup() as tasks:
            if ending == "handover":
                rival = Partitioner(client, path, ["p"], successor())
                joined = tasks.create_task(rival.run(lambda hold: hold.wait_lost()))
            elif ending in SIGNALS:
                os.kill(int(pid), SIGNALS[ending])
            else:
                process.stdin.close()
            release = asyncio.ensure_future(anext(changes))
            await until(lambda: release.done() or "stopping" in journal.read_text(), log)
            await asyncio.wait([release], timeout=LONG_STEP_S if settings else step_s)
            assert not release.done(), "released while the work was running"
            journal.unlink()
            await asyncio.wait_for(release, HANG_AFTER_S)
            if ending == "handover":
                os.kill(int(pid), signal.SIGTERM)
                await until(lambda: process.poll() is not None, log)
                joined.cancel()
        await until(lambda: process.poll() is not None, log)
        assert not journal.exists(), "the work began again"
        assert not settings or "saved" in log(), "the program closed its database too early"
        assert (await client.why_session(session))["reason"]["kind"] == "closed", log()
        if SIGNALS.get(ending) != signal.SIGINT:
            # With "fork", the signal goes to a child of the process.
            status = 143 if ending in (*SIGNALS, "handover") and way != "fork" else 0
            assert (process.returncode, log().count("Traceback")) == (status, 0), log()
    hold = await take_over(client, path, recipe)
    if recipe == "job" and ending in SIGNALS:
        assert (hold.path.endswith("0"), hold.attempt) == (True, 1)


async def check_stopping(client, hosts, folder, name):
    """Run a program of ``stopping.py`` to its end."""
    with started(folder, "stopping.py", hosts, f"/{name}", name) as (process, log):
        await until(lambda: "ready" in log(), log)
        if "sigterm" in name:
            process.terminate()
        await take_over(client, f"/{name}", "election" if "leader" in name else "lock")
        process.stdin.close()
        await until(lambda: process.poll() is not None, log)
        assert process.returncode == (143 if "sigterm" in name else 0), log()
        assert "leader" in name or "Traceback" not in log(), log()


async def check_interrupted(client, hosts, folder, form):
    """Run ``interrupted.py`` beyond its ``stop_timeout_s``, and then let its work end."""
    folder.mkdir()
    (journal := folder / "journal").touch()
    with started(folder, "interrupted.py", hosts, f"/{form}", journal, form) as (process, log):
        await until(lambda: "is still running" in log(), log)
        if form not in ("shell", "notebook"):
            with pytest.raises(aio.errors.OperationTimeoutError):
                await aio.Lock(client, f"/{form}").acquire(timeout_s=2)
            journal.unlink()
        await take_over(client, f"/{form}", "lock")
        journal.unlink(missing_ok=True)
        await until(lambda: process.poll() is not None, log)
        assert log().count("does not know this version") == (form in PRIVATE_NAMES), log()
        assert "Traceback" not in log(), log()


def needs_posix(cell):
    """Whether the cell's program forks, or gets a signal from the test."""
    return any(word in (*SIGNALS, "handover", "fork") or "sigterm" in word for word in cell)


async def check_all(hosts, tmp_path, check, cells):
    """Check several cells at a time, and report every failure."""
    if sys.platform == "win32" and not (cells := [it for it in cells if not needs_posix(it)]):
        pytest.skip("each of these cells forks or sends a signal, which needs POSIX")
    turns, failures = asyncio.Semaphore(CONCURRENT_CELLS), {}

    async def run_cell(*cell):
        async with turns:
            try:
                await check(client, hosts, tmp_path / "-".join(cell), *cell)
            except Exception as error:
                failures[cell] = repr(error)

    async with connect(hosts, session_timeout_s=60, request_timeout_s=60) as client:
        await asyncio.gather(*itertools.starmap(run_cell, cells))
    assert not failures, "\n".join(f"{cell}: {error}" for cell, error in failures.items())


def sample(way):
    """The cells that CI runs: the special ones, and this way's share of the cross product.

    Together the shares have each ending with each recipe and with each way.
    """
    complete = [each for each in CELLS if set(ALL) <= set(CELLS[each])]
    share = ALL[complete.index(way) :: len(complete)] if way in complete else []
    chosen = {*SOME, *UNAIDED, ("partitioner", "handover"), *share}
    return [cell for cell in CELLS[way] if cell in chosen]


@pytest.mark.parametrize("way", CELLS)
async def test_hold_is_released_only_after_its_work_has_ended(hosts, tmp_path, way):
    """Otherwise a successor would start while the old process's thread is still working."""
    await check_all(hosts, tmp_path, check_cell, [(way, *cell) for cell in sample(way)])


@pytest.mark.exhaustive
@pytest.mark.parametrize("way", [way for way in CELLS if sample(way) != CELLS[way]])
async def test_hold_is_released_only_after_its_work_in_the_remaining_combinations(
    hosts, tmp_path, way
):
    cells = [(way, *cell) for cell in CELLS[way] if cell not in sample(way)]
    await check_all(hosts, tmp_path, check_cell, cells)


async def test_long_step_finishes_and_saves_its_result_with_the_default_settings(hosts, tmp_path):
    """During the 20-second step, the hold must be kept, the process must not exit, and its database
    must stay open.
    """
    await check_all(hosts, tmp_path, check_cell, [(*cell, "default") for cell in LONG_CELLS])


async def test_uncaught_ctrl_c_keeps_the_lock_except_in_a_shell_or_notebook(hosts, tmp_path):
    await check_all(hosts, tmp_path, check_interrupted, [("traceback",), ("shell",), ("notebook",)])


async def test_client_keeps_the_lock_and_warns_if_a_private_python_api_is_missing(hosts, tmp_path):
    await check_all(hosts, tmp_path, check_interrupted, [(name,) for name in PRIVATE_NAMES])


async def test_programs_that_stop_with_running_work_exit_without_deadlock(hosts, tmp_path):
    """A hold must not wait forever for work that is itself waiting for the program, or for the
    client to close.
    """
    await check_all(hosts, tmp_path, check_stopping, [(name,) for name in STOPPING])
