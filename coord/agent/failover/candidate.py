"""Campaign while healthy, fence the previous leader, run a resource, and stop it in time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coord.agent.checks import Check, Monitor
from coord.agent.failover import handover, record
from coord.agent.failover.record import Record
from coord.agent.jobs.holding import finish, hold_environment, run_job
from coord.agent.jobs.job import inherited_environment
from coord.agent.tasks import connection_environment
from coord.model import errors
from coord.model.errors import ConfigError, CoordError
from coord.model.paths import check_path, join
from coord_client.recipes import LeaderElection
from coord_client.recipes.sequence import first_of

if TYPE_CHECKING:
    from coord.agent.tasks import Report
    from coord_client import Client
    from coord_client.recipes import Hold

POLL_S: Final = 1.0
RETRY_S: Final = 1.0
"""Pause after a failure. It doubles while failures follow each other, up to ``RETRY_MAX_S``."""
RETRY_MAX_S: Final = 8.0
FENCE_TIMEOUT_S: Final = 60.0
_UNFIT: Final = "not campaigning"
_PERMANENT: Final = (
    ConfigError,
    errors.AuthFailedError,
    errors.BadArgumentsError,
    errors.MisuseError,
    errors.NoAuthError,
    errors.NoChildrenForEphemeralsError,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Election:
    """Where and when to campaign. Raises ConfigError."""

    path: str
    identity: str
    check: Check | None = None
    fence_cmd: str | None = None
    fence_timeout_s: float = FENCE_TIMEOUT_S

    def __post_init__(self) -> None:
        try:
            check_path(self.path)
        except errors.BadArgumentsError as error:
            raise ConfigError(f"invalid --path: {error}") from None
        if not self.identity or not self.identity.isprintable():
            raise ConfigError("--identity must be printable text and not empty")
        if self.fence_cmd is not None and (not self.fence_cmd.strip() or "\0" in self.fence_cmd):
            raise ConfigError("--fence-cmd must be a shell command")
        if not self.fence_timeout_s > 0:
            raise ConfigError("--fence-timeout must be greater than zero")


class ResourceError(Exception):
    """The resource cannot run here now. The candidate resigns and campaigns again later."""


class Resource:
    """What the leader runs."""

    key = ""
    """Tells resources on one machine apart."""
    margin_s = 0.0
    """The resource is stopped when the session could expire within this time."""
    ends_with_session = True
    """Whether the resource may be assumed to have stopped once its leader's session has ended."""

    async def problem(self) -> str | None:
        """Why this host cannot run the resource now, if there is a reason. It is polled."""
        return None

    async def clear(self) -> bool:
        """Stop an instance that is left over on this host. Returns whether none is running."""
        return True

    async def serve(self, hold: Hold) -> None:
        """Start the resource and watch it until cancelled. Raises ResourceError."""
        raise NotImplementedError

    async def stop(self) -> bool:
        """Undo :meth:`serve`, however far it got. Returns whether the resource has stopped."""
        return True


async def campaign_while_fit(
    acquire: Callable[[], Awaitable[Hold]],
    wait_fit: Callable[[], Awaitable[None]],
    wait_unfit: Callable[[], Awaitable[None]],
) -> Hold:
    """Wait to be elected, leaving the queue whenever this host is unfit."""
    won: list[Hold] = []

    async def campaign() -> None:
        won.append(await acquire())

    try:
        while not won:
            await wait_fit()
            await first_of(campaign(), wait_unfit())
    except BaseException:
        for hold in won:
            with contextlib.suppress(CoordError):
                await hold.release()
        raise
    return won[0]


