"""The diagnostics and activity requests, on a simulated server."""

from __future__ import annotations

import gc

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.errors import BadArgumentsError, ConnectionLostError, NoAuthError
from coord.model.networks import LOCAL_SOCKET
from coord.node.admin.inspection import REUSE_MS
from coord.node.admin.peer_calls import CALL_MS_MAX
from coord.node.gateway.base import sampler
from coord.node.gateway.base.client_totals import Row
from coord.node.gateway.base.connection import Connection
from coord.node.no_host import NoHost
from coord.node.peers.messages import AdminAnswer
from tests.support.node.accounts import auth, change, logged_in
from tests.support.node.single import Peer, Single, create, get, put
from tests.support.node.trio import Trio

LOCAL = "127.0.0.1:5000"


def _report(peer, op=rq.ACTIVITY, **arguments):
    reply = peer.call(rq.Admin(op, arguments))
    assert reply.code == 0, reply
    return reply.body[0]


def _paths(report):
    return {path: (reads, writes) for path, reads, writes in report["paths"]}


def test_requests_are_sampled_only_while_activity_reports_are_requested():
    """Unless coord top is running, requests have no sampling overhead and no path is stored."""
    single = Single()
    client, watcher = single.client(), Peer(single, LOCAL)
    client.call(create("/before"))
    assert _report(watcher)["paths"] == []

    client.call(get("/before"))
    client.call(put("/before", b"x"))
    client.call(rq.Multi((create("/a"),)))
    single.pass_ms(500)

    report = _report(watcher)
    assert _paths(report) == {"/before": (1, 1), "/a": (0, 1)}
    assert [(row[0], *row[3:5]) for row in report["clients"]] == [("198.51.100.7:4000", 1, 2)]
    assert (report["reads"], report["writes"], report["sampled_ms"]) == (1, 4, 500)
    single.pass_ms(sampler.LINGER_MS + 2_000)
    assert single.node.gateway.traffic.sample is None


def test_heavy_load_is_estimated_from_few_samples():
    """A periodic pattern does not bias the estimate, and distinct paths do not use up memory."""
    single = Single()
    client, watcher = single.client(), Peer(single, LOCAL)
    _report(watcher, interval_ms=4_000)
    conn = next(iter(single.node.gateway.attached.values()))
    hot = (0, get("/hot"), 0, 0)
    for batch in range(300):
        cold = [(0, get(f"/cold/{batch}/{n}"), 0, 0) for n in range(250)]
        items = [item for each in cold for item in (hot, hot, hot, each)]
        single.node.gateway.traffic.sample(conn, items)
        single.pass_ms(10)
    del client

    report = _report(watcher, interval_ms=4_000)

    path, reads, _ = report["paths"][0]
    assert path == "/hot"
    assert reads * 1_000 / report["sampled_ms"] == pytest.approx(75_000, rel=0.1)
    assert len(report["paths"]) == sampler.ROWS_MAX
    assert len(single.node.inspector.sampler._samples) <= sampler.SAMPLES_KEPT


def _clients(watcher, **arguments):
    """The rows of the clients by host."""
    rows = [Row(*row) for row in _report(watcher, **arguments)["clients"]]
    by_host = {row.address.rpartition(":")[0]: row for row in rows}
    assert len(by_host) == len(rows)
    return by_host


def _call_once(single, address):
    """Open a session, read, and close the session and the connection."""
    client = single.client(address)
    client.call(get("/"))
    client.call(rq.Close())
    single.node.gateway.lost(client.conn)


def _flood(single, client, count):
    """Show the sampler ``count`` reads, without the cost of serving them."""
    single.node.gateway.traffic.sample(client.conn, [(0, get("/hot"), 0, 0)] * count)


def test_a_client_for_each_call_is_one_row_whose_opens_and_closes_are_writes():
    """Coord top must show that client's load, although each session makes only one call."""
    single = Single()
    service, watcher = single.client("10.0.0.1:1"), Peer(single, LOCAL)
    before = _report(watcher)
    for port in range(20):
        _call_once(single, f"10.0.0.2:{port}")
    for _ in range(5):
        service.call(get("/"))
    single.pass_ms(500)

    clients = _clients(watcher)

    assert list(clients) == ["10.0.0.2", "10.0.0.1"]
    row = clients["10.0.0.2"]
    assert (row.reads, row.writes, row.sessions, row.connections) == (20, 40, 20, 0)
    assert _report(watcher)["writes"] - before["writes"] == 40


def test_short_sessions_are_estimated_under_load():
    """The sample then holds only some of the sessions."""
    single = Single()
    reader, watcher = single.client("10.0.0.1:1"), Peer(single, LOCAL)
    _report(watcher, interval_ms=3_000)
    for port in range(300):
        _flood(single, reader, 10)
        _call_once(single, f"10.0.0.2:{port}")
        single.pass_ms(10)

    row = _clients(watcher, interval_ms=3_000)["10.0.0.2"]

    assert (row.sessions, row.writes) == pytest.approx((300, 600), rel=0.25)


