"""A server's status reports conditions that prevent new clients from connecting."""

from __future__ import annotations

from dataclasses import replace

from coord.health.status_views import NodeView
from tests.support.node.single import Single


def _lockouts(single):
    view = NodeView.of_status("", single.node.statistics().as_dict())
    return [it.text for it in view.lockouts]


def test_the_status_reports_a_certificate_that_has_expired_by_the_servers_clock():
    single = Single()
    node = single.node
    tls = {"expires_ms": node.clock.wall_ms() + 500, "lifetime_ms": 1_000, "ca_expires_ms": None}
    node.settings = replace(node.settings, network_status=lambda: {"tls": tls})
    assert _lockouts(single) == []
    single.pass_ms(600)
    assert _lockouts(single) == ["its certificate has expired"]


def test_the_status_reports_that_the_session_limit_is_reached():
    single = Single()
    single.node.settings = replace(single.node.settings, sessions_max=2)
    single.client()
    assert _lockouts(single) == []
    single.client()
    assert _lockouts(single) == ["the cluster has reached its limit of 2 sessions"]
