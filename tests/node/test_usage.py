"""The usage request: its figures, pages, permissions and steps."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.errors import BadArgumentsError, NoAuthError, NoSpaceError
from coord.model.steps import to_end
from coord.node.gateway.auth.identity import digest_of
from coord.node.view import usage, walk
from coord.protocol.native.usage import Size, read_usage
from tests.support.node.accounts import REQUIRED, change, logged_in
from tests.support.node.single import Single, create, put
from tests.support.node.stepping import ONE_STEP, count_calls, fill, growth, write

PRIVATE = (Acl(ALL, "digest", digest_of("ann:pw")),)
LARGE = 100_000


async def measure(peer, path="/", depth=9, between_pages=lambda *_: None):
    """Read all pages."""

    async def ask(request):
        reply = peer.call(request)
        assert reply.code == 0, reply
        return reply.body

    return await read_usage(ask, path, depth, between_pages)


async def test_bytes_match_the_storage_quota_and_replaced_values_count_as_history():
    """A large value counts once, even if an ACL change refers to it."""
    single = Single()
    peer, machine = single.client(), single.store.machine
    before = machine.data_bytes
    write(peer, create("/a"), create("/a/big", bytes(LARGE)), create("/a/small", b"x"))
    total = (await measure(peer, "/a")).total
    assert total.znodes == 3
    assert total.bytes == pytest.approx(machine.data_bytes - before, abs=20)
    assert total.history_bytes < 1_000

    write(peer, rq.SetAcl("/a/big", (Acl(ALL, "ip", "198.51.100.7"),), -1))
    write(peer, put("/a/big", bytes(LARGE)))
    write(peer, rq.Delete("/a/big", -1))
    found = await measure(peer, "/a")
    gone = found.subtrees["/a/big"]
    assert (gone.znodes, gone.bytes, gone.history_bytes // LARGE) == (0, 0, 2)
    assert found.total.history_bytes == pytest.approx(machine.history_bytes, abs=1_000)


@pytest.mark.parametrize("limit", ["PAGE_WORK", "PAGE_BYTES", "STEP_WORK"])
async def test_small_pages_and_depths_give_the_same_figures(monkeypatch, limit):
    """No znode or change is lost or counted twice where a page or step ends."""
    peer = Single().client()
    names = fill(peer, 20, b"value")
    write(peer, create("/d-2"), create("/d/00003/x"), rq.Delete(f"/d/{names[5]}", -1))
    whole = await measure(peer)
    assert whole.subtrees["/d"].znodes == 21

    monkeypatch.setattr(walk if limit == "STEP_WORK" else usage, limit, 1)
    assert (await measure(peer)).subtrees == whole.subtrees
    for depth, listed in enumerate([set(), {"/d", "/d-2", "/zookeeper"}]):
        found = await measure(peer, depth=depth)
        assert found.total == whole.total
        assert found.subtrees == {path: whole.subtrees[path] for path in listed}


async def test_paging_continues_after_the_znode_at_the_cursor_is_deleted(monkeypatch):
    monkeypatch.setattr(usage, "PAGE_WORK", 3)
    peer = Single().client()
    fill(peer, 6)
    found = await measure(peer, "/d", 1, lambda *_: peer.call(rq.Delete("/d/00001", -1)))
    assert found.total.znodes == 7


async def test_progress_counts_znodes_and_then_revisions(monkeypatch):
    """Progress also advances through history outside the subtree."""
    monkeypatch.setattr(usage, "PAGE_WORK", 1)
    peer, shown = Single().client(), []
    for path in ("/a", "/a/b", "/c", "/d"):
        peer.call(create(path))
    await measure(peer, "/a", 1, lambda *it: shown.append(it))
    assert shown[:2] == [("znodes counted", 1), ("znodes counted", 2)]
    assert shown[-2:] == [("revisions of history left", 2), ("revisions of history left", 1)]


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_protected_znodes_and_open_ones_below_them_are_left_out(monkeypatch, is_deleted):
    """History is omitted too, if the znode is protected now or was protected at that revision."""
    monkeypatch.setattr(usage, "PAGE_WORK", 1)
    single = Single()
    ann, outsider = logged_in(single, b"ann:pw"), single.client()
    write(ann, create("/top"), create("/top/z"))
    before = await measure(outsider, "/top")
    assert not before.is_partial

    write(ann, create("/top/late", b"value"), create("/top/late/open", b"value"))
    write(ann, rq.SetAcl("/top/late", PRIVATE, -1))
    assert outsider.call(rq.Admin(rq.USAGE, {"path": "/top/late"})).code == NoAuthError.code
    if is_deleted:
        write(ann, rq.Delete("/top/late/open", -1), rq.Delete("/top/late", -1))
    found = await measure(outsider, "/top")
    assert (found.total, found.subtrees, found.is_partial) == (before.total, before.subtrees, True)
    assert "/top/late/open" in (await measure(ann, "/top")).subtrees

    write(ann, rq.Create("/top/was", bytes(LARGE), PRIVATE, 0, 0))
    write(ann, rq.Delete("/top/was", -1), create("/top/was"))
    assert (await measure(outsider, "/top/was")).total.history_bytes < 1_000


async def test_usage_of_an_ancestor_counts_only_the_users_granted_subtrees(monkeypatch):
    """Outside the grants, the error does not reveal whether a path exists."""
    monkeypatch.setattr(usage, "PAGE_WORK", 1)
    single = Single(**REQUIRED, super_digest=digest_of("root:toor"))
    admin = logged_in(single, b"root:toor")
    grants = ["/t/a", "/t/a-b", "/t/missing"]
    change(admin, "add_role", role="own", grants=[[it, "read"] for it in grants])
    change(admin, "add_user", name="bob", password="hidden", add_roles=["own"])
    write(admin, *(create(it, b"value") for it in ("/t", "/t/a", "/t/a/x", "/t/a-b", "/t/other")))
    bob = logged_in(single, b"bob:hidden")

    found, whole = await measure(bob), await measure(admin)
    own = {it: whole.subtrees[it] for it in ("/t/a", "/t/a/x", "/t/a-b")}
    a, b = own["/t/a"], own["/t/a-b"]
    assert found.total == Size(3, a.bytes + b.bytes, a.history_bytes + b.history_bytes)
    assert found.subtrees == {"/t": found.total, **own}
    assert found.is_partial
    assert not (await measure(bob, "/t/a")).is_partial
    for path in ("/t/other", "/t/nothing"):
        assert bob.call(rq.Admin(rq.USAGE, {"path": path})).code == NoAuthError.code


async def test_usage_works_while_writes_are_refused_for_lack_of_space(monkeypatch):
    """A new client must be able to find data to delete."""
    single = Single()
    peer = single.client()
    fill(peer, 3)
    monkeypatch.setattr(single.store.space, "_quota_bytes", 1)
    single.pass_ms(1_000)
    assert peer.call(create("/more")).code == NoSpaceError.code
    assert (await measure(single.client(), "/d")).total.znodes == 4


@pytest.mark.parametrize("cursor", [{}, {"since": 0, "until": 99}])
def test_a_page_is_read_in_short_steps(monkeypatch, cursor):
    """Other clients are served in between, also within one large transaction."""
    single = Single()
    peer = single.client()
    fill(peer, 2_000)
    records = count_calls(monkeypatch, usage, "packed_acl_of")
    single.hands.step_ms = ONE_STEP
    peer.send(rq.Admin(rq.USAGE, {"path": "/d", **cursor}))
    steps = growth(single, records)
    assert sum(steps) == 2_001
    assert max(steps) < 500


@pytest.mark.parametrize(
    "arguments", [{"depth": -1}, {"after": "/ab"}, {"after": "/a//b"}, {"after": 1}, {"since": "x"}]
)
def test_bad_arguments_or_a_cursor_outside_the_subtree_are_rejected(arguments):
    reply = Single().client().call(rq.Admin(rq.USAGE, {"path": "/a", **arguments}))
    assert reply.code == BadArgumentsError.code


def test_a_page_leaves_out_changes_that_are_newer_than_its_permission_checks(monkeypatch):
    """A client can send any ``until``. The page must not show what is written meanwhile."""
    monkeypatch.setattr("coord.node.view.checks.STEP_WORK", 1)
    single = Single()
    peer = single.client()
    write(peer, create("/a"), create("/a/old"))
    page = single.node.views.of(()).usage("/a", {"since": 0, "until": 2**40})
    next(page)
    next(page)
    write(peer, create("/a/new"))

    assert to_end(page)["sizes"].keys() == {"/a", "/a/old"}
