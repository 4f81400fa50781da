"""An application written against 0.1.0: ``python program.py HOSTS``. Do not adapt it to changes.

It prints ``holding``, keeps a lock, a group membership and a watch until ``/program/finish``
is created, and then prints ``done``.
"""

from __future__ import annotations

import asyncio
import sys

from coord.model.acl import ALL
from coord_client import (
    OPEN,
    Acl,
    ChangeKind,
    CreateMode,
    Group,
    LeaderElection,
    Lock,
    ReadLevel,
    connect,
    digest_id,
    errors,
    sync,
)


async def _fails(kind, call):
    (result,) = await asyncio.gather(call, return_exceptions=True)
    assert isinstance(result, kind), result


async def _znodes(client, other):
    created = await client.create("/program/a/b", b"one", make_parents=True)
    assert await client.get_acl(created.path) == (OPEN, created.stat)
    assert (await client.set(created.path, b"two", version=0)).version == 1
    for level in ReadLevel:
        assert (await client.get(created.path, level=level)).data == b"two"
    assert [each["stat"].version for each in await client.history(created.path)] == [1, 0]
    await _fails(errors.BadVersionError, client.set(created.path, b"", version=0))
    await _fails(errors.NodeExistsError, client.create(created.path))
    await _fails(errors.NotEmptyError, client.delete("/program/a"))
    await _fails(errors.NoNodeError, client.get("/program/missing"))
    for mode in CreateMode:
        await client.create(
            f"/program/a/{mode.name}", mode=mode, ttl_s=600 if mode.has_ttl else None
        )
    assert len(await other.children("/program/a")) == len(CreateMode) + 1
    await client.delete("/program/a", recursive=True)
    assert await other.exists("/program/a") is None

    await client.put("/program/private", b"secret")
    await client.set_acl("/program/private", (Acl(ALL, "digest", digest_id("user", "pass")),))
    assert ("digest", "user") in await client.who_am_i()
    assert (await client.get("/program/private")).data == b"secret"
    await _fails(errors.NoAuthError, other.get("/program/private"))
    assert (await client.admin.members()).members
    assert client.session_id in [each["session"] for each in await client.admin.sessions()]


async def _recipes(client, other):
    async with LeaderElection(client, "/program/election", "first") as first:
        assert await LeaderElection(other, "/program/election", "second").leader() == "first"
    async with LeaderElection(other, "/program/election", "second") as second:
        assert second.token > first.token
    await Group(client, "/program/group").join("member", b"address")
    async with Lock(client, "/program/lock") as hold:
        assert await Lock(other, "/program/lock").acquire_nowait() is None
        listing, changes = await client.list_and_watch("/program")
        assert "/program/private" in [each.path for each in listing.nodes]
        _report("holding")
        async for batch in changes:
            if (ChangeKind.CREATED, "/program/finish") in [each[:2] for each in batch.changes]:
                break
        await client.transaction().add(hold.guard()).create("/program/guarded").commit()
    assert (await other.get_acl("/program/guarded"))[0] == OPEN
    assert await Group(other, "/program/group").members() == {"member": b"address"}


async def _asynchronous(hosts):
    async with (
        connect(hosts, session_timeout_s=60, auth=[("digest", "user:pass")]) as client,
        connect(hosts, session_timeout_s=60) as other,
    ):
        await _znodes(client, other)
        await _recipes(client, other)


def _blocking(hosts):
    with sync.connect(f"{hosts}/program") as client, client.lock("/lock") as hold:
        client.create("/blocking", b"one")
        with client.transaction() as txn:
            txn.add(hold.guard()).set("/blocking", b"two")
        assert client.get("/blocking").data == b"two"
        assert client.get_acl("/blocking")[0] == OPEN


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(_asynchronous(sys.argv[1]))
    _blocking(sys.argv[1])
    _report("done")
