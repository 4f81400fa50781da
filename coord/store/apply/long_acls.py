"""Processes long ACLs in steps, yielding in between so that they do not block the event loop.

A write can involve two ACLs: the one that it stores, and the existing one that must permit it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from itertools import islice
from typing import Any, Final

import msgpack

from coord.model import requests
from coord.model.acl import UnloadedAclError, load_in_steps
from coord.model.commands import STAMP
from coord.model.decoding import unpacker_of
from coord.model.errors import InvalidAclError
from coord.model.features import Bounds
from coord.store.apply.long_commands import LONG_COMMAND_BYTES
from coord.store.tables.znode_record import pack_acl

ENTRIES_AT_ONCE: Final = 500
_ACL_AT: Final = {
    bytes(msgpack.packb([kind] * fields))[:2]: at
    for kind, fields, at in ((requests.CREATE, 11, 8), (requests.SET_ACL, 9, 7))
}
"""The ACL's position among a command's fields. The key is the first two bytes of the packed
command: msgpack's array header and the command's kind."""
_NIL: Final = b"\xc0"


def may_have_long_acl(payload: bytes) -> bool:
    """Whether an entry is a create or setACL larger than LONG_COMMAND_BYTES."""
    return len(payload) > LONG_COMMAND_BYTES and payload[STAMP.size : STAMP.size + 2] in _ACL_AT


def with_acl_loaded(write: Callable[[], object]) -> Generator[None, None, object]:
    """Call ``write``. If its permission check needs a long ACL that is not cached, decode and cache
    the ACL in steps, and call ``write`` again."""
    while True:
        try:
            result = write()
        except UnloadedAclError as error:
            needs = error.args
        else:
            return result
        yield from prepare_retry(needs)


def prepare_retry(needs: tuple[Any, ...]) -> Generator[None, None, None]:
    """Do the work that the arguments of an UnloadedAclError ask for."""
    for steps in needs[1:]:
        yield from steps
    yield from load_in_steps(needs[0])


def split_off_acl(payload: bytes, bounds: Bounds) -> Generator[None, None, tuple[bytes, bytes]]:
    """Take a long ACL out of the command ``payload``, and convert it to its stored form in steps.

    Returns the payload with msgpack's nil in place of the ACL, and the ACL as ``pack_acl`` would
    return it.

    If ``pack_in_steps`` cannot convert the ACL, the result is (payload, b""). An invalid ACL thus
    stays in the command, and the error is reported when the write is applied.
    """
    unpacker = unpacker_of(payload, STAMP.size)
    try:
        unpacker.read_array_header()
        for _ in range(_ACL_AT[payload[STAMP.size : STAMP.size + 2]]):
            unpacker.skip()
        start = STAMP.size + unpacker.tell()
        packed = yield from pack_in_steps(unpacker, unpacker.read_array_header(), bounds)
    except (ValueError, msgpack.UnpackException):
        return payload, b""
    if not packed:
        return payload, b""
    return payload[:start] + _NIL + payload[STAMP.size + unpacker.tell() :], packed


def pack_in_steps(acl: Iterator[Any], count: int, bounds: Bounds) -> Generator[None, None, bytes]:
    """Convert the next ``count`` entries of ``acl`` to their stored form, in steps. Returns b"" if
    the ACL is short or invalid, or if the cluster's feature level requires duplicate entries to be
    removed. The caller must then fall back to ``pack_acl``."""
    if not bounds.acl_repeats or not ENTRIES_AT_ONCE < count <= bounds.acl_entries:
        return b""
    head = msgpack.Packer().pack_array_header
    pieces: list[bytes] = [head(count)]
    for at in range(0, count, ENTRIES_AT_ONCE):
        size = min(ENTRIES_AT_ONCE, count - at)
        entries = list(islice(acl, size))
        if len(entries) < size:
            return b""
        try:
            # ``pack_acl`` abbreviates a lone world:anyone entry with all permissions to b"". As a
            # piece of a longer ACL, that entry must be packed in full.
            packed = pack_acl(entries, bounds) or msgpack.packb(entries)
        except InvalidAclError:
            return b""
        pieces.append(packed[len(head(size)) :])
        yield
    return b"" if sum(map(len, pieces)) > bounds.acl_bytes else b"".join(pieces)
