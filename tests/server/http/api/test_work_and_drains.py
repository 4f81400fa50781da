"""Work queues, shared locks and drains over HTTP, with the library's recipes on the other side."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, READ
from coord.model.limits import DATA_BYTES_MAX
from coord.server.http.api import queues, recipes
from coord.server.http.backend.lock_queue import CallerChannel
from coord_client import Acl, CreateMode, ReadWriteLock, Semaphore, WorkQueue, connect, digest_id
from coord_client.discovery import Service, ServiceView, drain, undrain
from tests.server.http.api.conftest import ANN, BOB
from tests.support.node.single import create

ANNS = (Acl(ALL, "digest", digest_id("ann", "secret")),)
READABLE = (*ANNS, Acl(READ, "world", "anyone"))


@pytest.fixture
async def client(hosts):
    """Ann's program."""
    async with connect(hosts, auth=[("digest", "ann:secret")], session_timeout_s=60) as client:
        yield client


async def with_letters(client, *values, **options):
    """The queue /q, in which a job for each value has failed."""
    queue = WorkQueue(client, "/q", max_attempts=1, **options)
    for value in values:
        await queue.put(value, priority=7)
        with contextlib.suppress(KeyError):
            async with await queue.get():
                raise KeyError
    return queue


async def first_letter(api, **more):
    """The body of a request that requeues the first dead letter."""
    return {"name": (await api.get("/v1/dead-letters/q", **more))["letters"][0]["name"]}


async def test_a_queue_is_counted_as_the_library_counts_it(api, client):
    """Stray znodes and attempt records do not count as items, claims or dead letters."""
    queue = await with_letters(client, b"bad")
    for _ in range(3):
        await queue.put(b"")
    await queue.get()
    for directory in ("items", "claims", "dead"):
        await client.create(f"/q/{directory}/stray")

    listed = await api.get("/v1/queues")

    assert listed["queues"] == [
        {"path": "/q", "depth": await queue.size(), "claimed": 1, "dead": 1}
    ]
    assert (await api.get("/v1/queues/q"))["depth"] == 3
    assert (await api.refused("GET", "/v1/queues/q/items")).status == 404


async def test_a_long_queue_is_counted_without_listing_it(api, client, monkeypatch):
    """The cost of reading a queue, or of finding other recipes, does not grow with the backlog."""
    await WorkQueue(client, "/q").size()
    items = tuple(create(f"/q/items/100-now-{n:010}") for n in range(500))
    assert api.single.client().call(rq.Multi(items)).code == 0
    reader, listed = type(api.single.node.reader), []
    children = reader.children
    monkeypatch.setattr(reader, "children", lambda *it: listed.append(it[1]) or children(*it))

    assert (await api.get("/v1/queues/q"))["depth"] == 500
    assert listed == ["/q/claims"]

    monkeypatch.setattr(recipes, "LOOKED_MAX", 100)
    await client.create("/z")
    await client.create("/z/items")
    await WorkQueue(client, "/z/items/q").size()
    assert [it["path"] for it in (await api.get("/v1/queues"))["queues"]] == ["/q", "/z/items/q"]


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "step_bytes"), [(2, 1 << 20), (100, 15_000)])
async def test_dead_letters_come_in_pages(api, client, monkeypatch, limit, step_bytes):
    """A page ends at the limit, or when its values are large."""
    monkeypatch.setattr(queues, "STEP_BYTES", step_bytes)
    queue = await with_letters(client, *(letter * 10_000 for letter in (b"a", b"b", b"c")))

    first = await api.get(f"/v1/dead-letters/q?limit={limit}")
    second = await api.get(f"/v1/dead-letters/q?limit={limit}&after={first['next']}")

    assert (len(first["letters"]), second["next"]) == (2, None)
    assert [
        (it["id"], it["value"].encode(), it["priority"], it["attempts"], it["time_ms"])
        for it in first["letters"] + second["letters"]
    ] == [letter[:5] for letter in await queue.dead_letters()]


