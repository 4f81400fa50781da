"""``GET /v1/backup`` returns a snapshot with a checksum, and only to the superuser."""

from __future__ import annotations

import hashlib
from dataclasses import replace

import pytest

from tests.server.http.api.conftest import ANN, ROOT, Api


async def test_a_backup_contains_the_current_data_and_matches_its_checksum(api: Api) -> None:
    made = await api.post("/v1/nodes/kept", {"value": "x" * 1_000})
    async with api.client.get(api.url("/v1/backup"), headers=ROOT) as answer:
        assert answer.status == 200
        data = await answer.read()
    digest = hashlib.sha256(data[:-32]).digest()
    assert data[-32:] == digest
    assert answer.headers["Coord-Checksum"] == f"sha256:{digest.hex()}"
    assert int(answer.headers["Coord-Revision"]) >= made["revision"]
    assert b"x" * 1_000 in data
    assert "attachment" in answer.headers["Content-Disposition"]


async def test_a_backup_requires_the_superuser(api: Api) -> None:
    """A backup contains data that ACLs protect."""
    for who in ({}, ANN):
        assert (await api.refused("GET", "/v1/backup", headers=who)).status == 403


@pytest.mark.parametrize(
    "header", ["X-Forwarded-For", "X-Forwarded-Proto", "x-forwarded-host", "Forwarded", "Via"]
)
async def test_without_a_superuser_a_backup_is_allowed_locally_but_not_through_a_proxy(
    api: Api, header: str
) -> None:
    """A proxy may run on the server's host, so a loopback address does not prove a local client."""
    node = api.single.node
    node.settings = replace(node.settings, super_digest="")
    assert (await api.refused("GET", "/v1/backup", headers={header: "https"})).status == 403
    async with api.client.get(api.url("/v1/backup")) as answer:
        assert answer.status == 200


async def test_a_second_concurrent_backup_is_refused_with_429(api: Api) -> None:
    async with api.server.services.backing_up:
        assert (await api.refused("GET", "/v1/backup", headers=ROOT)).status == 429
