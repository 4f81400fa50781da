"""Requests that one session sends all at once get the same replies and events from both servers."""

from __future__ import annotations

import random

import pytest

from tests.support.zookeeper import jute
from tests.support.zookeeper.operations import SPECS
from tests.support.zookeeper.wire import Wire
from tests.system.differential.player import OPEN_ACL, fresh_root

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("java", "zookeeper.jar"),
    pytest.mark.xdist_group("differential"),
]

NAMES = ("create", "setData", "setData", "delete", "getData", "exists", "getChildren", "sync")


def _requests(rng, root):
    usual = {"data": "", "acl": OPEN_ACL, "flags": 0, "version": -1}
    children = [f"{root}/a", f"{root}/b"]
    yield "create", {**usual, "path": root}
    for number in range(300):
        name = rng.choice(NAMES)
        path = root if name == "getChildren" else rng.choice(children)
        yield name, {**usual, "path": path, "data": str(number), "watch": rng.random() < 0.5}
    for path in (*children, root):
        yield "delete", {**usual, "path": path}
    yield "sync", {"path": "/"}


def _comparable(body):
    """Drop what differs between servers: zxids, times and the order of children."""
    if isinstance(body, jute.Stat):
        return body.version, body.cversion
    return sorted(map(_comparable, body), key=repr) if isinstance(body, list) else body


def _play(address, requests):
    """Return each reply with the events that arrived just before it."""
    with Wire(address) as wire:
        wire.send_raw(
            b"".join(
                jute.request(xid, SPECS[name].opcode, SPECS[name].encode(args))
                for xid, (name, args) in enumerate(requests, 1)
            )
        )
        seen = []
        for name, _ in requests:
            reply = wire.receive(name)
            events = [(event.kind, event.path) for event in wire.take_events()]
            seen.append((name, events, reply.xid, reply.err, _comparable(reply.body)))
        wire.call("close")
    return seen


@pytest.mark.parametrize("seed", range(5))
def test_pipelined_reads_and_writes_get_equal_replies_and_events(sides, seed):
    requests = list(_requests(random.Random(seed), fresh_root()))

    zookeeper, coord = (_play(side.player.address, requests) for side in sides)

    assert coord == zookeeper
