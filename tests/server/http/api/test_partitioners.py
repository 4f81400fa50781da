"""Partitioners over HTTP."""

from __future__ import annotations

import asyncio

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL
from coord.model.recipes import MARKS
from coord.model.znode import CreateMode
from coord.server.http.api import partitioners
from coord_client import Acl, Partitioner, connect, digest_id
from tests.support.node.single import create
from tests.support.polling import until

ANNS = (Acl(ALL, "digest", digest_id("ann", "secret")),)
URL = "/v1/partitioners/p"


def store(api, lists, owners):
    """Write /p as every release does, and return the session's client."""
    client = api.single.client()
    fixed = (
        create("/p", b"coord recipe partitioner"),
        create("/p/owners"),
        create("/p/members", MARKS["group"]),
    )
    ephemeral = [
        create(f"/p/{directory}/{name}", data)._replace(mode=CreateMode.EPHEMERAL)
        for directory, children in (("members", lists), ("owners", owners))
        for name, data in children.items()
    ]
    assert client.call(rq.Multi((*fixed, *ephemeral))).code == 0
    return client


def owners_of(found):
    return [(it["name"], it["held"], it["owner"] and it["owner"]["name"]) for it in found]


async def test_the_owner_and_token_are_those_of_the_library(api, hosts):
    async with connect(hosts, session_timeout_s=60) as client:
        worker = Partitioner(client, "/p", ["a", "b"], "w")
        running = asyncio.create_task(worker.run(lambda it: it.wait_lost()))
        await until(lambda: len(worker.owned) == 2)

        (found,) = (await api.get("/v1/partitioners"))["partitioners"]

        assert owners_of(found["partitions"]) == [("a", True, "w"), ("b", True, "w")]
        assert {it["name"]: it["owner"]["token"] for it in found["partitions"]} == worker.owned
        assert [it["session"] for it in found["workers"]] == [client.session_id]
        running.cancel()
        await asyncio.wait([running])


async def test_listed_and_owned_partitions_are_merged_with_the_unowned_first(api):
    """An empty list names no partition, and a persistent znode is neither owner nor worker."""
    client = store(api, {"v": b"a\nb", "w": b"b\nz\xff", "x": b""}, {"a": b"v", "old": b"left"})
    client.call(rq.Multi((create("/p/owners/b", b"stray"), create("/p/members/.drain-v"))))

    found = await api.get(URL)

    assert owners_of(found["partitions"]) == [
        ("b", False, None),
        ("z\ufffd", False, None),
        ("a", True, "v"),
        ("old", True, "left"),
    ]
    assert [it["name"] for it in found["workers"]] == ["v", "w", "x"]
    assert found["complete"]


@pytest.mark.parametrize(
    ("hidden", "expected", "is_complete"),
    [
        ("owners/a", [("b", False, None), ("a", True, None)], True),
        ("owners", [("a", None, None), ("b", None, None)], False),
        ("members/w", [("a", True, "w")], False),
        ("members", [("a", True, "w")], False),
    ],
)
async def test_what_an_acl_hides_is_neither_shown_nor_called_unowned(
    api, hidden, expected, is_complete
):
    client = store(api, {"w": b"a\nb"}, {"a": b"w"})
    assert client.call(rq.SetAcl(f"/p/{hidden}", ANNS, -1)).code == 0

    found = await api.get(URL)

    assert (owners_of(found["partitions"]), found["complete"]) == (expected, is_complete)


async def test_a_list_beyond_the_limit_is_left_out_and_reported(api):
    many = "\n".join(map(str, range(partitioners.NAMES_MAX + 1))).encode()
    store(api, {"v": many, "w": b"a"}, {})

    found = await api.get(URL)

    assert (owners_of(found["partitions"]), found["complete"]) == ([("a", False, None)], False)


async def test_services_include_the_workers_of_a_partitioner_unless_asked_not_to(api):
    client = store(api, {"w": b"a"}, {})
    client.call(rq.Multi((create("/q"), create("/q/members", MARKS["group"]))))

    for query, paths in (("", ["/p/members", "/q/members"]), ("?partitioners=0", ["/q/members"])):
        assert [it["path"] for it in (await api.get(f"/v1/services{query}"))["services"]] == paths
