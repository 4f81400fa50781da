"""Watches of ZooKeeper clients: triggers, order, removal, SetWatches and ACL checks."""

from __future__ import annotations

from typing import Final

import pytest

from coord.model.limits import PATH_BYTES_MAX
from tests.support.node.single import Single
from tests.support.node.single import get as native_get
from tests.support.node.stepping import ONE_STEP
from tests.support.node.zookeeper import (
    CHANGED,
    CHILDREN,
    CREATED,
    DELETED,
    Event,
    Reply,
    Request,
    add_watch,
    auth,
    check_watches,
    children,
    create,
    delete,
    exists,
    get,
    multi,
    put,
    remove_watches,
    set_acl,
    set_watches,
    zoo,
)

CHILD_KIND, DATA_KIND, ANY_KIND, PERSISTENT_KIND, RECURSIVE_KIND = 1, 2, 3, 4, 5
PERSISTENT: Final = 0
RECURSIVE: Final = 1
SECRET: Final = ((31, "digest", "u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ="),)
"""Allows only the user u with the password p."""


@pytest.fixture
def single() -> Single:
    """A new single-server cluster."""
    return Single()


# --- one-shot watches -----------------------------------------------------------------------------


def test_a_watch_fires_once_and_before_the_reply_that_shows_the_change(single: Single) -> None:
    peer = zoo(single)
    peer.ok(create("/a"))
    peer.ok(get("/a", watch=True))
    peer.link.received.clear()
    xids = peer.send(put("/a", b"1"), put("/a", b"2"))
    single.run()

    first, *replies = peer.link.received
    assert first == Event(CHANGED, "/a")
    assert [it.xid for it in replies if isinstance(it, Reply)] == xids


def test_an_event_comes_before_any_read_that_shows_the_change(single: Single) -> None:
    reader, writer = zoo(single), zoo(single)
    reader.call(exists("/a", watch=True))
    writer.ok(create("/a"))
    reader.ok(get("/a"))

    event, reply = reader.link.received[-2:]
    assert event == Event(CREATED, "/a")
    assert isinstance(reply, Reply)


@pytest.mark.uncompiled
def test_a_commit_is_sent_to_peers_before_many_local_watchers_are_notified(
    single, monkeypatch
) -> None:
    """Otherwise watchers on other servers would wait until this server has notified all of its
    clients.
    """
    crowd = [zoo(single) for _ in range(200)]
    crowd[0].ok(create("/a"))
    written: list[int] = []
    monkeypatch.setattr(
        single.node.driver.outbox,
        "send_deferred",
        lambda: written.append(sum(it.link.writes for it in crowd)),
    )
    for peer in crowd[:3]:
        peer.ok(get("/a", watch=True))
    crowd[0].ok(put("/a", b"1"))
    for peer in crowd:
        peer.ok(get("/a", watch=True))
    before = sum(peer.link.writes for peer in crowd)
    crowd[0].ok(put("/a", b"2"))

    assert written == [before]


@pytest.mark.parametrize(
    ("ask", "cause", "events"),
    [
        (get("/a", watch=True), put("/a", b""), [Event(CHANGED, "/a")]),
        (get("/a", watch=True), delete("/a"), [Event(DELETED, "/a")]),
        (get("/a", watch=True), create("/a/b"), []),
        (get("/a", watch=True), set_acl("/a", ((31, "world", "anyone"),)), []),
        (children("/a", watch=True), create("/a/b"), [Event(CHILDREN, "/a")]),
        (children("/a", watch=True), delete("/a"), [Event(DELETED, "/a")]),
        (children("/a", watch=True), put("/a", b""), []),
        (exists("/b", watch=True), create("/b"), [Event(CREATED, "/b")]),
        (exists("/a", watch=True), put("/a", b""), [Event(CHANGED, "/a")]),
        (get("/no", watch=True), create("/no"), []),
        (children("/no", watch=True), create("/no"), []),
        (exists("/a", watch=True), create("/a"), []),
    ],
)
def test_each_kind_of_watch_fires_only_for_its_kinds_of_change(
    single: Single, ask: Request, cause: Request, events: list[Event]
) -> None:
    """On a missing znode, only exists sets a watch."""
    peer = zoo(single)
    peer.ok(create("/a"))
    peer.call(ask)
    peer.call(cause)

    assert peer.events() == events


