"""Streams that ask for ACL events get those of readable znodes, and no other watch gets any."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, READ, Acl
from coord.model.errors import CompactedError
from coord.model.events import ChangeKind
from coord.protocol.native.client import CancelledPush, OneShotPush, StreamPush
from tests.support.node.accounts import ANN, change, logged_in
from tests.support.node.single import Single, create, get

CLOSED = (Acl(ALL & ~READ, "world", "anyone"),)


def pushes(peer, kind):
    return [message for message in peer.link.received if isinstance(message, kind)]


def changes(peer):
    return [it for push in pushes(peer, StreamPush) for it in push.changes]


@pytest.mark.parametrize("is_replayed", [False, True])
@pytest.mark.parametrize(("path", "mode"), [("/a", 1), ("/", 2)])
def test_only_a_stream_that_asks_hears_of_acls_that_let_it_read(path, mode, is_replayed):
    single = Single()
    writer, asking, plain = single.client(), single.client(), single.client()
    writer.call(create("/a", b"value"))
    writer.call(create("/hidden"))
    seen = writer.call(rq.SetAcl("/hidden", CLOSED, -1)).revision

    def watch(resume):
        asking.call(rq.Watch(path, mode, True, resume, with_acls=True))
        plain.call(rq.Watch(path, mode, True, resume))
        plain.call(get("/a", watch=True))

    if not is_replayed:
        watch(None)
    writer.call(rq.SetAcl("/a", CLOSED, -1))
    writer.call(rq.SetAcl("/hidden", CLOSED, -1))
    granted = writer.call(rq.SetAcl("/a", OPEN, -1)).revision
    if is_replayed:
        watch((single.store.machine.history_id, seen))

    heard = [(it.kind, it.path, it.revision, it.data, it.prev_data) for it in changes(asking)]
    if path == "/a" and not is_replayed:  # The stream's own znode is unreadable at that moment.
        assert heard == []
        assert [type(it.error()) for it in pushes(asking, CancelledPush)] == [CompactedError]
    else:
        assert heard == [(ChangeKind.ACL, "/a", granted, None, None)]
        assert pushes(asking, CancelledPush) == []
    assert changes(plain) == pushes(plain, OneShotPush) == pushes(plain, CancelledPush) == []


def test_a_grant_that_was_taken_back_is_not_replayed():
    single = Single()
    writer, reader = single.client(), single.client()
    seen = writer.call(rq.Create("/a", b"", CLOSED, 0, 0)).revision
    writer.call(rq.SetAcl("/a", OPEN, -1))
    writer.call(rq.SetAcl("/a", CLOSED, -1))
    reader.call(rq.Watch("/", 2, True, (single.store.machine.history_id, seen), with_acls=True))
    assert changes(reader) == []


@pytest.mark.parametrize(
    ("action", "arguments", "is_cancelled"),
    [
        ("update_user", {"name": "ann", "add_roles": ["admin"]}, True),
        ("update_user", {"name": "ann", "add_roles": ["other"]}, False),  # No ACL can name a role.
        ("grant", {"role": "app", "access": "admin", "path": "/a/b"}, True),
        ("grant", {"role": "app", "access": "read", "path": "/elsewhere"}, False),
    ],
)
def test_a_stream_that_follows_acls_ends_if_its_user_passes_more_of_them(
    action, arguments, is_cancelled
):
    single = Single()
    root = single.client("127.0.0.1:4000")
    change(root, "add_role", role="app", grants=[["/a", "read"]])
    change(root, "add_role", role="other")
    change(root, "add_user", name="ann", password="open sesame", add_roles=["app"])
    ann = logged_in(single, ANN)
    asking, _ = ann.send(rq.Watch("/a", 2, True, None, True), rq.Watch("/a", 2, True, None))
    single.run()

    change(root, action, **arguments)

    assert [it.watch_id for it in pushes(ann, CancelledPush)] == [asking] * is_cancelled


def test_a_role_that_is_granted_before_a_replay_can_begin_ends_the_stream():
    single = Single()
    root = single.client("127.0.0.1:4000")
    change(root, "add_role", role="app", grants=[["/a", "read"]])
    change(root, "add_user", name="ann", password="open sesame", add_roles=["app"])
    ann, machine = logged_in(single, ANN), single.store.machine
    (xid,) = ann.send(rq.Watch("/a", 2, True, (machine.history_id, machine.applied_index), True))
    single.node.gateway.congested(ann.conn)

    change(root, "update_user", name="ann", add_roles=["admin"])
    single.node.gateway.drained(ann.conn)
    single.pass_ms(100)

    assert [it.watch_id for it in pushes(ann, CancelledPush)] == [xid]
