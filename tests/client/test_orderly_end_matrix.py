"""No hold is released while its work runs: each recipe, way of running work and ending.

Each cell is a real process. The test watches the hold's znode with a client of its own. That znode
must stay while the test keeps the work in its last step, and must go once the work has ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from coord.testing import Cluster
from coord_client import Partitioner, WorkQueue, connect
from coord_client.recipes.assignment import assign
from tests.polling import HANG_AFTER_S, until

pytestmark = [pytest.mark.long, pytest.mark.integration, pytest.mark.xdist_group("orderly-end")]
ROOT = Path(__file__).parents[2]
RECIPES = (
    *("lock", "acquire", "semaphore", "read_lock", "multi_lock", "double_barrier"),
    *("election", "job", "partitioner", "scheduler"),
)
WAYS = ("task", "to_thread", "executor", "thread", "daemon", "pool", "submit", "fork")
SIGNALS = {"sigterm": signal.SIGTERM, "ctrl-c": signal.SIGINT}
CELLS = [
    *itertools.product(RECIPES, (*SIGNALS, "cancel", "exit")),
    ("partitioner", "handover"),
]
CONCURRENT_CELLS = 8
LAST_STEP_S = 0.5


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
def holder(folder, *arguments):
    """Start the program. Yields its process, its journal, and a function that reads its errors."""
    folder.mkdir()
    journal, log = folder / "journal", folder / "log"
    journal.touch()
    command = [sys.executable, "-m", "tests.client.programs.holder", *arguments, journal]
    with (
        log.open("w") as errors,
        subprocess.Popen(
            command, cwd=ROOT, stdin=subprocess.PIPE, stderr=errors, process_group=0
        ) as process,
    ):
        try:
            yield process, journal, log.read_text
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


async def check_cell(client, hosts, folder, way, recipe, ending):
    """End one process, and check what an outsider sees."""
    path = f"/{way}-{recipe}-{ending}"
    if recipe == "job":
        await WorkQueue(client, path).put(b"")
    with holder(folder, hosts, path, recipe, way, ending) as (process, journal, log):
        await until(lambda: journal.read_text().endswith("\n"), log)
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
            await asyncio.wait([release], timeout=LAST_STEP_S)
            assert not release.done(), "released while the work was running"
            journal.unlink()
            await asyncio.wait_for(release, HANG_AFTER_S)
            if ending == "handover":
                os.kill(int(pid), signal.SIGTERM)
                await until(lambda: process.poll() is not None, log)
                joined.cancel()
        await until(lambda: process.poll() is not None, log)
        assert not journal.exists(), "the work began again"
        assert (await client.why_session(session))["reason"]["kind"] == "closed"
        assert ending == "ctrl-c" or (process.returncode, log().count("Traceback")) == (0, 0), log()
    if recipe == "job" and ending in SIGNALS:
        async with await WorkQueue(client, path).get_nowait() as job:
            assert job.attempt == 1


@pytest.mark.parametrize("way", WAYS)
async def test_work_ends_before_its_hold(hosts, tmp_path, way):
    """A successor used to start while the old process's thread was still working."""
    turns, failures = asyncio.Semaphore(CONCURRENT_CELLS), {}

    async def run_cell(*cell):
        async with turns:
            try:
                await check_cell(client, hosts, tmp_path / "-".join(cell), way, *cell)
            except Exception as error:
                failures[cell] = repr(error)

    # Only a signal can end a main thread that is waiting for its pool.
    cells = [cell for cell in CELLS if way != "submit" or cell[1] in SIGNALS]
    async with connect(hosts, session_timeout_s=60, request_timeout_s=60) as client:
        await asyncio.gather(*itertools.starmap(run_cell, cells))
    assert not failures, "\n".join(f"{cell}: {error}" for cell, error in failures.items())
