"""Small directories are read once, and a cached list is never stale."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.errors import NoAuthError
from coord.node.gateway.reads import short_listings
from coord.store.query.reader import TreeReader
from tests.support.node import zookeeper as zk
from tests.support.node.single import Single, create

LIST = rq.Children("/d", False, 1, "", 0, 0)


@pytest.fixture
def single():
    """A server with the directory /d, which holds a and b."""
    single = Single()
    writer = single.client()
    for path in ("/d", "/d/a", "/d/b"):
        writer.call(create(path))
    return single


def zookeeper_names(peer):
    """List /d over ZooKeeper's protocol."""
    reader = peer.ok(zk.children("/d")).reader()
    return reader.vector(reader.text)


@pytest.mark.uncompiled
def test_an_unchanged_directory_is_read_once(single, monkeypatch):
    """Both protocols share one list."""
    scans, children = [], TreeReader.children
    monkeypatch.setattr(
        TreeReader, "children", lambda *it, **more: scans.append(it) or children(*it, **more)
    )
    native, other = single.client(), zk.zoo(single)
    for _ in range(3):
        assert native.call(LIST).body[0] == zookeeper_names(other) == ["a", "b"]
    assert len(scans) == 1


@pytest.mark.parametrize(
    ("writes", "expected"),
    [
        ([create("/d/c")], ["a", "b", "c"]),
        ([rq.Delete("/d/a", -1)], ["b"]),
        ([rq.Multi((rq.Delete("/d/a", -1), create("/d/c")))], ["b", "c"]),
        (
            [rq.Delete(it, -1) for it in ("/d/a", "/d/b", "/d")]
            + [create(it) for it in ("/d", "/d/x", "/d/y")],
            ["x", "y"],
        ),
    ],
)
def test_a_change_of_the_children_invalidates_the_cached_list(single, writes, expected):
    native, other = single.client(), zk.zoo(single)
    assert zookeeper_names(other) == ["a", "b"]
    for write in writes:
        native.call(write)
    assert native.call(LIST).body[0] == zookeeper_names(other) == expected


def test_a_cached_list_respects_limits_and_the_acl(single):
    """Only the names are shared between callers."""
    native = single.client()
    native.call(LIST)
    page = native.call(LIST._replace(limit=1)).body
    assert (page[0], page[2]) == (["a"], True)
    native.call(rq.SetAcl("/d", (Acl(ALL, "ip", "192.0.2.9"),), -1))
    assert native.call(LIST).code == NoAuthError.code


@pytest.mark.uncompiled
def test_the_cache_is_bounded(single, monkeypatch):
    """A full cache evicts older lists to store the newest."""
    monkeypatch.setattr(short_listings, "CACHE_BYTES_MAX", 1_000)
    cache, reader = short_listings.ShortListings(), TreeReader(single.store.tree)
    for path in ("/d", "/d/a", "/d/b", "/d", "/d"):
        listing = cache.read(reader, path)
        assert cache.cached(path, listing.stat) is listing
        assert 0 < cache.size <= 1_000


@pytest.mark.uncompiled
def test_a_few_huge_names_are_read_in_slices(monkeypatch):
    """A directory counts as small by its size in bytes, not only by its number of children."""
    single = Single()
    single.pass_ms(3_000)
    peer, native = zk.zoo(single), single.client()
    names = [f"{number:02}" + "n" * 300_000 for number in range(12)]
    for path in ["/d", *[f"/d/{name}" for name in names]]:
        peer.ok(zk.create(path))
    sizes, children = [], TreeReader.children

    def counted(*arguments, **options):
        found = children(*arguments, **options)
        sizes.append(len(found[0]))
        return found

    monkeypatch.setattr(TreeReader, "children", counted)
    assert zookeeper_names(peer) == names
    assert names[-1].encode() in peer.ok(zk.multi_read(zk.children("/d"))).body
    assert native.call(LIST._replace(after=names[0])).body[0] == names[1:]
    page = native.call(LIST._replace(limit=10)).body
    assert (page[0], page[2]) == (names[:4], True)
    assert max(sizes) == 4
