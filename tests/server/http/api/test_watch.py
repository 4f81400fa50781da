"""Watches as server-sent events: order, values, resume, what is no longer kept, slow readers."""

from __future__ import annotations

import asyncio
import gc
import json
import os
import weakref
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, NamedTuple

import aiohttp
import pytest

from coord.model.errors import LimitError, OverloadedError
from coord.node.gateway.output import event_queues
from coord.protocol.native.client import CancelledPush, StreamPush
from coord.server.http.api import watch
from coord.server.http.api.watch import Feed
from coord.server.http.backend import watch_feed
from coord.server.http.common import waiting
from coord.watch import notify
from tests.server.http.api.conftest import ANN, ROOT, Api
from tests.support.polling import until


class Message(NamedTuple):
    """One event."""

    id: str | None
    event: str
    data: Any


class Stream:
    """An EventSource."""

    def __init__(self, answer: aiohttp.ClientResponse) -> None:
        self.answer = answer

    async def next(self) -> Message:
        """The next message that says something."""
        fields: dict[str, str] = {}
        while True:
            line = (await self.answer.content.readline()).decode()
            assert line, "the stream has ended"
            name, _, value = line.rstrip("\n").partition(": ")
            if line != "\n":
                fields[name] = value
            elif "data" in fields:
                return Message(fields.get("id"), fields["event"], json.loads(fields["data"]))
            else:
                fields = {}

    async def change(self) -> Message:
        """The next change."""
        while (message := await self.next()).event != "change":
            assert message.event == "bookmark"
        return message


@asynccontextmanager
async def watching(api: Api, path: str, **headers: str) -> AsyncIterator[Stream]:
    """A stream."""
    async with api.client.get(api.url(f"/v1/watch/{path}"), headers=headers) as answer:
        assert answer.status == 200
        assert answer.content_type == "text/event-stream"
        assert answer.headers["X-Content-Type-Options"] == "nosniff"
        yield Stream(answer)


async def test_changes_come_in_order_with_their_revisions(api: Api) -> None:
    """A node and its list of children."""
    await api.post("/v1/nodes/w", {})
    async with watching(api, "w?values=true") as stream:
        opened = await stream.next()
        assert opened.event == "open"
        assert opened.id is not None
        put = await api.ask("PUT", "/v1/nodes/w", {"value": "two"})
        made = await api.post("/v1/nodes/w/below", {})
        first, second = await stream.change(), await stream.change()
    (change,) = first.data["changes"]
    assert (change["kind"], change["value"], change["stat"]["version"]) == ("data", "two", 1)
    assert first.data["revision"] == put.json["revision"]
    assert [each["kind"] for each in second.data["changes"]] == ["children"]
    assert second.data["revision"] == made["revision"]


async def test_a_stream_resumes_after_the_last_message(api: Api) -> None:
    """Nothing is lost, nothing told twice, whichever way the id is sent back."""
    await api.post("/v1/nodes/w", {})
    async with watching(api, "w?recursive=true") as stream:
        await stream.next()
        await api.post("/v1/nodes/w/a", {})
        seen = await stream.change()
    for name in "bcd":
        await api.post(f"/v1/nodes/w/{name}", {})
    assert seen.id is not None
    for query, headers in (
        ("w?recursive=true", {"Last-Event-ID": seen.id}),
        (f"w?recursive=true&resume={seen.id}", {}),
    ):
        async with watching(api, query, **headers) as stream:
            assert (await stream.next()).event == "open"
            told = [await stream.change() for _ in range(3)]
        paths = [change["path"] for message in told for change in message.data["changes"]]
        assert paths == ["/w/b", "/w/c", "/w/d"]


async def test_what_is_no_longer_kept_is_said(api: Api) -> None:
    """And the stream goes on from now."""
    await api.post("/v1/nodes/w", {})
    async with watching(api, "w", **{"Last-Event-ID": "abc.1"}) as stream:
        first = await stream.next()
        assert first.event == "compacted"
        assert first.data["revision"] > 0
        await api.ask("PUT", "/v1/nodes/w", {"value": "x"})
        assert (await stream.change()).data["changes"][0]["path"] == "/w"


@pytest.mark.parametrize("ahead", [0, 1_000])
async def test_an_id_from_before_the_cluster_was_recreated_does_not_resume(api, ahead):
    """Both clusters were bootstrapped, so only their cluster ids differ."""
    await api.post("/v1/nodes/w", {})
    async with watching(api, "w") as stream:
        history, revision = (await stream.next()).id.split(".")
    api.single.store.machine.cluster_id = b"recreated-cluster"
    async with watching(api, f"w?resume={history}.{int(revision) + ahead}") as stream:
        assert (await stream.next()).event == "compacted"