class Candidate:
    """One host's part in the election."""

    def __init__(
        self, client: Client, election: Election, resource: Resource, report: Report
    ) -> None:
        self._client = client
        self._election = election
        self._path = election.path
        self._recipe = LeaderElection(client, election.path, election.identity)
        self._resource = resource
        self._report = report
        self._own = Record.local(election.identity, resource.key)
        self._monitor = Monitor(election.check, self._on_health)
        self._is_stopped = True
        self._pause_s = 0.0
        self._last_warning = ""

    async def run(self) -> int:
        """Run until cancelled. Then returns 1, instead of raising, if a stop has failed."""
        try:
            async with self._monitor:
                while True:
                    await self._attempt()
        except asyncio.CancelledError:
            if self._is_stopped:
                raise
            return 1

    async def _attempt(self) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            if not self._is_stopped:
                await self._clear()
            await self._lead(await self._campaign())
        except _PERMANENT:
            raise
        except (CoordError, ResourceError) as error:
            if self._client.failure is not None:
                raise self._client.failure from None
            self._warn("failed", str(error))
            if loop.time() - began > 10 * RETRY_MAX_S:
                self._pause_s = 0.0
            self._pause_s = min(2 * self._pause_s or RETRY_S, RETRY_MAX_S)
            await asyncio.sleep(self._pause_s)
        else:
            self._pause_s = 0.0

    async def _campaign(self) -> Hold:
        async def acquire() -> Hold:
            if self._last_warning.startswith(_UNFIT):
                self._last_warning = ""
            if not self._last_warning:
                self._report("campaigning", f"waiting to be elected at {self._path}")
            return await self._recipe.campaign()

        self._tidying = asyncio.create_task(self._tidy())
        try:
            hold = await campaign_while_fit(acquire, self._wait_fit, self._wait_unfit)
        except BaseException:
            self._tidying.cancel()
            await finish(asyncio.create_task(asyncio.wait([self._tidying])))
            raise
        self._tidying.cancel()
        hold.defer_release()
        return hold

    async def _tidy(self) -> None:
        """As a standby, stop what an earlier process left here and delete its record."""
        while True:
            try:
                found = await record.read(self._client, self._path)
                leader = await self._recipe.holder()
                # A leader on this machine may be running the same resource.
                if not (
                    found
                    and leader
                    and (found.instance, found.token) == (self._own.instance, leader.token)
                ):
                    await self._clear()
                    if found and found.is_from(self._own):
                        await record.close(self._client, self._path, found, is_stopped=True)
                    return
            except (ConfigError, ResourceError) as error:
                self._warn("failed", str(error))
            except CoordError:
                pass  # The campaign reports trouble with the cluster.
            await asyncio.sleep(2 * POLL_S)

    async def _clear(self) -> None:
        self._is_stopped = await finish(asyncio.create_task(self._resource.clear()))
        if not self._is_stopped:
            raise ResourceError("the resource may still be running on this host; retrying the stop")

    async def _wait_fit(self) -> None:
        while True:
            await self._monitor.wait_healthy()
            if (problem := await self._resource.problem()) is None:
                return
            self._warn("unavailable", f"{_UNFIT}: {problem}")
            await asyncio.sleep(POLL_S)

    async def _wait_unfit(self) -> None:
        async def poll() -> None:
            while True:
                await asyncio.sleep(POLL_S)
                if problem := await self._resource.problem():
                    return self._warn("unavailable", f"{_UNFIT}: {problem}")

        await first_of(self._monitor.wait_unhealthy(), poll())

    async def _lead(self, hold: Hold) -> None:
        """One term. However it ends, the resource is stopped before the leadership is released."""
        successor, has_started = "", False

        async def work() -> None:
            nonlocal has_started
            await asyncio.wait([self._tidying])
            await self._take_over(hold)
            self._last_warning, has_started = "", True
            self._report("elected", f"elected at {self._path}", token=hold.token)
            await self._resource.serve(hold)

        async def wait_handover() -> None:
            nonlocal successor
            successor = await handover.wait_requested(self._client, self._path, hold)
            self._report("handover", f"handing over to {successor or 'the next candidate'}")

        async def wait_lost() -> None:
            await hold.wait_lost(self._resource.margin_s)
            raise ResourceError(f"the leadership of {self._path} was lost or is about to expire")

        async def end() -> None:
            await asyncio.wait([term, self._tidying])
            if has_started:
                self._is_stopped = await self._resource.stop()
            resigning = self._client.spawn(self._resign(hold, successor), "coord-resign")
            await asyncio.wait([resigning], timeout=self._client.cleanup_wait_s)
            if has_started:
                self._report("resigned", f"resigned at {self._path}", stopped=self._is_stopped)

        term = asyncio.create_task(
            first_of(work(), wait_lost(), wait_handover(), self._wait_unfit())
        )
        try:
            await asyncio.shield(term)
        finally:
            term.cancel()
            await finish(asyncio.create_task(end()))

    async def _take_over(self, hold: Hold) -> None:
        """Make sure that the resource runs nowhere, and record that it is about to run here."""
        await self._clear()
        old = await record.read(self._client, self._path)
        if old is not None and not old.is_from(self._own):
            name = old.identity or "an unknown host"
            if self._election.fence_cmd is not None:
                await self._fence(self._election.fence_cmd, old, hold)
            elif old.stop_failed or not self._resource.ends_with_session:
                what = "failed to stop it" if old.stop_failed else "did not confirm that it stopped"
                raise ResourceError(
                    f"not starting the resource: {name} {what}, and there is no --fence-cmd."
                    f" If it is stopped there, run: coord delete {join(self._path, record.NAME)}"
                )
        await record.write(self._client, self._path, hold, self._own, old)

    async def _fence(self, command: str, old: Record, hold: Hold) -> None:
        if not old.identity:
            raise ResourceError(f"cannot fence: {join(self._path, record.NAME)} is not valid")
        self._report("fencing", f"fencing {old.identity}", identity=old.identity, host=old.host)
        environment = {
            **inherited_environment(),
            **connection_environment(),
            **hold_environment(hold, self._path, "leader"),
            "COORD_FENCE_IDENTITY": old.identity,
            "COORD_FENCE_HOST": old.host,
        }
        # Standard output is reserved for --json.
        argv = ["/bin/sh", "-c", f"exec >&2\n{command}"]
        try:
            async with asyncio.timeout(self._election.fence_timeout_s):
                code = await run_job(argv, environment, grace_s=1, hold=hold)
            failure = "terminated" if code is None else code and f"exit status {code}"
        except TimeoutError:
            failure = f"timed out after {self._election.fence_timeout_s:g} s"
        except OSError as error:
            failure = str(error)
        if failure:
            raise ResourceError(f"not taking over: fencing {old.identity} failed: {failure}")

    async def _resign(self, hold: Hold, successor: str) -> None:
        """Update the record first, so that a clean stop is never fenced. Outlasts an outage."""
        is_stopped = self._is_stopped
        try:
            while True:
                with contextlib.suppress(errors.SessionExpiredError, errors.OverloadedError):
                    found = await record.read(self._client, self._path)
                    if found and found.is_from(self._own) and found.token == hold.token:
                        await record.close(self._client, self._path, found, is_stopped=is_stopped)
                    break
                await self._client.back_off(1)
        finally:
            await handover.release_to(hold, successor)

    def _on_health(self, healthy: bool, failure: str) -> None:
        if healthy:
            self._report("healthy", "the health check passes")
        else:
            self._report.warning("unhealthy", f"{_UNFIT}: {failure}")

    def _warn(self, event: str, message: str) -> None:
        if message != self._last_warning:
            self._last_warning = message
            self._report.warning(event, message)
