"""Each set-up mistake gets the same diagnosis from status, doctor, member list, the log and the UI.

The statuses are those of three in-process servers, whose transports report the given faults.
``tests/system/integration/test_diagnosis.py`` makes some of these mistakes with real processes.
"""

from __future__ import annotations

import logging
from dataclasses import asdict, dataclass, replace

import pytest
from click.testing import CliRunner

from coord.app.logs import ConsoleFormatter
from coord.app.state_log import StateLog
from coord.cli.cluster import member, status
from coord.cli.cluster.reports import Report
from coord.cli.common.ask import Answer
from coord.cli.monitor import checks
from coord.health.status_views import NO_CONNECTION_ARRIVES, LinkFault, NodeView
from coord.model import requests
from coord.model.causes import Cause, Fault
from coord.node.access import NodeAccess
from coord.raft.types import Member, MemberRole
from coord.server.http.monitoring.health import readiness
from tests.support.node.single import create
from tests.support.node.trio import Trio

TO_THIRD = (("leader", "third"), ("second", "third"))
FROM_THIRD = (("third", "leader"), ("third", "second"))
BOTH_WAYS = TO_THIRD + FROM_THIRD
ADDRESS = "can connect to that address"


@dataclass
class Mistake:
    """``links`` fail with ``cause``; without any, the third server is short of space."""

    links: tuple[tuple[str, str], ...]
    cause: str
    remedy: str
    kind: Cause
    survives: int = 0


MISTAKES = {
    "port": Mistake(TO_THIRD, "Connection refused", ADDRESS, Cause.CONNECTION_REFUSED),
    "name": Mistake(TO_THIRD, "Name or service not known", "cannot resolve h", Cause.UNRESOLVED),
    "name server": Mistake(
        FROM_THIRD, "Temporary failure in name resolution", "cannot resolve h", Cause.UNRESOLVED
    ),
    "inbound firewall": Mistake(TO_THIRD, "no answer within 1 s", ADDRESS, Cause.TIMEOUT),
    "outbound firewall": Mistake(FROM_THIRD, "no answer within 1 s", ADDRESS, Cause.TIMEOUT),
    "firewall between followers": Mistake(
        (("second", "third"),), "No route to host", ADDRESS, Cause.OTHER
    ),
    "certificate": Mistake(
        BOTH_WAYS, "TLS handshake failed: unknown CA", "certificates", Cause.TLS
    ),
    "version": Mistake(
        BOTH_WAYS,
        "server {third} supports feature level 6, but the cluster needs level 7",
        "upgrade server",
        Cause.TOO_OLD,
    ),
    "id": Mistake(
        TO_THIRD,
        "server {third} was dialled, but this is server 9",
        "reason for the refusal",
        Cause.PEER_REFUSED,
    ),
    "disk": Mistake((), "disk: 0 bytes free, 9 needed", "its quarantine/", Cause.DISK),
    "quota": Mistake((), "quota: 9 replicated bytes of 9", "storage.quota_bytes", Cause.QUOTA, 1),
}


class Scene:
    """A cluster that has run with a mistake for ten seconds."""

    def __init__(self, mistake, caplog, monkeypatch):
        trio, self.mistake = Trio(), mistake
        second, third = (it for it in trio.servers if it is not trio.leader)
        ids = {"leader": trio.leader.id, "second": second.id, "third": third.id}
        cause = mistake.cause.format(**ids)
        fault = Fault(cause, mistake.kind, str(third.id) if mistake.kind is Cause.TOO_OLD else "")
        faults = [LinkFault.of(ids[a], ids[b], f"h{ids[b]}:2281", fault) for a, b in mistake.links]
        self.third = third.id
        self.details = [f"at {it.address}: {cause}" for it in faults] or [cause.partition(": ")[2]]
        if any("leader" in link for link in mistake.links):
            third.drops = (object,)
        if not faults:
            space = third.store.space
            space.reason, space.disk_is_short = cause, cause.startswith("disk")
            monkeypatch.setattr(space, "is_over_quota", lambda: cause.startswith("quota"))
            monkeypatch.setattr(third.store, "writes_allowed", lambda: False)
        logs = []
        for server in trio.servers:
            own = [it for it in faults if it.source == server.id] + [
                LinkFault(it.source, it.target, it.address, NO_CONNECTION_ARRIVES)
                for it in faults
                if it.target == server.id and mistake.links != BOTH_WAYS
            ]
            network = {"link_faults": own, "directory": f"/data/{server.id}"}
            server.node.settings = replace(server.node.settings, network_status=network.copy)
            logs.append(StateLog(server.node, own.copy))
        caplog.set_level(logging.INFO, "coord.app.state_log")
        for _ in range(100):
            trio.pass_ms(100)
            for log in logs:
                log.check()
        self.log = "\n".join(map(ConsoleFormatter(0, colour=False).format, caplog.records))
        self.statuses = {it.id: it.node.statistics().as_dict() for it in trio.servers}
        monkeypatch.setattr(status, "gather", self._gather)

    async def _gather(self, _target, op, **__):
        told = self.statuses.items() if op == requests.STATUS else ()
        return [Answer(f"h{server}:2181", (fields,)) for server, fields in told]

    def check(self, text):
        """The text names the cause and its remedy, and gives no futile advice."""
        for expected in (*self.details, f"server {self.third}", self.mistake.remedy):
            assert expected in text
        for futile in ("catching up", "wait for", "start server", "healthy", "or the quota"):
            assert futile not in text
        assert ("/data/" in text) is self.mistake.cause.startswith("disk")
        assert ("writes are refused" in text) is self.mistake.cause.startswith("quota")


