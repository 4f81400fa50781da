"""Short end-to-end runs against real servers, with and without faults and planted bugs."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest

from coord_client import connect
from jepsen_lite import history_file
from jepsen_lite.clients import native
from jepsen_lite.clusters import coord, starting, watching
from jepsen_lite.clusters.cluster import ClusterError
from jepsen_lite.faults import large
from jepsen_lite.history import Outcome, Part
from jepsen_lite.run import HISTORY, RESULT, Result, Run
from jepsen_lite.settings import Settings
from jepsen_lite.verdict import Verdict
from jepsen_lite.workloads import WORKLOADS
from jepsen_lite.workloads.recipes import RecipeWorkload
from tests.support.recipe_bugs import BUGS
from tests.support.sampling import sampled

pytestmark = [pytest.mark.integration, pytest.mark.timeout(120)]

BRIEF = {"workers": 4, "time_s": 2.0}
"""With so few workers no client crashes, so the run does not wait for a session to expire."""
HEALTHY = [name for name in WORKLOADS if name != "session"]
VALID_IN_OTHER_TESTS = {"counter", "membership", "pipeline", "register", "set"}


def go(out: Path, workload: str, *faults: str, **more: Any) -> Result:
    """A run of a few seconds on one node, unless told otherwise."""
    settings = {"nodes": 1, "time_s": 3.0, "lasts_s": 1.0, "rests_s": 1.0, "rate": 150.0, **more}
    return asyncio.run(Run(Settings(workload, faults, out=out, **settings)).run())


def why(result: Result) -> str:
    """The checkers' findings, for an assertion message."""
    return json.dumps([judgement.to_json() for judgement in result.judgements])


@pytest.mark.parametrize("workload", sampled(HEALTHY, set(HEALTHY) - VALID_IN_OTHER_TESTS))
def test_every_workload_passes_on_one_healthy_node(workload: str, tmp_path: Path) -> None:
    """Most API bugs show up without any fault."""
    more = BRIEF if issubclass(WORKLOADS[workload], RecipeWorkload) else {}
    result = go(tmp_path, workload, ok=WORKLOADS[workload].ok_min, **more)
    assert result.verdict is Verdict.VALID, why(result)
    assert {judgement.checker for judgement in result.judgements} >= {"run", "order"}
    stored = json.loads((result.directory / RESULT).read_text())
    assert stored["verdict"] == "valid"
    history = history_file.read(result.directory / HISTORY)
    assert history.workload == workload
    assert history.meta["command"] == result.settings.command()
    assert len(history.ops) >= WORKLOADS[workload].ok_min
    assert {call.node for call in history.calls if call.outcome is Outcome.OK} == {"n1"}
    assert history.log


@pytest.mark.smoke
def test_a_crash_of_the_leader_is_survived_and_recorded(tmp_path: Path) -> None:
    """The history records each kill as verified, and all servers end with the same state digest."""
    result = go(tmp_path, "register", "kill:leader", nodes=3, time_s=6.0)
    assert result.verdict is Verdict.VALID, why(result)
    assert "all servers have digest" in result.figures["converged"]
    faults = history_file.read(result.directory / HISTORY).faults
    assert faults
    assert all(fault.name == "kill:leader" and fault.verified for fault in faults)


@pytest.mark.needs("gcc")
def test_a_pause_of_all_disks_is_survived_and_recorded(tmp_path: Path) -> None:
    """Each pause lasts longer than ``raft.stuck_commit_ms``."""
    result = go(tmp_path, "register", "stuck-disk:all", nodes=3, time_s=7.0, lasts_s=5.0, ok=50)
    assert result.verdict is Verdict.VALID, why(result)
    faults = history_file.read(result.directory / HISTORY).faults
    assert faults
    assert all(sorted(it.targets) == ["n1", "n2", "n3"] and it.verified for it in faults)


