"""Watch events and their order relative to replies, with the native and the ZooKeeper protocol."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, READ, Acl
from coord.model.znode import CreateMode
from tests.system.behaviour.clients import (
    Client,
    children,
    create,
    delete,
    exists,
    get,
    multi,
    put,
    watch,
)
from tests.system.behaviour.conftest import NewClient
from tests.system.behaviour.wires import (
    PERSISTENT,
    RECURSIVE,
    Answer,
    Event,
    Opened,
    StopWatching,
)

CREATED, DELETED, DATA, CHILDREN = 1, 2, 3, 4
EPHEMERAL = int(CreateMode.EPHEMERAL)
ANYONE = Acl(ALL, "world", "anyone")


@pytest.fixture
def other(new: NewClient) -> Client:
    """A second client."""
    return new()


# --- one-shot watches -----------------------------------------------------------------------------


def test_a_data_watch_fires_once(client: Client, other: Client) -> None:
    client.ok(create("/a"))
    client.ok(get("/a", watch=True))
    other.ok(create("/a/child"))
    assert client.events() == []
    other.ok(put("/a", b"1"))
    other.ok(put("/a", b"2"))
    assert client.events() == [(DATA, "/a")]
    client.ok(exists("/a", watch=True))
    other.ok(delete("/a/child"))
    other.ok(delete("/a"))
    assert client.events() == [(DELETED, "/a")]


def test_exists_watch_on_a_missing_node_fires_when_it_is_created(
    client: Client, other: Client
) -> None:
    assert client.code(exists("/a", watch=True)) == -101
    other.ok(create("/b"))
    assert client.events() == []
    other.ok(create("/a"))
    assert client.events() == [(CREATED, "/a")]
    other.ok(put("/a", b"1"))
    assert client.events() == []


@pytest.mark.parametrize("read", [get, children])
def test_get_and_children_of_a_missing_node_set_no_watch(
    client: Client, other: Client, read: type
) -> None:
    assert client.code(read("/a", watch=True)) == -101
    other.ok(create("/a"))
    other.ok(create("/a/b"))
    other.ok(put("/a", b"1"))
    assert client.events() == []


def test_child_watch_fires_for_added_or_deleted_children_not_data_or_grandchildren(
    client: Client, other: Client
) -> None:
    client.ok(create("/a"))
    client.ok(create("/a/b"))
    client.ok(children("/a", watch=True))
    other.ok(put("/a", b"1"))
    other.ok(put("/a/b", b"1"))
    other.ok(create("/a/b/c"))
    assert client.events() == []
    other.ok(create("/a/d"))
    other.ok(create("/a/e"))
    assert client.events() == [(CHILDREN, "/a")]
    client.ok(children("/a", watch=True))
    other.ok(delete("/a/e"))
    assert client.events() == [(CHILDREN, "/a")]


def test_delete_sends_one_event_for_the_node_and_then_one_for_its_parent(
    client: Client, other: Client
) -> None:
    client.ok(create("/a"))
    client.ok(create("/a/b"))
    client.ok(get("/a/b", watch=True))
    client.ok(children("/a/b", watch=True))
    client.ok(children("/a", watch=True))
    other.ok(delete("/a/b"))
    assert client.events() == [(DELETED, "/a/b"), (CHILDREN, "/a")]


def test_child_watch_fires_when_the_watched_node_is_deleted(client: Client, other: Client) -> None:
    client.ok(create("/a"))
    client.ok(children("/a", watch=True))
    other.ok(delete("/a"))
    other.ok(create("/a"))
    other.ok(create("/a/b"))
    assert client.events() == [(DELETED, "/a")]


def test_created_event_precedes_the_children_event_of_the_parent(
    client: Client, other: Client
) -> None:
    client.ok(create("/a"))
    client.code(exists("/a/b", watch=True))
    client.ok(children("/a", watch=True))
    made = other.call(create("/a/b"))
    assert client.events() == [(CREATED, "/a/b"), (CHILDREN, "/a")]
    heard = [message for message in client.received if isinstance(message, Event)]
    assert {event.revision for event in heard} == {made.revision}


def test_watch_that_is_set_repeatedly_fires_once(client: Client, other: Client) -> None:
    client.ok(create("/a"))
    for _ in range(3):
        client.ok(get("/a", watch=True))
        client.ok(exists("/a", watch=True))
    other.ok(put("/a", b"1"))
    assert client.events() == [(DATA, "/a")]


def test_set_acl_fires_no_watch(client: Client, other: Client) -> None:
    client.ok(create("/a"))
    client.ok(get("/a", watch=True))
    client.ok(children("/a", watch=True))
    client.ok(watch("/a", PERSISTENT))
    other.ok(rq.SetAcl("/a", (ANYONE, Acl(READ, "ip", "127.0.0.1")), -1))
    assert client.events() == []


def test_a_failed_write_fires_nothing(client: Client, other: Client) -> None:
    client.ok(create("/a"))
    client.ok(get("/a", watch=True))
    client.ok(children("/a", watch=True))
    other.call(multi(put("/a", b"1"), create("/a/b"), rq.Check("/none", -1)))
    other.call(put("/a", b"1", 9))
    assert client.events() == []


def test_every_client_that_watches_a_node_gets_the_event(client: Client, new: NewClient) -> None:
    client.ok(create("/a"))
    many = [new() for _ in range(5)]
    for each in many:
        each.ok(get("/a", watch=True))
    client.ok(put("/a", b"1"))
    assert [each.events() for each in many] == [[(DATA, "/a")]] * 5
    assert client.events() == []


# --- order ----------------------------------------------------------------------------------------


def test_event_precedes_the_reply_to_the_write_that_caused_it(client: Client) -> None:
    client.ok(create("/a"))
    client.ok(get("/a", watch=True))
    (identity,) = client.send(put("/a", b"1"))
    client.answer(identity)
    event, answer = client.received[-2:]
    assert isinstance(event, Event)
    assert isinstance(answer, Answer)
    assert (event.kind, event.path, event.revision) == (DATA, "/a", answer.revision)


def test_events_and_replies_come_in_the_order_of_revisions(client: Client) -> None:
    for path in ("/a", "/b", "/c"):
        client.ok(create(path))
    client.ok(watch("/b", PERSISTENT))
    before = len(client.received)
    ids = client.send(*(put(path, b"1") for path in ("/a", "/b", "/c", "/b", "/a")))
    client.answer(ids[-1])
    new = client.received[before:]
    assert [type(message) for message in new] == [
        Answer, Event, Answer, Answer, Event, Answer, Answer,
    ]  # fmt: skip
    assert [message.id for message in new if isinstance(message, Answer)] == ids
    revisions = [m.revision for m in new if not isinstance(m, Opened)]
    assert revisions == sorted(revisions)


def test_an_event_comes_before_any_reply_that_shows_the_change(
    client: Client, other: Client
) -> None:
    client.ok(create("/a", b"old"))
    client.ok(get("/a", watch=True))
    (identity,) = other.send(put("/a", b"new"))
    reads = [client.call(get("/a"))]
    while client.progress() or reads[-1].body[0] == b"old":
        reads.append(client.call(get("/a")))
    (event,) = (message for message in client.received if isinstance(message, Event))
    heard_at = client.received.index(event)
    seen = [read.body[0] for read in reads]
    assert set(seen) == {b"old", b"new"}
    assert seen == [b"new" if client.received.index(read) > heard_at else b"old" for read in reads]
    assert event.revision == other.answer(identity).revision


def test_events_come_in_the_order_of_changes(client: Client, other: Client) -> None:
    client.ok(create("/r"))
    client.ok(watch("/r", RECURSIVE))
    ids = other.send(
        *(create(f"/r/{number}") for number in range(10)),
        *(put(f"/r/{number}", b"1") for number in reversed(range(10))),
        *(delete(f"/r/{number}") for number in range(10)),
    )
    other.answer(ids[-1])
    expected = [(CREATED, f"/r/{number}") for number in range(10)]
    expected += [(DATA, f"/r/{number}") for number in reversed(range(10))]
    expected += [(DELETED, f"/r/{number}") for number in range(10)]
    assert client.events() == expected


def test_events_of_a_transaction_are_in_operation_order_and_have_its_revision(
    client: Client, other: Client
) -> None:
    client.ok(create("/a"))
    client.ok(create("/b"))
    for path in ("/a", "/b", "/c"):
        client.call(exists(path, watch=True))
    client.ok(children("/", watch=True))
    answer = other.call(multi(put("/b", b"1"), create("/c"), delete("/a")))
    assert client.events() == [(DATA, "/b"), (CREATED, "/c"), (CHILDREN, "/"), (DELETED, "/a")]
    heard = [message for message in client.received if isinstance(message, Event)]
    assert {event.revision for event in heard} == {answer.revision}


# --- persistent watches ---------------------------------------------------------------------------


def test_persistent_watch_reports_node_and_child_changes_until_it_is_removed(
    client: Client, other: Client
) -> None:
    client.ok(watch("/a", PERSISTENT))
    for request in (
        create("/a"), put("/a", b"1"), put("/a", b"2"), create("/a/b"), put("/a/b", b"x"),
        create("/a/b/c"), delete("/a/b/c"), delete("/a/b"), delete("/a"), create("/a"),
    ):  # fmt: skip
        other.ok(request)
    assert client.events() == [
        (CREATED, "/a"), (DATA, "/a"), (DATA, "/a"), (CHILDREN, "/a"), (CHILDREN, "/a"),
        (DELETED, "/a"), (CREATED, "/a"),
    ]  # fmt: skip
    client.ok(StopWatching("/a"))
    other.ok(put("/a", b"3"))
    assert client.events() == []


def test_recursive_watch_reports_the_whole_subtree_without_children_events(
    client: Client, other: Client
) -> None:
    client.ok(watch("/a", RECURSIVE))
    for request in (
        create("/ab"), create("/a"), create("/a/b"), create("/a/b/c"), put("/a/b/c", b"1"),
        delete("/a/b/c"), delete("/a/b"), put("/a", b"1"), put("/ab", b"1"),
    ):  # fmt: skip
        other.ok(request)
    assert client.events() == [
        (CREATED, "/a"), (CREATED, "/a/b"), (CREATED, "/a/b/c"), (DATA, "/a/b/c"),
        (DELETED, "/a/b/c"), (DELETED, "/a/b"), (DATA, "/a"),
    ]  # fmt: skip
    client.ok(StopWatching("/a"))
    other.ok(put("/a", b"3"))
    assert client.events() == []


def test_recursive_watch_on_the_root_reports_descendants(client: Client, other: Client) -> None:
    client.ok(watch("/", RECURSIVE))
    other.ok(create("/a"))
    other.ok(create("/a/b"))
    assert client.events() == [(CREATED, "/a"), (CREATED, "/a/b")]


def test_closing_a_session_fires_watches_on_its_ephemerals_at_one_revision(
    client: Client, other: Client
) -> None:
    client.ok(create("/a"))
    other.ok(create("/a/x", mode=EPHEMERAL))
    other.ok(create("/a/y", mode=EPHEMERAL))
    client.ok(watch("/a", RECURSIVE))
    client.ok(exists("/a/x", watch=True))
    assert client.ok(StopWatching("/a")) == ()
    client.ok(children("/a", watch=True))
    closed = other.call(rq.Close())
    assert client.events() == [(DELETED, "/a/x"), (CHILDREN, "/a")]
    heard = [message for message in client.received if isinstance(message, Event)]
    assert {event.revision for event in heard} == {closed.revision}


# --- permissions ----------------------------------------------------------------------------------


def test_events_are_delivered_only_for_nodes_that_the_client_may_read(
    client: Client, other: Client
) -> None:
    """READ is checked when the event is delivered, not when the watch is set."""
    client.ok(watch("/a", RECURSIVE))
    other.ok(rq.Auth("digest", b"alice:secret"))
    other.ok(create("/a"))
    other.ok(create("/a/own", acl=(Acl(ALL, "auth", ""),)))
    other.ok(put("/a/own", b"1"))
    other.ok(create("/a/open"))
    assert client.events() == [(CREATED, "/a"), (CREATED, "/a/open")]
    client.ok(rq.Auth("digest", b"alice:secret"))
    other.ok(put("/a/own", b"2"))
    assert client.events() == [(DATA, "/a/own")]


# --- disconnects ----------------------------------------------------------------------------------


def test_watches_are_dropped_on_disconnect_and_can_be_set_again(
    client: Client, connect: NewClient
) -> None:
    dropped = connect()
    opened = dropped.open()
    client.ok(create("/a"))
    dropped.ok(get("/a", watch=True))
    dropped.ok(watch("/a", PERSISTENT))
    dropped.drop()

    again = connect()
    again.open(opened.session, opened.secret)
    client.ok(put("/a", b"1"))
    assert again.events() == []
    again.ok(get("/a", watch=True))
    client.ok(put("/a", b"2"))
    assert again.events() == [(DATA, "/a")]
