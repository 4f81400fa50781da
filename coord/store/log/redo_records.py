"""Encodes redo records, each holding one *commit* (a storage transaction of the Raft log). No I/O.

Records start at multiples of 4 KiB, so a write never changes a block of the previous record:

    offset  bytes
    0       4     CRC-32 of the remaining bytes
    4       4     length of the body
    8       8     sequence number of the commit
    16      4     commit checksum (``Environment.commit_checksum``)
    20      8     salt: random bytes that the writing process chose at startup
    28            body: msgpack [table, key, value or nil, table, key, …]

The salt distinguishes current records from those of earlier processes. Clients do not know the
salt, so they cannot store a value that replay would mistake for a record.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgpack

from coord.model.decoding import unpack

BLOCK: Final = 4096
SALT_BYTES: Final = 8
_HEAD: Final = Struct(">IIQI8s")
_CRC: Final = Struct(">I")
_pack: Final = msgpack.Packer(autoreset=True).pack

Changes = Sequence[Any]
"""A flat sequence of table, key and value for each change. A value of None is a deletion."""


class Record(NamedTuple):
    number: int
    commit_checksum: int
    changes: list[Any]


def encode(number: int, commit_checksum: int, salt: bytes, changes: Changes) -> bytes:
    """Encode a commit as a record, without padding. Readers ignore the rest of its last block."""
    body: bytes = _pack(changes)
    head = _HEAD.pack(0, len(body), number, commit_checksum, salt)[_CRC.size :]
    return _CRC.pack(crc32(body, crc32(head))) + head + body


def blocks_bytes(size: int) -> int:
    return -(-size // BLOCK) * BLOCK


def records_in(content: bytes, salt: bytes) -> Iterator[Record]:
    """Yield every intact record with this salt, in file order, skipping all other blocks. Raises
    ValueError if the body of an intact record cannot be decoded."""
    at, end = 0, len(content) - _HEAD.size
    while at <= end:
        crc, length, number, commit_checksum, its_salt = _HEAD.unpack_from(content, at)
        stop = at + _HEAD.size + length
        if its_salt != salt or stop > len(content):
            at += BLOCK
            continue
        if crc32(memoryview(content)[at + _CRC.size : stop]) != crc:
            at += BLOCK
            continue
        body = content[at + _HEAD.size : stop]
        yield Record(number, commit_checksum, _changes(body))
        at += blocks_bytes(stop - at)


def _changes(body: bytes) -> list[Any]:
    changes = unpack(body)
    if (
        type(changes) is not list
        or len(changes) % 3
        or not set(map(type, changes[::3])) <= {str}
        or not set(map(type, changes[1::3])) <= {bytes}
        or not set(map(type, changes[2::3])) <= {bytes, type(None)}
    ):
        raise ValueError("expected a list of table, key and value")
    return changes
