"""Writes and checks what 0.2.0 added: accounts, larger znodes, null data and recipe records."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
from kazoo.client import KazooClient

from coord.model.acl import ALL, READ
from coord_client import Barrier, Counter, ServiceView, WorkQueue, connect, discovery, errors
from tests.support.zookeeper.wire import Wire
from tests.system.compat.compare import assert_compatible

OPEN = [[ALL, "world", "anyone"]]
LONG_ACL = [*OPEN, *([READ, "digest", f"{n:0230}:hash"] for n in range(300))]
"""Level 1 permits neither this many entries nor this many bytes."""
LONG_NAMES = ("l" * 1_000 + "a", "l" * 1_000 + "b", "p" * 70_000)
"""Two differ only beyond the length of an LMDB key, and one needs a 32-bit length."""


def value_in_parts(mib):
    """A value that is too large for one log entry. It compresses well, but no two parts match."""
    return "".join(chr(n % 251) * 65_536 for n in range(16 * mib))


async def fill(server, root):
    """Add to the result of ``contents.fill``. Returns the argument for ``check``."""
    await asyncio.to_thread(_fill_through_zookeeper, server, root)
    async with server.superuser("writer") as client:
        for name in LONG_NAMES:
            await client.create(f"{root}/{name}", name[-1].encode())
        await client.create(f"{root}/{LONG_NAMES[0]}/child")
        queue = WorkQueue(client, f"{root}/work")
        await queue.put(b"ordinary")
        await queue.put(b"urgent", priority=1)
        await Counter(client, f"{root}/total").add(42)
        await Barrier(client, f"{root}/barrier").create()
        async with discovery.Service(
            client, "web", id="one", address="192.0.2.1", port=80, root=f"{root}/services"
        ):
            await discovery.drain(client, "web", "one", root=f"{root}/services")
        tokens = await _fill_accounts(client.admin, root)
        return tokens | {"accounts": await _read_accounts(client.admin, root)}


def _fill_through_zookeeper(server, root):
    with _session(server) as wire:
        _create(wire, f"{root}/null", None)
        _create(wire, f"{root}/nulled", "value")
        _set(wire, f"{root}/nulled", None)
        _create(wire, f"{root}/long-acl", "", LONG_ACL)
        _create(wire, f"{root}/in-parts", value_in_parts(3))
        checks = [("check", {"path": root, "version": -1})] * 1_001
        last = ("create", {"path": f"{root}/long-multi", "data": "", "acl": OPEN, "flags": 0})
        assert wire.call("multi", {"operations": [*checks, last]}).body[-1][1] == 0


async def _fill_accounts(admin, root):
    name = root[1:]
    await admin.add_role(f"{name}-role", {root: "read", "/elsewhere": "admin"})
    await admin.grant(f"{name}-role", "write", f"{root}/counter")
    await admin.revoke(f"{name}-role", "/elsewhere")
    await admin.add_role(f"{name}-deleted")
    await admin.delete_role(f"{name}-deleted")
    await admin.add_user(f"{name}-ann", password="replaced", roles=[f"{name}-role"])
    await admin.update_user(f"{name}-ann", password="pässword", sasl=True)
    await admin.add_user(f"{name}-web", certificate=f"CN={name}", roles=[f"{name}-role"])
    await admin.add_user(f"{name}-deleted")
    valid = [
        await admin.create_token(f"{name}-ann"),
        await admin.create_token(f"{name}-web", ttl_s=99 * 365 * 86_400, description="größe"),
    ]
    revoked = [await admin.create_token(f"{name}-{user}") for user in ("ann", "deleted")]
    await admin.revoke_token(revoked[0].split("_")[1])
    await admin.delete_user(f"{name}-deleted")
    return {"valid tokens": valid, "revoked tokens": revoked}


async def _read_accounts(admin, root):
    found = {"users": admin.users, "roles": admin.roles, "tokens": admin.tokens}
    prefix = f"{root[1:]}-"
    return {
        kind: [
            each for each in await read() if each.get("user", each.get("name")).startswith(prefix)
        ]
        for kind, read in found.items()
    }


async def check(server, root, recorded):
    """Check the state from ``fill`` that native reads do not show. Modifies the subtree."""
    check_zookeeper_values(server, root)
    async with server.superuser() as client:
        assert_compatible(recorded["accounts"], await _read_accounts(client.admin, root))
        for name in LONG_NAMES:
            assert (await client.get(f"{root}/{name}")).data == name[-1].encode()
        for data in (b"urgent", b"ordinary"):
            async with await WorkQueue(client, f"{root}/work").get_nowait() as job:
                assert job.data == data
        assert await Counter(client, f"{root}/total").add(1) == 43
        assert await Barrier(client, f"{root}/barrier").remove()
        async with ServiceView(client, "web", root=f"{root}/services") as view:
            assert set(view.state.drained) == {"one"}
    await _check_logins(server, root, recorded)


def check_zookeeper_values(server, root):
    """Null and empty data differ only over ZooKeeper's protocol."""
    values = {"null": None, "nulled": None, "empty": b""}
    values["in-parts"] = value_in_parts(3).encode("latin-1")
    with _session(server) as wire:
        for name, value in values.items():
            is_kept = wire.call("getData", {"path": f"{root}/{name}"}).body[0] == value
            assert is_kept, name


async def _check_logins(server, root, recorded):
    user = f"{root[1:]}-ann"
    tokens = [("token", token) for token in recorded["valid tokens"]]
    for credential in (("digest", f"{user}:pässword"), *tokens):
        async with connect(server.client, auth=[credential]) as client:
            assert await client.get(root)
            assert await client.set(f"{root}/counter", b"granted")
            for denied in (root, "/elsewhere"):
                with pytest.raises(errors.NoAuthError):
                    await client.set(denied, b"")
    tokens = [("token", token) for token in recorded["revoked tokens"]]
    for credential in (("digest", f"{user}:replaced"), *tokens):
        with pytest.raises(errors.AuthFailedError):
            async with connect(server.client, auth=[credential]):
                pass
    options = {"mechanism": "DIGEST-MD5", "username": user, "password": "pässword"}
    with contextlib.closing(KazooClient(server.client, sasl_options=options)) as kazoo:
        kazoo.start(60)
        try:
            assert kazoo.exists(root)
        finally:
            kazoo.stop()


async def snapshot_between_parts(server, path):
    """Take a snapshot that holds the first parts of a value. The others follow in the log."""
    async with server.superuser() as client:
        for _ in range(5):
            first = (await client.put(path, b"")).mzxid + 4
            with _session(server) as wire:
                writing = asyncio.create_task(
                    asyncio.to_thread(_set, wire, path, value_in_parts(16))
                )
                while await client.sync() < first and not writing.done():
                    pass
                revision, _ = await client.admin.snapshot()
                await writing
            if first <= revision < (await client.exists(path)).mzxid:
                return
    raise AssertionError("every write ended before its snapshot")


@contextlib.contextmanager
def _session(server):
    with Wire(server.address, timeout_ms=60_000) as wire:
        yield wire
        wire.call("close")


def _create(wire, path, data, acl=OPEN):
    assert wire.call("create", {"path": path, "data": data, "acl": acl, "flags": 0}).err == 0


def _set(wire, path, data):
    assert wire.call("setData", {"path": path, "data": data, "version": -1}).err == 0
