"""From INHERIT_LEVEL on, recipes send fewer requests, but with the same ACLs and errors."""

from __future__ import annotations

import asyncio
from itertools import product

import pytest

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, DELETE, OPEN, READ, Acl
from coord.model.errors import CoordError, NoSpaceError
from coord.model.features import INHERIT_LEVEL
from coord.model.paths import QUOTA
from coord_client import Client, Counter, Group, Lock, Semaphore, WorkQueue
from coord_client.recipes.directory import Directory
from tests.support.client.helpers import client_of
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import fast_in_virtual_time, now_ms
from tests.support.node import accounts
from tests.support.node.single import create
from tests.support.sampling import sampled

OTHER = Acl(ALL, "digest", "bob:hash")
PARENT_ACLS = {
    "open": OPEN,
    "visible hash": (Acl(ALL, "auth", ""), OTHER),
    "hidden hash": (Acl(ALL - ADMIN, "auth", ""), OTHER),
    "create only": (Acl(CREATE, "world", "anyone"), OTHER),
    "read only": (Acl(READ, "world", "anyone"), OTHER),
}
DEFAULT_ACLS = {
    "none": None,
    "private": (Acl(ALL, "auth", ""),),
    "unreadable": (Acl(CREATE | DELETE, "world", "anyone"),),
}
LIMITS = ("none", "write role", "read role", "quota", "full disk")


async def take_job(client, path):
    queue = WorkQueue(client, path)
    await queue.put(b"job")
    return await queue.get()


async def create_under_two_parents(client, path):
    """A scheduler stores a page of its history in this way."""
    await client.create(f"{path}/pages", acl=[Acl(ALL, "ip", "10.0.0.0/8")], make_parents=True)
    page = create(f"{path}/pages/page")
    await Directory(client, path, "cron", None).create("run", before=[page])


RECIPES = {
    "lock": lambda client, path: Lock(client, path).acquire(),
    "lock-with-acl": lambda client, path: Lock(client, path, acl=(*OPEN, OTHER)).acquire(),
    "semaphore": lambda client, path: Semaphore(client, path, 2).acquire(),
    "group": lambda client, path: Group(client, path).join("member"),
    "counter": lambda client, path: Counter(client, path).add(),
    "queue": take_job,
    "two-parents": create_under_two_parents,
}


def client_of_ann(cluster, **options):
    hosts, auth = f"{cluster.connect_string}/app", [("digest", accounts.ANN)]
    return Client(hosts, dial=cluster.dial, clock_ms=now_ms, auth=auth, **options)


def impose(cluster, limit):
    if limit.endswith("role"):
        cluster.write(
            accounts.request("add_role", role="app", grants=[["/app", limit.split()[0]]]),
            accounts.request("add_user", name="ann", password="open sesame", add_roles=["app"]),
        )
    elif limit == "full disk":
        for kind in (rq.Create, rq.Multi, rq.Set):
            cluster.refusals(kind).extend([NoSpaceError("the disk is full")] * 100)


async def outcome(level, parent_acl, default_acl, limit):
    """Use each recipe on a new path, below a missing parent, and on an existing empty znode. Return
    the type of each error and the ACL of every znode."""
    cluster, errors = MemoryCluster(level), {}
    cluster.write(create("/app"), *(create(f"/app/empty-{name}") for name in RECIPES))
    if limit == "quota":
        cluster.create(f"{QUOTA}/app")
        cluster.create(f"{QUOTA}/app/zookeeper_limits", b"countHardLimit=12")
        cluster.create(f"{QUOTA}/app/zookeeper_stats")
    async with client_of_ann(cluster) as client:
        await client.set_acl("/", parent_acl)
    impose(cluster, limit)
    async with client_of_ann(cluster, default_acl=default_acl) as client:
        for name, use in RECIPES.items():
            for path in (f"/{name}", f"/missing-{name}/new", f"/empty-{name}"):
                try:
                    await use(client, path)
                except CoordError as error:
                    errors[path] = type(error)
        reader = cluster.server.node.reader
        return errors, {path: reader.stat_with_acl(path)[1] for path in cluster.nodes}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("parent", "default", "limit"),
    sampled(
        list(product(PARENT_ACLS, DEFAULT_ACLS, LIMITS)),
        [
            ("open", "private", "quota"),
            ("open", "unreadable", "none"),
            ("open", "none", "read role"),
            ("open", "none", "full disk"),
            ("visible hash", "none", "none"),
            ("hidden hash", "none", "write role"),
            ("create only", "none", "none"),
            ("read only", "none", "none"),
        ],
    ),
)
@fast_in_virtual_time
async def test_recipe_acls_and_errors_match_those_of_the_previous_feature_level(
    parent, default, limit
):
    case = PARENT_ACLS[parent], DEFAULT_ACLS[default], limit
    errors, acls = await outcome(INHERIT_LEVEL, *case)
    old_errors, old_acls = await outcome(INHERIT_LEVEL - 1, *case)

    assert acls == old_acls
    assert errors == old_errors


@pytest.mark.slow
@pytest.mark.parametrize("name", ["lock", "semaphore", "group"])
@pytest.mark.parametrize("is_cut", [False, True])
@fast_in_virtual_time
async def test_cancellation_on_a_new_path_leaves_no_child(cluster, name, is_cut):
    async with client_of(cluster) as client:
        cluster.reply_delay_s = 0.04
        for delay_ms in range(10, 200, 20):
            task = asyncio.ensure_future(RECIPES[name](client, f"/{delay_ms}"))
            await asyncio.sleep(delay_ms / 1_000)
            if not task.cancel():
                break
            if is_cut:
                cluster.cut()
            await asyncio.sleep(2)

            assert task.cancelled()
            assert not [path for path in cluster.nodes if path.count("/") > 1]
        assert delay_ms > 80
