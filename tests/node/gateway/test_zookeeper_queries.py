"""ZooKeeper clients: identities, ACL checks, multiRead, getEphemerals and descendant counts."""

from __future__ import annotations

import base64
import dataclasses
import hashlib
from typing import Final

import pytest

from coord.node.gateway.reads.long_reads import COUNTED_AT_ONCE
from tests.support.node.single import Single
from tests.support.node.zookeeper import (
    EPHEMERAL,
    WHO_AM_I,
    Request,
    ZooPeer,
    auth,
    children,
    count,
    create,
    delete,
    ephemerals,
    exists,
    get,
    get_acl,
    multi,
    multi_read,
    put,
    reconfig,
    set_acl,
    zoo,
)
from tests.support.zookeeper.jute import OPEN, Reader

AUTH_XID: Final = -4


@pytest.fixture
def single() -> Single:
    """A new single-server cluster."""
    return Single()


def digest(credential: str) -> str:
    """Return the digest id for "user:password"."""
    user = credential.partition(":")[0]
    hashed = hashlib.sha1(credential.encode(), usedforsecurity=False).digest()
    return f"{user}:{base64.b64encode(hashed).decode()}"


def who(peer: ZooPeer) -> list[tuple[str, str]]:
    """Return the client's identities as reported by WhoAmI."""
    reader = peer.ok(WHO_AM_I).reader()
    return reader.vector(lambda: (reader.text(), reader.text()))


# --- identities -----------------------------------------------------------------------------------


def test_who_am_i_returns_the_ip_address_and_digest_users_without_duplicates(
    single: Single,
) -> None:
    peer = zoo(single, "192.0.2.4:61000")
    assert who(peer) == [("ip", "192.0.2.4")]

    for credential in (b"u:p", b"v:q", b"u:p"):
        reply = peer.ok(auth("digest", credential))
        assert (reply.xid, reply.zxid, reply.body) == (AUTH_XID, 0, b"")
    assert who(peer) == [("ip", "192.0.2.4"), ("digest", "u"), ("digest", "v")]


@pytest.mark.parametrize("scheme", ["world", "x509", "sasl", "", "nonsense"])
def test_a_failed_auth_request_is_answered_in_order_and_closes_the_connection(
    single: Single, scheme: str
) -> None:
    peer = zoo(single)
    peer.send(create("/a"), auth(scheme, b"x"), create("/b"))
    single.run()

    assert [it.err for it in peer.replies()] == [0, -115]
    assert peer.is_closed()
    assert zoo(single).call(exists("/b")).err == -101


def test_pipelined_credentials_apply_only_to_later_requests(single: Single) -> None:
    peer = zoo(single)
    mine = [(31, "digest", digest("u:p"))]
    peer.send(
        create("/a", acl=mine), put("/a", b"1"), auth("digest", b"u:p"), put("/a", b"2"), get("/a")
    )
    single.run()

    assert [it.err for it in peer.replies()] == [0, -102, 0, 0, 0]


def test_a_connection_is_limited_to_256_identities(single: Single) -> None:
    """The identities are stored with every write."""
    peer = zoo(single)
    for number in range(256):
        peer.ok(auth("digest", b"u%d:p" % number))
    assert peer.call(auth("digest", b"u:p")).err == -115


# --- ACLs -----------------------------------------------------------------------------------------


def test_an_auth_acl_expands_to_the_digest_identity_in_create_set_acl_and_multi(
    single: Single,
) -> None:
    """The ip identity does not count."""
    peer = zoo(single)
    mine = [(31, "auth", "")]
    assert peer.call(create("/a", acl=mine)).err == -114
    peer.ok(auth("digest", b"u:p"))
    peer.ok(create("/a", acl=mine))
    peer.ok(create("/b"))
    peer.ok(set_acl("/b", mine))
    peer.ok(multi(create("/c", acl=mine)))

    for path in ("/a", "/b", "/c"):
        assert peer.ok(get_acl(path)).reader().acl() == [(31, "digest", digest("u:p"))]


