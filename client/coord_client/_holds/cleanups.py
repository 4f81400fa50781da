"""Lets a closing client wait for the requests that give something back."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any


class Cleanups:
    """The tasks and blocks for which a closing client waits briefly, after the work.

    The end of a session deletes its ephemeral znodes and nothing else. A job's claim also writes a
    persistent attempt count, so a close must not overtake the requests that take it back.
    """

    def __init__(self) -> None:
        self._pending: set[asyncio.Future[Any]] = set()

    def add(self, task: asyncio.Future[Any]) -> None:
        self._pending.add(task)
        task.add_done_callback(self._pending.discard)

    @contextlib.contextmanager
    def expected(self) -> Iterator[None]:
        """Make a close wait for the block, which may end by starting a cleanup."""
        self.add(ended := asyncio.get_running_loop().create_future())
        try:
            yield
        finally:
            ended.set_result(None)

    async def wait(self, timeout_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._pending:
                    await asyncio.wait(self._pending)
