"""Polling the status of servers whose advertised addresses are unreachable or shared."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from coord.cli.cluster.poller import Poller
from coord.cli.cluster.status import gather
from coord.cli.common.ask import Channel
from coord.cli.common.context import Target
from coord.health.diagnosis import diagnose
from coord.health.status_views import NodeView
from coord.model.causes import Cause
from coord.model.errors import ConnectionLostError
from coord.model.requests import DIAGNOSTICS, STATUS

UNKNOWN = "Name or service not known"


def _serve(monkeypatch, open_addresses, *, down=0, frozen=0, cause=Cause.OTHER, size=3):
    """Start a mock cluster. Returns the list to which each request that hangs is added."""
    members = [
        {"id": n, "client": f"node{n}:2181", "reachable": n != down} for n in range(1, size + 1)
    ]
    hanging = []

    async def server(channel, op, arguments=None, **_):
        if channel.address not in open_addresses:
            raise ConnectionLostError(UNKNOWN, definite=True).because(cause)
        node = (arguments or {}).get("server", open_addresses[channel.address])
        if node == frozen:
            hanging.append(channel.address)
            raise TimeoutError
        status = {"node": node, "members": members}
        return (status,) if op == STATUS else ({"status": status},)

    monkeypatch.setattr(Channel, "ask", server)
    return hanging


def _target(hosts):
    return Target(hosts, 1, as_json=False)


async def _others(monkeypatch, open_addresses, **faults):
    """The id or the error for servers 2 and 3, when --hosts has only the first open address."""
    _serve(monkeypatch, open_addresses, **faults)
    _, *found = await gather(_target(next(iter(open_addresses))), STATUS)
    assert [it.address for it in found] == ["node2:2181", "node3:2181"]
    return [it.body[0]["node"] if it.body else it.error for it in found]


@pytest.mark.parametrize(
    ("fault", "third"),
    [
        ({}, 3),
        ({"down": 3}, "not connected to the servers that answered"),
        ({"frozen": 3}, f"{UNKNOWN}; through server 1: no answer within 1 s"),
    ],
)
async def test_one_forwarded_port_shows_the_whole_cluster(monkeypatch, fault, third):
    """The advertised names of a Docker Compose cluster do not resolve on the host."""
    assert await _others(monkeypatch, {"localhost:2181": 1}, **fault) == [2, third]


@pytest.mark.parametrize("host", ["node1:2181", "localhost:2181"])
async def test_a_wrong_address_is_still_reported_inside_the_network(monkeypatch, host):
    """Clients cannot reach that server, although its peers can."""
    open_addresses = {host: 1, "node1:2181": 1, "node2:2181": 2}

    assert await _others(monkeypatch, open_addresses) == [2, UNKNOWN]


async def test_a_stopped_server_is_not_reported_at_both_of_its_addresses(monkeypatch):
    """The server has a mapped port in --hosts and a different advertised address."""
    _serve(monkeypatch, {"localhost:2181": 1}, down=2, size=2)

    found = await gather(_target("localhost:2181,localhost:2182"), STATUS)

    assert [it.address for it in found] == ["localhost:2181", "localhost:2182"]


async def test_a_paused_server_behind_port_mapping_is_not_reported_as_stopped(monkeypatch):
    """Its advertised address refuses connections from here even while it runs."""
    _serve(monkeypatch, {"localhost:2181": 1}, frozen=3, cause=Cause.CONNECTION_REFUSED)

    found = diagnose(list(map(NodeView.of, await gather(_target("localhost:2181"), STATUS))))

    assert not any("start server 3" in advice for advice in found.advice)


@pytest.mark.parametrize("hosts", ["node1:2181", "node1:2181,node2:2181,node3:2181"])
async def test_a_status_waits_only_once_for_a_server_that_hangs(monkeypatch, hosts):
    hanging = _serve(monkeypatch, {f"node{n}:2181": n for n in (1, 2, 3)}, frozen=3)

    found = await gather(_target(hosts), STATUS)

    assert [it.cause for it in found] == [Cause.NONE, Cause.NONE, Cause.TIMEOUT]
    assert hanging == ["node3:2181"]


@pytest.mark.parametrize("op", [STATUS, DIAGNOSTICS])
async def test_polling_a_server_without_data_also_polls_the_peers_that_it_reaches(monkeypatch, op):
    """Such a server has no member list. Both `coord status` and `coord doctor` need its peers."""
    contact = {"id": 2, "client": "node2:2181", "has_data": True}
    network = dict.fromkeys(("peer", "advertise_peer", "client", "advertise_client"), "")
    empty = {"node": 1, "members": [], "network": {**network, "server": 1, "reaches": [contact]}}
    member = {"node": 2, "cluster": "c", "members": [{"id": 2, "client": "node2:2181"}]}

    async def server(channel, op, *_, **__):
        status = empty if channel.address == "node1:2181" else member
        return (status,) if op == STATUS else ({"status": status},)

    monkeypatch.setattr(Channel, "ask", server)
    with contextlib.closing(Poller(_target("node1:2181"), op)) as poller:
        assert [it.status for it in await poller.poll()] == [empty, member]


@pytest.mark.parametrize("op", [STATUS, DIAGNOSTICS])
async def test_members_that_share_an_address_do_not_share_a_connection(monkeypatch, op):
    """They may all advertise a load balancer, and a connection serves one request at a time."""
    members = [{"id": n, "client": "balancer:2181", "reachable": False} for n in (1, 2, 3)]
    busy = set()

    async def server(channel, op, *_, **__):
        assert channel not in busy
        busy.add(channel)
        await asyncio.sleep(0)
        busy.remove(channel)
        status = {"node": 1 if channel.address == "node1:2181" else 2, "members": members}
        return (status,) if op == STATUS else ({"status": status},)

    monkeypatch.setattr(Channel, "ask", server)
    with contextlib.closing(Poller(_target("node1:2181"), op)) as poller:
        assert [it.id for it in await poller.poll_addresses() if it.status] == [1, 2]


@pytest.mark.parametrize("client", ["balancer:2181", "node1:2181", "0.0.0.0:2181", ""])
async def test_members_that_share_an_address_each_have_a_report(monkeypatch, client):
    """Doctor and top reach them through their peer links."""
    members = [{"id": n, "client": client, "reachable": True} for n in (1, 2, 3)]

    async def server(_channel, op, arguments=None, **_):
        status = {"node": (arguments or {}).get("server", 1), "members": members}
        return (status,) if op == STATUS else ({"status": status},)

    monkeypatch.setattr(Channel, "ask", server)
    with contextlib.closing(Poller(_target("node1:2181"), DIAGNOSTICS)) as poller:
        reports = await poller.poll()

    assert [(it.id, it.status["node"], it.others) for it in reports] == [
        (n, n, ()) for n in (1, 2, 3)
    ]