async def test_an_id_of_the_first_release_resumes(api):
    """It has the stored history id in place of the cluster's."""
    await api.post("/v1/nodes/w", {})
    revision = api.single.node.reader.revision
    await api.ask("PUT", "/v1/nodes/w", {"value": "x"})
    async with watching(api, f"w?resume=1.{revision}") as stream:
        assert (await stream.next()).event == "open"
        assert (await stream.change()).data["changes"][0]["path"] == "/w"


@pytest.mark.parametrize("token", ["x", "1", "1.x", "-1.5", f"1.{2**60}", "1.1.1"])
async def test_ids_of_nobody_are_refused(api: Api, token: str) -> None:
    """Before a stream is opened."""
    assert (await api.refused("GET", f"/v1/watch/w?resume={token}")).status == 400


async def test_acls_decide_what_is_heard(api: Api) -> None:
    """By the user who watches."""
    acl = [{"permissions": ["read", "write"], "scheme": "auth", "id": ""}]
    async with (
        watching(api, "?recursive=1") as anybody,
        watching(api, "?recursive=1", **ANN) as ann,
    ):
        await anybody.next()
        await ann.next()
        await api.post("/v1/nodes/private", {"acl": acl}, headers=ANN)
        await api.post("/v1/nodes/public", {})
        assert (await anybody.change()).data["changes"][0]["path"] == "/public"
        assert (await ann.change()).data["changes"][0]["path"] == "/private"


async def test_the_end_is_told(api: Api) -> None:
    """The client knows to resume elsewhere; the watch leaves nothing behind."""
    async with watching(api, "") as stream:
        await stream.next()
        assert (await api.get("/v1/watchers/"))["total"] == 1
        api.single.node.gateway.end_all("draining", "for the test")
        ended = await stream.next()
    assert (ended.event, ended.data["code"]) == ("end", "connection-lost")
    await until(lambda: not api.server.services.feeds)


async def test_a_stream_that_the_gateway_cancels_has_an_end_event(api):
    async with watching(api, "") as stream:
        await stream.next()
        (feed,) = api.server.services.feeds
        feed.push(CancelledPush(1, 1, LimitError.code, "too many watches"))
        async with asyncio.timeout(20):
            ended = await stream.next()
    assert (ended.event, ended.data["detail"]) == ("end", "too many watches")


async def test_a_client_that_goes_is_forgotten(api: Api) -> None:
    """Its watch and its session too."""
    async with watching(api, "") as stream:
        await stream.next()
        stream.answer.close()
    while (await api.get("/v1/watchers/"))["total"]:
        await api.ask("PUT", "/v1/nodes/", {"value": "x"})


