"""Queued replies are flushed automatically and keep their order."""

from __future__ import annotations

from coord.model import requests as rq
from tests.support.node.single import Single, create


def test_queued_replies_are_sent_in_one_socket_write_without_an_explicit_flush():
    single = Single()
    peer, replies = single.client(), single.node.gateway.replies
    for xid in (100, 200):
        writes = peer.link.writes
        replies.reply(peer.conn, xid)
        replies.reply(peer.conn, xid + 1)
        single.run()

        assert [it.xid for it in peer.link.received[-2:]] == [xid, xid + 1]
        assert peer.link.writes == writes + 1


def test_explicit_flushes_share_one_callback():
    """Otherwise every socket read would cost a callback."""
    single = Single()
    peer, replies = single.client(), single.node.gateway.replies
    for xid in range(100, 110):
        replies.reply(peer.conn, xid)
        replies.flush()
        assert peer.reply(xid) is not None

    assert len(single.hands.soon) == 1


def _with_queued_event(single):
    """A client whose socket is full, and for which an event is waiting."""
    watcher = single.client()
    watcher.call(rq.Watch("/", 2, False, None))
    single.node.gateway.congested(watcher.conn)
    single.client().call(create("/first"))
    return watcher


def _apply_before_the_flush(single, writer, recipient):
    """Apply a write while reply 100 awaits its scheduled flush. Returns the write's xid."""
    single.hands.disk_works = False
    (xid,) = writer.send(create("/second"))
    single.run()
    write, done = single.hands.writes.popleft()
    single.store.log.write([write])
    done(None)
    single.node.gateway.replies.reply(recipient.conn, 100)
    single.run()
    return xid


def test_a_result_does_not_overtake_a_reply_that_awaits_the_scheduled_flush():
    """Results are sorted ahead of other replies while any connection has queued events."""
    single = Single()
    peer = single.client()
    _with_queued_event(single)

    xid = _apply_before_the_flush(single, peer, peer)

    assert [it.xid for it in peer.link.received[-2:]] == [100, xid]


def test_a_later_event_does_not_overtake_a_reply_that_awaits_the_scheduled_flush():
    """A ZooKeeper client ignores the event of a watch whose read is not answered yet."""
    single = Single()
    watcher = _with_queued_event(single)

    _apply_before_the_flush(single, single.client(), watcher)
    single.node.gateway.drained(watcher.conn)
    single.run()

    first, reply, second = watcher.link.received[-3:]
    assert reply == watcher.reply(100)
    assert first.revision <= reply.revision < second.revision
