"""Where the agent keeps its files, and how tasks write them."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
from collections.abc import Callable
from pathlib import Path


def state_directory() -> Path:
    """The directory for the agent's state files. It may not exist yet."""
    if given := os.environ.get("STATE_DIRECTORY"):
        return Path(given.split(":")[0])
    home = os.path.expanduser("~/.local/state")  # noqa: PTH111 - Path raises without a home.
    return Path(os.environ.get("XDG_STATE_HOME") or home, "coord")


def state_path(kind: str, *identity: str) -> Path:
    digest = hashlib.sha256(os.fsencode("\0".join(identity))).hexdigest()
    return state_directory() / f"{kind}-{digest[:16]}"


async def write_in_thread(write: Callable[[], object]) -> None:
    """Run ``write`` in a thread. Cancellation is delayed, so that no cleanup overlaps the write."""
    writing = asyncio.create_task(asyncio.to_thread(write))
    try:
        await asyncio.shield(writing)
    finally:
        while not writing.done():  # A task that is being stopped may be cancelled again.
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([writing])
        writing.result()
