"""Waiting in real time for another process or thread."""

from __future__ import annotations

import asyncio
import time

HANG_AFTER_S = 120.0


async def until(condition, describe=lambda: "the condition never became true"):
    """Poll ``condition`` until it is true. ``describe`` supplies the message after a hang."""
    deadline = time.monotonic() + HANG_AFTER_S
    while not condition():
        assert time.monotonic() < deadline, describe()
        await asyncio.sleep(0.01)
