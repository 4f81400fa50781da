"""The feed of live updates for the web UI: its messages, access checks and limits.

A page is a browser tab that subscribes to directories, that is, to znodes and their children.
"""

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
    """Decode a Stat from the feed's format."""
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
    """A client that makes changes."""
    return single.client()


@pytest.fixture
async def feed(single: Single) -> Feed:
    """A feed whose ticks the test triggers."""
    return Feed(NodeAccess(single.node))


async def test_a_page_receives_changes_only_for_the_directories_it_subscribed_to(
    feed: Feed, client: Peer
) -> None:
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


async def test_many_changes_of_one_znode_are_coalesced_into_its_latest_stat(
    feed: Feed, client: Peer
) -> None:
    page = Page(feed, "/a")
    page.hear()
    for number in range(50):
        client.call(rq.Set("/a/x", b"%d" % number, -1))
    feed.tick()
    [[_, numbers]] = page.dirs()["/a"]["entries"]
    assert stat_of(numbers).version == 50
    feed.close()


async def test_a_create_or_delete_is_also_reported_as_a_change_of_the_parent(
    feed: Feed, client: Peer
) -> None:
    """The parent's row shows its number of children."""
    page = Page(feed, "/", "/a")
    page.hear()
    client.call(create("/a/y"))
    client.call(rq.Delete("/a/x", -1))
    feed.tick()
    told = page.dirs()
    assert [name for name, _ in told["/"]["entries"]] == ["a"]
    assert {name: stat is None for name, stat in told["/a"]["entries"]} == {"x": True, "y": False}
    feed.close()


async def test_a_deleted_directory_is_reported_with_a_null_stat(feed: Feed, client: Peer) -> None:
    page = Page(feed, "/a")
    page.hear()
    client.call(rq.Delete("/a/x", -1))
    client.call(rq.Delete("/a", -1))
    feed.tick()
    assert page.dirs()["/a"]["stat"] is None
    feed.close()


async def test_a_directory_without_children_is_reported_when_it_is_created_or_deleted(
    feed: Feed, client: Peer
) -> None:
    page = Page(feed, "/a/x")
    page.hear()
    for request, exists in ((rq.Delete("/a/x", -1), False), (create("/a/x"), True)):
        client.call(request)
        feed.tick()
        assert (page.dirs()["/a/x"]["stat"] is not None) is exists
    feed.close()


async def test_a_single_znode_is_reported_only_when_it_changes_and_only_if_it_is_readable(
    feed: Feed, client: Peer
) -> None:
    page = Page(feed, znodes=["/a/x", "/b"])
    page.hear()
    feed.tick()
    [(kind, states)] = page.hear()
    assert (kind, stat_of(states["/a/x"]).version, states["/b"]) == ("znodes", 0, None)
    client.call(rq.SetAcl("/a/x", (Acl(ALL & ~READ, "world", "anyone"),), -1))
    feed.tick()
    assert page.hear() == [("znodes", {"/a/x": "denied", "/b": None})]
    client.call(rq.Set("/a/x", b"secret", -1))
    feed.tick()
    assert not page.hear()
    feed.close()


async def test_a_page_without_read_permission_on_the_directory_is_told_only_that(
    feed: Feed, client: Peer
) -> None:
    allowed = Listener(["/a"], (MINE,))
    to_end(feed.join_in_steps(allowed, None))
    page = Page(feed, "/a")
    page.hear()
    client.call(rq.SetAcl("/a", (Acl(ALL, *MINE),), -1))
    client.call(rq.Set("/a/x", b"secret", -1))
    feed.tick()
    assert page.hear() == [("access", {"/a": False})]
    assert b"changes" in await allowed.take()

    client.call(rq.Set("/a/x", b"newer", -1))
    feed.tick()
    assert not page.hear()
    feed.close()


async def test_above_a_users_grants_only_names_that_lead_to_a_grant_are_reported(
    feed: Feed, client: Peer
) -> None:
    """Without these reports, the granted znodes would never update in the UI."""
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
    told = dict(page.hear())
    assert told["access"] == {"/a": False}
    assert "/a" not in told["changes"]["dirs"]
    feed.close()


async def test_deleting_an_unreadable_directory_does_not_reveal_its_children(
    feed: Feed, client: Peer
) -> None:
    client.call(rq.SetAcl("/a", (Acl(ALL & ~READ, "world", "anyone"),), -1))
    page = Page(feed, "/a")
    since = feed._now()
    page.hear()
    client.call(rq.Delete("/a/x", -1))
    client.call(rq.Delete("/a", -1))
    feed.tick()
    assert not page.hear()
    assert Page(feed, "/a", since=since).hear()[1:] == [("access", {"/a": False})]
    feed.close()


async def test_a_page_that_resumes_with_a_token_receives_the_missed_changes(
    feed: Feed, single: Single, client: Peer
) -> None:
    seen = Token(NodeAccess(single.node).event_history, single.node.reader.revision)
    client.call(rq.Set("/a/x", b"missed", -1))
    page = Page(feed, "/a", since=seen)
    told = page.hear()
    assert [kind for kind, _ in told] == ["open", "changes"]
    assert stat_of(told[1][1]["dirs"]["/a"]["entries"][0][1]).data_length == 6
    feed.close()


