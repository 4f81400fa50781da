"""Register an instance, publish its health, and drain it before its command is stopped."""

from __future__ import annotations

import asyncio
import itertools
import math
from dataclasses import dataclass
from typing import Final

from coord.agent.checks import Check, Monitor
from coord.agent.jobs.holding import finish, run_job
from coord.agent.jobs.job import inherited_environment
from coord.agent.tasks import Report
from coord.model import errors
from coord.model.instances import SERVICES_ROOT, Instance
from coord.model.paths import check_path
from coord_client import Client, Service

DRAIN_S: Final = 5.0
GRACE_S: Final = 10.0
_PUBLISH_DRAIN_S: Final = 5.0
"""Outlasts an election, without letting an outage block the shutdown."""
_RETRY_REFUSED_S: Final = 5.0
_TEMPORARY_ERRORS: Final = (
    errors.ConnectionLostError,
    errors.NoSpaceError,
    errors.NotReadyError,
    errors.OperationTimeoutError,
    errors.OverloadedError,
    errors.SessionExpiredError,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterSettings:
    """What to register, how to check it, and the command that serves it. Raises ConfigError."""

    instance: Instance
    root: str = SERVICES_ROOT
    check: Check | None = None
    command: tuple[str, ...] = ()
    drain_s: float = DRAIN_S
    """How long consumers get to stop sending requests."""
    grace_s: float = GRACE_S
    """How long the command gets between SIGTERM and SIGKILL."""

    def __post_init__(self) -> None:
        try:
            check_path(self.root)
            self.instance.encode()
        except errors.BadArgumentsError as error:
            raise errors.ConfigError(str(error)) from None
        for option, seconds in (("--drain-time", self.drain_s), ("--grace", self.grace_s)):
            if not 0 <= seconds < math.inf:
                raise errors.ConfigError(f"{option} must be a duration of zero or more")
        if any("\0" in word for word in self.command):
            raise errors.ConfigError("the command contains a NUL character")


async def run(client: Client, settings: RegisterSettings, report: Report) -> int | None:
    """Keep the instance registered until cancelled, or until the command exits with a code."""
    return await _Registration(client, settings, report).run()


def _reason(error: errors.CoordError) -> str:
    is_timeout = isinstance(error, errors.OperationTimeoutError)
    return "the cluster did not answer" if is_timeout else str(error)


class _Registration:
    def __init__(self, client: Client, settings: RegisterSettings, report: Report) -> None:
        self._client = client
        self._settings = settings
        self._report = report
        instance = settings.instance
        self._name = f"instance {instance.id} of {instance.service}"
        self._fields = {"service": instance.service, "id": instance.id}
        self._was_healthy = settings.check is None
        self._service = Service(
            client,
            instance.service,
            address=instance.address,
            port=instance.port,
            id=instance.id,
            weight=instance.weight,
            tags=instance.tags,
            backup=instance.backup,
            healthy=self._was_healthy,
            root=settings.root,
        )

    async def run(self) -> int | None:
        if self._settings.command and self._settings.check is None:
            message = (
                f"{self._name} has no health check and gets requests before its command listens;"
                " add --check-tcp"
            )
            self._report.warning("no_check", message, **self._fields)
        # The command starts first and independently: it must serve during an outage of coord too.
        job = asyncio.create_task(self._run_command())
        upkeep = [asyncio.create_task(self._register()), asyncio.create_task(self._follow_check())]
        try:
            done, _ = await asyncio.wait([job, *upkeep], return_when=asyncio.FIRST_COMPLETED)
            return job.result() if job in done else done.pop().result()
        finally:
            for task in upkeep:
                task.cancel()
            try:
                if not job.done():
                    await self._drain()
            finally:
                await finish(asyncio.create_task(self._stop(job, upkeep)))

    async def _run_command(self) -> int:
        command = self._settings.command
        if not command:
            await asyncio.Event().wait()
        try:
            code = await run_job(command, inherited_environment(), grace_s=self._settings.grace_s)
        except OSError as error:
            message = f"cannot run {command[0]}: {error.strerror or error}"
            self._report.warning("command_failed", message, **self._fields)
            return 127 if isinstance(error, FileNotFoundError) else 126
        if code is None:
            message = f"{command[0]} was stopped because its guardian process died"
            self._report.warning("command_failed", message, **self._fields)
            return 1
        report = self._report.warning if code else self._report
        report("command_exited", f"{command[0]} exited with code {code}", code=code, **self._fields)
        return code

    async def _register(self) -> None:
        for attempt in itertools.count(1):
            try:
                await self._service.start()
                break
            except _TEMPORARY_ERRORS as error:
                if attempt == 1:
                    message = f"cannot register {self._name} yet: {error}"
                    self._report.warning("register_delayed", message, **self._fields)
                await self._client.back_off(attempt)
        self._report("registered", f"registered {self._name}", **self._fields)
        await asyncio.Event().wait()

    async def _follow_check(self) -> None:
        changed = asyncio.Event()
        unpublished: str | None = None

        def on_failure(failure: str) -> None:
            nonlocal unpublished
            unpublished = failure
            changed.set()

        def on_change(healthy: bool, failure: str) -> None:
            # A command that is still starting is expected to fail, so those failures are cleared.
            if not healthy or not self._was_healthy:
                on_failure(failure)
            changed.set()
            self._report_health(healthy, failure)
            self._was_healthy |= healthy

        async with Monitor(self._settings.check, on_change, on_failure) as monitor:
            while await changed.wait():
                changed.clear()
                failure, unpublished = unpublished, None
                # The service publishes its latest health when the cluster returns.
                try:
                    await self._service.set_health(monitor.healthy, failure, timeout_s=1)
                except errors.OperationTimeoutError:
                    continue
                except errors.RequestError as error:
                    message = f"cannot publish the health of {self._name}: {error}"
                    self._report.warning("publish_failed", message, **self._fields)
                    await asyncio.sleep(_RETRY_REFUSED_S)
                    changed.set()

    def _report_health(self, healthy: bool, failure: str) -> None:
        if healthy:
            self._report("healthy", f"{self._name} is healthy", **self._fields)
        else:
            report = self._report.warning if self._was_healthy else self._report
            message = f"{self._name} is unhealthy: {failure}"
            report("unhealthy", message, failure=failure, **self._fields)

    async def _drain(self) -> None:
        if not (self._service.is_registered and self._was_healthy):
            return
        try:
            await self._service.drain(_PUBLISH_DRAIN_S)
        except errors.CoordError as error:
            message = f"stopping {self._name} without draining: {_reason(error)}"
            self._report.warning("drain_failed", message, **self._fields)
            return
        drain_s = self._settings.drain_s
        self._report("draining", f"draining {self._name} for {drain_s:g} s", **self._fields)
        await asyncio.sleep(drain_s)

    async def _stop(self, job: asyncio.Task[int], upkeep: list[asyncio.Task[None]]) -> None:
        job.cancel()
        await asyncio.gather(job, *upkeep, return_exceptions=True)
        was_registered = self._service.is_registered
        try:
            await self._service.close(max(self._client.cleanup_wait_s, 0.01))
        except errors.CoordError as error:
            message = f"{self._name} may stay registered until its session ends: {_reason(error)}"
            self._report.warning("deregister_failed", message, **self._fields)
        else:
            if was_registered:
                self._report("deregistered", f"deregistered {self._name}", **self._fields)
