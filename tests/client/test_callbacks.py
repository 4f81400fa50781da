"""Callbacks and decoders of the blocking client run in order, away from its event loop."""

from __future__ import annotations

import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.testing import Cluster
from coord_client import CacheChange, ConnectionState, DecodeError, sync
from coord_client._blocking import caches as sync_caches
from coord_client._blocking import callbacks
from coord_client._blocking import config as sync_config
from coord_client.errors import OperationTimeoutError

HANG_S = 60


@pytest.fixture(scope="module")
def cluster():
    """A server for the whole module."""
    with Cluster(1) as started:
        yield started


@pytest.fixture
def client(cluster, request):
    """A client in an empty chroot."""
    root = "/" + request.node.name
    with sync.connect(cluster.hosts) as outside:
        outside.create(root)
    with sync.connect(cluster.hosts + root) as started:
        yield started


class Gate:
    """A function that records and returns its argument, and blocks until the gate is open."""

    def __init__(self):
        self.entered, self.opened, self.seen = threading.Event(), threading.Event(), []

    def __call__(self, value):
        self.entered.set()
        assert self.opened.wait(HANG_S)
        self.seen.append(value)
        return value


@pytest.fixture
def gate(client):
    """A gate that opens before the client is closed."""
    gate = Gate()
    yield gate
    gate.opened.set()


def block_callbacks(client, gate):
    """Make the callback thread wait at the gate."""
    client.node_cache("/block").start().on_change(gate)
    client.put("/block", b"")
    assert gate.entered.wait(HANG_S)


def test_slow_callback_delays_only_callbacks(cluster, client, gate):
    """Requests, live configuration and the detection of a lost lock are not delayed."""
    hold, states = client.lock("/lock").acquire(), queue.SimpleQueue()
    client.on_state(states.put)
    block_callbacks(client, gate)
    client.put("/c", b"1")
    with client.live_config("/c", int) as config:
        client.put("/c", b"2")
        assert config.wait_for() == 2
    assert hold.is_held
    cluster.expire(client)
    assert hold.wait_lost(timeout_s=HANG_S)
    assert not hold.is_held
    assert states.empty()
    gate.opened.set()
    assert states.get(timeout=HANG_S) is not ConnectionState.CONNECTED


@pytest.mark.needs("django")
def test_every_callback_can_use_the_client_and_django(cluster, client):
    """Django's ORM uses ``async_unsafe`` to reject calls from an event loop. All callbacks share
    one thread.
    """
    from django.utils.asyncio import async_unsafe

    threads = {}

    def using(name):
        @async_unsafe
        def use(value):
            with client.live_config("/c", len, default=0) as nested:
                nested.wait_for()
            threads[name] = threading.current_thread()
            return value

        return use

    client.put("/c", b"1")
    config = client.live_config("/c", convert=using("convert"))
    config.on_error(using("error"))
    followers = [config, client.tree_cache("/c"), client.service_view("web"), client.catalog()]
    for number, follower in enumerate(followers):
        follower.on_change(using(number))
        follower.start()
    client.put("/c", b"{")
    config.wait_for()
    assert threads.pop("convert") is not threading.current_thread()
    assert set(threads) == {0, 1, 2, 3, "error"}
    assert len(set(threads.values()) - {threading.current_thread()}) == 1


def test_wait_for_waits_for_queued_callbacks(client, gate):
    """If it times out, the error names the callback that is still running."""
    with client.live_config("/c", default=0) as config:
        seen = []
        config.on_change(lambda value: seen.append((value, config.wait_for() >= value)))
        block_callbacks(client, gate)
        client.put("/c", b"1")
        revision = client.put("/c", b"2").mzxid
        values = config.changes()
        while values.next(HANG_S) != 2:
            pass
        with pytest.raises(OperationTimeoutError, match="for the cache of /block is still running"):
            config.wait_for(revision, timeout_s=0.2)
        gate.opened.set()
        assert config.wait_for() == 2
        assert seen == [(1, True), (2, True)]


def test_updates_are_merged_when_the_callback_backlog_is_full(client, gate, monkeypatch, caplog):
    """Replaying the merged updates still gives the cache's contents."""
    monkeypatch.setattr(callbacks, "BACKLOG_MAX", 3)
    monkeypatch.setattr(callbacks, "SLOW_S", 0.01)
    updates, values = [], []
    with client.tree_cache("/t") as cache, client.live_config("/t", default=0) as config:
        cache.on_change(updates.append)
        config.on_change(values.append)
        block_callbacks(client, gate)
        for number in range(10):
            client.put("/t", b"%d" % number)
            client.create(f"/t/{number}")
        client.delete("/t/0")
        while "holds up other callbacks" not in caplog.text or cache.get("/t/0"):
            client.sync()
        gate.opened.set()
    replayed = {}
    for update in updates:
        for path, old, new in update.changes:
            assert replayed.get(path) == old
            replayed[path] = new
    assert {path: node for path, node in replayed.items() if node} == dict(cache.snapshot())
    assert (len(updates), values) == (3, [0, 1, 9])
    assert caplog.text.count("further changes are merged") == 2
    assert caplog.text.count("for the cache of /block has run for") == 1


