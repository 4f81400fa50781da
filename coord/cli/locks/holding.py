"""Tie a running command to a lock: renew its lease, and kill it when the lock is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Final, Protocol

from coord.cli.common import exits

RENEW_INTERVAL_S: Final = 0.2


class Supervised(Protocol):
    """A command that is terminated unless its lease is renewed."""

    async def wait(self) -> int | None:
        """The return code (negative for a signal), or None if the command was terminated."""
        ...

    def signal(self, number: int) -> None:
        """Forward a signal."""
        ...

    def renew(self) -> None:
        """Extend the lease."""
        ...

    def kill(self) -> None:
        """Kill the command and its descendants."""
        ...


async def run_while_held(
    command: Supervised, *, lost: Awaitable[object], signals: asyncio.Queue[int]
) -> int | None:
    """Wait for ``command``, forwarding ``signals`` to it. Kill it when ``lost`` completes.

    Returns its exit code, or None if it was terminated.
    """
    ended = asyncio.ensure_future(command.wait())
    gone = asyncio.ensure_future(lost)
    asked = asyncio.ensure_future(signals.get())
    try:
        while not ended.done() and not gone.done():
            command.renew()
            await asyncio.wait(
                {ended, gone, asked}, timeout=RENEW_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED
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
    return None if code is None else exits.of_returncode(code)
