"""A server logs each change of its state once, with its cause and its duration."""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial

import pytest

from coord.app.state_log import StateLog
from coord.model.errors import CorruptionError, StorageError
from coord.raft.messages import AppendEntries, InstallSnapshot
from coord.store.log.log_writer import MeasuredLogWriter
from coord.store.log.raft_log import LogWrite
from coord.store.memory_store import MemorySnapshotStorage
from coord.store.recovery.snapshot_store import SnapshotPolicy
from coord.store.store import StoreOptions
from tests.support.node.single import Single, create, put
from tests.support.node.trio import Server, Trio


class Observed:
    """Runs a cluster in virtual time and checks one of its nodes."""

    def __init__(self, cluster, node, caplog, stopped=()):
        caplog.set_level(logging.INFO, "coord.app.state_log")
        self._cluster, self._caplog = cluster, caplog
        self._log = StateLog(node, stopped=stopped)
        assert events(self.after(100)) == ["leader elected"]

    def after(self, duration_ms):
        """What is logged in that time."""
        self._caplog.clear()
        for _ in range(duration_ms // 100):
            self._cluster.pass_ms(100)
            self._log.check()
        return [it for it in self._caplog.records if it.name == "coord.app.state_log"]


def events(records):
    """The messages of the records."""
    return [it.getMessage() for it in records]


@pytest.fixture
def single():
    """A cluster of one."""
    return Single()


@pytest.fixture
def observed(single, caplog):
    """The state log of the single node."""
    return Observed(single, single.node, caplog)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_healthy_cluster_logs_nothing(caplog, role):
    """Clients and writes are not changes of state."""
    trio = Trio()
    observed = Observed(trio, getattr(trio, role).node, caplog)
    trio.leader.client(timeout_ms=30_000).call(create("/a"))
    assert observed.after(12_000) == []


def test_loss_of_the_leader_and_then_of_the_quorum_are_each_logged_once(caplog):
    trio = Trio()
    leader, survivor = trio.leader, trio.follower
    (third,) = (it for it in trio.servers if it not in (leader, survivor))
    observed = Observed(trio, survivor.node, caplog)

    trio.kill(leader)
    lost, elected = observed.after(3_000)
    assert (lost.msg, lost.peer) == ("peer lost", leader.id)
    assert (elected.msg, elected.previous) == ("leader elected", leader.id)
    assert elected.cause == "the connection to the previous leader closed"

    trio.kill(third)
    records = observed.after(10_000)
    assert events(records) == ["peer lost", "quorum lost"]
    assert records[1].cause.endswith(", ".join(map(str, sorted([leader.id, third.id]))))


def test_a_peer_that_has_just_started_gets_time_to_answer(caplog):
    """If the time before the peer started counted as silence, a healthy cutover would log "peer
    lost".
    """
    trio = Trio()
    leader, late = trio.leader, trio.follower
    trio.kill(late)
    observed = Observed(trio, leader.node, caplog)
    assert observed.after(3_000) == []
    leader.handler.on_link_up(late.id, late.hello())
    assert observed.after(200) == []
    assert events(observed.after(3_000)) == ["peer lost"]


def test_a_planned_stop_of_a_peer_is_logged_at_info_level(caplog):
    trio, stopped = Trio(), set()
    observed, follower = Observed(trio, trio.leader.node, caplog, stopped), trio.follower
    stopped.add(follower.id)
    trio.kill(follower)
    (line,) = observed.after(10_000)
    assert (line.msg, line.peer, line.levelno) == ("peer stopped", follower.id, logging.INFO)


def test_writes_refused_is_logged_only_while_two_of_three_disks_are_nearly_full(caplog):
    trio = Trio()
    first, second = (it for it in trio.servers if it is not trio.leader)
    observed, plenty = Observed(trio, first.node, caplog), first.disk.free_bytes

    def after_free(server, free_bytes):
        server.disk.free_bytes = free_bytes
        server.store.space.look()
        return events(observed.after(2_000))

    assert after_free(first, 0) == ["disk is nearly full"]
    assert after_free(second, 0) == ["writes refused"]
    assert after_free(second, plenty) == ["writes resumed"]
    assert after_free(first, plenty) == ["disk has space again"]


@pytest.mark.uncompiled
def test_a_full_disk_is_logged_as_full_and_not_as_stuck(single, observed, monkeypatch):
    """The tree cannot be written in either case, but the remedies differ."""
    monkeypatch.setattr(single.store, "writes_allowed", lambda: False)
    single.store.space.disk_is_short, single.store.space.reason = True, "disk: 0 bytes free"
    assert events(observed.after(1_000)) == ["disk is nearly full", "writes refused"]
    with monkeypatch.context() as patch:
        patch.setattr(type(single.node), "is_stuck", True)
        assert events(observed.after(100)) == ["disk is full"]
    assert events(observed.after(100)) == ["disk is no longer full"]


@pytest.mark.slow
def test_a_newly_elected_leader_is_not_logged_as_the_cause_of_a_lost_quorum(caplog):
    """After a restart of all servers, the election can end at any moment."""
    caplog.set_level(logging.INFO, "coord.app.state_log")
    for outage_ms in range(4_000, 5_500, 100):
        trio = Trio()
        for server in trio.servers:
            server.drops = (object,)
        trio.pass_ms(2_000)
        logs = [StateLog(it.node) for it in trio.servers]
        caplog.clear()
        for now_ms in range(0, outage_ms + 2_000, 100):
            for server, log in zip(trio.servers, logs, strict=True):
                server.drops = (object,) if now_ms < outage_ms else ()
                log.check()
            trio.pass_ms(100)
        assert events(caplog.records).count("leader elected") == 3
        causes = [it.cause for it in caplog.records if it.msg == "quorum lost"]
        assert [it for it in causes if not it.startswith("no leader")] == []


def test_a_partition_is_logged_with_its_duration(caplog):
    """No connection closes, so the partition can be detected only by a timeout."""
    trio = Trio()
    observed = Observed(trio, trio.leader.node, caplog)
    for server in trio.servers:
        server.drops = (object,)
    assert events(observed.after(8_000)) == ["quorum lost"]

    for server in trio.servers:
        server.drops = ()
    records = observed.after(3_000)
    assert events(records) == ["leader elected", "quorum regained"]
    assert 7_000 <= records[1].duration_ms <= 10_000


def test_the_leader_logs_when_a_follower_stops_and_resumes_responding(caplog):
    trio = Trio()
    observed, follower = Observed(trio, trio.leader.node, caplog), trio.follower
    follower.drops = (object,)
    (lost,) = observed.after(5_000)
    follower.drops = ()
    (back,) = observed.after(1_000)
    assert (lost.msg, lost.peer) == ("peer lost", follower.id)
    assert (back.msg, back.peer) == ("peer is back", follower.id)


@pytest.mark.parametrize(("role", "who"), [("leader", "peer"), ("follower", "server")])
def test_a_responsive_follower_that_gets_no_entries_is_logged_as_behind(caplog, role, who):
    """Both the leader and the follower log this. The follower would otherwise appear healthy."""
    trio = Trio()
    observed, follower = Observed(trio, getattr(trio, role).node, caplog), trio.follower
    client, send = trio.leader.client(timeout_ms=30_000), trio.leader.send

    def without_entries(to, messages):
        is_lost = to == follower.id
        return send(to, [it for it in messages if not (is_lost and type(it) is AppendEntries)])

    trio.leader.send = without_entries
    client.call(create("/a"))
    (behind,) = observed.after(12_000)
    trio.leader.send = send
    (back,) = observed.after(1_000)

    assert (behind.msg, back.msg) == (f"{who} is behind", f"{who} has caught up")
    assert "1 entry" in behind.cause


@pytest.mark.slow
def test_a_new_servers_snapshot_transfer_causes_a_warning_only_if_it_stalls(caplog, monkeypatch):
    """Otherwise a healthy cutover would log a lag of 10**15 entries, and advise adding a member."""
    options = partial(StoreOptions, snapshots=SnapshotPolicy(log_entries_kept=0))
    monkeypatch.setattr("tests.support.node.trio.StoreOptions", options)
    trio = Trio()
    leader, old, send = trio.leader, trio.follower, trio.leader.send
    client = leader.client(timeout_ms=60_000)
    for number in range(50):
        client.call(create(f"/{number}"))
    leader.node.housekeeping.take_snapshot(lambda _: None)
    trio.pass_ms(2_000)

    def slowly(to, messages):
        for it in messages:
            if type(it) is InstallSnapshot:
                part = replace(it, data=it.data[:10], size=len(it.data[:10]))
                trio.hands.call_later(100, partial(send, to, [part]))
            else:
                send(to, [it])
        return True

    leader.send = slowly
    trio.kill(old)
    new = trio.servers[old.id - 1] = Server(trio, old.id, seed=9)
    new.boot(None, {})
    for other in trio.servers:
        if other is not new:
            other.handler.on_link_up(new.id, {**new.hello(), "empty": True})
            new.handler.on_link_up(other.id, {**other.hello(), "empty": other is not leader})
    logs = [StateLog(it.node) for it in (leader, new)]
    caplog.set_level(logging.INFO, "coord.app.state_log")

    def warnings_after(duration_ms):
        for _ in range(duration_ms // 100):
            trio.pass_ms(100)
            for log in logs:
                log.check()
        return {it.msg: it.cause for it in caplog.records if it.levelno >= logging.WARNING}

    assert warnings_after(12_000) == {}
    assert "peer is not a member" not in caplog.messages
    assert 0 < leader.node.statistics().members[new.id - 1].lag < 50

    leader.drops = (InstallSnapshot,)
    causes = warnings_after(12_000)
    assert causes.keys() == {"server is behind"}
    assert "entries" not in causes["server is behind"]

    leader.send, leader.drops = send, ()
    trio.pass_ms(10_000)
    assert new.node.has_joined


def test_a_stuck_disk_and_its_recovery_are_each_logged_once(single, observed):
    """The duration counts from the start of the write."""
    client = single.client()
    single.hands.disk_works = False
    client.send(put("/a", b"1"))
    assert events(observed.after(6_000)) == ["disk is stuck", "writes wait for the disk"]
    single.hands.disk_works = True
    (end,) = (it for it in observed.after(1_000) if it.msg == "disk works again")
    assert 5_800 <= end.duration_ms <= 6_300


def test_a_slow_disk_is_logged_once_and_so_is_its_recovery(single, observed):
    """One slow write among fast ones is not reported."""
    writer = single.node.log_writer = MeasuredLogWriter()

    def after_writes(*durations_s):
        for duration_s in durations_s:
            writer.durations.observe(duration_s)
        return events(observed.after(10_000))

    assert after_writes(0.9, *[0.001] * 20) == []
    assert after_writes(*[0.1] * 20) == ["disk is slow"]
    assert after_writes(*[0.1] * 20) == []
    assert after_writes(*[0.001] * 20) == ["disk is no longer slow"]


def test_refused_writes_are_logged_with_their_cause_and_duration(single, observed, monkeypatch):
    space = single.store.space
    monkeypatch.setattr(single.store, "writes_allowed", lambda: not space.reason)
    monkeypatch.setattr(space, "is_over_quota", lambda: bool(space.reason))
    space.reason = "quota: 9 replicated bytes of 9"
    (refused,) = observed.after(2_000)
    assert (refused.msg, refused.cause) == ("writes refused", space.reason)
    space.reason = ""
    (resumed,) = observed.after(2_000)
    assert (resumed.msg, resumed.duration_ms) == ("writes resumed", 2_000)


def test_a_snapshot_is_logged_with_its_revision(single, observed):
    single.node.housekeeping.take_snapshot(lambda _outcome: None)
    (taken,) = observed.after(1_000)
    assert (taken.msg, taken.revision) == ("snapshot taken", single.store.machine.applied_index)


def lose_snapshot(single, monkeypatch, errors):
    """Lose the only snapshot, and fail the next attempts to take one with ``errors``."""
    single.node.housekeeping.take_snapshot(lambda _outcome: None)
    single.pass_ms(100)
    meta, verify = single.store.snapshots.newest(), MemorySnapshotStorage.verify
    single.node.raft.compacted(meta.index + 1)
    single.store.log.write([LogWrite(compact_before=meta.index + 1)])
    single.store.snapshots.note_failure(meta.checksum, CorruptionError("wrong checksum"))

    def fail(storage, new):
        if errors:
            raise errors.pop()
        return verify(storage, new)

    monkeypatch.setattr(MemorySnapshotStorage, "verify", fail)


@pytest.mark.parametrize("error", [StorageError, CorruptionError])
def test_the_lack_of_a_snapshot_is_reported_until_it_ends(single, observed, monkeypatch, error):
    lose_snapshot(single, monkeypatch, [error("bad copy")])
    assert {*events(observed.after(1_500))} == {"no usable snapshot", "snapshot failed"}
    assert single.node.statistics().lacks_snapshot
    assert "a usable snapshot exists again" in events(observed.after(5_000))
    assert not single.node.statistics().lacks_snapshot
    assert single.fatal is None


def test_a_second_corrupt_copy_stops_a_server_without_a_snapshot(single, monkeypatch):
    lose_snapshot(single, monkeypatch, [CorruptionError("second"), CorruptionError("first")])
    single.pass_ms(5_000)
    assert str(single.fatal) == "second"


@pytest.mark.parametrize(("step_ms", "direction"), [(60_000, "forward"), (-60_000, "backward")])
def test_a_system_clock_jump_is_logged_with_its_direction_and_size(
    single, observed, monkeypatch, step_ms, direction
):
    wall_ms = single.hands.wall_ms
    monkeypatch.setattr(single.hands, "wall_ms", lambda: wall_ms() + step_ms)
    (jump,) = observed.after(1_000)
    assert (jump.msg, jump.direction, jump.ms) == ("system clock jumped", direction, 60_000)


def test_a_process_pause_is_logged_as_a_stall_and_not_as_a_clock_jump(single, observed):
    """The wall clock and the monotonic clock both advance during a pause."""
    single.hands.take_ms(5_000)
    records = observed.after(3_000)
    assert events(records) == ["server stalled", "leader elected"]
    assert records[0].duration_ms == 5_100


def test_one_expired_session_is_logged_by_id_and_many_as_a_count(single, observed):
    session = single.client().conn.session
    (one,) = observed.after(15_000)
    assert (one.msg, one.session, one.client) == ("session expired", hex(session), "test")

    for _ in range(50):
        single.client()
    (many,) = observed.after(15_000)
    assert (many.msg, many.count) == ("sessions expired", 50)