def test_removed_callback_is_not_called_for_an_already_queued_change(client, gate):
    seen = []
    with client.node_cache("/n") as cache:
        remove = cache.on_change(seen.append)
        block_callbacks(client, gate)
        client.put("/n", b"")
        while cache.node is None:
            client.sync()
        remove()
        gate.opened.set()
    assert seen == []


def test_close_logs_a_warning_and_stops_waiting_for_a_stuck_callback(
    cluster, client, gate, monkeypatch, caplog
):
    monkeypatch.setattr(callbacks, "CLOSE_WAIT_S", 0.01)
    block_callbacks(client, gate)
    client.close()
    assert (client.state, gate.seen) == (ConnectionState.CLOSED, [])
    assert "closing the client without waiting any longer" in caplog.text


def test_callback_can_close_the_client(cluster, client):
    """A concurrent close() in another thread returns only when the session has ended."""
    session, states = client.session_id, []
    client.on_state(states.append)
    hold = client.lock("/lock").acquire()
    with client.node_cache("/stop") as cache, ThreadPoolExecutor(1) as pool:
        cache.on_change(lambda _: client.close())
        pool.submit(client.put, "/stop", b"")
        assert hold.wait_lost(timeout_s=HANG_S)
        client.close()
    assert states == [ConnectionState.CLOSED]
    with sync.connect(cluster.hosts) as other:
        assert other.why_session(session)["reason"]["kind"] == "closed"


def test_slow_decoder_skips_intermediate_values_but_not_the_newest(
    client, gate, monkeypatch, caplog
):
    """Values are decoded in order, and queued values survive a restart of the live config."""
    monkeypatch.setattr(sync_config, "BACKLOG_MAX", 3)
    monkeypatch.setattr(sync_config, "SLOW_S", 0.1)
    config, seen = client.live_config("/c", convert=gate, default=0).start(), []
    config.on_change(seen.append)
    for number in range(1, 7):
        client.put("/c", b"%d" % number)
    client.sync()
    with pytest.raises(OperationTimeoutError, match="the decoder of /c"):
        config.wait_for(0, timeout_s=0.2)
    assert (config.value, config.is_stale, config.is_loaded) == (0, True, False)
    config.close()
    gate.opened.set()
    with config:
        assert config.wait_for() == 6
        assert seen == [1, 2, 6]
        values = config.changes()
        assert next(values) == 6
        client.put("/c", b"7")
        assert values.next(HANG_S) == 7
    assert caplog.text.count("skips values") == 1


def test_live_config_reflects_the_clients_own_writes_immediately(cluster, client, request):
    """The reply to a write can arrive before the new value has been decoded."""

    def convert(value):
        other.sync()  # Delay decoding until the write's reply has arrived.
        return int(value)

    with (
        sync.connect(f"{cluster.hosts}/{request.node.name}") as other,
        client.live_config("/c", convert=convert, default=0) as config,
    ):
        for number in range(0, 40, 4):
            client.put("/c", b"%d" % number)
            assert config.value == number
            stat = client.set("/c", b"%d" % (number + 1))
            assert config.revision == stat.mzxid
            other.set("/c", b"%d" % (number + 2))
            client.sync()
            assert config.require() == number + 2
            client.set("/c", b"[]")
            assert isinstance(config.error, DecodeError)


def test_reading_a_live_config_does_not_wait_to_decode_another_clients_write(
    cluster, client, gate, request, monkeypatch
):
    """A slow decoder does not hold up a program that only reads its configuration."""
    monkeypatch.setattr(sync_config, "SLOW_S", 2 * HANG_S)
    with client.live_config("/c", convert=gate, default=0) as config:
        with sync.connect(f"{cluster.hosts}/{request.node.name}") as other:
            other.put("/c", b"1")
        assert gate.entered.wait(HANG_S)
        assert (config.value, config.is_stale) == (0, True)
        gate.opened.set()


def test_election_waits_for_the_decoder(client, gate):
    """The leader would otherwise start with the default."""
    client.put("/c", b"1")
    config = client.live_config("/c", convert=gate, default=0).start(0)
    assert gate.entered.wait(HANG_S)
    seen = []
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(client.election("/e", "a").run, lambda _: seen.append(gate.seen[:]))
        with pytest.raises(TimeoutError):
            running.result(0.2)
        gate.opened.set()
        running.result(HANG_S)
    assert (seen, config.wait_loaded()) == ([[1]], 1)


def test_decoder_can_take_a_lock_and_read_the_previous_value_without_deadlock(client, monkeypatch):
    monkeypatch.setattr(sync_config, "SLOW_S", 2 * HANG_S)

    def add(value):
        with client.lock("/lock"):
            return config.value + value

    with client.live_config("/c", convert=add, default=1) as config:
        client.put("/c", b"2")
        assert config.wait_for(timeout_s=HANG_S) == 3


