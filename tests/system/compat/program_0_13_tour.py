"""A tour of the client of 0.13.0: ``python program_0_13_tour.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock, a partition, a service instance and caches until
``/program_0_13_tour/finish`` is created, and then prints ``done``.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys

import coord_client as cc
from coord.model.acl import ALL, READ
from coord_client import discovery, errors, sync

ROOT = "/program_0_13_tour"
HOSTS = sys.argv[1] + ROOT
LOGIN = [("digest", "owner:secret")]
PROTECTED = (
    cc.Acl(ALL, "digest", cc.digest_id("owner", "secret")),
    cc.Acl(READ, "world", "anyone"),
)


async def _fails(kind, call):
    (result,) = await asyncio.gather(call, return_exceptions=True)
    assert isinstance(result, kind), result


async def _znodes(client, other, folder):
    async with client.transaction() as txn:
        txn.create(folder, acl=PROTECTED).put(f"{folder}/a/b", b"1", make_parents=True)
    path = f"{folder}/a/b"
    acl, first = await client.get_acl(path)
    assert acl == PROTECTED
    async with client.watch(path) as changes:
        assert (await client.update(path, lambda data: data + b"2")).data == b"12"
        assert (await anext(changes)).changes[0][:2] == (cc.ChangeKind.DATA, path)
    for level in cc.ReadLevel:
        assert (await client.get(path, level=level)).data == b"12"
    assert (await client.get(path, revision=first.mzxid)).data == b"1"
    assert [it["stat"].version for it in await client.history(path)] == [1, 0]
    await _fails(errors.BadVersionError, client.set(path, b"", version=0))
    await _fails(errors.NoAuthError, other.set(path, b""))
    for mode in cc.CreateMode:
        await client.create(f"{folder}/{mode.name}", mode=mode, ttl_s=600 if mode.has_ttl else None)
    await client.delete(folder, recursive=True)
    await _fails(errors.NoNodeError, client.get(path))


async def _accounts():
    async with cc.connect(HOSTS, auth=[("digest", "super:compat")]) as operator:
        await operator.admin.add_role("tour", {ROOT: "read"})
        await operator.admin.add_user("tour", password="secret", roles=["tour"])
        token = await operator.admin.create_token("tour")
    for credential in (("digest", "tour:secret"), ("token", token)):
        async with cc.connect(HOSTS, auth=[credential]) as user:
            assert await user.exists("/")
            await _fails(errors.NoAuthError, user.set("/", b""))


async def _locks(client, other):
    async with cc.ReadWriteLock(client, "/rw").read, cc.ReadWriteLock(other, "/rw").read:
        assert await cc.ReadWriteLock(other, "/rw").write.acquire_nowait() is None
    async with cc.Semaphore(client, "/seats", 1), cc.MultiLock(client, ["/a", "/b"]):
        assert await cc.Semaphore(other, "/seats", 1).acquire_nowait() is None
        await _fails(errors.OperationTimeoutError, cc.Lock(other, "/b").acquire(timeout_s=0.01))
    async with cc.LeaderElection(client, "/election", "one") as term:
        assert await cc.LeaderElection(other, "/election", "two").leader() == "one"
        guard = term.guard()
        with cc.ExclusiveWork("election", term.token) as work, work.effect():
            await client.transaction().add(guard).create("/guarded").commit()
    await _fails(errors.TransactionError, client.transaction().add(guard).create("/late").commit())


async def _recipes(client, other):
    async def step(party):
        await cc.Barrier(party, "/barrier").wait()
        async with cc.DoubleBarrier(party, "/step", parties=2):
            await cc.Counter(party, "/counter").add(1)

    await cc.Barrier(client, "/barrier").create()
    await asyncio.gather(step(client), step(other), cc.Barrier(client, "/barrier").remove())
    group = cc.Group(client, "/group")
    async with group.view() as view, group.join("one", b"data"):
        assert await view.wait_changed(60) == await group.members() == {"one": b"data"}

    queue = cc.WorkQueue(client, "/queue", max_attempts=1)
    await queue.put_all([b"poison"], client.transaction().put("/offset", b"1"), priority=5)
    with contextlib.suppress(ZeroDivisionError):
        async with await queue.get():
            raise ZeroDivisionError
    (letter,) = await queue.dead_letters()
    await queue.requeue(letter)

    scheduler = cc.Scheduler(client, "/cron", cron="0 0 29 2 *", identity="host")
    hosting = asyncio.create_task(scheduler.run_forever(lambda _: asyncio.sleep(0)))
    assert (await scheduler.run_now(timeout_s=60)).host == "host"
    hosting.cancel()
    await asyncio.wait([hosting])


async def _follow(client, other):
    async with (
        cc.Lock(client, "/lock"),
        cc.Service(client, "web", id="one", address="192.0.2.1", port=80) as service,
        cc.ServiceView(other, "web") as view,
        discovery.Catalog(other) as catalog,
        cc.TreeCache(other, "/routes") as routes,
        cc.ChildrenCache(other, "/routes") as children,
        cc.LiveConfig(other, "/routes/api", default={}) as config,
        cc.NodeCache(other, "/finish") as finish,
    ):
        _report("holding")
        async for _ in finish.changes():
            if finish.node:
                break
        await client.put("/routes/api", b'{"rate": 2}', make_parents=True)
        await service.update(weight=3)
        for follower in (view, catalog, routes, children, config):
            await follower.wait_for()
        assert config.value == {"rate": 2}
        assert routes.snapshot()["/routes/api"].data == children.get("api").data
        assert list(catalog.services) == ["web"]
        with discovery.Balancer(view, "weighted").pick() as pick:
            assert (pick.instance.endpoint, pick.instance.weight) == ("192.0.2.1:80", 3)
        for change, status in ((discovery.drain, "draining"), (discovery.undrain, "healthy")):
            await change(client, "web", "one")
            await view.wait_for()
            assert [it.status for it in view.state.instances] == [status]


async def _main():
    async with cc.connect(sys.argv[1]) as unconfined:
        await unconfined.create(ROOT)
    await _accounts()
    async with (
        cc.connect(HOSTS, session_timeout_s=60, auth=LOGIN) as client,
        cc.connect(HOSTS, session_timeout_s=60) as other,
    ):
        await _znodes(client, other, "/before")
        await _locks(client, other)
        await _recipes(client, other)
        started = asyncio.Event()

        async def work(_partition):
            started.set()
            await asyncio.Event().wait()

        partitioner = cc.Partitioner(client, "/partitions", ["eu"], identity="one")
        running = asyncio.create_task(partitioner.run_forever(work))
        await started.wait()
        token = partitioner.owned["eu"]
        await _follow(client, other)
        assert partitioner.owned == {"eu": token}
        running.cancel()
        await asyncio.wait([running])
        await _znodes(client, other, "/after")


@sync.per_process
def _shared_client():
    with sync.connect(HOSTS, session_timeout_s=60) as client:
        yield client


def _blocking():
    client = _shared_client()
    assert client.counter("/counter").get() == 2
    with client.work_queue("/queue").get() as job:
        assert job.data == b"poison"
    with client.service("api", address="192.0.2.2", port=80), client.service_view("api") as view:
        assert [it.endpoint for it in view.state.available] == ["192.0.2.2:80"]
    with client.live_config("/routes/api") as config, client.tree_cache("/routes") as routes:
        assert config.value == {"rate": 2}
        assert routes.get("/routes/api")
    scheduler = client.scheduler("/every-second", every_s=1, identity="blocking")
    scheduler.run_forever(lambda _: scheduler.cancel())
    assert {it.host for it in scheduler.history()} == {"blocking"}
    partitioner = client.partitioner("/partitions", ["eu"], "two")
    partitioner.run_forever(lambda _: partitioner.stop())
    with client.election("/election", "one"), client.lock("/lock") as hold:
        client.transaction().add(hold.guard()).set("/guarded", b"blocking").commit()
        signal.raise_signal(signal.SIGTERM)
    raise AssertionError("SIGTERM did not end the program")


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    cc.run(_main())
    cc.exit_on_sigterm(status=0)
    try:
        _blocking()
    except SystemExit:
        _report("done")
        raise
