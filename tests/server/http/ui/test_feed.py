"""The feed: what pages are told, how little of it, and what happens when it is too much."""

from __future__ import annotations

import asyncio
import gc
import weakref
from typing import Any

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, READ, Acl
from coord.model.authorization import scope_identity
from coord.model.steps import to_end
from coord.model.znode import Stat
from coord.node.access import NodeAccess
from coord.node.view import changes
from coord.node.view.changes import gather
from coord.server.http.ui import feed as feeds
from coord.server.http.ui import feed_stream
from coord.server.http.ui.feed import Feed, Listener, Token
from tests.server.http.conftest import House
from tests.server.http.ui.feed_page import Page, messages_of
from tests.support.node.single import Peer, Single, create
from tests.support.polling import until

MINE = ("digest", "ann:hash")


def stat_of(numbers: list[int]) -> Stat:
    """A stat as the feed tells it."""
    return Stat(*numbers)


@pytest.fixture
def single() -> Single:
    """A cluster of one, with /a and /a/x."""
    single = Single()
    client = single.client()
    client.call(create("/a"))
    client.call(create("/a/x"))
    return single


@pytest.fixture
def client(single: Single) -> Peer:
    """Somebody who changes things."""
    return single.client()


@pytest.fixture
async def feed(single: Single) -> Feed:
    """Ticks by hand."""
    return Feed(NodeAccess(single.node))


async def test_a_page_hears_of_what_it_follows(feed: Feed, client: Peer) -> None:
    """How children are now, and the directory itself; nothing of others."""
    page, other = Page(feed, "/a"), Page(feed, "/b")
    page.hear()
    other.hear()
    client.call(rq.Set("/a/x", b"new", -1))

    feed.tick()

    told = page.dirs()
    assert list(told) == ["/a"]
    [[name, numbers]] = told["/a"]["entries"]
    stat = stat_of(numbers)
    assert (name, stat.version, stat.data_length) == ("x", 1, 3)
    assert (stat_of(told["/a"]["stat"]).num_children, told["/a"]["more"]) == (1, False)
    assert not other.hear()
    feed.tick()
    assert not page.hear()
    feed.close()


async def test_many_changes_of_one_node_are_one_piece_of_news(feed: Feed, client: Peer) -> None:
    """What counts is how it is now."""
    page = Page(feed, "/a")
    page.hear()
    for number in range(50):
        client.call(rq.Set("/a/x", b"%d" % number, -1))
    feed.tick()
    [[_, numbers]] = page.dirs()["/a"]["entries"]
    assert stat_of(numbers).version == 50
    feed.close()


async def test_a_creation_and_a_deletion_are_news_of_the_parent_too(
    feed: Feed, client: Peer
) -> None:
    """Its row shows how many children it has."""
    page = Page(feed, "/", "/a")
    page.hear()
    client.call(create("/a/y"))
    client.call(rq.Delete("/a/x", -1))
    feed.tick()
    told = page.dirs()
    assert [name for name, _ in told["/"]["entries"]] == ["a"]
    assert {name: stat is None for name, stat in told["/a"]["entries"]} == {"x": True, "y": False}
    feed.close()


async def test_a_directory_that_goes_is_told(feed: Feed, client: Peer) -> None:
    """Its stat is null."""
    page = Page(feed, "/a")
    page.hear()
    client.call(rq.Delete("/a/x", -1))
    client.call(rq.Delete("/a", -1))
    feed.tick()
    assert page.dirs()["/a"]["stat"] is None
    feed.close()


async def test_who_may_not_list_hears_nothing(feed: Feed, client: Peer) -> None:
    """READ is asked of the directory, as for a listing."""
    allowed = Listener(["/a"], (MINE,))
    to_end(feed.join_in_steps(allowed, None))
    page = Page(feed, "/a")
    page.hear()
    client.call(rq.SetAcl("/a", (Acl(ALL, *MINE),), -1))
    client.call(rq.Set("/a/x", b"secret", -1))
    feed.tick()
    assert not page.hear()
    assert b"changes" in await allowed.take()
    feed.close()


