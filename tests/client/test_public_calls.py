"""Rules for all public classes and calls, which are found by introspection to include new ones."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

import pytest

import coord_client
from coord_client import OPEN, Client, ConnectionState, caches, discovery, recipes, sync
from coord_client._runtime.statements import time_limit
from coord_client.errors import MisuseError, OperationTimeoutError
from tests.support.client.helpers import client_of
from tests.support.client.memory_cluster import HOSTS
from tests.support.client.virtual import fast_in_virtual_time, now_ms

PUBLIC = {
    name: it
    for module in (sync, caches, discovery, recipes, coord_client)
    for name in module.__all__
    if getattr(it := getattr(module, name), "__module__", "").startswith("coord_client")
}
ARGUMENTS = {
    **dict.fromkeys(["name", "identity", "role", "user", "instance_id", "token_id"], "a"),
    **dict.fromkeys(["node", "offset", "start", "session_id", "value", "port"], 1),
    **dict.fromkeys(["parties", "permits"], 1),
    **dict.fromkeys(["data", "checksum", "credential"], b"ann:secret"),
    "access": "read",
    "acl": OPEN,
    "action": "add",
    "address": "web-1",
    "fn": bytes,
    "healthy": False,
    "items": [b"a"],
    "letter": recipes.DeadLetter("100-1", b"", 100, 1, 0, "/p/dead/100-1.1.1"),
    "path": "/p",
    "paths": ["/p", "/q"],
    "scheme": "digest",
}
"""A value for each required parameter."""
MADE_BY = {
    "Admin": "Client.admin",
    "BaseLock": "ReadWriteLock.read",
    "Changes": "NodeCache.start.changes",
    "GroupView": "Group.view",
    "Hold": "Lock.acquire",
    "Job": "WorkQueue.get",
    "Leaders": "Election.leaders",
    "Membership": "Group.join",
    "MultiHold": "MultiLock.acquire",
    "Stream": "Client.watch",
    "Transaction": "Client.transaction",
    "WatchStream": "Client.watch",
}
"""Where the objects come from that a program does not construct. Names are without "Sync"."""
UNLIMITED = re.compile(
    r"\w+\.(run|run_forever)"  # They run until they are stopped.
    r"|\w+\.close"  # It does not wait, or has a short limit of its own.
    r"|LeaderElection\.leaders"  # asyncio.timeout limits an `async for`.
    r"|SyncClient\.call"  # The function that it calls has the limit.
    r"|Client\.(submit|back_off)"  # They are parts of recipes.
)
LOCAL = re.compile(
    r"\w+\.(on_\w+|abort|cancel|stop|guards?|require|read|set_partitions)"
    r"|\w+(Cache|Catalog)\.(get|children|snapshot)"
    r"|SyncTransaction\.(?!commit)\w+"
    r"|Client\.limit_s|MultiLock\.contenders"
)
"""Calls that look as if they could wait, but do not use the cluster."""


def find_calls():
    """Each public function by name. An inherited method is listed for one class."""
    found = {it: name for name, it in PUBLIC.items() if inspect.iscoroutinefunction(it)}
    for name, kind in sorted(PUBLIC.items()):
        if inspect.isclass(kind) and name != "Cache":  # It is abstract.
            for method, it in inspect.getmembers(kind, inspect.isfunction):
                if method[0] != "_" and ":meta private:" not in (inspect.getdoc(it) or ""):
                    found.setdefault(it, f"{name}.{method}")
    return {name: it for it, name in found.items()}


def can_wait(name, function):
    signature = inspect.signature(function)
    if LOCAL.fullmatch(name):
        return False
    if "timeout_s" in signature.parameters:
        return True
    if UNLIMITED.fullmatch(name):
        return False
    if name.startswith("Sync"):
        return not re.fullmatch(r"SyncClient\.\w+|\w+\.(changes|leaders)", name) or not (
            re.match(r"(\w+\.)*Sync", signature.return_annotation)  # It only constructs an object.
        )
    return inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)


def returns_context_manager(name, function):
    result = inspect.signature(function).return_annotation
    kind = PUBLIC.get({"Self": name.partition(".")[0], "H": "Hold"}.get(result, result))
    return inspect.iscoroutinefunction(function) and hasattr(kind, "__aexit__")


CALLS = find_calls()
WAITING = [name for name, it in CALLS.items() if can_wait(name, it)]
ENTERABLE = [name for name, it in CALLS.items() if returns_context_manager(name, it)]
ENTERABLE.remove("DoubleBarrier.enter")


def call(function, **given):
    for name, parameter in inspect.signature(function).parameters.items():
        if name not in given and (parameter.default is parameter.empty or name == "data"):
            given[name] = ARGUMENTS[name]
    return function(**given)


async def result_of(value):
    """Lets one test drive both clients."""
    if inspect.isasyncgen(value):
        return await anext(value)
    return await value if inspect.isawaitable(value) else value


async def enter(it):
    return await it.__aenter__() if hasattr(it, "__aenter__") else it.__enter__()


async def make(client, kind):
    """An object of the class named ``kind``, or of its counterpart for this client."""
    kind = kind.removeprefix("Sync")
    if kind == "Client":
        return client
    if kind in MADE_BY:
        source, *steps = MADE_BY[kind].split(".")
        it = await make(client, source)
        for step in steps:
            it = getattr(it, step)
            it = await result_of(call(it)) if callable(it) else it
        return it
    options = {"every_s": 60} if kind == "Scheduler" else {}
    if isinstance(client, Client):
        it = call(PUBLIC[kind], client=client, **options)
    else:
        it = call(getattr(client, re.sub(r"\B([A-Z])", r"_\1", kind).lower()), **options)
    if kind == "WorkQueue":
        await result_of(call(it.put))
    return it


async def prepare(client, name):
    """The call of this name, on an object in a state in which it needs the cluster."""
    kind, _, method = name.removeprefix("Sync").rpartition(".")
    if not kind:
        return partial(PUBLIC[name], client)
    if kind == "WatchStream":
        return lambda timeout_s: getattr(client.watch("/p"), method)(timeout_s=timeout_s)
    if kind == "LiveConfig":
        await result_of(client.put("/p", b"1"))
    it = await make(client, kind)
    if method == "wait_loaded":
        new = getattr(client, "live_config", partial(caches.LiveConfig, client))
        it = new("/p", "toml", default={})  # The value is invalid, so it never loads.
    if method not in ("start", "enter") and (
        kind in ("GroupView", "DoubleBarrier") or (hasattr(it, "start") and it is not client)
    ):
        await enter(it)
    if kind == "Changes":
        it.next()
    if kind == "Transaction":
        it.create("/p")
    extra = {"Service.update": {"weight": 2}, "Membership.enter": {"wait": False}}
    if method == "undrain":
        await result_of(it.drain())
    return partial(getattr(it, method), **extra.get(f"{kind}.{method}", {}))


async def times_out(cluster, client, name, limit_s):
    if not name.endswith("Client.start"):
        await result_of(client.start())
    function = await prepare(client, name)

    def stop(_=None):
        for host in HOSTS:
            cluster.kill(host)

    is_on_thread = name.startswith("Sync") and client.session_id
    client.read(stop) if is_on_thread else stop()
    while client.state is ConnectionState.CONNECTED:
        await asyncio.sleep(0.001)
    try:
        result = await result_of(call(function, timeout_s=limit_s))
        if name.endswith((".watch", ".view")):
            await enter(result)
    except OperationTimeoutError:
        return True
    return name.endswith(".wait_lost") and result is False


@pytest.mark.slow
@pytest.mark.parametrize("name", WAITING)
def test_every_call_that_can_wait_honours_timeout_s_in_an_outage(cluster, name):
    """The client has no default timeout here, so a call that ignores its ``timeout_s`` hangs."""
    assert "timeout_s" in inspect.signature(CALLS[name]).parameters, "add it, or extend LOCAL"
    cluster.keeps_time = False
    new = partial(Client, HOSTS, dial=cluster.dial, request_timeout_s=math.inf)

    @fast_in_virtual_time
    async def with_asyncio():
        client, began_ms = new(clock_ms=now_ms), now_ms()
        try:
            assert await asyncio.wait_for(times_out(cluster, client, name, 3), 3.5)
            assert now_ms() - began_ms >= 3_000
        finally:
            await client.close()

    if not name.startswith("Sync"):
        with_asyncio()
        return
    with ThreadPoolExecutor(1) as pool, contextlib.closing(sync.SyncClient(new)) as client:
        assert pool.submit(asyncio.run, times_out(cluster, client, name, 0.01)).result(60)
        if client.session_id:
            client.call(Client.abandon)  # Closing would wait for the cluster.


@fast_in_virtual_time
async def test_timed_out_join_or_watch_is_cleaned_up_and_a_watch_without_timeout_waits(cluster):
    async with client_of(cluster) as client:
        group = recipes.Group(client, "/g")
        cluster.reply_delay_s = 0.1
        for limit_ms in range(50, 1_000, 100):  # One limit falls into each step of the join.
            is_definite = False
            try:
                await (await group.join("a", timeout_s=limit_ms / 1_000)).leave()
            except OperationTimeoutError as error:
                is_definite = error.definite
            assert not (is_definite and "/g/a" in cluster.nodes)
            await asyncio.sleep(1)
            assert await group.members() == {}
        for host in HOSTS:
            cluster.kill(host)
        patient = asyncio.create_task(enter(client.watch("/patient")))
        with pytest.raises(OperationTimeoutError, match="watch /p"):
            await enter(client.watch("/p", timeout_s=20))
        cluster.down.clear()
        await patient
        assert cluster.watched == ["/patient"]


async def test_time_limit_of_none_propagates_an_unrelated_timeout_error():
    with pytest.raises(TimeoutError, match="another"):
        async with time_limit("join /g/a", None):
            raise TimeoutError("another")


@pytest.mark.slow
@pytest.mark.parametrize("name", ENTERABLE)
@pytest.mark.parametrize("form", ["direct", "await", "create_task", "gather", "wait_for"])
@fast_in_virtual_time
async def test_a_call_that_returns_a_context_manager_can_be_entered(cluster, name, form):
    async with client_of(cluster) as client:
        pending = call(
            await prepare(client_of(cluster) if name == "Client.start" else client, name)
        )
        assert inspect.iscoroutine(pending)
        match form:
            case "await":
                pending = await pending
            case "create_task":
                pending = await asyncio.create_task(pending)
            case "gather":
                (pending,) = await asyncio.gather(pending)
            case "wait_for":
                pending = await asyncio.wait_for(pending, 5)
        async with pending as entered:
            assert type(entered) in PUBLIC.values()
        await asyncio.sleep(1)
        assert not any(it.stat.ephemeral_owner for it in cluster.nodes.values())
        assert not cluster.watched
        assert list(cluster.sessions) == [client.session_id]


@fast_in_virtual_time
async def test_async_with_on_double_barrier_enter_is_rejected(cluster):
    """The end of that block would not wait for the other participants, and the next round would
    fail.
    """
    async with client_of(cluster) as client:
        barrier = recipes.DoubleBarrier(client, "/b", 1)
        with pytest.raises(MisuseError, match="async with barrier:"):
            await enter(barrier.enter())
        for _ in range(2):
            async with await barrier.enter() as hold:
                assert hold.is_held
            await barrier.leave()


def test_methods_usable_in_async_with_can_be_overridden_mocked_and_run_directly(cluster):
    class Counting(Client):
        starts = 0

        async def start(self, timeout_s=None):
            self.starts += 1
            return await super().start(timeout_s)

    async def main():
        async with Counting(HOSTS, dial=cluster.dial) as client:
            assert client.starts == 1
        group = mock.create_autospec(recipes.Group, instance=True)
        await group.join("a")
        group.join.assert_awaited_once_with("a")

    asyncio.run(main())
    with pytest.raises(OperationTimeoutError):
        asyncio.run(Client("unknown", dial=cluster.dial).start(0.01))


async def test_a_started_client_can_be_entered_only_once(cluster):
    """The end of a second block would close the client while the first still uses it."""
    new = partial(Client, HOSTS, dial=cluster.dial)
    async with new().start() as client:
        with pytest.raises(MisuseError, match="already started"):
            await enter(client)
    with sync.SyncClient(new).start() as client, pytest.raises(MisuseError, match="already"):
        await enter(client)
    assert not cluster.sessions


def test_error_under_another_async_library_recommends_the_blocking_client(cluster):
    """Like trio, the test drives the coroutine without an asyncio loop."""
    with pytest.raises(MisuseError, match=r"trio.*coord_client\.sync"):
        enter(Client(HOSTS, dial=cluster.dial)).send(None)


WITHOUT_REPR = {"", "Admin", "Transaction", "SyncTransaction", "SyncChanges", "SyncLeaders"}


@pytest.mark.slow
@pytest.mark.parametrize("kind", sorted({it.rpartition(".")[0] for it in WAITING} - WITHOUT_REPR))
async def test_repr_identifies_the_object_and_contains_no_password(cluster, kind):
    new = partial(Client, HOSTS, dial=cluster.dial, auth=[("digest", "ann:secret")])
    client = sync.SyncClient(new) if kind.startswith("Sync") else new()
    assert "not started" in repr(client)
    await result_of(client.start())
    try:
        it = await make(client, kind)
        # A blocking call would fail on the client's own thread.
        while_open = client.read(lambda _: repr(it)) if kind.startswith("Sync") else repr(it)
    finally:
        await result_of(client.close())
    for text in (while_open, repr(it)):
        assert re.fullmatch(r"<\w+ ('\S+'|\[.+\])( \w+=\S+)*>", text)
        assert "secret" not in text


@fast_in_virtual_time
async def test_repr_of_a_revoked_job_does_not_prevent_its_ack(cluster):
    """A job that has seen ``is_held`` turn False is not acknowledged, but ``repr`` does not count
    as such a check.
    """
    async with client_of(cluster) as client:
        queue = await make(client, "WorkQueue")
        async with queue.get() as job:
            assert repr(job) == f"<Job {job.path!r} token={job.token} held=True>"
            job.revoke()
            assert "held=False" in repr(job)
        assert await queue.size() == 0
