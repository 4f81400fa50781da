"""node-zookeeper-client, as it is on npm: its handshake has no read-only flag."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.conftest import NODE_MODULES
from tests.system.zookeeper_clients.lab import Lab
from tests.system.zookeeper_clients.security import LOGIN, OPEN, Security
from tests.system.zookeeper_clients.workers import Worker

pytestmark = [
    pytest.mark.needs("node"),
    pytest.mark.needs("node-zookeeper-client"),
]

PROGRAM: Final = Path(__file__).parent / "node" / "worker.js"
SCENARIOS: Final = (
    "crud",
    "createModes",
    "watches",
    "watchesAcrossReconnect",
    "transaction",
    "acls",
    "ephemerals",
    "sessionMoves",
    "expiry",
)


@pytest.fixture(scope="module", params=[OPEN, LOGIN])
def mode(request: pytest.FixtureRequest) -> str:
    """The client has neither TLS nor SASL, so it logs in with ``addAuthInfo``."""
    return request.param


@pytest.fixture(scope="module")
def worker(security: Security, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worker]:
    """One Node.js process for each mode."""
    log = tmp_path_factory.mktemp("node") / "log"
    made = Worker(["node", str(PROGRAM), str(NODE_MODULES)], log, security.worker_environment)
    yield made
    made.close()


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_node_js_client_passes_each_scenario(worker: Worker, lab: Lab, scenario: str) -> None:
    """The scenarios are in ``worker.js``."""
    worker.run(scenario, lab)
