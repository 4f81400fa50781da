"""The declared reports match what a server sends. mypy cannot notice a missing optional key."""

from __future__ import annotations

import asyncio
import contextlib
import re
from pathlib import Path
from typing import get_args, get_type_hints

import pytest
import requests

from coord.cli.common.ask import Channel
from coord.health.reports import Activity, Diagnostics, LimitName, LoopbackOperators, NetworkStatus
from coord.model import requests as rq
from tests.support.cluster.processes import Cluster, free_port
from tests.support.polling import wait_until

REFERENCE = Path(__file__).parents[2] / "docs/internals/protocol.md"


def _keys(declaration):
    return set(get_type_hints(declaration))


async def _reports(address):
    with contextlib.closing(Channel(address)) as channel:
        return [(await channel.ask(op, {}))[0] for op in (rq.DIAGNOSTICS, rq.ACTIVITY)]


def _opens_session(http):
    """Try to open an HTTP session. A server refuses new sessions for a moment after a stall."""
    return requests.post(f"http://{http}/v1/sessions", json={"timeout_ms": 60_000}, timeout=60).ok


@pytest.mark.integration
def test_a_server_sends_exactly_the_declared_keys(tmp_path):
    """If a key is missing, ``coord doctor`` fails or skips a check."""
    # This limit is reported only if it is below the limit on all connections.
    environment = {"COORD_LIMITS_CONNECTIONS_PER_ADDRESS_MAX": "10"}
    with contextlib.closing(Cluster(tmp_path, 1)) as cluster:
        cluster[1].start(cluster.initial, environment=environment)
        cluster[1].wait_ready()
        diagnostics, activity = asyncio.run(_reports(cluster.hosts))

    assert set(diagnostics) == _keys(Diagnostics)
    assert set(diagnostics["usage"]) == set(get_args(LimitName))
    assert set(diagnostics["loopback"]) == _keys(LoopbackOperators)
    assert set(activity) == _keys(Activity)
    # The status has an empty default for each of these. This server has neither TLS nor peers.
    empty = {key for key in _keys(NetworkStatus) if not diagnostics["status"][key]}
    assert empty == {"tls", "link_faults", "foreign_peers"}


@pytest.mark.integration
def test_http_sessions_do_not_count_towards_the_usage_of_connections(tmp_path):
    """The limit per address does not apply to them, so ``CoordLimitNear`` would fire wrongly."""
    http = f"127.0.0.1:{free_port()}"
    settings = ["--set", f"node.http={http}", "--set", "limits.connections_per_address_max=3"]
    with contextlib.closing(Cluster(tmp_path, 1)) as cluster:
        cluster[1].start(cluster.initial, *settings)
        cluster[1].wait_ready()
        for _ in range(4):
            wait_until(lambda: _opens_session(http), "an HTTP session")
        diagnostics, _ = asyncio.run(_reports(cluster.hosts))

    usage = diagnostics["usage"]
    assert usage["sessions"][0] >= 4
    assert usage["connections_per_address"] == [usage["connections"][0], 3]


@pytest.mark.parametrize("report", [Diagnostics, Activity])
def test_the_protocol_reference_lists_the_declared_keys(report):
    """Renaming a key throughout the code satisfies mypy, but breaks the released commands."""
    text = REFERENCE.read_text(encoding="utf-8")
    table = text.partition(f"| {report.__name__.lower()} key |")[2].partition("\n\n")[0]
    cells = re.findall(r"^\| (.+?) \|", table, re.MULTILINE)
    listed = {key for cell in cells for key in cell.split(", ")}

    assert listed | {"status", "asked_from"} == _keys(report)
