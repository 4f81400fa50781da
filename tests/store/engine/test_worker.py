"""Workers run long jobs off the event loop, and deliver their results and errors on it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from threading import Event, current_thread, main_thread

import pytest

from coord.model.errors import CoordError, StorageError
from coord.store.engine.worker import InlineWorker, ThreadWorker, Worker
from tests.support.store.store_fixtures import DirectoryMachine, bootstrapped, grow, state_of

Call = Callable[[], None]


@pytest.fixture(params=[ThreadWorker, InlineWorker])
def made(request: pytest.FixtureRequest) -> tuple[Worker, SimpleQueue[Call]]:
    """Each kind of worker, and what it posts."""
    posted: SimpleQueue[Call] = SimpleQueue()
    return request.param(posted.put), posted


def test_a_result_or_coord_error_is_passed_to_the_callback_on_the_loop(
    made: tuple[Worker, SimpleQueue[Call]],
) -> None:
    worker, posted = made
    got: list[int | CoordError] = []

    def fail() -> int:
        raise StorageError("full")

    worker.run(lambda: 7, got.append)
    assert worker.wait(20)
    assert got == []
    posted.get(timeout=20)()
    worker.run(fail, got.append)
    posted.get(timeout=20)()
    assert got[0] == 7
    assert str(got[1]) == "full"


def test_an_unexpected_exception_in_a_job_is_raised_on_the_loop(
    made: tuple[Worker, SimpleQueue[Call]],
) -> None:
    """A failed assertion must not be mistaken for an ordinary failure, such as a failed
    snapshot.
    """
    worker, posted = made

    def fail() -> int:
        raise AssertionError("broken rule")

    worker.run(fail, lambda _: pytest.fail("handed over"))
    with pytest.raises(AssertionError, match="broken rule"):
        posted.get(timeout=20)()


def test_thread_worker_runs_a_job_on_another_thread_without_blocking_the_caller() -> None:
    posted: SimpleQueue[Call] = SimpleQueue()
    worker, proceed = ThreadWorker(posted.put), Event()
    assert worker.wait(0)

    def job() -> bool:
        assert proceed.wait(20)
        return current_thread() is main_thread()

    got: list[bool | CoordError] = []
    worker.run(job, got.append)
    assert not worker.wait(0)
    proceed.set()
    assert worker.wait(20)
    posted.get(timeout=20)()
    assert got == [False]


def test_a_clean_shutdown_does_not_wait_for_a_running_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tree is still synced and marked as clean."""
    machine = DirectoryMachine(tmp_path / "data")
    store = bootstrapped(machine)
    grow(store, 20)
    before = state_of(store)
    entered, proceed = Event(), Event()
    monkeypatch.setattr("coord.store.store._WORKER_WAIT_S", 0.0)
    check = machine.checks.append

    def slow(path: Path) -> None:
        check(path)
        entered.set()
        assert proceed.wait(20)

    store.snapshots._storage._check = slow  # type: ignore[attr-defined]
    store.snapshots.take(lambda _: None)
    assert entered.wait(20)
    store.close(clean=True)
    proceed.set()
    assert store.wait_worker(20)
    store.tree.close()
    machine.boot += 1
    store = machine.open()
    assert store.rebuilt_because == ""
    assert state_of(store) == before
    store.close(clean=True)


def test_the_simulated_store_does_not_import_lmdb() -> None:
    """The simulator must run where LMDB is not installed."""
    root = Path(__file__).parents[3]
    code = "import sys, coord.store.memory_store; sys.exit('lmdb' in sys.modules)"
    environment = {**os.environ, "PYTHONPATH": str(root)}
    assert (
        subprocess.run([sys.executable, "-c", code], env=environment, check=False).returncode == 0
    )