@pytest.mark.parametrize(
    "acl",
    [[], [(31, "world", "somebody")], [(31, "ip", "x")], [(31, "none", "")], [(31, "digest", "u")]],
)
def test_an_empty_or_invalid_acl_is_rejected_in_request_order(
    single: Single, acl: list[tuple[int, str, str]]
) -> None:
    peer = zoo(single)
    peer.ok(create("/x"))
    xids = peer.send(create("/a"), create("/b", acl=acl), set_acl("/x", acl), create("/c"))
    single.run()

    assert [it.xid for it in peer.replies()[1:]] == xids
    assert [it.err for it in peer.replies()[1:]] == [0, -114, -114, 0]
    refused = peer.ok(multi(create("/d"), create("/e", acl=acl)))
    assert peer.call(exists("/d")).err == -101
    assert b"\xff\xff\xff\x8e" in refused.body, "−114 is among the results"


def test_get_acl_shows_password_hashes_only_with_admin_permission(single: Single) -> None:
    owner, reader, stranger = zoo(single), zoo(single, "192.0.2.7:1"), zoo(single)
    owner.ok(auth("digest", b"u:p"))
    acl = [(31, "digest", digest("u:p")), (1, "ip", "192.0.2.0/24")]
    owner.ok(create("/a", acl=acl))

    assert owner.ok(get_acl("/a")).reader().acl() == acl
    assert reader.ok(get_acl("/a")).reader().acl() == [(31, "digest", "u:x"), acl[1]]
    assert stranger.call(get_acl("/a")).err == -102


def test_an_ip_acl_allows_reads_and_writes_only_from_its_network(single: Single) -> None:
    owner, inside, outside = zoo(single), zoo(single, "192.0.2.7:1"), zoo(single)
    owner.ok(create("/a", acl=[(3, "ip", "192.0.2.0/24")]))

    assert inside.call(get("/a")).err == inside.call(put("/a", b"")).err == 0
    assert outside.call(get("/a")).err == outside.call(put("/a", b"")).err == -102


def test_the_configured_superuser_bypasses_acls() -> None:
    single = Single(super_digest=digest("super:secret"))
    owner, root = zoo(single), zoo(single)
    owner.ok(create("/a", acl=[(0, "world", "anyone")]))
    assert root.call(get("/a")).err == -102
    root.ok(auth("digest", b"super:secret"))

    root.ok(put("/a", b"1"))
    assert ("super", "") in who(root)


@pytest.mark.parametrize("ask", [get("/a"), children("/a"), exists("/a"), count("/a")])
def test_a_read_without_permission_is_denied_and_sets_no_watch(
    single: Single, ask: Request
) -> None:
    peer = zoo(single)
    peer.ok(create("/a", acl=[(30, "world", "anyone")]))

    assert peer.call(ask).err == -102
    assert peer.call(get("/a", watch=True)).err == -102
    assert single.node.registry.counts() == (0, 0, 0)


# --- queries --------------------------------------------------------------------------------------


def test_multi_read_returns_a_result_or_an_error_for_each_operation(single: Single) -> None:
    peer = zoo(single)
    peer.ok(create("/a", b"1"))
    peer.ok(create("/a/b"))
    reader = peer.ok(multi_read(get("/a"), get("/no"), children("/a"))).reader()

    assert (reader.i32(), reader.flag(), reader.i32()) == (4, False, 0)
    assert (reader.buffer(), reader.stat()["num_children"]) == (b"1", 1)
    assert (reader.i32(), reader.flag(), reader.i32(), reader.i32()) == (-1, False, -101, -101)
    assert (reader.i32(), reader.flag(), reader.i32()) == (8, False, 0)
    assert reader.vector(reader.text) == ["b"]
    assert (reader.i32(), reader.flag(), reader.i32()) == (-1, True, -1)
    reader.end()


def test_multi_bytes_max_also_limits_the_number_of_reads_in_a_multi_read() -> None:
    peer = zoo(Single(multi_bytes_max=4 << 20))
    peer.ok(create("/a", bytes(900_000)))

    assert peer.call(multi_read(*[get("/a")] * 4)).err == 0
    assert peer.call(multi_read(*[get("/")] * 8_192)).err == 0
    assert peer.call(multi_read(*[get("/")] * 8_193)).err == -8