def test_large_commands_reach_an_observer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The observer applies them like the voter, and the order checker replays them."""
    monkeypatch.setattr(large, "EPHEMERALS", (2_000,))  # The CI matrix has the full sizes.
    result = go(tmp_path, "register", "large-transaction", "large-session", observers=1, ok=50)
    assert result.verdict is Verdict.VALID, why(result)
    history = history_file.read(result.directory / HISTORY)
    assert {fault.name for fault in history.faults} == {"large-transaction", "large-session"}
    assert max(len(payload) for batch in history.log for payload in batch.payloads) > 900_000
    assert {batch.node for batch in history.log} == {"n1", "n2"}


def test_the_membership_workload_removes_adds_and_promotes_members(tmp_path: Path) -> None:
    """A member rejoins with an empty disk, because a removed node that kept its data could never
    rejoin.
    """
    result = go(tmp_path, "membership", nodes=3, time_s=8.0)
    assert result.verdict is Verdict.VALID, why(result)
    ops = history_file.read(result.directory / HISTORY).ops
    assert {op.f for op in ops if op.is_ok} == {"read", "remove", "add", "promote"}


def test_the_membership_workload_is_refused_on_a_remote_cluster(tmp_path: Path) -> None:
    """jepsen-lite must not reconfigure a cluster that it does not manage."""
    with pytest.raises(
        ClusterError, match="membership: cluster remote does not support membership"
    ):
        go(tmp_path, "membership", cluster="remote", hosts="127.0.0.1:1")


def test_the_pipelines_of_kazoo_are_compared_with_the_log(tmp_path: Path) -> None:
    result = go(tmp_path, "pipeline", client="kazoo", ok=50, **BRIEF)
    assert result.verdict is Verdict.VALID, why(result)
    assert "order" in {judgement.checker for judgement in result.judgements}


def test_a_planted_bug_is_found(tmp_path: Path) -> None:
    """The planted bug skips the version comparison. A tool that passes everything would prove
    nothing.
    """
    result = go(tmp_path, "versions", planted="version-not-compared")
    assert result.verdict is Verdict.INVALID, why(result)
    found = {judgement.checker for judgement in result.judgements if judgement.findings}
    assert "versions" in found
    assert "with no fault injected, client " in result.to_json()["explanation"]
    assert result.to_json()["explanation"].endswith("answered by server n1.")


@pytest.mark.parametrize("name", sampled(BUGS, ["extra-permit", "ack-keeps-item"]))
def test_a_bug_in_a_recipe_is_found(name: str, tmp_path: Path) -> None:
    """The servers are sound, so only the recipe's own checker can see it."""
    bug = BUGS[name]
    with bug.plant():
        result = go(tmp_path, bug.workload, ok=400, **BRIEF)
    found = {finding.rule for judgement in result.judgements for finding in judgement.findings}
    assert result.verdict is Verdict.INVALID, why(result)
    assert bug.finding in found, why(result)


@pytest.mark.needs("kazoo")
def test_the_register_workload_passes_through_kazoo_without_recording_calls_or_log(
    tmp_path: Path,
) -> None:
    result = go(tmp_path, "register", client="kazoo")
    assert result.verdict is Verdict.VALID, why(result)
    history = history_file.read(result.directory / HISTORY)
    assert not history.calls
    assert not history.log
    assert {op.node for op in history.ops if op.is_ok} == {"n1"}
    assert sum(op.outcome is Outcome.OK for op in history.ops) >= 50


@pytest.mark.needs("kazoo")
@pytest.mark.parametrize("setting", ["true", "false"])
def test_reads_without_sync_are_linearizable_only_with_the_setting(setting, tmp_path):
    """Each partition cuts a follower off from the leader, and each server has a reader."""
    server = {"zookeeper.linearizable_reads": setting}
    more = {"client": "kazoo", "no_sync": True, "nodes": 3, "time_s": 8.0, "lasts_s": 2.0}
    result = go(tmp_path, "register", "partition:bridge", server=server, ok=500, **more)
    found = {finding.rule for judgement in result.judgements for finding in judgement.findings}
    if setting == "true":
        assert result.verdict is Verdict.VALID, why(result)
    else:
        assert result.verdict is Verdict.INVALID, why(result)
        assert "stale" in found, why(result)


async def test_repeated_runs_on_one_remote_cluster_are_valid_and_leave_no_znodes(
    tmp_path: Path,
) -> None:
    cluster = starting.make(Settings("set", nodes=1), tmp_path / "cluster")
    try:
        await cluster.start()
        settings = Settings(
            "set", cluster="remote", hosts=cluster.hosts, time_s=3.0, rate=150.0, out=tmp_path
        )
        for _ in range(2):
            result = await Run(settings).run()
            assert result.verdict is Verdict.VALID, why(result)
        async with connect(cluster.hosts) as client:
            assert await client.children("/") == ["zookeeper"]
    finally:
        await cluster.stop()


