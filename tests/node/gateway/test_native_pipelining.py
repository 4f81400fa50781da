"""After a ``pipeline`` request, a native session's writes enter the log without waiting for its
earlier reads and watches. Replies keep their order.
"""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.errors import NoNodeError, NoSpaceError
from coord.model.limits import CONNECTION_OUTBOX_BYTES_MAX
from coord.protocol.native.client import Reply, StreamPush
from coord.raft.messages import ReadRequest
from tests.node.stored_acls import PATHS, World
from tests.support.node.single import Single, create, get, put
from tests.support.node.stepping import changes, fill, iterate
from tests.support.node.trio import Trio

WATCH = rq.Watch("/a", 1, True, None)
LIST = rq.ListWatch("/a", True, True)


def pipelined(server):
    peer = server.client()
    assert peer.call(rq.Pipeline()).code == peer.call(create("/a", b"old")).code == 0
    return peer


@pytest.fixture(params=[0, 1], ids=["idle", "busy"])
def peer(request):
    return pipelined(Single(step_ms=request.param))


def exchange(peer, *requests):
    """Return how many writes enter the log before any commits, and then the replies."""
    single = peer.single
    single.hands.disk_works, before = False, single.node.driver.log_end
    xids = peer.send(*requests)
    single.run()
    proposed = single.node.driver.log_end - before
    single.hands.disk_works = True
    single.run()
    return proposed, replies_in_order(peer, xids)


def replies_in_order(peer, xids):
    replies = [it for it in peer.link.received if type(it) is Reply and it.xid >= xids[0]]
    assert [it.xid for it in replies] == xids
    return replies


@pytest.mark.parametrize("read", [get("/a", 0), rq.Sync("/"), rq.WhoAmI(), WATCH, LIST])
def test_a_read_does_not_delay_the_proposal_of_later_writes(peer, read):
    proposed, replies = exchange(peer, *[put("/a", b"x"), read] * 10)
    assert proposed == 10
    assert [(it.code, it.revision) for it in replies[1::2]] == [
        (0, it.revision) for it in replies[::2]
    ]


@pytest.mark.parametrize("opening", [WATCH, LIST])
@pytest.mark.parametrize("is_congested", [False, True])
def test_a_watch_reports_the_writes_between_its_opening_and_closing(peer, opening, is_congested):
    peer.single.hands.disk_works = False
    xids = peer.send(put("/a", b"1"), opening, put("/a", b"2"))
    xids += peer.send(rq.Unwatch(xids[1]), put("/a", b"3"))
    peer.single.run()
    if is_congested:
        peer.single.node.gateway.congested(peer.conn)
    peer.single.hands.disk_works = True
    peer.single.run()
    assert peer.single.node.reader.get("/a")[0] == b"3"
    peer.single.node.gateway.drained(peer.conn)
    peer.single.run()
    replies_in_order(peer, xids)
    assert [type(it) for it in peer.link.received[-6:]] == [Reply] * 2 + [StreamPush] + [Reply] * 3
    assert [it.data for it in changes(peer)] == [b"2"]


def test_a_listing_between_a_delete_and_a_create_fails_with_no_node(peer):
    proposed, replies = exchange(peer, rq.Delete("/a", -1), LIST, create("/a"))
    assert (proposed, [it.code for it in replies]) == (2, [0, NoNodeError.code, 0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "proposed"),
    [
        (rq.ListWatch("/", True, False), 1),
        (rq.ListWatch("/", False, False), 2),
        (rq.Children("/d", False, 0, "", 0, 0), 1),
        (rq.Children("/d", False, 0, "", 10, 0), 2),
    ],
)
def test_only_a_long_listing_delays_later_writes(peer, read, proposed):
    fill(peer, 500)
    assert exchange(peer, put("/a", b"1"), read, put("/a", b"2"))[0] == proposed


@pytest.mark.slow
def test_a_listing_that_became_long_in_flight_does_not_see_a_later_write(peer):
    peer.single.hands.disk_works = False
    growth = rq.Multi(tuple(create(f"/a/{n}") for n in range(450)))
    proposed, replies = exchange(peer, growth, LIST, create("/a/last"))
    assert (proposed, len(replies[1].body[2])) == (2, 451)
    assert [it.path for it in changes(peer)] == ["/a/last"]


def test_listings_of_znodes_in_flight_do_not_overflow_a_congested_connection():
    single = Single()
    peer, single.hands.disk_works = pipelined(single), False
    creates = [create(f"/a/{n}", bytes(5_000)) for n in range(40)]
    xids = peer.send(*creates, *[LIST] * 100, put("/a", b"new"))
    single.node.gateway.congested(peer.conn)
    single.hands.disk_works = True
    single.run()
    listings = filter(None, map(peer.reply, xids[len(creates) : -1]))
    sent_bytes = sum(len(data) for it in listings for _, data, _ in it.body[2])
    assert sent_bytes < CONNECTION_OUTBOX_BYTES_MAX
    single.node.gateway.drained(peer.conn)
    single.run()
    assert {it.code for it in replies_in_order(peer, xids)} == {0}


def test_a_resumed_watch_replays_its_events_before_a_later_write(peer):
    resume = peer.single.store.machine.history_id, peer.single.node.reader.revision
    requests = put("/a", b"1"), WATCH._replace(resume=resume), put("/a", b"2")
    assert exchange(peer, *requests)[0] == 1
    assert [it.data for it in changes(peer)] == [b"1", b"2"]


def test_a_rejected_write_is_answered_after_an_earlier_linearizable_read(peer):
    peer.single.node.gateway.window.has_space = False
    _, replies = exchange(peer, get("/a", 0), put("/a", b""))
    assert [it.code for it in replies] == [0, NoSpaceError.code]


def test_a_stored_result_is_sent_after_an_earlier_read(peer):
    peer.seq -= 1
    proposed, replies = exchange(peer, get("/a", 0), create("/a", b"old"))
    assert (proposed, [it.code for it in replies]) == (0, [0, 0])


def test_a_write_does_not_wait_for_the_read_round_of_an_earlier_read():
    follower = Trio().follower
    peer, follower.drops = pipelined(follower), (ReadRequest,)
    xids = peer.send(get("/a", 0), put("/a", b"new"))
    follower.run()
    assert replies_in_order(peer, xids)[0].body[0] == b"old"


def test_a_linearizable_read_is_answered_even_if_a_later_write_cannot_commit():
    single = Single()
    peer, single.hands.disk_works = pipelined(single), False
    read, write = peer.send(get("/a", 0), put("/a", b"new"))
    single.run()
    assert (peer.reply(read).body[0], peer.reply(write)) == (b"old", None)


@pytest.mark.uncompiled
def test_a_long_read_is_answered_once_if_a_read_round_ends_while_it_runs(monkeypatch):
    world = World(monkeypatch)
    single = world.single
    peer = pipelined(single)
    xids = peer.send(get(PATHS[0], 0), put("/a", b""))
    while not world.loaded():
        assert iterate(single)
    list(single.node.reader.load_acl(PATHS[0]))
    single.hands.step_ms = 0
    single.node.gateway.dispatcher.serve_readers()
    single.run()
    assert [it.code for it in replies_in_order(peer, xids)] == [0, 0]