def test_group_view_reports_changes(client):
    """The callback may use the client. Reading ``members`` does not consume the change that
    ``wait_changed`` waits for.
    """
    group, seen = client.group("/g"), []
    view = group.view()
    view.on_change(lambda members: seen.append(client.sync() and dict(members)))
    with view:
        with pytest.raises(OperationTimeoutError):
            view.wait_changed(timeout_s=0.01)
        with group.join("a"):
            assert view.members == view.wait_changed(HANG_S) == {"a": b""}
            with ThreadPoolExecutor(1) as pool:
                group.join("b")
                assert pool.submit(view.wait_changed, HANG_S).result() == view.wait_changed(HANG_S)
        assert not view.is_stale
    assert [sorted(each) for each in seen] == [[], ["a"], ["a", "b"], ["b"]]


@pytest.mark.slow
def test_start_waits_for_a_slow_decoder(client, gate):
    """The default value is meant for an unreachable cluster, not for a slow decoder."""
    client.put("/c", b"1")
    config = client.live_config("/c", convert=gate, default=0)
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(config.start)
        with pytest.raises(TimeoutError):
            starting.result(1.5)
        gate.opened.set()
        assert starting.result(HANG_S).wait_for() == 1


@pytest.mark.parametrize("kind", [SystemExit, BaseException])
def test_base_exception_in_a_decoder_rejects_only_that_value(client, kind):
    """The Timeout of gevent is a BaseException, for example."""

    def convert(value):
        if not value:
            raise kind
        return value

    client.put("/c", b"0")
    config = client.live_config("/c", convert=convert)
    with pytest.raises(DecodeError, match=kind.__name__):
        config.start()
    client.put("/c", b"1")
    assert config.start().wait_for() == 1


@pytest.mark.parametrize("closed", ["config", "client"])
def test_decoder_runs_in_one_thread_that_exits_on_close(client, closed):
    """Django would leave a database connection open for each thread."""
    config = client.live_config("/c", lambda _: threading.current_thread(), default=None).start()
    threads = {config.wait_for(client.put("/c", b"%d" % number).mzxid) for number in range(3)}
    (thread,) = threads
    (config if closed == "config" else client).close()
    thread.join(HANG_S)
    assert not thread.is_alive()


def test_stuck_decoder_is_reported(client, gate, monkeypatch, caplog):
    """A decoder can get stuck on a lock that the caller of ``start`` holds, for example."""
    monkeypatch.setattr(sync_config, "SLOW_S", 0)
    with client.live_config("/c", convert=gate, default=0) as config:
        client.put("/c", b"1")
        with pytest.raises(OperationTimeoutError):
            config.wait_for(timeout_s=0.2)
        assert gate.entered.wait(HANG_S)
        client.sync()
        assert caplog.text.count("the decoder of /c has run for") == 1
        gate.opened.set()
        assert config.wait_for() == 1


def test_merging_queued_updates_does_not_sort_them_on_the_event_loop(client, gate, monkeypatch):
    """Sorting all merged changes again for each update would hold up the heartbeats."""
    monkeypatch.setattr(callbacks, "BACKLOG_MAX", 2)
    compared = []
    monkeypatch.setattr(CacheChange, "__lt__", lambda a, b: compared.append(a) or a.path < b.path)
    with client.tree_cache("/t") as cache:
        cache.on_change(gate)
        for path in ("/t", "/t/c", "/t/b", "/t/a"):
            client.create(path)
        while cache.get("/t/a") is None:
            client.sync()
        client.sync()
        assert compared == []
        gate.opened.set()
    assert [change.path for change in gate.seen[-1].changes] == ["/t/a", "/t/b", "/t/c"]


def test_convert_consumes_a_generator(client):
    """A decoder may yield if ``convert`` collects its items."""

    def words(data):
        yield from data.split()

    client.put("/c", b"a b")
    with client.live_config("/c", words, convert=list) as config:
        assert config.value == [b"a", b"b"]


def test_wait_connected_waits_for_state_callbacks(cluster, gate):
    """A background client's ``start`` returns too early to wait for them."""
    client = sync.connect(cluster.hosts, background=True)
    client.on_state(gate)
    with client, ThreadPoolExecutor(1) as pool:
        assert gate.entered.wait(HANG_S)
        waiting = pool.submit(client.wait_connected)
        with pytest.raises(TimeoutError):
            waiting.result(0.1)
        gate.opened.set()
        waiting.result(HANG_S)
        assert gate.seen == [ConnectionState.CONNECTED]


def test_start_with_wait_false_does_not_wait_for_callbacks(client, gate, monkeypatch, caplog):
    """The caller may hold a lock that the callbacks need."""
    monkeypatch.setattr(sync_caches, "CLOSE_WAIT_S", 0)
    for follower in (client.node_cache("/n"), client.catalog()):
        follower.on_change(gate)
        follower.start(wait=False)
        next(follower.changes())
        follower.close()
        follower.start(timeout_s=0.01, wait=False)
    assert "starting" not in caplog.text
