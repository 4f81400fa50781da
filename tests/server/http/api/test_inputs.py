"""Input is obeyed, refused or reported, but never dropped silently."""

from __future__ import annotations

import asyncio
import json

import pytest
from aiohttp.test_utils import make_mocked_request

from coord.model.acl import DIGEST_ALGORITHMS
from coord.node.gateway.auth.identity import digest_of
from coord.server.http.api.openapi import document
from coord.server.http.api.routes import ENDPOINTS
from coord.server.http.common.forms import PERMISSIONS
from coord.server.http.common.schemas import KEYS_BY_OP, resolved
from coord.server.http.context.inputs import Inputs
from coord.server.http.context.services import LARGE_BODIES_MAX
from coord.server.http.context.vocabulary import Vocabulary
from tests.server.http.api.conftest import ROOT

pytestmark = pytest.mark.slow

ROUTES = {
    (method.upper(), path): operation
    for path, methods in document(ENDPOINTS, "0")["paths"].items()
    for method, operation in methods.items()
}
WRITES = {route: it for route, it in ROUTES.items() if route[0] != "GET"}
ONLY_LISTED = {"/v1/fencing/check", "/v1/sessions/{session}/keep-alive"}
RELEASES = {
    ("DELETE", f"/v1/{it}")
    for it in ("locks/{path}", "elections/{path}", "services/{path}", "sessions/{session}", "login")
}
JSON = {"Content-Type": "application/json"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
ACL = [{"scheme": "world", "id": "anyone", "permissions": ["read"]}]
SET = {"op": "set", "path": "/a", "value": "new"}


@pytest.fixture
async def own(api):
    """The headers of a session, with the znode /a in place."""
    await api.post("/v1/nodes/a", {"value": "old"})
    return JSON | ROOT | await api.lease(60_000, headers=ROOT)


def url_of(path, own):
    return path.format(path="a", session=own["Coord-Session"].partition(".")[0])


def objects_of(schema, wrap=lambda it: it):
    """For each object in a body: its keys, and a function that puts fields into it."""
    properties = schema.get("properties", {})
    for op, keys in schema.get(KEYS_BY_OP, {None: properties}).items():
        base = ({"op": op} if op else {}) | ({"value": "new"} if "value" in keys else {})

        def body(fields, base=base):
            return wrap(base | fields)

        yield set(keys), body
        for key in keys:
            part = resolved(properties[key])
            if "properties" in part:
                yield from objects_of(part, lambda it, k=key, b=body: b({k: it}))
            elif "properties" in part.get("items", {}):
                yield from objects_of(part["items"], lambda it, k=key, b=body: b({k: [it]}))


async def state(api):
    return [(await api.get(f"/v1/nodes/{it}"))["stat"] for it in ("", "a")]


async def test_every_object_of_every_body_refuses_misplaced_and_misspelt_keys(api, own):
    for (method, path), operation in WRITES.items():
        content = operation.get("requestBody", {}).get("content", {})
        schema = content.get("application/json", {}).get("schema", {})
        if path in ONLY_LISTED or "coord_export" in schema.get("properties", ()):
            continue
        query = {it["name"] for it in operation["parameters"] if it["in"] == "query"}
        for keys, body in objects_of(schema):
            misplaced = {"version", "guard", "token", "acl", "dry_run", *query} - keys
            if (method, path) in RELEASES:
                misplaced = {"dry_run", "dryRun"}
            for key in sorted(misplaced | {it.title().replace("_", "") for it in keys}):
                told = await api.refused(method, url_of(path, own), body({key: 7}), headers=own)
                assert f"{key}' is not accepted here; " in told.json["detail"], (method, path, key)


async def test_every_route_refuses_unknown_and_contradictory_parameters(api, own):
    for (method, path), operation in ROUTES.items():
        names = [it["name"] for it in operation["parameters"] if it["in"] == "query"]
        cases = {"cas=1": "unknown query parameter"}
        for name in names[:2]:
            cases[f"{name}=1&{name}=0"] = "two different values"
            cases[f"{name.upper()}=1"] = f"use the query parameter {name}"
        for query, detail in cases.items():
            told = await api.refused(method, f"{url_of(path, own)}?{query}", headers=own)
            assert detail in told.json["detail"], (method, path)


async def test_every_write_refuses_conditions_in_headers(api, own):
    for method, path in WRITES:
        for name in ("If-Match", "If-None-Match", "Coord-Version", "X-Coord-Session", "X-Dry-Run"):
            told = await api.refused(method, url_of(path, own), {}, headers=own | {name: "1"})
            assert f"{name} is not supported" in told.json["detail"], (method, path)


async def test_a_harmless_unsupported_header_is_listed_as_ignored(api, own):
    for header in ({"If-Match": ""}, {"X-Coord-Token": "for-a-proxy"}, {"X-Dry-Run": "false"}):
        told = await api.ask("PUT", "/v1/nodes/a", {"value": "x"}, headers=header)
        assert (told.status, told.json["ignored"]) == (200, list(header))
        assert "warnings" not in told.json
    await api.refused("PUT", "/v1/nodes/a", {"value": "x"}, headers={"X-Coord-Token": "24"})


def test_every_route_with_coord_sequence_also_documents_coord_session():
    for route, operation in WRITES.items():
        names = {it["name"] for it in operation["parameters"]}
        assert "Coord-Sequence" not in names or "Coord-Session" in names, route


async def test_a_misuse_of_the_api_is_refused_with_a_hint_and_changes_nothing(api, own):
    before, long = await state(api), "x" * 100_000
    create = {"op": "create", "path": "/b"}
    check = {"op": "check", "path": "/a", "version": None}
    compare = {"op": "compare", "path": "/a", "field": "value", "relation": "!=", "operand": None}
    for request, body, remedy in (
        ("PUT nodes/a", {"mode": "on"}, "application/octet-stream"),
        ("PUT nodes/a", {"colour": None}, "application/octet-stream"),
        ("PUT nodes/a", {"value": {"a": 1}}, "application/octet-stream"),
        ("PUT nodes/a", {"value": None}, "must be a string"),
        ("PUT nodes/a", {"value": "", "version": 0}, "query parameter version"),
        ("PUT nodes/a", {"value": "", "verison": 3}, "query parameter version"),
        ("PUT nodes/a", {"value": "", "cas": 0}, "query parameter version"),
        ("PUT nodes/a", {"value": "", "revision": 3}, "compare"),
        ("PUT nodes/a", {"value": "", "prevExist": False}, "only creates"),
        ("PUT nodes/a", {"value": "", "lease": 5}, "Coord-Session"),
        ("PUT nodes/a", {"value": "", "ttl": 5}, "ttl_ms in the body of POST /v1/nodes"),
        ("DELETE nodes/a?recursive", {"path": "/a/b"}, "'path'"),
        ("PUT nodes/a", {"exclude": [], "user": None}, "application/octet-stream"),
        ("POST transactions", {"operations": [check, SET]}, "version must be"),
        ("POST transactions", {"operations": [compare, SET]}, "operand must be"),
        ("PUT nodes/a", {"hosts": []}, "application/octet-stream"),
        ("PUT nodes/a", {"value": "", "expectedVersion": "abc"}, "query parameter version"),
        ("PUT nodes/a?Token=secret", {}, "Authorization: Bearer"),
        ("PUT nodes/a", {"value": "", "stat": {}, "acl": ACL}, "PUT /v1/acl"),
        ("PUT nodes/a", '{"value": "a", "value": ""}', "two different"),
        ("PUT nodes/a", f'{{"value": "{long}", "value": ""}}', "two different"),
        ("PUT nodes/a?guard=&token=0", {}, "granted lock"),
        ("PUT nodes/a", {"value": "", "version": "9"}, "query parameter version"),
        ("PUT nodes/a", {"value": "", "options": {"version": 9}}, "query parameter version"),
        ("POST cluster/changes", {"options": {"dry_run": True}}, "dry_run in the body"),
        ("PUT nodes/a", {"value": "", "ttl_ms": 5}, "POST /v1/nodes"),
        ("PUT nodes/b?create", {"value": "", "mode": "ephemeral"}, "POST /v1/nodes"),
        ("PUT nodes/a?acquire=1", {}, "/v1/locks"),
        ("DELETE nodes/a?recurse", "", "recursive"),
        ("DELETE nodes/a", "version=3", "takes no body"),
        ("DELETE nodes/?recursive", "", "cannot be deleted"),
        ("POST nodes/b", {"data": "x", "make_parents": True}, "value is missing"),
        ("POST nodes/b", {"value": "", "ephemeral": True}, "use mode"),
        ("POST nodes/b", {"acl": [ACL[0] | {"password": "x"}]}, "NAME:HASH"),
        ("POST sessions", {"TTL": "30s"}, "use timeout_ms"),
        ("POST transactions", {"operations": [SET], "compare": [{}]}, '"op": "compare"'),
        ("POST transactions", {"operations": [{"op": "set", "path": "/a", "v": 1}]}, "missing"),
        ("POST transactions", {"operations": [create | {"mode": "ephemeral"}]}, "session"),
    ):
        method, url = request.split()
        data = body if isinstance(body, str) else json.dumps(body)
        told = await api.refused(method, f"/v1/{url}", data=data, headers=JSON)
        assert remedy in told.json["detail"], (request, data[:80])
    await api.refused("PUT", "/v1/nodes/a", data="value=x&prevExist=false", headers=FORM)
    twice = [*own.items(), *(await api.lease()).items()]
    await api.refused("PUT", "/v1/nodes/a", {}, headers=twice)
    assert await state(api) == before


async def test_the_error_for_an_unsupported_option_names_the_equivalent_in_coord(api, own):
    before, delete = await state(api), {"op": "delete", "path": "/a"}
    greater = {"op": "compare", "path": "/a", "field": "version", "operand": 0, "result": "GREATER"}
    for request, body, remedy in (
        ("PUT nodes/a?cas=0", {}, "missing, use POST /v1/nodes"),
        ("POST transactions", {"operations": [SET | {"Index": 99}]}, "use version"),
        ("POST transactions", {"operations": [delete | {"Index": 99}]}, "use version"),
        ("POST transactions", {"operations": [SET | {"ModifyIndex": 9}]}, "use version"),
        ("POST transactions", {"operations": [{"KV": {}}]}, "op must be one of create"),
        ("PUT acl/a", {"acl": [ACL[0] | {"policy": "deny"}]}, "can only grant"),
        ("PUT acl/a", {"acl": [ACL[0] | {"deny": True}]}, "can only grant"),
        ("PUT acl/a?recurse", {"acl": ACL}, "use the query parameter recursive"),
        ("PUT acl/a?policy", {"acl": ACL}, "'policy'; this route takes version"),
        ("POST locks/l", {"ttl": 10}, "timeout_ms in POST /v1/sessions"),
        ("POST elections/e", {"ttl": 10}, "timeout_ms in POST /v1/sessions"),
        ("POST locks/l?release=1", {}, "DELETE releases"),
        ("POST services/s", {"name": "a", "check": {}}, "here; this route takes name"),
        ("POST revert/a", {"dry_run": True}, "GET /v1/revert"),
        ("DELETE services/services/web/w1", None, "?name="),
        ("DELETE drains/services/web/w1", None, "?name="),
        ("PUT nodes/a?token=bb03-1d81", {}, "Authorization: Bearer"),
        ("GET nodes/a?token=bb03-1d81", None, "Authorization: Bearer"),
        ("POST transactions", {"operations": [greater, delete]}, "use relation"),
        ("POST nodes/b", {"value": "x", "Session": "1"}, '"mode": "ephemeral"'),
        ("PUT nodes/a?encoding=base64", {}, "application/json"),
        ("GET kv/a", None, "/v1/openapi.json"),
    ):
        method, url = request.split()
        told = await api.refused(method, f"/v1/{url}", body, headers=own)
        assert remedy in told.json["detail"], (request, body)
    assert await state(api) == before


def digest_acl(who):
    return {"acl": [ACL[0] | {"scheme": "digest", "id": who}]}


async def test_a_password_in_place_of_a_hash_has_a_warning(api, own):
    """It cannot be refused, because a program may be copying an ACL that ZooKeeper has stored."""
    sent = digest_acl("alice:secret")
    for method, url, body in (
        ("POST", "nodes/b", sent),
        ("POST", "transactions", {"operations": [sent | {"op": "create", "path": "/c"}]}),
        ("PUT", "acl/a", sent),
    ):
        (warning,) = (await api.ask(method, f"/v1/{url}", body, headers=own)).json["warnings"]
        assert "matches nobody" in warning
        assert "secret" not in warning
    for name in DIGEST_ALGORITHMS:
        told = await api.post(f"/v1/nodes/{name}", digest_acl(digest_of("a:b", name)))
        assert "warnings" not in told


async def test_a_missing_value_empties_the_znode_with_a_warning(api):
    transaction = {"operations": [{"op": "set", "path": "/a"}]}
    for request in (("PUT", "/v1/nodes/a", {}), ("POST", "/v1/transactions", transaction)):
        await api.ask("PUT", "/v1/nodes/a?create", {"value": "old"})
        assert "now empty" in (await api.ask(*request)).json["warnings"][0]
        assert (await api.get("/v1/nodes/a"))["value"] == ""


async def test_an_empty_condition_is_refused(api, own):
    """Otherwise a script whose lookup returned null would write or delete unconditionally."""
    before = await state(api)
    compare = {"op": "compare", "field": "version", "operand": 0}
    operations = [
        (SET, "version"),
        ({"op": "delete"}, "version"),
        ({"op": "set-acl", "acl": ACL}, "version"),
        ({"op": "check"}, "version"),
        ({"op": "guard"}, "token"),
        *((compare, key) for key in ("field", "relation", "operand")),
    ]
    for empty in (None, [], ""):
        for operation, key in operations:
            body = {"operations": [operation | {"path": "/a", key: empty}, SET]}
            told = await api.refused("POST", "/v1/transactions", body)
            assert told.status == 400, (operation, key, empty)
    for (method, path), operation in WRITES.items():
        names = {it["name"] for it in operation["parameters"]}
        body = {"acl": ACL} if "/acl/" in path else {}
        for name in names & {"version", "guard", "token"}:
            for url in (f"{url_of(path, own)}?{name}={it}" for it in ("", "null")):
                assert (await api.refused(method, url, body)).status == 400, (method, url)
    for header in ("Coord-Session", "Coord-Sequence", "Authorization"):
        assert (await api.refused("DELETE", "/v1/nodes/a", headers=own | {header: ""})).status < 402
    assert await state(api) == before


@pytest.mark.parametrize("empty", [None, [], ""])
async def test_an_empty_condition_outside_the_schema_has_a_warning(api, own, empty):
    """Released servers accept such a request, but a script whose lookup failed needs a warning."""
    for method, url, body, keys in (
        ("POST", "nodes/t", {"value": "x"}, "version guard"),
        ("PUT", "nodes/t", {"value": "x"}, "version guard token"),
        ("PUT", "acl/t", {"acl": ACL}, "version"),
        ("POST", "transactions", {"operations": [SET]}, "guard"),
        ("DELETE", "nodes/t", {}, "version"),
    ):
        told = await api.ask(method, f"/v1/{url}", body | dict.fromkeys(keys.split(), empty))
        assert told.status < 300, told
        assert told.json["warnings"] == [
            f"{it} is empty, so the write was not conditional on it" for it in keys.split()
        ]


@pytest.mark.parametrize("empty", [None, []])
async def test_a_put_that_may_create_warns_of_an_empty_acl(api, empty):
    told = await api.ask("PUT", "/v1/nodes/t?create=true", {"value": "x", "acl": empty})
    assert "inherited" in told.json["warnings"][0]
    assert [it["scheme"] for it in (await api.get("/v1/acl/t"))["acl"]] == ["world"]


@pytest.mark.parametrize("empty", [None, []])
async def test_an_empty_acl_has_a_warning_that_describes_the_resulting_acl(api, own, empty):
    private = [{"scheme": "ip", "id": "127.0.0.1", "permissions": list(PERMISSIONS)}]
    await api.post("/v1/nodes/p", {"acl": private})
    body = {"acl": empty}
    creates = [body | {"op": "create", "path": f"/p/t{it}"} for it in range(30)]
    for url, sent, path in (
        ("nodes/p/n", body, "p/n"),
        ("transactions", {"operations": creates}, "p/t0"),
        ("locks/p/l", body, "p/l/holder"),
        ("elections/p/e", body, "p/e/holder"),
        ("services/p/s", body | {"name": "a"}, "p/s/a"),
    ):
        (warning,) = (await api.post(f"/v1/{url}", sent, headers=own))["warnings"]
        assert "inherited" in warning
        schemes = {it["scheme"] for it in (await api.get(f"/v1/acl/{path}"))["acl"]}
        assert schemes == {"ip"}, url
    assert "warnings" not in await api.post("/v1/transactions", {"operations": [SET | body]})


async def test_a_missing_operand_or_an_empty_from_path_or_password_has_a_warning(api, own):
    compare = {"op": "compare", "path": "/a", "field": "value", "relation": "!="}
    file = {"coord_export": 1, "znodes": {".": {}}}
    entry = ACL[0] | {"scheme": "digest", "id": "ann", "password": ""}
    for method, url, body, warning in (
        ("POST", "transactions", {"operations": [compare]}, "operand is missing"),
        ("PUT", "revert/a?dry_run&from_path=", file, "from_path was taken as unset"),
        ("PUT", "acl/a", {"acl": [entry]}, "password is empty"),
    ):
        told = await api.ask(method, f"/v1/{url}", body, headers=own)
        assert warning in str(told.json.get("warnings")), told


async def test_a_null_dry_run_is_unset_with_a_warning():
    """No membership change succeeds on a single server, so this checks the input alone."""
    (route,) = (it.route() for it in ENDPOINTS if it.path == "/v1/cluster/changes")
    inputs = Inputs(Vocabulary([route]), route, make_mocked_request("POST", route.path))
    body = {"action": "remove", "member": 2, "dry_run": None}
    list(inputs.check_body(body))
    assert "dry_run" not in body
    assert "dry_run is null" in inputs.remarks["warnings"][0]


async def test_a_url_of_another_api_has_a_warning(api, own):
    assert "warnings" not in await api.post("/v1/locks/locks/release", {}, headers=own)
    await api.post("/v1/elections/e", {}, headers=own)
    for method, url, body, warning in (
        ("POST", "elections/e/resign", {}, "/e is still held"),
        ("DELETE", "elections/e/holder", None, "/e is still held"),
        ("POST", "services/services/web/w1", {"name": "web", "value": "h:80"}, "belongs in name"),
    ):
        told = await api.ask(method, f"/v1/{url}", body, headers=own)
        assert warning in told.json["warnings"][0], url


async def test_an_adjusted_session_timeout_has_a_warning(api):
    for timeout_ms in (30, 3_600_000):
        told = await api.post("/v1/sessions", {"timeout_ms": timeout_ms})
        assert f"timeout_ms is {told['timeout_ms']}," in told["warnings"][0]


async def test_harmless_extra_keys_are_accepted_and_listed_as_ignored(api, own):
    node, acl = await api.get("/v1/nodes/a"), await api.get("/v1/acl/a")
    grant = await api.post("/v1/locks/l", {}, headers=own)
    many = {"operations": [SET | {"token": 0}, *[SET] * 99]}  # Its response is sent in chunks.
    for request, body, ignored in (
        ("PUT nodes/a?version=0", {"value": "x", "version": 0}, "version"),
        ("PUT nodes/a", node, "path revision stat mode ttl_ms"),
        ("POST nodes/b", node, "path revision stat"),
        ("PUT acl/a", acl, "path revision stat permissions"),
        ("PUT nodes/a", {"value": ""}, ""),
        ("POST nodes/f", {}, ""),
        ("POST nodes/g", {"acl": [ACL[0] | {"policy": "readers"}]}, "acl[0].policy"),
        ("POST sessions", {"timeout_ms": 10_000}, ""),
        ("POST transactions", {"operations": [SET | {"index": 99}]}, "operations[0].index"),
        ("PUT nodes/a", {"value": "x", "path": "/a", "note": 1, "user": "u"}, "path note user"),
        ("PUT nodes/a", {"value": "x", "version": -1, "acl": None}, "version acl"),
        ("PUT nodes/a", {"value": "x", "make_parents": True}, "make_parents"),
        ("PUT nodes/a", {"value": "x", "mode": "persistent-ttl", "ttl_ms": 5}, "mode ttl_ms"),
        ("PUT nodes/a", {"value": "x", "meta": {"version": 9}, "tokens": 5}, "meta tokens"),
        ("PUT nodes/a", {"value": "x", "options": {"colour": 1}}, "options"),
        ("POST services/services/s", {"name": "a", "value": "h:1", "version": "1.2"}, "version"),
        ("PUT nodes/a", {"value": "x", "revision": "9f3c", "release": "v2"}, "revision release"),
        ("PUT nodes/a", {"value": "x", "version": "a1b2", "path": "/b"}, "version path"),
        ("PUT nodes/a", {"value": "x", "acl": [], "dryRun": False}, "acl dryRun"),
        ("PUT nodes/a", {"value": "x", "fingerprint": "ab", "op": "sync"}, "fingerprint op"),
        ("PUT nodes/a?create=true&create=True&create", {"value": "x"}, ""),
        ("PUT nodes/a", {"value": "x", "compare": False, "revision": 0}, "compare revision"),
        ("PUT nodes/a?version=-1", {"value": "x", "version": None}, "version"),
        ("PUT nodes/a?create=false", {"value": "x", "acl": []}, "acl"),
        ("POST nodes/t", {"mode": "persistent-ttl", "ttl_ms": 500}, ""),
        ("POST services/group", {"name": "a"}, ""),
        ("POST nodes/e", {"path": "/e"}, "path"),
        ("POST nodes/c", {"value": "x", "id": 4}, "id"),
        ("POST nodes/d", {"make_parents": True, "note": 1}, "note"),
        ("POST transactions", many, "operations[0].token"),
        ("POST locks/l", {"owner": "me"}, "owner"),
        ("POST fencing/check", grant, "granted path"),
        ("POST sessions/{session}/keep-alive", {"timeout_ms": 5}, "timeout_ms"),
        ("DELETE nodes/b", {}, ""),
        ("DELETE nodes/c", None, ""),
    ):
        method, url = url_of(request, own).split()
        told = await api.ask(method, f"/v1/{url}", data=json.dumps(body), headers=own)
        assert told.status < 300, (request, told)
        assert (told.json.get("ignored", []), told.json.get("warnings")) == (ignored.split(), None)


async def test_a_release_accepts_the_acquire_request_or_reply_as_its_body(api, own):
    asked = {"name": "a", "value": "h:1"}
    for url, query in (("/v1/locks/l", ""), ("/v1/elections/e", ""), ("/v1/services/s", "?name=a")):
        for data in (None, json.dumps(asked), "h:1"):
            reply = json.dumps(await api.post(url, asked, headers=own))
            told = await api.ask("DELETE", url + query, data=data or reply, headers=own)
            assert (told.status, told.json.get("released", True)) == (200, True), told
            assert told.json.keys() & {"ignored", "warnings"}
    url = url_of("/v1/sessions/{session}", own)
    assert (await api.ask("DELETE", url, {"timeout_ms": 5}, headers=own)).status == 200


async def test_a_chunked_keep_alive_does_not_wait_for_slow_uploads(api, own):
    done = asyncio.Event()

    async def stalled():
        yield b"x"
        await done.wait()

    uploads = asyncio.gather(
        *(api.ask("PUT", "/v1/nodes/a", data=stalled()) for _ in range(LARGE_BODIES_MAX))
    )
    url = url_of("/v1/sessions/{session}/keep-alive", own)
    try:
        async with asyncio.timeout(20):
            for _ in range(5):  # The first may overtake the uploads.
                await api.post(url, {}, headers=own, chunked=True)
    finally:
        done.set()
        await uploads


async def test_a_raw_body_is_stored_unchanged_with_a_warning_if_it_looks_like_a_mistake(api, own):
    for query, data, headers, warns in (
        ("", "value=x", FORM, True),
        ("", '{"value": "x", "version": 9}', FORM, True),
        ("", "", FORM, True),
        ("", "/page?a=1&value=2&prevValue=3", FORM, True),
        ("", "prevValue=3\nnext=4", FORM, True),
        ("create=", "x", FORM, True),
        ("", "x", {"Idempotency-Key": "1"}, True),
        ("create", '{"mode": "on"}', FORM, False),
        ("", "x", {"If-Match": "*"}, False),
        ("", '{"value": 1}', {"Content-Type": "application/octet-stream"}, False),
    ):
        told = await api.ask("PUT", f"/v1/nodes/a?{query}", data=data, headers=headers)
        assert (told.status, "warnings" in told.json) == (200, warns), (query, data)
        assert (await api.get("/v1/nodes/a"))["value"] == data


async def test_a_registration_that_discovery_cannot_use_is_refused_or_has_a_warning(api, own):
    url, record = "/v1/services/services/web", {"address": "10.0.0.1", "port": 80}
    assert (await api.refused("POST", url, {"name": "a"} | record, headers=own)).status == 400
    flaws = ({"Tags": []}, {"meta": 1}, {"port": "80"})
    values = ("", "10.0.0.1", *(json.dumps(record | it) for it in flaws))
    for number, value in enumerate(values):
        assert (await api.post(url, {"name": f"n{number}", "value": value}, headers=own))[
            "warnings"
        ]
    told = await api.post(url, {"name": "a", "value": json.dumps(record)}, headers=own)
    assert "warnings" not in told


async def test_a_plain_group_member_may_name_its_host(api, own):
    for body in ({"name": "a", "host": "h"}, {"name": "b", "value": "x", "host": "h", "port": 1}):
        assert "host" in (await api.post("/v1/services/g", body, headers=own))["ignored"]
    await api.refused("POST", "/v1/services/g", {"name": "c", "host": "h", "port": 1}, headers=own)


async def test_a_drain_accepts_an_address_as_the_name_and_warns_of_an_unknown_name(api, own):
    url = "/v1/drains/services/web"
    await api.post("/v1/services/services/web", {"name": "a", "value": "h:80"}, headers=own)
    told = await api.post(url, {"name": "h:80"})
    assert told == {"path": "/services/web", "name": "a", "changed": True}
    assert (await api.ask("DELETE", f"{url}?name=h:80")).json == told
    assert "no instance b" in (await api.post(url, {"name": "b"}))["warnings"][0]
    assert (await api.get("/v1/services/services/web"))["drained"] == ["b"]


async def test_a_recursive_delete_that_stops_halfway_is_not_definite(api, own):
    """The first batch deletes the lock that guards the others."""
    operations = [{"op": "create", "path": f"/a/{it}"} for it in range(600)]
    await api.post("/v1/transactions", {"operations": operations})
    assert (await api.refused("DELETE", "/v1/nodes/?recursive")).json["definite"]
    assert (await state(api))[1]["children"] == 600
    held = await api.post("/v1/locks/a/z", {}, headers=own)
    url = f"/v1/nodes/a?recursive&guard={held['guard']}&token={held['token']}"
    told = await api.refused("DELETE", url)
    assert (told.status, told.json["definite"]) == (412, False)
    assert "stopped after deleting" in told.json["detail"]
    assert told.json["results"][0] == {"code": "guard"}
