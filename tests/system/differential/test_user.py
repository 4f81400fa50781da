"""A user with the grant write-acl on / gets the answers of a SASL user of ZooKeeper."""

from __future__ import annotations

import asyncio

import pytest
from puresasl.client import SASLClient

from coord_client import connect
from tests.system.differential.campaign import regressions, search
from tests.system.differential.compare import compare
from tests.system.differential.corners import CORNERS
from tests.system.differential.player import OPEN_ACL, Player
from tests.system.differential.servers import SASL_PASSWORD, SASL_USER, SUPER_PASSWORD, SUPER_USER
from tests.system.differential.steps import Step
from tests.system.differential.table import Table

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("java", "zookeeper.jar"),
    pytest.mark.xdist_group("differential"),
    pytest.mark.timeout(900),
]

STORED = CORNERS | regressions()


class User(Player):
    """Logs in on every connection."""

    def connect(self, **options):
        wire = super().connect(**options)
        if wire.is_valid:
            login = {"username": SASL_USER, "password": SASL_PASSWORD}
            sasl = SASLClient("zk-sasl-md5", "zookeeper", "DIGEST-MD5", **login)
            challenge = wire.call("sasl", {"token": ""}).body
            assert wire.call("sasl", {"token": sasl.process(challenge).decode()}).err == 0
        return wire

    def play(self, sequence, root):
        """The one known difference is that coord's whoAmI also lists the user's roles."""
        play = super().play(sequence, root)
        for step, reply, *_ in play.outcomes:
            if step.name == "whoAmI" and reply is not None:
                reply.body[:] = [it for it in reply.body if it[0] != "role"]
        return play


@pytest.fixture(scope="module")
def users(sides):
    async def add_user(host, port):
        auth = [("digest", f"{SUPER_USER}:{SUPER_PASSWORD}")]
        async with connect(f"{host}:{port}", auth=auth) as client:
            await client.admin.add_role("all", {"/": "write-acl"})
            await client.admin.add_user(SASL_USER, password=SASL_PASSWORD, roles=["all"], sasl=True)

    asyncio.run(add_user(*sides[1].player.address))
    both = [
        it._replace(player=User(it.player.address, checks_read_of_exists=not it.is_38))
        for it in sides
    ]
    yield tuple(both)
    for side in both:
        side.player.close()


@pytest.mark.parametrize("name", STORED)
def test_handwritten_and_regression_sequences_get_the_same_results(users, name):
    _, difference = compare(STORED[name], *users)
    assert difference is None, str(difference)


def test_random_sequences_get_the_same_results(users):
    difference = search(users, sequences_max=15, seed_=2, table=Table())
    assert difference is None, str(difference)


@pytest.mark.parametrize("permissions", [1, 2, 4, 8, 16])
def test_an_acl_that_names_the_user_gives_the_same_rights(users, permissions):
    new = {"data": "", "acl": OPEN_ACL, "flags": 0}
    sequence = (
        Step(0, "create", {"path": "~/a", **new}),
        Step(0, "create", {"path": "~/a/b", **new}),
        Step(0, "setACL", {"path": "~/a", "acl": [[permissions, "auth", ""]], "version": -1}),
        Step(1, "getData", {"path": "~/a"}),
        Step(1, "setData", {"path": "~/a", "data": "x", "version": -1}),
        Step(1, "create", {"path": "~/a/c", **new}),
        Step(1, "delete", {"path": "~/a/b", "version": -1}),
        Step(1, "setACL", {"path": "~/a", "acl": OPEN_ACL, "version": -1}),
    )
    records, difference = compare(sequence, *users)

    assert difference is None, str(difference)
    assert [it["err"] for it in records[3:]].count(0) == 1
