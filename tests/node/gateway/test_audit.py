"""Audit log records of native and ZooKeeper requests."""

from __future__ import annotations

import json

import pytest

from coord.model import requests as rq
from coord.model.acl import LOADED_AT_ONCE, OPEN, Acl
from coord.model.operations import ADMIN
from coord.node.gateway.auth.audit import Audit
from coord.node.gateway.auth.identity import digest_of
from coord.protocol.native.server import NativeCodec
from tests.support.node import zookeeper as zk
from tests.support.node.audit import Records
from tests.support.node.single import Single, create, get, put

PRIVATE = (Acl(31, "digest", digest_of("ann:hunter2")),)


def _audited(*, reads=False, **settings):
    records = Records()
    single = Single(audit=Audit(records, reads=reads), **settings)
    assert single.client().call(rq.Create("/private", b"", PRIVATE, 0, 0)).code == 0
    records.clear()
    return single, records


def test_off_by_default():
    """Without an audit log, connections keep their plain codec."""
    peer = Single().client()
    peer.call(create("/a"))
    assert type(peer.conn.codec) is NativeCodec


def test_the_record_of_a_write_has_the_identity_address_operation_and_path():
    """The record has the final path of a sequential znode, and neither value nor password."""
    single, records = _audited()
    peer = single.client()
    peer.call(rq.Auth("digest", b"ann:hunter2"))
    reply = peer.call(rq.Create("/private/job-", b"a value", PRIVATE, 2, 0))
    origin = {
        "protocol": "native",
        "address": "198.51.100.7:4000",
        "session": peer.conn.session,
        "who": ["digest:ann"],
        "result": "allowed",
    }
    assert records == [
        origin | {"op": "auth", "scheme": "digest", "user": "ann"},
        origin | {"op": "create", "path": "/private/job-0000000000", "revision": reply.revision},
    ]


def test_a_token_in_a_created_path_is_masked():
    single, records = _audited()
    peer, prefix = single.client(), f"/coord_{'0' * 16}_"
    peer.call(create(prefix + "abc"))
    peer.call(rq.Multi((create(prefix + "def"),)))
    assert records[-2]["path"] == records[-1]["operations"][0]["path"] == prefix + "***"


@pytest.mark.parametrize("reads", [False, True])
def test_denials_are_always_recorded_and_allowed_reads_only_if_enabled(reads):
    """A write that fails for another reason than access counts as allowed, with its error."""
    single, records = _audited(reads=reads)
    peer = single.client()
    records.clear()
    for request in (get("/"), get("/private"), put("/private", b""), put("/missing", b"")):
        peer.call(request)
    peer.call(rq.Ping())
    assert records.outline() == [
        *[("get", "/", "allowed")] * reads,
        ("get", "/private", "denied"),
        ("set", "/private", "denied"),
        ("set", "/missing", "allowed"),
    ]
    assert [one["error"] for one in records[reads:]] == ["no_auth", "no_auth", "no_node"]


def test_denials_inside_transactions():
    """One denied operation makes a multi or multiRead denied, on either protocol."""
    single, records = _audited()
    single.client().call(rq.Multi((create("/a"), put("/private", b""))))
    peer = zk.zoo(single)
    peer.call(zk.multi(zk.create("/a"), zk.put("/private", b"")))
    peer.call(zk.multi_read(zk.get("/"), zk.get("/private")))
    assert [(one["protocol"], one["op"], one["result"]) for one in records] == [
        ("native", "multi", "denied"),
        ("zookeeper", "multi", "denied"),
        ("zookeeper", "multi_read", "denied"),
    ]
    assert records[0]["operations"] == [
        {"op": "create", "path": "/a"},
        {"op": "set", "path": "/private"},
    ]


def test_requests_that_reuse_an_xid_are_recorded_correctly():
    """ZooKeeper clients choose their xids, and exists and setData share a reply format."""
    single, records = _audited()
    peer = zk.zoo(single)
    sent = (zk.exists("/"), zk.put("/", b""), zk.exists("/private"), zk.put("/private", b""))
    peer.send(*(request._replace(xid=7) for request in sent))
    single.run()
    assert records.outline() == [
        ("set", "/", "allowed"),
        ("exists", "/private", "denied"),
        ("set", "/private", "denied"),
    ]
    assert not peer.conn.codec.pending


def test_a_write_is_recorded_as_unknown_if_its_client_disconnects():
    """The write still commits after the disconnect."""
    single, records = _audited()
    peer = single.client()
    peer.send(create("/a"))
    single.node.gateway.lost(peer.conn)
    single.run()
    assert single.client().call(get("/a")).code == 0
    assert records.outline() == [("create", "/a", "unknown")]


def test_a_denied_admin_call_is_recorded_with_its_secrets_masked():
    single, records = _audited(super_digest=digest_of("super:secret"))
    peer = single.client()
    peer.call(rq.Admin(rq.STATUS, {}))
    peer.call(rq.Admin(rq.TRANSFER, {"to": 2, "secret": "hunter2"}))
    assert records.outline() == [("transfer", None, "denied")]
    assert records[0]["arguments"] == {"to": 2, "secret": "***"}