def test_a_refused_handshake_is_not_a_write():
    single = Single(auth_required=True)
    watcher = Peer(single, LOCAL_SOCKET)
    _report(watcher)
    assert Peer(single).connect().code == NoAuthError.code
    single.pass_ms(200)

    report = _report(watcher)

    assert (report["writes"], report["clients"]) == (0, [])


def test_a_large_writer_and_a_leak_are_reported_among_many_busy_clients():
    """Neither sends enough requests to be in the sample of requests."""
    single = Single()
    readers = [single.client(f"10.0.1.{n}:1") for n in range(2 * sampler.ROWS_MAX)]
    writer, watcher = single.client("10.0.0.1:1"), Peer(single, LOCAL)
    for port in range(5):
        single.client(f"10.0.0.2:{port}")
        Peer(single, f"10.0.0.3:{port}")
    writer.call(create("/large"))
    _report(watcher, interval_ms=2_000)
    for _ in range(6):
        for reader in readers:
            _flood(single, reader, 300)
        writer.call(put("/large", bytes(900_000)))
        single.pass_ms(300)

    clients = _clients(watcher, interval_ms=2_000)

    assert len(clients) == sampler.ROWS_MAX
    assert clients["10.0.0.1"].written_bytes == pytest.approx(6 * 900_000, rel=0.01)
    assert clients["10.0.0.1"].writes >= 6
    assert (clients["10.0.0.2"].sessions, clients["10.0.0.2"].connections) == (5, 5)
    assert (clients["10.0.0.3"].sessions, clients["10.0.0.3"].connections) == (0, 5)


def test_the_bytes_of_many_small_writes_are_estimated():
    single = Single()
    writer, watcher = single.client("10.0.0.1:1"), Peer(single, LOCAL)
    _report(watcher, interval_ms=3_000)
    for _ in range(300):
        for _ in range(100):
            single.node.gateway.traffic.proposed(writer.conn, 200)
        single.pass_ms(10)

    row = _clients(watcher, interval_ms=3_000)["10.0.0.1"]

    assert row.written_bytes == pytest.approx(300 * 100 * 200, rel=0.15)


def test_a_login_after_the_handshake_names_the_user_to_operators_only():
    """A ZooKeeper client logs in after its handshake, which must not become a row of its own."""
    single = Single()
    operator = Peer(single, LOCAL)
    change(operator, "add_user", name="ann", password="secret-of-ann")
    _report(operator, interval_ms=5_000)
    client = single.client("10.0.0.1:1")
    assert client.call(auth(b"ann:secret-of-ann")).code == 0
    client.call(rq.Close())
    single.node.gateway.lost(client.conn)
    single.pass_ms(3_000)

    row = _clients(operator, interval_ms=5_000)["10.0.0.1"]

    assert (row.user, row.writes, row.sessions) == ("ann", 2, 1)
    assert _clients(Peer(single), interval_ms=5_000)["10.0.0.1"].user is None


@pytest.mark.slow
def test_samples_do_not_keep_closed_connections_in_memory():
    single = Single()
    _report(Peer(single, LOCAL))
    _call_once(single, "10.0.0.77:1")
    single.pass_ms(3_000)

    gc.collect()

    kept = [it.address for it in gc.get_objects() if type(it) is Connection]
    assert "10.0.0.77:1" not in kept


def test_paths_and_clients_are_filtered_by_access():
    """ACLs and roles hide paths, and a user with limited roles sees no other client."""
    single = Single()
    operator = Peer(single, LOCAL)
    operator.connect()
    private = (Acl(ALL, "ip", "127.0.0.1"),)
    for request in create("/app"), create("/other"), rq.Create("/private", b"", private, 0, 0):
        assert operator.call(request).code == 0
    operator.call(create("/private/name"))
    change(operator, "add_role", role="app", grants=[["/app", "read"]])
    change(operator, "add_user", name="ann", password="secret-of-ann", add_roles=["app"])
    ann, anonymous = logged_in(single, b"ann:secret-of-ann"), Peer(single)
    _report(operator)
    everything = {"/app", "/other", "/private", "/private/name", "/private/missing"}
    for path in everything:
        operator.call(get(path))
    single.pass_ms(200)

    assert set(_paths(_report(operator))) == everything
    assert set(_paths(_report(anonymous))) == {"/app", "/other"}
    assert set(_paths(_report(ann))) == {"/app"}
    assert _report(ann)["clients"] is None
    assert _report(ann)["is_filtered"]


def test_a_long_path_is_shortened():
    """A sample's size is bounded, whatever the client sends."""
    single = Single()
    client, watcher = single.client(), Peer(single, LOCAL)
    _report(watcher)
    client.call(get("/" + "x" * 60_000))
    single.pass_ms(200)

    assert [len(path) for path in _paths(_report(watcher))] == [sampler.TEXT_CHARS_MAX + 1]