@pytest.fixture(params=MISTAKES)
def scene(request, caplog, monkeypatch):
    """Each mistake in turn."""
    return Scene(MISTAKES[request.param], caplog, monkeypatch)


@pytest.mark.slow
def test_status_member_list_doctor_and_the_log_report_the_same_cause(scene):
    """A cut-off server must not be shown as "catching up" or count towards the fault tolerance."""
    shown = CliRunner().invoke(status.status_command, catch_exceptions=False)
    assert shown.exit_code == 0
    scene.check(shown.output)

    listing = CliRunner().invoke(member.list_command, catch_exceptions=False).output
    scene.check(listing)
    assert f"survives {scene.mistake.survives} further" in listing

    results = checks.examine([Report(f"h{n}:2181", n, it) for n, it in scene.statuses.items()])
    findings = [it for it in results["members"] + results["alarms"] if it.level != checks.OK]
    scene.check("\n".join(f"server {n}: {it}" for it in findings for n in it.servers or [0]))

    assert "connections are open" not in scene.log
    assert "connection is open" not in scene.log
    for detail in scene.details:
        assert scene.log.count(detail) == scene.details.count(detail)


@pytest.mark.parametrize(("full", "is_over_quota"), [(1, False), (2, False), (1, True)])
def test_alarms_and_readiness_report_refused_writes_only_if_writes_are_refused(
    monkeypatch, full, is_over_quota
):
    """With one nearly full disk, writes succeed. With two, they fail on the third server too."""
    trio = Trio()
    clients = {it: it.client() for it in trio.servers}
    short = [it for it in trio.servers if it is not trio.leader][:full]
    for server in trio.servers:
        monkeypatch.setattr(server.store.space, "is_over_quota", lambda: is_over_quota)
        if server in short:
            server.disk.free_bytes = 0
        server.store.space.look()
    trio.pass_ms(1_000)

    for server, client in clients.items():
        is_refused = client.call(create(f"/{server.id}")).code != 0
        assert is_refused is (full == 2 or is_over_quota)
        alarms = NodeView.of_status("", server.node.statistics().as_dict()).alarms
        for text in (str(alarms), readiness(NodeAccess(server.node))[-1].says):
            assert ("writes are refused" in text) is is_refused
            assert ("nearly full" in text) is (server in short)
            assert ("quota" in text) is is_over_quota


def test_the_readiness_probe_reveals_no_peer_address():
    """The probe needs no login."""
    trio = Trio()
    node, other = trio.follower.node, trio.leader.id
    network = {"link_faults": [LinkFault(node.id, other, "private:2281", "No route to host")]}
    node.settings = replace(node.settings, network_status=network.copy)
    for server in trio.servers:
        server.drops = (object,)
    trio.pass_ms(5_000)

    says = str(readiness(NodeAccess(node)))
    assert f"cannot connect to server {other}" in says
    assert "private" not in says


@pytest.mark.slow
async def test_the_cluster_route_reports_the_cause_and_remedy_of_each_mistake(
    scene, api, monkeypatch
):
    """The web UI's cluster page shows these texts unchanged."""

    async def statuses(_caller):
        return scene.statuses

    monkeypatch.setattr(api.server.services.member_statuses, "statuses", statuses)
    found = (await api.get("/v1/cluster"))["diagnosis"]

    assert (found["serving"], found["healthy"]) == (True, False)
    scene.check("\n".join([found["headline"], *found["reasons"], *found["advice"]]))


@pytest.mark.parametrize(("linked", "says"), [((), "2 down: no majority"), ((2,), "1 down")])
async def test_a_server_with_broken_links_counts_only_the_unreachable_peers_as_down(
    api, monkeypatch, linked, says
):
    """Counting itself too would give both "1 of 3 voters reachable" and "3 down"."""
    members = [Member(n, n, MemberRole.VOTER, f"h{n}:2281") for n in (1, 2, 3)]
    own = (await api.get("/v1/status")) | {"role": "follower", "leader": 0}

    def told(server, reached, **fields):
        seats = [own["members"][0] | {"id": n, "reachable": n in reached} for n in (1, 2, 3)]
        return own | {"node": server, "members": seats, "uptime_ms": 60_000, **fields}

    async def statuses(_caller):
        broken = [
            LinkFault(1, n, "", "TLS handshake failed", Cause.TLS)
            for n in (2, 3)
            if n not in linked
        ]
        first = told(1, (1, *linked), link_faults=list(map(asdict, broken)))
        return {1: first} | {n: told(n, (1, 2, 3), leader=3) for n in linked}

    monkeypatch.setattr(api.server.services.member_statuses, "statuses", statuses)
    monkeypatch.setattr(NodeAccess, "members", members)
    monkeypatch.setattr(NodeAccess, "is_linked", lambda _self, server: server in linked)
    page = await api.get("/v1/cluster")

    assert says in page["fault_tolerance"]["says"]
    assert page["diagnosis"]["serving"] is bool(linked)
    assert "paused" not in str(page["diagnosis"])
