"""Large requests and responses take turns with the server's other work, and stay correct."""

from __future__ import annotations

import asyncio
import base64
import json
import os
from types import SimpleNamespace

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.recipes import MARKS
from coord.node.access import NodeAccess
from coord.server.http.api import listings, recipes
from coord.server.http.backend import as_of
from coord.server.http.common.waiting import CHUNK_BYTES
from coord.server.http.context.calls import BODY_BYTES_MAX, Call
from coord.store.query import history
from tests.node.single import create, put
from tests.server.http.api.conftest import ROOT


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
    """It is written in chunks."""
    data = os.urandom(1_000_000)
    api.single.client().call(create("/a", data))

    found = await api.ask("GET", "/v1/nodes/a")

    assert base64.b64decode(found.json["value"]) == data
    assert int(found.headers["Content-Length"]) == len(json.dumps(found.json)) + 1
    assert found.headers["Content-Type"] == "application/json; charset=utf-8"
    assert found.headers["Cache-Control"] == "no-store"


async def test_large_bodies_are_decoded_in_separate_turns(api, monkeypatch):
    """Sixteen of them took one iteration of the event loop."""
    api.single.client().call(create("/a"))
    turns, decoded, loads = [], [], json.loads
    api.single.node.slices.before_turn = lambda: turns.append(None)

    def counted(raw):
        if len(raw) > 100_000:
            decoded.append(len(turns))
        return loads(raw)

    monkeypatch.setattr(api.single, "pass_ms", lambda _ms: _one_iteration(api))
    monkeypatch.setattr(json, "loads", counted)
    body = {"value": "x" * 200_000}
    answers = await asyncio.gather(*(api.ask("PUT", "/v1/nodes/a", body) for _ in range(8)))

    assert [it.status for it in answers] == [200] * 8
    assert len(set(decoded)) == 8


def _one_iteration(api):
    hands = api.single.hands
    for _ in range(len(hands.soon)):
        hands.soon.popleft()()
    while hands.writes:
        write, done = hands.writes.popleft()
        api.single.store.log.write([write])
        done(None)


