"""One test run: start a cluster, run a workload under faults, heal, and check the history.

Problems that the run observes directly, such as a server that exits, replicas that differ or a
fault without effect, are reported beside the checkers' results under the name ``run``.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import platform
import random
import shlex
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from jepsen_lite import checkers, client_factory, history_file
from jepsen_lite.clients.store import StoreError
from jepsen_lite.clusters import starting
from jepsen_lite.clusters.cluster import Ability, Cluster, ClusterError
from jepsen_lite.clusters.coord import CoordCluster, DivergedError
from jepsen_lite.clusters.log_follower import LogFollower
from jepsen_lite.explanation import Explanation, explain
from jepsen_lite.faults import catalogue
from jepsen_lite.faults.fault import Fault
from jepsen_lite.faults.schedule import Rhythm, Schedule
from jepsen_lite.history import History, Part
from jepsen_lite.history_file import Writer
from jepsen_lite.interruption import in_daemon_thread, stop_signals, uninterrupted
from jepsen_lite.recorder import Recorder
from jepsen_lite.settings import Settings
from jepsen_lite.terminal import clear_line, command_line, warn
from jepsen_lite.traffic import Traffic
from jepsen_lite.verdict import Judgement, Verdict, merged
from jepsen_lite.workloads import WORKLOADS, Workload

QUIET_S: Final = 1.0
"""The minimum time that a workload's clients run before the first fault and after the last."""
HEALED_WITHIN_S: Final = 60.0
STRETCH_MAX: Final = 6
"""``--ok`` stops extending a run once it has lasted this multiple of ``--time``."""
RESTS_OK: Final = 30
"""With ``--ok``, the number of successful operations to wait for before repeating a fault."""
CLOSE_WITHIN_S: Final = 3.0
"""How long a run that ends early waits for its clients to close their sessions."""
HISTORY: Final = "history.jsonl"
RESULT: Final = "result.json"


@dataclass(slots=True)
class Result:
    settings: Settings
    verdict: Verdict
    judgements: list[Judgement]
    figures: dict[str, Any]
    directory: Path
    explanation: Explanation | None = None

    @property
    def rerun(self) -> str:
        """The command that repeats the run, with the options that the checkers propose."""
        options = [option for it in self.judgements for option in it.proposed_options]
        return f"{self.settings.command()} {command_line(options)}".rstrip()

    def to_json(self) -> dict[str, Any]:
        return {
            "settings": self.settings.to_json(),
            "command": self.settings.command(),
            "rerun": self.rerun,
            "verdict": self.verdict.value,
            "explanation": self.explanation and self.explanation.sentence,
            "figures": self.figures,
            "judgements": [judgement.to_json() for judgement in self.judgements],
        }


