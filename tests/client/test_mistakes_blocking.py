"""Obvious mistakes with the blocking client, and with caches, views and watches of both clients.

Each raises or logs what to do. test_callbacks.py covers slow functions, test_misuse.py functions of
the wrong kind, and test_runtimes.py forks.
"""

from __future__ import annotations

import asyncio
import inspect
import re
import sys

import pytest

from coord.testing import Cluster
from coord_client import LiveConfig, NodeCache, Service, ServiceView, sync
from coord_client._blocking import loop_thread
from coord_client.errors import BadArgumentsError, MisuseError, OperationTimeoutError
from tests.support.client.helpers import WRONG_WITH


@pytest.fixture(scope="module")
def hosts():
    """A server with the znode /c."""
    with Cluster(1) as cluster:
        with sync.connect(cluster.hosts) as client:
            client.put("/c", b"1")
        yield cluster.hosts


async def _async(value):
    return value


def _hidden_async(value):
    return _async(value)


def _heard(follower, callback):
    follower.on_change(callback)
    follower.start()


def _on_this_loop(client, make, use):
    """Use an asyncio object, which ``make`` opens on the client's loop, from another loop."""

    async def opened(inner):
        return await make(inner).__aenter__()

    async def main(thing):
        await use(thing)

    asyncio.run(main(client.call(opened)))


def _asyncio_callback(client):
    cache = client.read(lambda inner: NodeCache(inner, "/c"))
    cache.on_change(_hidden_async)
    client.call(lambda _: cache.start())


def _after_close(client, thing, use):
    client.close()
    return use(thing)


def _in_event_loop(client):
    async def main():
        with client.watch("/c") as stream, pytest.raises(OperationTimeoutError):
            stream.next(timeout_s=0.2)

    asyncio.run(main())


def _two_readers(client):
    async def read(inner):
        async with inner.watch("/c") as stream:
            await asyncio.gather(anext(stream, None), anext(stream, None))

    client.call(read)


async def _all_changes(cache):
    async for _ in cache.changes():
        pass


RAISED = {
    # The wrong kind of function.
    "call of a plain function": (lambda c: c.call(lambda it: it.session_id), r"use read\(\)"),
    "call of a coroutine": (lambda c: c.call(_async(1)), "without calling it"),
    "read of an async function": (lambda c: c.read(_async), "use a plain function"),
    "read that returns a coroutine": (lambda c: c.read(lambda it: it.get("/")), "not awaited"),
    "update that returns a coroutine": (lambda c: c.update("/c", _hidden_async), "not awaited"),
    "called coroutine as callback": (lambda c: c.on_state(_async(1)), "without calling it"),
    "called coroutine as decoder": (lambda c: c.live_config("/c", _async(1)), "without calling"),
    "per_process that returns": (lambda _: sync.per_process(lambda: 1), "yields its value"),
    # The wrong thread or loop.
    "blocking call on the client's loop": (lambda c: c.read(lambda _: c.get("/")), "other thread"),
    "close on the client's loop": (lambda c: c.read(lambda _: c.close()), "another thread"),
    "two readers of a watch": (_two_readers, "open a watch for each"),
    "watch on another loop": (
        lambda c: _on_this_loop(c, lambda it: it.watch("/c"), anext),
        "another event loop",
    ),
    **{
        f"{name} of {kind.__name__} on another loop": (
            lambda c, kind=kind, path=path, use=use: _on_this_loop(
                c, lambda it: kind(it, path), use
            ),
            "another event loop",
        )
        for kind, path in ((NodeCache, "/c"), (LiveConfig, "/c"), (ServiceView, "web"))
        for name, use in (("wait_for", lambda it: it.wait_for()), ("close", lambda it: it.close()))
    },
    "changes on another loop": (
        lambda c: _on_this_loop(c, lambda it: NodeCache(it, "/c"), _all_changes),
        "another event loop",
    ),
    # Calls in the wrong order.
    "cache before the client": (lambda _: sync.connect("h:1").tree_cache("/"), "with connect"),
    "changes of an unstarted cache": (lambda c: list(c.tree_cache("/").changes()), r"start\(\)"),
    "changes of an unstarted view": (lambda c: list(c.catalog().changes()), r"start\(\)"),
    "changes of an unstarted config": (lambda c: list(c.live_config("/c").changes()), r"start\(\)"),
    "wait_for before start": (lambda c: c.node_cache("/c").wait_for(), r"start\(\)"),
    "value before start": (lambda c: c.live_config("/c").value, "start it first"),
    "state before start": (lambda c: c.service_view("web").state, r"start\(\)"),
    "second start": (lambda c: c.live_config("/c", int).start().start(), "already started"),
    "start after the client's close": (
        lambda c: _after_close(c, c.node_cache("/c"), lambda it: it.start()),
        "closed",
    ),
}

