"""Single znodes over HTTP: binary values, versions, read levels, transactions and ACLs."""

from __future__ import annotations

import asyncio
import base64
import gzip
import io

import pytest

from coord.server.http.api import deletes
from coord.server.http.backend import as_of
from tests.server.http.api.conftest import ANN, BOB, ROOT, Api

BINARY = bytes(range(256))
BYTES = "application/octet-stream"


async def test_a_node_is_created_read_replaced_and_deleted(api: Api) -> None:
    made = await api.post("/v1/nodes/app", {"value": "öne"})
    assert made["path"] == "/app"
    assert made["stat"]["created_revision"] == made["revision"]

    read = await api.get("/v1/nodes/app")
    assert (read["value"], read["encoding"]) == ("öne", "utf-8")
    assert read["stat"]["version"] == 0

    put = await api.ask("PUT", "/v1/nodes/app?version=0", {"value": "two"})
    assert (put.status, put.json["created"], put.json["stat"]["version"]) == (200, False, 1)

    late = await api.refused("PUT", "/v1/nodes/app?version=0", {"value": "three"})
    assert (late.status, late.json["code"], late.json["definite"]) == (412, "bad-version", True)

    gone = await api.ask("DELETE", "/v1/nodes/app?version=1")
    assert (gone.status, gone.json["deleted"]) == (200, 1)
    missing = await api.refused("GET", "/v1/nodes/app")
    assert (missing.status, missing.json["code"]) == (404, "no-node")
    assert (await api.refused("DELETE", "/v1/nodes/no")).json[
        "detail"
    ] == "znode /no does not exist"


async def test_a_binary_value_round_trips_as_raw_bytes_and_as_base64(api: Api) -> None:
    async with api.client.put(
        api.url("/v1/nodes/raw?create=true"), data=BINARY, headers={"Content-Type": BYTES}
    ) as answer:
        assert answer.status == 201
    async with api.client.get(api.url("/v1/nodes/raw"), headers={"Accept": BYTES}) as answer:
        assert await answer.read() == BINARY
        assert answer.headers["Coord-Version"] == "0"
        assert answer.headers["X-Content-Type-Options"] == "nosniff"

    read = await api.get("/v1/nodes/raw")
    assert read["encoding"] == "base64"
    assert base64.b64decode(read["value"]) == BINARY
    await api.ask("PUT", "/v1/nodes/raw", {"value": read["value"], "encoding": "base64"})
    assert (await api.get("/v1/nodes/raw"))["value"] == read["value"]


async def test_a_value_of_one_mib_or_more_is_refused_with_413(api: Api) -> None:
    """The native protocol has the same limit."""
    headers = {"Content-Type": BYTES}
    largest = b"x" * 0xFFFFF
    async with api.client.put(
        api.url("/v1/nodes/big?create=1"), data=io.BytesIO(largest), headers=headers
    ) as answer:
        assert answer.status == 201
    read = await api.get("/v1/nodes/big?encoding=base64")
    assert base64.b64decode(read["value"]) == largest
    async with api.client.put(
        api.url("/v1/nodes/big"), data=io.BytesIO(largest + b"x"), headers=headers
    ) as answer:
        assert (answer.status, (await answer.json())["code"]) == (413, "too-large")
    async with api.client.put(
        api.url("/v1/nodes/big"), data=io.BytesIO(bytes(3_000_000)), headers=headers
    ) as answer:
        assert answer.status == 413


async def test_a_compressed_body_is_refused(api: Api) -> None:
    """The decompressed size has no limit, and a truncated body would give a partial value."""
    await api.post("/v1/nodes/kept", {"value": "as it was"})
    packed = gzip.compress(b"other")
    for body in (packed, packed[:1], b"no gzip"):
        headers = {"Content-Type": BYTES, "Content-Encoding": "gzip"}
        refused = await api.refused("PUT", "/v1/nodes/kept", data=body, headers=headers)
        assert (refused.status, refused.json["definite"]) == (415, True)
    assert (await api.get("/v1/nodes/kept"))["value"] == "as it was"
    plain = {"Content-Type": BYTES, "Content-Encoding": "identity"}
    assert (await api.ask("PUT", "/v1/nodes/kept", data=b"new", headers=plain)).status == 200


async def test_a_body_with_invalid_chunked_encoding_is_refused_and_not_stored(api: Api) -> None:
    await api.post("/v1/nodes/kept", {"value": "as it was"})
    reader, writer = await asyncio.open_connection("127.0.0.1", api.port)
    writer.write(
        b"PUT /v1/nodes/kept HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
        b"3\r\nnew\r\nno number\r\n"
    )
    head = await reader.readuntil(b"\r\n\r\n")
    writer.close()
    assert head.split(b" ", 2)[1] == b"400"
    assert b"application/problem+json" in head
    assert (await api.get("/v1/nodes/kept"))["value"] == "as it was"


