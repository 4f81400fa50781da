"""Registration and live views against an in-process cluster, and the guide's examples."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from coord.model.acl import ALL, READ, WRITE
from coord.model.instances import decode_instance
from coord_client import Acl, Catalog, Group, Service, ServiceView, connect, digest_id, errors, sync
from coord_client.discovery import drain, undrain
from tests.support.polling import until
from tests.support.snippets import blocks

GUIDE = Path(__file__).parents[2] / "docs/guide/discovery.md"


@pytest.fixture
async def client(coord_cluster):
    """A connected client."""
    async with connect(coord_cluster.hosts) as client:
        yield client


@pytest.fixture
async def other(coord_cluster):
    """A client with another session."""
    async with connect(coord_cluster.hosts) as client:
        yield client


@pytest.fixture
async def view(other):
    """A live view of the service "web"."""
    async with ServiceView(other, "web") as view:
        yield view


def web(client, name="a", **fields):
    """An instance that is not registered yet."""
    return Service(client, "web", id=name, address="10.0.0.1", port=80, **fields)


def statuses(state):
    """Each status by id."""
    return {each.id: each.status for each in state.instances}


async def test_view_shows_each_change(client, view):
    """Changes arrive in order, and an instance that stops cleanly is not listed as lost."""
    seen = []
    view.on_change(lambda state: seen.append(statuses(state).get("a")))
    async with web(client, healthy=False) as service:
        await service.set_health(True)
        await service.set_health(False, "disk full")
        await service.drain()
        await service.undrain()
        await service.set_health(True)
        await service.update(weight=7, tags=["x"])
        with pytest.raises(errors.BadArgumentsError):
            await service.update(weight=0)
        (found,) = (await view.wait_for()).available
        assert (found.weight, found.tags, found.failure) == (7, ("x",), "disk full")
    state = await view.wait_for()
    assert (state.instances, state.lost, state.available) == ((), (), ())
    expected = "unhealthy healthy unhealthy draining unhealthy healthy healthy draining"
    assert [each for each in seen if each] == expected.split()


async def test_a_refused_change_is_not_published_with_a_later_one(client, view):
    async with web(client) as service:
        await service.update(weight=2)
        await client.set_acl("/services/web/a", [Acl(ALL - WRITE, "world", "anyone")])
        with pytest.raises(errors.TransactionError):
            await service.update(weight=9)
        await client.set_acl("/services/web/a", [Acl(ALL, "world", "anyone")])
        await service.update(tags=["x"])
        (found,) = (await view.wait_for()).available
        assert (found.weight, found.tags, service.instance.weight) == (2, ("x",), 2)


async def test_instances_with_expired_sessions_stay_available_if_no_others_exist(
    coord_cluster, client, view
):
    """After reconnecting, the instances register again with their latest state."""
    async with web(client) as service, web(client, "sick", healthy=False):
        await view.wait_for()
        coord_cluster.partition(client)
        await coord_cluster.expire(client)
        state = await view.wait_for()
        assert (state.instances, [each.id for each in state.available]) == ((), ["a"])
        with pytest.raises(errors.OperationTimeoutError):
            await service.update(weight=9, timeout_s=0.05)
        coord_cluster.heal()
        await until(lambda: [each.weight for each in view.state.instances] == [9, 1])
        assert view.state.lost == ()


async def test_retained_instances_are_dropped_after_retain_s(client, other):
    """Iterators see the removal without any further change. A catalog that is restored from a dump
    still retains the instances.
    """
    async with web(other), ServiceView(other, "web", retain_s=0.2) as view:
        async with Catalog(other) as first:
            for name in "bc":
                await client.create(f"/services/web/{name}", f"{name}:80".encode())
            await first.wait_for()
            saved = first.dump()
        await view.wait_for()
        changes = view.changes()
        await anext(changes)
        await other.transaction().delete("/services/web/b").delete("/services/web/c").commit()
        assert [len((await anext(changes)).available) for _ in range(2)] == [3, 1]

        second = Catalog(other)
        with pytest.raises(errors.BadArgumentsError):
            second.restore({"web": {"instances": 1}})
        second.restore({**saved, "deleted": saved["web"]})
        async with second:
            assert list(second.services) == ["web"]
            assert (len(second.get("web").instances), len(second.get("web").available)) == (1, 3)


async def test_view_keeps_its_state_in_an_outage_and_changes_are_applied_afterwards(
    coord_cluster, client, view
):
    async with web(client) as first:
        await view.wait_for()
        coord_cluster.kill_all()
        await until(lambda: view.is_stale)
        assert statuses(view.state) == {"a": "healthy"}
        with pytest.raises(errors.OperationTimeoutError):
            await first.set_health(False, timeout_s=0.05)
        async with await web(client, "b").start(wait=False) as second:
            await second.drain()
            coord_cluster.heal()
            await until(lambda: statuses(view.state) == {"a": "unhealthy", "b": "draining"})
            await until(lambda: not view.is_stale)


@pytest.mark.slow
async def test_deleted_registration_is_restored(client, other, view):
    """Deleting the whole service does not leave a running instance unregistered."""
    async with web(client):
        await other.transaction().delete("/services/web/a").delete("/services/web").commit()
        await view.wait_for()
        await until(lambda: statuses(view.state) == {"a": "healthy"})


async def test_instance_with_a_duplicate_id_registers_after_the_first_one_closes(
    client, other, view
):
    """Updates made while it waits are included in the registration."""
    first, second = await web(other).start(), web(client)
    with pytest.raises(errors.OperationTimeoutError):
        await second.start(0.05)
    starting = asyncio.create_task(second.start())
    await client.sync()
    await second.update(weight=2)
    await first.close()
    async with await starting:
        await until(lambda: [each.weight for each in view.state.available] == [2])


async def test_operator_drain_survives_a_restart_of_the_instance(client, other, view):
    """The drain marker is not listed as a member of the group."""
    group = Group(other, "/services/web")
    async with group.view() as members, web(client):
        await drain(other, "web", "a")
        await drain(other, "web", "a")
        assert statuses(await view.wait_for()) == {"a": "draining"}
        assert list(await group.members()) == list(members.members) == ["a"]
    async with web(client), group.view() as members:
        assert list(members.members) == ["a"]
        assert statuses(await view.wait_for()) == {"a": "draining"}
        assert [await undrain(other, "web", "a") for _ in range(2)] == [True, False]
        assert statuses(await view.wait_for()) == {"a": "healthy"}
    with pytest.raises(errors.NoNodeError):
        await drain(other, "missing", "a")


async def test_drain_marker_uses_the_acl_of_the_service(coord_cluster, other, view):
    """Readers see the drain even if the operator's default ACL is private, and cannot undo it."""
    owner = Acl(ALL, "digest", digest_id("ops", "secret"))
    login = [("digest", "ops:secret")]
    async with (
        connect(coord_cluster.hosts, auth=login, default_acl=[owner]) as operator,
        web(operator, acl=[owner, Acl(READ, "world", "anyone")]),
    ):
        await drain(operator, "web", "a")
        assert statuses(await view.wait_for()) == {"a": "draining"}
        with pytest.raises(errors.NoAuthError):
            await undrain(other, "web", "a")


