"""Large requests and responses do not block the event loop, and stay correct.

A turn is the share of such work that runs in one iteration of the event loop.
"""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
import os
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from aiohttp import web

from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, Acl
from coord.model.errors import InvalidAclError
from coord.model.recipes import CONTENDER, MARKS
from coord.model.steps import to_end
from coord.node.access import NodeAccess
from coord.server.http.api import nodes, recipes
from coord.server.http.common import forms, json_chunks, paced_input
from coord.server.http.common.waiting import CHUNK_BYTES
from coord.server.http.context import calls
from coord.server.http.context.answers import JSON
from coord.server.http.context.calls import BODY_BYTES_MAX, Call
from coord.server.http.context.services import LARGE_BODIES_MAX
from coord.store.query import history
from tests.server.http.api.conftest import ROOT
from tests.support.node.single import create, get, put
from tests.support.polling import until


def _multi(peer, operations):
    reply = peer.call(rq.Multi(tuple(operations)))
    peer.send(rq.Ping(), acked=peer.seq)
    assert reply.code == 0
    return reply.revision


def _directory(api, count):
    peer, paths = api.single.client(), [f"/d/{number:04}" for number in range(count)]
    peer.call(create("/d"))
    return peer, paths, _multi(peer, map(create, paths))


async def test_a_long_response_has_its_length_and_the_usual_headers(api):
    """A long response is written in chunks, unlike a short one."""
    data = os.urandom(1_000_000)
    api.single.client().call(create("/a", data))

    found = await api.ask("GET", "/v1/nodes/a")

    assert base64.b64decode(found.json["value"]) == data
    assert int(found.headers["Content-Length"]) == len(json.dumps(found.json)) + 1
    assert found.headers["Content-Type"] == "application/json; charset=utf-8"
    assert found.headers["Cache-Control"] == "no-store"


async def test_large_bodies_are_decoded_in_separate_event_loop_iterations(api, monkeypatch):
    api.single.client().call(create("/a"))
    decoded, loads = [], calls.loads_in_steps
    api.slow_down()

    def counted(raw):
        if len(raw) > 100_000:
            decoded.append(api.iteration)
        return loads(raw)

    monkeypatch.setattr(calls, "loads_in_steps", counted)
    body = {"value": "x" * 200_000}
    answers = await asyncio.gather(*(api.ask("PUT", "/v1/nodes/a", body) for _ in range(8)))

    assert [it.status for it in answers] == [200] * 8
    assert len(set(decoded)) == 8


def _calls_per_turn(api, monkeypatch, owner, name):
    counts, function = Counter(), getattr(owner, name)
    api.slow_down()

    def counted(*arguments, **options):
        counts[api.iteration] += 1
        return function(*arguments, **options)

    monkeypatch.setattr(owner, name, counted)
    return counts


@pytest.mark.slow
async def test_a_long_acl_is_converted_over_several_event_loop_iterations(api, monkeypatch):
    """Converting 20,000 entries at once takes more than 100 ms."""
    api.single.client().call(create("/a"))
    acl = [{"permissions": ["read"], "scheme": "ip", "id": f"::{n}"} for n in range(3_000)]
    acl.append({"permissions": ["read", "admin"], "scheme": "world", "id": "anyone"})
    counts = _calls_per_turn(api, monkeypatch, forms, "_acl_entry")

    assert (await api.ask("PUT", "/v1/acl/a", {"acl": acl})).status == 200

    assert max(counts.values()) <= len(acl) // 5
    assert (await api.get("/v1/acl/a"))["acl"] == acl
    refused = await api.refused("PUT", "/v1/acl/a", {"acl": [*acl, {**acl[0], "scheme": "x"}]})
    assert refused.json["code"] == "invalid-acl"


