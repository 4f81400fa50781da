"""Loads in which thousands of clients log in, or lose their access."""

from __future__ import annotations

import asyncio
from asyncio import gather

from coord.model.account_changes import GRANTS_MAX, RECORDS_MAX, ROLES_PER_USER_MAX
from tests.support.node import zookeeper as zk
from tests.system.stress.cases import _fill, case


async def _user(world, root):
    """Create ``root``, and a user and a role for it. Returns an operator's client and the name."""
    client, name = await world.client(), root[1:]
    await client.create(root)
    await client.admin.add_role(name, {root: "write"})
    await client.admin.add_user(name, password="secret", roles=[name])
    return client, name


async def _watch(sessions, root, tokens):
    """Log each session in with its token, and watch ``root``."""
    work = [(zk.auth("token", it.encode()), zk.get(root, watch=True)) for it in tokens]
    await gather(*(it.call(*own) for it, own in zip(sessions, work, strict=True)))


@case(100, 10_000)
async def logins(world, root, size):
    """SIZE sessions reconnect at once and log in with a password that is new to the server."""
    _, name = await _user(world, root)
    sessions, login = await world.sessions(size), zk.auth("digest", f"{name}:secret".encode())

    async def come_back(session):
        await session.connect(world.leader.address)
        await session.call(login, zk.get(root))

    async with world.measured():
        for session in sessions:
            session.disconnect()
        await gather(*map(come_back, sessions))


@case(100, 10_000)
async def token_expiry(world, root, size):
    """A token expires while SIZE sessions use it."""
    client, name = await _user(world, root)
    sessions = await world.sessions(size)
    token = await client.admin.create_token(name, ttl_s=3 + size / 1_000)
    await _watch(sessions, root, [token] * size)
    async with world.measured():
        await gather(*(it.wait_closed() for it in sessions))


@case(100, RECORDS_MAX)
async def revocation(world, root, size):
    """SIZE sessions have a token each. The tokens are listed, gain a grant and lose their user."""
    client, name = await _user(world, root)
    tokens = []
    while count := min(20, size - len(tokens)):
        tokens += await gather(*(client.admin.create_token(name) for _ in range(count)))
    sessions = await world.sessions(size)
    await _watch(sessions, root, tokens)
    async with world.measured():
        assert len(await client.admin.tokens()) == size
        await client.admin.grant(name, "read", f"{root}-more")
        await asyncio.sleep(0.5)
        await client.admin.delete_user(name)
        await client.set(root, b"x")
        await gather(*(it.wait_closed() for it in sessions))


@case(25, ROLES_PER_USER_MAX * GRANTS_MAX)
async def many_grants(world, root, size):
    """A user with grants on SIZE children of a znode pipelines reads of that znode."""
    (session,), client = await world.sessions(1), await world.client()
    paths, name, roles = await _fill(session, root, size), root[1:], []
    for at in range(0, size, GRANTS_MAX):
        roles.append(f"{name}-{at}")
        await client.admin.add_role(roles[-1], dict.fromkeys(paths[at : at + GRANTS_MAX], "write"))
    await client.admin.add_user(name, password="secret", roles=roles)
    async with world.measured():
        await session.call(zk.auth("digest", f"{name}:secret".encode()))
        await session.call(*[zk.exists(root)] * 500, *[zk.put(paths[0], b"x")] * 20)
        listing = await session.call(*[zk.children(root)] * 20)
        assert int.from_bytes(listing[:4]) == size
