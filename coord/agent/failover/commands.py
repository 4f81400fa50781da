"""Run the commands of ``--on-gain``, ``--on-loss`` and ``--on-standby``, one at a time.

A change of role does not interrupt a command, and hosts do not wait for each other's commands. So
a former leader's slow ``--on-gain`` can finish last, and take a shared resource away from the new
leader. To repair this, the former leader creates the znode ``late``, which makes the new leader run
``--on-gain`` again.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coord.agent.failover.election import check_shell_command
from coord.agent.failover.record import SHARED
from coord.agent.jobs.holding import hold_environment
from coord.agent.shell import failure_of
from coord.agent.tasks import connection_environment
from coord.model.errors import CoordError, NodeExistsError, NoNodeError, SessionExpiredError
from coord.model.paths import join

if TYPE_CHECKING:
    from coord.agent.tasks import Report
    from coord_client import Client
    from coord_client.recipes import Hold

TIMEOUT_S: Final = 60.0
_RETRY_S: Final = 5.0


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandSettings:
    """The shell commands for changes of role. Raises ConfigError."""

    on_gain: str | None = None
    on_loss: str | None = None
    on_standby: str | None = None
    """Runs after ``on_loss``, and when a host starts as a standby, since it may have led before."""

    def __post_init__(self) -> None:
        check_shell_command("--on-gain", self.on_gain)
        check_shell_command("--on-loss", self.on_loss)
        check_shell_command("--on-standby", self.on_standby)


class Commands:
    """Runs the role commands in the background, so that they do not delay a resignation."""

    def __init__(
        self, client: Client, path: str, settings: CommandSettings, report: Report
    ) -> None:
        self.settings = settings
        self.variables: Mapping[str, str] = {}
        self.summary = ""
        """Status text: which command is running, or how the last one failed. Otherwise empty."""
        self._client = client
        self._path = path
        self._late = join(path, "late")
        self._report = report
        self._hold: Hold | None = None
        """This host's leadership. :meth:`gain` sets it and :meth:`lose` clears it."""
        self._has_role = False
        self._gains = 0
        self._gain_revision = 0
        """A revision that precedes the last --on-gain. A ``late`` znode reruns the command only if
        its mzxid is higher."""
        self._resumed = asyncio.Event()
        self._is_late = False
        """Whether to create ``late``, because --on-gain ended while another host may have led."""
        self._last: asyncio.Task[None] | None = None
        self._demoting: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._telling: asyncio.Task[None] | None = None

    @property
    def awaits_role(self) -> bool:
        """Whether the decision to run --on-standby at startup is still pending."""
        return not self._has_role and self.settings.on_standby is not None

    def start_as_standby(self) -> None:
        """Make standby this host's initial role, and queue ``--on-standby``."""
        self._has_role = True
        self._demote({})

    async def wait_demoted(self) -> bool:
        """Wait for ``--on-standby``. Returns whether it has run since the last call."""
        if self._demoting is None:
            return False
        await asyncio.wait([self._demoting])
        self._demoting = None
        return True

    def gain(self, hold: Hold) -> None:
        """Queue ``--on-gain``, because this host has become leader or must reassert that role."""
        self._hold, self._has_role, self._gain_revision = hold, True, hold.token
        self._gains += 1
        if (command := self.settings.on_gain) is None:
            return
        number, variables = self._gains, self._environment(hold)

        async def run() -> None:
            # Skip the command if the role changed while it was queued.
            if self._hold is not None and number == self._gains:
                await self._run("--on-gain", command, variables)
                self._is_late = self._confirmed_hold() is None
                self._tell_if_late()

        self._enqueue(run)
        self._watching = self._watching or asyncio.create_task(self._watch_late())

    def resume(self, hold: Hold, *, was_replaced: bool) -> None:
        if self._hold is not None:
            self._hold, self._is_late = hold, False
            self._resumed.set()
            if was_replaced:
                self.gain(hold)

    def lose(self) -> None:
        hold, self._hold = self._hold, None
        if self._watching is not None:
            self._watching.cancel()
            self._watching = None
        if hold is not None:
            self._tell_if_late()
            variables = self._environment(hold)
            self._run_as_standby("--on-loss", self.settings.on_loss, variables)
            self._demote(variables)

    async def wait(self) -> None:
        """Wait for all commands. Cancellation kills the one that is running."""
        if self._last is not None:
            await self._last
        if self._telling is not None:
            await asyncio.wait([self._telling], timeout=self._client.cleanup_wait_s)

    def _confirmed_hold(self) -> Hold | None:
        return self._hold if self._hold is not None and self._hold.is_held else None

    def _environment(self, hold: Hold) -> dict[str, str]:
        return {**self.variables, **hold_environment(hold, self._path, "leader")}

    def _demote(self, variables: Mapping[str, str]) -> None:
        if self.settings.on_standby is not None:
            self._run_as_standby("--on-standby", self.settings.on_standby, variables)
            self._demoting = self._last

    def _run_as_standby(self, option: str, command: str | None, base: Mapping[str, str]) -> None:
        if command is not None:
            variables = {**self.variables, **base, "COORD_PATH": self._path}
            self._enqueue(lambda: self._run(option, command, variables | {"COORD_ROLE": "standby"}))

    def _enqueue(self, work: Callable[[], Awaitable[None]]) -> None:
        async def run(previous: asyncio.Task[None] | None) -> None:
            if previous is not None:
                await previous
            await work()

        self._last = asyncio.create_task(run(self._last))

    async def _run(self, option: str, command: str, variables: Mapping[str, str]) -> None:
        variables = {**connection_environment(), **variables}
        self.summary = f"running the {option} command"
        if failure := await failure_of(command, TIMEOUT_S, variables):
            self.summary = f"the {option} command {failure.text}"
            self._report.warning("command_failed", self.summary, option=option, code=failure.code)
        else:
            self.summary = ""
            self._report("command_finished", f"ran the {option} command", option=option)

    def _tell_if_late(self) -> None:
        if self._is_late and self._hold is None:
            self._is_late = False
            with contextlib.suppress(CoordError):  # The client is closed, so the task is ending.
                self._telling = self._client.spawn(self._tell_late(), "coord-late")

    async def _tell_late(self) -> None:
        while True:
            try:
                try:
                    await self._client.set(self._late, b"", timeout_s=math.inf)
                except NoNodeError:
                    await self._client.create(self._late, acl=SHARED, timeout_s=math.inf)
            except (NodeExistsError, SessionExpiredError):
                await self._client.back_off(1)
                continue
            except CoordError as error:
                text = f"cannot ask the leader to run its --on-gain command again: {error}"
                self._report.warning("late_failed", text)
            return

    async def _watch_late(self) -> None:
        client, znode = self._client, self._late
        while True:
            with contextlib.suppress(CoordError), contextlib.closing(client.watch(znode)) as stream:
                await stream.wait_established()
                while True:
                    stat = await client.exists(znode, timeout_s=math.inf)
                    if (hold := self._confirmed_hold()) is None:
                        # Wait until this host is sure that it leads: ``late`` may be for another
                        # leader.
                        self._resumed.clear()
                        await self._resumed.wait()
                        continue
                    if stat:
                        # Queue --on-gain before deleting ``late``. The reply to the delete may be
                        # lost, or arrive after the leadership has ended.
                        if stat.mzxid > self._gain_revision:
                            text = "the --on-gain command of a former leader has ended only now"
                            self._report.warning("late_gain", f"{text}; running it here again")
                            self.gain(hold)
                            self._gain_revision = stat.mzxid
                        await client.delete(znode, version=stat.version)
                    if await anext(stream, None) is None:
                        break
            await asyncio.sleep(_RETRY_S)
