"""Locks, elections and services over HTTP, with the same znodes as the client's recipes."""

from __future__ import annotations

import asyncio

import pytest

from coord.model import requests as rq
from coord.model.errors import OperationTimeoutError
from coord.model.recipes import MARKS
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode
from coord.server.http.backend import local_client, lock_queue
from tests.server.http.api.conftest import Api
from tests.support.node.single import create
from tests.support.polling import until

LOCK = "/v1/locks/locks/report"


async def test_a_lock_is_granted_in_request_order_and_a_retry_keeps_its_position(api: Api) -> None:
    first, second = await api.lease(), await api.lease()
    held = await api.post(LOCK, {"value": "one"}, headers=first)
    assert (held["granted"], held["guard"]) == (True, "/locks/report/holder")
    assert await api.post(LOCK, {}, headers=first) == held

    waiting = await api.ask("POST", LOCK, {"value": "two"}, headers=second)
    assert (waiting.status, waiting.json["granted"], waiting.json["before"]) == (202, False, 1)
    again = await api.post(LOCK, {"wait_ms": 50}, headers=second)
    assert again["place"] == waiting.json["place"]

    told = await api.get(LOCK)
    assert (told["holder"]["value"], told["holder"]["token"]) == ("one", held["token"])
    assert [(it["value"], it["name"]) for it in told["waiters"]] == [("two", again["place"])]
    assert told["waiting"] == 1

    released = await api.ask("DELETE", LOCK, headers=first)
    assert released.json == {"released": True, "path": "/locks/report"}
    later = await api.post(LOCK, {"wait_ms": 10_000}, headers=second)
    assert later["token"] > held["token"]
    assert (await api.ask("DELETE", LOCK, headers=first)).json["released"] is False


async def test_a_waiting_request_gets_the_lock_when_the_holders_session_ends(api: Api) -> None:
    first, second = await api.lease(), await api.lease()
    await api.post(LOCK, {}, headers=first)
    waiting = asyncio.create_task(api.post(LOCK, {"wait_ms": 60_000}, headers=second))
    while not (await api.get(LOCK))["waiting"]:
        await asyncio.sleep(0.01)
    session = first["Coord-Session"].partition(".")[0]
    await api.ask("DELETE", f"/v1/sessions/{session}", headers=first)
    assert (await waiting)["granted"] is True


@pytest.mark.slow
async def test_a_waiting_lock_request_keeps_its_session_alive_until_it_disconnects(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock_queue, "LOOK_AGAIN_S", 0.02)
    first, second = await api.lease(60_000), await api.lease(1_000)
    session = second["Coord-Session"].partition(".")[0]
    await api.post(LOCK, {}, headers=first)
    waiting = asyncio.create_task(api.post(LOCK, {"wait_ms": 60_000}, headers=second))
    began_ms = api.single.hands.now_ms
    await until(lambda: api.single.hands.now_ms >= began_ms + 10_000)
    assert (await api.get(f"/v1/sessions/{session}"))["state"] == "open"

    waiting.cancel()
    while (await api.get(f"/v1/sessions/{session}"))["state"] == "open":
        await asyncio.sleep(0.02)
    assert (await api.get(LOCK))["waiting"] == 0


async def test_writes_with_the_fencing_token_of_a_released_lock_are_refused(api: Api) -> None:
    await api.post("/v1/nodes/report", {"value": "0"})
    own = await api.lease()
    held = await api.post(LOCK, {}, headers=own)
    fence = f"guard={held['guard']}&token={held['token']}"
    put = await api.ask("PUT", f"/v1/nodes/report?{fence}", {"value": "1"})
    assert (put.status, put.json["stat"]["version"]) == (200, 1)
    assert (await api.post("/v1/fencing/check", {k: held[k] for k in ("guard", "token")}))["holds"]
    late = await api.refused("PUT", f"/v1/nodes/report?version=0&{fence}", {"value": "2"})
    assert late.json["code"] == "bad-version"

    await api.ask("DELETE", LOCK, headers=own)
    check = await api.post("/v1/fencing/check", {k: held[k] for k in ("guard", "token")})
    assert check["holds"] is False
    for method, path, body in (
        ("PUT", "report?", {"value": "2"}),
        ("POST", "report/below?", {}),
        ("DELETE", "report?", None),
        ("DELETE", "report?recursive=true&", None),
    ):
        refused = await api.refused(method, f"/v1/nodes/{path}{fence}", body)
        assert refused.status == 412, refused
    assert (await api.get("/v1/nodes/report"))["value"] == "1"


async def test_a_contender_that_was_deleted_is_created_again(api: Api) -> None:
    first, second = await api.lease(), await api.lease()
    await api.post(LOCK, {}, headers=first)
    waiting = await api.post(LOCK, {}, headers=second)
    await api.ask("DELETE", f"/v1/nodes/locks/report/{waiting['place']}")
    again = await api.post(LOCK, {}, headers=second)
    assert again["granted"] is False
    assert again["place"] != waiting["place"]


async def test_a_lock_is_refused_on_a_path_with_other_data_or_kazoo_contenders(api: Api) -> None:
    """Otherwise another library's contender and ours could both hold the lock."""
    own = await api.lease()
    await api.post("/v1/nodes/other", {"value": "data"})
    refused = await api.refused("POST", "/v1/locks/other", {}, headers=own)
    assert (refused.status, refused.json["code"]) == (409, "foreign-path")
    await api.post(LOCK, {}, headers=own)
    await api.ask("DELETE", LOCK, headers=own)
    await api.post(f"/v1/nodes/locks/report/{'0' * 32}__lock__0000000000", {})
    refused = await api.refused("POST", LOCK, {}, headers=own)
    assert "kazoo" in refused.json["detail"]
    assert (await api.refused("POST", LOCK, {})).status == 400


