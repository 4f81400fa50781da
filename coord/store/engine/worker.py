"""Runs long jobs on a thread or inline.

The jobs spend most of their time copying, hashing or waiting for child processes. These
operations release the interpreter lock.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Thread
from typing import Protocol, TypeVar

from coord.model.errors import CoordError

T = TypeVar("T")
Post = Callable[[Callable[[], None]], object]
"""Schedules a call on the event loop, or calls at once if there is no loop. It must be thread-safe
if it is given to ``ThreadWorker``."""


class Worker(Protocol):
    """Runs long jobs outside the event loop."""

    def run(self, job: Callable[[], T], on_done: Callable[[T | CoordError], None]) -> None:
        """Run ``job``, then post a call of ``on_done`` with its result or CoordError. Any other
        exception (a bug or a raw LMDB error) is raised by the posted call."""
        ...

    def wait(self, timeout_s: float) -> bool:
        """Wait for the current job. Returns False if it is still running at the timeout."""
        ...


def outcome_of(job: Callable[[], T]) -> T | BaseException:
    try:
        return job()
    except BaseException as error:  # noqa: BLE001 - delivered to the loop, raised there
        return error


def deliver(outcome: T | BaseException, on_done: Callable[[T | CoordError], None]) -> None:
    if isinstance(outcome, BaseException) and not isinstance(outcome, CoordError):
        raise outcome
    on_done(outcome)


class ThreadWorker:
    """Starts a thread for each job, since jobs are rare and long."""

    def __init__(self, post: Post) -> None:
        self._post = post
        self._thread: Thread | None = None

    def run(self, job: Callable[[], T], on_done: Callable[[T | CoordError], None]) -> None:

        def work() -> None:
            outcome = outcome_of(job)
            self._post(lambda: deliver(outcome, on_done))

        # The thread is a daemon so that a large copy does not delay the process's exit.
        self._thread = Thread(target=work, name="store-worker", daemon=True)
        self._thread.start()

    def wait(self, timeout_s: float) -> bool:
        if self._thread is None:
            return True
        self._thread.join(timeout_s)
        return not self._thread.is_alive()


class InlineWorker:
    def __init__(self, post: Post) -> None:
        self._post = post

    def run(self, job: Callable[[], T], on_done: Callable[[T | CoordError], None]) -> None:
        outcome = outcome_of(job)
        self._post(lambda: deliver(outcome, on_done))

    def wait(self, timeout_s: float) -> bool:
        del timeout_s
        return True