async def test_percent_encoded_characters_in_a_path_are_decoded(api: Api) -> None:
    await api.post("/v1/nodes/a%20b%2525%C3%BC%3F", {"value": "x"})
    read = await api.get("/v1/nodes/a%20b%2525%C3%BC%3F")
    assert read["path"] == "/a b%25ü?"


@pytest.mark.parametrize("path", ["a//b", "a/", "a/../b", "%00", "a/."])
async def test_invalid_paths_are_refused(api: Api, path: str) -> None:
    async with api.client.get(
        f"http://127.0.0.1:{api.port}/v1/nodes/{path}",
    ) as answer:
        assert answer.status in {400, 404}


async def test_put_with_create_creates_or_replaces_and_refuses_a_version(api: Api) -> None:
    first = await api.ask("PUT", "/v1/nodes/a?create=true", {"value": "1"})
    second = await api.ask("PUT", "/v1/nodes/a?create=true", {"value": "2"})
    assert [first.json["created"], second.json["created"]] == [True, False]
    both = await api.refused("PUT", "/v1/nodes/a?create=true&version=1", {"value": "3"})
    assert both.status == 400


async def test_create_supports_make_parents_sequential_names_and_ttls(api: Api) -> None:
    made = await api.post("/v1/nodes/x/y/z", {"make_parents": True})
    assert made["path"] == "/x/y/z"
    names = [
        (await api.post("/v1/nodes/x/n-", {"mode": "persistent-sequential"}))["path"]
        for _ in range(2)
    ]
    assert names == ["/x/n-0000000001", "/x/n-0000000002"]
    await api.post("/v1/nodes/x/t", {"mode": "persistent-ttl", "ttl_ms": 60_000})
    for body in ({"mode": "persistent-ttl"}, {"mode": "unheard-of"}, {"ttl_ms": 5}):
        assert (await api.refused("POST", "/v1/nodes/x/u", body)).status == 400
    assert (await api.refused("POST", "/v1/nodes/no/parent", {})).json["code"] == "no-node"
    assert (await api.refused("POST", "/v1/nodes/x", {})).json["code"] == "node-exists"
    assert (await api.refused("DELETE", "/v1/nodes/x")).json["code"] == "not-empty"


async def test_a_recursive_delete_removes_the_subtree_and_returns_the_count(api: Api) -> None:
    for path in ("t", "t/a", "t/a/b", "t/c"):
        await api.post(f"/v1/nodes/{path}", {})
    gone = await api.ask("DELETE", "/v1/nodes/t?recursive=true")
    assert (gone.status, gone.json["deleted"]) == (200, 4)
    assert (await api.refused("GET", "/v1/nodes/t")).status == 404
    assert (await api.refused("DELETE", "/v1/nodes/t?recursive=true")).status == 404


async def test_a_path_that_exceeds_a_batch_is_deleted_alone(api: Api, monkeypatch) -> None:
    """No empty transaction may precede the delete, or its revision would be reported too."""
    monkeypatch.setattr(deletes, "BATCH_BYTES", 3)
    await api.post("/v1/nodes/long", {})
    gone = (await api.ask("DELETE", "/v1/nodes/long?recursive=true")).json
    assert (gone["deleted"], gone["revisions"]) == (1, str(gone["revision"]))


@pytest.mark.parametrize("level", ["linearizable", "session", "stale"])
async def test_every_read_level_is_accepted_and_an_unknown_level_is_refused(
    api: Api, level: str
) -> None:
    await api.post("/v1/nodes/l", {"value": "v"})
    assert (await api.get(f"/v1/nodes/l?level={level}"))["value"] == "v"
    assert (await api.refused("GET", f"/v1/nodes/l?level={level}x")).status == 400


async def test_a_read_with_min_revision_returns_at_least_that_revision(api: Api) -> None:
    made = await api.post("/v1/nodes/m", {})
    read = await api.get(f"/v1/nodes/m?level=stale&min_revision={made['revision']}")
    assert read["revision"] >= made["revision"]
    assert (await api.refused("GET", "/v1/nodes/m?least=3")).status == 400


async def test_acls_are_enforced_and_password_hashes_are_masked_for_other_users(api: Api) -> None:
    acl = [{"permissions": ["read", "write", "admin"], "scheme": "auth", "id": ""}]
    await api.post("/v1/nodes/own", {"value": "x", "acl": acl}, headers=ANN)

    assert (await api.get("/v1/nodes/own", headers=ANN))["value"] == "x"
    for other in (None, BOB):
        refused = await api.refused("GET", "/v1/nodes/own", headers=other)
        assert (refused.status, refused.json["code"]) == (403, "no-auth")
        assert (await api.refused("PUT", "/v1/nodes/own", {}, headers=other)).status == 403
    assert (await api.refused("POST", "/v1/nodes/anonymous", {"acl": acl})).json["code"] == (
        "invalid-acl"
    )

    shown = await api.get("/v1/acl/own", headers=ANN)
    assert shown["acl"][0]["id"].startswith("ann:")
    opened = [*shown["acl"], {"permissions": ["read"], "scheme": "world", "id": "anyone"}]
    await api.ask("PUT", "/v1/acl/own?version=0", {"acl": opened}, headers=ANN)
    assert (await api.get("/v1/acl/own"))["acl"][0]["id"] == "ann:x"


