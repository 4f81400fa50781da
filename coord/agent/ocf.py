"""Start, monitor and stop a resource through an OCF resource agent."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final
from xml.etree import ElementTree as ET

from coord.agent.failover import watchdog
from coord.agent.failover.election import Resource, ResourceError
from coord.agent.jobs.guardian import now
from coord.agent.jobs.holding import hold_environment
from coord.agent.jobs.job import inherited_environment
from coord.agent.shell import kill_group
from coord.agent.tasks import MissingFileError, connection_environment
from coord.model.errors import ConfigError
from coord.model.user_input import parse_duration_s
from coord_client._holds.work import finish
from coord_client.recipes.hold import first_of

if TYPE_CHECKING:
    from coord.agent.tasks import Report
    from coord_client.recipes import Hold

TIMEOUT_S: Final = 20.0
"""The default timeout of an action that has none in the resource agent's metadata."""
MONITOR_INTERVAL_S: Final = 10.0

_RENEW_INTERVAL_S: Final = 0.5
_WATCHDOG_DELAY_S: Final = 0.4
"""When the lease runs low, this process should stop the resource. The watchdog waits this much
longer before it does so instead."""

_NOT_INSTALLED: Final = 5
_NOT_RUNNING: Final = 7
_ABSENT: Final = frozenset({_NOT_INSTALLED, _NOT_RUNNING})
"""The monitor action's exit codes for a stopped resource. "Not installed" counts, because the
resource's program may be on shared storage that a standby has not mounted."""
_RUNNING: Final = frozenset({0, 190})
_MISCONFIGURED: Final = frozenset({2, 3, 4, 5, 6})
"""Exit codes that suggest a configuration error."""
_TIMED_OUT: Final = 1_000
_CODES: Final = {
    1: "generic error",
    2: "invalid arguments",
    3: "action not implemented",
    4: "insufficient privileges",
    5: "not installed",
    6: "not configured",
    7: "not running",
    8: "running in the promoted role",
    9: "failed in the promoted role",
}


def _root() -> Path:
    return Path(os.environ.get("OCF_ROOT") or "/usr/lib/ocf")


def find_agent(name: str) -> Path:
    """Resolve ``[[ocf:]PROVIDER:]TYPE`` or a path. Raises ConfigError."""
    if "/" in name:
        path = Path(name).absolute()
    else:
        provider, _, kind = name.removeprefix("ocf:").rpartition(":")
        path = _root() / "resource.d" / (provider or "heartbeat") / kind
    if "\0" in name or not (os.path.isfile(path) and os.access(path, os.X_OK)):  # noqa: PTH113
        text = f"--ocf: no resource agent {name!r}: {path} is not an executable file"
        raise MissingFileError(text)
    return path


@dataclass(frozen=True, slots=True, kw_only=True)
class OcfSettings:
    """The options of an OCF resource. Raises ConfigError."""

    agent: Path
    instance: str
    parameters: tuple[str, ...] = ()
    """The resource's parameters, each as NAME=VALUE."""
    interval_s: float = MONITOR_INTERVAL_S
    timeout_s: float | None = None
    assume_stopped: bool = False

    def __post_init__(self) -> None:
        if not re.fullmatch(r"\w[\w.-]*", self.instance, re.ASCII):
            raise ConfigError("--ocf-instance may contain only letters, digits, '_', '.' and '-'")
        for each in self.parameters:
            if not re.fullmatch(r"[\w-]+=[^\0]*", each, re.ASCII):
                raise ConfigError(f"--ocf-param needs NAME=VALUE, not {each!r}")
        if len(self.values) < len(self.parameters):
            raise ConfigError("--ocf-param gives the same parameter twice")
        if not self.interval_s > 0 or (self.timeout_s is not None and not self.timeout_s > 0):
            raise ConfigError("--ocf-interval and --ocf-timeout must be greater than zero")

    @property
    def values(self) -> dict[str, str]:
        return dict(each.split("=", 1) for each in self.parameters)

    def can_become(self, other: OcfSettings) -> bool:
        """Whether ``other`` describes the same resource, which can then keep running."""
        mine = self.agent, self.instance, self.values
        return mine == (other.agent, other.instance, other.values)