@pytest.mark.slow
async def test_a_long_acl_is_decoded_while_its_response_is_encoded(api, monkeypatch):
    """Neither the reply's entries nor their JSON forms exist all at once."""
    acl = (*(Acl(ALL, "ip", f"::{n}") for n in range(9_000)), *OPEN)
    api.single.client().call(rq.Create("/a", b"", acl, 0, 0))
    counts = _calls_per_turn(api, monkeypatch, json_chunks, "dumps")
    made = []
    monkeypatch.setattr(nodes, "acl_fields", lambda it: made.append(it) or forms.acl_fields(it))

    found = await api.get("/v1/acl/a")

    assert found["acl"] == list(forms.acl_fields(acl))
    assert found["stat"] == (await api.get("/v1/nodes/a"))["stat"]
    assert isinstance(made[0], Iterator)
    assert max(counts.values()) <= 500


@pytest.mark.parametrize("first", ["world", "unknown"])
def test_a_long_json_acl_is_freed_in_steps(first):
    """Freeing 20,000 objects at once takes 40 ms."""
    schemes = [first, *["world"] * 2_000]
    entries = [{"permissions": ["read"], "scheme": it, "id": "anyone"} for it in schemes]
    left = [len(entries)]

    with pytest.raises(InvalidAclError) if first == "unknown" else nullcontext():
        left += (len(entries) for _ in forms.acl_of(entries))

    assert not entries
    assert max(a - b for a, b in itertools.pairwise([*left, 0])) <= len(schemes) // 5


@pytest.mark.parametrize("size", [9 * forms.BASE64_AT_ONCE + it for it in (-1, 0, 1)])
async def test_a_long_base64_value_is_decoded_over_several_event_loop_iterations(
    api, monkeypatch, size
):
    """The sizes give a last chunk with and without padding."""
    data = os.urandom(size)
    body = {"value": base64.b64encode(data).decode(), "encoding": "base64"}
    counts = _calls_per_turn(api, monkeypatch, base64, "b64decode")

    await api.post("/v1/nodes/a", body)

    assert max(counts.values()) <= 4
    assert api.single.client().call(get("/a")).body[0] == data


@pytest.mark.parametrize("bad", ["AA==", "AA!A", "AAéA"])
async def test_a_long_value_that_is_not_base64_is_refused(api, bad):
    """The value is decoded in chunks, and padding at the end of an inner chunk is invalid."""
    value = "A" * (forms.BASE64_AT_ONCE - 4) + bad + "A" * forms.BASE64_AT_ONCE

    refused = await api.refused("POST", "/v1/nodes/a", {"value": value, "encoding": "base64"})

    assert refused.json["detail"] == "value is not base64"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("item", "count", "status", "detail"),
    [
        ({"op": "check", "path": "/"}, 5_000, 413, "at most 1000 operations"),
        ([], 150_000, 400, "not a valid request: it has more than 100000 items"),
    ],
)
async def test_too_many_operations_are_refused(api, item, count, status, detail):
    refused = await api.refused("POST", "/v1/transactions", {"operations": [item] * count})

    assert refused.status == status
    assert detail in refused.json["detail"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "prefix", "status", "allow"),
    [
        ("GET", "/v1/nodes", 200, None),
        ("GET", "/v1/unknown", 404, None),
        ("GET", "/page", 404, None),
        ("PATCH", "/v1/acl", 405, "GET, PUT"),
    ],
)
async def test_a_deep_path_is_routed_without_a_lookup_of_each_prefix(
    api, monkeypatch, method, prefix, status, allow
):
    """With aiohttp's lookup, one such request can block the event loop for six seconds."""
    peer = api.single.client()
    _multi(peer, (create("/a" * depth) for depth in range(1, 601)))
    monkeypatch.delattr(web.UrlDispatcher, "resolve")

    found = await api.ask(method, prefix + "/a" * 600)

    assert (found.status, found.headers.get("Allow")) == (status, allow)


async def test_an_aborted_upload_is_not_logged_as_an_error(api, caplog):
    _, writer = await asyncio.open_connection("127.0.0.1", api.port)
    writer.write(b"PUT /v1/nodes/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999\r\n\r\nx")
    room = api.server.services.large_bodies
    await until(lambda: room._value != LARGE_BODIES_MAX)
    writer.close()
    await until(lambda: room._value >= LARGE_BODIES_MAX)

    assert not [record for record in caplog.records if record.levelname == "ERROR"]


