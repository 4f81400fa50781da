"""Run several tasks, restart those that fail, and change the set of tasks."""

from __future__ import annotations

import asyncio
import time
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.agent import waiting
from coord.agent.tasks import Event, Report, Status, Task
from coord.model.errors import CoordError

if TYPE_CHECKING:
    from coord_client import Client

RESTART_S: Final = 1.0
RESTART_MAX_S: Final = 30.0
INSPECT_WAIT_S: Final = 1.0


class NamedTask(NamedTuple):
    name: str
    task: Task

    @property
    def kind(self) -> str:
        """The name of the task's TOML table, such as "register"."""
        return self.name.partition(" ")[0]

    @property
    def claims(self) -> frozenset[str]:
        return self.task.claims or frozenset({self.name})


class Supervised:
    """Runs one task, and restarts it when it fails."""

    def __init__(
        self,
        client: Client,
        named: NamedTask,
        report_for: Callable[[str], Report],
        predecessors: Sequence[Supervised],
    ) -> None:
        self.client: Final = client
        self.named = named
        self.events: Final[Counter[tuple[str, str]]] = Counter()
        """The number of events, by name and level."""
        self._report_for = report_for
        self._report = Report(self._on_event)
        self._last_message = ""
        self._idle: Status | None = Status("starting")
        """The status while the task's function is not running."""
        self._is_stopping = False
        """Whether :meth:`stop` was called. ``running.cancelling()`` cannot tell, because an
        ``asyncio.timeout`` inside the task also cancels ``running``."""
        self.running: Final = asyncio.create_task(self._keep_running(list(predecessors)))

    @property
    def status(self) -> Status:
        if self._is_stopping:
            return Status("stopping", self._last_message)
        describe = self._report.hooks.status
        return self._idle or (describe() if describe else Status("running", self._last_message))

    def stop(self) -> None:
        """Tell the task to stop. A second call can interrupt its cleanup."""
        self._is_stopping = True
        self.running.cancel()

    def take(self, named: NamedTask) -> bool:
        """Offer changed settings to the running task. Returns whether it has adopted them."""
        take = self._report.hooks.reload
        if self._idle or take is None or named.task.run != self.named.task.run:
            return False
        if not named.claims & self.named.claims:
            return False
        try:
            if not take(named.task.settings):
                return False
        except Exception as error:  # noqa: BLE001 - A restart applies the settings too.
            self._report.warning("update_failed", f"restarting the task: {_describe(error)}")
            return False
        self.named = named
        self._report("updated", "applied the new settings without a restart")
        return True

    def inspect(self) -> asyncio.Future[None] | None:
        inspect = self._report.hooks.inspect
        return inspect() if inspect and not self._idle else None

    def refresh(self) -> None:
        if not self._idle and (refresh := self._report.hooks.refresh):
            refresh()

    def _on_event(self, event: Event) -> None:
        self.events[event.name, event.level] += 1
        self._last_message = event.message
        self._report_for(self.named.name).sink(event)

    async def _keep_running(self, predecessors: list[Supervised]) -> None:
        while predecessors:
            old = predecessors.pop()
            self._idle = Status("waiting", f"the previous {old.named.name} is stopping")
            await asyncio.wait([old.running])
        delay_s, report = RESTART_S, self._report
        while True:
            await self._wait_program()
            began = time.monotonic()
            problem = await self._run_once()
            self._idle = Status("failed", problem, ok=False) if problem else Status("finished")
            if self._is_stopping or self.client.failure is not None:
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

    async def _wait_program(self) -> None:
        """Wait until the task's program exists. Otherwise this host could win an election or a cron
        run and then be unable to do the work."""
        task, announced = self.named.task, ""
        # Search in a thread, because a file system that is being mounted can block.
        while task.program and (reason := await asyncio.to_thread(waiting.missing_program, task)):
            if reason != announced:
                self._idle, announced = waiting.announce(reason, self._report), reason
            await asyncio.sleep(waiting.POLL_S)

    async def _run_once(self) -> str:
        """Run the task. Return why it failed, or an empty string."""
        task = self.named.task
        self._idle, self._report = None, Report(self._on_event, is_supervised=True)
        try:
            code = await task.run(self.client, task.settings, self._report)
        except Exception as error:  # noqa: BLE001 - A bug in one task must not end the others.
            return _describe(error)
        return f"exit code {code}" if code else ""


