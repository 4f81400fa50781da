"""Java: the client of ZooKeeper 3.8 by itself, and under Curator 5.4 with its recipes."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.system.zookeeper_clients.lab import Lab
from tests.system.zookeeper_clients.security import NETTY_JARS, OPEN, TLS_AND_LOGIN, Security
from tests.system.zookeeper_clients.workers import Worker

pytestmark = [
    pytest.mark.needs("java"),
    pytest.mark.needs("javac"),
    pytest.mark.needs("zookeeper.jar"),
    pytest.mark.needs("curator-recipes.jar"),
]

JARS: Final = [
    f"/usr/share/java/{name}.jar"
    for name in ("zookeeper", "curator-recipes", "slf4j-simple", *NETTY_JARS)
]
SOURCES: Final = Path(__file__).parent / "java"

PLAIN: Final = (
    "crud",
    "createModes",
    "oneShotWatches",
    "persistentWatches",
    "watchesAcrossReconnect",
    "removedWatches",
    "multi",
    "acls",
    "countsAndEphemerals",
    "sessionMoves",
    "expiry",
)
RECIPES: Final = (
    "createModes",
    "transaction",
    "acls",
    "mutex",
    "semaphore",
    "leaderLatch",
    "leaderSelector",
    "leaderLatchSurvivesKill",
    "cache",
    "persistentNode",
    "expiry",
    "counters",
    "queue",
    "barrierAndGroup",
    "ensembleTracker",
)


@pytest.fixture(scope="module", params=[OPEN, TLS_AND_LOGIN])
def mode(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def classes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The compiled scenarios."""
    classes = tmp_path_factory.mktemp("classes")
    subprocess.run(
        ["javac", "-Xlint:none", "-cp", ":".join(JARS), "-d", str(classes),
         *map(str, sorted(SOURCES.glob("*.java")))],
        check=True,
    )  # fmt: skip
    return classes


@pytest.fixture(scope="module")
def worker(classes: Path, security: Security) -> Iterator[Worker]:
    """One Java process for each mode."""
    made = Worker(
        ["java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
         "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", *security.java_flags,
         "-cp", ":".join([str(classes), *JARS]), "Lab"],
        classes / "log",
        security.worker_environment,
    )  # fmt: skip
    yield made
    made.close()


@pytest.mark.parametrize("scenario", PLAIN)
def test_plain_java_client_passes_each_scenario(worker: Worker, lab: Lab, scenario: str) -> None:
    """The scenarios are in ``Plain.java``."""
    worker.run(f"Plain.{scenario}", lab)


@pytest.mark.usefixtures("read_only_mode")
def test_plain_java_client_passes_the_read_only_scenario_without_a_quorum(
    worker: Worker, lab: Lab
) -> None:
    worker.run("Plain.readOnly", lab)


@pytest.mark.parametrize("scenario", RECIPES)
def test_curator_passes_each_recipe_scenario(worker: Worker, lab: Lab, scenario: str) -> None:
    """The scenarios are in ``Recipes.java``."""
    worker.run(f"Recipes.{scenario}", lab)