async def test_above_its_grants_a_user_hears_what_it_could_list(feed: Feed, client: Peer) -> None:
    """It heard nothing there, so its granted znodes never updated. Other names stay hidden."""
    page = Page(feed, "/", "/a", who=(scope_identity({"/a/x": READ}),))
    page.hear()
    client.call(create("/a/hidden"))
    client.call(create("/hidden"))
    client.call(rq.Set("/a/x", b"new", -1))
    feed.tick()
    told = {path: (it["names"], it["entries"], it["partial"]) for path, it in page.dirs().items()}
    assert told == {"/": (["a"], [], True), "/a": (["x"], [], True)}

    client.call(rq.Set("/a/hidden", b"new", -1))
    feed.tick()
    assert not page.hear()

    client.call(rq.SetAcl("/a", (Acl(ALL, *MINE),), -1))
    client.call(rq.Set("/a/x", b"newer", -1))
    feed.tick()
    assert "/a" not in page.dirs()
    feed.close()


async def test_a_closed_directory_stays_closed_when_it_goes(feed: Feed, client: Peer) -> None:
    """The names of what was in it are news too."""
    client.call(rq.SetAcl("/a", (Acl(ALL & ~READ, "world", "anyone"),), -1))
    page = Page(feed, "/a")
    since = feed._now()
    page.hear()
    client.call(rq.Delete("/a/x", -1))
    client.call(rq.Delete("/a", -1))
    feed.tick()
    assert not page.hear()
    assert [kind for kind, _ in Page(feed, "/a", since=since).hear()] == ["open"]
    feed.close()


async def test_a_page_that_comes_back_hears_what_it_missed(
    feed: Feed, single: Single, client: Peer
) -> None:
    """Everything after its token, at once."""
    seen = Token(NodeAccess(single.node).event_history, single.node.reader.revision)
    client.call(rq.Set("/a/x", b"missed", -1))
    page = Page(feed, "/a", since=seen)
    told = page.hear()
    assert [kind for kind, _ in told] == ["open", "changes"]
    assert stat_of(told[1][1]["dirs"]["/a"]["entries"][0][1]).data_length == 6
    feed.close()


@pytest.mark.parametrize(("history", "revision"), [(99, 1), (1, 1), (None, 10**12)])
async def test_a_token_of_another_life_starts_the_page_over(feed, single, history, revision):
    """From before a restore, from any other bootstrap, or ahead of this cluster."""
    since = Token(history or NodeAccess(single.node).event_history, revision)
    page = Page(feed, "/a", since=since)
    assert [kind for kind, _ in page.hear()] == ["open", "reset"]
    feed.close()


