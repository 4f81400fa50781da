"""Faults: their names, targets, schedule, verification and healing."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar

import pytest

from jepsen_lite import history_file
from jepsen_lite.clusters import starting
from jepsen_lite.clusters.cluster import Ability, Cluster, ClusterError
from jepsen_lite.clusters.network_state import CLEAR, CLIENTS, Conditions
from jepsen_lite.faults.catalogue import FAULTS, UnknownFaultError, kind_of, make
from jepsen_lite.faults.clocks import ClockFreeze
from jepsen_lite.faults.disks import PowerLoss
from jepsen_lite.faults.fault import Fault, NoEffectError
from jepsen_lite.faults.schedule import Rhythm, Schedule
from jepsen_lite.faults.targets import choose
from jepsen_lite.history import History
from jepsen_lite.scenarios import (
    CAMPAIGN_FAULTS,
    CAMPAIGN_WORKLOADS,
    CI,
    MATRIX_FAULTS,
    SCENARIOS,
    SMALL,
)
from jepsen_lite.settings import Settings
from jepsen_lite.workloads import WORKLOADS
from tests.jepsen_lite.fake_cluster import FakeCluster, FakeNode


def cut_pairs(cluster: Cluster) -> set[tuple[str, str]]:
    """The (source, destination) pairs that are currently cut."""
    return {(p.source, p.destination) for p in cluster.network if p.conditions.is_cut}


def test_scenarios_and_presets_name_only_existing_workloads_and_faults() -> None:
    pairs = [*SMALL, *((w, f) for w, faults in CI for f in faults.split("+"))]
    pairs += [*((w, f) for w, faults in SCENARIOS.values() for f in faults)]
    for workload, _ in pairs:
        assert workload in WORKLOADS
    for fault in (*MATRIX_FAULTS, *CAMPAIGN_FAULTS, *(fault for _, fault in pairs)):
        kind_of(fault)
    assert len(SMALL) == 12
    assert len(set(CAMPAIGN_FAULTS)) >= 12
    assert len(set(CAMPAIGN_WORKLOADS) & set(WORKLOADS)) >= 10


@pytest.mark.parametrize("text", ["melt", "kill:everyone", "kill:", "flapping:one", ""])
def test_unknown_faults_and_targets_are_refused(text: str) -> None:
    with pytest.raises(UnknownFaultError, match=r"unknown fault|no target"):
        kind_of(text)


def test_a_fault_that_the_cluster_does_not_support_is_refused() -> None:
    """An unsupported fault must not be skipped silently."""
    with pytest.raises(UnknownFaultError, match="does not support starting, killing"):
        make("kill", FakeCluster(), random.Random(0))


def test_the_refusal_of_a_disk_fault_names_the_missing_compiler(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    cluster = starting.make(Settings("register", (), nodes=1), tmp_path, frozenset({Ability.DISK}))
    try:
        with pytest.raises(UnknownFaultError, match="install gcc"):
            make(PowerLoss.name, cluster, random.Random(0))
        assert make("kill", cluster, random.Random(0)).name == "kill"
    finally:
        asyncio.run(cluster.stop())


@pytest.mark.parametrize("count", [3, 5])
@pytest.mark.parametrize("target", FAULTS["partition"].targets)
async def test_each_partition_target_cuts_the_expected_links_and_heals(
    target: str, count: int
) -> None:
    """Only links between two different servers are cut, never those to clients."""
    for seed in range(20):
        cluster = FakeCluster(count)
        names = {node.name for node in cluster.nodes}
        fault = make(f"partition:{target}", cluster, random.Random(seed))
        await fault.start()
        pairs = cut_pairs(cluster)
        assert pairs
        assert all(a != b and {a, b} <= names for a, b in pairs)
        reach = {
            a: {b for b in names if (a, b) not in pairs and (b, a) not in pairs} for a in names
        }
        if target == "leader":
            assert pairs == {p for b in names - {"n1"} for p in (("n1", b), (b, "n1"))}
        elif target == "one-way":
            assert not any((b, a) in pairs for a, b in pairs)
            assert all("n1" in pair for pair in pairs)
        elif target == "bridge":
            assert sum(reach[name] == names for name in names) == 1
        elif target == "ring" and count == 5:
            assert all(len(reach[name]) == 3 for name in names)
            assert len({frozenset(seen) for seen in reach.values()}) == count
        await fault.stop()
        assert not cut_pairs(cluster)


@pytest.mark.parametrize("target", ["halves", "bridge"])
async def test_observers_do_not_change_how_voters_are_partitioned(target: str) -> None:
    """The leader is cut off from a voter, and each observer is on the side of some voter."""
    voters = {"n1", "n2", "n3"}
    for seed in range(20):
        cluster = FakeCluster(5)
        cluster.observers = cluster.nodes[3:]
        await make(f"partition:{target}", cluster, random.Random(seed)).start()
        cut = {n.name: {b for a, b in cut_pairs(cluster) if a == n.name} for n in cluster.nodes}
        assert len(cut["n1"] & voters) == {"halves": 2, "bridge": 1}[target]
        assert all(cut[observer] in [cut[voter] for voter in voters] for observer in ("n4", "n5"))


@pytest.mark.parametrize(
    ("target", "count", "among"),
    [("one", 1, 5), ("minority", 1, 3), ("majority", 2, 3), ("all", 5, 5)],
)
async def test_majorities_and_minorities_consist_of_voters(target, count, among) -> None:
    """Only the targets one and all include observers."""
    cluster = FakeCluster(5)
    cluster.observers = cluster.nodes[3:]
    chosen = [await choose(target, cluster, random.Random(seed)) for seed in range(50)]
    assert {len(nodes) for nodes in chosen} == {count}
    assert {node for nodes in chosen for node in nodes} == set(cluster.nodes[:among])


async def test_partition_verification_fails_if_traffic_crossed_or_none_was_blocked() -> None:
    cluster = FakeCluster(3)
    fault = make("partition:leader", cluster, random.Random(0))
    await fault.start()
    with pytest.raises(NoEffectError, match="no traffic reached"):
        await fault.verify()
    cluster.network.path("n1", "n2").held_frames += 1
    assert "1 frames and connections were blocked" in await fault.verify()
    cluster.network.path("n2", "n1").crossed_bytes += 10
    with pytest.raises(NoEffectError, match="10 bytes crossed from n2 to n1"):
        await fault.verify()
    await fault.stop()


@pytest.mark.parametrize(
    "name", ["delay", "bandwidth", "drop", "packet-loss", "duplicate", "reorder"]
)
async def test_a_network_fault_affects_only_peer_links_and_is_verified_and_healed(
    name: str,
) -> None:
    cluster = FakeCluster(3)
    cluster.network.path(CLIENTS, "n1")
    fault = make(f"{name}:leader", cluster, random.Random(0))
    await fault.start()
    bad = [path for path in cluster.network if path.conditions != CLEAR]
    assert {(p.source, p.destination) for p in bad} == {
        ("n1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1")
    }  # fmt: skip
    with pytest.raises(NoEffectError):
        await fault.verify()
    for counter in ("held_frames", "dropped", "duplicated", "reordered"):
        setattr(bad[0], counter, 7)
    assert "7 messages" in await fault.verify()
    await fault.stop()
    assert all(path.conditions == Conditions() for path in cluster.network)


class Scripted(Fault):
    """A fault whose methods raise the given exceptions."""

    name = "scripted"
    summary = "for tests"
    needs: ClassVar[frozenset[Ability]] = frozenset()

    def __init__(
        self,
        *,
        start: Exception | None = None,
        verify: Exception | None = None,
        stop: Exception | None = None,
        not_yet: int = 1_000_000,
    ) -> None:
        super().__init__(FakeCluster(), random.Random(0))
        self._start, self._verify, self._stop = start, verify, stop
        self._not_yet = not_yet
        self.is_on = False
        self.starts = self.stops = 0

    async def start(self) -> list[str]:
        self.starts += 1
        self.is_on = True
        if self._start is not None:
            raise self._start
        return ["n1"]

    async def verify(self) -> str:
        self._not_yet -= 1
        if self._verify is not None and self._not_yet >= 0:
            raise self._verify
        return "seen"

    async def stop(self) -> None:
        self.stops += 1
        self.is_on = False
        if self._stop is not None:
            raise self._stop


async def scheduled(
    path: Path,
    fault: Fault,
    for_s: float,
    rhythm: Rhythm | None = None,
    succeeded: Callable[[], int] = lambda: 0,
) -> tuple[History, list[str], list[str]]:
    """Run a schedule of one fault. Return the history, the problems and the unverified faults."""
    problems: list[str] = []
    with history_file.Writer(path, History("w", "register")) as writer:
        schedule = Schedule(
            [("scripted:x", fault)],
            rhythm or Rhythm(0.02, 0.02, 0.0),
            writer,
            random.Random(0),
            problems.append,
            succeeded,
        )
        await schedule.run_for(for_s)
        assert not schedule.active
    return history_file.read(path), problems, schedule.unproven


async def test_a_schedule_injects_repeatedly_and_heals_and_records_each_injection(
    tmp_path: Path,
) -> None:
    fault = Scripted()
    history, problems, unproven = await scheduled(tmp_path / "h", fault, 0.5)
    assert not unproven
    assert fault.starts == fault.stops == len(history.faults) > 2
    assert not fault.is_on
    assert not problems
    for record in history.faults:
        assert (record.name, record.targets, record.verified) == ("scripted:x", ["n1"], "seen")
        assert record.start_ns < record.end_ns


async def test_a_fault_without_effect_is_healed_and_reported(tmp_path: Path) -> None:
    fault = Scripted(verify=NoEffectError("it rained"))
    history, problems, unproven = await scheduled(tmp_path / "h", fault, 0.4)
    assert problems[0] == "scripted:x had no effect: it rained"
    assert unproven == ["scripted:x"]
    assert not fault.is_on
    assert not history.faults[0].verified


@pytest.mark.slow
async def test_a_fault_is_extended_until_its_effect_is_verified(tmp_path: Path) -> None:
    """On a slow machine, no traffic may have reached a cut link yet."""
    fault = Scripted(verify=NoEffectError("not yet"), not_yet=3)
    history, problems, unproven = await scheduled(tmp_path / "h", fault, 0.3, Rhythm(0.01, 0.01))
    assert not problems
    assert not unproven
    assert history.faults[0].verified == "seen"


@pytest.mark.slow
async def test_the_next_injection_waits_for_enough_successful_operations(tmp_path: Path) -> None:
    """The schedule requires 20 successes, and each poll of the counter shows ten more."""
    fault = Scripted()
    injections: list[int] = []

    def succeeded() -> int:
        injections.append(fault.starts)
        return 10 * len(injections)

    await scheduled(tmp_path / "h", fault, 1.0, Rhythm(0.01, 0.01, 0.0, 20), succeeded)
    assert fault.starts > 1
    assert all(injections.count(injection) == 3 for injection in range(1, fault.starts + 1))


async def test_a_fault_whose_start_raises_is_still_healed(tmp_path: Path) -> None:
    fault = Scripted(start=RuntimeError("a fault of the harness"))
    with pytest.raises(ExceptionGroup):
        await scheduled(tmp_path / "h", fault, 0.4)
    assert not fault.is_on


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "words"),
    [
        (TimeoutError(), ": timed out waiting for the targets to recover"),
        (ClusterError("no engine"), " could not be healed: no engine"),
        (NoEffectError("nobody answered"), " could not be healed: nobody answered"),
    ],
)
async def test_a_failure_to_heal_is_reported_and_does_not_end_the_run(
    error: Exception, words: str, tmp_path: Path
) -> None:
    _, problems, _ = await scheduled(tmp_path / "h", Scripted(stop=error), 0.4)
    assert problems[0] == f"scripted:x{words}"


async def test_a_failure_to_inject_is_reported_as_no_effect_and_does_not_end_the_run(
    tmp_path: Path,
) -> None:
    fault = Scripted(start=ClusterError("no engine"))
    _, problems, unproven = await scheduled(tmp_path / "h", fault, 0.1)
    assert problems[0] == "scripted:x had no effect: no engine"
    assert unproven == ["scripted:x"]


class DownNode(FakeNode):
    """A node whose process is killed and started."""

    def __init__(self) -> None:
        super().__init__("n1")
        self.process: Any = self
        self.is_running = True
        self.kept_down_by: set[object] = set()

    async def kill(self) -> None:
        self.is_running = False

    async def start(self) -> None:
        assert not self.is_running
        self.is_running = True


async def test_a_node_killed_by_two_faults_restarts_only_after_both_end() -> None:
    node: Any = DownNode()
    one, other, third = Scripted(), Scripted(), Scripted()
    await one.take_down(node)
    await other.take_down(node)
    await third.bring_back(node)
    await one.bring_back(node)
    assert not node.is_running
    await one.bring_back(node)
    assert not node.is_running
    await other.bring_back(node)
    assert node.is_running
    await other.bring_back(node)


@pytest.mark.parametrize("count", range(5, 10))
async def test_a_ring_gives_each_server_a_different_majority(count: int) -> None:
    """Otherwise the fault would merely remove the quorum."""
    cluster = FakeCluster(count)
    await make("partition:ring", cluster, random.Random(0)).start()
    names, cut = [node.name for node in cluster.nodes], cut_pairs(cluster)
    reached = {frozenset(b for b in names if not {(a, b), (b, a)} & cut) for a in names}
    assert len(reached) == count
    assert all(count / 2 < len(group) < count for group in reached)


@pytest.mark.parametrize(
    ("before", "during", "is_idle"),
    [
        pytest.param([500, 0, 0, 1, 0, 0, 0, 0], 0, True, id="never-recovers"),
        pytest.param([500, 30, 30, 30, 30, 30], 0, False, id="no-quorum-during-faults"),
        pytest.param([0, 0, 0, 0], 30, False, id="no-rests"),
        pytest.param([500, 0, 0], 0, False, id="short-run-with-a-slow-recovery"),
        pytest.param([500, 0, 90, 0, 90, 0, 90, 90], 0, False, id="mostly-recovers"),
    ],
)
async def test_a_run_is_flagged_as_idle_if_most_injections_see_too_few_successes(
    tmp_path, before, during, is_idle
):
    """``before`` has the number of successful operations in the rest before each injection."""
    fault = Scripted()

    def succeeded() -> int:
        if fault.starts == len(before):
            running.cancel()
        return sum(before[: fault.starts]) + during * fault.stops

    with history_file.Writer(tmp_path / "h", History()) as writer:
        schedule = Schedule(
            [("x", fault)], Rhythm(0, 0), writer, random.Random(0), pytest.fail, succeeded
        )
        running = asyncio.create_task(schedule.run_for(3_600))
        await asyncio.wait([running])
    assert running.cancelled()
    assert schedule.injections == len(before)
    assert schedule.was_mostly_idle is is_idle


async def test_a_clock_change_that_timed_out_is_undone() -> None:
    """A paused server applies the change when it resumes, and its clock would stay frozen."""
    cluster, rates = FakeCluster(1), []

    async def clock(**change):
        rates.append(change["rate"])
        raise TimeoutError

    cluster.fakes[0].clock = clock
    fault = ClockFreeze(cluster, random.Random(0), "all")
    assert await fault.start() == []
    await fault.stop()
    assert rates == [0.0, 1.0]