class Run:
    def __init__(
        self, settings: Settings, on_change: Callable[[Run], None] = lambda _run: None
    ) -> None:
        """``on_change`` is called at each change of phase, and every second while servers run."""
        self.settings = settings
        self.phase = "starting"
        self.started_s = time.monotonic()
        self.traffic_since_s = 0.0
        self.recorder: Recorder | None = None
        self.schedule: Schedule | None = None
        self.seen = Judgement("run")
        self.figures: dict[str, Any] = {}
        self.on_change = on_change
        seconds = time.strftime("%Y%m%d-%H%M%S")
        faults = "+".join(settings.faults).replace(":", "-") or "healthy"
        where = f"{settings.cluster}{settings.nodes}"
        what = "app" if settings.app else f"{settings.workload}-{faults}"
        base = f"{seconds}-{where}-{what}-{settings.seed}"
        self.directory = settings.out / base

    async def run(self) -> Result:
        """Run the test. If setup fails, raises ClusterError, UnknownFaultError, OSError, or
        CalledProcessError from compiling the disk shim."""
        kind = WORKLOADS[self.settings.workload]
        self.directory = make_directory(self.directory)
        workload = kind(
            random.Random(f"{self.settings.seed}/workload"),
            nodes=self.settings.nodes,
            workers=self.settings.workers or kind.workers,
        )
        kinds = [catalogue.kind_of(text)[0] for text in self.settings.faults]
        needed = frozenset[Ability]().union(*(fault.needs for fault in kinds))
        cluster = starting.make(self.settings, self.directory, needed)
        client = self._client(cluster)
        require_client(client, cluster, kind)
        for fault in kinds:
            require_client(client, cluster, fault)
        if lack := cluster.lack_of(kind.needs):
            raise ClusterError(f"{kind.name}: {lack}")
        workload.cluster = cluster
        faults = [
            (text, catalogue.make(text, cluster, random.Random(f"{self.settings.seed}/{text}")))
            for text in self.settings.faults
        ]
        path = self.directory / HISTORY
        async with self._running(cluster):
            meta = {**workload.meta(), **await self._meta(cluster)}
            parts = set(Part) if self._has_log(cluster) else {Part.OPERATIONS}
            with Writer(path, History(kind.name, kind.model, meta, incomplete=parts)) as writer:
                self.recorder = Recorder(writer)
                counts = self.recorder.counts
                open_store = partial(client_factory.open_store, self.settings, cluster, writer)
                cluster.open_store = open_store
                traffic = Traffic(
                    workload,
                    self.recorder,
                    partial(open_store, takeover_s=kind.takeover_s),
                    rate=self.settings.rate,
                    seed=self.settings.seed,
                )
                self.schedule = Schedule(
                    faults,
                    Rhythm(
                        self.settings.lasts_s,
                        self.settings.rests_s,
                        rests_ok=RESTS_OK if self.settings.ok else 0,
                    ),
                    writer,
                    random.Random(f"{self.settings.seed}/schedule"),
                    self.seen.cannot_say,
                    lambda: counts.ok_except(kind.local_ops),
                )
                async with _closing(workload, traffic):
                    await self._drive(cluster, traffic, writer)
                writer.complete(Part.OPERATIONS)
        return await self._check(path, self._own(max(kind.ok_min, self.settings.ok)))

    @contextlib.asynccontextmanager
    async def _running(self, cluster: Cluster) -> AsyncIterator[None]:
        ticking = asyncio.create_task(self._tick())
        try:
            try:
                await cluster.start()
            except OSError as error:
                raise ClusterError(f"the cluster cannot be started: {error}") from error
            yield
        finally:
            ticking.cancel()
            await uninterrupted(cluster.stop())

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(1.0)
            self.on_change(self)

    def _enter(self, phase: str) -> None:
        self.phase = phase
        self.on_change(self)

    async def _meta(self, cluster: Cluster) -> dict[str, Any]:
        settings = self.settings
        return {
            "settings": settings.to_json(),
            "command": settings.command(),
            "versions": {"os": platform.platform(), **await cluster.versions()},
            "nodes": [node.name for node in cluster.nodes],
            "client": self._client(cluster),
        }

    def _client(self, cluster: Cluster) -> str:
        return self.settings.client or cluster.clients[0]

    def _has_log(self, cluster: Cluster) -> bool:
        recorded = WORKLOADS[self.settings.workload].recorded_clients
        return isinstance(cluster, CoordCluster) and self._client(cluster) in recorded

    # --- the phases -----------------------------------------------------------------------------

    async def _drive(self, cluster: Cluster, traffic: Traffic, writer: Writer) -> None:
        has_log = self._has_log(cluster)
        follower = LogFollower(cluster.nodes, writer) if has_log else None
        cluster.wait_for_log = follower.keep_up if follower else None
        async with self._following(follower):
            self._enter("preparing")
            await self._prepare(traffic)
            working = asyncio.create_task(traffic.run())
            try:
                await self._fault_time(cluster)
            except asyncio.CancelledError:
                working.cancel()  # A step can take as long as the request timeout.
                raise
            finally:
                traffic.stop()
                await working
            is_applied = await self._settle(cluster, traffic)
            if isinstance(cluster, CoordCluster) and has_log:
                await self._keep_log(cluster, writer, is_applied)

    @contextlib.asynccontextmanager
    async def _following(self, follower: LogFollower | None) -> AsyncIterator[None]:
        if follower is None:
            yield
            return
        following = asyncio.create_task(follower.run())
        try:
            yield
        finally:
            following.cancel()
            await asyncio.gather(following, return_exceptions=True)

    async def _prepare(self, traffic: Traffic) -> None:
        try:
            await traffic.open()
            await traffic.prepare()
        except StoreError as error:
            raise ClusterError(f"cannot prepare the workload: {error.text}") from error

    async def _fault_time(self, cluster: Cluster) -> None:
        assert self.schedule is not None
        loop = asyncio.get_running_loop()
        self._enter("running")
        self.traffic_since_s = time.monotonic()
        until_s = loop.time() + self.settings.time_s
        await asyncio.sleep(QUIET_S)
        try:
            await self.schedule.run_for(max(0.0, self.settings.time_s - 2 * QUIET_S))
            await self._until_enough(until_s + (STRETCH_MAX - 1) * self.settings.time_s)
        finally:
            cluster.network.clear()
        self._enter("healing")
        if failure := await self._heal(cluster):
            self.seen.add("no-recovery", failure)
        await asyncio.sleep(max(QUIET_S, until_s - loop.time()))

    async def _until_enough(self, latest_s: float) -> None:
        """With ``--ok``, keep injecting faults until enough operations have succeeded and every
        fault has shown an effect, or until the loop time ``latest_s``."""
        assert self.recorder is not None
        assert self.schedule is not None
        rhythm = self.settings.lasts_s + self.settings.rests_s
        loop = asyncio.get_running_loop()
        while self.settings.ok and loop.time() < latest_s:
            if self.recorder.counts.ok >= self.settings.ok and not self.schedule.unproven:
                return
            await self.schedule.run_for(rhythm)
            await asyncio.sleep(QUIET_S)

    async def _heal(self, cluster: Cluster) -> str:
        """Report and restart servers that exited unexpectedly, and wait for the cluster to
        recover. Return a sentence if it does not, and otherwise ""."""
        for node in cluster.nodes:
            if node.process.died_by_itself:
                code = node.process.exit_code
                self.seen.add(
                    "node-ended",
                    f"server {node.name} exited unexpectedly with status {code};"
                    f" see {node.process.log_file}",
                )
                await node.start()
        since_s, failure = time.monotonic(), ""
        try:
            await cluster.wait_healthy(HEALED_WITHIN_S)
        except ClusterError as error:
            failure = f"after every fault was healed the cluster is {error}"
        self.figures["recovered_s"] = round(time.monotonic() - since_s, 3)
        return failure

    async def _settle(self, cluster: Cluster, traffic: Traffic) -> bool:
        """Make the final reads, and return whether all servers have applied the whole log."""
        self._enter("final reads")
        await traffic.leave()
        try:
            await traffic.finish()
        except StoreError as error:
            self.seen.cannot_say(f"the final reads failed: {error.text}")
        await traffic.close()
        self._enter("converging")
        try:
            self.figures["converged"] = await cluster.wait_converged(HEALED_WITHIN_S)
        except DivergedError as error:
            self.seen.add("diverged", str(error))
        except ClusterError as error:
            self.seen.add("no-convergence", str(error))
            return False
        return True

    async def _keep_log(self, cluster: CoordCluster, writer: Writer, is_applied: bool) -> None:
        """Record every server's copy of the log, so that the order checker can compare them.
        Servers return only applied entries, so the log is complete only if ``is_applied``."""
        self._enter("reading the log")
        try:
            async for batch in cluster.log():
                writer.log(batch)
        except ClusterError as error:
            self.seen.cannot_say(str(error))
        else:
            if is_applied:
                writer.complete(Part.LOG)

    # --- the result -----------------------------------------------------------------------------

    def _own(self, ok_min: int) -> Judgement:
        """Complete and return the judgement named ``run``."""
        assert self.recorder is not None
        assert self.schedule is not None
        counts, seen = self.recorder.counts, self.seen
        if counts.ok < ok_min:
            seen.cannot_say(f"only {counts.ok} operations succeeded; the minimum is {ok_min}")
        for text in self.schedule.unproven:
            seen.cannot_say(f"fault {text} had no verified effect")
        if self.schedule.was_mostly_idle:
            seen.cannot_say(
                f"almost no operations succeeded before or during {self.schedule.idle} of the"
                f" {self.schedule.injections} faults; give the cluster time to recover with a"
                " longer --rests, or wait for it with --ok"
            )
        seen.figures |= {
            "ok": counts.ok,
            "fail": counts.fail,
            "info": counts.info,
            "strikes": self.schedule.injections,
            "longest_gap_s": round(counts.longest_gap_ns / 1e9, 3),
        }
        self.figures |= seen.figures
        self.figures["errors"] = counts.errors
        return seen

    async def _check(self, path: Path, own: Judgement) -> Result:
        self._enter("checking")
        judgements, explanation = await in_daemon_thread(partial(check_file, path, own))
        verdict = merged(judgement.verdict for judgement in judgements)
        result = Result(
            self.settings, verdict, judgements, self.figures, self.directory, explanation
        )
        text = json.dumps(result.to_json(), indent=2)
        (self.directory / RESULT).write_text(text + "\n", encoding="utf-8")
        return result


