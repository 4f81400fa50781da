"""Runs a command as ``coord lock`` does, with a lock that is never lost and needs no server."""

from __future__ import annotations

import asyncio
import os
import sys

from coord.agent.jobs.holding import run_while_held
from coord.agent.jobs.job import inherited_environment
from coord.cli.common import exits
from coord.cli.common import signals as waiting
from coord.cli.locks.job import Command, SignalState

RUNNER = [sys.executable, __file__]


async def main():
    """LEASE and GRACE in the environment give the times in seconds."""
    lease_s, grace_s = float(os.getenv("LEASE", "600")), float(os.getenv("GRACE", "0.1"))
    command = Command(
        sys.argv[1:], inherited_environment(), SignalState.current(), lambda: lease_s, grace_s
    )
    with waiting.signals() as arrived:
        await command.start()
        code = await run_while_held(command, lost=asyncio.Event().wait(), signals=arrived)
    return exits.TEMPORARY if code is None else code


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
