"""Pause reasons of a connection."""

from __future__ import annotations

from itertools import permutations
from unittest.mock import Mock

from coord.node.gateway.base.connection import Connection, Pause


def test_a_connection_stays_paused_until_every_reason_is_cleared():
    """Clearing one reason, even twice, leaves the others in force."""
    conn = Connection(Mock(), Mock(is_zookeeper=False), "127.0.0.1:1")
    for first, second in permutations(Pause.__members__.values(), 2):
        conn.pause(first)
        conn.pause(second)

        conn.unpause(first)
        conn.unpause(first)
        assert conn.pause_reasons == second
        assert conn.is_congested == (second in (Pause.CONGESTED, Pause.EVENTS))

        conn.unpause(second)
        assert not conn.pause_reasons