@pytest.mark.parametrize(
    ("text", "detail"),
    [
        # From Python 3.14, the size of the stack decides which limit is reached first.
        ("[" * 100_000, "the body is not .*: it is nested (too deeply|more than 8 levels deep)"),
        ("1" * 70_000, "the body is not JSON: a number is too long"),
        (
            json.dumps({"operations": [{"op": "check", "path": "/"}, {"op": "set"}]}),
            "operation 2 of 2: path is missing",
        ),
    ],
    ids=["nested", "number", "operation"],
)
async def test_an_unusable_body_is_explained(api, text, detail):
    """The message describes the request, not a Python exception."""
    headers = {"Content-Type": JSON}

    refused = await api.refused("POST", "/v1/transactions", data=text, headers=headers)

    assert refused.status == 400
    assert re.fullmatch(detail, refused.json["detail"])


@pytest.mark.slow
async def test_input_of_different_connections_is_parsed_in_separate_loop_iterations(
    api, monkeypatch
):
    """Each connection sends a body in one-byte chunks, followed by pipelined requests."""
    api.single.client().call(create("/a"))
    data = os.urandom(1_000)
    head = b"%b /v1/nodes/a HTTP/1.1\r\nHost: localhost\r\n%b\r\n\r\n"
    body = b"".join(b"1\r\n%c\r\n" % byte for byte in data) + b"0\r\n\r\n"
    gets = head % (b"GET", b"Accept: */*") * 99 + head % (b"GET", b"Connection: close")
    parsed_in, parse = [], web.RequestHandler.data_received
    api.slow_down()

    def counted(handler, read):
        parsed_in.extend([api.iteration] * bool(read))
        parse(handler, read)

    monkeypatch.setattr(web.RequestHandler, "data_received", counted)
    streams = [await asyncio.open_connection("127.0.0.1", api.port) for _ in range(8)]

    for _, writer in streams:
        writer.write(head % (b"PUT", b"Transfer-Encoding: chunked") + body + gets)
    for reader, writer in streams:
        assert (await reader.read()).count(base64.b64encode(data)) == 100
        writer.close()

    assert len(set(parsed_in)) == 8


@pytest.mark.parametrize("last", ["resume_reading", "release"])
def test_reading_resumes_only_after_aiohttp_resumes_and_held_input_is_released(last):
    """If either alone resumed reading, buffered input could grow without limit."""
    reading = []
    gate = paced_input._Gate(
        SimpleNamespace(
            pause_reading=lambda: reading.append(False), resume_reading=lambda: reading.append(True)
        )
    )
    gate.hold(b"x")
    gate.pause_reading()

    (gate.release if last == "resume_reading" else gate.resume_reading)()
    assert not any(reading)
    getattr(gate, last)()
    assert reading[-1]


@pytest.mark.parametrize("header", ["Application/JSON ; charset=utf-8", JSON + ";" * 8_000])
async def test_parameters_of_the_content_type_are_not_parsed(api, monkeypatch, header):
    """Parsing the header with 8,000 semicolons would take 700 ms."""
    monkeypatch.setattr(web.Request, "content_type", None)

    await api.post("/v1/nodes/a", None, data=b"{}", headers={"Content-Type": header})

    assert api.single.client().call(get("/a")).code == 0


@pytest.mark.uncompiled
async def test_a_long_lock_queue_is_read_over_several_event_loop_iterations(api, monkeypatch):
    """The count and the order of the waiters still cover the whole queue."""
    monkeypatch.setattr(recipes, "NAMES_AT_ONCE", 500)
    peer = api.single.client()
    peer.call(create("/l", MARKS["lock"]))
    for _ in range(2):
        _multi(peer, [rq.Create(f"/l/{CONTENDER}", b"", OPEN, 3, 0)] * 700)
    counts = _calls_per_turn(api, monkeypatch, type(api.single.node.reader), "children")

    found = await api.get("/v1/locks/l")

    assert len(counts) >= 3
    assert found["waiting"] == 1_400
    assert [it["name"] for it in found["waiters"]] == [f"{CONTENDER}{n:010}" for n in range(100)]