async def test_a_body_without_a_length_is_refused_above_the_limit(api):
    """Chunked transfer encoding."""

    async def body():
        for _ in range(BODY_BYTES_MAX // 100_000 + 1):
            yield bytes(100_000)

    refused = await api.refused("PUT", "/v1/nodes/a", data=body())

    assert (refused.status, refused.json["code"]) == (413, "too-large")
    assert refused.json["definite"]


@pytest.mark.parametrize(
    ("step_bytes", "sizes"), [(30_000, [2, 2, 1]), (5_000, [1, 1, 1, 1, 1, 0])]
)
async def test_pages_of_services_are_bounded_by_their_members(api, monkeypatch, step_bytes, sizes):
    """Every service is on one page with all its members, even if it is larger than a page."""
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
async def test_a_service_is_not_read_after_its_acl_has_changed(
    api, monkeypatch, turn, status, members
):
    """While the request waits for its first turn, or for a later one."""
    peer, turns, take_turn = api.single.client(), [], Call.take_turn
    _multi(peer, [create("/s", MARKS["group"]), create("/s/a"), create("/s/b")])

    async def revoking(call, *work):
        if len(turns) == turn:
            assert peer.call(rq.SetAcl("/s", (Acl(ALL, "digest", "ann:x"),), -1)).code == 0
        turns.append(None)
        await take_turn(call, *work)

    monkeypatch.setattr(recipes, "STEP_BYTES", 1)
    monkeypatch.setattr(Call, "take_turn", revoking)
    found = await api.ask("GET", "/v1/services/s")

    assert (found.status, len(found.json.get("members", ()))) == (status, members)


async def test_the_past_is_scanned_in_steps_within_one_transaction(api):
    """Its changes were all decoded at once."""
    peer, paths, revision = _directory(api, 900)
    _multi(peer, (rq.Delete(path, -1) for path in paths))
    past = as_of.Past(api.door.services.node, revision)

    assert past._scan()
    assert 0 < past.size <= as_of.SCANNED_AT_ONCE
    peer.call(create("/d/new"))
    assert (await past.children("/d", "", 1_000)).names == [path[3:] for path in paths]


async def test_a_past_listing_ignores_changes_between_its_steps(api, monkeypatch):
    """A child that changed meanwhile was shown with its new stat."""
    peer, paths, revision = _directory(api, 3)
    take_turn = Call.take_turn

    async def changing(call, *work):
        peer.call(put(paths[-1], b"new"))
        await take_turn(call, *work)

    monkeypatch.setattr(listings, "STEP_S", 0)
    monkeypatch.setattr(Call, "take_turn", changing)
    page = await api.get(f"/v1/children/d?revision={revision}")

    assert [it["stat"]["version"] for it in page["children"]] == [0, 0, 0]
    assert (await api.get(f"/v1/nodes{paths[-1]}"))["stat"]["version"] > 0


async def test_a_page_of_history_searches_few_large_transactions(api):
    """A thousand of them blocked the event loop for seconds. Later pages have the rest."""
    peer, paths, first = _directory(api, 1_000)
    revisions = [_multi(peer, (put(path, bytes(100)) for path in paths)) for _ in range(12)]

    rows, _, following = peer.call(rq.Admin(rq.HISTORY, {"path": paths[500]})).body
    whole = await api.get(f"/v1/history{paths[500]}")

    assert 1 < len(rows) < 8
    assert following == rows[-1]["revision"]
    assert [it["revision"] for it in whole["changes"]] == [*reversed(revisions), first]


async def test_history_of_a_path_that_occurs_in_other_changes(api):
    """As a prefix of another path, or within a value."""
    peer = api.single.client()
    others = [create(f"/a{number}", b"/a") for number in range(10)]
    _multi(peer, [*others, create("/a", b"1"), create("/a/a"), put("/a", b"2")])

    changes = (await api.get("/v1/history/a"))["changes"]

    assert [(it["kind"], it["value"]) for it in changes] == [("data", "2"), ("created", "1")]


async def test_a_backup_is_sent_one_chunk_per_turn(api, monkeypatch):
    """A client that read fast got all of it in one iteration of the event loop."""
    data, turns, read_in = os.urandom(4 * CHUNK_BYTES), [], []
    api.single.node.slices.before_turn = lambda: turns.append(None)
    meta = SimpleNamespace(index=1, length=len(data), checksum=bytes(32))

    def read(_node, _checksum, offset, size):
        read_in.append(len(turns))
        return data[offset : offset + size]

    monkeypatch.setattr(NodeAccess, "take_snapshot", lambda _node, tell: tell(meta) or True)
    monkeypatch.setattr(NodeAccess, "read_snapshot", read)
    async with api.client.get(api.url("/v1/backup"), headers=ROOT) as response:
        assert await response.read() == data

    assert len(set(read_in)) == 4


@pytest.mark.uncompiled
async def test_the_start_of_a_page_of_history_is_searched_in_turns(api, monkeypatch):
    """A ``before`` that did not change the znode had 500 large transactions read in one step."""
    monkeypatch.setattr(history, "SEARCHED_BYTES", 1)
    peer, paths, first = _directory(api, 20)
    before = peer.call(create("/other")).revision
    for _ in range(6):
        _multi(peer, (put(path, b"x") for path in paths))
    turns, read_in, changes_to = [], [], history.changes_to
    api.single.node.slices.before_turn = lambda: turns.append(None)
    monkeypatch.setattr(
        history, "changes_to", lambda *it: (read_in.append(len(turns)), changes_to(*it))[1]
    )

    native = peer.call(rq.Admin(rq.HISTORY, {"path": paths[9], "before": before})).body[0]
    native_turns = len(set(read_in))
    http = (await api.get(f"/v1/history{paths[9]}?before={before}"))["changes"]

    assert [it["revision"] for it in native] == [it["revision"] for it in http] == [first]
    assert native_turns >= 6
    assert len(set(read_in)) - native_turns >= 6
