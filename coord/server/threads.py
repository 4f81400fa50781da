"""Implements the node's ``Offload`` port with the event loop's thread pool."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any


def in_thread(work: Callable[[], Any], done: Callable[[Any], None]) -> None:
    """Run ``work`` in a thread and pass its result to ``done`` on the running loop."""

    def finished(future: asyncio.Future[Any]) -> None:
        if not future.cancelled():
            done(future.result())

    asyncio.get_running_loop().run_in_executor(None, work).add_done_callback(finished)
