"""Freshness of a ZooKeeper client's reads just after another server has acknowledged a write."""

from __future__ import annotations

import pytest

from coord.node.gateway.reads.pending_writes import WAIT_MS_MAX
from coord.raft.messages import AppendAccepted, AppendEntries, Heartbeat
from tests.support.node.trio import Trio
from tests.support.node.zookeeper import (
    CHANGED,
    CLOSE,
    EPHEMERAL,
    Event,
    ZooPeer,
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
    set_acl,
    zoo,
)

SEQUENTIAL = 2
READ_ONLY_ACL = [(1, "world", "anyone")]


class Scene:
    """A writer on one follower, and a reader on the other."""

    def __init__(self, **settings):
        self.trio = trio = Trio(**settings)
        self.near, self.far = (it for it in trio.servers if it is not trio.leader)
        self.writer, self.reader = zoo(self.near), zoo(self.far)
        for path in ("/a", "/a/b", "/other", "/queue"):
            self.writer.ok(create(path, b"old"))
        self.writer.ok(create("/queue/item-", flags=SEQUENTIAL))
        self.writer.ok(create("/a/member", flags=EPHEMERAL))
        self.reader.ok(create("/own", flags=EPHEMERAL))

    def write_unapplied(self, *writes):
        """Commit writes that the reader's server receives but does not apply yet."""
        self.far.stop_applying()
        for write in writes:
            self.writer.ok(write)

    def is_answered_at_once(self, read):
        (xid,) = self.reader.send(read)
        self.trio.run()
        return self.reader.reply(xid) is not None

    def wait_ms(self, read):
        """How long a read takes."""
        (xid,), waited_ms = self.reader.send(read), 0
        while self.reader.reply(xid) is None:
            assert waited_ms <= WAIT_MS_MAX
            self.trio.pass_ms(10)
            waited_ms += 10
        return waited_ms


def outcome(reply):
    return reply.err, reply.body


CHANGES = {
    "set": (put("/a", b"new"), get("/a")),
    "large set": (put("/a", bytes(1_000_000)), exists("/a")),
    "create": (create("/new"), exists("/new")),
    "new child": (create("/a/c"), children("/a")),
    "child of the root": (create("/new"), children("/")),
    "delete": (delete("/a/b"), get("/a/b")),
    "deleted child": (delete("/a/b"), children("/a")),
    "sequential": (create("/queue/item-", flags=SEQUENTIAL), get("/queue/item-0000000001")),
    "sequential after digits": (create("/a/v1", flags=SEQUENTIAL), get("/a/v10000000002")),
    "sequential child": (create("/queue/item-", flags=SEQUENTIAL), children("/queue")),
    "ACL": (set_acl("/a", READ_ONLY_ACL), get_acl("/a")),
    "transaction": (multi(put("/other", b""), put("/a", b"new")), get("/a")),
    "large transaction": (multi(put("/a", bytes(100_000))), exists("/a")),
    "multiRead": (put("/a", b"new"), multi_read(get("/other"), get("/a"))),
    "descendants": (create("/a/b/c"), count("/a")),
    "ephemerals": (delete("/own"), ephemerals("/")),
    "closed session": (CLOSE, exists("/a/member")),
    "parent of a closed session's znode": (CLOSE, children("/a")),
}
LONG_WRITES = {
    "operations": multi(create("/new"), *[put("/a", bytes(100))] * 900),
    "ACL": create("/new", acl=[(31, "ip", f"10.0.{it // 256}.{it % 256}") for it in range(9_000)]),
}


