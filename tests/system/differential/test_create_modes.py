"""Every create opcode with every flag: the reply, and how long the znode lives."""

from __future__ import annotations

import itertools

import pytest

from tests.support.zookeeper.jute import Stat
from tests.support.zookeeper.wire import Wire
from tests.system.differential.servers import IS_38, Coord, ZooKeeper

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("java", "zookeeper.jar"),
    pytest.mark.xdist_group("differential"),
]

OPERATIONS = [
    ("create", None),
    ("create2", None),
    ("createContainer", None),
    # A negative TTL can stop ZooKeeper 3.8.0; differences.py covers it.
    *(("createTTL", ttl_ms) for ttl_ms in (0, 1, 600_000)),
]
CASES = {
    f"/{parent_kind}-{name}{'' if ttl_ms is None else ttl_ms}-{flags}": (
        parent_kind,
        name,
        ttl_ms,
        flags,
    )
    for parent_kind, (name, ttl_ms), flags in itertools.product(
        ("alone", "multi"), OPERATIONS, range(-1, 9)
    )
}


def _znode(path, flags=0):
    return {"path": path, "data": "value", "acl": [[31, "world", "anyone"]], "flags": flags}


def _comparable(body):
    if isinstance(body, Stat):
        return {"ephemeral": body.ephemeral_owner != 0}
    return [_comparable(each) for each in body] if isinstance(body, list) else body


def _add_and_remove_child(wire, path):
    if wire.call("create", _znode(f"{path}/child")).err == 0:
        assert wire.call("delete", {"path": f"{path}/child", "version": -1}).err == 0


def _wait_for_reaping(wire):
    # The second marker is reaped in a later pass than the first, so that pass is complete.
    for _ in range(2):
        assert wire.call("createContainer", _znode("/marker", 4)).err == 0
        wire.call("exists", {"path": "/marker", "watch": True})
        _add_and_remove_child(wire, "/marker")
        assert wire.wait_for_event().path == "/marker"


def _observe(address):
    seen = {}
    with Wire(address, timeout_ms=60_000) as owner, Wire(address, timeout_ms=60_000) as other:

        def record(stage):
            _wait_for_reaping(other)
            for parent in CASES:
                seen[parent, stage] = other.call("getChildren", {"path": parent}).body

        for parent, (parent_kind, name, ttl_ms, flags) in CASES.items():
            assert owner.call("create", _znode(parent)).err == 0
            request = [name, _znode(f"{parent}/n", flags) | {"ttl": ttl_ms}]
            if parent_kind == "multi":
                request = ["multi", {"operations": [request]}]
            reply = owner.call(*request)
            seen[parent, "reply"] = [reply.err, _comparable(reply.body), reply.trailing]
        record("created")
        assert owner.call("close").err == 0
        record("session closed")
        for parent in CASES:
            for name in seen[parent, "session closed"]:
                _add_and_remove_child(other, f"{parent}/{name}")
        record("emptied")
    return seen


def _differs(stage, parent_kind, name, _ttl_ms, flags):
    """The observations that ``differences.py`` covers."""
    if parent_kind == "alone":
        return False
    if IS_38:
        return (stage, name) == ("reply", "create2") and flags in range(4)
    if name == "createContainer" and flags in range(4):
        return True
    return stage == "reply" and flags not in range(7)


def test_every_opcode_with_every_flag(tmp_path):
    """Both servers reply alike, and coord never deletes a znode that ZooKeeper keeps."""
    with ZooKeeper(tmp_path / "zookeeper", reap_interval_ms=100) as server:
        expected = _observe(server.address)
    with Coord(tmp_path / "coord", reap_interval_ms=100) as server:
        seen = _observe(server.address)

    assert seen["/alone-create2-4", "emptied"] == ["n"]
    assert seen["/alone-createContainer-4", "emptied"] == []
    assert seen["/alone-createContainer-2", "emptied"] == []
    compared = [key for key in seen if not _differs(key[1], *CASES[key[0]])]
    assert {key: (expected[key], seen[key]) for key in compared if seen[key] != expected[key]} == {}