def _describe(error: Exception) -> str:
    if isinstance(error, CoordError | OSError):
        return str(error) or type(error).__name__
    return f"internal error: {''.join(traceback.format_exception(error))}"


class Supervisor:
    """Runs the agent's tasks. ``report_for(name)`` returns the Report that logs a task's events."""

    def __init__(self, report_for: Callable[[str], Report]) -> None:
        self._report_for = report_for
        self.tasks: list[Supervised] = []
        """The current tasks, in the order given to :meth:`apply`."""
        self._retired: list[Supervised] = []

    @property
    def stopping(self) -> list[Supervised]:
        return [each for each in self._retired if not each.running.done()]

    def apply(self, client: Client, wanted: Sequence[NamedTask]) -> dict[str, int]:
        """Start, update and stop tasks, so that the tasks in ``wanted`` run on ``client``.

        This does not block. A new task waits for the stopping tasks that claim any of its
        resources. Returns how many tasks were started, stopped, updated and left unchanged.
        """
        spare = [each for each in self.tasks if each.client is client]
        kept: dict[int, Supervised] = {}
        held = {claim for each in spare for claim in each.named.claims}
        needed = {claim for each in wanted for claim in each.claims}

        def keep(fits: Callable[[Supervised, NamedTask], bool]) -> int:
            before = len(kept)
            for index, named in enumerate(wanted):
                if index not in kept and (old := next((s for s in spare if fits(s, named)), None)):
                    spare.remove(old)
                    old.named, kept[index] = named, old
            return len(kept) - before

        def trades(old: NamedTask, new: NamedTask) -> bool:
            """Whether the task both takes a resource from another task and gives one to another.

            Such a task is restarted. A running task may keep its old resource until the new one is
            free, so two tasks that swapped resources would wait for each other.
            """
            return bool((new.claims - old.claims) & held and (old.claims - new.claims) & needed)

        unchanged = keep(lambda old, named: old.named.task == named.task)
        updated = keep(lambda old, named: not trades(old.named, named) and old.take(named))
        stopped = len(self.tasks) - len(kept)
        self.tasks = [each for each in self.tasks if each not in kept.values()]
        self.stop()
        self.tasks = [kept.get(i) or self._start(client, each) for i, each in enumerate(wanted)]
        started = len(wanted) - len(kept)
        return {"started": started, "stopped": stopped, "updated": updated, "unchanged": unchanged}

    def stop(self) -> None:
        for each in self.tasks:
            each.stop()
        self.tasks, self._retired = [], [*self.stopping, *self.tasks]

    def inspect(self) -> list[asyncio.Future[None]]:
        """Start to bring the tasks' statuses up to date."""
        return [started for each in self.tasks if (started := each.inspect())]

    async def wait_inspected(self) -> None:
        """Bring the statuses up to date. The wait is limited, because a task's I/O may hang."""
        if started := self.inspect():
            await asyncio.wait(started, timeout=INSPECT_WAIT_S)

    async def wait_stopped(self, client: Client) -> None:
        if running := [each.running for each in self.stopping if each.client is client]:
            await asyncio.wait(running)

    def hurry(self) -> None:
        for each in self.stopping:
            each.stop()

    def _start(self, client: Client, named: NamedTask) -> Supervised:
        predecessors = [each for each in self.stopping if each.named.claims & named.claims]
        return Supervised(client, named, self._report_for, predecessors)
