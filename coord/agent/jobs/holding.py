"""Tie a running command to a lock: renew its lease, and kill it when the lock is lost."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from coord.agent.jobs.job import Job
from coord_client._holds.work import finish

if TYPE_CHECKING:
    from coord_client.recipes import Hold


RENEW_INTERVAL_S: Final = 0.2
RENEW_INTERVAL_MAX_S: Final = 1.0

GRACE_S: Final = 3.0
"""The default time between SIGTERM and SIGKILL."""

GRACE_MAX_S: Final = 5.0
"""The longest grace period under a lock. SIGTERM is sent when the lease has only the grace period
left. Between heartbeats, the lease falls to about two thirds of the 10 s session timeout, so a
grace period close to 6.7 s would terminate healthy commands."""


class Supervised(Protocol):
    """A command that is terminated if its lease is about to expire."""

    async def wait(self) -> int | None:
        """Return the command's return code, or None if coord ended or skipped it."""
        ...

    def signal(self, number: int) -> None: ...

    def renew(self) -> None: ...

    def kill(self) -> None:
        """Kill the command immediately."""
        ...


def renew_interval_s(slack_s: float) -> float:
    """Return the delay until the next renewal. ``slack_s`` is the time left to renew the lease."""
    return min(max(slack_s / 4, RENEW_INTERVAL_S), RENEW_INTERVAL_MAX_S)


async def run_while_held(
    command: Supervised,
    *,
    lost: Awaitable[object],
    signals: asyncio.Queue[int],
    slack_s: Callable[[], float] = lambda: 0.0,
) -> int | None:
    """Wait for ``command``, forwarding ``signals`` to it. Kill it when ``lost`` completes.

    Returns its exit code (128 + N for signal N), or None if coord ended or skipped it.
    """
    ended = asyncio.ensure_future(command.wait())
    gone = asyncio.ensure_future(lost)
    asked = asyncio.ensure_future(signals.get())
    try:
        while not ended.done() and not gone.done():
            interval_s = renew_interval_s(slack_s())
            command.renew()
            await asyncio.wait(
                {ended, gone, asked}, timeout=interval_s, return_when=asyncio.FIRST_COMPLETED
            )
            if asked.done():
                command.signal(asked.result())
                asked = asyncio.ensure_future(signals.get())
    finally:
        if not ended.done():
            command.kill()
        for task in (gone, asked):
            task.cancel()
        code = await ended
    return code if code is None or code >= 0 else 128 - code


def hold_environment(hold: Hold, path: str, role: str) -> dict[str, str]:
    return {
        "COORD_TOKEN": str(hold.token),
        "COORD_ROLE": role,
        "COORD_PATH": path,
        "COORD_GUARD": hold.path,
    }


async def run_job(
    argv: Sequence[str],
    environment: Mapping[str, str],
    *,
    grace_s: float,
    hold: Hold | None = None,
    on_survivors: Callable[[list[int]], None] = lambda _pids: None,
) -> int | None:
    """Run a command to its end. However this call ends, the command's process group and all
    descendants that can be tracked are killed.

    Returns the exit code (128 + N for signal N), or None if the command was ended or skipped
    because ``hold`` was lost or about to expire, or a helper process died. Raises OSError if
    starting it fails. Cancellation sends SIGTERM, and SIGKILL after ``grace_s``.

    With a ``hold``, ``grace_s`` must not exceed half the session timeout.
    """

    def remaining_s() -> float:
        return math.inf if hold is None else hold.remaining_s

    job = Job(
        argv, environment, grace_s=grace_s, remaining_s=remaining_s, on_survivors=on_survivors
    )
    await job.start()
    lost = asyncio.Event().wait() if hold is None else hold.wait_lost()
    running = asyncio.create_task(
        run_while_held(
            job, lost=lost, signals=asyncio.Queue(), slack_s=lambda: remaining_s() - grace_s
        )
    )
    return await finish(running, on_cancel=job.terminate)