@pytest.mark.parametrize("op", ADMIN)
def test_every_admin_argument_is_recorded_or_masked(op):
    """This includes arguments that no operation has yet."""
    single, records = _audited(reads=True)
    shown = {"kerberos": False, "addresses": [[4, "a:1", "a:2", 0]], "new_option": "x"}
    secrets = dict.fromkeys(("password", "Old_Passwd", "secret", "token", "credentials"), "hunter2")
    secrets["binary"] = b"hunter2"
    token = f"coord_{'0' * 16}_"
    single.client().call(rq.Admin(op, shown | secrets | {f"{token}abc": [f"{token}abc"]}))
    masked = dict.fromkeys(secrets, "***") | {f"{token}***": [f"{token}***"]}
    assert records[-1]["arguments"] == shown | masked


def test_the_text_of_a_search_is_masked():
    """It may be part of a znode's value."""
    single, records = _audited(reads=True)
    assert single.client().call(rq.Admin(rq.SEARCH, {"path": "/", "text": "hunter2"})).code == 0
    assert records[-1]["arguments"] == {"path": "/", "text": "***"}


def test_a_record_lists_the_paths_whose_values_the_reply_contained():
    single, records = _audited(reads=True)
    peer = single.client()
    peer.call(create("/a", b"one"))
    expected = [
        (get("/a"), {"values": ["/a"]}),
        (get("/private"), {}),
        (rq.Watch("/a", 2, False, None), {}),
        (rq.Watch("/a", 1, True, None), {"values": ["/a"]}),
        (rq.ListWatch("/a", True, False), {}),
        (rq.ListWatch("/a", True, True), {"values_under": ["/a"]}),
        (rq.Admin(rq.SEARCH, {"path": "/", "text": "one"}), {"values": ["/a"]}),
    ]
    for request, fields in expected:
        peer.call(request)
        assert {key: it for key, it in records[-1].items() if "values" in key} == fields, request
    zk.zoo(single).call(zk.multi_read(zk.get("/a"), zk.get("/private")))
    assert records[-1]["values"] == ["/a"]


@pytest.mark.parametrize("entries", [0, LOADED_AT_ONCE])
def test_the_record_of_a_history_call_lists_other_paths_whose_values_it_returned(entries):
    """For example, the history of a missing child includes its parent's value.

    A page with a long ACL is encoded before it reaches the audit log.
    """
    single, records = _audited(reads=True)
    peer = single.client()
    acl = (*OPEN, *(Acl(1, "digest", digest_of(f"u{it}:x")) for it in range(entries)))
    peer.call(rq.Create("/a", b"one", acl, 0, 0))
    peer.call(rq.Create("/a/b", b"two", acl, 0, 0))
    since = peer.call(rq.Create("/gone", b"three", acl, 0, 0)).revision
    peer.call(rq.Delete("/gone", -1))
    current = {"current": True, "after": ""}
    for arguments, fields in (
        ({**current, "path": "/a/b"}, {"values": ["/a/b", "/a"]}),
        ({**current, "path": "/a", "after": "/a"}, {"values": ["/a", "/a/b"]}),
        ({**current, "path": "/a", "recursive": True}, {"values_under": ["/a"]}),
        (
            {"path": "/gone/b", "since": since, "recursive": True},
            {"values": ["/gone"], "values_under": ["/gone/b"]},
        ),
    ):
        assert peer.call(rq.Admin(rq.HISTORY, arguments)).code == 0
        assert {key: it for key, it in records[-1].items() if "values" in key} == fields, arguments


@pytest.mark.parametrize(
    "name", ["x" * 5_000, f"coord_{'a' * 16}_{'b' * 32}"], ids=["long", "token"]
)
def test_a_too_long_or_masked_path_is_recorded_as_values_under_an_ancestor(name):
    """The manual's query compares whole paths, so it would miss a shortened or masked path."""
    single, records = _audited(reads=True)
    peer, path = single.client(), f"/top/{name}/key"
    for it in ("/top", f"/top/{name}", path):
        assert peer.call(create(it, b"one")).code == 0
    for request in (get(path), rq.ListWatch(path, True, True)):
        peer.call(request)
        assert records[-1]["values_under"] == ["/top"]
        assert "values" not in records[-1]


def test_a_record_lists_the_paths_whose_values_a_transaction_compared():
    """Comparisons reveal a value step by step, whether they hold or fail."""
    single, records = _audited()
    peer = single.client()
    peer.call(create("/a", b"one"))
    holds, fails = (rq.Compare("/a", "value", it, b"m") for it in "><")
    denied = rq.Compare("/private", "value", ">", b"m")
    for operations, values in (
        ((holds, holds), ["/a"]),
        ((fails,), ["/a"]),
        ((holds, denied), ["/a"]),
        ((denied, holds), None),
        ((rq.Check("/a", 9), holds), None),
        ((rq.Compare("/a", "version", "=", 0),), None),
    ):
        peer.call(rq.Multi(operations))
        assert (records[-1]["op"], records[-1].get("values")) == ("multi", values), operations


def test_credentials_in_auth_requests_and_acls_are_not_recorded():
    """A credential without a colon, an auth ACL's id and a digest's hash are all secrets."""
    single, records = _audited()
    peer = zk.zoo(single)
    peer.ok(zk.auth("digest", b"hunter2"))
    peer.ok(zk.set_acl("/", [(31, "auth", "ann:hunter2"), (3, *PRIVATE[0][1:])]))
    peer.call(zk.auth("nonsense", b"ann:hunter2"))
    assert [one["result"] for one in records] == ["allowed", "allowed", "denied"]
    assert records[1]["acl"] == ["auth::rwcda", "digest:ann:rw"]
    assert "hunter2" not in json.dumps(records)