async def test_a_requeued_dead_letter_reaches_a_waiting_consumer(api, client):
    """The job keeps its value, priority and ACL, and its attempt count restarts at 1."""
    queue = await with_letters(client, b"\xff", acl=ANNS)
    waiting = asyncio.create_task(queue.get())

    made = await api.post("/v1/dead-letters/q", await first_letter(api, headers=ANN), headers=ANN)

    job = await waiting
    assert (job.id, job.data, job.priority, job.attempt) == (made["id"], b"\xff", 7, 1)
    assert (await client.get_acl(job.path.replace("/claims/", "/items/")))[0] == ANNS
    assert await queue.dead_letters() == []


async def test_two_concurrent_requeues_of_one_dead_letter_add_one_item(api, client, monkeypatch):
    queue = await with_letters(client, b"once")
    body, write, both = await first_letter(api), CallerChannel.write, asyncio.Barrier(2)

    async def together(channel, request):
        await both.wait()
        return await write(channel, request)

    monkeypatch.setattr(CallerChannel, "write", together)
    answers = await asyncio.gather(
        *(api.ask("POST", "/v1/dead-letters/q", body, headers=it) for it in (ANN, BOB))
    )

    assert sorted(it.status for it in answers) == [201, 404]
    assert await queue.size() == 1


async def test_a_requeued_item_is_numbered_after_restored_items(api, client):
    """A revert puts old items into a new directory, whose counter starts again."""
    queue = await with_letters(client, b"late")
    for number in range(11, 21):
        await client.create(f"/q/items/007-now-{number:010}")

    made = await api.post("/v1/dead-letters/q", await first_letter(api))

    assert made["id"] > "007-now-0000000020"
    assert await queue.size() == 11


async def test_a_large_dead_letter_is_requeued_after_the_items_znode_was_deleted(api, client):
    """A 404 would wrongly suggest that the dead letter no longer exists."""
    value = b"\xff" * (DATA_BYTES_MAX - 1_000)
    queue = await with_letters(client, value, acl=ANNS)
    await client.delete("/q/items")

    await api.post("/v1/dead-letters/q", await first_letter(api, headers=ANN), headers=ANN)

    assert (await queue.get()).data == value
    assert (await client.get_acl("/q/items"))[0] == ANNS
    assert await queue.dead_letters() == []


async def test_a_dead_letter_is_discarded_once_by_a_user_who_may_delete_it(api, client):
    queue = await with_letters(client, b"first", b"second", acl=READABLE)
    await client.create("/q/dead/stray")
    url = f"/v1/dead-letters/q?name={(await first_letter(api))['name']}"

    assert (await api.refused("DELETE", url)).status == 403
    assert [(await api.ask("DELETE", url, headers=ANN)).status for _ in range(2)] == [200, 404]
    assert (await api.refused("DELETE", "/v1/dead-letters/q?name=stray", headers=ANN)).status == 404
    assert [it.data for it in await queue.dead_letters()] == [b"second"]


async def test_requeues_and_drains_refuse_the_coord_sequence_header(api, client):
    """They can take several writes, so repeating a number could not return the first result."""
    queue = await with_letters(client, b"")
    numbered = {**await api.lease(60_000), "Coord-Sequence": "1"}
    async with Service(client, "web", address="10.0.0.1", port=80, id="a"):
        for method, url, body in (
            ("POST", "/v1/dead-letters/q", await first_letter(api)),
            ("DELETE", "/v1/dead-letters/q?name=a", None),
            ("POST", "/v1/drains/services/web", {"name": "a"}),
            ("DELETE", "/v1/drains/services/web?name=a", None),
        ):
            refused = await api.refused(method, url, body, headers=numbered)
            assert (refused.status, "Coord-Sequence" in refused.json["detail"]) == (400, True)
        assert (await client.children("/services/web"), await queue.size()) == (["a"], 0)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["", "../items", "100-now-0000000009.1.0000000000"])
async def test_requeuing_a_name_that_is_not_a_dead_letter_returns_404(api, client, name):
    await with_letters(client, b"")
    refused = await api.refused("POST", "/v1/dead-letters/q", {"name": name})

    assert (refused.status, refused.json["detail"]) == (
        404,
        f"the queue /q has no dead letter {name!r}; it may have been requeued or discarded",
    )


