"""What a new leader does about a predecessor that has not confirmed its stop."""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Final

from coord.agent.failover import markers, priority, record
from coord.agent.failover.election import EXPIRY_GRACE_S, Election, Resource, ResourceError
from coord.agent.failover.record import Record
from coord.agent.jobs.guardian import now
from coord.agent.jobs.holding import hold_environment, run_job
from coord.agent.jobs.job import inherited_environment
from coord.agent.tasks import connection_environment
from coord.model.paths import join
from coord_client import ConnectionState

if TYPE_CHECKING:
    from coord.agent.tasks import Report
    from coord_client import Client
    from coord_client.recipes import Hold

CONFIRM_S: Final = 2.0
"""The minimum wait for a silent predecessor to confirm its stop before it is fenced."""
RETURN_S: Final = 10.0
"""How long after its own outage a new leader may wait for its predecessor to reconnect."""
_POLL_S: Final = 0.2


class Outages:
    """Notices when this host returns from an outage that could have ended another's session."""

    def __init__(self, client: Client, session_timeout_s: float) -> None:
        self._client = client
        self._heartbeat_s = session_timeout_s / 3
        self._serious_at: float | None = None
        self.ended_at = -math.inf
        self.on_state(client.state, session_timeout_s)

    def on_state(self, state: ConnectionState, remaining_s: float = 0) -> None:
        if state is ConnectionState.CONNECTED:
            if self._serious_at is not None and now() >= self._serious_at:
                self.ended_at = now()
            self._serious_at = None
        elif self._serious_at is None:
            # Compute when another host's session could expire. Its last heartbeat can be one
            # interval older than ours.
            remaining_s = remaining_s or self._client.hold_remaining_s
            self._serious_at = now() + remaining_s - self._heartbeat_s + EXPIRY_GRACE_S


class PredecessorCheck:
    def __init__(
        self, client: Client, election: Election, resource: Resource, hold: Hold, report: Report
    ) -> None:
        self._client = client
        self._election = election
        self._path = election.path
        self._resource = resource
        self._hold = hold
        self._report = report

    async def run(self, own: Record, outage_ended_at: float) -> str | None:
        """Wait for or fence the predecessor if needed, then write the ``active`` znode.

        Returns None on success, or the identity of a candidate that should lead instead. Raises
        ResourceError.
        """
        old = await record.read(self._client, self._path)
        if old is not None and not old.is_from(own):
            # Yield to a candidate of higher priority, as the previous leader may have chosen no
            # successor. Do not yield if this candidate has the previous leader's identity. The
            # other candidate could yield back to that identity (see below), in an endless loop.
            best = await priority.best(self._client, self._path)
            if best and best.priority > self._election.priority and old.identity != own.identity:
                self._report("yielding", f"yielding to {best.identity}, whose priority is higher")
                return best.identity
            old, is_back = await self._wait_for(old, outage_ended_at)
            if old is not None and is_back:
                self._report("yielding", f"yielding to {old.identity}, the previous leader")
                return old.identity
            if old is not None:
                await self._exclude(old)
        await record.write(self._client, self._path, self._hold, own)
        return None

    async def _wait_for(self, old: Record, outage_ended_at: float) -> tuple[Record | None, bool]:
        """Give the predecessor time to confirm its stop. Return its record (None once stopped) and
        a flag. The flag is true if the predecessor is campaigning again and should lead."""
        fences = self._election.fence_cmd is not None
        is_patient = fences or self._resource.outlasts_outage
        deadline = max(
            now() + CONFIRM_S if fences else 0, outage_ended_at + RETURN_S if is_patient else 0
        )
        is_reported = False
        while True:
            # A host records its stop before it deletes its "stopping" znode. List the
            # children first, so that the record is up to date if that znode has been deleted.
            names = await self._client.children(self._path, timeout_s=math.inf)
            found = await record.read(self._client, self._path)
            if found is None or found.stop_failed:
                return found, False
            if is_patient and found.identity != self._election.identity:
                waiting = await priority.waiting(self._client, self._path, names)
                if any(each.identity == found.identity for each in waiting):
                    return found, True
            if now() >= deadline and not markers.has_any(names, markers.STOPPING):
                return found, False
            if not is_reported:
                is_reported = True
                name = old.identity or "an unknown host"
                self._report("awaiting", f"waiting to hear from {name}, the previous leader")
            await asyncio.sleep(_POLL_S)

    async def _exclude(self, old: Record) -> None:
        if self._election.fence_cmd is not None:
            failure = await self._fence(self._election.fence_cmd, old)
            if not failure:
                self._report("fenced", f"fenced {old.identity}", identity=old.identity)
            elif await record.read(self._client, self._path) is not None:
                raise ResourceError(f"not taking over: fencing {old.identity} failed: {failure}")
        elif old.stop_failed or not self._resource.ends_with_session:
            what = "failed to stop it" if old.stop_failed else "did not confirm that it stopped"
            raise ResourceError(
                f"not starting the resource: {old.identity or 'an unknown host'} {what}, and there"
                " is no --fence-cmd. If it is stopped there, run: coord delete"
                f" {join(self._path, record.NAME)}"
            )

    async def _fence(self, command: str, old: Record) -> str:
        """Return how the fence command failed, or an empty string."""
        if not old.identity:
            raise ResourceError(f"cannot fence: {join(self._path, record.NAME)} is not valid")
        self._report("fencing", f"fencing {old.identity}", identity=old.identity, host=old.host)
        environment = {
            **inherited_environment(),
            **connection_environment(),
            **hold_environment(self._hold, self._path, "leader"),
            "COORD_FENCE_IDENTITY": old.identity,
            "COORD_FENCE_HOST": old.host,
        }
        # Redirect to stderr, because stdout is reserved for --json.
        argv = ["/bin/sh", "-c", f"exec >&2\n{command}"]
        try:
            async with asyncio.timeout(self._election.fence_timeout_s):
                code = await run_job(argv, environment, grace_s=1, hold=self._hold)
        except TimeoutError:
            return f"timed out after {self._election.fence_timeout_s:g} s"
        except OSError as error:
            return str(error)
        return "terminated" if code is None else f"exit status {code}" if code else ""
