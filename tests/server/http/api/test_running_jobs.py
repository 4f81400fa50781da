"""Listing and giving up running jobs over HTTP, with the library's consumers on the other side."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, CREATE, DELETE, OPEN, READ
from coord.model.errors import GuardError
from coord.model.limits import DATA_BYTES_MAX
from coord.server.http.backend.lock_queue import CallerChannel
from coord_client import Acl, WorkQueue, connect, digest_id
from tests.server.http.api.conftest import ANN, BOB, ROOT

pytestmark = pytest.mark.slow

URL = "/v1/running-jobs/q"


def ann(perms=ALL, login="secret"):
    return Acl(perms, "digest", digest_id("ann", login))


def bob(perms=ALL):
    return Acl(perms, "digest", digest_id("bob", "hidden"))


def anyone(perms):
    return Acl(perms, "world", "anyone")


@pytest.fixture
async def client(hosts):
    """Ann's worker."""
    auth = [("digest", "ann:secret")]
    async with connect(hosts, auth=auth, session_timeout_s=60, client_name="mailer") as client:
        yield client


@pytest.fixture
async def queue(client):
    """The queue /q with one item."""
    queue = WorkQueue(client, "/q", backoff_s=0)
    await queue.put(b"\xff", priority=7)
    return queue


async def oldest(api):
    """The body of a request that gives up the oldest job."""
    job = (await api.get(URL, headers=ROOT))["jobs"][0]
    return {"name": job["name"], "token": job["token"]}


def acl_of(api, path):
    return set(api.single.node.reader.acl(path)[0])


def item_of(job):
    return job.path.replace("/claims/", "/items/")


async def test_running_jobs_are_listed_by_the_age_of_their_attempt(api, client, queue):
    """Waiting items, records of attempts and stray znodes are not listed."""
    first = await queue.get()
    await queue.put(b"", priority=9)
    second = await queue.get()
    await first.release()
    again = await queue.get()
    await queue.put(b"")
    await client.create("/q/claims/001-now-0000000099")

    listed = await api.get(URL)

    assert listed["count"] == 2
    assert listed["jobs"] == [
        {
            "name": job.path.rpartition("/")[2],
            "id": job.id,
            "attempt": attempt,
            "token": job.token,
            "session": client.session_id,
            "client": "mailer",
            "since_ms": (await client.exists(job.path)).ctime_ms,
        }
        for job, attempt in ((second, 1), (again, 2))
    ]


async def test_the_oldest_of_many_jobs_are_listed_wherever_their_names_sort(api, queue):
    names = [f"100-now-{n:010}" for n in reversed(range(1_200))]
    worker = api.single.client()
    for at in range(0, len(names), 100):
        claims = (rq.Create(f"/q/claims/{it}", b"", OPEN, 1, 0) for it in names[at : at + 100])
        assert worker.call(rq.Multi(tuple(claims))).code == 0

    listed = await api.get(URL)

    assert (listed["count"], {it["name"] for it in listed["jobs"]}) == (1_200, set(names[:100]))


async def test_a_listing_reveals_nothing_of_an_unreadable_znode(api, client, queue):
    job = await queue.get()
    for path in (item_of(job), f"{job.path}.attempts"):
        await client.set_acl(path, [ann()])
    (found,) = (await api.get(URL))["jobs"]
    assert (found["id"], found["attempt"]) == (None, None)

    await client.set_acl(job.path, [ann()])
    assert await api.get(URL) == {"jobs": [], "count": 0}

    await client.set_acl("/q/claims", [ann()])
    assert (await api.refused("GET", URL)).status == 403


async def test_a_job_that_is_given_up_stops_and_its_worker_goes_on(api, client, queue):
    started, stopped = asyncio.Queue(), asyncio.Event()

    async def hang(job):
        started.put_nowait(job)
        try:
            await asyncio.Event().wait()
        finally:
            stopped.set()

    await (await queue.get()).release()
    worker = asyncio.create_task(queue.run_forever(hang))
    job = await started.get()
    await client.create(f"{job.path}.after5")

    made = await api.post(URL, await oldest(api))

    await stopped.wait()
    (letter,) = await queue.dead_letters()
    assert letter[:4] == (job.id, b"\xff", 7, 2)
    assert letter.path == f"/q/dead/{made['name']}"
    assert (await client.children("/q/claims"), await queue.size()) == ([], 0)
    following = await queue.put(b"")
    assert (await started.get()).id == following
    worker.cancel()
    await asyncio.wait([worker])


