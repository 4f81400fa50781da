"""Writes and checks what 0.10.0 added: creates that enter the log with an ``inherit`` rule."""

from __future__ import annotations

import pytest

from coord.model.acl import ADMIN, CREATE, DELETE, READ, WRITE
from coord_client import Acl, connect, digest_id, errors

HEIR = ("digest", digest_id("heir", "secret"))
LOGIN = [("digest", "heir:secret")]
READERS = Acl(READ, "ip", "192.0.2.0/24")
PARENT = (Acl(CREATE | ADMIN, *HEIR), READERS)
FOR_CREATORS = [Acl(READ | DELETE, "inherit", "creators")]
FOR_CALLER = [Acl(WRITE, "inherit", "caller")]
WIDENED = (Acl(READ | CREATE | DELETE | ADMIN, *HEIR), READERS)
EXTENDED = (*PARENT, Acl(WRITE, *HEIR))
INHERITED = {
    "creators": WIDENED,
    "caller": EXTENDED,
    "first-of-two": WIDENED,
    "second-of-two": EXTENDED,
}


async def fill(server, root):
    """Add to the result of ``contents.fill``. A replay of the log must resolve each rule again."""
    parent = f"{root}/inheriting"
    async with connect(server.client, auth=LOGIN) as client:
        await client.create(parent, acl=PARENT)
        await client.create(f"{parent}/creators", acl=FOR_CREATORS)
        await client.create(f"{parent}/caller", acl=FOR_CALLER)
        async with client.transaction() as txn:
            txn.create(f"{parent}/first-of-two", acl=FOR_CREATORS)
            txn.create(f"{parent}/second-of-two", acl=FOR_CALLER)
        # Level 7 refuses the child, whose parent is new. Later levels fail at the check.
        txn = client.transaction().create(f"{parent}/refused")
        with pytest.raises(errors.RequestError):
            await txn.create(f"{parent}/refused/child", acl=FOR_CALLER).check(parent, 99).commit()
        # The children keep the ACL that the parent had when they were created.
        await client.set_acl(parent, PARENT[:1])
    async with connect(server.client) as stranger:
        with pytest.raises(errors.NoAuthError):
            await stranger.create(f"{parent}/refused", acl=FOR_CALLER)


async def check(server, root):
    """Each child has the ACL that its rule gave it, and no refused create has succeeded."""
    parent = f"{root}/inheriting"
    async with server.superuser() as client:
        names = await client.children(parent)
        assert {it: (await client.get_acl(f"{parent}/{it}"))[0] for it in names} == INHERITED
