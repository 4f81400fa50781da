"""Requests at and beyond each size bound, on ZooKeeper and on coord."""

from __future__ import annotations

import pytest

from coord.model import limits
from tests.support.zookeeper.jute import Stat
from tests.support.zookeeper.wire import Disconnected, Wire
from tests.system.differential.player import OPEN_ACL, fresh_root
from tests.system.differential.servers import Coord, ZooKeeper

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("java", "zookeeper.jar"),
    pytest.mark.xdist_group("differential"),
    pytest.mark.timeout(300),
]
CLOSED = "closed"
PATIENT = (
    "--set=raft.election_timeout_ms_max=4s",
    "--set=raft.stuck_commit_ms=8s",
    "--set=sessions.timeout_ms_min=4s",
)
"""A server closes its connections after a stall of 1.5 election timeouts, as on a busy machine."""


@pytest.fixture(scope="module")
def addresses(sides, tmp_path_factory):
    """Those of ZooKeeper and of a coord server with the default limits."""
    with Coord(tmp_path_factory.mktemp("sizes") / "coord", flags=PATIENT) as coord:
        yield sides[0].player.address, coord.address


def _create(path, data="", acl=OPEN_ACL, flags=0):
    return ["create", {"path": path, "data": data, "acl": acl, "flags": flags}]


def _multi(operations, name="multi"):
    return [name, {"operations": operations}]


def _get(path):
    return ["getData", {"path": path}]


def _name(root, size):
    path = f"{root}/{'n' * size}"
    listing = ["getChildren", {"path": root}]
    return [_create(path, "x"), _get(path), listing, ["delete", {"path": path, "version": -1}]]


def _path(root, size):
    return _name(root, size - len(root) - 1)


def _value(root, size):
    return [["setData", {"path": root, "data": "v" * size, "version": -1}], _get(root)]


def _request(root, size):
    return _value(root, size - len(root) - 20)


def _creates(root, count):
    return [_multi([_create(f"{root}/{n}") for n in range(count)]), _get(root)]


def _checks(_root, count):
    return [_multi([["check", {"path": "/", "version": -1}]] * count)]


def _reads(root, count):
    return [_multi([_get(root)] * count, "multiRead")]


def _acl(root, count):
    entries = [[31, "digest", f"user{n}:hash"] for n in range(count - 1)]
    return [_create(f"{root}/a", acl=entries + OPEN_ACL), ["getACL", {"path": f"{root}/a"}]]


def _acl_id(root, size):
    entries = [[31, "digest", f"{'n' * size}:hash"], *OPEN_ACL]
    return [_create(f"{root}/a", acl=entries), ["getACL", {"path": f"{root}/a"}]]


def _missing_reads(_root, count):
    return [_multi([_get("/?")] * count, "multiRead")]


def _large_reads(root, count):
    return [_value(root, 1_000_000)[0], _multi([_get(root)] * count, "multiRead")]


def _sets_under_large_acl(root, count):
    """History keeps 200 KB for each, which ``limits.multi_bytes_max`` bounds."""
    sets = [["setData", {"path": f"{root}/a", "data": "x", "version": -1}]] * count
    return [_multi([_acl_id(root, 100_000)[0], *sets])]


def _quotas(root, count):
    quota_path = f"/zookeeper/quota{root}"
    stats = [f"{quota_path}/{n}/zookeeper_stats" for n in range(count)]
    paths = [quota_path, *(f"{quota_path}/{n}" for n in range(count))]
    creates = [_create(path) for path in [*(f"{root}/{n}" for n in range(count)), *paths]]
    return [_multi([*creates, *(_create(path, "count=1,bytes=0") for path in stats)])]


def _identities(root, count):
    logins = [["auth", {"scheme": "digest", "credential": f"user{n}:x"}] for n in range(count)]
    return [*logins, _create(f"{root}/a", acl=[[31, "auth", ""]]), _get(f"{root}/a")]


def _permissions(root, bits):
    entries = [[bits, "digest", "ann:hash"], *OPEN_ACL]
    return [_create(f"{root}/a", acl=entries), ["getACL", {"path": f"{root}/a"}]]


def _ephemerals(root, count):
    return [_multi([_create(f"{root}/{n}", flags=1) for n in range(count)]), _get(root)]