@pytest.mark.slow
async def test_a_client_that_reads_nothing_is_dropped(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With its session and its slot among the watches; until then it costs no more than that."""
    monkeypatch.setattr(waiting, "STALLED_S", 0.2)
    await api.post("/v1/nodes/large", {})
    _, writer = await asyncio.open_connection("127.0.0.1", api.port, limit=1_000)
    writer.write(b"GET /v1/watch/large?values=true HTTP/1.1\r\nHost: localhost\r\n\r\n")
    feeds = api.server.services.feeds
    async with asyncio.timeout(20):
        await until(lambda: feeds)
        while feeds:
            await api.ask("PUT", "/v1/nodes/large", {"value": "x" * 1_000_000})
    writer.close()


def as_root(path):
    login = ROOT["Authorization"]
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {login}\r\n\r\n".encode()


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/v1/backup", "/v1/watch/large?values=true"])
async def test_a_reset_during_a_blocked_write_is_no_server_error(api, caplog, path):
    """It raises a plain ConnectionError in aiohttp, which was logged with a traceback."""
    await api.post("/v1/nodes/large", {})
    for number in range(10):
        await api.post(f"/v1/nodes/{number}", {"value": os.urandom(450_000).hex()})
    reader, writer = await asyncio.open_connection("127.0.0.1", api.port, limit=1_000)
    writer.write(as_root(path))
    assert b" 200 " in await reader.readline()
    for _ in range(10):
        await api.ask("PUT", "/v1/nodes/large", {"value": "x" * 1_000_000})
    writer.transport.abort()
    services = api.server.services
    await until(lambda: not services.feeds and not services.backing_up.locked())

    assert not [record for record in caplog.records if record.exc_info]


@pytest.mark.parametrize("path", ["/v1/backup", "/v1/watch/"])
async def test_a_client_that_leaves_before_the_headers_is_no_server_error(api, caplog, path):
    """Sending the headers failed, which was logged with a traceback."""
    _, writer = await asyncio.open_connection("127.0.0.1", api.port)
    writer.write(as_root(path))
    writer.close()
    async with api.client.get(api.url(path), headers=ROOT) as answer:  # It is handled second.
        assert answer.status in (200, 429)
    await until(lambda: not api.server.services.backing_up.locked())

    assert not [record for record in caplog.records if record.exc_info]


async def test_a_stream_ends_after_a_while(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """And is resumed with the rights of that moment."""
    monkeypatch.setattr(watch, "STREAM_S", 0.0)
    async with watching(api, "") as stream:
        assert (await stream.next()).event == "open"
        assert await stream.answer.content.read() == b""


async def test_watches_are_bounded(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """One too many is refused."""
    monkeypatch.setattr(watch, "WATCHES_MAX", 1)
    async with watching(api, "") as stream:
        await stream.next()
        refused = await api.refused("GET", "/v1/watch/")
        assert (refused.status, refused.headers["Retry-After"]) == (429, "1")


async def test_a_watch_whose_client_has_gone_makes_room(api, monkeypatch):
    """It counted until the server next wrote to it, up to ten seconds later."""
    monkeypatch.setattr(watch, "WATCHES_MAX", 1)
    await api.post("/v1/nodes/idle", {})
    async with watching(api, "idle") as stream:
        await stream.next()
        (feed,) = api.server.services.feeds
    await until(feed.is_abandoned)

    async with watching(api, "idle") as stream:
        assert (await stream.next()).event == "open"


@pytest.mark.parametrize("is_ended_by_server", [False, True])
async def test_an_ended_watch_is_freed_without_the_cycle_collector(api, is_ended_by_server):
    """A server with thousands of connections seldom runs a full collection."""
    gc.disable()
    try:
        async with watching(api, "") as stream:
            await stream.next()
            feed = weakref.ref(*api.server.services.feeds)
            if is_ended_by_server:
                feed().end(OverloadedError("too slow"))
        await api.post("/v1/nodes/wake", {})
        await until(lambda: feed() is None)
    finally:
        gc.enable()


@pytest.mark.uncompiled
async def test_a_revision_larger_than_the_buffer_arrives_whole(api, monkeypatch):
    """The stream used to end as too slow, and again each time that it was resumed."""
    monkeypatch.setattr(watch_feed, "PENDING_BYTES_MAX", 20_000)
    monkeypatch.setattr(watch_feed, "CONGESTED_BYTES", 5_000)
    monkeypatch.setattr(notify, "PART_EVENTS_MAX", 10)
    monkeypatch.setattr(event_queues, "SENT_BYTES_AT_ONCE", 1)
    monkeypatch.setattr(watch, "PACE_S", 0)
    paths, heard = [f"/big-{number:03}" for number in range(100)], []
    creates = [{"op": "create", "path": it} for it in paths]
    async with watching(api, "?recursive=true") as stream:
        await stream.next()
        await api.post("/v1/transactions", {"operations": creates})
        while len(heard) < len(paths):
            message = await stream.change()
            heard += [change["path"] for change in message.data["changes"]]
            assert (message.id is not None) == (len(heard) == len(paths))
    assert heard == paths


async def test_streams_take_turns_to_render_their_pushes(api, monkeypatch):
    """Otherwise all streams would render a long push in one iteration."""
    rendered_in, message = [], watch._EventEncoder.message

    def counted(*arguments):
        rendered_in.append(api.iteration)
        return message(*arguments)

    async with AsyncExitStack() as stack:
        streams = [await stack.enter_async_context(watching(api, "a")) for _ in range(5)]
        for stream in streams:
            await stream.next()
        monkeypatch.setattr(watch._EventEncoder, "message", counted)
        api.slow_down()
        await api.post("/v1/nodes/a", {})
        for stream in streams:
            await stream.change()

    assert len(set(rendered_in)) == len(rendered_in) >= 5


async def test_a_feed_that_nobody_reads_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    """At its bound, and says so; what was pending is dropped."""
    monkeypatch.setattr(watch_feed, "PENDING_BYTES_MAX", 2_000)
    feed = Feed()
    push = StreamPush(1, 5, 0, True, ())
    for _ in range(5):
        feed.push(push)
    with pytest.raises(OverloadedError):
        await feed.next()