@pytest.mark.parametrize("ending", ["ack", "retry", "release"])
async def test_a_job_that_was_given_up_cannot_be_settled(api, queue, ending):
    job = await queue.get()
    await api.post(URL, await oldest(api))

    with contextlib.suppress(GuardError):
        await getattr(job, ending)()

    assert (await queue.size(), len(await queue.dead_letters())) == (0, 1)


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("ending", ["ack", "release", "redelivery", "repeat"])
async def test_an_attempt_that_has_ended_is_not_given_up(api, queue, monkeypatch, ending, is_late):
    """With ``is_late``, it ends between the server's reads and its transaction."""
    jobs, write = [await queue.get()], CallerChannel.write
    body = await oldest(api)

    async def end():
        monkeypatch.setattr(CallerChannel, "write", write)
        if ending == "repeat":
            await api.post(URL, body)
        else:
            await (jobs[0].ack() if ending == "ack" else jobs[0].release())
        if ending == "redelivery":
            jobs.append(await queue.get())

    async def late(channel, request):
        await end()
        return await write(channel, request)

    if is_late:
        monkeypatch.setattr(CallerChannel, "write", late)
    else:
        await end()
    refused = await api.refused("POST", URL, body)

    assert (refused.status, "may have ended" in refused.json["detail"]) == (404, True)
    assert len(await queue.dead_letters()) == (ending == "repeat")
    assert await queue.size() == (ending in ("release", "redelivery"))
    assert (await api.get(URL))["count"] == (ending == "redelivery")


async def test_bad_requests_give_up_nothing(api, queue):
    job = await queue.get()
    body = await oldest(api)
    numbered = {**await api.lease(60_000), "Coord-Sequence": "1"}
    for status, url, sent, headers in (
        (400, URL, {"name": body["name"]}, {}),
        (400, URL, body, numbered),
        (404, URL, body | {"token": 2**70}, {}),
        (404, URL, body | {"name": f"{body['name']}.attempts"}, {}),
        (404, URL, body | {"name": "../items"}, {}),
        (404, f"{URL}/items", body, {}),
    ):
        assert (await api.refused("POST", url, sent, headers=headers)).status == status, sent
    await job.ack()


async def test_a_job_of_the_largest_size_is_given_up_without_its_count(api, client, queue):
    job = await queue.get()
    await client.set(item_of(job), value := b"\xff" * DATA_BYTES_MAX)
    await client.delete(f"{job.path}.attempts")

    await api.post(URL, await oldest(api))

    assert [(it.data, it.attempts) for it in await queue.dead_letters()] == [(value, 1)]


@pytest.mark.parametrize(
    ("name", "perms"),
    [("item", ALL & ~READ), ("items", READ), ("claims", READ), ("dead", READ)],
)
async def test_a_user_who_lacks_a_permission_gives_up_nothing(api, client, queue, name, perms):
    job = await queue.get()
    await client.create("/q/dead")
    await client.set_acl(item_of(job) if name == "item" else f"/q/{name}", [ann(), bob(perms)])

    assert (await api.refused("POST", URL, await oldest(api), headers=BOB)).status == 403

    await job.ack()
    assert await queue.dead_letters() == []


LISTED = READ | CREATE | DELETE
LONG = [ann(), *(Acl(READ, "sasl", f"user-{n}") for n in range(2_500))]


@pytest.mark.parametrize(
    ("of_item", "of_dead", "login", "of_letter"),
    [
        (OPEN, [ann()], ANN, [ann()]),
        ([ann()], OPEN, ANN, [ann()]),
        ([ann()], None, ANN, [ann()]),
        ([ann()], [ann(), bob(READ)], ANN, [ann()]),
        ([ann()], [ann(), ann(READ, "former")], ANN, [ann()]),
        (LONG, [*LONG, bob()], ANN, LONG),
        # Ann may add letters, but not read the ACL of ``dead``.
        ([ann()], [anyone(CREATE), bob()], ANN, [ann()]),
        # Without ADMIN, the password hashes are hidden.
        ([ann(LISTED), bob(LISTED)], [ann(LISTED), bob(LISTED)], ANN, [ann(LISTED), bob(LISTED)]),
        ([ann(), bob(READ)], OPEN, BOB, [bob(READ)]),
        ([ann(), Acl(READ, "ip", "127.0.0.1")], OPEN, {}, [Acl(READ, "ip", "127.0.0.1")]),
    ],
)
async def test_a_letter_has_no_reader_that_its_item_lacks(
    api, client, queue, of_item, of_dead, login, of_letter
):
    await client.set_acl(item_of(await queue.get()), of_item)
    if of_dead:
        await client.create("/q/dead", acl=of_dead)

    made = await api.post(URL, await oldest(api), headers=login)

    assert acl_of(api, f"/q/dead/{made['name']}") == set(of_letter)


@pytest.mark.parametrize(
    ("of_items", "login", "of_dead"),
    [
        ([ann(), bob(READ)], ANN, [ann(), bob(READ)]),
        ([ann(), bob(READ | DELETE)], ANN, [ann(), bob(LISTED)]),
        ([ann(), bob(READ | DELETE)], BOB, OPEN),
    ],
)
async def test_a_missing_dead_gets_the_acl_of_items_and_admits_every_consumer(
    api, client, queue, of_items, login, of_dead
):
    """It inherits the queue's ACL if the password hashes are hidden."""
    await queue.get()
    await client.set_acl("/q/items", of_items)

    await api.post(URL, await oldest(api), headers=login)

    assert acl_of(api, "/q/dead") == set(of_dead)


async def test_a_requeued_letter_keeps_the_protection_of_its_item(api, client, queue):
    await client.set_acl(item_of(await queue.get()), [ann()])
    made = await api.post(URL, await oldest(api), headers=ANN)

    await api.post("/v1/dead-letters/q", {"name": made["name"]}, headers=ANN)

    assert acl_of(api, item_of(await queue.get())) == {ann()}