def _plain(body):
    if isinstance(body, Stat):
        owner = bool(body.ephemeral_owner)
        return body._replace(czxid=0, mzxid=0, pzxid=0, ctime=0, mtime=0, ephemeral_owner=owner)
    return [_plain(each) for each in body] if isinstance(body, list) else body


def _outcomes(address, root, requests):
    found = []
    with Wire(address, timeout_ms=60_000) as wire:
        try:
            for each in [_create(root), *requests]:
                reply = wire.call(*each)
                found.append((reply.err, _plain(reply.body)))
        except Disconnected:
            found.append((CLOSED, None))
    return found[1:]


def _error(outcomes):
    """That of the first request, or of the operation that failed a multi."""
    error, body = outcomes[0]
    is_failed_multi = isinstance(body, list) and isinstance(body[0], list) and body[0][0] == -1
    return min(part[1] for part in body) if is_failed_multi else error


def _check(addresses, load, size, zookeeper_error, coord_error):
    root = fresh_root()
    expected, seen = (_outcomes(address, root, load(root, size)) for address in addresses)
    assert (_error(expected), _error(seen)) == (zookeeper_error, coord_error)
    is_equal = seen == expected  # pytest's report of a difference in megabytes would take minutes.
    assert is_equal or zookeeper_error != coord_error


@pytest.mark.parametrize(
    ("load", "size", "zookeeper_error", "coord_error"),
    [
        *((_name, size, 0, 0) for size in (480, 481, 486, 487, 4_000, 16_385)),
        *((_path, size, 0, 0) for size in (0xFFFF, 0x10000, 70_000, 0xFFFFF - 48)),
        (_path, 0xFFFFF - 47, CLOSED, CLOSED),
        (_request, 0xFFFFF, 0, 0),
        (_request, 0xFFFFF + 1, CLOSED, CLOSED),
        *((_creates, count, 0, 0) for count in (1_001, 10_000)),
        (_checks, 58_000, 0, 0),
        (_checks, 58_300, CLOSED, CLOSED),
        *((_reads, count, 0, 0) for count in (1_001, 10_000)),
        (_missing_reads, 65_000, -101, -101),
        (_large_reads, 40, 0, 0),
        *((_acl, count, 0, 0) for count in (257, 2_000, 5_000)),
        (_acl_id, 1_000_000, 0, 0),
        (_sets_under_large_acl, 300, 0, 0),
        (_sets_under_large_acl, 400, 0, -8),
        (_quotas, 3, 0, 0),
        (_identities, 256, 0, 0),
        *((_permissions, bits, 0, 0) for bits in (0, 32, 63, -1)),
        (_ephemerals, 10_001, 0, 0),
    ],
)
def test_large_requests_get_the_same_replies_with_default_settings(
    addresses, load, size, zookeeper_error, coord_error
):
    """Replies differ only beyond the limits that the manual lists."""
    _check(addresses, load, size, zookeeper_error, coord_error)


@pytest.mark.exhaustive
def test_large_requests_get_the_same_replies_with_a_raised_request_limit(tmp_path):
    """Replies differ only beyond coord's fixed limits, such as 16 MiB for a value. One of the
    multis is larger than a log entry.
    """
    raised = {"request_bytes_max": 17 * limits.MIB}
    with (
        ZooKeeper(tmp_path / "zk", **raised) as first,
        Coord(tmp_path / "coord", flags=PATIENT, **raised) as second,
    ):
        addresses = first.address, second.address
        for size in (limits.MIB + 1, limits.COMMAND_BYTES_MAX, limits.VALUE_BYTES_MAX):
            _check(addresses, _value, size, 0, 0)
        _check(addresses, _value, limits.VALUE_BYTES_MAX + 1, 0, -8)
        for address in addresses:
            with Wire(address) as wire:
                wire.send_raw((17 * limits.MIB + 1).to_bytes(4) + bytes(100))
                assert wire.is_hung_up()
        _check(addresses, _creates, 40_000, 0, 0)
        operations = limits.TXN_HISTORY_BYTES_MAX // limits.MULTI_OPERATION_BYTES
        _check(addresses, _checks, operations, 0, 0)
        _check(addresses, _checks, operations + 1, 0, -8)
        _check(addresses, _path, limits.PATH_BYTES_MAX, 0, 0)
        _check(addresses, _path, limits.PATH_BYTES_MAX + 1, 0, -8)
        _check(addresses, _acl_id, limits.ACL_BYTES_MAX, 0, -114)