def test_session_usage_includes_an_uncommitted_session():
    """The session limit counts it too."""
    single = Single(sessions_max=1)
    Peer(single).send(rq.Connect(0, b"", 10_000, 0, "test"))

    _, usage = single.node.inspector.resources()

    assert usage["sessions"] == [1, 1]


def test_diagnostics_report_usage_and_only_recent_limit_hits():
    """A limit that was hit once must not fail every later coord doctor."""
    single = Single(sessions_max=1)
    client = single.client()
    client.call(create("/a")._replace(mode=1))
    client.call(get("/a", watch=True))
    refused, watcher = Peer(single), Peer(single)
    assert refused.connect().code != 0

    report = _report(watcher, rq.DIAGNOSTICS)
    assert report["usage"]["sessions"] == [1, 1]
    assert report["usage"]["ephemerals"][0] == report["usage"]["watches"][0] == 1
    assert report["usage"]["watch_bytes"][0] > 0
    assert report["limit_hits"] == {"sessions": 1}
    single.node.inspector.take_baseline()
    assert _report(watcher, rq.DIAGNOSTICS)["limit_hits"] == {"sessions": 1}
    single.node.inspector.take_baseline()
    assert _report(watcher, rq.DIAGNOSTICS)["limit_hits"] == {}


def test_diagnostics_name_the_largest_user_of_each_limit_that_is_near():
    limits = {"ephemerals_per_session_max": 2, "watches_per_connection_max": 2}
    single = Single(sessions_max=5, watch_bytes_max=12_000, **limits)
    watcher, owner = single.client("10.0.0.1:1"), single.client("10.0.0.2:1")
    assert _report(owner, rq.DIAGNOSTICS)["largest_users"] == {}
    single.client("10.0.0.2:2")
    third = single.client("10.0.0.3:1")
    for path in "/a", "/b":
        owner.call(create(path)._replace(mode=1))
        watcher.call(get(path, watch=True))
    long_path = "/" + "x" * 9_000
    owner.call(create(long_path))
    third.call(get(long_path, watch=True))
    single.pass_ms(REUSE_MS)

    found = _report(owner, rq.DIAGNOSTICS)["largest_users"]

    size, host, _ = found.pop("watch_bytes")
    assert (size > 9_000, host) == (True, "10.0.0.3")
    assert found == {
        "sessions": [2, "10.0.0.2", 0],
        "ephemerals": [2, "10.0.0.2", owner.conn.session],
        "watches": [2, "10.0.0.1", watcher.conn.session],
    }


def test_the_largest_users_are_hidden_from_a_confined_user():
    single = Single(sessions_max=2)
    operator = single.client(LOCAL)
    change(operator, "add_user", name="ann", password="secret-of-ann")
    ann = logged_in(single, b"ann:secret-of-ann")
    single.pass_ms(REUSE_MS)

    assert "sessions" in _report(operator, rq.DIAGNOSTICS)["largest_users"]
    assert _report(ann, rq.DIAGNOSTICS)["largest_users"] == {}


def test_diagnostics_show_security_settings_only_to_operators():
    """An anonymous client does not learn whether it is audited."""

    class Audited(NoHost):
        def process_info(self):
            return {"security": {"audit.file": "set"}}

    single = Single(host=Audited())

    assert _report(Peer(single, LOCAL), rq.DIAGNOSTICS)["security"] == {"audit.file": "set"}
    assert _report(Peer(single), rq.DIAGNOSTICS)["security"] is None


@pytest.mark.parametrize("op", [rq.DIAGNOSTICS, rq.ACTIVITY])
def test_bad_arguments_an_unknown_server_and_a_missing_login_are_rejected(op):
    peer = Peer(Single())
    for arguments in {"server": "1"}, {"interval_ms": 0}, {"interval_ms": 2**60}:
        assert peer.call(rq.Admin(op, arguments)).code == BadArgumentsError.code
    assert peer.call(rq.Admin(op, {"server": 9})).code == ConnectionLostError.code
    stranger = Peer(Single(auth_required=True))
    assert stranger.call(rq.Admin(op, {})).code == NoAuthError.code


def test_a_request_to_an_unresponsive_follower_survives_a_leader_change_and_times_out():
    """The request does not involve the leader, so the error names the follower."""
    trio = Trio()
    asked, silent = trio.leader, trio.follower
    silent.drops = (AdminAnswer,)
    peer = Peer(asked, LOCAL)
    (xid,) = peer.send(rq.Admin(rq.DIAGNOSTICS, {"server": silent.id}))

    assert asked.node.hand_over()
    trio.pass_ms(500)
    assert trio.leader is not asked
    assert peer.reply(xid) is None

    trio.pass_ms(2 * CALL_MS_MAX)
    error = peer.reply(xid).error()
    assert isinstance(error, ConnectionLostError)
    assert str(error) == f"no response from server {silent.id}"
