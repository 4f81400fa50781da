"""Writes every kind of stored record to a server, and reads the state back as JSON."""

from __future__ import annotations

import asyncio
import hashlib
import json
from functools import partial

import pytest

from coord.model.acl import ALL, OPEN, READ
from coord_client import READ_ONLY, Acl, CreateMode, connect, digest_id, errors
from tests.support.zookeeper.wire import Wire

READER = "state reader"
PRIVATE = (Acl(ALL, "digest", digest_id("owner", "secret")), Acl(READ, "ip", "192.0.2.0/24"))
LOAD = "/load"
"""Changes all the time during a rolling upgrade, so it is not compared."""
PROGRAMS = ("/program_0_13", "/program_0_13_tour")
"""The cluster deletes their unused lock paths at any time. They check their own state."""


async def fill(server, root, batches=6):
    """Populate ``root`` from a session that then ends. Returns that session's id."""
    async with server.superuser("writer") as client:
        await client.create(root)
        values = {
            "empty": b"",
            "binary": bytes(range(256)),
            "large": b"0123456789" * 7_000,
            "größe 日本": "text\r\n✓".encode(),
            "n" * 480: b"longest name",
            "/".join(["d" * 100] * 7): b"path longer than an LMDB key",
        }
        for name, value in values.items():
            await client.create(f"{root}/{name}", value, make_parents=True)
        await client.set(f"{root}/large", b"abcdefghij" * 5_000)
        await client.create(f"{root}/private", b"secret", acl=PRIVATE)
        await client.set_acl(f"{root}/binary", READ_ONLY)
        await client.create(f"{root}/queue")
        for _ in range(3):
            last = await client.create(f"{root}/queue/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
        await client.delete(last.path)
        await client.create(f"{root}/recreated", b"first")
        await client.delete(f"{root}/recreated")
        async with client.transaction() as txn:
            # The last release lets only two operations of a transaction inherit their ACL.
            create = partial(txn.create, acl=OPEN)
            txn.check(root, 0)
            create(f"{root}/recreated", b"second").set(root, b"root")
            create(f"{root}/container", mode=CreateMode.CONTAINER)
            create(f"{root}/container/child")
            # The child keeps the expired znode until a test deletes the child.
            create(f"{root}/expired", mode=CreateMode.PERSISTENT_TTL, ttl_s=0.001)
            create(f"{root}/expired/child")
        with pytest.raises(errors.RequestError):
            await client.transaction().set(root, b"rolled back").check(root, 99).commit()
        await client.create(f"{root}/ttl-", mode=CreateMode.PERSISTENT_SEQUENTIAL_TTL, ttl_s=86_400)
        await client.create(f"{root}/reaped", mode=CreateMode.PERSISTENT_TTL, ttl_s=0.001)
        await _wait_deleted(client, f"{root}/reaped")
        await client.create(f"{root}/closed", mode=CreateMode.EPHEMERAL)
        await client.create(f"{root}/limited/only", b"x", make_parents=True)
        quota = f"/zookeeper/quota{root}/limited"
        limits = b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=2"
        await client.create(f"{quota}/zookeeper_limits", limits, make_parents=True)
        await client.create(f"{quota}/zookeeper_stats", b"count=0,bytes=0")
        # By default, two calls pass the session checkpoint at entry 1,024.
        await client.create(f"{root}/counter")
        for _ in range(batches):
            await asyncio.gather(*(client.set(f"{root}/counter", b"%d" % n) for n in range(100)))
        return client.session_id


async def check_behaviour(server, root):
    """Check the state from ``fill`` that reads do not show. Modifies the subtree."""
    async with connect(server.client) as client:
        with pytest.raises(errors.NoAuthError):
            await client.get(f"{root}/private")
        await client.add_auth("digest", "owner:secret")
        assert (await client.get(f"{root}/private")).data == b"secret"
        with pytest.raises(errors.QuotaExceededError):
            await client.create(f"{root}/limited/second")
        created = await client.create(f"{root}/queue/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
        assert created.path == f"{root}/queue/n-0000000003"
        for name in ("container", "expired"):
            await client.delete(f"{root}/{name}/child")
            await _wait_deleted(client, f"{root}/{name}")
        assert any(name.startswith("ttl-") for name in await client.children(root))


async def _wait_deleted(client, path):
    async with asyncio.timeout(60), client.watch(path) as changes:
        while await client.exists(path):
            await anext(changes)


def open_sessions(server, root, timeout_ms=60_000):
    """Leave three sessions open. Returns what their clients need to resume them."""
    with Wire(server.address, timeout_ms=timeout_ms) as wire:
        znode = {"path": f"{root}/ephemeral", "data": "x", "acl": [[ALL, "world", "anyone"]]}
        assert wire.call("create", znode | {"flags": 1}).err == 0
    holder, writer = (
        server.http("POST", "/v1/sessions", json={"timeout_ms": timeout_ms}).json()["handle"]
        for _ in range(2)
    )
    return {
        "zookeeper": [wire.handshake.session_id, wire.handshake.password.hex()],
        "holder": holder,
        "token": _lock(server, root, holder),
        "writer": writer,
        "created": _numbered_write(server, root, writer),
    }


def resume_sessions(server, root, sessions):
    """Check that sessions kept their password, ephemeral znode, lock and last write result."""
    session_id, password = sessions["zookeeper"]
    # A reconnect sets a new timeout. Ask for the longest, because nothing keeps the session alive.
    with Wire(
        server.address, timeout_ms=400_000, session_id=session_id, password=bytes.fromhex(password)
    ) as wire:
        assert wire.is_valid
        reply = wire.call("exists", {"path": f"{root}/ephemeral", "watch": False})
        assert reply.err == 0
    assert _lock(server, root, sessions["holder"]) == sessions["token"]
    assert _numbered_write(server, root, sessions["writer"]) == sessions["created"]


def _lock(server, root, handle):
    headers = {"Coord-Session": handle}
    return server.http("POST", f"/v1/locks{root}/lock", json={}, headers=headers).json()["token"]


def _numbered_write(server, root, handle):
    headers = {"Coord-Session": handle, "Coord-Sequence": "1"}
    body = {"value": "once", "mode": "persistent-sequential"}
    return server.http("POST", f"/v1/nodes{root}/once-", json=body, headers=headers).json()["path"]


async def read_znodes(server):
    """The value, stat and ACL of every znode."""
    znodes = {}
    async with server.superuser(READER) as client:
        paths = ["/"]
        while paths:
            path = paths.pop()
            # The configuration lists the ports, which differ in every run.
            if path in ("/zookeeper/config", LOAD, *PROGRAMS):
                continue
            acl, stat = await client.get_acl(path)
            data = (await client.get(path)).data
            znodes[path] = {"data": data, "stat": stat._asdict(), "acl": acl}
            paths += [f"{path.rstrip('/')}/{name}" for name in await client.children(path)]
    return _as_json(znodes)


async def read_state(server, writers):
    """Znodes, history and sessions. ``writers`` maps each root to the result of ``fill``."""
    znodes = await read_znodes(server)
    names = ("closed", "reaped", "queue/n-0000000002")
    deleted = [f"{root}/{name}" for root in writers for name in names]
    async with server.superuser(READER) as client:
        history = {path: await _history(client, path) for path in [*znodes, *deleted]}
        sessions = [s for s in await client.admin.sessions() if s["session"] != client.session_id]
        ended = {root: await client.why_session(session) for root, session in writers.items()}
    for session in sessions:
        del session["here"]  # Describes the connection, which is not stored.
    return _as_json({"znodes": znodes, "history": history, "open": sessions, "ended": ended})


async def _history(client, path):
    try:
        return await client.history(path, limit=1_000)
    except errors.NoNodeError:
        return "dropped"


def _as_json(value):
    def encode(data):
        return repr(data) if len(data) <= 64 else f"sha256:{hashlib.sha256(data).hexdigest()}"

    return json.loads(json.dumps(value, default=encode))
