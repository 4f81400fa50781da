"""The diagnostics and activity requests, on a simulated server."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.errors import BadArgumentsError, ConnectionLostError, NoAuthError
from coord.model.features import FEATURE_LEVEL
from coord.node.admin.inspection import REUSE_MS
from coord.node.admin.peer_calls import CALL_MS_MAX
from coord.node.gateway.base import sampler
from coord.node.no_host import NoHost
from coord.node.peers.messages import AdminAnswer
from tests.support.node.accounts import change, logged_in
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
    assert [(row[0], *row[3:]) for row in report["clients"]] == [("198.51.100.7:4000", 1, 2)]
    assert (report["reads"], report["writes"], report["sampled_ms"]) == (1, 3, 500)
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


def test_paths_and_clients_are_filtered_by_access():
    """ACLs and roles hide paths, and a user with limited roles sees no other client."""
    single = Single(feature_level=FEATURE_LEVEL)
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
    single = Single(feature_level=FEATURE_LEVEL, sessions_max=5, watch_bytes_max=12_000, **limits)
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


def test_the_largest_users_are_hidden_from_a_confined_user_and_from_an_older_peer():
    """An older peer would pass them on to any client."""
    single = Single(feature_level=FEATURE_LEVEL, sessions_max=2)
    operator = single.client(LOCAL)
    change(operator, "add_user", name="ann", password="secret-of-ann")
    ann = logged_in(single, b"ann:secret-of-ann")
    single.pass_ms(REUSE_MS)

    assert "sessions" in _report(operator, rq.DIAGNOSTICS)["largest_users"]
    assert _report(ann, rq.DIAGNOSTICS)["largest_users"] == {}
    assert single.node.inspector.report(rq.DIAGNOSTICS, {"names": True})[0]["largest_users"] == {}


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
    stranger = Peer(Single(feature_level=FEATURE_LEVEL, auth_required=True))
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
