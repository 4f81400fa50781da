"""A long multiRead is read in slices and shows one revision."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.node.gateway.reads import listings
from coord.store.query.reader import TreeReader
from tests.support.node import zookeeper as zk
from tests.support.node.single import Single, create, put
from tests.support.node.stepping import ONE_STEP, fill, growth, iterate, until

pytestmark = pytest.mark.uncompiled


@pytest.fixture
def gets(monkeypatch):
    """The paths whose values were read."""
    paths, get = [], TreeReader.get
    monkeypatch.setattr(TreeReader, "get", lambda self, path: paths.append(path) or get(self, path))
    return paths


@pytest.fixture
def scans(monkeypatch):
    """An entry for each page of child names that was read. Pages are short."""
    pages, children = [], TreeReader.children
    monkeypatch.setattr(listings, "LISTED_AT_ONCE", 10)
    monkeypatch.setattr(
        TreeReader, "children", lambda *it, **more: pages.append(it) or children(*it, **more)
    )
    return pages


def results(reply):
    """Each result of a multiRead: the value, the child names, or the error code."""
    reader, found = reply.reader(), []
    while True:
        kind, is_done, code = reader.i32(), reader.flag(), reader.i32()
        if is_done:
            return found
        if kind == 8:
            found.append(reader.vector(reader.text))
            continue
        found.append(reader.i32() if kind == -1 else reader.buffer())
        if code == 0:
            reader.stat()


@pytest.mark.parametrize(
    ("value", "count", "most"),
    [(b"old", 5_000, 500), (bytes(1_000_000), 20, 2)],
    ids=["many", "large"],
)
def test_slices_are_bounded_and_show_one_revision(gets, value, count, most):
    """A write that is applied between two slices is not seen."""
    single = Single(step_ms=ONE_STEP)
    writer, peer = single.client(), zk.zoo(single)
    writer.call(create("/a", value))
    writer.call(rq.Create("/private", b"", (Acl(ALL, "ip", "192.0.2.9"),), 0, 0))
    (xid,) = peer.send(zk.multi_read(*[zk.get("/a")] * count, zk.get("/no"), zk.get("/private")))
    assert len(gets) <= most
    iterate(single)
    (write,) = writer.send(put("/a", b"new"), acked=writer.seq)

    assert max(growth(single, lambda: len(gets))) <= most
    assert writer.reply(write).revision <= peer.reply(xid).zxid
    assert results(peer.reply(xid)) == [*[value] * count, -101, -102]
    assert not single.store.tree.pins


def test_long_multi_reads_hold_one_pin_at_a_time_and_keep_session_order():
    """A connection that closes during its read releases the pin."""
    single = Single(step_ms=ONE_STEP)
    single.client().call(create("/a", b"x"))
    long = zk.multi_read(*[zk.get("/a")] * 1_000)
    quitter, *peers = [zk.zoo(single) for _ in range(4)]
    quitter.send(long)
    xids = [peer.send(long, long, zk.get("/a")) for peer in peers]
    iterate(single)
    assert len(single.store.tree.pins) == 1
    single.node.gateway.lost(quitter.conn)
    while iterate(single):
        assert len(single.store.tree.pins) <= 1

    for peer, sent in zip(peers, xids, strict=True):
        assert [it.xid for it in peer.replies()] == sent
        assert results(peer.reply(sent[1])) == [b"x"] * 1_000
    assert not single.store.tree.pins


@pytest.mark.parametrize("count", [3, 300])
@pytest.mark.parametrize("first", [zk.children("/d"), zk.multi_read(zk.children("/d"))])
def test_child_lists_share_the_cache_of_get_children(scans, first, count):
    """Pulsar lists children only inside multiReads, each of which would otherwise read the whole
    directory again.
    """
    single = Single()
    names, peer = fill(single.client(), count), zk.zoo(single)
    peer.ok(first)
    scans.clear()

    for padding in (0, 500):
        request = zk.multi_read(*[zk.get("/d")] * padding, zk.children("/d"))
        assert results(peer.ok(request))[-1] == names
    assert not scans


@pytest.mark.slow
@pytest.mark.parametrize("change", ["child", "delete", "recreate"])
@pytest.mark.parametrize(
    ("count", "is_cached"), [(3, True), (300, True), (300, False)], ids=["short", "long", "unread"]
)
def test_child_lists_show_one_revision_and_leave_the_cache_current(scans, count, is_cached, change):
    single = Single(step_ms=ONE_STEP)
    writer, peer, other = single.client(), zk.zoo(single), zk.zoo(single)
    names, listing = fill(writer, count), zk.children("/d")
    deletes = [zk.delete(f"/d/{name}") for name in names] + [zk.delete("/d")]
    operations, expected = {
        "child": ([deletes[0], zk.create("/d/new")], [*names[1:], "new"]),
        "delete": (deletes, -101),
        "recreate": ([*deletes, zk.create("/d"), zk.create("/d/new")], ["new"]),
    }[change]
    if is_cached:
        peer.ok(listing)
    (xid,) = peer.send(zk.multi_read(listing, *[zk.get("/no")] * 8_000, listing))
    until(single, lambda: single.store.tree.pins)
    _, listed = other.send(zk.multi(*operations), listing)
    until(single, lambda: other.reply(listed))
    assert peer.reply(xid) is None
    single.run()

    first, *_, last = results(peer.reply(xid))
    assert first == last == names
    assert results(peer.ok(zk.multi_read(listing))) == [expected]


def test_a_long_list_is_finished_while_other_lists_fill_the_cache(scans, monkeypatch):
    """Restarting the list after each eviction would delay all other long multiReads."""
    monkeypatch.setattr(listings, "LISTINGS_KEPT", 1)
    single = Single(step_ms=ONE_STEP)
    names, peer, other = fill(single.client(), 300), zk.zoo(single), zk.zoo(single)
    other.ok(zk.multi(*(zk.create(f"/{name}") for name in names)))
    *_, last = other.send(*[zk.children("/")] * 200)
    (xid,) = peer.send(zk.multi_read(zk.children("/d")))
    until(single, lambda: peer.reply(xid))

    assert results(peer.reply(xid)) == [names]
    assert other.reply(last) is None
