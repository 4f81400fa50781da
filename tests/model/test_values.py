"""Stats, create modes, ACLs, errors, commands."""

from __future__ import annotations

import struct

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model import commands, errors
from coord.model import requests as rq
from coord.model.acl import OPEN, READ, READ_ONLY, WRITE, Acl, permits, unpack
from coord.model.errors import BY_CODE, CoordError, CorruptionError, RequestError, from_code
from coord.model.znode import STAT_BYTES, CreateMode, Stat

INT32 = st.integers(-(2**31), 2**31 - 1)
INT64 = st.integers(-(2**63), 2**63 - 1)
OWNER = st.integers(0, 2**64 - 1)
STATS = st.builds(Stat, INT64, INT64, INT64, INT64, INT32, INT32, INT32, OWNER, INT32, INT32, INT64)


@given(STATS)
def test_a_stat_packs_to_68_bytes_and_round_trips(stat: Stat) -> None:
    """This is ZooKeeper's layout, which both protocols and the storage use."""
    packed = stat.pack()

    assert len(packed) == STAT_BYTES == 68
    assert Stat.unpack(packed) == stat
    assert Stat.unpack(b"xx" + packed, 2) == stat
    assert struct.unpack_from(">q", packed)[0] == stat.czxid


@given(st.integers(0, 10_000), st.integers(0, 10_000))
def test_children_created_is_derived_from_cversion_and_the_number_of_children(
    made: int, deleted: int
) -> None:
    """Cversion is 2 × creations − children, so creations need no field of their own."""
    deleted = min(made, deleted)
    left = made - deleted
    stat = Stat(0, 0, 0, 0, 0, 2 * made - left, 0, 0, 0, left, 0)

    assert stat.children_created == made


def test_create_modes_have_zookeepers_numbers_and_properties() -> None:
    assert [mode.value for mode in CreateMode] == list(range(7))
    assert [mode for mode in CreateMode if mode.is_ephemeral] == [1, 3]
    assert [mode for mode in CreateMode if mode.is_sequential] == [2, 3, 6]
    assert [mode for mode in CreateMode if mode.has_ttl] == [5, 6]


@pytest.mark.parametrize(
    ("acl", "wanted", "who", "allowed"),
    [
        (OPEN, WRITE, (), True),
        (READ_ONLY, READ, (), True),
        (READ_ONLY, WRITE, (("digest", "a:b"),), False),
        ((Acl(WRITE, "digest", "a:b"),), WRITE, (("digest", "a:b"),), True),
        ((Acl(WRITE, "digest", "a:b"),), WRITE, (("digest", "a:c"),), False),
        ((Acl(WRITE, "digest", "a:b"),), READ, (("digest", "a:b"),), False),
        ((Acl(READ, "ip", "10.0.0.1"),), READ | WRITE, (("ip", "10.0.0.1"),), True),
        ((Acl(READ, "ip", "10.0.0.0/8"),), READ, (("ip", "10.200.3.4"),), True),
        ((Acl(READ, "ip", "10.0.0.0/8"),), READ, (("ip", "11.0.0.1"),), False),
        ((Acl(READ, "ip", "10.0.0.0/8"),), WRITE, (("ip", "10.0.0.1"),), False),
        ((Acl(READ, "ip", "10.9.9.9/8"),), READ, (("digest", "a:b"), ("ip", "10.0.0.1")), True),
        ((Acl(READ, "ip", "0.0.0.0/0"),), READ, (("ip", "::1"),), False),
        ((Acl(READ, "ip", "fd00::/8"),), READ, (("ip", "fd12::1"),), True),
        ((Acl(READ, "ip", "nonsense"),), READ, (("ip", "10.0.0.1"),), False),
        ((Acl(READ, "ip", "nonsense"),), READ, (("ip", "nonsense"),), False),
        ((Acl(READ, "ip", "0.0.0.0/0"),), READ, (("digest", "10.0.0.1"),), False),
        ((), READ, (("super", ""),), True),
        ((), READ, (), False),
    ],
)
def test_permits_needs_a_matching_entry_with_any_of_the_wanted_permissions(
    acl: tuple[Acl, ...], wanted: int, who: tuple[tuple[str, str], ...], allowed: bool
) -> None:
    """The super identity bypasses the ACL."""
    others = tuple(Acl(31, "ip", f"192.0.2.{number}") for number in range(100))

    assert permits(acl, wanted, who) is allowed
    assert permits(others + acl, wanted, who) is allowed, "a long ACL is indexed"


@pytest.mark.uncompiled
@pytest.mark.parametrize("entries", [1, 200])
def test_a_packed_acl_grants_the_same_permissions_as_the_unpacked_one(entries: int) -> None:
    """Empty bytes mean the open ACL. Two sizes are tested because only short ACLs are cached."""
    acl = tuple(Acl(READ, "digest", f"user{n}:b") for n in range(entries))
    packed = msgpack.packb(acl)

    assert unpack(packed) == unpack(packed) == acl
    assert permits(unpack(packed), READ, (("digest", "user0:b"),))
    assert not permits(unpack(packed), WRITE, (("digest", "user0:b"),))
    assert not permits(unpack(packed), READ, ())
    assert unpack(b"") is OPEN
    assert permits(unpack(b""), WRITE, ())


def test_from_code_returns_the_error_class_of_each_code() -> None:
    for code, cls in BY_CODE.items():
        assert cls.code == code
        assert isinstance(from_code(code, "why"), cls)
    assert type(from_code(-9_999, "new")) is CoordError


def test_request_errors_are_definite_and_lost_connections_and_timeouts_are_not() -> None:
    """``definite``: the operation certainly did not happen."""
    unclear = {errors.ResultUnknownError}
    for cls in BY_CODE.values():
        if issubclass(cls, RequestError) and cls not in unclear:
            assert cls.definite, cls
    assert not errors.ConnectionLostError("").definite
    assert errors.ConnectionLostError("", definite=True).definite
    assert not errors.OperationTimeoutError("").definite


def test_a_timestamped_command_decodes_to_its_times_and_request_fields() -> None:
    request = rq.Create("/a", b"data", OPEN, 1, 0)
    command = commands.encode_write(request, 7, 2, 9, 8, (("digest", "a:b"),))
    wall_ms, log_ms, fields = commands.decode(
        commands.stamped(commands.STAMP.pack(111, 222), command)
    )

    assert (wall_ms, log_ms) == (111, 222)
    assert fields[:6] == [rq.CREATE, 7, 2, 9, 8, [["digest", "a:b"]]]
    assert fields[6:] == ["/a", b"data", [[31, "world", "anyone"]], 1, 0]


def test_an_encoded_transaction_has_the_opcode_of_each_operation() -> None:
    multi = rq.Multi((rq.Check("/a", 1), rq.Guard("/lock", 5), rq.Delete("/b", -1)))
    fields = msgpack.unpackb(commands.encode_write(multi, 1, 1, 1, 0, None))

    assert fields[0] == rq.MULTI
    assert fields[6] == [[rq.CHECK, "/a", 1], [rq.GUARD, "/lock", 5], [rq.DELETE, "/b", -1]]


@pytest.mark.parametrize(
    "payload", [b"", b"short", bytes(16), bytes(16) + b"\xc1", bytes(16) + b"\x01x"]
)
def test_an_undecodable_command_raises_corruption_error(payload: bytes) -> None:
    """A committed entry must never be skipped, or turned into an error result."""
    with pytest.raises(CorruptionError):
        commands.decode(payload)
