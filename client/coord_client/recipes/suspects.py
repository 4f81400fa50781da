"""Keeps a job that kills its worker from using up the attempts of the jobs beside it.

A crash ends all claims of a worker together, and costs each of its jobs an attempt. The records do
not show which job was the cause. A *suspect* is an item whose latest attempt ended in this way, and
whose next attempt is its third or a later one, or its last. The ``run_forever`` calls of a client
together run one suspect at a time, so that the next crash hits no other suspect. Other jobs run
beside it as usual.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

from coord_client._api.client import Client

J = TypeVar("J")

_ALONE_S: Final = 60.0
"""For how long a running suspect holds up the others. It may be a job that runs for hours."""
_PAUSE_S: Final = 0.1
"""How long a suspect waits before its claim, for each attempt that it has used beyond two."""
_PAUSE_S_MAX: Final = 1.0


def is_suspect(attempts: int, max_attempts: float) -> bool:
    """Whether an item is a suspect if it has used ``attempts`` and has no backoff record.

    One crash alone makes no suspects unless it must, because most crashes are not caused by a job.
    """
    return 0 < attempts < max_attempts and attempts + 1 >= min(3, max_attempts)


class SuspectGate:
    """Admits the suspects of all queues of one client, one at a time."""

    def __init__(self) -> None:
        self.is_closed = False
        self.next_opening = asyncio.Event()
        """Is set and replaced whenever the gate opens, which no watch reports."""
        self._job: object = None
        self._timer: asyncio.TimerHandle | None = None

    def select(self, names: list[str], suspects: Mapping[str, int]) -> list[str]:
        """Remove the suspects from ``names``. ``suspects`` has the attempts of all in the queue.

        If the gate is open, the suspect with the fewest attempts takes the place of the first. A
        job that kills its worker again therefore lets all other suspects go ahead.
        """
        if not suspects or self.is_closed:
            return [it for it in names if it not in suspects]
        chosen = min(suspects, key=lambda it: (suspects[it], it))
        return list(dict.fromkeys(chosen if it in suspects else it for it in names))

    async def admit(self, claim: Callable[[], Awaitable[J]], attempts: int) -> J | None:
        """Claim a suspect and close the gate, or return None if it is closed already.

        A pause lets other queues' suspects with fewer ``attempts`` go first. Without it, a job that
        kills its worker could be the first at the gate after every restart.
        """
        if attempts > 2 and not self.is_closed:
            await asyncio.sleep(min((attempts - 2) * _PAUSE_S, _PAUSE_S_MAX))
        if self.is_closed:
            return None
        self.is_closed = True
        try:
            self._job = job = await claim()
        except BaseException:
            self._open()
            raise
        self._timer = asyncio.get_running_loop().call_later(_ALONE_S, self._open)
        return job

    def leave(self, job: object) -> None:
        """Record that the work on a job has ended. If it has closed the gate, the gate opens."""
        if job is self._job:
            self._open()

    def _open(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self.is_closed, self._job, self._timer = False, None, None
        self.next_opening.set()
        self.next_opening = asyncio.Event()


_gates: Final[WeakKeyDictionary[Client, SuspectGate]] = WeakKeyDictionary()


def gate_of(client: Client) -> SuspectGate:
    """The gate that a client's queues share, because a crash ends the jobs of them all."""
    return _gates.setdefault(client, SuspectGate())
