"""Writes of large values are spaced out while another session makes small writes."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, Acl
from coord.model.limits import MIB
from coord.node.gateway.bulk_pacer import PAUSE_MS_PER_MIB_MAX
from tests.node.single import Single, create, get, put

VALUE = bytes(MIB // 2)
LONG_ACL = (*OPEN, *(Acl(ALL, "digest", f"{n:0200}:x") for n in range(2_000)))


def slow_bulk_write(took_ms, *, is_alone=False):
    """A server that has just applied such a write, its client and another client."""
    single = Single()
    bulk, other = single.client(), single.client()
    bulk.call(create("/a", VALUE))
    (bulk if is_alone else other).call(create("/b"))
    single.hands.disk_works = False
    (xid,) = bulk.send(put("/a", VALUE))
    single.pass_ms(took_ms)
    single.hands.disk_works = True
    single.run()
    assert bulk.reply(xid).code == 0
    return single, bulk, other


@pytest.mark.parametrize(("took_ms", "pause_ms"), [(40, 40), (300, PAUSE_MS_PER_MIB_MAX // 4)])
def test_the_next_one_waits_as_long_as_the_last_took(took_ms, pause_ms):
    """Up to a limit that depends on its size, since a distant server is slow without load."""
    single, bulk, _ = slow_bulk_write(took_ms)

    (xid,) = bulk.send(put("/a", VALUE))
    single.pass_ms(pause_ms - 15)
    assert bulk.reply(xid) is None
    single.pass_ms(20)
    assert bulk.reply(xid).code == 0


def test_a_lone_writer_is_not_delayed():
    """Not even by its own small writes, as in an import."""
    _, bulk, _ = slow_bulk_write(40, is_alone=True)

    assert bulk.call(put("/a", VALUE)).code == 0


@pytest.mark.uncompiled
def test_an_earlier_bulk_write_is_not_taken_for_a_small_one():
    """The pacer had not examined it, because it came through another server."""
    single = Single()
    bulk, other, pacer = single.client(), single.client(), single.node.gateway.admission.pacer
    pacer.on_accepted = lambda _session, _size: None

    other.call(create("/a", VALUE))
    assert not pacer.is_contended(bulk.conn.session)
    other.call(create("/b"))
    assert pacer.is_contended(bulk.conn.session)


def test_other_writes_pass_a_paused_one():
    """Those that fill the window and join the line behind it, too."""
    single, bulk, other = slow_bulk_write(40)

    (paused,) = bulk.send(put("/a", VALUE))
    xids = other.send(*[put("/b", bytes(100_000))] * 10)
    single.run()

    assert [other.reply(xid).code for xid in xids] == [0] * 10
    assert bulk.reply(paused) is None


def test_a_paused_write_and_a_close_survive_a_hang_up():
    """Both were dropped, so the session kept its locks until it expired."""
    single, bulk, other = slow_bulk_write(40)
    session = bulk.conn.session
    bulk.send(put("/b", bytes(200_000)), rq.Close())

    single.node.gateway.lost(bulk.conn)
    single.run()

    assert len(other.call(get("/b")).body[0]) == 200_000
    assert single.store.machine.sessions.get(session) is None


@pytest.mark.parametrize(("busy_ms", "paused_ms"), [(80, 80), (900, PAUSE_MS_PER_MIB_MAX // 2)])
def test_a_pause_outlasts_the_bulk_write_of_another_server(busy_ms, paused_ms):
    """Within its limit, so that no server starves. They used to send theirs together."""
    single, bulk, _ = slow_bulk_write(40)
    end_ms = single.hands.now_ms + busy_ms
    single.node.gateway.admission.pacer._unapplied_bytes = lambda: (
        MIB * (single.hands.now_ms < end_ms)
    )

    (xid,) = bulk.send(put("/a", VALUE))
    single.pass_ms(paused_ms - 15)
    assert bulk.reply(xid) is None
    single.pass_ms(20)
    assert bulk.reply(xid).code == 0


def test_the_first_one_is_followed_by_a_pause_too():
    """Small writes queued behind it, so none was seen until several had passed without a pause."""
    single = Single()
    bulk, other = single.client(), single.client()
    other.call(create("/a"))
    single.hands.disk_works = False
    first, second = bulk.send(put("/a", VALUE), put("/a", VALUE))
    single.pass_ms(40)
    single.hands.disk_works = True
    single.pass_ms(20)

    assert (bulk.reply(first).code, bulk.reply(second)) == (0, None)
    single.pass_ms(30)
    assert bulk.reply(second).code == 0


@pytest.mark.parametrize(
    "request_", [put("/missing", VALUE), put("/" + "x" * len(VALUE), b"")], ids=["failed", "path"]
)
def test_failed_writes_and_long_paths_are_paced_too(request_):
    """They fill the log like any other bulk write."""
    single, bulk, other = slow_bulk_write(0)
    bulk.call(create("/" + "x" * len(VALUE)))
    other.call(put("/b", b""))
    single.hands.disk_works = False
    (first,) = bulk.send(request_)
    single.pass_ms(40)
    single.hands.disk_works = True
    single.run()

    (second,) = bulk.send(request_)
    single.pass_ms(20)
    assert bulk.reply(first) is not None
    assert bulk.reply(second) is None
    single.pass_ms(30)
    assert bulk.reply(second) is not None


def with_long_acl():
    """A server whose /a has an ACL of about 400 kB, a client, and another that has just written."""
    single = Single(feature_level=2)
    bulk, other = single.client(), single.client()
    assert bulk.call(rq.Create("/a", b"", LONG_ACL, 0, 0)).code == 0
    other.call(create("/b"))
    return single, bulk, other


@pytest.mark.parametrize(
    "request_", [put("/a", b"x"), rq.Multi((put("/a", b"x"),)), rq.Delete("/a", -1)]
)
def test_a_short_write_that_stores_a_long_acl_is_paced(request_):
    """A pipeline of one-byte writes entered the log together and saturated the disks."""
    single, bulk, other = with_long_acl()
    single.hands.disk_works = False
    first, second = bulk.send(put("/a", b"x"), request_)
    single.pass_ms(40)
    single.hands.disk_works = True
    single.pass_ms(20)

    assert (bulk.reply(first).code, bulk.reply(second)) == (0, None)
    assert other.call(put("/b", b"x")).code == 0
    single.pass_ms(30)
    assert bulk.reply(second).code == 0


@pytest.mark.parametrize(
    "requests", [[rq.SetAcl("/a", OPEN, -1)], [rq.Delete("/a", -1), create("/a")]]
)
def test_writes_are_light_again_once_the_long_acl_is_gone(requests):
    """They are accepted together."""
    single, bulk, _ = with_long_acl()
    assert all(bulk.call(it).code == 0 for it in requests)
    single.hands.disk_works = False

    bulk.send(*[put("/a", b"x")] * 10)
    single.run()

    assert len(bulk.conn.in_flight) == 10
