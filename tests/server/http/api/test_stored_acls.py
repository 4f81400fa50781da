"""HTTP requests load long ACLs in steps, even if there are more than the server caches.

The ``measure`` fixture asserts that no iteration of the event loop indexes a whole ACL.
"""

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
]
ENTRIES = 2_000
NAMES = [str(n) for n in range(10)]


def long_acl(name):
    """A long ACL that grants access to no client."""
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
async def test_a_child_listing_loads_long_acls_in_steps(api, peer, measure, is_past):
    """A Stat at a past revision needs the former ACL too."""
    query = f"?revision={api.single.node.reader.revision}" if is_past else ""
    peer.call(rq.SetAcl("/d/0", long_acl("new") + OPEN, -1))
    measure()
    found = await api.get(f"/v1/children/d{query}")
    assert [it["name"] for it in found["children"] if it["stat"]] == NAMES


@pytest.mark.slow
async def test_a_search_loads_long_acls_in_steps(api, peer, measure):
    """Each page checks the ACLs of all ancestors of its cursor, which here do not fit in
    the cache.
    """
    path = "/d/9"
    for name in NAMES:
        path += "/deep"
        peer.call(rq.Create(path, b"", long_acl(f"deep{name}") + OPEN, 0, 0))
    measure()
    found = await api.get("/v1/search?q=child&under=/d")
    assert [it["path"] for it in found["found"]] == [f"/d/{name}/child" for name in NAMES]


@pytest.mark.slow
@pytest.mark.usefixtures("peer")
async def test_a_service_listing_loads_long_acls_in_steps_and_omits_a_denied_member(api, measure):
    measure()
    (listed,) = (await api.get("/v1/services"))["services"]
    for service in (listed, await api.get("/v1/services/d")):
        assert [it["name"] for it in service["members"]] == NAMES


@pytest.mark.usefixtures("peer")
async def test_a_denied_recursive_delete_loads_long_acls_in_steps_and_deletes_nothing(api, measure):
    measure()
    await api.refused("DELETE", "/v1/nodes/d?recursive=true")
    assert api.single.node.reader.stat("/d/9/child")


@pytest.mark.slow
async def test_a_history_listing_loads_the_long_acl_of_each_change_in_steps(api, peer, measure):
    for name in NAMES:
        peer.call(rq.SetAcl("/d", long_acl(name) + OPEN, -1))
    measure()
    assert len((await api.get("/v1/history/d"))["changes"]) == 11


@pytest.mark.slow
@pytest.mark.parametrize("is_joining", [False, True])
async def test_the_ui_feed_omits_the_stat_of_a_znode_whose_acl_changes_after_the_check(
    api, peer, measure, is_joining
):
    """/d/0 becomes unreadable while the feed is loading the ACLs of its siblings."""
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