def test_a_data_and_a_child_watch_on_a_deleted_znode_yield_one_deleted_event(
    single: Single,
) -> None:
    peer = zoo(single)
    peer.ok(create("/a"))
    peer.ok(create("/a/b"))
    for ask in (get("/a/b", watch=True), children("/a/b", watch=True), children("/a", watch=True)):
        peer.ok(ask)
    peer.ok(delete("/a/b"))

    assert peer.events() == [Event(DELETED, "/a/b"), Event(CHILDREN, "/a")]


def test_a_disconnect_removes_watches_of_all_kinds(single: Single) -> None:
    peer = zoo(single)
    peer.ok(create("/a"))
    peer.ok(get("/a", watch=True))
    peer.ok(add_watch("/a", PERSISTENT))
    peer.ok(add_watch("/", RECURSIVE))
    single.node.gateway.lost(peer.conn)

    assert single.node.registry.counts() == (0, 0, 0)


def test_native_and_zookeeper_watchers_are_notified_of_the_same_change(single: Single) -> None:
    peer, native = zoo(single), single.client()
    peer.ok(create("/a"))
    native.call(native_get("/a", watch=True))
    peer.ok(get("/a", watch=True))
    peer.ok(put("/a", b"1"))

    assert peer.events() == [Event(CHANGED, "/a")]
    assert native.link.received[-1].path == "/a"


# --- persistent -----------------------------------------------------------------------------------


def test_a_persistent_watch_fires_repeatedly_for_its_znode_and_child_list(
    single: Single,
) -> None:
    peer = zoo(single)
    peer.ok(add_watch("/a", PERSISTENT))
    for cause in (create("/a"), put("/a", b"1"), create("/a/b"), put("/a/b", b""), delete("/a/b")):
        peer.ok(cause)
    peer.ok(delete("/a"))

    assert peer.events() == [
        Event(CREATED, "/a"),
        Event(CHANGED, "/a"),
        Event(CHILDREN, "/a"),
        Event(CHILDREN, "/a"),
        Event(DELETED, "/a"),
    ]


def test_a_recursive_watch_reports_its_subtree_without_children_changed_events(
    single: Single,
) -> None:
    peer = zoo(single)
    peer.ok(add_watch("/a", RECURSIVE))
    for cause in (create("/a"), create("/a/b"), put("/a/b", b""), create("/ab"), delete("/a/b")):
        peer.ok(cause)

    assert peer.events() == [
        Event(CREATED, "/a"),
        Event(CREATED, "/a/b"),
        Event(CHANGED, "/a/b"),
        Event(DELETED, "/a/b"),
    ]


def test_one_change_is_one_event_however_many_watches_match(single: Single) -> None:
    """Persistent watches remain after a one-shot watch on the same path has fired."""
    peer = zoo(single)
    peer.ok(create("/a"))
    peer.ok(create("/a/b"))
    peer.ok(add_watch("/a/b", PERSISTENT))
    peer.ok(add_watch("/a/b", RECURSIVE))
    peer.ok(add_watch("/a", PERSISTENT))
    peer.ok(add_watch("/", RECURSIVE))
    peer.ok(get("/a/b", watch=True))
    peer.ok(children("/a/b", watch=True))
    peer.ok(children("/a", watch=True))
    peer.ok(put("/a/b", b"1"))
    assert peer.events() == [Event(CHANGED, "/a/b")]

    peer.ok(delete("/a/b"))
    assert peer.events() == [Event(DELETED, "/a/b"), Event(CHILDREN, "/a")]

    peer.ok(create("/a/b"))
    assert peer.events() == [Event(CREATED, "/a/b"), Event(CHILDREN, "/a")]


def test_each_change_of_a_multi_yields_an_event_in_order_before_the_reply(single: Single) -> None:
    peer = zoo(single)
    peer.ok(create("/a"))
    peer.ok(add_watch("/", RECURSIVE))
    peer.ok(get("/a", watch=True))
    peer.link.received.clear()
    peer.ok(multi(put("/a", b"1"), create("/a/b"), put("/a", b"2")))

    assert peer.link.received[:3] == [
        Event(CHANGED, "/a"),
        Event(CREATED, "/a/b"),
        Event(CHANGED, "/a"),
    ]


