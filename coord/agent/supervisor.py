"""Run several tasks on one client, restart those that fail, and change the set of tasks."""

from __future__ import annotations

import asyncio
import time
import traceback
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.agent.tasks import Report, Task
from coord.model.errors import CoordError

if TYPE_CHECKING:
    from coord_client import Client

RESTART_S: Final = 1.0
RESTART_MAX_S: Final = 30.0


class NamedTask(NamedTuple):
    """A task and its name in the log."""

    name: str
    task: Task


class Supervisor:
    """The running tasks. ``report_for`` returns the Report of a task name."""

    def __init__(self, client: Client, report_for: Callable[[str], Report]) -> None:
        self._client = client
        self._report_for = report_for
        self._running: dict[asyncio.Task[None], Task] = {}

    async def apply(self, wanted: Sequence[NamedTask]) -> dict[str, int]:
        """Run exactly ``wanted``. Returns the numbers of started, stopped and unchanged tasks.

        Old tasks stop first, because a changed task may need the same port or znode.
        """
        tasks = [each.task for each in wanted]
        old = [running for running, task in self._running.items() if task not in tasks]
        await self._stop(old)
        new = [each for each in wanted if each.task not in self._running.values()]
        for name, task in new:
            running = asyncio.create_task(self._keep_running(task, self._report_for(name)))
            self._running[running] = task
        return {"started": len(new), "stopped": len(old), "unchanged": len(wanted) - len(new)}

    def hurry(self) -> None:
        """Interrupt the cleanup of the tasks that are stopping."""
        for running in self._running:
            if running.cancelling():
                running.cancel()

    async def _stop(self, old: Sequence[asyncio.Task[None]]) -> None:
        for running in old:
            running.cancel()
        for running in old:
            await asyncio.wait([running])
            del self._running[running]

    async def _keep_running(self, task: Task, report: Report) -> None:
        delay_s, this = RESTART_S, asyncio.current_task()
        assert this is not None
        while True:
            began = time.monotonic()
            try:
                code = await task.run(self._client, task.settings, report)
            except (CoordError, OSError) as error:
                problem = str(error)
            except Exception as error:  # noqa: BLE001 - A bug in one task must not end the others.
                problem = f"internal error: {''.join(traceback.format_exception(error))}"
            else:
                problem = f"exit code {code}" if code else ""
            if this.cancelling() or self._client.failure is not None:
                if problem:
                    report.warning("task_failed", f"task ended: {problem}", error=problem)
                return
            if not problem:
                report("task_finished", "task finished")
                return
            if time.monotonic() - began > RESTART_MAX_S:
                delay_s = RESTART_S
            text = f"task failed: {problem}; restarting in {delay_s:g} s"
            report.warning("task_failed", text, error=problem, restart_s=delay_s)
            await asyncio.sleep(delay_s)
            delay_s = min(delay_s * 2, RESTART_MAX_S)
