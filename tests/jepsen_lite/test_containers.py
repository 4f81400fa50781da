"""Controlling servers in containers, with a script in place of Docker."""

from __future__ import annotations

import json
import random
import sys
from pathlib import Path
from typing import Any

import pytest

from jepsen_lite.clusters.cluster import Ability, ClusterError
from jepsen_lite.clusters.compose import ComposeCluster
from jepsen_lite.clusters.containers import Container, Engine
from jepsen_lite.faults.catalogue import make
from jepsen_lite.faults.fault import NoEffectError
from tests.jepsen_lite.fake_cluster import FakeCluster, FakeNode

ENGINE = """#!%s -IS
import json, os, pathlib, sys
file = pathlib.Path(__file__).with_name("state.json")
state = json.loads(file.read_text())
state["asked"].append(sys.argv[1:])
words = [word for word in sys.argv[1:] if not word.startswith("--")]
if pathlib.Path(__file__).name == "docker-compose":
    words = words[2:]
verb, last = words[0], words[-1]
if verb == state["fails"]:
    sys.exit("the engine is tired")
elif verb == "config":
    print("worker1", "node10", "node2", "node1", sep="\\n")
elif verb == "ps":
    print("id-" + last)
elif verb == "inspect":
    print(json.dumps(state["networks"] if "Networks" in words[1] else state["state"]))
elif verb in ("kill", "stop"):
    state["state"].update(Pid=0, Running=False, ExitCode=state.get("ends_with", 137))
elif verb == "start":
    state["state"].update(Pid=8, Running=True)
elif verb in ("pause", "unpause"):
    state["state"].update(Paused=verb == "pause")
elif verb == "network" and words[1] == "disconnect":
    del state["networks"][words[2]]
elif verb == "network":
    state["networks"][words[-2]] = {}
file.write_text(json.dumps(state))
"""


class FakeEngine:
    """The fake Docker script and its state file."""

    def __init__(self, folder: Path) -> None:
        self.file = folder / "state.json"
        state = {"Pid": 7, "Running": True, "Paused": False, "ExitCode": 0}
        self.write(asked=[], fails="", state=state, networks={"a": {}, "b": {}})
        for name in ("docker", "docker-compose"):
            (folder / name).write_text(ENGINE % sys.executable)
            (folder / name).chmod(0o755)

    def write(self, **change: Any) -> None:
        self.file.write_text(json.dumps({**(self.read() if self.file.exists() else {}), **change}))

    def read(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.file.read_text())
        return found


@pytest.fixture
def fake(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeEngine:
    """The fake engine, first on PATH and with a separate lock directory."""
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setattr("tempfile.gettempdir", lambda: str(tmp_path))
    return FakeEngine(tmp_path)


@pytest.fixture
def container(fake: FakeEngine, tmp_path: Path) -> Container:
    """A running container."""
    del fake
    made = Container(Engine(tmp_path / "compose.yml"), "node1", tmp_path / "log")
    made.found()
    return made


@pytest.mark.slow
async def test_a_container_can_be_killed_started_paused_and_resumed(container: Container) -> None:
    assert (container.is_running, container.pid, container.exit_code) == (True, 7, None)
    await container.kill()
    assert (container.is_running, container.exit_code) == (False, 137)
    assert not container.died_by_itself
    container.start()
    assert container.is_running
    assert container.starts == 2
    await container.pause()
    assert container.is_paused
    container.resume()
    assert not container.is_paused


@pytest.mark.parametrize(("code", "is_graceful"), [(0, True), (143, True), (137, False)])
async def test_terminate_returns_false_if_docker_had_to_kill_the_container(
    container, fake, code, is_graceful
):
    """Otherwise the restart fault would report a graceful restart of a killed server."""
    fake.write(ends_with=code)
    assert await container.terminate() is is_graceful
    assert await container.terminate()


async def test_an_unexpected_container_exit_is_detected(
    container: Container, fake: FakeEngine
) -> None:
    fake.write(state={"Pid": 0, "Running": False, "Paused": False, "ExitCode": 1})
    assert container.died_by_itself


@pytest.mark.slow
async def test_isolation_disconnects_all_networks_and_healing_reconnects_them(
    container: Container, fake: FakeEngine
) -> None:
    """Reconnecting restores the alias that other nodes use. Verification fails if a network is
    still attached.
    """
    node: Any = FakeNode("n1")
    node.process = container
    cluster = FakeCluster()
    cluster.abilities |= {Ability.NETWORKS}
    cluster.fakes = cluster.nodes = (node,)
    fault = make("isolation:one", cluster, random.Random(0))
    assert await fault.start() == ["n1"]
    assert not fake.read()["networks"]
    assert "no attached network" in await fault.verify()
    fake.write(networks={"b": {}})
    with pytest.raises(NoEffectError, match="still attached to b"):
        await fault.verify()
    await fault.stop()
    await fault.stop()
    assert sorted(fake.read()["networks"]) == ["a", "b"]
    assert fake.read()["asked"][-1] == ["network", "connect", "--alias", "node1", "a", "id-node1"]


def test_only_node_services_are_listed_and_in_numeric_order(
    fake: FakeEngine, tmp_path: Path
) -> None:
    del fake
    assert Engine(tmp_path / "file").services() == ["node1", "node2", "node10"]


def test_the_compose_project_is_locked_and_cleaned_before_and_after_each_run(
    fake: FakeEngine, tmp_path: Path
) -> None:
    first, second = Engine(tmp_path / "file"), Engine(tmp_path / "file")
    first.take()
    with pytest.raises(ClusterError, match="another run"):
        second.take()
    first.leave()
    first.leave()
    second.take()
    second.leave()
    downs = [asked for asked in fake.read()["asked"] if "down" in asked]
    assert len(downs) == 4
    assert all("--volumes" in asked for asked in downs)


@pytest.mark.slow
async def test_compose_failures_raise_cluster_error_and_stop_still_cleans_up(
    fake: FakeEngine, tmp_path: Path
) -> None:
    file = tmp_path / "compose.yml"
    with pytest.raises(ClusterError, match="set --compose-file"):
        ComposeCluster(tmp_path, file, 3, first_port=23_000)
    file.touch()
    cluster = ComposeCluster(tmp_path, file, 2, first_port=23_000)
    with pytest.raises(ClusterError, match="defines node1, node2, node10; set --nodes"):
        await cluster.start()
    fake.write(fails="config")
    await cluster.stop()
    with pytest.raises(ClusterError, match="the engine is tired"):
        await cluster.start()
    await cluster.stop()
    assert "down" in fake.read()["asked"][-1]
