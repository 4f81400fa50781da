"""A server's status names the servers that keep refusing clients."""

from __future__ import annotations

import pytest

from coord.node.peers.messages import SessionHeartbeatsConfirmed
from tests.support.node.trio import Trio

pytestmark = pytest.mark.slow


def test_a_server_that_keeps_refusing_clients_is_reported_by_itself_and_the_leader():
    trio = Trio()
    leader, follower = trio.leader, trio.follower
    leader.drops = (SessionHeartbeatsConfirmed,)
    trio.pass_ms(10_000)
    assert follower.node.statistics().refusing == [follower.id]
    assert leader.node.statistics().refusing == [it.id for it in trio.servers if it is not leader]

    leader.drops = ()
    trio.pass_ms(1_000)
    assert not any(it.node.statistics().refusing for it in trio.servers)


def test_servers_are_not_reported_as_refusing_clients_during_a_long_election():
    trio = Trio()
    for drops in ((object,), ()):
        for server in trio.servers:
            server.drops = drops
        for _ in range(100):
            trio.pass_ms(50)
            assert not any(it.node.statistics().refusing for it in trio.servers)
        assert all(it.node.gateway.is_cut_off == bool(drops) for it in trio.servers)
