"""A server whose log writes hang gives way only if the other voters can commit without it."""

from __future__ import annotations

from functools import partial

import pytest

from coord.model import requests as rq
from coord.model.limits import TICK_MS
from coord.node.access import NodeAccess
from coord.raft import RaftConfig
from coord.server.http.monitoring.health import readiness
from coord.server.words.collect import Collector
from coord.store.recovery.snapshot_store import SnapshotStore
from tests.support.node.single import Peer, Single, create, get, put
from tests.support.node.trio import Trio

pytestmark = pytest.mark.slow

STEP_MS = 100
TIMEOUT_MS = 4_000


def is_ready(server):
    """Whether the server passes its readiness checks. The four-letter words must agree."""
    ready = all(check.is_ok for check in readiness(NodeAccess(server.node)))
    assert Collector(server.node, None, "", None, {}).is_serving() == ready
    return ready


class Scene:
    """A cluster with a client on each server."""

    def __init__(self, **arguments):
        self.trio = trio = Trio(**arguments)
        self.leader, self.servers = trio.leader, list(trio.servers)
        self.followers = [it for it in trio.servers[:3] if it is not trio.leader]
        self.clients = {it: it.client(TIMEOUT_MS) for it in trio.servers}
        self.term = trio.leader.node.raft.term
        self.clients[self.leader].call(create("/a", b"0"))
        self.pass_ms(2_000)

    def write(self, server=None):
        """Send a write, and return a function that says whether it has succeeded."""
        client = self.clients[server or self.leader]
        (xid,) = client.send(put("/a", b"1"))
        self.trio.run()
        return lambda: client.reply(xid) is not None and client.reply(xid).code == 0

    def pass_ms(self, duration_ms):
        for _ in range(duration_ms // STEP_MS):
            for server in self.servers:
                if not self.clients[server].link.is_closed:
                    self.clients[server].send(rq.Ping())
            self.trio.pass_ms(STEP_MS)

    def disconnected(self):
        return [it for it in self.servers if self.clients[it].link.is_closed]

    def pass_undisturbed(self, duration_ms):
        """Check at each step that no server gives way."""
        for _ in range(duration_ms // STEP_MS):
            self.pass_ms(STEP_MS)
            assert not self.disconnected()
            assert self.leader.node.raft.is_leader
            assert all(it.node.raft.term == self.term and is_ready(it) for it in self.servers)

    def stop(self, server):
        self.servers.remove(server)
        self.trio.kill(server)

    def freeze(self, server):
        """Silence a server, but leave its links up."""
        self.servers.remove(server)
        server.drops = (object,)


def pause(servers):
    for server in servers:
        server.pause_disk()


def resume(servers):
    for server in servers:
        server.resume_disk()


@pytest.mark.parametrize("has_observer", [False, True])
def test_a_shared_pause_longer_than_the_session_timeout_only_delays_writes(has_observer):
    scene = Scene(has_observer=has_observer)
    pause(scene.servers)
    is_written = scene.write()

    scene.pass_undisturbed(3 * TIMEOUT_MS)

    assert not is_written()
    assert all(it.node.statistics().is_stuck for it in scene.servers)
    for server in scene.servers:
        if server is not scene.leader:  # That client's read must wait for its write.
            assert scene.clients[server].call(get("/a")).code == 0
    resume(scene.servers)
    scene.pass_undisturbed(3_000)
    assert is_written()
    assert not any(it.node.statistics().is_stuck for it in scene.servers)


def test_an_idle_follower_whose_test_write_hangs_sends_its_clients_away():
    """They would otherwise stay until one of their own writes had hung as well."""
    scene = Scene()
    follower = scene.followers[0]
    follower.pause_disk()
    scene.pass_ms(12_000)

    assert scene.disconnected() == [follower]


def test_a_shared_pause_of_an_idle_cluster_is_reported_and_leaves_it_ready():
    scene = Scene()
    pause(scene.servers)
    scene.pass_undisturbed(12_000)
    assert all(it.node.statistics().is_stuck for it in scene.servers)

    for server in scene.servers:
        server.resume_disk()
        scene.pass_undisturbed(1_500)
    scene.pass_undisturbed(6_000)


def test_a_server_that_a_shared_pause_leaves_an_entry_behind_keeps_its_clients():
    scene = Scene()
    scene.followers[0].pause_disk()
    assert scene.write()()
    pause(scene.servers)

    scene.pass_undisturbed(10_000)

    assert not scene.followers[0].node.lag().is_caught_up
    resume(scene.servers)
    scene.pass_undisturbed(4_000)


def test_the_leader_stays_if_its_disk_pauses_a_second_before_the_others():
    scene = Scene()
    scene.leader.pause_disk()
    scene.write()
    scene.pass_undisturbed(1_000)
    pause(scene.followers)
    scene.pass_undisturbed(6_000)


def test_the_leader_stays_if_the_other_disks_work_briefly_during_a_shared_pause():
    scene = Scene()
    pause(scene.servers)
    scene.write()
    scene.pass_undisturbed(8_000)
    resume(scene.followers)
    scene.pass_undisturbed(500)
    pause(scene.followers)
    scene.pass_undisturbed(6_000)


def test_a_raised_time_limit_does_not_make_servers_give_way_in_a_shared_pause(monkeypatch):
    config = partial(RaftConfig, stuck_commit_ticks=10_000 // TICK_MS)
    monkeypatch.setattr("tests.support.node.trio.RaftConfig", config)
    scene = Scene(has_observer=True)
    pause(scene.servers)
    scene.write()
    scene.pass_undisturbed(14_000)


def test_a_server_that_was_already_behind_does_not_become_ready_in_a_shared_pause():
    scene = Scene()
    late = scene.followers[0]
    late.stop_applying()
    scene.write()
    scene.pass_ms(4_000)
    pause(scene.servers)
    scene.write()

    scene.pass_ms(4_000)

    assert [it for it in scene.servers if not is_ready(it)] == [late]


@pytest.mark.parametrize("with_leader", [False, True])
def test_a_pause_of_two_disks_of_three_only_delays_writes(with_leader):
    scene = Scene()
    paused = [scene.leader, scene.followers[0]] if with_leader else scene.followers
    pause(paused)
    is_written = scene.write(scene.followers[0])
    scene.pass_undisturbed(8_000)
    resume(paused)
    scene.pass_undisturbed(1_000)
    assert is_written()


def test_a_leader_with_a_stuck_disk_stays_while_another_voter_is_down():
    scene = Scene()
    scene.stop(scene.followers[0])
    scene.leader.pause_disk()
    is_written = scene.write()
    scene.pass_undisturbed(8_000)
    scene.leader.resume_disk()
    scene.pass_undisturbed(1_000)
    assert is_written()


@pytest.mark.parametrize("frozen_ms", [0, 5_000, 20_000])
def test_servers_with_stuck_disks_stay_while_a_voter_is_frozen(frozen_ms):
    """The observer sends no regular pings, so it must notice the silence by its inquiries."""
    scene = Scene(has_observer=True)
    paused = [scene.leader, scene.servers[3]]
    scene.freeze(scene.followers[0])
    scene.pass_ms(frozen_ms)
    pause(paused)
    is_written = scene.write()
    scene.pass_undisturbed(8_000)
    resume(paused)
    scene.pass_undisturbed(1_000)
    assert is_written()


def test_a_leader_with_a_stuck_disk_gives_way_once_a_frozen_voter_answers_again():
    scene = Scene()
    scene.freeze(scene.followers[0])
    scene.leader.pause_disk()
    is_written = scene.write(scene.followers[1])
    scene.pass_undisturbed(5_000)

    scene.followers[0].drops = ()
    scene.pass_ms(3_500)

    assert scene.disconnected() == [scene.leader]
    assert is_written()


@pytest.mark.parametrize("sync_ms", [1_200, 2_500])
def test_equally_slow_disks_only_delay_writes(sync_ms):
    scene = Scene()
    for server in scene.servers:
        server.sync_ms = sync_ms
    writes = []
    for _ in range(40):
        writes.append(scene.write())
        scene.pass_undisturbed(500)
        if sync_ms < 2_000:
            assert not any(it.node.statistics().is_stuck for it in scene.servers)
    scene.pass_undisturbed(4 * sync_ms)
    assert all(is_written() for is_written in writes)


@pytest.mark.uncompiled
@pytest.mark.parametrize("sync_ms", [500, 1_000])
def test_servers_with_slow_and_busy_disks_still_take_a_snapshot_that_is_due(sync_ms, monkeypatch):
    scene = Scene()
    for server in scene.servers:
        server.sync_ms = sync_ms
    for step in range(60):
        scene.write()
        scene.pass_ms(STEP_MS)
        if step == 20:
            monkeypatch.setattr(SnapshotStore, "should_take", lambda it: not it.kept())

    assert all(it.node.housekeeping.snapshots_taken for it in scene.servers)


@pytest.mark.parametrize("role", ["leader", "follower", "observer"])
def test_a_server_whose_disk_alone_hangs_disconnects_old_and_new_clients_after_2_seconds(role):
    scene = Scene(has_observer=True)
    sick = {"leader": scene.leader, "follower": scene.followers[0], "observer": scene.servers[3]}
    sick = sick[role]
    sick.pause_disk()
    scene.write()

    scene.pass_undisturbed(1_800)
    scene.pass_ms(500)

    assert scene.disconnected() == [sick]
    assert not sick.node.raft.is_leader
    assert scene.write(scene.followers[1])()
    newcomer = Peer(sick)
    scene.pass_ms(300)
    assert newcomer.link.is_closed
    (fault,) = (it for it in readiness(NodeAccess(sick.node)) if it.name == "disk")
    assert not fault.is_ok
    assert "writes are stalled" in fault.says
    assert not is_ready(sick)

    sick.resume_disk()
    scene.pass_ms(7_000)
    assert is_ready(sick)
    assert sick.client().call(put("/a", b"2")).code == 0


def test_a_leader_whose_disk_outlasts_a_shared_pause_gives_way():
    scene = Scene()
    pause(scene.servers)
    is_written = scene.write(scene.followers[0])
    scene.pass_undisturbed(6_000)

    resume(scene.followers)
    scene.pass_undisturbed(1_800)
    scene.pass_ms(1_200)

    assert scene.disconnected() == [scene.leader]
    assert scene.trio.leader is not scene.leader
    assert is_written()


@pytest.mark.parametrize(("sync_ms", "within_ms"), [(300, 2_600), (1_200, 10_000)])
def test_a_leader_whose_disk_hangs_gives_way_to_voters_with_slow_disks(sync_ms, within_ms):
    scene = Scene()
    for server in scene.servers:
        server.sync_ms = sync_ms
    scene.pass_undisturbed(8_000)
    scene.leader.pause_disk()
    is_written = scene.write(scene.followers[0])

    scene.pass_ms(within_ms)

    assert not scene.leader.node.raft.is_leader
    scene.pass_ms(15_000)
    assert is_written()


@pytest.mark.parametrize("quiet_s", [0, 5])
def test_a_single_server_keeps_its_clients_and_does_not_write_its_tree_to_a_paused_disk(quiet_s):
    """That would block the event loop, also if no client's write has met the pause yet."""
    single = Single()
    writer, reader = single.client(), single.client()
    writer.call(create("/a", b"0"))
    flushes = single.store.machine.flushes
    single.hands.disk_works = False
    single.pass_ms(quiet_s * 1_000)
    (xid,) = writer.send(put("/a", b"1"))

    for _ in range(70):
        single.pass_ms(1_000)
        writer.send(rq.Ping())
        assert reader.call(get("/a")).code == 0
        assert is_ready(single)

    assert single.store.machine.flushes == flushes
    single.hands.disk_works = True
    single.pass_ms(3_000)
    assert writer.reply(xid).code == 0
    assert not single.store.tree.has_pending
