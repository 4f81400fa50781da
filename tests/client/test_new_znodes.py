"""A znode that is created without an ACL follows its parent."""

from __future__ import annotations

import pytest

from coord.model.acl import ADMIN, ALL, CREATE, OPEN, READ, READ_ONLY, Acl
from coord_client import Client, digest_id, errors
from tests.support.client.virtual import in_virtual_time, now_ms

ANN = Acl(ALL, "digest", digest_id("ann", "pw"))
BOB = Acl(READ | CREATE, "digest", digest_id("bob", "pw"))
AS_ANN, AS_BOB = [("digest", "ann:pw")], [("digest", "bob:pw")]
PATHS = ("/app/a", "/app/a/b", "/app/a/b/c")
CALLS = {
    "create": lambda it: it.create(PATHS[2], make_parents=True),
    "put": lambda it: it.put(PATHS[2], b"", make_parents=True),
    "update": lambda it: it.update(PATHS[2], lambda data: data, default=b""),
    "txn.create": lambda it: (
        it.transaction().create(PATHS[0]).create(PATHS[1]).create(PATHS[2]).commit()
    ),
    "txn.put": lambda it: it.transaction().put(PATHS[2], b"", make_parents=True).commit(),
}


def client_of(cluster, **options):
    return Client(cluster.connect_string, dial=cluster.dial, clock_ms=now_ms, **options)


async def acls(client):
    return [tuple((await client.get_acl(path))[0]) for path in PATHS]


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(
    ("parent", "default", "expected"),
    [
        ((ANN, BOB), None, (ANN, BOB, BOB._replace(perms=ALL & ~ADMIN))),
        (OPEN, None, OPEN),
        ((ANN, BOB), OPEN, OPEN),
    ],
    ids=["protected", "open", "default_acl"],
)
@in_virtual_time
async def test_every_call_that_creates_follows_the_parent(cluster, call, parent, default, expected):
    async with (
        client_of(cluster, auth=AS_ANN) as ann,
        client_of(cluster, auth=AS_BOB, default_acl=default) as bob,
    ):
        await ann.create("/app", acl=parent)
        await CALLS[call](bob)
        assert await acls(ann) == [expected] * 3


@in_virtual_time
async def test_missing_parents_follow_their_parent_although_the_znode_has_an_acl(cluster):
    async with client_of(cluster, auth=AS_ANN) as ann:
        await ann.create("/app", acl=[ANN])
        await ann.create(PATHS[2], acl=READ_ONLY, make_parents=True)
        assert await acls(ann) == [(ANN,), (ANN,), READ_ONLY]


@in_virtual_time
async def test_a_creator_without_admin_is_told_to_give_the_acl_with_the_create(cluster):
    async with client_of(cluster, auth=AS_BOB) as bob:
        await bob.create("/app", acl=[ANN, BOB])
        await bob.create("/app/a")
        with pytest.raises(errors.NoAuthError, match="give the ACL with the create"):
            await bob.set_acl("/app/a", OPEN)
        with pytest.raises(errors.TransactionError, match="give the ACL with the create") as caught:
            await bob.transaction().create("/app/b").set_acl("/app/b", OPEN).commit()
        assert caught.value.results == (0, errors.NoAuthError.code)


@in_virtual_time
async def test_a_missing_parent_or_an_invalid_rule_is_not_blamed_on_the_server(cluster):
    async with client_of(cluster) as client:
        for txn in (
            client.transaction().create("/a").create("/b/c"),
            client.transaction().create("/a").delete("/a").create("/a/b"),
            client.transaction().create("/a", acl=[Acl(ALL, "inherit", "caller")]),
        ):
            with pytest.raises(errors.TransactionError):
                await txn.commit()
