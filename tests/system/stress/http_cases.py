"""Loads on the HTTP API."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import os
from asyncio import gather

import aiohttp

from coord.model import limits
from coord.model.recipes import CONTENDER, MARKS
from coord.server.http.app import LINE_BYTES_MAX
from coord.server.http.context.calls import BODY_BYTES_MAX
from tests.support.node import zookeeper as zk
from tests.system.stress.cases import CLOSE, VALUE_BYTES_MAX, _fill, _paths, case

JSON = {"Content-Type": "application/json"}


@contextlib.asynccontextmanager
async def _http(world):
    connector = aiohttp.TCPConnector(limit=0)
    url = f"http://{world.leader.http}"
    async with aiohttp.ClientSession(url, connector=connector, raise_for_status=True) as http:
        yield http


async def _ask(http, url, method="GET", body=None):
    async with http.request(method, url, data=body, headers=JSON if body else {}) as response:
        return await response.read()


async def _until(response, text):
    """Read a stream of events until ``text`` appears."""
    rest = b""
    async for chunk in response.content.iter_any():
        if text in rest + chunk:
            return
        rest = (rest + chunk)[-len(text) :]
    raise AssertionError("the stream ended early")


@case(1_000, 200_000)
async def http_browse(world, root, size):
    """Four clients each page, count and search a directory of SIZE, also as of a past revision."""
    (session,) = await world.sessions(1)
    paths = await _fill(session, root, size)
    past = session.zxid
    for at in range(0, size // 4, 1_000):
        await session.call(zk.multi(*(zk.put(path, b"x") for path in paths[at : at + 1_000])))
    urls = (
        f"/v1/children{root}?limit=1000&stats=true",
        f"/v1/children{root}?limit=1000&revision={past}",
        f"/v1/count{root}",
        f"/v1/search?q=item&under={root}&limit=500",
        f"/v1/history{paths[0]}",
        "/v1/cluster",
        "/metrics",
    )

    async def browse():
        for url in urls:
            await _ask(http, url)

    async with _http(world) as http, world.measured():
        await gather(*(browse() for _ in range(4)))


@case(1_000, VALUE_BYTES_MAX)
async def http_value(world, root, size):
    """Sixteen clients write and read a value of SIZE bytes as JSON, and read its history."""
    value = base64.b64encode(os.urandom(size)).decode()
    body = json.dumps({"value": value, "encoding": "base64"}).encode()
    await (await world.client()).create(root)

    async def use():
        for _ in range(3):
            await _ask(http, f"/v1/nodes{root}", "PUT", body)
            await _ask(http, f"/v1/nodes{root}")
        await _ask(http, f"/v1/history{root}")

    async with _http(world) as http, world.measured():
        await gather(*(use() for _ in range(16)))


@case(10, limits.TXN_OPERATIONS_MAX)
async def http_txn(world, root, size):
    """Eight clients create SIZE znodes in one transaction, and delete them recursively."""

    async def use(parent):
        operations = [{"op": "create", "path": it} for it in (parent, *_paths(parent, size - 1))]
        body = json.dumps({"operations": operations}).encode()
        await _ask(http, "/v1/transactions", "POST", body)
        await _ask(http, f"/v1/nodes{parent}?recursive=true", "DELETE")

    async with _http(world) as http, world.measured():
        await gather(*(use(f"{root}-{number}") for number in range(8)))


@case(2, limits.ACL_BYTES_MAX // 52)
async def http_acl(world, root, size):
    """Four clients each set and read five ACLs of SIZE entries."""
    paths = await _fill(*await world.sessions(1), root, 4)
    entries = [("digest", f"user-{n}:{'x' * 28}") for n in range(size - 1)] + [("world", "anyone")]
    acl = [{"permissions": ["read", "admin"], "scheme": it, "id": who} for it, who in entries]
    body = json.dumps({"acl": acl}, separators=(",", ":")).encode()

    async def use(path):
        for _ in range(5):
            await _ask(http, f"/v1/acl{path}", "PUT", body)
            await _ask(http, f"/v1/acl{path}")

    async with _http(world) as http, world.measured():
        await gather(*map(use, paths))


@case(1_000, BODY_BYTES_MAX - 100)
async def http_refused(world, root, size):
    """Four clients send transactions of SIZE bytes that consist of short, unusable items."""
    items = (b"[]", b"0.1", b'{"op":"check","path":"/"}')
    bodies = [b'{"operations":[%b0]}' % ((it + b",") * (size // (len(it) + 1))) for it in items]

    async def send():
        for body in bodies:
            post = http.post("/v1/transactions", data=body, headers=JSON, raise_for_status=False)
            async with post as response:
                assert 400 <= response.status < 500

    async with _http(world) as http, world.measured():
        await gather(*(send() for _ in range(4)))


@case(100, LINE_BYTES_MAX - 100)
async def http_long_url(world, root, size):
    """Twenty clients ask for a missing path of SIZE / 2 levels, and search from it."""
    await (await world.client()).create(root)
    deep = root + "/a" * (size // 2)

    async def ask():
        for route in ("v1/nodes", "v1/children", "v1/history", "page", "unknown"):
            async with http.get(f"/{route}{deep}", raise_for_status=False) as response:
                assert response.status == 404
        await _ask(http, f"/v1/search?q=a&under={root}&after={deep}")

    async with _http(world) as http, world.measured():
        await gather(*(ask() for _ in range(20)))


@case(1_000, VALUE_BYTES_MAX)
async def http_watch(world, root, size):
    """100 event streams receive a value of SIZE bytes and a multi of 500 changes."""
    (session,) = await world.sessions(1)
    paths = await _fill(session, root, 500)
    async with _http(world) as http:
        url = f"/v1/watch{root}?recursive=true&values=true"
        streams = [await http.get(url) for _ in range(100)]
        async with world.measured():
            await session.call(zk.put(root, os.urandom(size)), zk.multi(*map(zk.delete, paths)))
            await gather(*(_until(it, paths[-1].encode()) for it in streams))


@case(2, 200)
async def http_recipes(world, root, size):
    """SIZE services of 500 members, and a lock with 50 x SIZE waiters, are listed twice."""
    (session,) = await world.sessions(1)
    member = json.dumps({"address": "192.0.2.1", "port": 80, "meta": {"a": "x" * 100}}).encode()
    await session.call(zk.create(root), zk.create(f"{root}/lock", MARKS["lock"]))
    for service in _paths(root, size):
        members = (zk.create(path, member) for path in _paths(service, 500))
        await session.call(zk.multi(zk.create(service, MARKS["group"]), *members))
        await session.call(zk.multi(*[zk.create(f"{root}/lock/{CONTENDER}", flags=3)] * 50))

    async def look():
        await _ask(http, f"/v1/locks{root}/lock")
        after, found = "", 0
        while after is not None:
            url = f"/v1/services?under={root}&limit=500&after={after}"
            page = json.loads(await _ask(http, url))
            after, found = page["next"], found + len(page["services"])
        assert found == size

    async with _http(world) as http, world.measured():
        await gather(look(), look())


@case(100, limits.EPHEMERALS_PER_SESSION_MAX)
async def http_sessions(world, root, size):
    """Four clients inspect SIZE / 5 watchers, and an open and an ended session of SIZE znodes."""
    ended, owner, *watchers = await world.sessions(2 + size // 5)
    await owner.call(zk.create(root))
    for session in (ended, owner):
        await _fill(session, f"{root}/{session.id}", size, flags=1)
    await ended.call(CLOSE)
    for at in range(0, len(watchers), 200):
        await gather(*(it.call(zk.get(root, watch=True)) for it in watchers[at : at + 200]))
    urls = (
        *(f"/v1/sessions/{it}" for it in (owner.id, ended.id, "ended")),
        "/v1/sessions?limit=1000",
        f"/v1/watchers{root}",
    )

    async def inspect():
        for url in urls:
            await _ask(http, url)

    async with _http(world) as http, world.measured():
        await gather(*(inspect() for _ in range(4)))


@case(10_000, 300_000)
async def http_backup(world, root, size):
    """A backup of SIZE znodes is downloaded."""
    await _fill(*await world.sessions(1), root, size, bytes(100))
    async with _http(world) as http, world.measured():
        assert len(await _ask(http, "/v1/backup")) > 100 * size


@case(100, 20_000)
async def web_ui(world, root, size):
    """Fifty tabs show a directory in which one multi sets, and another deletes, SIZE znodes."""
    (session,) = await world.sessions(1)
    paths = await _fill(session, root, size)
    async with _http(world) as http:
        tabs = [await http.get(f"/page/feed?dir={root}") for _ in range(50)]
        reading = gather(*(_until(it, b"last-child") for it in tabs))
        async with world.measured():
            await session.call(zk.multi(*(zk.put(path, b"x") for path in paths)))
            await session.call(zk.multi(*map(zk.delete, paths)))
            while not reading.done():  # After a large change a tab reloads, and misses it.
                await session.call(zk.create(f"{root}/last-child-", flags=2))
                await asyncio.wait([reading], timeout=0.5)
        await reading
