"""Requests at the limits of 0.2.0 succeed. These sizes may be raised but never lowered.

``test_surface.py`` compares the limits that constants, settings and the OpenAPI description state.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json

import pytest

from coord.model.acl import READ
from coord_client import connect
from tests.support.cluster.released_servers import LARGE_REQUESTS, Server
from tests.support.cluster.releases import CURRENT
from tests.support.zookeeper.wire import Wire
from tests.system.compat.contents_level_2 import OPEN, value_in_parts

pytestmark = [pytest.mark.integration, pytest.mark.xdist_group("compat-limits")]
KIB, MIB = 1024, 1024 * 1024


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A current server with the largest request size that can be configured."""
    with Server(tmp_path_factory.mktemp("limits") / "data", settings=LARGE_REQUESTS) as server:
        server.serve(CURRENT)
        yield server


async def test_largest_native_value_transaction_and_write_pipeline_are_accepted(server):
    async with connect(server.client, client_name="n" * 256) as client:
        await client.create("/native", b"x" * (MIB - 1))
        assert len((await client.get("/native")).data) == MIB - 1
        transaction = client.transaction()
        for number in range(1_000):
            transaction.create(f"/native/{number:03}", b"x" * 1_000)
        assert len(await transaction.commit()) == 1_000
        await asyncio.gather(*(client.set("/native", b"") for _ in range(256)))
        assert (await client.get("/native")).stat.version == 256


def test_largest_zookeeper_value_path_acl_multi_and_identity_count_are_accepted(server):
    addresses = (f"1.{n // 1_681}.{n // 41 % 41}.{n % 41}" for n in range(65_535))
    acl = [*OPEN, *([READ, "ip", address] for address in addresses)]
    znodes = [("/value", value_in_parts(16), OPEN), ("/" + "p" * (MIB - 1), "", OPEN)]
    with Wire(server.address, timeout_ms=60_000) as wire:
        for path, data, entries in (*znodes, ("/acl", "", acl)):
            arguments = {"path": path, "data": data, "acl": entries, "flags": 0}
            assert wire.call("create", arguments).err == 0
            assert wire.call("exists", {"path": path}).err == 0
        checks = [("check", {"path": "/", "version": -1})] * 131_072
        results = wire.call("multi", {"operations": checks}).body
        assert [error for _, error, _ in results] == [0] * len(checks)
        for number in range(254):
            credential = f"{number:0512}:password"
            assert wire.call("auth", {"scheme": "digest", "credential": credential}).err == 0


def test_largest_http_request_line_body_value_and_parent_count_are_accepted(server):
    body = json.dumps({"value": "x" * (MIB - 1)}).ljust(2 * MIB)
    headers = {"Content-Type": "application/json", "X-Padding": "x" * 8_000}
    path = "/v1/nodes/" + "h" * (255 * KIB)
    server.http("POST", path, json={})
    server.http("POST", "/v1/nodes/body", data=body, headers=headers)
    assert len(server.http("GET", "/v1/nodes/body").json()["value"]) == MIB - 1
    server.http("POST", "/v1/nodes" + "/d" * 101, json={"make_parents": True})


def test_server_accepts_256_http_connections_of_which_128_are_watches(server):
    with contextlib.ExitStack() as stack:
        for number in range(256):
            connection = http.client.HTTPConnection(server.http_address, timeout=60)
            stack.callback(connection.close)
            connection.request("GET", "/v1/watch/quiet" if number % 2 else "/v1/nodes/")
            assert stack.enter_context(connection.getresponse()).status == 200, number