LOGGED = {
    "forgotten commit": (lambda c: bool(c.transaction().put("/c", b"")), "never committed"),
    "callback that returns a coroutine": (
        lambda c: _heard(c.node_cache("/c"), _hidden_async),
        "use a plain function",
    ),
    "asyncio callback that returns a coroutine": (_asyncio_callback, "use a plain function"),
    "decoder that returns a coroutine": (
        lambda c: c.live_config("/c", convert=_hidden_async, default=0).start().wait_for(),
        "use a plain function",
    ),
    "callback that raises": (
        lambda c: _heard(c.catalog(), lambda _: 1 / 0),
        "for the catalog of /services failed",
    ),
    "callback that exits": (
        lambda c: _heard(c.node_cache("/c"), lambda _: sys.exit()),
        "signal the main thread",
    ),
    "long call inside an event loop": (_in_event_loop, "use the asyncio client"),
    "default before start": (lambda c: c.live_config("/c", default=0).value, r"before start\(\)"),
    "value after the client's close": (
        lambda c: _after_close(c, c.live_config("/c").start(), lambda it: (it.value, it.value)),
        "keep the client open",
    ),
    "cache after the client's close": (
        lambda c: _after_close(c, c.node_cache("/c").start(), lambda it: it.node),
        "keep the client open",
    ),
    "view after the client's close": (
        lambda c: _after_close(c, c.catalog().start(), lambda it: it.services),
        "keep the client open",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", RAISED)
def test_misuse_raises_an_error_with_advice(hosts, name):
    mistake, advice = RAISED[name]
    with sync.connect(hosts) as client, pytest.raises(MisuseError, match=advice):
        mistake(client)


@pytest.mark.parametrize("name", LOGGED)
def test_mistake_is_logged_once(hosts, name, caplog, monkeypatch):
    """These mistakes cannot raise: there is no caller, or the call must stay backward
    compatible.
    """
    monkeypatch.setattr(loop_thread, "_LOOP_BLOCKED_S", 0.01)
    mistake, advice = LOGGED[name]
    with sync.connect(hosts) as client:
        mistake(client)
    # From Python 3.13, a traceback shows the whole raise statement, which repeats the advice.
    without_source = re.sub(r"(?m)^    .*", "", caplog.text)
    assert len(re.findall(advice, without_source)) == 1


async def test_wrong_with_statement_raises_an_error_that_names_the_right_one(hosts):
    with sync.connect(hosts) as client:
        blocking = [client, client.transaction(), client.watch("/c"), client.node_cache("/c")]
        blocking += [client.live_config("/c"), client.catalog()]
        for each in (*blocking, client.service("web", address="a", port=1)):
            with pytest.raises(WRONG_WITH, match=r"needs a plain `with`|use 'with'"):
                async with each:
                    pass
        for make in (
            lambda it: it.watch("/c"),
            lambda it: NodeCache(it, "/c"),
            lambda it: LiveConfig(it, "/c"),
            lambda it: ServiceView(it, "web"),
            lambda it: Service(it, "web", address="a", port=1),
        ):
            with pytest.raises(WRONG_WITH, match="async with"), client.read(make):
                pass


def test_set_health_rejects_a_function(hosts):
    """A health check that is passed instead of called would count as true."""
    with sync.connect(hosts) as client, pytest.raises(BadArgumentsError, match="healthy"):
        client.service("web", address="a", port=1).set_health(lambda: False)


def test_harmless_calls_before_start_and_after_close_log_no_warning(hosts, caplog):
    with sync.connect(hosts) as client:
        config, stream = client.live_config("/c"), client.watch("/c")
        values = config.changes()
        with config:
            assert next(values) == 1
    stream.close()
    config.close()
    assert (config.value, list(values), caplog.text) == (1, [], "")


def test_help_describes_every_blocking_class():
    """A docstring that only points to the asyncio class is of no use in ``help()``."""
    classes = {
        kind
        for name in sync.__all__
        if name.startswith(("Sync", "PerProcess"))
        for kind in getattr(sync, name).__mro__
        if kind.__module__.startswith("coord_client")
    }
    documented = {kind.__name__: kind for kind in classes} | {
        f"{kind.__name__}.{name}": member
        for kind in classes
        for name, member in vars(kind).items()
        if not name.startswith("_") and (inspect.isfunction(member) or isinstance(member, property))
    }
    assert "SyncClient.get" in documented
    useless = [name for name, it in documented.items() if (it.__doc__ or "See ").startswith("See ")]
    assert sorted(useless) == []
