"""A long frame that is unpacked in steps gives the same request or error as in one step."""

from __future__ import annotations

import msgpack
import pytest

from coord.model.errors import CoordError, ProtocolError
from coord.model.limits import ACL_ENTRIES_MAX
from coord.model.requests import CREATE, GET, MULTI, SET, SET_ACL
from coord.protocol.framing import frame
from coord.protocol.native.client import OPENING
from coord.protocol.native.requests import ARRAY_ITEMS_MAX, decode_acl
from coord.protocol.native.server import NativeCodec

ACL = [[1, "digest", f"user-{n}:x"] for n in range(5_000)]
WORLD = [31, "world", "anyone"]
SET_LONG = msgpack.packb([2, SET_ACL, 1, 0, "/a", ACL])


def decoded(payload, *, in_slices):
    """The results of a get with xid 1, the frame, and a get with xid 3."""
    codec = NativeCodec(in_slices=in_slices)
    first, last = (frame(msgpack.packb([xid, GET, "/"])) for xid in (1, 3))
    items = codec.feed(OPENING + first + frame(payload) + last)
    assert codec.is_busy is in_slices
    while codec.is_busy:
        items += codec.feed(b"")
    return [(x, repr(it) if isinstance(it, CoordError) else it, *rest) for x, it, *rest in items]


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        [SET_ACL, 1, 0, "/a", ACL],
        [SET_ACL, 1, 0, "/a", [*ACL[:4_000], WORLD]],
        [SET_ACL, 1, 0, "/a", [*ACL, [1, "world", "me"], 7]],
        [SET_ACL, 1, 0, "/a", [[[1], "ip", ""], *ACL, [0, "ip", ""]]],
        [SET_ACL, 1, 0, "/a", [7] * (ACL_ENTRIES_MAX + 1)],
        [SET_ACL, 1, 0, "a", [7, *ACL]],
        [SET_ACL, 1, 0, ACL, []],
        [SET_ACL, 1, 0, "/a", [], ACL],
        [SET_ACL, 1, 0, "/a", ACL, *[0] * 3_000],
        [SET_ACL, ACL],
        [CREATE, 1, 0, "/a", b"", ACL, 9],
        [CREATE, 1, 0, "/a", ACL],
        [SET, 1, 0, "/a", ACL],
        [MULTI, 1, 0, [[CREATE, "/a", b"", ACL], [SET_ACL, "/a", None], [SET_ACL, "/a", ACL]]],
        [MULTI, 1, 0, [[SET_ACL, "/a", ACL], 7, [], [[]]]],
        [MULTI, 1, 0, [[MULTI, [[SET_ACL, "/a", ACL]]]]],
        [MULTI, 1, 0, [[SET, "/a", bytes(100)]] * 1_001],
        [999, ACL],
    ],
)
def test_decoding_in_steps_gives_the_same_request_or_error_as_in_one_step(fields):
    """If a request has several faults, the error is about the first."""
    payload = msgpack.packb([2, *fields])

    assert decoded(payload, in_slices=True) == decoded(payload, in_slices=False)


def test_the_open_acl_decodes_to_the_shared_object():
    """Later code compares it by identity. Compiled code has a separate OPEN object."""
    payload = msgpack.packb([2, MULTI, 1, 0, [[CREATE, "/a", bytes(100), [WORLD]]] * 1_000])

    operations = decoded(payload, in_slices=True)[1][1].operations

    assert all(it.acl is decode_acl(None) for it in operations)


BROKEN = {
    "truncated": SET_LONG[:-1],
    "extra data": SET_LONG + b"\x00",
    "not UTF-8": SET_LONG[:-1] + b"\xff",
    "not UTF-8 after an invalid entry": SET_LONG.replace(b"digest", b"absent", 1)[:-1] + b"\xff",
    "old xid": msgpack.packb([1, SET_ACL, 1, 0, "/a", ACL]),
    "xid of the next frame": msgpack.packb([3, SET_ACL, 1, 0, "/a", ACL]),
    "xid is an array": msgpack.packb(ACL),
    "op is a float": msgpack.packb([2, float(SET_ACL), 1, 0, "/a", ACL]),
    "one field": msgpack.packb([ACL]),
    "a map": msgpack.packb({"acl": ACL}),
    "map key": msgpack.packb([2, SET_ACL, 1, 0, "/a", [*ACL, {1: 1}]]),
    "long map": msgpack.packb([2, SET_ACL, 1, 0, "/a", [*ACL, {str(n): 0 for n in range(1_025)}]]),
    "long ACL": msgpack.packb([2, SET_ACL, 1, 0, "/a", [0] * (ARRAY_ITEMS_MAX + 1)]),
    "long entry": msgpack.packb([2, SET_ACL, 1, 0, "/a", [[0] * (ARRAY_ITEMS_MAX + 1)]]),
    "claimed items": b"\xdd\x00\x01\xff\xff" * 1_000 + bytes(70_000),
    "deep": b"\x91" * 70_000 + b"\x00",
}


@pytest.mark.parametrize("in_slices", [True, False])
@pytest.mark.parametrize("name", BROKEN)
def test_a_malformed_long_frame_raises_protocol_error(name, in_slices):
    with pytest.raises(ProtocolError):
        decoded(BROKEN[name], in_slices=in_slices)