@pytest.mark.parametrize(("history", "revision"), [(99, 1), (1, 1), (None, 10**12)])
async def test_a_token_from_another_history_or_a_future_revision_causes_a_reset(
    feed, single, history, revision
):
    """A restore or another bootstrap gives a different history id."""
    since = Token(history or NodeAccess(single.node).event_history, revision)
    page = Page(feed, "/a", since=since)
    assert [kind for kind, _ in page.hear()] == ["open", "reset"]
    feed.close()


async def test_too_many_changes_in_one_tick_set_the_more_flag_on_every_directory(
    feed: Feed, client: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The page then reloads its visible rows."""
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


async def test_a_directory_with_many_changed_children_reports_only_their_names(
    feed: Feed, client: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The page fetches the visible ones. Other directories are reported in full."""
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


async def test_writes_between_the_steps_of_a_tick_are_not_lost(
    feed: Feed, client: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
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
    """Wait until the page receives ``reset`` events, and return their data."""
    while True:
        told = [data for kind, data in page.hear() if kind == "reset"]
        if told:
            return told
        await asyncio.sleep(0)


async def test_a_snapshot_installed_during_a_tick_resets_pages_and_updates_continue(
    feed: Feed, single: Single, client: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The snapshot replaces the tree that the tick is reading."""
    monkeypatch.setattr(feeds, "TICK_S", 0.0)
    page = Page(feed, "/a")
    for number in range(5 * changes.LOOK_A_STEP):
        client.call(create(f"/a/{number}"))
    reader, looked = single.node.reader, changes.gather_steps

    def install(*arguments: Any) -> Any:
        """Install a snapshot after the first step."""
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


async def test_a_failed_tick_is_logged_and_resets_pages_and_the_feed_keeps_running(
    feed: Feed, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(feeds, "TICK_S", 0.0)
    page = Page(feed, "/a")
    with monkeypatch.context() as broken:
        broken.setattr(Feed, "steps", lambda _self: 1 // 0)
        await reset(page)
    assert "web UI feed failed" in caplog.text
    assert feed._task is not None
    feed.close()


async def test_a_slow_page_gets_a_reset_when_its_message_queue_overflows(
    feed: Feed, client: Peer
) -> None:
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
async def test_the_tick_interval_grows_with_the_number_of_pages_up_to_a_limit(feed: Feed) -> None:
    """The limit lets pages still detect that the server is alive."""
    assert feed.tick_s == feeds.TICK_S
    for _ in range(2 * feeds.PAGES_A_TICK):
        to_end(feed.join_in_steps(Listener([], ()), None))
    assert feed.tick_s == 2 * feeds.TICK_S
    for _ in range(100 * feeds.PAGES_A_TICK):
        to_end(feed.join_in_steps(Listener([], ()), None))
    assert feed.tick_s == feeds.QUIET_S
    feed.close()


async def test_an_idle_feed_sends_a_periodic_heartbeat(feed: Feed) -> None:
    """A page can then distinguish an idle server from a lost connection."""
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


async def test_the_feed_task_ends_when_the_last_page_leaves(
    feed: Feed, single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feeds, "TICK_S", 0.0)
    page = Page(feed, "/a")
    task = feed._task
    assert task is not None
    feed.leave(page.listener)
    await task
    assert (len(feed), feed._task) == (0, None)


@pytest.mark.parametrize("text", ["", "x", "1", "g.1", "1.x", "."])
def test_parsing_a_malformed_token_returns_none(text: str) -> None:
    assert Token.parse(text) is None


def test_a_token_round_trips_through_str_and_parse() -> None:
    assert Token.parse(str(Token(0xABC, 17))) == (0xABC, 17)


def test_gather_returns_none_for_a_compacted_revision(single: Single) -> None:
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


async def test_the_feed_route_sends_open_and_then_a_pulse_with_the_cluster_status(
    house: House,
) -> None:
    told = await read_events(house, "?dir=/&dir=/zookeeper", "pulse")
    assert [kind for kind, _ in told][:2] == ["open", "pulse"]
    pulse = told[1][1]
    assert (pulse["node"], pulse["leader"], pulse["leads"], pulse["ready"]) == (1, 1, True, True)
    assert [member["id"] for member in pulse["members"]] == [1]


async def test_the_feed_route_skips_an_invalid_single_znode(house: House) -> None:
    told = await read_events(house, "?znode=/a/../b&znode=/b", "znodes")
    assert dict(told)["znodes"] == {"/b": None}


async def test_the_feed_route_does_not_run_anonymously_for_a_user(house: House) -> None:
    async with house.client.get(house.url("/page/feed?user=ann")) as answer:
        assert answer.status == 401


async def test_invalid_or_too_many_directories_are_refused_with_400(house: House) -> None:
    for query in ("?dir=a", "?dir=/a//b", "?" + "&".join(["dir=/a"] * 201), "?" + "&znode=/a" * 4):
        async with house.client.get(house.url(f"/page/feed{query}")) as answer:
            assert answer.status == 400
            assert (await answer.json())["code"] == "bad-arguments"


@pytest.mark.slow
async def test_a_feed_stream_above_the_limit_gets_503_until_another_closes(
    house: House, monkeypatch: pytest.MonkeyPatch
) -> None:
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