async def test_too_much_at_once_is_said_to_be(
    feed: Feed, client: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Of all that is followed: the page looks at the rows in its sight."""
    monkeypatch.setattr(changes, "LOOK_MAX", 3)
    page = Page(feed, "/", "/a")
    page.hear()
    for _ in range(4):
        client.call(rq.Set("/a/x", b"", -1))
    feed.tick()
    told = page.dirs()
    assert {path: (news["entries"], news["more"]) for path, news in told.items()} == {
        "/": ([], True),
        "/a": ([], True),
    }
    feed.close()


async def test_of_much_news_of_one_directory_only_the_names_are_told(
    feed: Feed, client: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A page asks for those in its sight. The others are told as ever."""
    monkeypatch.setattr(changes, "ENTRIES_MAX", 2)
    page = Page(feed, "/", "/a")
    page.hear()
    for name in "pqr":
        client.call(create(f"/a/{name}"))
    feed.tick()
    told = page.dirs()
    assert told["/a"]["entries"] == []
    assert (told["/a"]["names"], told["/a"]["more"]) == (["p", "q", "r"], False)
    assert [name for name, _ in told["/"]["entries"]] == ["a"]
    feed.close()


async def test_a_tick_is_split_into_steps(
    feed: Feed, client: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever is written between them is told now or by the next tick, and nothing is lost."""
    monkeypatch.setattr(changes, "LOOK_A_STEP", 2)
    monkeypatch.setattr(feeds, "PAGES_A_STEP", 1)
    early, leaving = Page(feed, "/a"), Page(feed, "/a")
    for page in (early, leaving):
        page.hear()
    for name in "pqrst":
        client.call(create(f"/a/{name}"))
    steps = feed.steps()
    next(steps)
    client.call(create("/a/u"))
    late = Page(feed, "/a")
    late.hear()
    feed.leave(leaving.listener)

    assert len(list(steps)) == 3
    client.call(create("/a/v"))
    feed.tick()

    assert not leaving.hear()
    told = [name for _, data in early.hear() for name, _ in data["dirs"]["/a"]["entries"]]
    assert set(told) == set("pqrstuv")
    assert "v" in late.dirs()["/a"]["entries"][-1]
    feed.close()


async def reset(page: Page) -> list[dict[str, Any]]:
    """What it hears when it is told to start over; it must be, sooner or later."""
    while True:
        told = [data for kind, data in page.hear() if kind == "reset"]
        if told:
            return told
        await asyncio.sleep(0)


async def test_a_snapshot_installed_during_a_tick(
    feed: Feed, single: Single, client: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tree that the tick looks at is gone: pages start over, and hear of what follows."""
    monkeypatch.setattr(feeds, "TICK_S", 0.0)
    page = Page(feed, "/a")
    for number in range(5 * changes.LOOK_A_STEP):
        client.call(create(f"/a/{number}"))
    reader, looked = single.node.reader, changes.gather_steps

    def install(*arguments: Any) -> Any:
        """In the first pause."""
        steps = looked(*arguments)
        yield next(steps)
        single.node.on_installed()
        yield
        raise AssertionError("the tick went on")

    monkeypatch.setattr(changes, "gather_steps", install)
    assert len(await reset(page)) == 1
    assert single.node.reader is not reader

    monkeypatch.setattr(changes, "gather_steps", looked)
    client = single.client()
    client.call(rq.Set("/a/x", b"new", -1))
    while "/a" not in page.dirs():
        await asyncio.sleep(0)
    feed.close()


async def test_a_tick_that_fails(
    feed: Feed, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """It is in the log, and costs pages no more than what it would have told."""
    monkeypatch.setattr(feeds, "TICK_S", 0.0)
    page = Page(feed, "/a")
    with monkeypatch.context() as broken:
        broken.setattr(Feed, "steps", lambda _self: 1 // 0)
        await reset(page)
    assert "web UI feed failed" in caplog.text
    assert feed._task is not None
    feed.close()


async def test_a_page_that_reads_slowly_starts_over(feed: Feed, client: Peer) -> None:
    """Its messages are bounded; what it reads in the end is no half of the story."""
    page = Page(feed, "/a")
    for number in range(3 * feeds.WAITING_MAX):
        client.call(rq.Set("/a/x", b"%d" % number, -1))
        feed.tick()
    assert len(page.listener._messages) <= feeds.WAITING_MAX
    kinds = [kind for kind, _ in page.hear()]
    assert "reset" in kinds
    assert "open" not in kinds
    feed.close()


@pytest.mark.slow
async def test_many_pages_are_told_less_often(feed: Feed) -> None:
    """But often enough to know that the node is there."""
    assert feed.tick_s == feeds.TICK_S
    for _ in range(2 * feeds.PAGES_A_TICK):
        to_end(feed.join_in_steps(Listener([], ()), None))
    assert feed.tick_s == 2 * feeds.TICK_S
    for _ in range(100 * feeds.PAGES_A_TICK):
        to_end(feed.join_in_steps(Listener([], ()), None))
    assert feed.tick_s == feeds.QUIET_S
    feed.close()


async def test_the_pulse_beats_without_news(feed: Feed) -> None:
    """A page can tell silence from peace."""
    page = Page(feed, "/a")
    page.hear()
    feed.tick()
    page.listener._messages.clear()
    beats = 0
    for _ in range(int(2 * feeds.QUIET_S / feeds.TICK_S)):
        feed.tick()
        beats += len(page.listener._messages)
        page.listener._messages.clear()
    assert beats == 2
    feed.close()


async def test_nothing_is_looked_at_without_pages(
    feed: Feed, single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The task ends with the last page."""
    monkeypatch.setattr(feeds, "TICK_S", 0.0)
    page = Page(feed, "/a")
    task = feed._task
    assert task is not None
    feed.leave(page.listener)
    await task
    assert (len(feed), feed._task) == (0, None)


@pytest.mark.parametrize("text", ["", "x", "1", "g.1", "1.x", "."])
def test_what_is_no_token_is_none(text: str) -> None:
    """A page then hears from now on."""
    assert Token.parse(text) is None


def test_a_token_is_read_as_it_is_written() -> None:
    """Revisions in decimal, histories in hexadecimal."""
    assert Token.parse(str(Token(0xABC, 17))) == (0xABC, 17)


def test_what_is_no_longer_kept_is_not_guessed(single: Single) -> None:
    """Below the floor of history there is no answer."""
    reader = single.node.reader
    reader.floor = reader.revision
    assert gather(reader, reader.revision - 1) is None


async def read_events(house: House, query: str, until: str) -> list[tuple[str, dict[str, Any]]]:
    """Events of a stream up to the first ``until``."""
    raw = ""
    async with house.client.get(house.url(f"/page/feed{query}")) as answer:
        assert (answer.status, answer.content_type) == (200, "text/event-stream")
        while not raw.endswith("\n\n") or f"event: {until}" not in raw:
            raw += (await answer.content.readany()).decode()
    return messages_of(raw)


async def test_the_stream_is_served(house: House) -> None:
    """Open, then the pulse: who leads, and whether the others can be reached."""
    told = await read_events(house, "?dir=/&dir=/zookeeper", "pulse")
    assert [kind for kind, _ in told][:2] == ["open", "pulse"]
    pulse = told[1][1]
    assert (pulse["node"], pulse["leader"], pulse["leads"], pulse["ready"]) == (1, 1, True, True)
    assert [member["id"] for member in pulse["members"]] == [1]


async def test_bad_directories_are_refused(house: House) -> None:
    """In words, as everywhere."""
    for query in ("?dir=a", "?dir=/a//b", "?" + "&".join(["dir=/a"] * 201)):
        async with house.client.get(house.url(f"/page/feed{query}")) as answer:
            assert answer.status == 400
            assert (await answer.json())["code"] == "bad-arguments"


@pytest.mark.slow
async def test_pages_are_bounded(house: House, monkeypatch: pytest.MonkeyPatch) -> None:
    """One too many is told to come again."""
    monkeypatch.setattr("coord.server.http.ui.feed_stream.PAGES_MAX", 1)
    async with house.client.get(house.url("/page/feed")) as first:
        assert first.status == 200
        async with house.client.get(house.url("/page/feed")) as second:
            assert second.status == 503
    async with asyncio.timeout(10):
        while True:
            async with house.client.get(house.url("/page/feed")) as third:
                if third.status == 200:
                    break


@pytest.mark.parametrize("ended_by", ["client", "server", "timeout"])
async def test_an_ended_stream_is_freed_without_the_cycle_collector(
    house: House, monkeypatch: pytest.MonkeyPatch, ended_by: str
) -> None:
    """A server with thousands of connections seldom runs a full collection."""
    serve, held = feed_stream._serve, []

    def observed(request: Any, services: Any, feed: Feed, listener: Listener, since: Any) -> Any:
        held.extend(map(weakref.ref, (listener, request, asyncio.current_task())))
        return serve(request, services, feed, listener, since)

    monkeypatch.setattr(feed_stream, "_serve", observed)
    monkeypatch.setattr(feeds, "QUIET_S", 0.01)
    if ended_by == "timeout":
        monkeypatch.setattr(feed_stream, "STREAM_S", 0.05)
    gc.disable()
    try:
        url = house.url("/page/feed?dir=/")
        async with house.client.get(url, headers={"Connection": "close"}) as answer:
            await answer.content.readany()
            assert held
            if ended_by == "server":
                held[0]().end()
            if ended_by != "client":
                await answer.read()
        await until(lambda: all(it() is None for it in held))
    finally:
        gc.enable()