@pytest.mark.uncompiled
async def test_concurrent_metrics_scrapes_run_in_separate_event_loop_iterations(api, monkeypatch):
    """With 10,000 connections, 100 scrapes in one iteration would take 280 ms."""
    scraped_in, totals = [], api.single.node.gateway.traffic.totals
    api.slow_down()

    def counted(_traffic, connections):
        scraped_in.append(api.iteration)
        return totals(connections)

    async def scrape():
        async with api.client.get(api.url("/metrics")) as response:
            return response.status

    monkeypatch.setattr(type(totals.__self__), "totals", counted)

    assert await asyncio.gather(*(scrape() for _ in range(8))) == [200] * 8
    assert len(set(scraped_in)) == 8


async def test_a_chunked_body_above_the_size_limit_is_refused(api):
    async def body():
        for _ in range(BODY_BYTES_MAX // 100_000 + 1):
            yield bytes(100_000)

    refused = await api.refused("PUT", "/v1/nodes/a", data=body())

    assert (refused.status, refused.json["code"]) == (413, "too-large")
    assert refused.json["definite"]


@pytest.mark.parametrize(
    ("step_bytes", "sizes"), [(30_000, [2, 2, 1]), (5_000, [1, 1, 1, 1, 1, 0])]
)
async def test_a_page_of_services_is_limited_by_the_size_of_their_members(
    api, monkeypatch, step_bytes, sizes
):
    """A service is never split across pages, even if it is larger than a page."""
    monkeypatch.setattr(recipes, "STEP_BYTES", step_bytes)
    peer, services = api.single.client(), [f"/s{number}" for number in range(5)]
    for path in services:
        members = [create(f"{path}/{number}", bytes(3_000)) for number in range(6)]
        _multi(peer, [create(path, MARKS["group"]), *members])

    pages, after = [], ""
    while after is not None:
        page = await api.get(f"/v1/services?after={after}")
        pages.append([(it["path"], len(it["members"]), it["count"]) for it in page["services"]])
        after = page["next"]

    assert [len(page) for page in pages] == sizes
    assert [it for page in pages for it in page] == [(path, 6, 6) for path in services]


@pytest.mark.parametrize(("turn", "status", "members"), [(0, 404, 0), (1, 200, 1)])
async def test_reading_a_service_stops_when_access_is_revoked_during_the_request(
    api, monkeypatch, turn, status, members
):
    peer, turns, take_turn = api.single.client(), [], Call.take_turn
    _multi(peer, [create("/s", MARKS["group"]), create("/s/a"), create("/s/b")])

    async def revoking(call):
        if len(turns) == turn:
            assert peer.call(rq.SetAcl("/s", (Acl(ALL, "digest", "ann:x"),), -1)).code == 0
        turns.append(None)
        await take_turn(call)

    monkeypatch.setattr(recipes, "STEP_BYTES", 1)
    monkeypatch.setattr(Call, "take_turn", revoking)
    found = await api.ask("GET", "/v1/services/s")

    assert (found.status, len(found.json.get("members", ()))) == (status, members)


@pytest.mark.parametrize("url", ["/v1/services/s", "/v1/services"])
async def test_a_service_is_read_at_one_revision(api, monkeypatch, url):
    """Every member changes whenever the handler yields, and there are more members than one step
    usually reads.
    """
    peer, paths = api.single.client(), [f"/s/{number}" for number in range(300)]
    _multi(peer, [create("/s", MARKS["group"]), *map(create, paths)])
    values = itertools.count()

    async def changing(_scheduler):
        value = b"%d" % next(values)
        _multi(peer, (put(path, value) for path in paths))

    monkeypatch.setattr("coord.server.http.common.waiting.take_turn", changing)
    found = await api.get(url)

    members = found.get("services", [found])[0]["members"]
    assert len(members) == len(paths)
    assert len({it["value"] for it in members}) == 1


async def test_a_read_at_a_past_revision_scans_a_large_transaction_in_steps(api):
    peer, paths, revision = _directory(api, 900)
    _multi(peer, (rq.Delete(path, -1) for path in paths))
    views = api.single.node.views
    past = views.past(revision)

    next(past.catch_up())
    assert 0 < past.size < len(paths)
    peer.call(create("/d/new"))
    names, _, _ = to_end(views.of(()).children_then(past, "/d", "", 1_000))
    assert names == [path[3:] for path in paths]


async def test_a_listing_at_a_past_revision_ignores_concurrent_changes(api, monkeypatch):
    peer, paths, revision = _directory(api, 3)
    take_turn = Call.take_turn

    async def changing(call):
        peer.call(put(paths[-1], b"new"))
        await take_turn(call)

    monkeypatch.setattr(Call, "take_turn", changing)
    page = await api.get(f"/v1/children/d?revision={revision}")

    assert [it["stat"]["version"] for it in page["children"]] == [0, 0, 0]
    assert (await api.get(f"/v1/nodes{paths[-1]}"))["stat"]["version"] > 0


@pytest.mark.slow
async def test_a_page_of_history_searches_few_large_transactions(api):
    """Searching a thousand would block the event loop for seconds. Later pages return the rest."""
    peer, paths, first = _directory(api, 1_000)
    revisions = [_multi(peer, (put(path, bytes(100)) for path in paths)) for _ in range(12)]

    rows, _, following = peer.call(rq.Admin(rq.HISTORY, {"path": paths[500]})).body
    whole = await api.get(f"/v1/history{paths[500]}")

    assert 1 < len(rows) < 8
    assert following == rows[-1]["revision"]
    assert [it["revision"] for it in whole["changes"]] == [*reversed(revisions), first]


async def test_history_omits_changes_that_contain_the_path_only_as_a_prefix_or_value(api):
    peer = api.single.client()
    others = [create(f"/a{number}", b"/a") for number in range(10)]
    _multi(peer, [*others, create("/a", b"1"), create("/a/a"), put("/a", b"2")])

    changes = (await api.get("/v1/history/a"))["changes"]

    assert [(it["kind"], it["value"]) for it in changes] == [("data", "2"), ("created", "1")]


async def test_a_backup_is_sent_one_chunk_per_event_loop_iteration(api, monkeypatch):
    """Otherwise a fast client would block the event loop for the whole download."""
    data, read_in = os.urandom(4 * CHUNK_BYTES), []
    api.slow_down()
    meta = SimpleNamespace(index=1, length=len(data), checksum=bytes(32))

    def read(_node, _checksum, offset, size):
        read_in.append(api.iteration)
        return data[offset : offset + size]

    monkeypatch.setattr(NodeAccess, "take_snapshot", lambda _node, tell: tell(meta) or True)
    monkeypatch.setattr(NodeAccess, "read_snapshot", read)
    async with api.client.get(api.url("/v1/backup"), headers=ROOT) as response:
        assert await response.read() == data

    assert len(set(read_in)) == 4


@pytest.mark.uncompiled
async def test_the_search_for_the_start_of_a_history_page_yields_to_the_event_loop(
    api, monkeypatch
):
    """If the revision ``before`` did not change the znode, the search may have to read hundreds of
    large transactions.
    """
    monkeypatch.setattr(history, "SEARCHED_BYTES", 1)
    peer, paths, first = _directory(api, 20)
    before = peer.call(create("/other")).revision
    for _ in range(6):
        _multi(peer, (put(path, b"x") for path in paths))
    read_in, changes_to = [], history.changes_to
    api.slow_down()
    monkeypatch.setattr(
        history, "changes_to", lambda *it: (read_in.append(api.iteration), changes_to(*it))[1]
    )

    (xid,) = peer.send(rq.Admin(rq.HISTORY, {"path": paths[9], "before": before}))
    while peer.reply(xid) is None:
        await asyncio.sleep(0)
    native = peer.reply(xid).body[0]
    native_turns = len(set(read_in))
    http = (await api.get(f"/v1/history{paths[9]}?before={before}"))["changes"]

    assert [it["revision"] for it in native] == [it["revision"] for it in http] == [first]
    assert native_turns >= 6
    assert len(set(read_in)) - native_turns >= 6