@pytest.mark.slow
@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b"{",
        b'{"value": 3}',
        b'{"value": "\\ud800"}',
        b'{"value": "?", "encoding": "base64"}',
        b'{"encoding": "latin"}',
        b'{"acl": {}}',
        b'{"value": []}',
        b'{"acl": [3]}',
        b'{"mode": 3}',
        b'{"ttl_ms": true}',
        b"[" * 100_000,
        b"\xff",
    ],
)
async def test_a_malformed_body_is_refused_with_400_and_a_reason(api: Api, body: bytes) -> None:
    headers = {"Content-Type": "application/json"}
    async with api.client.post(api.url("/v1/nodes/bad"), data=body, headers=headers) as answer:
        assert answer.status == 400
        assert (await answer.json())["detail"]


@pytest.mark.parametrize("acl", [None, []])
async def test_null_fields_and_an_empty_acl_are_treated_as_omitted(api, acl):
    """Generated clients send these for unset fields. A write still requires its value or ACL."""
    own = [{"scheme": "ip", "id": "127.0.0.1", "permissions": ["read", "write", "create", "admin"]}]
    await api.post("/v1/nodes/a", {"value": "x", "acl": [own[0] | {"password": None}]})
    await api.post("/v1/nodes/a/plain", {"acl": None, "note": "x"})
    unset = {"value": None, "encoding": None, "acl": acl}
    await api.post("/v1/nodes/a/b", unset | {"mode": None, "ttl_ms": None, "make_parents": None})
    inherited = (await api.get("/v1/acl/a/plain"))["acl"]
    assert (await api.get("/v1/acl/a/b"))["acl"] == inherited
    lock = await api.post("/v1/locks/l", unset | {"wait_ms": None}, headers=await api.lease())
    assert lock["granted"]

    defaults = {"version": -1, "mode": "persistent", "ttl_ms": 0, "relation": "="}
    for rest in (defaults, dict.fromkeys(defaults) | {"version": -1}):
        operations = [unset | rest | {"op": it, "path": "/c"} for it in ("create", "delete")]
        await api.post("/v1/transactions", {"operations": operations})

    assert (await api.refused("PUT", "/v1/acl/a", {"acl": acl})).status == 400
    for op in ("set", "set-acl"):
        body = {"operations": [unset | {"op": op, "path": "/a"}]}
        assert (await api.refused("POST", "/v1/transactions", body)).status == 400
    assert (await api.get("/v1/nodes/a"))["value"] == "x"


async def test_new_znodes_follow_their_parent_and_a_refused_acl_change_is_explained(api):
    own = [
        {"scheme": "ip", "id": "127.0.0.1", "permissions": ["read", "write", "create", "delete"]}
    ]
    public = [{"scheme": "world", "id": "anyone", "permissions": ["read"]}]
    await api.post("/v1/nodes/p", {"acl": own})
    await api.post("/v1/nodes/p/posted", {})
    await api.ask("PUT", "/v1/nodes/p/put?create=true", {"value": "x"})
    await api.post("/v1/nodes/p/a/b/public", {"acl": public, "make_parents": True})
    creates = [{"op": "create", "path": it} for it in ("/p/t", "/p/t/u", "/p/t/u/v")]
    await api.post("/v1/transactions", {"operations": creates})

    for name in ("posted", "put", "a", "a/b", "t", "t/u", "t/u/v"):
        assert (await api.get(f"/v1/acl/p/{name}"))["acl"] == own, name
    assert (await api.get("/v1/acl/p/a/b/public"))["acl"] == public
    refused = await api.refused("PUT", "/v1/acl/p/posted", {"acl": public})
    assert "give the ACL with the create" in refused.json["detail"]


async def test_transactions_are_all_or_nothing(api: Api) -> None:
    done = await api.post(
        "/v1/transactions",
        {
            "operations": [
                {"op": "compare", "path": "/k", "field": "exists", "operand": False},
                {"op": "create", "path": "/k", "value": "1"},
                {"op": "set", "path": "/k", "value": "2", "version": 0},
            ]
        },
    )
    assert [result["path"] for result in done["results"]] == ["/k", "/k", "/k"]
    assert done["results"][2]["stat"]["version"] == 1

    failed = await api.refused(
        "POST",
        "/v1/transactions",
        {
            "operations": [
                {"op": "compare", "path": "/k", "field": "value", "operand": "2"},
                {"op": "delete", "path": "/k", "version": 7},
                {"op": "create", "path": "/never"},
            ]
        },
    )
    assert (failed.status, failed.json["code"]) == (412, "transaction")
    assert [each["code"] for each in failed.json["results"]] == ["ok", "bad-version", "not-tried"]
    assert (await api.refused("GET", "/v1/nodes/never")).status == 404


