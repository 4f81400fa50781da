"""Which configurations publish client addresses in /zookeeper/config."""

from __future__ import annotations

import pytest

from coord.config import load

WILDCARD = {"node.client": "0.0.0.0:2181"}


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, "false"),
        ({"zookeeper.reconfig": "true"}, "true"),
        (WILDCARD, "false"),
        ({**WILDCARD, "zookeeper.reconfig": "true"}, "true"),
        ({**WILDCARD, "zookeeper.publish_addresses": "yes"}, "true"),
        ({"zookeeper.reconfig": "true", "zookeeper.publish_addresses": False}, "false"),
    ],
)
def test_addresses_are_published_only_on_request_or_with_reconfig(settings, expected):
    """Curator before 5.6 drops its chroot when it adopts the addresses."""
    base = {"node.id": "1", "node.dir": "d", "cluster.initial": "1=127.0.0.1:2281/node1:2181"}
    flags = {key: (value, "test") for key, value in (base | settings).items()}

    assert load(flags, {}, None).zookeeper.publish_addresses == expected
