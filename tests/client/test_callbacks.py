"""Callbacks and decoders of the blocking client run in order, away from its event loop."""

from __future__ import annotations

import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.testing import Cluster
from coord_client import CacheChange, ConnectionState, DecodeError, sync, sync_caches
from coord_client._blocking import callbacks, sync_config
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
    """Requests, configuration and the notice of a lost lock do not wait for it."""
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
    """``async_unsafe`` is the guard of Django's ORM. All callbacks share one thread."""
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


def test_wait_for_includes_callbacks(client, gate):
    """It keeps to its timeout, and names the callback that is in the way."""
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


def test_backlog_is_merged(client, gate, monkeypatch, caplog):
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


def test_removed_callback_is_not_called(client, gate):
    """Not even for a change that was already queued."""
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


def test_stuck_callback_does_not_hold_up_the_close(cluster, client, gate, monkeypatch, caplog):
    """The session ends, and a warning names the callback."""
    monkeypatch.setattr(callbacks, "CLOSE_WAIT_S", 0.01)
    block_callbacks(client, gate)
    client.close()
    assert (client.state, gate.seen) == (ConnectionState.CLOSED, [])
    assert "closing the client without waiting any longer" in caplog.text


def test_callback_closes_the_client(cluster, client):
    """Another thread's close returns only when the session has ended."""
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


def test_slow_decoder(client, gate, monkeypatch, caplog):
    """Values are decoded in order, the newest is never skipped, and a restart loses none."""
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


def test_decoded_value_follows_every_reply(cluster, client, request):
    """After its own write, a client read the previous value, because the reply came first."""

    def convert(value):
        other.sync()  # A round trip, so that the reply wins.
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


def test_read_without_a_later_reply_does_not_wait(cluster, client, gate, request, monkeypatch):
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


def test_decoder_does_not_wait_for_itself(client, monkeypatch):
    """It can take a lock and read the previous value."""
    monkeypatch.setattr(sync_config, "SLOW_S", 2 * HANG_S)

    def add(value):
        with client.lock("/lock"):
            return config.value + value

    with client.live_config("/c", convert=add, default=1) as config:
        client.put("/c", b"2")
        assert config.wait_for(timeout_s=HANG_S) == 3


def test_group_view_reports_changes(client):
    """Its callback may use the client, and its wait has a timeout and ignores reads."""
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
    """The default is for a cluster that does not answer."""
    client.put("/c", b"1")
    config = client.live_config("/c", convert=gate, default=0)
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(config.start)
        with pytest.raises(TimeoutError):
            starting.result(1.5)
        gate.opened.set()
        assert starting.result(HANG_S).wait_for() == 1


@pytest.mark.parametrize("kind", [SystemExit, BaseException])
def test_decoder_that_exits(client, kind):
    """That rejects one value, and later ones are decoded. gevent's Timeout is a BaseException."""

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
def test_decoder_keeps_one_thread(client, closed):
    """Django would leave a database connection open for each thread."""
    config = client.live_config("/c", lambda _: threading.current_thread(), default=None).start()
    threads = {config.wait_for(client.put("/c", b"%d" % number).mzxid) for number in range(3)}
    (thread,) = threads
    (config if closed == "config" else client).close()
    thread.join(HANG_S)
    assert not thread.is_alive()


def test_stuck_decoder_is_reported(client, gate, monkeypatch, caplog):
    """For example, it needs a lock that the caller of ``start`` holds."""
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


def test_merging_does_not_sort_on_the_loop(client, gate, monkeypatch):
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


def test_wait_connected_includes_callbacks(cluster, gate):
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


def test_start_without_waiting_ignores_callbacks(client, gate, monkeypatch, caplog):
    """Its caller may hold a lock that they need."""
    monkeypatch.setattr(sync_caches, "CLOSE_WAIT_S", 0)
    for follower in (client.node_cache("/n"), client.catalog()):
        follower.on_change(gate)
        follower.start(wait=False)
        next(follower.changes())
        follower.close()
        follower.start(timeout_s=0.01, wait=False)
    assert "starting" not in caplog.text
