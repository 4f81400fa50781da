"""Requests that do not depend on a long command are answered while it is being applied."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, READ, Acl
from coord.model.errors import BadVersionError, NoNodeError
from coord.model.features import FEATURE_LEVEL
from coord.model.inherit_rules import RECIPE_PATH
from coord.model.znode import Stat
from coord.node.gateway import admission, early_replies
from coord.store.apply.tree import Tree
from tests.node import zookeeper as zk
from tests.node.gateway.test_time_slices import iterate
from tests.node.single import Single, create, get, put

LINEARIZABLE = 0


class Stalled(Single):
    """A server that applies nothing between ``stall`` and ``resume``."""

    def __init__(self, feature_level=FEATURE_LEVEL, **settings):
        super().__init__(feature_level=feature_level, **settings)
        self.other = self.client()
        for path in ("/big", "/app", "/app/key"):
            self.other.call(create(path))

    def stall(self, *requests):
        """Commit a transaction of 100 creates below /big, or the given writes."""
        self.node.driver.applier.is_held = True
        self.applied = self.store.machine.applied_index
        long = rq.Multi(tuple(create(f"/big/{n}") for n in range(100)))
        self.other.send(*requests or [long])
        self.pass_ms(20)

    def ask(self, peer, request):
        """The reply if it comes during the stall; and the xid."""
        (xid,) = peer.send(request)
        self.pass_ms(30)
        assert self.store.machine.applied_index == self.applied
        return peer.reply(xid), xid

    def resume(self):
        """Apply everything."""
        self.node.streams.hold_apply(False)
        self.pass_ms(20)
        assert self.node.gateway.early.lookahead is None


def test_independent_requests_are_answered_once():
    """Each sees the earlier ones, and the tree ends up as the replies said."""
    single = Stalled()
    peer = single.client()
    single.stall()
    written = single.ask(peer, put("/app/key", b"one"))[0]
    assert single.ask(peer, get("/app/key"))[0].body == (b"one", written.body[0])
    assert single.ask(peer, rq.Set("/app/key", b"two", 0))[0].code == BadVersionError.code
    name = single.ask(peer, rq.Create("/app/n-", b"", OPEN, 3, 0))[0].body[0]
    listing = single.ask(peer, rq.Children("/app", False, LINEARIZABLE, "", 0, 0))[0]
    assert list(listing.body[0]) == ["key", name.removeprefix("/app/")]
    assert single.ask(peer, rq.Multi((rq.Delete(name, -1), put("/app", b""))))[0].code == 0
    count = len(peer.link.received)
    single.resume()
    assert len(peer.link.received) == count
    assert peer.call(get("/app/key")).body == (b"one", written.body[0])
    assert single.node.gateway.admission.writes_in_flight == 0


def test_a_probe_is_answered_and_holds_up_no_write():
    """A client sends one after 300 ms of silence, and disconnects if it gets no reply."""
    single = Stalled()
    peer = single.client()
    single.stall()
    shown = single.ask(peer, put("/app/key", b""))[0].revision
    probe = single.ask(peer, rq.Admin(rq.MEMBERS, {}))[0]
    assert (probe.code, probe.revision) == (0, shown)
    assert single.ask(peer, put("/app/key", b""))[0].revision == shown + 1
    assert single.ask(peer, rq.Admin(rq.DIGEST, {}))[0] is None, "it must include those writes"


@pytest.mark.parametrize(
    "request_", [put("/big/7", b""), create("/big/new"), get("/big", LINEARIZABLE), get("/big/7")]
)
def test_a_dependent_request_waits_and_sees_the_long_command(request_):
    """Also a session read after an early reply. The session's next requests wait behind it."""
    single = Stalled()
    peer = single.client()
    single.stall()
    shown = single.ask(peer, put("/app/key", b""))[0].revision
    waiting = [single.ask(peer, it) for it in (request_, put("/app/key", b""))]
    assert [reply for reply, _ in waiting] == [None, None]
    single.resume()
    first, second = (peer.reply(xid) for _, xid in waiting)
    assert (first.code, second.code) == (0, 0)
    assert shown <= first.revision < second.revision


@pytest.mark.parametrize(
    ("watch", "is_early"),
    [
        (zk.exists("/elsewhere", watch=True), True),
        (zk.add_watch("/elsewhere", 1), True),
        (zk.children("/big", watch=True), False),
        (zk.exists("/big/7", watch=True), False),
        (zk.add_watch("/", 1), False),
        (zk.get("/app/key", watch=True), False),
    ],
)
def test_an_event_precedes_the_reply(watch, is_early):
    """A connection is answered early only if none of its watches can fire first."""
    single = Stalled()
    peer = zk.zoo(single)
    peer.call(watch)
    single.stall()
    reply, xid = single.ask(peer, zk.put("/app/key", b""))
    assert (reply is not None) == is_early
    single.resume()
    assert peer.link.received[-1] is peer.reply(xid)
    assert bool(peer.events()) != is_early


