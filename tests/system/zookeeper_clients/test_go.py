"""Debian's Go client. Its handshake has no read-only flag, and it restores its watches with an
ordinary xid.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.system.zookeeper_clients.lab import Lab
from tests.system.zookeeper_clients.security import OPEN, TLS_AND_LOGIN, Security
from tests.system.zookeeper_clients.workers import Worker

pytestmark = [pytest.mark.needs("go"), pytest.mark.needs("go-zookeeper")]

PROGRAM: Final = Path(__file__).parent / "go" / "worker.go"
SCENARIOS: Final = (
    "crud",
    "createModes",
    "watches",
    "watchesAcrossReconnect",
    "multi",
    "acls",
    "ephemerals",
    "sessionMoves",
    "expiry",
    "lock",
)


@pytest.fixture(scope="module", params=[OPEN, TLS_AND_LOGIN])
def mode(request: pytest.FixtureRequest) -> str:
    """The client gets TLS from its dialer. It has no SASL, so it logs in with ``AddAuth``."""
    return request.param


@pytest.fixture(scope="module")
def worker(security: Security, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worker]:
    """One process for each mode, built against what Debian has in its Go path."""
    directory = tmp_path_factory.mktemp("go")
    subprocess.run(
        ["go", "build", "-o", str(directory / "worker"), str(PROGRAM)],
        env={**os.environ, "GO111MODULE": "off", "GOPATH": "/usr/share/gocode"},
        check=True,
    )
    made = Worker([str(directory / "worker")], directory / "log", security.worker_environment)
    yield made
    made.close()


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_go_client_passes_each_scenario(worker: Worker, lab: Lab, scenario: str) -> None:
    """The scenarios are in ``worker.go``."""
    worker.run(scenario, lab)


@pytest.mark.parametrize("mode", [OPEN], indirect=True)
def test_go_client_passes_the_four_letter_word_scenario(worker: Worker, lab: Lab) -> None:
    """The client sends four-letter words without its dialer, and so without TLS."""
    worker.run("words", lab)
