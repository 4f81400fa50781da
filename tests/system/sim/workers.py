"""Runs many simulations in parallel, and yields the results in order of completion.

Each worker is a new interpreter, so that all can be given the same hash seed. A CPU time limit ends
a run that loops forever. A normal run takes about a second.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from contextlib import contextmanager
from itertools import islice
from multiprocessing import get_context, parent_process
from threading import Thread
from types import FrameType
from typing import Final, TypeVar

from tests.system.sim.plan import Plan
from tests.system.sim.run import Result, run_plan, run_seed

CPU_S_MAX: Final = 300
"""A run that uses more CPU time than this fails."""
BATCH: Final = 4
"""The number of runs that a worker receives at once."""
BATCHES_AHEAD: Final = 3
"""The number of batches per worker that are submitted in advance, which bounds the queue."""

Job = int | Plan
"""One simulation to run, given as a ``Plan`` or as the seed from which to generate the plan."""
T = TypeVar("T")
Runs = Generator[Result, None, None]


class Endless(Exception):  # noqa: N818 (names the finding)
    """A run exceeded its CPU time limit."""


@contextmanager
def limited(seconds: int) -> Iterator[None]:
    """Raise Endless in the body after ``seconds`` of CPU time. Works only in the main thread.

    A run never blocks, so CPU time detects every hang and does not depend on the machine's load.
    """

    def ring(_number: int, _frame: FrameType | None) -> None:
        raise Endless(f"no end after {seconds} s of CPU")

    before = signal.signal(signal.SIGPROF, ring)
    signal.setitimer(signal.ITIMER_PROF, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)


def run_job(job: Job) -> Result:
    """Run one job in this process, under the CPU time limit."""
    with limited(CPU_S_MAX):
        return run_plan(job) if isinstance(job, Plan) else run_seed(job)


def run_all(jobs: Iterable[Job], workers: int = 0, hash_seed: str = "") -> Runs:
    """Run the jobs in ``workers`` processes, or one per core if that is 0.

    ``hash_seed`` sets the workers' PYTHONHASHSEED. Closing the iterator cancels the remaining jobs.
    """
    return spread(_run_batch, _batches(jobs), workers, hash_seed)


def spread(
    work: Callable[[tuple[Job, ...]], list[T]],
    batches: Iterator[tuple[Job, ...]],
    workers: int = 0,
    hash_seed: str = "",
) -> Generator[T, None, None]:
    """Call ``work`` on each batch in a worker process, and yield the items that it returns."""
    workers = workers or os.cpu_count() or 1
    fresh = get_context("spawn")
    with _pinned(hash_seed), ProcessPoolExecutor(workers, fresh, _end_with_parent) as pool:
        under_way: set[Future[list[T]]] = set()
        try:
            for batch in batches:
                under_way.add(pool.submit(work, batch))
                if len(under_way) >= workers * BATCHES_AHEAD:
                    done, under_way = wait(under_way, return_when=FIRST_COMPLETED)
                    for future in done:
                        yield from future.result()
            while under_way:
                done, under_way = wait(under_way, return_when=FIRST_COMPLETED)
                for future in done:
                    yield from future.result()
        finally:
            pool.shutdown(wait=True, cancel_futures=True)


def _end_with_parent() -> None:
    """Make this worker exit when its parent dies, so that a killed search leaves no processes."""
    parent = parent_process()
    assert parent is not None

    def watch() -> None:
        parent.join()
        os._exit(1)

    Thread(target=watch, daemon=True).start()


def _run_batch(jobs: tuple[Job, ...]) -> list[Result]:
    return [run_job(job) for job in jobs]


def _batches(jobs: Iterable[Job]) -> Iterator[tuple[Job, ...]]:
    source = iter(jobs)
    while batch := tuple(islice(source, BATCH)):
        yield batch


@contextmanager
def _pinned(hash_seed: str) -> Iterator[None]:
    """Set PYTHONHASHSEED for the interpreters that are started in the body."""
    before = os.environ.get("PYTHONHASHSEED")
    if hash_seed:
        os.environ["PYTHONHASHSEED"] = hash_seed
    try:
        yield
    finally:
        if hash_seed and before is None:
            del os.environ["PYTHONHASHSEED"]
        elif hash_seed:
            os.environ["PYTHONHASHSEED"] = str(before)
