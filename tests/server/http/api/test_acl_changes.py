"""Dry runs of an ACL change, and digest entries that are given by password."""

from __future__ import annotations

import pytest

from coord.node.gateway.auth.identity import digest_of
from coord.server.http.common.trust import Trust
from tests.server.http.api.conftest import ANN, BOB, ROOT
from tests.support.node.accounts import change, logged_in

ALL = ["read", "write", "create", "delete", "admin"]


def entry(scheme, name, permissions=ALL, **more):
    """An ACL entry in JSON."""
    return {"scheme": scheme, "id": name, "permissions": permissions, **more}


NOBODY = entry("sasl", "nobody")
NETWORKS = [entry("ip", f"10.0.{number}.0/24") for number in range(200)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("acl", "lost"),
    [
        ([NOBODY], ALL),
        ([entry("world", "anyone", ["read"])], ALL[1:]),
        ([entry("auth", "", ALL[1:])], ["read"]),
        ([entry("digest", "ann", password="secret")], []),
        ([entry("digest", "ann", password="mistyped")], ALL),
        ([*NETWORKS, entry("ip", "127.0.0.0/8", ["admin"])], ALL[:-1]),
    ],
)
async def test_a_dry_run_lists_the_permissions_that_the_caller_would_lose(api, acl, lost):
    await api.post("/v1/nodes/a", {})
    told = await api.ask("PUT", "/v1/acl/a?dry_run", {"acl": acl}, headers=ANN)
    assert told.json["lost"] == lost
    assert (await api.get("/v1/acl/a"))["stat"]["acl_version"] == 0

    assert (await api.ask("PUT", "/v1/acl/a", {"acl": acl}, headers=ANN)).status == 200
    after = await api.ask("GET", "/v1/acl/a", headers=ANN)
    assert after.json.get("permissions", []) == [it for it in ALL if it not in lost]


@pytest.mark.slow
async def test_a_dry_run_takes_the_callers_roles_into_account(api):
    """An admin grant overrides every ACL, and a write grant does not allow ACL changes."""
    await api.post("/v1/nodes/a", {})
    root = logged_in(api.single, b"root:toor")
    for name, password, access in (("ann", "secret", "admin"), ("bob", "hidden", "write")):
        change(root, "add_role", role=name, grants=[["/a", access]])
        change(root, "add_user", name=name, password=password, add_roles=[name])
    request = ("PUT", "/v1/acl/a?dry_run", {"acl": [NOBODY]})

    assert (await api.ask(*request, headers=ROOT)).json["lost"] == []
    assert (await api.ask(*request, headers=ANN)).json["lost"] == []
    for path in ("a", "a/missing", "other"):
        refused = await api.refused("PUT", f"/v1/acl/{path}?dry_run", request[2], headers=BOB)
        assert refused.json["detail"] == f"no role of this user grants write-acl access to /{path}"
    invalid = {"acl": [entry("ip", "10.0.0.300")]}
    dry = await api.refused("PUT", "/v1/acl/a?dry_run", invalid, headers=BOB)
    assert dry.json == (await api.refused("PUT", "/v1/acl/a", invalid, headers=BOB)).json
    useless = {"acl": [entry("digest", "bob", password="hidden")]}
    assert "use sasl" in (await api.refused("PUT", "/v1/acl/a", useless)).json["detail"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "wanted", "code"),
    [
        ("a?version=3", NOBODY, "bad-version"),
        ("missing?version=0", NOBODY, "no-node"),
        ("fixed?version=0", NOBODY, "no-auth"),
        ("zookeeper/quota/fixed?version=0", NOBODY, "no-auth"),
        ("a?version=3", entry("ip", "10.0.0.300"), "invalid-acl"),
        ("a?version=0", entry("auth", ""), "invalid-acl"),
        ("a?version=0", entry("sasl", "ann", password="secret"), "invalid-acl"),
    ],
)
async def test_a_dry_run_fails_with_the_same_error_as_the_write(api, target, wanted, code):
    await api.post("/v1/nodes/a", {})
    await api.post("/v1/nodes/fixed", {"acl": [entry("world", "anyone", ["read"])]})
    await api.post("/v1/nodes/zookeeper/quota/fixed", {})
    dry = await api.refused("PUT", f"/v1/acl/{target}&dry_run", {"acl": [wanted]})
    real = await api.refused("PUT", f"/v1/acl/{target}", {"acl": [wanted]})
    assert dry.json == real.json
    assert dry.json["code"] == code


@pytest.mark.parametrize("api", [{"digest_algorithm": "sha3-256"}], indirect=True)
async def test_a_password_is_hashed_with_the_configured_algorithm(api, monkeypatch):
    """A password is accepted only over a confidential connection."""
    await api.post("/v1/nodes/a", {})
    body = {"acl": [entry("digest", "ann", password="secret")]}
    with monkeypatch.context() as patch:
        patch.setattr(Trust, "is_confidential", lambda *_: False)
        assert "require TLS" in (await api.refused("PUT", "/v1/acl/a", body)).json["detail"]
    await api.ask("PUT", "/v1/acl/a", body)
    stored = (await api.get("/v1/acl/a", headers=ANN))["acl"]
    assert stored == [entry("digest", digest_of("ann:secret", "sha3-256"))]