async def test_an_election_reports_its_leader_and_is_not_listed_as_a_lock(api: Api) -> None:
    own = await api.lease()
    won = await api.post("/v1/elections/app/leader", {"value": "node-1"}, headers=own)
    assert won["granted"] is True
    told = await api.get("/v1/elections/app/leader")
    assert told["holder"]["value"] == "node-1"
    assert (await api.refused("GET", "/v1/locks/app/leader")).status == 404
    listed = await api.get("/v1/elections")
    assert [it["path"] for it in listed["elections"]] == ["/app/leader"]
    assert (await api.get("/v1/locks"))["locks"] == []


async def test_service_members_join_under_unique_names_and_only_the_owner_can_leave(
    api: Api,
) -> None:
    one, two = await api.lease(), await api.lease()
    for name, who in (("w1", one), ("w2", two)):
        await api.post(
            "/v1/services/app/workers", {"name": name, "value": f"{name}:80"}, headers=who
        )
    told = await api.get("/v1/services/app/workers")
    assert [(it["name"], it["value"]) for it in told["members"]] == [
        ("w1", "w1:80"),
        ("w2", "w2:80"),
    ]
    listed = await api.get("/v1/services?under=/app")
    assert listed["services"][0]["count"] == 2
    taken = await api.refused("POST", "/v1/services/app/workers", {"name": "w1"}, headers=two)
    assert taken.json["code"] == "node-exists"
    assert (
        await api.refused("DELETE", "/v1/services/app/workers?name=w1", headers=two)
    ).status == 403
    left = await api.ask("DELETE", "/v1/services/app/workers?name=w1", headers=one)
    assert left.status == 200
    assert (await api.get("/v1/services/app/workers"))["count"] == 1
    bad = await api.refused("POST", "/v1/services/app/workers", {"name": "a/b"}, headers=two)
    assert bad.status == 400


async def test_service_members_include_their_instance(api: Api) -> None:
    """Records are validated, and a drain marker changes the status without being a member."""
    who, path = await api.lease(), "/v1/services/services/web"
    sick = '{"address": "::1", "port": 80, "healthy": false, "failure": "status 503"}'
    for name, value in (("a", "10.0.0.1:80"), ("b", sick)):
        await api.post(path, {"name": name, "value": value}, headers=who)
    record = {"value": '{"address": "a b"}', "mode": "ephemeral"}
    await api.post("/v1/nodes/services/web/c", record, headers=who)
    await api.post("/v1/nodes/services/web/.drain-a", {})
    told = await api.get(path)
    drained, unhealthy, invalid = (each["instance"] for each in told["members"])
    assert (told["count"], told["drained"], drained["status"]) == (3, ["a"], "draining")
    assert (unhealthy["status"], unhealthy["failure"]) == ("unhealthy", "status 503")
    assert invalid is None


async def test_a_read_timeout_while_waiting_for_a_lock_is_returned_as_an_error(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It must not be mistaken for the normal timeout between two checks of the lock."""
    first, second = await api.lease(), await api.lease()
    await api.post(LOCK, {}, headers=first)
    ask = local_client.Caller.ask

    async def ask_without_answer(caller, request):
        if isinstance(request, rq.Exists) and request.level == ReadLevel.LINEARIZABLE:
            raise OperationTimeoutError("no response")
        return await ask(caller, request)

    monkeypatch.setattr(local_client.Caller, "ask", ask_without_answer)
    answer = await api.ask("POST", LOCK, {"wait_ms": 2_000}, headers=second)
    assert answer.json["code"] == "operation-timeout"


async def test_a_stray_znode_is_not_a_waiter(api: Api) -> None:
    """As in the client's recipes, only ephemeral znodes count."""
    first, second = await api.lease(), await api.lease()
    await api.post(LOCK, {}, headers=first)
    await api.post("/v1/nodes/locks/report/c-0000000001", {})
    assert not (await api.post(LOCK, {}, headers=second))["granted"]
    told = await api.get(LOCK)
    assert (len(told["waiters"]), told["waiting"]) == (1, 1)
    await api.ask("DELETE", LOCK, headers=first)
    assert (await api.post(LOCK, {}, headers=second))["granted"]


@pytest.mark.parametrize("kind", ["lock", "election"])
async def test_only_the_holders_own_contender_does_not_wait(api: Api, kind: str) -> None:
    """Several tasks of one client share a session."""
    shared, other = api.single.client(), api.single.client()
    shared.call(create("/r", MARKS[kind]))
    for client, name in ((shared, b"a"), (other, b"b"), (shared, b"c")):
        client.call(create("/r/c-", name)._replace(mode=CreateMode.EPHEMERAL_SEQUENTIAL))
    shared.call(create("/r/holder", b"a")._replace(mode=CreateMode.EPHEMERAL))

    async def queue() -> tuple[list[str], int]:
        told = await api.get(f"/v1/{kind}s/r")
        return [it["value"] for it in told["waiters"]], told["waiting"]

    assert await queue() == (["b", "c"], 2)
    await api.ask("DELETE", "/v1/nodes/r/c-0000000000")
    assert await queue() == (["b", "c"], 2)