# --- removing and checking watches ----------------------------------------------------------------

ARMED: Final = {
    CHILD_KIND: children("/a", watch=True),
    DATA_KIND: get("/a", watch=True),
    PERSISTENT_KIND: add_watch("/a", PERSISTENT),
    RECURSIVE_KIND: add_watch("/a", RECURSIVE),
}


@pytest.mark.slow
@pytest.mark.parametrize("armed", ARMED)
@pytest.mark.parametrize(
    "asked", [CHILD_KIND, DATA_KIND, ANY_KIND, PERSISTENT_KIND, RECURSIVE_KIND]
)
def test_check_watches_and_remove_watches_match_only_the_requested_kind(
    single: Single, armed: int, asked: int
) -> None:
    """ANY_KIND matches every kind. A removed watch does not fire, and a check removes nothing."""
    peer, other = zoo(single), zoo(single)
    peer.ok(create("/a"))
    peer.ok(ARMED[armed])
    other.ok(ARMED[armed])
    err = 0 if asked in (armed, ANY_KIND) else -121

    assert peer.call(check_watches("/a", asked)).err == err
    assert peer.call(check_watches("/b", asked)).err == -121
    assert peer.call(remove_watches("/a", asked)).err == err
    assert peer.call(check_watches("/a", ANY_KIND)).err == (0 if err else -121)
    assert other.ok(check_watches("/a", ANY_KIND))

    other.ok(delete("/a"))
    assert peer.events() == ([Event(DELETED, "/a")] if err else [])
    assert other.events() == [Event(DELETED, "/a")]


def test_remove_watches_of_kind_any_removes_all_watches_on_the_path(single: Single) -> None:
    peer = zoo(single)
    peer.ok(create("/a"))
    for request in ARMED.values():
        peer.ok(request)
    peer.ok(remove_watches("/a", ANY_KIND))

    assert single.node.registry.counts() == (0, 0, 0)


# --- after a reconnect ----------------------------------------------------------------------------


def test_set_watches_fires_missed_events_before_its_reply_and_restores_the_rest(
    single: Single,
) -> None:
    peer = zoo(single)
    for path in ("/same", "/changed", "/gone", "/parent", "/list", "/quiet"):
        peer.ok(create(path))
    seen = peer.ok(exists("/")).zxid
    peer.ok(put("/changed", b""))
    peer.ok(delete("/gone"))
    peer.ok(create("/list/new"))
    peer.ok(create("/born"))
    peer.link.received.clear()
    peer.ok(
        set_watches(
            seen,
            data=["/same", "/changed", "/gone"],
            exist=["/born", "/unborn"],
            child=["/quiet", "/list", "/gone"],
            persistent=["/parent"],
            recursive=["/parent"],
        )
    )

    *events, reply = peer.link.received
    assert events == [
        Event(CHANGED, "/changed"),
        Event(DELETED, "/gone"),
        Event(CREATED, "/born"),
        Event(CHILDREN, "/list"),
        Event(DELETED, "/gone"),
    ]
    assert isinstance(reply, Reply)
    assert reply.xid == -8

    peer.link.received.clear()
    for cause in (put("/same", b""), create("/unborn"), create("/quiet/x"), create("/parent/x")):
        peer.ok(cause)
    assert peer.events() == [
        Event(CHANGED, "/same"),
        Event(CREATED, "/unborn"),
        Event(CHILDREN, "/quiet"),
        Event(CREATED, "/parent/x"),
        Event(CHILDREN, "/parent"),
    ]


def test_a_long_set_watches_runs_in_steps_and_later_requests_wait(single: Single) -> None:
    peer, other = zoo(single), zoo(single)
    paths = [f"/{n}" for n in range(2_500)]
    single.hands.step_ms = ONE_STEP
    xids = peer.send(set_watches(0, exist=paths), exists("/0"))
    turns = 0
    while not peer.link.received:
        single.hands.soon.popleft()()
        other.send(exists("/"))
        turns += 1
    assert turns >= 2
    single.run()
    assert [it.xid for it in peer.replies()] == xids

    other.ok(create("/2499"))
    assert peer.events() == [Event(CREATED, "/2499")]


