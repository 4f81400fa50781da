"""Authorization of watch replay, quotas and error messages."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, READ_ONLY, Acl
from coord.model.authorization import QUOTA_SLICE, visible_paths
from coord.model.errors import NoAuthError, QuotaExceededError, TransactionError
from coord.model.paths import QUOTA
from coord.node.gateway.auth.identity import digest_of
from coord.protocol.native.client import StreamPush
from tests.support.node import zookeeper as zk
from tests.support.node.single import Peer, Single, create, get, put
from tests.support.store.subtree import subtree

PRIVATE = (Acl(ALL, "digest", digest_of("ann:secret")),)
LIMITS, STATS = f"{QUOTA}/app/zookeeper_limits", f"{QUOTA}/app/zookeeper_stats"
ONE_ZNODE = b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"
DENIED = NoAuthError.code


def ok(peer, *requests):
    """Send requests that must succeed."""
    for request in requests:
        assert peer.call(request).code == 0, request


@pytest.fixture
def owner():
    """The owner of the protected /app."""
    peer = Single(super_digest=digest_of("root:toor")).client()
    ok(peer, rq.Auth("digest", b"ann:secret"), rq.Create("/app", b"", PRIVATE, 0, 0))
    return peer


@pytest.fixture
def outsider(owner):
    """An anonymous client, which may create the directory of a quota."""
    peer = owner.single.client()
    ok(peer, create(f"{QUOTA}/app"))
    return peer


@pytest.mark.parametrize(
    ("first", "later"),
    [
        pytest.param(PRIVATE, [], id="always-protected"),
        pytest.param(PRIVATE, [rq.SetAcl("/key", OPEN, -1)], id="opened-since"),
        pytest.param(OPEN, [rq.SetAcl("/key", PRIVATE, -1)], id="protected-since"),
        pytest.param(OPEN, [rq.SetAcl("/key", PRIVATE, -1), rq.Delete("/key", -1)], id="deleted"),
    ],
)
def test_a_replayed_event_requires_read_permission_both_at_its_revision_and_now(
    owner, outsider, first, later
):
    single = owner.single
    resume = (single.store.machine.history_id, single.node.reader.revision)
    ok(owner, rq.Create("/key", b"secret", first, 0, 0), *later, create("/open", b"public"))

    def replayed(peer):
        ok(peer, rq.Watch("/", 2, True, resume))
        pushes = [it for it in peer.link.received if isinstance(it, StreamPush)]
        return [(change.path, change.data) for push in pushes for change in push.changes]

    assert replayed(outsider) == [("/open", b"public")]
    assert replayed(owner)[0] == ("/key", b"secret")


def test_a_replay_does_not_reuse_the_acls_of_an_earlier_one(owner, outsider):
    """Streams share cached ACLs only while the tree is unchanged."""
    single = owner.single
    watch = rq.Watch("/key", 1, True, (single.store.machine.history_id, 0))
    ok(owner, create("/key", b"secret"), watch, rq.SetAcl("/key", PRIVATE, -1))
    ok(outsider, watch)

    assert "secret" not in repr(outsider.link.received)


@pytest.mark.parametrize(
    ("existing", "write"),
    [
        ([], create(LIMITS, ONE_ZNODE)),
        ([], create(STATS)),
        ([], rq.SetAcl(f"{QUOTA}/app", READ_ONLY, -1)),
        ([], rq.Create(f"{QUOTA}/app/new", b"", READ_ONLY, 0, 0)),
        ([], rq.Create(f"{QUOTA}/app/new", b"", OPEN, 1, 0)),
        ([f"{QUOTA}/app/new"], create(f"{QUOTA}/app/new/zookeeper_limits")),
        ([LIMITS], put(LIMITS, ONE_ZNODE)),
        ([LIMITS], rq.Delete(LIMITS, -1)),
        ([LIMITS], rq.SetAcl(LIMITS, READ_ONLY, -1)),
        ([LIMITS], create(f"{LIMITS}/prevents-removal")),
        ([STATS], put(STATS, b"count=99,bytes=99")),
        ([STATS], rq.Delete(STATS, -1)),
    ],
)
def test_only_the_owner_of_a_subtree_can_change_its_quota(owner, outsider, existing, write):
    ok(owner, *map(create, existing))
    before = subtree(owner.single.node.reader, "/")

    assert outsider.call(write).code == DENIED
    failed = outsider.call(rq.Multi((create("/a"), write, create("/b"))))
    assert failed.error().results == (0, DENIED, -2)
    assert outsider.call(rq.Multi((write,))).code == TransactionError.code
    assert subtree(owner.single.node.reader, "/") == before
    ok(outsider, create("/a"))
    ok(owner, write)


def test_pipelined_zookeeper_requests_keep_their_order_around_a_denied_write(outsider):
    peer = zk.zoo(outsider.single)
    peer.send(zk.create("/a"), zk.create(LIMITS), zk.create("/a/b"), zk.get("/a/b"))
    peer.send(zk.multi(zk.create(LIMITS)), zk.exists(LIMITS))
    outsider.single.run()

    assert [it.err for it in peer.replies()] == [0, DENIED, 0, 0, 0, -101]
    assert peer.replies()[4].body[5:9] == zk.i32(DENIED)


@pytest.mark.usefixtures("outsider")
def test_a_denied_write_has_a_stored_result(owner):
    """A retry and result_of report the same denial."""
    peer = Peer(owner.single)
    session, secret = peer.connect().body[:2]
    first = peer.call(create(LIMITS))
    peer.send_raw(50, create(LIMITS), 1)
    asked = peer.call(rq.Admin(rq.RESULT_OF, {"session": session, "secret": secret, "seq": 1}))

    assert peer.reply(50)[1:] == first[1:]
    assert asked.body[:3] == ("applied", DENIED, first.revision)


def test_a_quota_change_is_denied_if_any_znode_in_the_subtree_is_protected(owner, outsider):
    """The superuser is exempt."""
    siblings = rq.Multi(tuple(create(f"/app/{n}") for n in range(QUOTA_SLICE + 1)))
    ok(owner, rq.SetAcl("/app", OPEN, -1), siblings)
    ok(outsider, create(LIMITS))
    ok(owner, rq.Create("/app/z", b"", PRIVATE, 0, 0))

    assert outsider.call(put(LIMITS, ONE_ZNODE)).code == DENIED
    ok(outsider, rq.Auth("digest", b"root:toor"), put(LIMITS, ONE_ZNODE))


def test_the_quota_check_sees_earlier_writes_of_the_session(owner, outsider):
    """A pipelined change of the ACL applies to the quota write behind it."""
    xids = owner.send(rq.SetAcl("/app", READ_ONLY, -1), create(LIMITS), get(LIMITS))
    outsider.single.run()

    assert [owner.reply(xid).code for xid in xids] == [0, DENIED, -101]


@pytest.mark.uncompiled
def test_apply_does_not_check_the_permission_for_a_quota_change(owner, outsider, monkeypatch):
    """An entry that was proposed by a server without the check must keep its result."""
    monkeypatch.setattr("coord.node.gateway.writes.encoding.affects_quota", lambda _: False)
    ok(outsider, create(LIMITS, ONE_ZNODE), create(STATS))

    assert owner.call(create("/app/child")).code == QuotaExceededError.code


@pytest.mark.parametrize(
    ("write", "detailed", "redacted"),
    [
        (rq.Delete("/app", 7), "has version 0", "/app has another version"),
        (rq.Delete("/app", -1), "has 1 children", "/app has children"),
        (rq.Multi((rq.Guard("/app", 1),)), "granted again as", "/app is not held with this token"),
        (create("/app/open/x"), "count=3", "/app would exceed its hard quota"),
    ],
)
def test_error_messages_include_versions_and_counts_only_with_read_permission(
    owner, outsider, write, detailed, redacted
):
    ok(owner, create("/app/open"), create(LIMITS, ONE_ZNODE), create(STATS))
    full, brief = owner.call(write), outsider.call(write)

    assert full.code == brief.code
    assert detailed in full.body[0]
    assert brief.body[0].endswith(redacted)


@pytest.mark.parametrize(
    "write",
    [rq.Set("/a", b"", 7), rq.SetAcl("/a", OPEN, 7), rq.Multi((rq.Check("/a", 7),))],
)
def test_a_stored_version_mismatch_is_redacted_once_the_znode_is_protected(owner, write):
    """Redaction matches the text of the message, which differs for each of these writes."""
    peer = owner.single.client()
    ok(owner, create("/a"))
    assert "has version 0" in peer.call(write).body[0]
    ok(owner, rq.SetAcl("/a", PRIVATE, -1))
    peer.send_raw(50, write, 1)
    owner.single.run()

    assert peer.reply(50).body[0].endswith("/a has another version")


def test_later_pages_of_a_listing_are_denied_after_read_permission_is_revoked(owner, outsider):
    ok(owner, create("/d"), create("/d/a"), create("/d/b"))
    revision = outsider.call(rq.Children("/d", False, 1, "", 1, 0)).body[3]
    ok(owner, rq.SetAcl("/d", PRIVATE, -1))

    assert outsider.call(rq.Children("/d", False, 1, "a", 1, revision)).code == DENIED


def test_paths_below_a_protected_directory_are_visible_only_to_its_owner(owner):
    """An open parent does not reveal them, and an unreadable root does not hide them."""
    ok(owner, create("/app/open"))
    reader, paths = owner.single.node.reader, ["/app/open/x", "/app/open/y"]
    assert visible_paths(reader, paths, ()) == []

    ok(owner, rq.SetAcl("/", (Acl(ALL, "digest", "other:x"),), -1))
    assert visible_paths(reader, paths, owner.conn.identities_here) == paths
