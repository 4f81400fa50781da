"""An application written against 0.2.0: ``python program_0_2.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock, a service instance, a cache and a configuration until
``/program_0_2/finish`` is created, and then prints ``done``.
"""

from __future__ import annotations

import asyncio
import sys

from coord_client import (
    Barrier,
    Counter,
    DoubleBarrier,
    Lock,
    MultiLock,
    Partitioner,
    ReadWriteLock,
    Semaphore,
    WorkQueue,
    connect,
    sync,
)
from coord_client.caches import ChildrenCache, LiveConfig, NodeCache, TreeCache
from coord_client.discovery import Balancer, Catalog, Service, ServiceView, drain, undrain
from coord_client.errors import NoAuthError


async def _locks(client, other):
    async with ReadWriteLock(client, "/rw").read, ReadWriteLock(other, "/rw").read:
        assert await ReadWriteLock(other, "/rw").write.acquire_nowait() is None
    async with Semaphore(client, "/seats", 2), Semaphore(other, "/seats", 2):
        assert await Semaphore(other, "/seats", 2).acquire_nowait() is None
    async with MultiLock(client, ["/first", "/second"]):
        assert await Lock(other, "/second").acquire_nowait() is None


async def _work(client, other):
    await WorkQueue(client, "/queue").put(b"ordinary")
    await WorkQueue(client, "/queue").put(b"urgent", priority=10)
    async with await WorkQueue(other, "/queue").get() as job:
        assert job.data == b"urgent"
    assert await WorkQueue(client, "/queue").size() == 1
    assert await Counter(client, "/counter").add(5) == 5
    assert (await other.update("/visits", lambda data: data + b"1", default=b"0")).data == b"01"
    await Barrier(client, "/barrier").create()
    await asyncio.gather(Barrier(other, "/barrier").wait(), Barrier(client, "/barrier").remove())

    async def step(participant):
        async with DoubleBarrier(participant, "/step", parties=2):
            pass

    await asyncio.gather(step(client), step(other))
    owned = asyncio.Queue()

    async def consume(partition):
        owned.put_nowait(partition.name)
        await asyncio.Event().wait()

    running = asyncio.create_task(
        Partitioner(client, "/p", ["eu", "us"], identity="a").run(consume)
    )
    assert {await owned.get(), await owned.get()} == {"eu", "us"}
    running.cancel()
    await asyncio.wait([running])


async def _accounts(hosts, operator):
    await operator.admin.add_role("program", {"/program_0_2/visits": "read"})
    await operator.admin.add_user("program", password="secret", roles=["program"])
    token = await operator.admin.create_token("program")
    for credential in (("digest", "program:secret"), ("token", token)):
        async with connect(hosts, auth=[credential]) as user:
            assert (await user.get("/visits")).data == b"01"
            (result,) = await asyncio.gather(user.set("/visits", b""), return_exceptions=True)
            assert isinstance(result, NoAuthError), result


async def _follow(client, other):
    await client.put("/config", b'{"rate": 1}')
    async with (
        Lock(client, "/lock") as hold,
        Service(client, "web", id="one", address="192.0.2.1", port=80, tags=["v2"]) as service,
        ServiceView(other, "web") as view,
        Catalog(other) as catalog,
        TreeCache(other, "/routes") as routes,
        ChildrenCache(other, "/routes") as children,
        NodeCache(other, "/finish") as finish,
        LiveConfig(other, "/config") as config,
    ):
        assert config.value == {"rate": 1}
        _report("holding")
        async for _ in finish.changes():
            if finish.node:
                break
        assert hold.is_held
        await client.put("/config", b'{"rate": 2}')
        await client.put("/routes/api/v1", b"target", make_parents=True)
        await service.update(weight=3)
        for follower in (view, catalog, routes, children, config):
            await follower.wait_for()
        assert config.value == {"rate": 2}
        assert routes.snapshot()["/routes/api/v1"].data == b"target"
        assert children.get("api")
        assert list(catalog.services) == ["web"]
        with Balancer(view, "weighted", tags=["v2"]).pick() as pick:
            assert (pick.instance.endpoint, pick.instance.weight) == ("192.0.2.1:80", 3)
        for change, status in ((drain, "draining"), (undrain, "healthy")):
            await change(client, "web", "one")
            await view.wait_for()
            assert [each.status for each in view.state.instances] == [status]


async def _asynchronous(hosts):
    async with (
        connect(hosts, session_timeout_s=60, auth=[("digest", "super:compat")]) as client,
        connect(hosts, session_timeout_s=60) as other,
    ):
        await _locks(client, other)
        await _work(client, other)
        await _accounts(hosts, client)
        await _follow(client, other)


def _blocking(hosts):
    with sync.connect(hosts) as client, client.service("api", address="192.0.2.2", port=80):
        with client.service_view("api") as view, Balancer(view).pick() as pick:
            assert pick.instance.endpoint == "192.0.2.2:80"
        with client.live_config("/config") as config, client.tree_cache("/routes") as routes:
            assert config.value == {"rate": 2}
            assert routes.get("/routes/api/v1").data == b"target"
        with client.work_queue("/queue").get() as job:
            assert job.data == b"ordinary"
        assert client.counter("/counter").get() == 5


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    with sync.connect(sys.argv[1]) as unconfined:
        unconfined.create("/program_0_2")
    asyncio.run(_asynchronous(f"{sys.argv[1]}/program_0_2"))
    _blocking(f"{sys.argv[1]}/program_0_2")
    _report("done")