async def test_invalid_znodes_do_not_break_the_catalog(client):
    """Invalid records are listed separately, and other services keep their state objects."""
    async with Catalog(client) as catalog, web(client):
        before = (await catalog.wait_for())["web"]
        for path, data in {
            "db/plain": b"db1:5432",
            "db/broken": b'{"port":',
            "db/a;b": b"db1:5432",
            "db/plain/nested": b"db2:1",
            "bad name/x": b"db1:5432",
        }.items():
            await client.create(f"/services/{path}", data, make_parents=True)
        services = await catalog.wait_for()
        assert list(services) == ["db", "web"]
        assert services["web"] is before
        assert statuses(services["db"]) == {"plain": "healthy"}
        assert sorted(services["db"].invalid) == ["a;b", "broken"]
        await client.delete("/services/db", recursive=True)
        assert list(await catalog.wait_for()) == ["web"]
        assert catalog.get("db").available == ()


def test_blocking_client_registers_a_service_and_watches_the_catalog(coord_cluster):
    with sync.connect(coord_cluster.hosts) as client, client.catalog(root="/") as catalog:
        changes = catalog.changes()
        assert "web" not in changes.next()
        with client.service("web", id="a", address="::1", port=80, root="/") as service:
            assert service.is_registered
            service.update(backup=True, meta={"zone": "a"})
            assert catalog.wait_for()["web"].instances[0].meta == {"zone": "a"}
            service.set_health(False, "why")
            service.drain()
            catalog.wait_for()
            assert changes.next()["web"].instances == (service.instance,)
        assert catalog.wait_for()["web"].instances == ()


def test_example_instance_record_in_the_guide_is_valid():
    """Other clients copy it to register an instance."""
    (record,) = blocks(GUIDE, "json")
    assert decode_instance("web", "a", record.encode()).endpoint == "10.0.0.5:8080"