def test_a_watch_does_not_fire_for_a_change_that_its_read_has_shown():
    """Such a read waits. A watch on an unchanged znode is set at once, and fires later."""
    single = Stalled()
    peer = zk.zoo(single)
    single.stall()
    single.ask(peer, zk.put("/app/key", b"mine"))
    assert single.ask(peer, zk.get("/app", watch=True))[0] is not None
    assert single.ask(peer, zk.get("/app/key", watch=True))[0] is None
    single.resume()
    assert not peer.events()
    single.other.call(put("/app", b""))
    assert [event.path for event in peer.events()] == ["/app"]


def test_another_client_of_the_server_reads_an_acknowledged_write():
    """Without a sync, as it does when apply is not delayed."""
    single = Stalled()
    writer, reader, zookeeper = single.client(), single.client(), zk.zoo(single)
    single.stall()
    assert single.ask(reader, get("/big"))[0].revision == single.applied
    single.ask(writer, put("/app/key", b"new"))
    assert single.ask(reader, get("/app/key"))[0].body[0] == b"new"
    _, xid = single.ask(zookeeper, zk.multi_read(zk.get("/app/key")))
    single.resume()
    assert b"new" in zookeeper.reply(xid).body


def test_revisions_never_go_back():
    """A ZooKeeper client reconnects with the last one that it has seen."""
    single = Stalled()
    peer = zk.zoo(single)
    single.stall()
    for request in (zk.put("/app/key", b""), zk.Request(11, b"", -2), zk.get("invalid")):
        single.ask(peer, request)
    single.resume()
    revisions = [reply.zxid for reply in peer.replies()]
    assert len(revisions) == 3
    assert revisions == sorted(revisions)


@pytest.mark.parametrize("setter", ["same", "another", "long command"])
def test_a_create_inherits_the_acl_that_was_just_set(setter):
    """The applied tree still has the open one."""
    single = Stalled()
    peer, another = single.client(), single.client()
    private = (Acl(ALL, "ip", "198.51.100.7"), Acl(READ, "world", "anyone"))
    change = rq.SetAcl("/app", private, -1)
    if setter == "long command":
        single.stall(rq.Multi((change,) * 100))
        assert single.ask(peer, put("/big", b""))[0].code == 0
    else:
        single.stall()
        assert single.ask(peer if setter == "same" else another, change)[0].code == 0
    _, xid = single.ask(peer, rq.Create("/app/lock", b"", (RECIPE_PATH,), 0, 0))
    single.resume()
    assert peer.reply(xid).code == 0
    assert single.node.reader.acl("/app/lock")[0] == private


def test_a_create_that_inherits_an_unchanged_acl_is_answered_early():
    """As the contenders of a lock do."""
    single = Stalled()
    peer = single.client()
    single.stall()
    for _ in range(2):
        assert single.ask(peer, rq.Create("/app/c-", b"", (RECIPE_PATH,), 3, 0))[0].code == 0


def test_a_contender_for_a_deleted_lock_path_is_refused():
    """The gateway looks that path up in history, which the lookahead does not have."""
    single = Stalled()
    peer = single.client()
    single.stall()
    assert single.ask(peer, rq.Delete("/app/key", -1))[0].code == 0
    assert single.ask(peer, rq.Create("/app/key/c-", b"", OPEN, 3, 0))[0].code == NoNodeError.code


def test_the_limit_on_ephemerals_counts_early_writes():
    """Creates and deletes alike."""
    single = Stalled(ephemerals_per_session_max=3)
    peer = zk.zoo(single)
    single.stall()
    xids = [single.ask(peer, zk.create(f"/app/{n}", flags=1))[1] for n in range(4)]
    single.resume()
    assert [peer.reply(xid).err == 0 for xid in xids] == [True, True, True, False]
    single.stall(rq.Multi((put("/big", b""),) * 100))
    requests = (zk.delete("/app/0"), zk.create("/app/0", flags=1))
    xids = [single.ask(peer, it)[1] for it in requests]
    single.resume()
    assert [peer.reply(xid).err for xid in xids] == [0, 0]


def test_a_session_at_its_limit_on_ephemerals_can_write_and_close():
    """Only a write that creates one has to wait for the count."""
    single = Stalled(ephemerals_per_session_max=1)
    peer = zk.zoo(single)
    peer.call(zk.create("/app/member", flags=1))
    single.stall()
    for value in (b"one", b"two"):
        assert single.ask(peer, zk.put("/app/key", value))[0].err == 0
    peer.send(zk.Request(-11, b""))
    single.node.gateway.lost(peer.conn)
    single.resume()
    assert single.other.call(get("/app/member")).code == NoNodeError.code


def test_a_zookeeper_client_can_write_a_native_name_that_it_has_read():
    """Such a name is refused unless the znode exists."""
    single = Stalled()
    native, peer = single.client(), zk.zoo(single)
    single.stall()
    single.ask(native, create("/app/\U0001f600"))
    _, xid = single.ask(peer, zk.put("/app/\U0001f600", b""))
    single.resume()
    assert peer.reply(xid).err == 0