@pytest.mark.parametrize("limit", [800_000, 4 << 20], ids=["at once", "in a job"])
def test_oversized_results_close_the_connection_and_keep_the_session(limit, caplog) -> None:
    """After an error reply, Pulsar would fail all reads of the batch instead of retrying each."""
    single = Single(multi_bytes_max=limit)
    peer = zoo(single)
    peer.ok(create("/a", bytes(900_000), EPHEMERAL))
    before, *_ = peer.send(create("/before"), multi_read(*[get("/a")] * 5), create("/after"))
    single.run()

    assert peer.is_closed()
    assert peer.replies()[-1].xid == before
    assert [it.limit for it in caplog.records if hasattr(it, "limit")] == ["multi_bytes"]
    assert not single.store.tree.pins
    again = ZooPeer(single)
    assert again.connect(*peer.shaken()[1:]) == peer.shaken()
    again.ok(get("/a"))
    assert again.call(exists("/after")).err == -101


def test_get_ephemerals_returns_the_sessions_znodes_that_match_a_string_prefix(
    single: Single,
) -> None:
    peer, other = zoo(single), zoo(single)
    for path in ("/a", "/ab", "/b"):
        peer.ok(create(path, flags=EPHEMERAL))
    other.ok(create("/ac", flags=EPHEMERAL))

    def found(prefix: str) -> list[str]:
        reader = peer.ok(ephemerals(prefix)).reader()
        return reader.vector(reader.text)

    assert found("/") == ["/a", "/ab", "/b"]
    assert found("/a") == ["/a", "/ab"]
    assert found("/zz") == []


def number(body: bytes) -> int:
    """Decode the count in a reply."""
    reader = Reader(body)
    value = reader.i32()
    reader.end()
    return value


def test_a_count_includes_all_descendants_but_not_the_znode_itself(single: Single) -> None:
    peer = zoo(single)
    before = number(peer.ok(count("/")).body)
    for path in ("/a", "/a/b", "/a/b/c", "/ab"):
        peer.ok(create(path))

    assert number(peer.ok(count("/a")).body) == 2
    assert number(peer.ok(count("/ab")).body) == 0
    assert number(peer.ok(count("/")).body) == before + 4
    assert peer.call(count("/no")).err == -101


def test_a_large_subtree_is_counted_in_steps_and_later_requests_wait(single: Single) -> None:
    peer, other = zoo(single), zoo(single)
    total = 2 * COUNTED_AT_ONCE + 10
    peer.ok(create("/a"))
    for start in range(0, total, 500):
        peer.ok(multi(*(create(f"/a/{n}") for n in range(start, min(start + 500, total)))))
    peer.link.received.clear()

    xids = peer.send(count("/a"), put("/a", b"1"), get("/a"))
    assert not peer.link.received
    while not peer.link.received:
        single.hands.soon.popleft()()
        other.send(exists("/"))
    single.run()

    assert [it.xid for it in peer.replies()] == xids
    assert number(peer.replies()[0].body) == total


def test_no_reply_is_sent_to_a_client_that_disconnects_during_a_count(single: Single) -> None:
    peer = zoo(single)
    for start in range(0, COUNTED_AT_ONCE + 500, 500):
        peer.ok(multi(*(create(f"/{n}") for n in range(start, start + 500))))
    peer.send(count("/"))
    single.node.gateway.lost(peer.conn)
    before = len(peer.link.received)
    single.run()

    assert len(peer.link.received) == before


def test_reconfig_is_disabled_by_default(single: Single) -> None:
    peer = zoo(single)
    assert not dataclasses.asdict(single.node.settings)["reconfig"]
    assert peer.call(reconfig("server.9=h:1:2;3")).err == -123
    assert peer.ok(exists("/"))


def test_open_acls_need_no_identity(single: Single) -> None:
    peer = zoo(single)
    peer.ok(create("/a", acl=OPEN))
    peer.ok(delete("/a"))