@pytest.mark.parametrize("workload", ["register", "partitioner"])
def test_a_cluster_that_never_recovers_gets_a_verdict(tmp_path, monkeypatch, workload):
    """The run must not end in a traceback if the client for the final reads cannot connect, or if a
    partitioner is still running when its client is closed.
    """
    heal = Run._heal

    async def heal_in_vain(run, cluster):
        monkeypatch.setattr(native, "OPEN_WITHIN_S", 0.1)
        await cluster.nodes[0].process.kill()
        return await heal(run, cluster)

    monkeypatch.setattr(Run, "_heal", heal_in_vain)
    monkeypatch.setattr(WORKLOADS[workload], "recorded_clients", ())  # Do not wait for a log.
    monkeypatch.setattr("jepsen_lite.run.HEALED_WITHIN_S", 0.1)
    result = go(tmp_path, workload, time_s=1.0, workers=1, request_timeout_s=2.0)
    own = result.judgements[0]
    assert "no-recovery" in {finding.rule for finding in own.findings}
    assert any("the final reads failed" in reason for reason in own.reasons)
    assert json.loads((result.directory / RESULT).read_text())["verdict"] == "invalid"


def test_an_unreadable_final_log_gives_unknown_instead_of_lost_writes(tmp_path, monkeypatch):
    async def refuse(_node):
        raise OSError("connection refused")

    monkeypatch.setattr(coord, "whole_log", refuse)
    result = go(tmp_path, "register", **BRIEF)
    assert result.verdict is Verdict.UNKNOWN, why(result)
    assert history_file.read(result.directory / HISTORY).incomplete == {Part.LOG}


def test_a_run_with_too_few_operations_is_unknown(tmp_path: Path) -> None:
    result = go(tmp_path, "register", rate=2.0, workers=1)
    assert result.verdict is Verdict.UNKNOWN, why(result)
    assert "the minimum is" in why(result)


def test_a_run_is_extended_until_enough_operations_have_succeeded(tmp_path: Path) -> None:
    """At this rate, only half of the required operations fit in the requested time."""
    result = go(tmp_path, "register", rate=50.0, ok=300)
    assert result.verdict is Verdict.VALID, why(result)
    assert result.figures["ok"] >= 300


def test_a_server_that_fails_to_start_raises_with_its_exit_status_and_log_path(
    tmp_path: Path,
) -> None:
    with pytest.raises(ClusterError, match=r"n1: exited with status 78 \(see .*server.log\)"):
        go(tmp_path, "register", server={"raft.heartbeat_ms": "nonsense"})


@pytest.mark.parametrize(
    "client", ["native", pytest.param("kazoo", marks=pytest.mark.needs("kazoo"))]
)
async def test_a_run_logs_in_and_saves_no_secret(client, tmp_path, monkeypatch):
    """Without credentials, the error says how to give them."""
    monkeypatch.setenv("COORD_ZOOKEEPER_SUPER_DIGEST", watching.SUPER_DIGEST)
    server = {"auth.required": "true"}
    cluster = starting.make(Settings("set", nodes=1, server=server), tmp_path / "cluster")
    login, out = tmp_path / "login", tmp_path / "runs"
    login.write_text(":".join(watching.OPERATOR))

    async def run(*more: str) -> tuple[int | None, str]:
        words = f"-m jepsen_lite run --workload set --time 2 --ok 50 --hosts {cluster.hosts}"
        process = await asyncio.create_subprocess_exec(
            sys.executable, *words.split(), f"--client={client}", f"--out={out}", *more,
            stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
        )  # fmt: skip
        printed, _ = await process.communicate()
        return process.returncode, printed.decode()

    try:
        await cluster.start()
        status, printed = await run()
        assert status == 4
        assert "--auth-file" in printed
        status, printed = await run(f"--auth-file={login}")
    finally:
        await cluster.stop()
    assert status == 0, printed
    assert f"--auth-file {login}" in printed
    saved = {file.name: file.read_text() for file in out.glob("*/*")}
    assert saved.keys() >= {HISTORY, RESULT, "report.html"}
    assert not any(watching.OPERATOR[1] in text for text in (printed, *saved.values()))
