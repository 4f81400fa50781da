"""Where no server can know the cause, ``coord status`` lists facts instead of a guess."""

from __future__ import annotations

from dataclasses import asdict

import pytest

from coord.health.diagnosis import diagnose
from coord.health.server_network import Contact, ServerNetwork
from coord.health.status_views import NodeView, contacts

IDS = (1, 2, 3)
PEERS = ("a:2281", "b:2281", "c:2281")
CLIENTS = ("a:2181", "b:2181", "c:2181")


def _view(server, *, listens="0.0.0.0:2281", reaches=(), holders=(), refused=(), **fields):
    reached = tuple(Contact(it, CLIENTS[it - 1], it in holders) for it in reaches)
    peer, client = PEERS[server - 1], CLIENTS[server - 1]
    fault = {"source": server, "error": "Connection refused", "cause": "other"}
    faults = [{**fault, "target": it, "address": PEERS[it - 1]} for it in refused]
    network = asdict(ServerNetwork(server, listens, peer, client, client, reached))
    told = {"node": server, "why_no_leader": "waiting", "link_faults": faults, "network": network}
    return NodeView.of_status(client, told | fields)


def _member(server, peers=PEERS, clients=CLIENTS, **fields):
    members = [{"id": k, "peer": peers[k - 1], "client": clients[k - 1]} for k in IDS]
    role = "leader" if server == 1 else "follower"
    fields["lag"] = {"is_caught_up": True}
    return _view(server, members=members, role=role, leader=1, cluster="c", **fields)


def _text(found):
    return "\n".join([found.headline, *found.reasons, *found.advice])


@pytest.mark.parametrize("make", [_view, _member], ids=["new cluster", "running cluster"])
def test_both_ends_of_a_failing_link_show_their_addresses(make):
    """A peer port that listens on loopback must not be blamed on a firewall."""
    views = [make(1, reaches=[2], refused=[3]), make(2, reaches=[1, 3])]
    found = diagnose([*views, make(3, listens="127.0.1.1:2281", reaches=[1, 2])])

    source, target = found.reasons[-2:]
    assert source == (
        "server 1 listens for peers on 0.0.0.0:2281 (node.peer), advertises a:2281, and reaches"
        " server 2"
    )
    assert target == (
        "server 3 listens for peers on 127.0.1.1:2281 (node.peer), advertises c:2281, and reaches"
        " servers 1 and 2"
    )
    assert "firewall" not in _text(found)


def test_the_addresses_are_shown_if_only_one_server_replies():
    """Inside a container, the command may be able to query only the local server."""
    found = diagnose([_view(1, listens="127.0.0.1:2281", refused=[2, 3])])

    assert "on 127.0.0.1:2281 (node.peer), advertises a:2281, and reaches no other" in _text(found)


def test_listen_addresses_are_not_shown_if_a_server_is_merely_stopped():
    views = [_member(k, reaches=[3 - k], refused=[3]) for k in (1, 2)]

    assert "listens for peers" not in _text(
        diagnose([*views, NodeView("c:2181", error="no answer")])
    )


@pytest.mark.parametrize("cluster", ["c", ""], ids=["joined", "not joined"])
def test_a_server_without_data_reports_the_peer_that_still_has_data(cluster):
    """After the loss of a majority, waiting for a leader or changing cluster.initial does
    not help.
    """
    view = _view(1, reaches=[2, 3], holders=[3], cluster=cluster)
    found = diagnose([view])

    assert [it.client for it in contacts([view])] == ["b:2181", "c:2181"]
    assert found.reasons == ("server 3 has data, and advertises c:2181",)
    assert "`coord status --hosts c:2181`" in found.advice[0]
    assert "`coord restore`" in found.advice[1]


@pytest.mark.parametrize("fields", [{"refused": [3]}, {"network": None}], ids=["down", "hidden"])
def test_restore_is_advised_if_a_server_without_data_reaches_no_peer_with_data(fields):
    """The server has joined a cluster, so the advice for a new cluster does not apply."""
    text = _text(diagnose([_view(1, cluster="c", **fields)]))

    assert "`coord restore`" in text
    assert not any(guess in text for guess in ("waiting", "initial"))


@pytest.mark.parametrize(
    ("peers", "clients", "shared"),
    [
        (("a:2281", "b:2281", "b:2281"), CLIENTS, "servers 2 and 3 advertise the same peer"),
        (("a:2281",) * 3, CLIENTS, "servers 1, 2 and 3 advertise the same peer"),
        (PEERS, ("a:2181", "b:2181", "a:2181"), "servers 1 and 3 advertise the same client"),
        (PEERS, ("a:2181",) * 3, "servers 1, 2 and 3 advertise the same client"),
        (PEERS, ("balancer:2181",) * 3, ""),
        (PEERS, ("127.0.0.1:2181",) * 3, ""),
        (PEERS, ("a:2181", "0.0.0.0:2181", "0.0.0.0:2181"), ""),
        (PEERS, ("a:2181", "", ""), ""),
    ],
)
def test_members_that_advertise_the_same_address_make_the_cluster_unhealthy(peers, clients, shared):
    """This happens if a configuration file is copied and only its id is changed."""
    found = diagnose([_member(k, peers, clients) for k in IDS])

    assert found.serving
    assert found.healthy is ("healthy" in found.headline) is (not shared)
    assert shared in _text(found)