async def test_acls_protect_the_parts_of_a_queue(api, client):
    """A read-only user cannot requeue, and unreadable dead letters and directories are hidden."""
    queue = await with_letters(client, b"plain", b"secret", acl=READABLE)
    letters = await queue.dead_letters()
    assert (await api.refused("POST", "/v1/dead-letters/q", await first_letter(api))).status == 403
    assert await queue.dead_letters() == letters

    await client.set_acl(letters[1].path, ANNS)
    assert [it["value"] for it in (await api.get("/v1/dead-letters/q"))["letters"]] == ["plain"]

    for directory in ("items", "claims", "dead"):
        await client.set_acl(f"/q/{directory}", ANNS)
    found = await api.get("/v1/queues/q")
    assert (found["depth"], found["claimed"], found["dead"]) == (None, None, None)
    assert (await api.refused("GET", "/v1/dead-letters/q")).status == 403


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sides", "holding"), [("rrwr", 2), ("wrr", 1), ("ww", 1), ("rr", 2), ("sss", 2), ("s", 1)]
)
async def test_a_shared_lock_lists_the_same_holders_and_waiters_as_the_library_has(
    api, client, sides, holding
):
    """A stray znode at the head of the queue is ignored, and /v1/locks omits shared locks."""

    def lock(side, value):
        if side == "s":
            return Semaphore(client, "/l", 2, value)
        both = ReadWriteLock(client, "/l", value)
        return both.read if side == "r" else both.write

    await (await lock(sides[0], b"").acquire()).release()
    await client.create("/l/c-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
    tasks = []
    for at, side in enumerate(sides):
        tasks.append(asyncio.create_task(lock(side, b"%d" % at).acquire()))
        while len(await client.children("/l")) < at + 2:
            await asyncio.sleep(0.001)
    await asyncio.gather(*tasks[:holding])

    (found,) = (await api.get("/v1/shared-locks"))["shared_locks"]

    words = {"r": "read", "w": "write", "s": None}
    line = [(str(at), words[side]) for at, side in enumerate(sides)]
    assert [(it["value"], it["side"]) for it in found["holders"]] == line[:holding]
    assert [(it["value"], it["side"]) for it in found["waiters"]] == line[holding:]
    assert (found["holding"], found["waiting"]) == (holding, len(sides) - holding)
    assert found["permits"] == (2 if "s" in sides else None)
    assert (await api.get("/v1/locks"))["locks"] == []
    assert not any(task.cancel() for task in tasks[:holding])
    assert all(task.cancel() for task in tasks[holding:])
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_drained_instance_is_not_among_the_healthy_instances_of_a_service_view(api, client):
    """The library and the API undo each other's drains."""
    url = "/v1/drains/services/web"

    async def healthy():
        await client.create("/services/web/.barrier")
        state = await view.wait_for((await client.exists("/services/web/.barrier")).czxid)
        await client.delete("/services/web/.barrier")
        return [it.id for it in state.healthy()]

    async with (
        Service(client, "web", address="10.0.0.1", port=80, id="a"),
        ServiceView(client, "web") as view,
    ):
        assert [(await api.post(url, {"name": "a"}))["changed"] for _ in "12"] == [True, False]
        assert await healthy() == []
        assert await undrain(client, "web", "a")

        await drain(client, "web", "a")
        answers = [await api.ask("DELETE", f"{url}?name=a") for _ in "12"]
        assert [it.json["changed"] for it in answers] == [True, False]
        assert await healthy() == ["a"]


async def test_a_drain_needs_a_service_an_id_and_permission(api, client):
    """A refused request creates and deletes nothing."""
    async with Service(client, "web", address="10.0.0.1", port=80, id="a", acl=READABLE):
        await drain(client, "web", "b")
        for method, url, body, status in (
            ("POST", "services", {"name": "a"}, 404),
            ("POST", "services/web", {"name": "a/b"}, 400),
            ("POST", "services/web", {"name": "a"}, 403),
            ("DELETE", "services/web", None, 400),
            ("DELETE", "services/web?name=b", None, 403),
        ):
            assert (await api.refused(method, f"/v1/drains/{url}", body)).status == status

        assert await client.children("/services/web") == [".drain-b", "a"]
