"""Peer links over TLS: a certificate is bound to its server's id."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import Counter
from dataclasses import replace

import pytest

from coord.app.tls import ServerTls
from coord.health import foreign
from coord.model.causes import Cause
from coord.model.features import FEATURE_LEVEL
from coord.node.peers.hello import Hello
from coord.node.peers.roster import Roster
from coord.node.peers.transport import PeerTransport
from coord.raft.types import Member, Membership
from coord.tls.peers import PeerTls
from coord_client._network.tls import tls_context
from tests.support.polling import until
from tests.support.tls.pki import Pki, configured


class Links:
    """A PeerHandler that records who has connected."""

    def __init__(self):
        self.up = Counter()

    def before_input(self):
        pass

    def on_link_up(self, peer, _hello):
        self.up[peer] += 1

    def on_link_lost(self, _peer):
        pass


def peer_tls(directory, number, **settings):
    """The peer TLS of server ``number``."""
    return ServerTls(configured(directory, number, **settings)).peers()


@contextlib.asynccontextmanager
async def pair(*tls):
    """Servers 1 and 2, which dial each other; and whom server 1 has accepted."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in tls]
    members = {n: f"127.0.0.1:{each.getsockname()[1]}" for n, each in enumerate(sockets, 1)}
    servers, links = [], [Links(), Links()]
    for number, address in members.items():
        hello = Hello(number, number, bytes([number]) * 8, empty=True, peer=address)
        hello = replace(hello, feature_level=FEATURE_LEVEL)
        roster = Roster(number, members, {})
        own = tls[number - 1]
        servers.append(
            PeerTransport(
                hello, roster, applied_index=lambda: 0, jitter=lambda _: 0, on_fatal=print, tls=own
            )
        )
        await servers[-1].listen(sockets[number - 1])
    for server, handler in zip(servers, links, strict=True):
        server.start(handler)
    yield *servers, links[0].up
    for server in servers:
        server.close()
    for each in filter(None, tls):
        each.acceptor.drop_pending()
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "plaintext"),
    [("required", "required", 0), ("optional", "required", 0), ("optional", None, 2)],
)
async def test_peers_connect_at_each_step_of_a_migration_to_tls(pki, first, second, plaintext):
    """Plaintext is used only with a peer that has no TLS."""
    one = peer_tls(pki.server(1), 1, mode=first)
    async with pair(one, second and peer_tls(pki.server(2), 2, mode=second)) as (_, _, up):
        await until(lambda: up[2] >= 2)
        assert one.acceptor.plaintext_connections() == plaintext


async def _tls_error(transport):
    """Why ``transport`` cannot dial its only peer."""

    def own():
        return [it for it in transport.link_faults() if it.source == transport.own.node_id]

    (fault,) = await until(own)
    assert fault.cause is Cause.TLS
    return fault.error


async def test_one_server_cannot_act_as_another(pki):
    """Server 2 runs with the certificate of server 3, and is refused in both directions."""
    async with pair(peer_tls(pki.server(1), 1), peer_tls(pki.server(3), 3)) as (one, two, up):
        for server in (one, two):
            said = await _tls_error(server)
            assert "the certificate is for server 3, not for server 2" in said
        assert not up


async def test_a_client_certificate_cannot_act_as_a_peer(pki, caplog):
    """It is signed by the same CA, but names no server."""
    context = tls_context(pki.client())
    context.check_hostname = False
    # Its listener has another CA's certificate, so only an outgoing connection could succeed.
    impostor = PeerTls(peer_tls(Pki(pki.directory).server(2), 2).acceptor, lambda: context)
    first = peer_tls(pki.server(1), 1)
    async with pair(first, impostor) as (_, _, up):
        await until(lambda: first.acceptor.failures.counts["wrong_name"])
        assert not up
    assert "CN=alice is not a server's certificate" in caplog.text


async def test_both_peers_report_a_mismatch_of_tls_and_plaintext(pki):
    """A server that requires TLS never falls back to plaintext."""
    async with pair(peer_tls(pki.server(1), 1), None) as (one, two, up):
        assert "does not use TLS on this port" in await _tls_error(one)
        assert "the peer requires TLS" in await _tls_error(two)
        assert not up


async def test_a_bad_certificate_does_not_cause_a_fallback_to_plaintext(pki):
    """The fault would stay hidden until TLS is required, and then split the cluster."""
    stranger = peer_tls(Pki(pki.directory).server(2), 2, mode="optional")
    async with pair(peer_tls(pki.server(1), 1, mode="optional"), stranger) as (one, _, up):
        assert "unknown CA" in await _tls_error(one)
        assert not up


def _split(one, two, members_of_two=(1, 2)):
    """Put the servers into different clusters. Only server 2 still dials the other."""
    members = {n: Member(n, n, peer=it.own.peer) for n, it in enumerate((one, two), 1)}
    one.set_members(Membership((members[1],)))
    two.invite({1: one.own.peer})
    two.set_members(Membership(tuple(members[n] for n in members_of_two)))
    one.introduce(replace(one.own, cluster_id=b"n" * 16))
    two.introduce(replace(two.own, cluster_id=b"o" * 16))


@pytest.mark.slow
@pytest.mark.parametrize("rejoins", [False, True])
async def test_a_second_cluster_is_reported_until_it_is_gone(pki, monkeypatch, rejoins):
    async with pair(peer_tls(pki.server(1), 1), peer_tls(pki.server(2), 2)) as (one, two, up):
        _split(one, two)
        for own, other in (one, two.own), (two, one.own):
            peer = foreign.ForeignPeer(other.cluster_id.hex(), other.node_id, other.peer)
            assert await until(own.foreign_peers) == [peer]
        if rejoins:
            two.introduce(replace(two.own, cluster_id=b""))
            await until(lambda: up[2])
            assert not one.foreign_peers()
        else:
            monkeypatch.setattr(foreign, "REMEMBERED_S", 0.1)
            one.close()
        await until(lambda: not one.foreign_peers() and not two.foreign_peers())


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["plaintext", "other CA", "restored copy"])
async def test_an_unauthenticated_peer_or_restored_copy_is_not_reported_as_a_second_cluster(
    pki, caller
):
    issuer = Pki(pki.directory) if caller == "other CA" else pki
    second = None if caller == "plaintext" else peer_tls(issuer.server(2), 2)
    async with pair(peer_tls(pki.server(1), 1, mode="optional"), second) as (one, two, _):
        _split(one, two, (2,) if caller == "restored copy" else (1, 2))
        await until(lambda: any(it.is_refusal for it in two.link_faults()))
        assert not one.foreign_peers()


@pytest.mark.slow
async def test_a_second_cluster_stays_reported_while_another_address_is_tried():
    """If the report disappeared with each connection attempt, the alert would never fire."""
    async with pair(None, None) as (one, two, _):
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            _split(one, two, (2,))
            await until(two.foreign_peers)
            address = f"127.0.0.1:{unused.getsockname()[1]}"
            two.invite({1: address})
            await until(lambda: any(it.address == address for it in two.link_faults()))
            assert [it.address for it in two.foreign_peers()] == [one.own.peer]
        two.invite({})
        assert not two.foreign_peers()
