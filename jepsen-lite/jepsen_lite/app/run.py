"""A run whose clients are copies of the user's program.

Faults on copies alternate with those on servers. A new Raft leader renews every session, so under
continual server faults a paused copy might never be replaced.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import sys
import time
from collections.abc import AsyncIterator, Awaitable
from functools import partial
from typing import Final

from jepsen_lite import client_factory
from jepsen_lite.app import aiming, faults, lost_jobs, sessions
from jepsen_lite.app.copies import Copy
from jepsen_lite.app.reports import POLL_S, Reports
from jepsen_lite.app.turns import Turns, is_repeated_after
from jepsen_lite.checkers import stale_writes
from jepsen_lite.checkers.exclusive import MAY_BE_WHY, SUPPLY_WORK, WAIT_LONGER, on_name
from jepsen_lite.checkers.exclusive_monitor import HARNESS, Monitor
from jepsen_lite.clusters import ports, starting
from jepsen_lite.clusters.cluster import Ability, Cluster
from jepsen_lite.faults import catalogue
from jepsen_lite.faults.schedule import Rhythm, Schedule
from jepsen_lite.history import Fault, History, Part
from jepsen_lite.history_file import Writer
from jepsen_lite.progress import Progress
from jepsen_lite.recorder import Recorder, now_ns
from jepsen_lite.run import HISTORY, Result, Run, make_directory, require_client
from jepsen_lite.terminal import warn
from jepsen_lite.wording import some

REPORTS: Final = "reports/reports.txt"
"""The report file. It has its own directory, because ``Tripwire`` reacts to any write there."""
FAILED_STARTS_MAX: Final = 3
_LEASE_TIMEOUTS: Final = 4
"""The extra wait for a lease to expire before the program is blamed, in units of --app-timeout."""
_UNSTEADY: Final = (
    "the servers elected a new leader without a fault, which renews all sessions and delays a"
    " takeover; repeat the run on a less busy machine, or with --nodes 1"
)


class AppRun(Run):
    _has_missed_takeover = False
    """Whether a takeover timed out. If so, --app-timeout may be too short, so the run no longer
    blames a copy that does not lead within that time."""
    _session_s = 0.0
    """The longest timeout seen among the copies' sessions that own ephemeral znodes."""
    _ttl_s = 0.0
    _turns: Turns

    async def run(self) -> Result:
        """Run the test. Raises UnknownFaultError, ClusterError or OSError if cluster setup fails.
        Failure to spawn a copy raises an ExceptionGroup."""
        settings = self.settings
        on_copies = faults.select(settings.faults)
        kinds = {t: catalogue.kind_of(t)[0] for t in settings.faults if t not in on_copies}
        self.directory = make_directory(self.directory)
        needed = frozenset[Ability]().union(*(kind.needs for kind in kinds.values()))
        cluster = starting.make(settings, self.directory, needed)
        for kind in kinds.values():
            require_client(self._client(cluster), cluster, kind)
        rng = random.Random(f"{settings.seed}/app")
        on_servers = [(text, catalogue.make(text, cluster, rng)) for text in kinds]
        path = self.directory / HISTORY
        async with self._running(cluster):
            meta = await self._meta(cluster) | {"work": list(settings.app_work)}
            header = History("app", "app", meta, incomplete={Part.OPERATIONS})
            with Writer(path, header) as writer:
                self.recorder = Recorder(writer)
                cluster.open_store = partial(client_factory.open_store, settings, cluster, writer)
                file = self.directory.resolve() / REPORTS
                file.parent.mkdir()
                reports = Reports(file, settings.copies, self.recorder, Monitor(settings.app_work))
                rhythm = Rhythm(settings.lasts_s, settings.rests_s)
                self.schedule = Schedule(on_servers, rhythm, writer, rng, reports.problem)
                async with self._copies(cluster, reports) as copies:
                    await self._test(cluster, copies, reports, rng)
                    reports.finish()
                untested = stale_writes.untested(reports.monitor.writes.figures)
                is_open = not (reports.monitor.silent() or reports.is_decided)
                # The checker asks for the test of fencing if there are tokens.
                is_open &= not reports.monitor.with_tokens
                if untested and settings.require_fencing and is_open:
                    reports.problem(untested)
                writer.complete(Part.OPERATIONS)
        self.figures |= {"ok": self.recorder.counts.ok, "strikes": self.schedule.injections}
        self.figures["outputs"] = [copy.log_file.name for copy in copies]
        return await self._check(path, self.seen)

    @contextlib.asynccontextmanager
    async def _copies(self, cluster: Cluster, reports: Reports) -> AsyncIterator[list[Copy]]:
        settings = self.settings
        copies = [
            Copy(n + 1, settings.app, reports, self.directory) for n in range(settings.copies)
        ]
        async with contextlib.AsyncExitStack() as stack:
            free = stack.enter_context(contextlib.closing(ports.free_ports(settings.first_port)))
            for copy in copies:
                await stack.enter_async_context(copy.routed(cluster, free))
            group = await stack.enter_async_context(asyncio.TaskGroup())
            stack.callback(group.create_task(_keep_reading(reports)).cancel)
            stack.callback(group.create_task(_warn_of_names(reports.monitor)).cancel)
            for copy in copies:
                stack.callback(group.create_task(copy.supervise()).cancel)
            yield copies

    async def _test(
        self, cluster: Cluster, copies: list[Copy], reports: Reports, rng: random.Random
    ) -> None:
        since_s = time.monotonic()
        if await self._wait_started(copies, reports):
            self._turns = Turns(
                cluster,
                copies,
                reports,
                self.settings.app_timeout_s,
                startup_s=time.monotonic() - since_s,
                enter=self._enter,
                may_blame=partial(self._may_blame, cluster, reports),
            )
            await self._inject_faults(cluster, copies, reports, rng)
            await self._recover(cluster, reports)

    async def _wait_started(self, copies: list[Copy], reports: Reports) -> bool:
        self._enter("waiting for the program's first report")

        def is_ready() -> bool:
            return not reports.monitor.silent() and all(copy.has_connected for copy in copies)

        def is_failing() -> bool:
            return all(copy.exits >= FAILED_STARTS_MAX for copy in copies)

        await reports.wait_until(lambda: is_ready() or is_failing(), self.settings.app_timeout_s)
        if not reports.is_decided and not is_ready():
            if is_failing():
                reports.problem("the program keeps exiting")
            elif absent := [copy.name for copy in copies if not copy.has_connected]:
                reports.problem(
                    f"{', '.join(absent)} never connected to COORD_HOSTS or COORD_HTTP_HOSTS in"
                    f" {self.settings.app_timeout_s:g} s; {WAIT_LONGER}"
                )
        return is_ready()

    async def _inject_faults(
        self, cluster: Cluster, copies: list[Copy], reports: Reports, rng: random.Random
    ) -> None:
        assert self.schedule is not None
        settings = self.settings
        self._enter("running")
        self.traffic_since_s = time.monotonic()

        async def rest() -> None:
            await reports.sleep(settings.rests_s * rng.uniform(0.5, 1.5))

        rotation = faults.select(settings.faults)
        if self.schedule.unproven:
            rotation.append(faults.SERVERS)
        for done, text in enumerate(itertools.cycle(rotation)):
            is_late = time.monotonic() > self.traffic_since_s + settings.time_s
            if done >= len(rotation) and (is_late or self._has_missed_takeover):
                return
            await rest()  # This comes first, so that a queue has shown more than one name.
            for number, value in enumerate(faults.aims(text, reports.monitor)):
                if number:
                    await rest()
                await self._note_leases(cluster, copies)
                if len(settings.app_work) > 1:
                    reports.mark(HARNESS, "aim", value)
                if not await self._wait_at_work(reports):
                    return
                if not await self._step(text, cluster, copies, reports, rng):
                    return

    async def _step(
        self, text: str, cluster: Cluster, copies: list[Copy], reports: Reports, rng: random.Random
    ) -> bool:
        """Inject a fault after any turn that is due, and return whether the run can go on."""
        assert self.schedule is not None
        settings, turns, returned = self.settings, self._turns, self._turns.returned
        if turns.is_due(text) and not await turns.give_between_faults():
            return False
        await faults.wait_writes(text, reports, settings.app_timeout_s)
        if reports.is_decided:
            return False
        if text == faults.SERVERS:
            if any(name.startswith("clock") for name in settings.faults):
                reports.mark(HARNESS, "clock")
            await self.schedule.run_for(1.5 * settings.lasts_s)
        elif text == faults.STANDBY:
            if waiting := faults.standbys(copies, reports):
                fault = faults.restart_standbys(
                    waiting, cluster, reports, settings.app_timeout_s, turns.startup_s
                )
                await self._record(text, waiting, fault)
        elif not await self._inject(text, cluster, copies, reports, rng):
            return False
        if is_repeated_after(text):
            turns.owe(returned)
        return True

    async def _wait_at_work(self, reports: Reports) -> bool:
        monitor, timeout_s = reports.monitor, self.settings.app_timeout_s
        # A replaced copy may still be at work. Wait for it to stop, because the next fault could
        # hit that copy, and no takeover would follow.
        await faults.wait_alone(reports)
        since_ns = now_ns()
        if not await reports.wait_until(
            lambda: monitor.aim not in monitor.silent(since_ns), timeout_s
        ):
            self._note_no_work(reports)
            return False
        return not reports.is_decided

    def _note_no_work(self, reports: Reports) -> None:
        work, timeout_s = f"work{on_name(reports.monitor.aim)}", self.settings.app_timeout_s
        if not reports.is_decided:
            reports.problem(f"no copy was seen at {work} for {timeout_s:g} s; {SUPPLY_WORK}")

    async def _inject(
        self, text: str, cluster: Cluster, copies: list[Copy], reports: Reports, rng: random.Random
    ) -> bool:
        """Inject a fault on a copy, and return whether the run can go on."""
        timeout_s, term = self.settings.app_timeout_s, await sessions.raft_term(cluster)
        is_second_try = aiming.needs_second_try(reports)
        is_aimed = faults.is_aimed(text, reports)
        if is_aimed and (held := await aiming.hold_at_write(copies, reports, timeout_s)):
            copy, fault = held.copy, faults.finish_aimed(held, cluster, reports, timeout_s)
        else:
            await faults.wait_alone(reports)
            chosen = await faults.choose(text, copies, reports, rng, timeout_s)
            if chosen is None or reports.is_decided:
                self._note_no_work(reports)
                return False
            if self._turns.is_due(text, chosen):
                faults.let_run(chosen)
                can_go_on = await self._turns.give_between_faults()
                return can_go_on and await self._inject(text, cluster, copies, reports, rng)
            copy, fault = chosen, faults.inject(text, chosen, reports, timeout_s)
        has_effect = await self._record(text, [copy], fault)
        if faults.is_healed(text) and not self._has_missed_takeover:
            self._turns.owe(copy)
        if not has_effect and not reports.is_decided:
            await self._note_leases(cluster, copies)  # The earlier call may have missed a lease.
            is_steady = await sessions.raft_term(cluster) == term
            self._explain_no_takeover(text, copy, copies, reports, is_steady)
            self._has_missed_takeover = True
            self._turns.owe(None)
        elif aiming.needs_second_try(reports) and not is_second_try:
            await reports.sleep(self.settings.rests_s)
            if aiming.needs_second_try(reports):  # The stale write may have an outcome by now.
                return await self._step(text, cluster, copies, reports, rng)
        return not (reports.is_decided or reports.monitor.idle)

    async def _note_leases(self, cluster: Cluster, copies: list[Copy]) -> None:
        before_s = self._session_s
        for session in await sessions.holding(cluster, copies) or ():
            self._session_s = max(self._session_s, session["timeout_ms"] / 1000)
        if before_s < self.settings.app_timeout_s <= self._session_s:
            # Do not stop the run: a program that closes its session can still be replaced in time.
            Progress(sys.stderr).end()
            warn(f"warning: the verdict will probably be unknown, because {self._long_lease()}")
        self._ttl_s = max(self._ttl_s, await sessions.longest_ttl_s(cluster))

    def _long_lease(self) -> str:
        """Return advice if a session timeout or TTL could keep a dead copy's znodes for longer than
        --app-timeout. Otherwise return ""."""
        for what, lease_s in (("session timeout", self._session_s), ("longest TTL", self._ttl_s)):
            if lease_s >= self.settings.app_timeout_s:
                return (
                    f"the program's {what} is {lease_s:g} s; shorten it, or use"
                    f" --app-timeout {3 * lease_s:g}"
                )
        return ""

    def _explain_no_takeover(
        self, text: str, copy: Copy, copies: list[Copy], reports: Reports, is_steady: bool
    ) -> None:
        monitor, timeout_s = reports.monitor, self.settings.app_timeout_s
        cause = self._long_lease() or (
            "either the others have stopped trying, or the program's session timeout or period"
            " needs a longer --app-timeout"
        )
        if len(monitor.named) > 1 and not self._long_lease():
            cause += ". If each copy has its own name for this work, leave it out of --app-work"
        others = [other for other in copies if other is not copy]
        was_long_enough = len({it.begin.process for it in monitor.works_on(monitor.aim)}) > 1
        was_long_enough &= not (self._has_missed_takeover or self._long_lease())
        are_overdue = all(
            monitor.must_lead_again(it.name) and monitor.owed_by(it.name) == monitor.aim
            for it in others
        )
        if is_steady and was_long_enough and are_overdue:
            others[0].mark("idle", None, timeout_s)
        else:
            reports.problem(
                f"no copy took over{on_name(monitor.aim)} from {copy.name} within"
                f" {timeout_s:g} s of {text}; {cause if is_steady else _UNSTEADY}"
            )

    async def _record(self, text: str, targets: list[Copy], fault: Awaitable[str]) -> bool:
        assert self.schedule is not None
        assert self.recorder is not None
        record = Fault(text, [copy.name for copy in targets], now_ns())
        self.schedule.active[text] = record.targets
        record.verified = await fault
        record.end_ns = now_ns()
        del self.schedule.active[text]
        self.schedule.injections += 1
        self.recorder.writer.fault(record)
        return bool(record.verified)

    async def _recover(self, cluster: Cluster, reports: Reports) -> None:
        if reports.is_decided or reports.monitor.idle:
            return
        self._enter("healing")
        cluster.network.clear()
        if failure := await self._heal(cluster):
            self._note_no_recovery(failure, reports)
        if failure or self.seen.found:  # Do not blame the program if the cluster itself has failed.
            return
        await reports.sleep(self.settings.rests_s)
        monitor, healed_ns = reports.monitor, reports.mark(HARNESS, "healed")

        def has_worked() -> bool:
            return not monitor.silent(healed_ns)

        def has_recovered() -> bool:
            return has_worked() and not any(work.successors for work in monitor.active.values())

        timeout_s, term = self.settings.app_timeout_s, await sessions.raft_term(cluster)
        if await reports.wait_until(has_recovered, timeout_s):
            await reports.wait_resumed(timeout_s)
            if not self._has_missed_takeover:
                await self._turns.give(term)
            if not monitor.idle:  # This comes last, because the turns kill workers too.
                await lost_jobs.wait_begun_again(reports, timeout_s, self._long_lease())
        elif not await self._may_blame(cluster, reports, term):
            return
        elif not all(map(monitor.is_in_pattern, monitor.silent(healed_ns))):
            # The lock may have leaked, or its data may hold an expiry time. Wait to find out which,
            # except for the work of a pattern, where both make the run unknown.
            self._enter("waiting for a lease to expire")
            if await reports.wait_until(has_worked, _LEASE_TIMEOUTS * timeout_s):
                reports.problem(
                    f"the work resumed more than {timeout_s:g} s after the faults were healed;"
                    " raise --app-timeout to three times the program's lease or period"
                )
        reports.mark(HARNESS, "stop")

    def _note_no_recovery(self, failure: str, reports: Reports) -> None:
        """Record that the cluster has not recovered. The servers' own stalls are not measured, so
        any stall in the run makes the verdict unknown instead of invalid."""
        reports.read()
        stalled_s, stall = reports.monitor.longest_stall()
        if stalled_s:
            reports.problem(
                f"{stall}, {MAY_BE_WHY} {failure}; repeat the run on a less busy machine"
            )
        else:
            self.seen.add("no-recovery", failure)

    async def _may_blame(self, cluster: Cluster, reports: Reports, term: int) -> bool:
        """Whether the program is to blame that no copy has led. If not, record the other cause."""
        if advice := self._long_lease():
            reports.problem(f"no copy led within {self.settings.app_timeout_s:g} s; {advice}")
        elif await sessions.raft_term(cluster) != term:
            reports.problem(_UNSTEADY)
        else:
            return True
        return False


async def _warn_of_names(monitor: Monitor) -> None:
    """Warn as soon as the run cannot become valid for lack of --app-work."""
    while not monitor.needs_names:
        await asyncio.sleep(5 * POLL_S)
    Progress(sys.stderr).end()
    warn(
        "warning: this run cannot be valid, because the program reports several names"
        f" ({some([work.begin.key for work, *_ in monitor.names.values()])}). Name the work that"
        " must go on with --app-work, or wait for the verdict to propose a command"
    )


async def _keep_reading(reports: Reports) -> None:
    """Read the reports continually, so that a gap between reads shows a stall of this process."""
    while True:
        reports.read()
        await asyncio.sleep(5 * POLL_S)
