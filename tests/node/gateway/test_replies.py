"""Replies are sent without a flush by the handler that queued them."""

from __future__ import annotations

from tests.node.single import Single, create


def test_a_queued_reply_is_sent_without_a_flush():
    """Each time, and in one socket write for all frames of a loop iteration."""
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


def test_a_result_does_not_overtake_a_reply_that_awaits_the_scheduled_flush():
    """Results are sorted ahead of other replies while any connection has queued events."""
    single = Single()
    peer, gateway = single.client(), single.node.gateway
    on_applied = gateway.results.on_applied

    def reply_and_apply(batch):
        gateway.replies.reply(peer.conn, 100)
        gateway._queues.is_active = True
        on_applied(batch)

    gateway.results.on_applied = reply_and_apply
    (xid,) = peer.send(create("/a"))
    single.run()

    assert [it.xid for it in peer.link.received[-2:]] == [100, xid]