@pytest.mark.slow
@pytest.mark.parametrize("is_linearizable", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_a_read_shows_a_write_that_its_server_is_about_to_apply(change, is_linearizable):
    scene, (write, read) = Scene(linearizable_reads=is_linearizable), CHANGES[change]
    before = outcome(scene.reader.call(read))
    scene.write_unapplied(write)

    (xid,) = scene.reader.send(read)
    scene.trio.run()
    scene.far.resume_applying()

    assert outcome(scene.reader.reply(xid)) == outcome(scene.reader.call(read)) != before


@pytest.mark.slow
@pytest.mark.parametrize(
    "read",
    [
        get("/other"),
        exists("/a/b/c"),
        children("/"),
        get("/queue/item-0000000000"),
        count("/other"),
        multi_read(get("/other")),
        ephemerals("/own"),
    ],
)
def test_a_read_of_another_znode_does_not_wait(read):
    scene = Scene()
    scene.write_unapplied(put("/a", b""), put("/a/b", b""), create("/queue/item-", b"", SEQUENTIAL))

    assert scene.is_answered_at_once(read)


def test_a_read_does_not_wait_for_a_write_that_its_own_server_will_acknowledge():
    scene = Scene()
    neighbour = zoo(scene.far)
    scene.far.stop_applying()
    neighbour.send(put("/a", b"new"))
    scene.trio.run()

    assert scene.is_answered_at_once(get("/a"))


def test_a_read_waits_for_the_last_write_that_preceded_it_and_for_no_later_one():
    scene = Scene()
    scene.write_unapplied(put("/a", b"1"))
    assert scene.is_answered_at_once(get("/other"))
    scene.writer.ok(put("/a", b"2"))
    (xid,) = scene.reader.send(get("/a"))
    scene.far.submit = lambda _write, _on_done: None
    scene.writer.ok(put("/a", b"3"))

    scene.far.resume_applying()

    assert scene.reader.reply(xid).reader().buffer() == b"2"


def test_a_lagging_server_delays_only_the_first_read():
    """Its disk may be slow, or the leader far away. Once it has caught up, reads wait again."""
    scene = Scene()
    scene.write_unapplied(put("/a", b"new"))
    assert scene.wait_ms(get("/a")) > 0
    for _ in range(100):
        scene.writer.ok(put("/a", b"newer"))
        assert scene.wait_ms(get("/a")) == 0
        scene.trio.pass_ms(10)

    scene.far.resume_applying()
    scene.write_unapplied(put("/a", b"newest"))

    assert not scene.is_answered_at_once(get("/a"))


def test_each_read_waits_up_to_the_full_time_limit_after_earlier_entries_are_applied():
    scene = Scene()
    scene.write_unapplied(put("/a", b"1"))
    scene.reader.send(get("/a"))
    scene.trio.pass_ms(WAIT_MS_MAX - 10)
    scene.far.resume_applying()
    scene.write_unapplied(put("/a", b"2"))

    assert scene.wait_ms(get("/a")) == WAIT_MS_MAX


def test_a_write_that_never_commits_delays_reads_only_once():
    scene = Scene()
    leader = scene.trio.leader
    writer = zoo(leader)
    scene.near.drops = scene.far.drops = (object,)
    leader.drops = (Heartbeat, AppendAccepted)
    writer.send(put("/a", b"new"))
    scene.trio.run()
    leader.drops = (object,)

    assert [scene.wait_ms(get("/a")) for _ in range(3)] == [WAIT_MS_MAX, 0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{}, {"multi_bytes_max": 2**27}])
@pytest.mark.parametrize("write", LONG_WRITES)
def test_a_read_does_not_wait_for_a_write_with_a_long_operation_list_or_acl(write, settings):
    """Decoding the write to find its paths would block the event loop. A custom multi_bytes_max
    adds a field to the encoded transaction.
    """
    scene = Scene(**settings)
    scene.write_unapplied(LONG_WRITES[write])

    assert scene.is_answered_at_once(exists("/new"))


def test_reads_wait_again_after_a_new_leader_has_truncated_the_log():
    """The discarded entries must not count as a backlog, which would disable the waiting."""
    scene = Scene()
    trio, deposed = scene.trio, scene.trio.leader
    writer, reader = zoo(deposed), zoo(deposed)
    for server in trio.servers:
        server.drops = (object,)
    writer.send(*[put("/other", b"")] * 100)
    trio.run()
    reader.ok(get("/a"))
    deposed.node.gateway.lost(writer.conn)
    scene.near.drops = scene.far.drops = ()
    trio.pass_ms(3_000)
    deposed.drops = ()
    trio.pass_ms(1_000)

    scene.far, scene.writer, scene.reader = deposed, zoo(scene.near), zoo(deposed)
    scene.write_unapplied(put("/a", b"new"))

    assert not scene.is_answered_at_once(get("/a"))


