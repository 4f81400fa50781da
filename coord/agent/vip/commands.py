"""Run the commands of ``--on-gain`` and ``--on-loss``, one at a time and in order."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from coord.agent.shell import failure_of
from coord.agent.tasks import connection_environment

if TYPE_CHECKING:
    from coord.agent.tasks import Report

TIMEOUT_S: Final = 60.0


class Commands:
    """The commands run in the background, so that a slow one never delays an address."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self._last: asyncio.Task[None] | None = None

    def start(self, option: str, command: str | None, variables: Mapping[str, str]) -> None:
        """Run ``command``, if there is one, after those that were started before."""
        if command is not None:
            pairs = {**connection_environment(), **variables}.items()
            exports = " ".join(f"{name}={shlex.quote(value)}" for name, value in pairs)
            script = f"export {exports}\n{command}"
            self._last = asyncio.create_task(self._run(option, script, self._last))

    async def _run(self, option: str, script: str, previous: asyncio.Task[None] | None) -> None:
        if previous is not None:
            await previous
        if failure := await failure_of(script, TIMEOUT_S):
            text = f"the {option} command {failure.text}"
            self._report.warning("command_failed", text, option=option, code=failure.code)
        else:
            self._report("command_finished", f"ran the {option} command", option=option)

    async def wait(self) -> None:
        """Wait for all commands. Cancellation kills the one that is running."""
        if self._last is not None:
            await self._last