@pytest.mark.parametrize(
    "operation",
    [3, {}, {"op": "fly", "path": "/"}, {"op": "set"}, {"op": "set", "path": "x"},
     {"op": "compare", "path": "/", "field": "version", "operand": "1"},
     {"op": "guard", "path": "/"}],
)  # fmt: skip
async def test_a_malformed_transaction_operation_is_refused(api: Api, operation: object) -> None:
    refused = await api.refused("POST", "/v1/transactions", {"operations": [operation]})
    assert (refused.status, refused.json["code"]) == (400, "bad-arguments")


async def test_the_longest_path_fits_in_a_url_and_a_much_longer_url_gets_400(api: Api) -> None:
    """Percent-encoding makes the path three times as long."""
    long = "/".join(["%C3%BC" * 240] * 136)
    missing = await api.refused("GET", f"/v1/nodes/{long}")
    assert missing.status == 404
    async with api.client.get(api.url(f"/v1/nodes/{long * 2}")) as endless:
        assert endless.status == 400


async def test_invalid_http_gets_400_and_logs_no_traceback(
    api: Api, caplog: pytest.LogCaptureFixture
) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", api.port)
    writer.write(b"GET / HTTP/9.9\r\n\x00\r\n\r\n")
    assert (await reader.readline()).startswith(b"HTTP/1.0 400")
    writer.close()
    assert "Traceback" not in caplog.text


@pytest.mark.uncompiled
async def test_without_a_quorum_stale_reads_are_served_and_other_requests_get_503(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    await api.post("/v1/nodes/q", {"value": "x"})
    liveness = api.single.node.gateway.liveness
    monkeypatch.setattr(liveness, "_review", lambda _: None)
    liveness.is_cut_off = True
    for method, path, body in (
        ("GET", "/v1/nodes/q", None),
        ("PUT", "/v1/nodes/q", {}),
        ("POST", "/v1/sessions", {}),
        ("GET", "/v1/watch/q", None),
    ):
        refused = await api.refused(method, path, body)
        assert (refused.status, refused.json["code"]) == (503, "not-ready"), path
        assert refused.json["definite"] is True
    assert (await api.refused("GET", "/v1/backup", headers=ROOT)).status == 503
    async with api.client.get(api.url("/v1/backup?level=stale"), headers=ROOT) as backup:
        assert backup.status == 200
        assert len(await backup.read()) == backup.content_length
    assert (await api.get("/v1/nodes/q?level=stale"))["value"] == "x"
    assert (await api.get("/v1/children/?level=stale"))["children"]


async def test_the_cache_of_past_revisions_is_limited_and_evicts_unused_entries(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(as_of, "PATHS_MAX", 4)
    pasts = api.server.services.pasts
    revisions = [(await api.post(f"/v1/nodes/{name}", {}))["revision"] for name in "abcd"]
    for revision in revisions[:3]:
        await api.get(f"/v1/nodes/a?revision={revision}")
    assert list(pasts._kept) == revisions[1:3]

    pasts._used_s[pasts._kept[revisions[1]]] -= as_of.KEPT_S
    pasts.tick()
    assert list(pasts._kept) == revisions[2:3]


@pytest.mark.parametrize(
    ("mode", "ttl_ms"), [("persistent", 0), ("container", 0), ("persistent-ttl", 7_200_000)]
)
async def test_reads_and_listings_show_the_type(api: Api, mode, ttl_ms) -> None:
    await api.post("/v1/nodes/app/a", {"mode": mode, "ttl_ms": ttl_ms, "make_parents": True})
    (listed,) = (await api.get("/v1/children/app"))["children"]

    for shown in (await api.get("/v1/nodes/app/a"), listed):
        assert (shown["mode"], shown["ttl_ms"]) == (mode, ttl_ms)


async def test_a_past_read_does_not_show_the_type_of_a_later_znode(api: Api) -> None:
    made = await api.post("/v1/nodes/a", {"mode": "container"})
    then = f"/v1/nodes/a?revision={made['revision']}"
    await api.ask("PUT", "/v1/nodes/a", {"value": "changed"})
    assert (await api.get(then))["mode"] == "container"

    await api.ask("DELETE", "/v1/nodes/a")
    await api.post("/v1/nodes/a", {})
    assert "mode" not in await api.get(then)
