"""HTTP requests on znodes with more long ACLs than the server caches load them in steps."""

from __future__ import annotations

from collections import Counter

import pytest

from coord.model import acl as acls
from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, Acl
from coord.model.recipes import MARKS
from coord.node.access import NodeAccess
from coord.server.http.ui.feed import Feed, Listener
from tests.server.http.ui.feed_page import Page
from tests.support.node.single import create, put

pytestmark = [
    pytest.mark.uncompiled,
    pytest.mark.parametrize("api", [{"feature_level": 2}], indirect=True, ids=[""]),
]
ENTRIES = 2_000
NAMES = [str(n) for n in range(10)]


def long_acl(name):
    """One that admits nobody."""
    return tuple(Acl(ALL, "digest", f"{name}-{n}:x") for n in range(ENTRIES))


@pytest.fixture
def peer(api):
    """Has created the service /d with NAMES, which anyone may use, and /d/denied."""
    peer = api.single.client()
    peer.call(create("/d", MARKS["group"]))
    for name in (*NAMES, "denied"):
        peer.call(rq.Multi((create(f"/d/{name}"), create(f"/d/{name}/child"))))
        peer.call(rq.SetAcl(f"/d/{name}", long_acl(name) + (OPEN if name in NAMES else ()), -1))
    return peer


@pytest.fixture
def measure(api, monkeypatch):
    """Call it to empty the cache. From then on, no turn may index a whole ACL."""
    indexed, add = Counter(), acls._add_to_index

    def counted(index, entries):
        indexed[api.iteration] += len(entries)
        add(index, entries)

    def start():
        acls._large.clear()
        api.slow_down()
        monkeypatch.setattr(acls, "_add_to_index", counted)

    yield start
    assert 0 < max(indexed.values()) < ENTRIES


@pytest.mark.slow
@pytest.mark.parametrize("is_past", [False, True])
async def test_children(api, peer, measure, is_past):
    """A past Stat needs the former ACL too."""
    query = f"?revision={api.single.node.reader.revision}" if is_past else ""
    peer.call(rq.SetAcl("/d/0", long_acl("new") + OPEN, -1))
    measure()
    found = await api.get(f"/v1/children/d{query}")
    assert [it["name"] for it in found["children"] if it["stat"]] == NAMES


@pytest.mark.slow
async def test_search(api, peer, measure):
    """Each page checks all ancestors of its cursor, which here do not fit in the cache."""
    path = "/d/9"
    for name in NAMES:
        path += "/deep"
        peer.call(rq.Create(path, b"", long_acl(f"deep{name}") + OPEN, 0, 0))
    measure()
    found = await api.get("/v1/search?q=child&under=/d")
    assert [it["path"] for it in found["found"]] == [f"/d/{name}/child" for name in NAMES]


@pytest.mark.slow
@pytest.mark.usefixtures("peer")
async def test_services(api, measure):
    """The denied member is left out."""
    measure()
    (listed,) = (await api.get("/v1/services"))["services"]
    for service in (listed, await api.get("/v1/services/d")):
        assert [it["name"] for it in service["members"]] == NAMES


@pytest.mark.usefixtures("peer")
async def test_recursive_delete(api, measure):
    """It is refused before anything is deleted."""
    measure()
    await api.refused("DELETE", "/v1/nodes/d?recursive=true")
    assert api.single.node.reader.stat("/d/9/child")


@pytest.mark.slow
async def test_history(api, peer, measure):
    """Every row has another ACL."""
    for name in NAMES:
        peer.call(rq.SetAcl("/d", long_acl(name) + OPEN, -1))
    measure()
    assert len((await api.get("/v1/history/d"))["changes"]) == 11


@pytest.mark.slow
@pytest.mark.parametrize("is_joining", [False, True])
async def test_the_feed_drops_a_decision_whose_acl_was_replaced(api, peer, measure, is_joining):
    """/d/0 is protected after its check, while later ACLs are loading."""
    feed = Feed(NodeAccess(api.single.node))
    page, since = Page(feed, "/d"), feed._now()
    peer.call(rq.Multi(tuple(put(f"/d/{name}", b"x") for name in NAMES)))
    measure()
    if is_joining:
        page.listener = Listener(["/d"], ())
    for step, _ in enumerate(
        feed.join_in_steps(page.listener, since) if is_joining else feed.steps()
    ):
        api.iteration += 1
        if step == 30:
            peer.call(rq.SetAcl("/d/0", long_acl("new")[:1], -1))
    told = page.hear()[-1][1]["dirs"]["/d"]
    feed.close()
    assert ([it[0] for it in told["entries"]], told["names"]) == (NAMES[1:], ["0"])