@contextlib.asynccontextmanager
async def _closing(workload: Workload, traffic: Traffic) -> AsyncIterator[None]:
    """Close the workload after the block, and then its clients if the run was cancelled."""
    try:
        try:
            yield
        finally:
            await workload.close()
    except asyncio.CancelledError:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_WITHIN_S):
                await traffic.close()
        raise


def require_client(client: str, cluster: Cluster, user: type[Workload | Fault]) -> None:
    """Raise ClusterError unless both the cluster and the workload or fault support ``client``."""
    able = [name for name in user.clients if name in cluster.clients]
    if client not in able:
        raise ClusterError(
            f"{user.name} on {cluster.name} cannot use client {client};"
            f" supported: {', '.join(able) or 'none'}"
        )


def check_file(path: Path, own: Judgement) -> tuple[list[Judgement], Explanation | None]:
    """Check a run's saved history. ``own`` is what the run itself has found."""
    history = history_file.read(path)
    judgements = [own, *checkers.run_checkers(history, checkers.names_for(history))]
    return judgements, explain(history, [judgement.to_json() for judgement in judgements])


def make_directory(path: Path) -> Path:
    """Create and return the directory ``path``, with a number appended if that name is taken."""
    candidate, number = path, 1
    while True:
        try:
            # Do not test for existence first, because another run may be starting too.
            candidate.mkdir(parents=True)
        except OSError as error:
            if not os.path.lexists(candidate):
                raise OSError(
                    f"cannot write the results to {path.parent}: {error.strerror}; choose another"
                    " directory with --out"
                ) from error
            number += 1
            candidate = path.with_name(f"{path.name}-{number}")
        else:
            return candidate


def execute(run: Run) -> Result:
    """Execute a run in a new event loop. Any of ``stop_signals`` makes it heal its faults, stop its
    servers, say where its history is, and raise CancelledError."""
    received: list[signal.Signals] = []

    def interrupt(task: asyncio.Task[Any], number: signal.Signals) -> None:
        # A closed terminal and timeout(1) send their signal twice, so only another Ctrl-C hurries
        # the cleanup.
        if not received or number == signal.SIGINT:
            task.cancel()
        received.append(number)

    async def live() -> Result:
        task = asyncio.current_task()
        assert task is not None
        for number in stop_signals():
            asyncio.get_running_loop().add_signal_handler(number, interrupt, task, number)
        try:
            return await run.run()
        finally:
            if received:
                _report_interruption(received[0], run.directory / HISTORY)

    return asyncio.run(live())


def _report_interruption(number: signal.Signals, history: Path) -> None:
    clear_line(sys.stderr)
    if history.exists():
        warn(
            f"interrupted by {number.name}; check the history so far with:"
            f" jepsen-lite check {shlex.quote(str(history))}"
        )
    else:
        warn(f"interrupted by {number.name} before any history was recorded")
