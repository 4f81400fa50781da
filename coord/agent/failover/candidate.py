"""Campaign while healthy, fence the previous leader, run a resource, and stop it in time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from coord.agent.checks import Monitor
from coord.agent.failover import handover, markers, priority, record
from coord.agent.failover.election import EXPIRY_GRACE_S, Election, Resource, ResourceError
from coord.agent.failover.outage import Tenure
from coord.agent.failover.predecessor import Outages, PredecessorCheck
from coord.agent.failover.record import Record
from coord.agent.tasks import Metric, Status
from coord.model import errors
from coord.model.errors import ConfigError, CoordError
from coord.model.paths import join
from coord.model.recipes import HOLDER
from coord_client import ConnectionState
from coord_client._holds.work import finish
from coord_client.recipes import LeaderElection
from coord_client.recipes.hold import first_of

if TYPE_CHECKING:
    from coord.agent.failover.commands import Commands
    from coord.agent.tasks import Report
    from coord_client import Client
    from coord_client.recipes import Hold

POLL_S: Final = 1.0
RETRY_S: Final = 1.0
"""The initial retry delay. Consecutive failures double the delay, up to ``RETRY_MAX_S``."""
RETRY_MAX_S: Final = 8.0
_SLOW_STOP_S: Final = 0.5
_UNFIT: Final = "not campaigning"
_PERMANENT: Final = (
    ConfigError,
    errors.AuthFailedError,
    errors.BadArgumentsError,
    errors.MisuseError,
    errors.NoAuthError,
    errors.NoChildrenForEphemeralsError,
)


async def campaign_while_fit(
    acquire: Callable[[], Awaitable[Hold]],
    wait_fit: Callable[[], Awaitable[None]],
    wait_unfit: Callable[[], Awaitable[None]],
) -> Hold:
    """Wait to be elected, leaving the queue whenever this host is unfit to lead."""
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
    def __init__(
        self,
        client: Client,
        election: Election,
        resource: Resource,
        report: Report,
        commands: Commands | None = None,
    ) -> None:
        self._client = client
        self._commands = commands
        self._election = election
        self._path = election.path
        self._recipe = LeaderElection(client, election.path, election.identity)
        self._resource = resource
        self._report = report
        self._own = Record.local(
            election.identity, resource.key, any_resource=resource.ends_with_process
        )
        self._outages = Outages(client, election.session_timeout_s)
        self._reloaded = asyncio.Event()
        self._state = "starting"
        self._monitor = Monitor(election.check, self._on_health)
        self._is_stopped = True
        self._pause_s = 0.0
        self._last_warning = ""
        self._has_new_warning = False

    async def run(self) -> int:
        """Campaign until cancelled. If the resource failed to stop, return 1 instead of raising
        CancelledError."""
        unregister = self._client.on_state(self._outages.on_state)
        advertising = asyncio.create_task(self._follow_priority(priority.advertise))
        try:
            async with self._monitor:
                while True:
                    await self._attempt()
        except asyncio.CancelledError:
            if self._is_stopped:
                raise
            return 1
        finally:
            unregister()
            advertising.cancel()
            await finish(asyncio.create_task(asyncio.wait([advertising])))

    def update(self, election: Election) -> None:
        """Apply new settings, which ``can_become`` must have accepted."""
        old, self._election = self._election, election
        self._monitor.replace(election.check)
        if (old.priority, old.preempt_after_s) != (election.priority, election.preempt_after_s):
            self._reloaded.set()
            self._reloaded = asyncio.Event()

    def status(self) -> Status:
        state, monitor = self._state, self._monitor
        summary = {
            "leading": f"leads at {self._path}",
            "keeping": f"the cluster has not confirmed the leadership of {self._path}",
            "standby": f"waits to be elected at {self._path}",
            "elected": f"is taking over at {self._path}",
        }.get(state, self._last_warning)
        if state == "starting" and not monitor.healthy and monitor.failure:
            state, summary = "unhealthy", monitor.failure
        elif state == "standby" and self._client.state is not ConnectionState.CONNECTED:
            state, summary = "disconnected", "cannot reach the cluster"
        if self._commands is not None:
            summary = "; ".join(filter(None, (summary, self._commands.summary)))
        leads = state in {"leading", "keeping"}
        metrics = [
            Metric("election_active", int(leads)),
            Metric("election_priority", self._election.priority),
        ]
        return Status(state, summary, state in {"leading", "standby", "elected"}, metrics)

    async def _follow_priority(
        self, work: Callable[[Client, Election, Report], Awaitable[None]]
    ) -> None:
        while True:
            reloaded = self._reloaded
            await first_of(work(self._client, self._election, self._report), reloaded.wait())

    async def _attempt(self) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            if not self._is_stopped:
                await self._clear()
            try:
                await self._lead(await self._campaign())
            finally:
                # Run the initial --on-standby if it is still pending: another host may now lead.
                if self._commands is not None and self._commands.awaits_role:
                    self._commands.start_as_standby()
        except _PERMANENT:
            raise
        except (CoordError, ResourceError) as error:
            if self._client.failure is not None:
                raise self._client.failure from None
            self._state = "retrying"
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
            # Do not repeat this message while attempts keep failing for the same reason.
            if self._has_new_warning or not self._last_warning:
                self._has_new_warning = False
                self._report("campaigning", f"waiting to be elected at {self._path}")
            self._state = "standby"
            preempting = asyncio.create_task(self._follow_priority(priority.preempt))
            try:
                return await self._recipe.campaign()
            finally:
                preempting.cancel()

        async def wait_unready() -> None:
            await first_of(self._wait_unfit(), self._start_as_standby())

        self._tidying = asyncio.create_task(self._tidy())
        try:
            hold = await campaign_while_fit(acquire, self._wait_ready, wait_unready)
        except BaseException:
            self._tidying.cancel()
            await finish(asyncio.create_task(asyncio.wait([self._tidying])))
            raise
        self._tidying.cancel()
        hold.defer_release()
        return hold

    async def _wait_ready(self) -> None:
        if self._commands is not None:
            if self._commands.awaits_role:
                await first_of(self._wait_fit(), self._start_as_standby())
            if await self._commands.wait_demoted():
                self._monitor.restart()  # --on-standby may have stopped the checked service.
        await self._wait_fit()

    async def _start_as_standby(self) -> None:
        """Start the initial --on-standby command when it is due. Wait forever if none is pending.

        When this process starts, the local service may still be the primary. The command is
        delayed, so that the service is not demoted if this host is elected at once. The command is
        due when this host is unfit, another host leads, or a request fails or times out.
        """
        if self._commands is None or not self._commands.awaits_role:
            await asyncio.Event().wait()
            return
        client, failover_s = self._client, self._election.session_timeout_s + EXPIRY_GRACE_S
        with contextlib.suppress(CoordError):
            while self.status().state not in {"unhealthy", "unavailable"}:
                leader = await client.exists(join(self._path, HOLDER), timeout_s=failover_s)
                if leader and leader.ephemeral_owner != client.session_id:
                    break
                await asyncio.sleep(POLL_S / 5)
        self._state = "starting"
        self._commands.start_as_standby()

    async def _tidy(self) -> None:
        """As a standby, stop any resource that an earlier process left here, and delete the
        ``active`` znode if it names this candidate."""
        while True:
            try:
                found = await record.read(self._client, self._path)
                leader = await self._recipe.holder()
                # Do nothing while a leader on this machine may be running the same resource.
                if not (
                    found
                    and leader
                    and found.shares_resource(self._own)
                    and found.token == leader.token
                ):
                    await self._clear()
                    if found and found.is_from(self._own):
                        await record.close(self._client, self._path, found, is_stopped=True)
                    return
            except (ConfigError, ResourceError) as error:
                self._warn("failed", str(error))
            except CoordError:
                pass  # Leave reporting cluster errors to the campaign.
            await asyncio.sleep(2 * POLL_S)

    async def _clear(self) -> None:
        self._is_stopped = await finish(asyncio.create_task(self._resource.clear()))
        if not self._is_stopped:
            raise ResourceError("the resource may still be running on this host; retrying the stop")

    async def _wait_fit(self) -> None:
        while True:
            if not self._monitor.healthy:
                self._state = "starting"
            await self._monitor.wait_healthy()
            if (problem := await self._resource.problem()) is None:
                return
            self._state = "unavailable"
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
        """Lead for one term. At its end, stop the resource and then resign."""
        tenure = Tenure(self._client, self._election, self._resource, hold)
        successor, has_started = "", False
        self._state = "elected"

        async def wait_handover() -> None:
            nonlocal successor
            successor = await handover.wait_requested(self._client, self._path, tenure.hold)
            self._report("handover", f"handing over to {successor or 'the next candidate'}")

        async def take_over() -> None:
            nonlocal successor, has_started
            await asyncio.wait([self._tidying])
            await self._clear()
            check = PredecessorCheck(
                self._client, self._election, self._resource, hold, self._report
            )
            successor = await check.run(self._own, self._outages.ended_at) or ""
            has_started = not successor

        async def work() -> None:
            # Take over before watching for handover requests, which must not interrupt fencing.
            await first_of(take_over(), self._wait_lost(hold))
            if has_started:
                self._last_warning, self._state = "", "leading"
                self._report("elected", f"elected at {self._path}", token=hold.token)
                await first_of(self._resource.serve(hold), self._hold_on(tenure, wait_handover))

        async def end() -> None:
            await asyncio.wait([term, self._tidying])
            self._state = "stopping"
            marking = asyncio.create_task(self._mark_stopping(tenure.hold))
            try:
                if has_started:
                    self._is_stopped = await self._resource.stop()
                resigning = self._client.spawn(self._resign(tenure, successor), "coord-resign")
            except BaseException:
                marking.cancel()
                raise
            resigning.add_done_callback(lambda _: marking.cancel())
            await asyncio.wait([resigning], timeout=self._client.cleanup_wait_s)
            if has_started:
                self._report("resigned", f"resigned at {self._path}", stopped=self._is_stopped)

        term = asyncio.create_task(first_of(work(), self._wait_unfit()))
        try:
            await asyncio.shield(term)
        except ResourceError as error:
            self._warn("failed", str(error))  # Log the cause before the stop, which can be slow.
            raise
        finally:
            term.cancel()
            await finish(asyncio.create_task(end()))

    async def _wait_lost(self, hold: Hold) -> None:
        await hold.wait_lost(margin_s=self._resource.margin_s)
        raise ResourceError(f"the leadership of {self._path} was lost or is about to expire")

    async def _hold_on(self, tenure: Tenure, wait_handover: Callable[[], Awaitable[None]]) -> None:
        """Return when a handover is requested. Raises ResourceError if the resource must stop."""
        while True:
            try:
                return await first_of(wait_handover(), self._wait_lost(tenure.hold))
            except ResourceError:
                if not self._resource.outlasts_hold:
                    raise
            self._state = "keeping"
            limit = "there is a successor" if self._resource.outlasts_outage else "it can expire"
            text = f"the leadership of {self._path} is not confirmed; staying active until {limit}"
            self._report.warning("keeping", text)
            await tenure.regain(self._own)
            self._resource.resume(tenure.hold, was_replaced=tenure.was_replaced)
            self._state = "leading"
            self._report("regained", f"leading at {self._path} again", token=tenure.hold.token)

    async def _mark_stopping(self, hold: Hold) -> None:
        """If the leadership is lost while the resource is still stopping, publish a znode that
        makes the successor wait."""
        await asyncio.sleep(_SLOW_STOP_S)
        await hold.wait_lost()
        with contextlib.suppress(CoordError):
            await markers.publish(self._client, self._path, markers.STOPPING)

    async def _resign(self, tenure: Tenure, successor: str) -> None:
        """Record the stop's result, then resign, so that the successor does not fence a host that
        stopped cleanly. During an outage, this waits for the cluster to return."""
        is_stopped = self._is_stopped
        try:
            while True:
                with contextlib.suppress(errors.SessionExpiredError, errors.OverloadedError):
                    found = await record.read(self._client, self._path)
                    if found and found.is_from(self._own) and found.token in tenure.tokens:
                        await record.close(self._client, self._path, found, is_stopped=is_stopped)
                    break
                await self._client.back_off(1)
            if not successor and tenure.hold.is_held:
                best = await priority.best(self._client, self._path)
                successor = best.identity if best else ""
        finally:
            await handover.release_to(tenure.hold, successor)

    def _on_health(self, healthy: bool, failure: str) -> None:
        if healthy:
            self._report("healthy", "the health check passes")
        else:
            self._report.warning("unhealthy", f"{_UNFIT}: {failure}")

    def _warn(self, event: str, message: str) -> None:
        if message != self._last_warning:
            self._last_warning, self._has_new_warning = message, True
            self._report.warning(event, message)