class OcfResource(Resource):
    """A resource that an OCF agent controls. Call :meth:`load` first.

    Actions run without a guardian process, which would kill the daemons that they start.
    """

    def __init__(self, settings: OcfSettings, path: str, grace_s: float, report: Report) -> None:
        self.key = repr((str(settings.agent), settings.instance, sorted(settings.parameters)))
        self.margin_s = grace_s
        self.ends_with_session = settings.assume_stopped
        self._settings = settings
        self._path = path
        self._report = report
        self._name = f"{settings.agent.name} resource {settings.instance}"
        self._timeouts: dict[str, float] = {}
        self._term: dict[str, str] = {}
        self._watchdog: watchdog.Watchdog | None = None
        self._start_failed = False
        self._updated = asyncio.Event()

    def update(self, settings: OcfSettings) -> None:
        """Apply new settings, which ``can_become`` must have accepted."""
        self._settings, self.ends_with_session = settings, settings.assume_stopped
        self._updated.set()

    async def load(self) -> None:
        """Check the parameters against the resource agent's metadata. Raises ConfigError."""
        agent = self._settings.agent
        try:
            done = await asyncio.to_thread(
                subprocess.run,
                [str(agent), "meta-data"],
                env=self._environment("meta-data"),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                timeout=TIMEOUT_S,
            )
            metadata = ET.fromstring(done.stdout.strip())  # noqa: S314 - from a program that we run
        except (OSError, subprocess.TimeoutExpired, ET.ParseError) as error:
            raise ConfigError(f"--ocf: '{agent} meta-data' gave no metadata: {error}") from None
        known = {each.get("name", ""): each for each in metadata.iterfind("parameters/parameter")}
        given = self._settings.values
        for name in given:
            if name not in known and not name.startswith(("CRM_meta_", "trace_")):
                names = ", ".join(known) or "none"
                raise ConfigError(f"--ocf-param: {agent.name} has no {name!r}; it has: {names}")
        for name, each in known.items():
            has_default = any(content.get("default") for content in each.iterfind("content"))
            if each.get("required") == "1" and name not in given and not has_default:
                raise ConfigError(f"{agent.name} needs --ocf-param {name}=VALUE")
        for action in metadata.iterfind("actions/action"):
            with contextlib.suppress(ValueError):
                timeout_s = parse_duration_s(action.get("timeout", "")) or TIMEOUT_S
                self._timeouts.setdefault(action.get("name", ""), timeout_s)

    async def clear(self) -> bool:
        """Stop the resource unless a probe finds it stopped. Return whether it is stopped now.
        Raises ConfigError if the probe finds it misconfigured."""
        code = await self._act("monitor")
        if code in _ABSENT:
            return True
        if code in _MISCONFIGURED:
            raise ConfigError(self._failure("monitor", code))
        return await self.stop()

    async def serve(self, hold: Hold) -> None:
        self._term = hold_environment(hold, self._path, "leader")
        argv = [str(self._settings.agent), "stop"]
        try:
            self._watchdog = dog = watchdog.Watchdog(
                argv, self._environment("stop"), self._timeout_s("stop")
            )
        except OSError as error:
            raise ResourceError(f"the watchdog process failed to start: {error}") from None

        async def renew() -> None:
            margin_s = self.margin_s - _WATCHDOG_DELAY_S
            while dog.renew(now() + hold.remaining_s - margin_s):  # noqa: ASYNC110
                await asyncio.sleep(_RENEW_INTERVAL_S)
            raise ResourceError(f"the watchdog of {self._name} has exited")

        await first_of(renew(), self._run())

    async def _run(self) -> None:
        self._start_failed = True  # A cancelled start counts as failed.
        if code := await self._act("start"):
            kind = ConfigError if code in _MISCONFIGURED else ResourceError
            raise kind(self._failure("start", code))
        self._start_failed = False
        self._report("started", f"started {self._name}")
        while (code := await self._act("monitor", self._settings.interval_s)) in _RUNNING:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._settings.interval_s):
                    await self._updated.wait()
            self._updated.clear()
        raise ResourceError(self._failure("monitor", code))

    async def stop(self) -> bool:
        """Run the stop action. Return whether the resource has stopped."""
        if self._watchdog is not None:
            await asyncio.to_thread(self._watchdog.dismiss)
            self._watchdog = None
        code = await self._act("stop")
        self._term = {}
        # Whatever made a start fail, such as a missing program, often makes the stop fail too. Then
        # trust the monitor action, because a failed stop could keep the other hosts from starting.
        if code in {0, _NOT_RUNNING} or (
            self._start_failed and await self._act("monitor") in _ABSENT
        ):
            self._report("stopped", f"stopped {self._name}")
            return True
        self._report.warning("stop_failed", self._failure("stop", code))
        return False

    async def _act(self, action: str, interval_s: float = 0) -> int:
        """Run an action. A timeout or cancellation kills its process group."""
        try:
            # Use Popen: cancelling an asyncio process start would kill only the group's leader.
            process = subprocess.Popen(  # noqa: ASYNC220
                [self._settings.agent, action],
                env=self._environment(action, interval_s),
                stdin=subprocess.DEVNULL,
                stdout=sys.__stderr__,
                start_new_session=True,
            )
        except OSError as error:
            self._report.warning("action_failed", f"cannot run {self._settings.agent}: {error}")
            return 1
        if self._watchdog is not None:
            self._watchdog.set_action(process.pid)
        try:
            return await _wait(process, self._timeout_s(action))
        finally:
            if process.returncode is None:
                kill_group(process.pid)
                # Limit the wait, because the action may be stuck in the kernel.
                await finish(asyncio.create_task(_wait(process, TIMEOUT_S)))
            if self._watchdog is not None:
                self._watchdog.set_action(0)

    def _timeout_s(self, action: str) -> float:
        return self._settings.timeout_s or self._timeouts.get(action, TIMEOUT_S)

    def _environment(self, action: str, interval_s: float = 0) -> dict[str, str]:
        agent = self._settings.agent
        return {
            **inherited_environment(),
            **connection_environment(),
            **self._term,
            "OCF_ROOT": str(_root()),
            "OCF_RA_VERSION_MAJOR": "1",
            "OCF_RA_VERSION_MINOR": "1",
            "OCF_RESOURCE_INSTANCE": self._settings.instance,
            "OCF_RESOURCE_PROVIDER": agent.parent.name,
            "OCF_RESOURCE_TYPE": agent.name,
            "OCF_RESKEY_CRM_meta_timeout": str(round(self._timeout_s(action) * 1_000)),
            "OCF_RESKEY_CRM_meta_interval": str(round(interval_s * 1_000)),
            **{f"OCF_RESKEY_{name}": value for name, value in self._settings.values.items()},
        }

    def _failure(self, action: str, code: int) -> str:
        if code == _TIMED_OUT:
            reason = f"timed out after {self._timeout_s(action):g} s"
        elif code < 0:
            reason = f"killed by signal {-code}"
        else:
            reason = f"{_CODES.get(code, 'unknown error')} (exit status {code})"
        return f"{action} of {self._name} failed: {reason}"


async def _wait(process: subprocess.Popen[bytes], timeout_s: float) -> int:
    began = now()
    while (code := process.poll()) is None:
        if (elapsed_s := now() - began) > timeout_s:
            return _TIMED_OUT
        await asyncio.sleep(min(0.005 + elapsed_s / 10, 0.1))
    return code
