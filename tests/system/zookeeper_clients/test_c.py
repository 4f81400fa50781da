"""ZooKeeper's own C client, from Debian: the multi-threaded library."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.system.zookeeper_clients.lab import Lab
from tests.system.zookeeper_clients.security import LOGIN, OPEN, Security
from tests.system.zookeeper_clients.workers import Worker

pytestmark = [pytest.mark.needs("gcc"), pytest.mark.needs("zookeeper.h")]

PROGRAM: Final = Path(__file__).parent / "c" / "worker.c"
SCENARIOS: Final = (
    "crud",
    "create_modes",
    "watches",
    "watches_across_reconnect",
    "multi",
    "acls",
    "ephemerals",
    "session_moves",
    "expiry",
)


@pytest.fixture(scope="module", params=[OPEN, LOGIN])
def mode(request: pytest.FixtureRequest) -> str:
    """Debian builds the library without TLS and SASL, so it logs in with ``zoo_add_auth``."""
    return request.param


@pytest.fixture(scope="module")
def worker(security: Security, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worker]:
    """One process for each mode."""
    directory = tmp_path_factory.mktemp("c")
    subprocess.run(
        ["gcc", "-std=gnu11", "-DTHREADED", "-Wall", "-Wno-unused-parameter", "-Werror", "-O1",
         "-o", str(directory / "worker"), str(PROGRAM), "-lzookeeper_mt", "-lpthread"],
        check=True,
    )  # fmt: skip
    made = Worker([str(directory / "worker")], directory / "log", security.worker_environment)
    yield made
    made.close()


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_c_client_passes_each_scenario(worker: Worker, lab: Lab, scenario: str) -> None:
    """The scenarios are in ``worker.c``."""
    worker.run(scenario, lab)
