"""Apply resolves an inherited ACL to the result that the gateway computes."""

from __future__ import annotations

from itertools import product

import pytest

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, OPEN, READ, WRITE, Acl
from coord.model.errors import InvalidAclError
from coord.model.inherit_rules import RECIPE_PATH
from coord.node.gateway.auth.identity import digest_of
from tests.support.node import zookeeper as zk
from tests.support.node.accounts import change, logged_in
from tests.support.node.inheriting import resolve_in
from tests.support.node.single import Single, create

APP = ("digest", digest_of("app:secret"))
PARENTS = {
    "/open": OPEN,
    "/private": (Acl(ALL, *APP),),
    "/drop-box": (Acl(CREATE, "world", "anyone"), Acl(READ, "sasl", "ann")),
    "/network": (Acl(CREATE, "ip", "198.51.100.0/24"), Acl(CREATE, "ip", "192.0.2.1")),
    "/merging": (Acl(CREATE, *APP), Acl(CREATE | READ, *APP)),
    "/closed": (Acl(READ, "world", "anyone"),),
}
RULES = [
    RECIPE_PATH,
    Acl(READ | WRITE, "inherit", "caller"),
    Acl(ADMIN, "inherit", "caller"),
    Acl(READ, "inherit", "unknown"),
]


def writes_below(parent, rule):
    child, other = rq.Create(f"{parent}/", b"", (rule,), 2, 0), rq.Check("/", -1)
    yield child
    yield rq.Multi((other, child, child))
    yield rq.Multi((child, other, other))
    yield rq.Multi((create(parent), child))
    yield rq.Multi(
        (rq.SetAcl(parent, OPEN, -1), child, rq.SetAcl(parent, PARENTS.get(parent, OPEN), -1))
    )


def outcomes(resolver, monkeypatch):
    """The error or the created ACLs of every combination of a caller, a parent and a rule."""
    resolve_in(resolver, monkeypatch)
    single = Single(super_digest=digest_of("root:toor"))
    root = logged_in(single, b"root:toor")
    for path, acl in PARENTS.items():
        assert root.call(rq.Create(path, b"", acl, 0, 0)).code == 0
    change(root, "add_role", role="role", grants=[["/drop-box", "write"], ["/closed", "admin"]])
    change(root, "add_user", name="ann", add_roles=["role"])
    ann = logged_in(single, change(root, "create_token", name="ann"))
    peers = [single.client(), logged_in(single, b"app:secret"), ann, root]
    for peer, parent, rule in product(peers, [*PARENTS, "/missing"], RULES):
        for write in writes_below(parent, rule):
            reply = peer.call(write)
            if reply.code:
                yield write, reply.code, reply.body
                continue
            results = [it[1:] for it in reply.body] if type(write) is rq.Multi else [reply.body]
            yield write, 0, [single.node.reader.acl(it[0])[0] for it in results if len(it) == 2]


@pytest.mark.slow
def test_inherited_acls_and_errors_are_the_same_whether_gateway_or_apply_resolves_them(monkeypatch):
    before, after = list(outcomes("gateway", monkeypatch)), list(outcomes("apply", monkeypatch))
    assert after == before
    assert len({acls[0] for _, code, acls in after if not code}) > len(PARENTS)


@pytest.mark.parametrize(("resolver", "proposed"), [("gateway", 1), ("apply", 3)])
def test_an_inherit_acl_entry_enters_the_log_only_if_every_member_can_apply_it(
    resolver, proposed, monkeypatch
):
    resolve_in(resolver, monkeypatch)
    single = Single()
    peer, child = logged_in(single, b"app:secret"), rq.Create("/p/", b"", (RECIPE_PATH,), 2, 0)
    single.hands.disk_works, before = False, single.node.driver.log_end
    peer.send(rq.Create("/p", b"", PARENTS["/private"], 0, 0), child, rq.Multi((child,)))
    single.run()
    assert single.node.driver.log_end - before == proposed
    single.hands.disk_works = True
    single.run()
    assert [single.node.reader.acl(f"/p/{n:010}")[0] for n in (0, 1)] == [PARENTS["/private"]] * 2


@pytest.mark.parametrize("in_multi", [False, True])
def test_a_burst_that_copies_a_long_acl_lets_another_client_write(in_multi):
    single = Single()
    peer, other = single.client(), single.client()
    acl = (*OPEN, *(Acl(READ, "sasl", f"{n:01000}") for n in range(100)))
    assert peer.call(rq.Create("/p", b"", acl, 0, 0)).code == 0
    child = rq.Create("/p/", b"", (RECIPE_PATH,), 2, 0)
    xids = peer.send(*[rq.Multi((child,)) if in_multi else child] * 20)
    assert other.call(create("/other")).revision < peer.reply(xids[10]).revision
    assert {peer.reply(xid).code for xid in xids} == {0}


def test_an_inherit_acl_entry_from_a_zookeeper_client_is_rejected():
    peer = zk.zoo(Single())
    assert peer.call(zk.create("/a", acl=[RECIPE_PATH])).err == InvalidAclError.code
