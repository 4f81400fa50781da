"""Queues password hashing and Kerberos checks, which run outside the event loop."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from coord.model.errors import OverloadedError

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.ports import Offload

RUNNING_MAX: Final = 2
QUEUED_MAX: Final = 5_000


class HashQueue:
    """Runs work from each client host or network in turn, so that none starves the rest."""

    def __init__(self, offload: Offload) -> None:
        self._offload = offload
        self._queues: dict[str, deque[tuple[Callable[[], Any], Callable[[Any], None]]]] = {}
        self._queued = self._running = 0

    def submit(self, source: str, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Queue ``work``, whose result goes to ``done``. Raises OverloadedError."""
        if self._queued >= QUEUED_MAX:
            raise OverloadedError("too many logins are waiting; retry later")
        self._queues.setdefault(source, deque()).append((work, done))
        self._queued += 1
        self._start()

    def _start(self) -> None:
        while self._queues and self._running < RUNNING_MAX:
            source = next(iter(self._queues))
            queue = self._queues.pop(source)
            work, done = queue.popleft()
            if queue:
                self._queues[source] = queue
            self._queued -= 1
            self._running += 1
            self._offload(work, partial(self._finished, done))

    def _finished(self, done: Callable[[Any], None], result: Any) -> None:
        self._running -= 1
        self._start()
        done(result)