@pytest.mark.parametrize("change", ["descendants", "ephemerals"])
def test_the_pending_changes_are_not_searched_once_the_time_slice_is_over(change):
    """A descendant count or getEphemerals is compared with every pending change, so a pipeline of
    them would block the event loop.
    """
    scene, (write, read) = Scene(), CHANGES[change]
    scene.write_unapplied(write)
    assert scene.far.node.scheduler.has_time()
    scene.trio.hands.take_ms(20)

    assert scene.is_answered_at_once(read)


def test_later_requests_keep_their_order_behind_a_waiting_read():
    """The event precedes the reply that shows its change, and the read misses the later write."""
    scene = Scene()
    reader = scene.reader
    reader.ok(get("/a", watch=True))
    scene.write_unapplied(put("/a", b"new"))
    reader.link.received.clear()

    xids = reader.send(get("/a"), put("/a", b"own"), get("/other"), get("/a"))
    scene.trio.run()
    assert not reader.link.received
    scene.far.resume_applying()

    event, *replies = reader.link.received
    assert (type(event), event.kind, [it.xid for it in replies]) == (Event, CHANGED, xids)
    assert [replies[at].reader().buffer() for at in (0, 3)] == [b"new", b"own"]


def test_a_disconnect_during_a_waiting_read_does_not_affect_other_readers():
    scene = Scene()
    other = zoo(scene.far)
    scene.write_unapplied(put("/a", b"new"))
    scene.reader.send(get("/a"))
    (xid,) = other.send(get("/a"))

    scene.far.node.gateway.lost(scene.reader.conn)
    scene.far.resume_applying()

    assert other.reply(xid).reader().buffer() == b"new"


def test_a_watch_on_a_follower_fires_without_a_timer_or_the_followers_acknowledgement():
    """Waiting for the acknowledgement of a distant observer would add a round trip."""
    scene = Scene()
    scene.reader.ok(get("/a", watch=True))
    scene.far.drops = (AppendAccepted,)

    for path in ("/other", "/other", "/a"):
        scene.writer.ok(put(path, b"new"))

    assert [it.path for it in scene.reader.events()] == ["/a"]


# --- zookeeper.linearizable_reads -----------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("is_linearizable", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_only_a_linearizable_read_shows_a_write_that_its_server_lacks(change, is_linearizable):
    scene, (write, read) = Scene(linearizable_reads=is_linearizable), CHANGES[change]
    before, leader = outcome(scene.reader.call(read)), scene.trio.leader
    send = leader.send
    leader.send = lambda to, messages: send(
        to, [it for it in messages if to != scene.far.id or not isinstance(it, AppendEntries)]
    )
    scene.writer.ok(write)

    (xid,) = scene.reader.send(read)
    scene.trio.pass_ms(4 * WAIT_MS_MAX)
    leader.send = send
    scene.trio.pass_ms(500)

    assert (outcome(scene.reader.reply(xid)) != before) == is_linearizable


def test_linearizable_reads_add_nothing_to_the_log():
    scene = Scene(linearizable_reads=True)
    last = scene.trio.leader.node.raft.last_index

    scene.reader.ok(get("/a"))

    assert scene.trio.leader.node.raft.last_index == last


@pytest.mark.slow
@pytest.mark.parametrize("allows_read_only", [False, True])
def test_without_a_leader_a_linearizable_read_gets_no_reply_and_is_disconnected(allows_read_only):
    """A client that then reconnects in read-only mode accepts stale data, so its reads
    are served.
    """
    scene = Scene(linearizable_reads=True, read_only=allows_read_only)
    for server in scene.trio.servers:
        server.drops = (object,)

    (xid,) = scene.reader.send(get("/a"))
    scene.trio.pass_ms(10_200)

    assert (scene.reader.reply(xid), scene.reader.is_closed()) == (None, True)
    returned = ZooPeer(scene.far)
    returned.shake(read_only=True)
    assert returned.is_closed() != allows_read_only
    if allows_read_only:
        assert returned.ok(get("/a")).reader().buffer() == b"old"
        returned.ok(count("/a"))