def test_a_disconnect_during_set_watches_leaves_no_watch(single: Single) -> None:
    peer = zoo(single)
    peer.send(set_watches(0, exist=[f"/{n}" for n in range(2_500)]))
    single.node.gateway.lost(peer.conn)
    single.run()

    assert single.node.registry.counts() == (0, 0, 0)


def test_watches_over_the_limit_are_rejected_and_existing_ones_remain(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error code is one that ZooKeeper clients recognize."""
    monkeypatch.setattr(single.node.registry, "_watches_max", 2)
    peer = zoo(single)
    assert peer.call(set_watches(0, exist=["/a", "/b", "/c"])).err == -127
    assert peer.call(add_watch("/d", PERSISTENT)).err == -127
    assert peer.call(exists("/a", watch=True)).err == -101
    peer.ok(create("/b"))

    assert peer.events() == [Event(CREATED, "/b")]


def test_a_watch_on_a_path_above_the_length_limit_is_rejected(single: Single) -> None:
    """Such a watch could never fire, and would only use memory."""
    peer = zoo(single, request_bytes_max=3 * PATH_BYTES_MAX)
    path = "/a" * PATH_BYTES_MAX

    assert peer.call(exists(path, watch=True)).err == -127
    assert peer.call(add_watch(path, RECURSIVE)).err == -127
    assert peer.call(set_watches(0, exist=[path])).err == -127
    assert single.node.registry.counts() == (0, 0, 0)


# --- ACL checks -----------------------------------------------------------------------------------


@pytest.mark.parametrize("mode", [PERSISTENT, RECURSIVE])
def test_add_watch_delivers_no_events_for_an_unreadable_znode(single: Single, mode: int) -> None:
    """The addWatch request itself checks no ACL, so each event must be checked."""
    owner, spy = zoo(single), zoo(single)
    spy.ok(add_watch("/a", mode))
    owner.ok(auth("digest", b"u:p"))
    owner.ok(add_watch("/a", mode))
    owner.ok(create("/a", acl=SECRET))
    owner.ok(put("/a", b"1"))
    owner.ok(create("/a/b", acl=SECRET))
    owner.ok(delete("/a/b"))
    owner.ok(delete("/a"))

    assert spy.events() == []
    below = (
        [Event(CHILDREN, "/a")] * 2
        if mode == PERSISTENT
        else [Event(CREATED, "/a/b"), Event(DELETED, "/a/b")]
    )
    assert owner.events() == [
        Event(CREATED, "/a"),
        Event(CHANGED, "/a"),
        *below,
        Event(DELETED, "/a"),
    ]


def test_a_children_changed_event_requires_read_permission_on_the_parent(single: Single) -> None:
    """This also holds if the parent is deleted in the same transaction."""
    owner, spy = zoo(single), zoo(single)
    owner.ok(auth("digest", b"u:p"))
    owner.ok(create("/open"))
    owner.ok(create("/shut", acl=SECRET))
    spy.ok(add_watch("/open", PERSISTENT))
    spy.ok(add_watch("/shut", PERSISTENT))
    owner.ok(create("/open/x", acl=SECRET))
    owner.ok(create("/shut/x"))
    owner.ok(multi(delete("/shut/x"), delete("/shut")))

    assert spy.events() == [Event(CHILDREN, "/open")]


def test_a_watch_does_not_fire_after_read_permission_is_revoked(single: Single) -> None:
    owner, spy = zoo(single), zoo(single)
    owner.ok(auth("digest", b"u:p"))
    owner.ok(create("/a"))
    spy.ok(get("/a", watch=True))
    owner.ok(set_acl("/a", SECRET))
    owner.ok(put("/a", b"1"))

    assert spy.events() == []


def test_set_watches_fires_no_events_for_unreadable_znodes(single: Single) -> None:
    """Otherwise a client could use it to probe for znodes."""
    owner, spy = zoo(single), zoo(single)
    owner.ok(auth("digest", b"u:p"))
    owner.ok(create("/a", acl=SECRET))
    spy.ok(set_watches(0, data=["/a"], exist=["/a"], child=["/a"]))

    assert spy.events() == []
