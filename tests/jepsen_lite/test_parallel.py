"""``parallel.each``, which runs work in child processes: concurrency, failures and signals."""

from __future__ import annotations

import multiprocessing
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_lite import parallel
from jepsen_lite.faults.catalogue import UnknownFaultError
from jepsen_lite.parallel import Row, Tell

FORK = multiprocessing.get_context("fork")
WITHIN_S = 60.0

# The other thread is pytest-xdist's. The jepsen-lite command has only one when it forks.
pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")


@pytest.fixture(autouse=True)
def _nobody_is_left() -> Iterator[None]:
    """Check that each test leaves no child process and restores the SIGTERM handler."""
    before = signal.getsignal(signal.SIGTERM)
    yield
    assert multiprocessing.active_children() == []
    assert signal.getsignal(signal.SIGTERM) is before


def for_ever(item: str, tell: Tell) -> Row:
    """Work that runs until a signal ends it."""
    tell(f"{item} goes on")
    while True:
        signal.pause()


@pytest.mark.slow
def test_the_requested_number_of_workers_run_at_once() -> None:
    """The barrier opens only if three workers are running together."""
    meeting = FORK.Barrier(3)
    shown: list[str] = []

    def meet(item: int, tell: Tell) -> Row:
        tell(f"{item} waits")
        meeting.wait(WITHIN_S)
        return {"item": item}

    rows = dict(parallel.each(range(6), meet, 3, shown.extend))
    assert rows == {item: {"item": item} for item in range(6)}
    assert {f"{item} waits" for item in range(6)} <= set(shown)


@pytest.mark.slow
def test_no_more_than_the_requested_number_of_workers_run_at_once(tmp_path: Path) -> None:
    def count(item: int, _tell: Tell) -> Row:
        mine = tmp_path / str(item)
        mine.touch()
        there = len(list(tmp_path.iterdir()))
        mine.unlink()
        return {"there": there}

    rows = [row for _, row in parallel.each(range(8), count, 2, lambda _lines: None)]
    assert len(rows) == 8
    assert all(isinstance(row, dict) and 1 <= row["there"] <= 2 for row in rows)


def test_a_killed_worker_is_reported_and_the_others_continue() -> None:
    """The kernel's OOM killer can kill a worker."""

    def die(item: int, _tell: Tell) -> Row:
        if item == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        return {}

    rows = dict(parallel.each(range(4), die, 2, lambda _lines: None))
    assert rows == {0: {}, 1: "the worker process exited with status -9", 2: {}, 3: {}}


def test_an_exception_in_one_worker_propagates_and_stops_the_others() -> None:
    """A usage error would be the same for every run."""

    def refuse(item: str, tell: Tell) -> Row:
        if item == "bad":
            raise UnknownFaultError("there is no fault 'melt'")
        return for_ever(item, tell)

    with pytest.raises(UnknownFaultError, match="melt"):
        list(parallel.each(["good", "bad"], refuse, 2, lambda _lines: None))


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_sigint_or_sigterm_stops_all_workers_and_raises_keyboard_interrupt(
    number: signal.Signals,
) -> None:
    def interrupt(lines: list[str]) -> None:
        if all(lines):
            os.kill(os.getpid(), number)

    # A shell makes background jobs ignore SIGINT, and this test may run as one.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            list(parallel.each(["a", "b"], for_ever, 2, interrupt))
    finally:
        signal.signal(signal.SIGINT, before)


def test_workers_ignore_sigint(tmp_path: Path) -> None:
    """Ctrl-C reaches every process of the terminal. A worker that the parent then also signals
    would be interrupted twice and skip its cleanup.
    """

    def survive(item: str, _tell: Tell) -> Row:
        os.kill(os.getpid(), signal.SIGINT)
        (tmp_path / item).touch()
        return {}

    assert dict(parallel.each(["a"], survive, 2, lambda _lines: None)) == {"a": {}}
    assert (tmp_path / "a").exists()
