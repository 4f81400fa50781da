"""Register an instance, publish its health, and drain it before its command is stopped."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
from dataclasses import dataclass
from typing import Any, Final

from coord.agent.checks import Check, Monitor
from coord.agent.jobs.holding import run_job
from coord.agent.jobs.job import inherited_environment
from coord.agent.tasks import Metric, Report, Status
from coord.model import errors
from coord.model.instances import SERVICES_ROOT, Instance
from coord.model.paths import check_path
from coord_client import Client, ConnectionState, Service
from coord_client._holds.work import finish

DRAIN_S: Final = 5.0
GRACE_S: Final = 10.0
_PUBLISH_DRAIN_S: Final = 5.0
"""The timeout for publishing a drain. It outlasts a typical Raft election, but limits a shutdown's
delay."""
_RETRY_REFUSED_S: Final = 5.0
_LABELS: Final = ("weight", "tags", "backup", "meta")
"""The fields of an instance that a reload changes in place."""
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

    @property
    def claims(self) -> frozenset[str]:
        """The resources that the task occupies. See ``Task.claims``."""
        instance = self.instance
        claims = {f"instance {self.root} {instance.service} {instance.id}"}
        if self.command:
            claims |= {f"endpoint {instance.endpoint}", f"command {self.command}"}
        return frozenset(claims)


async def run(client: Client, settings: RegisterSettings, report: Report) -> int | None:
    """Keep the instance registered until cancelled, or until the command ends."""
    registration = _Registration(client, settings, report)
    report.on_status(registration.status)
    report.on_reload(registration.take)
    return await registration.run()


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
            meta=instance.meta,
            healthy=self._was_healthy,
            root=settings.root,
        )
        self._monitor = Monitor(settings.check, self._on_health, self._on_failure)
        self._unpublished = asyncio.Event()
        self._new_failure: str | None = None

    def take(self, new: RegisterSettings) -> bool:
        old, instance = self._settings, new.instance
        is_same = (
            instance.endpoint == old.instance.endpoint
            and (instance.service, instance.id) == (old.instance.service, old.instance.id)
            and (new.root, new.command) == (old.root, old.command)
            # A running command's grace period cannot change.
            and (new.grace_s == old.grace_s or not new.command)
        )
        if is_same:
            self._settings = new
            self._monitor.replace(new.check)
            self._unpublished.set()
        return is_same

    def status(self) -> Status:
        is_connected = self._client.state is ConnectionState.CONNECTED
        is_registered, is_healthy = (
            is_connected and self._service.is_registered,
            self._monitor.healthy,
        )
        metrics = [
            Metric("instance_registered", is_registered),
            Metric("instance_healthy", is_healthy),
        ]
        if not is_healthy:
            reason = self._monitor.failure or "its checks have not passed often enough yet"
            return Status("unhealthy", f"{self._name}: {reason}", False, metrics)
        state = "healthy" if is_registered else "unregistered"
        return Status(state, self._name, is_registered, metrics)

    async def run(self) -> int | None:
        if self._settings.command and self._settings.check is None:
            message = (
                f"{self._name} has no health check and gets requests before its command listens;"
                " add --check-tcp"
            )
            self._report.warning("no_check", message, **self._fields)
        # The command starts first and independently: it must serve during an outage of coord too.
        job = asyncio.create_task(self._run_command())
        upkeep = [
            asyncio.create_task(self._register()),
            asyncio.create_task(self._publish_changes()),
        ]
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

    def _on_failure(self, failure: str) -> None:
        self._new_failure = failure
        self._unpublished.set()

    def _on_health(self, healthy: bool, failure: str) -> None:
        # Checks are expected to fail during startup. When the instance first becomes healthy,
        # ``failure`` is "", which clears the published failure message.
        if not healthy or not self._was_healthy:
            self._on_failure(failure)
        self._unpublished.set()
        self._report_health(healthy, failure)
        self._was_healthy |= healthy

    async def _publish_changes(self) -> None:
        async with self._monitor:
            while await self._unpublished.wait():
                self._unpublished.clear()
                failure, self._new_failure = self._new_failure, None
                wanted = self._settings.instance
                labels: dict[str, Any] = {name: getattr(wanted, name) for name in _LABELS}
                # Ignore timeouts: ``Service`` publishes its latest state when the cluster returns.
                try:
                    with contextlib.suppress(errors.OperationTimeoutError):
                        await self._service.set_health(self._monitor.healthy, failure, timeout_s=1)
                    with contextlib.suppress(errors.OperationTimeoutError):
                        await self._service.update(**labels, timeout_s=1)
                except errors.RequestError as error:
                    message = f"cannot update {self._name}: {error}"
                    self._report.warning("publish_failed", message, **self._fields)
                    if self._new_failure is None:  # ``Service`` discards a refused change.
                        self._new_failure = failure
                    await asyncio.sleep(_RETRY_REFUSED_S)
                    self._unpublished.set()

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