def test_the_end_of_a_session_delays_only_its_own_directories():
    """Its znodes are found through the index of ephemerals, without reading all of it."""
    single = Stalled()
    peer, late = single.client(), single.client()
    single.other.call(rq.Create("/big/member", b"", OPEN, 1, 0))
    single.stall(rq.Close())
    assert single.ask(peer, create("/app/new"))[0].code == 0
    reply, xid = single.ask(late, get("/big", LINEARIZABLE))
    assert reply is None
    single.resume()
    assert Stat.unpack(late.reply(xid).body[1]).num_children == 0


@pytest.mark.parametrize(
    ("request_", "is_early"),
    [
        (get("/big/other", LINEARIZABLE), True),
        (get("/app", LINEARIZABLE), True),
        (get("/app"), True),
        (create("/app/new"), True),
        (get("/big/7", LINEARIZABLE), False),
        (put("/big", b""), False),
    ],
)
def test_a_transaction_that_is_skipped_undecoded_delays_the_same_requests(request_, is_early):
    """Its values contain the path /app, so only its decoded paths show the independence."""
    single = Stalled()
    single.other.call(create("/big/other"))
    peer = single.client()
    single.stall(rq.Multi(tuple(create(f"/big/{n}", b"/app" * 50) for n in range(1_000))))
    single.node.gateway.lost(single.other.conn)  # As if another server had proposed it.
    assert single.ask(peer, put("/app/key", b""))[0].code == 0
    reply, xid = single.ask(peer, request_)
    assert (reply is not None) == is_early
    single.resume()
    assert peer.reply(xid).code == 0


def test_a_short_pipeline_does_not_wait_for_the_window():
    """The long command keeps the window of large writes full."""
    single = Stalled()
    peer = single.client()
    single.stall(rq.Multi(tuple(create(f"/big/{n}") for n in range(1_000))))
    xids = peer.send(*[put("/app/key", b"")] * (3 * admission.LIGHT_IN_FLIGHT_MAX))
    single.pass_ms(100)
    assert all(peer.reply(xid) for xid in xids)


@pytest.mark.uncompiled
def test_one_iteration_answers_a_bounded_number(monkeypatch):
    """The rest follows in later iterations."""
    monkeypatch.setattr(early_replies, "TURN_STEPS", 5)
    single = Stalled()
    peers, early = [single.client() for _ in range(30)], single.node.gateway.early
    single.stall()
    for peer in peers:
        peer.send(put("/app/key", b""))
    while not early.sent:
        assert iterate(single)
    assert early.sent == 5
    single.pass_ms(100)
    assert early.sent == 30


def test_nothing_is_answered_early_at_feature_level_1():
    """There, a result can depend on a count that the lookahead does not keep."""
    single = Stalled(feature_level=1)
    peer = single.client()
    single.stall()
    assert single.ask(peer, put("/app/key", b""))[0] is None


def test_a_backlog_of_short_writes_does_not_start_the_lookahead():
    """Executing them twice made a busy follower fall further and further behind."""
    single = Stalled()
    single.stall(*[put("/app/key", b"")] * 240)
    assert single.node.gateway.early.lookahead is None

    single.pass_ms(240 // early_replies.ENTRIES_PER_MS + 10)

    assert single.node.gateway.early.lookahead is not None


@pytest.mark.uncompiled
def test_a_backlog_of_short_transactions_is_executed_once(monkeypatch):
    """Apply is busy but advances, so looking ahead would only add to its work."""
    single = Stalled()
    peers = [single.client() for _ in range(45)]
    sets, set_data = [], Tree.set

    def slow_set(tree, *arguments):
        sets.append(arguments)
        single.hands.now_ms += len(sets) % 20 == 0
        return set_data(tree, *arguments)

    monkeypatch.setattr(Tree, "set", slow_set)
    single.node.driver.applier.is_held = True
    xids = [peer.send(rq.Multi((put("/app/key", bytes(100)),) * 10))[0] for peer in peers]
    single.run()
    single.resume()
    assert {peer.reply(xid).code for peer, xid in zip(peers, xids, strict=True)} == {0}
    assert len(sets) == 450


@pytest.mark.parametrize(("entry_ms", "early"), [(6, 1), (2, 0)])
def test_a_write_passes_a_series_of_slow_entries(entry_ms, early):
    """None of them alone delays apply enough. Fast ones are not worth looking ahead for."""
    single = Stalled()
    peer, machine, hands = single.client(), single.store.machine, single.hands
    hands.monotonic_ms = lambda: hands.now_ms + entry_ms * machine.current_index
    single.pass_ms(20)
    single.other.send(*[rq.Multi((put("/big", b""),) * 100)] * 8)
    (xid,) = peer.send(put("/app/key", b"x"))
    single.run()
    single.pass_ms(20)

    assert (peer.reply(xid).code, single.node.gateway.early.sent) == (0, early)
