"""The state digest, a checksum by which servers check that their replicated records are equal.

The digest is the sum of ``mix64(crc)`` over those records, modulo 2⁶⁴, where ``crc`` is a record's
own checksum. A sum is independent of order, so it can be updated incrementally: subtract the old
record's contribution and add the new one's.
"""

from __future__ import annotations

import struct
from typing import Final
from zlib import crc32

from coord.store.engine.kv import Environment, ReadTxn
from coord.store.tables.schema import (
    COPIED_BYTES_MAX,
    CRC_BYTES,
    DIGESTED,
    missing,
    open_tables,
    verify,
)

MASK: Final = 2**64 - 1
FACTOR: Final = 0x9E3779B97F4A7C15
_unpack_crc: Final = struct.Struct(">I").unpack_from


def mix64(crc: int) -> int:
    """Spread a 32-bit checksum over 64 bits. The result is not yet reduced modulo 2⁶⁴.

    The function is not linear, so opposite changes to two checksums do not cancel as they would in
    a plain sum. It has only two operations, because it is on the hot path of writes.
    """
    return (crc + FACTOR) * crc


class Totals:
    """The digest and size of the replicated records, or a change to them.

    ``digest`` may be any integer equal to the digest mod 2⁶⁴; ``size`` counts key and record bytes.
    """

    __slots__ = ("digest", "size")

    def __init__(self, digest: int, size: int) -> None:
        self.digest = digest
        self.size = size


def digest_of(env: Environment, txn: ReadTxn) -> tuple[int, int]:
    """Recompute (digest, replicated bytes) from the records themselves.

    Each scanned record is also looked up by key, to detect swapped pages in the file. With such
    damage, a scan can still return all records while a lookup misses some.

    Raises CorruptionError for the first record whose checksum is wrong or that a lookup misses.
    """
    digest = size = 0
    tables = open_tables(env)
    get = txn.get
    for name in DIGESTED:
        table = getattr(tables, name)
        for key, record in txn.scan(table, b""):
            # Startup can spend most of its time here, so ``mix64`` and the usual case of ``verify``
            # are inlined.
            length = len(record)
            is_short = CRC_BYTES <= length < COPIED_BYTES_MAX
            crc = crc32(record[CRC_BYTES:], crc32(key)) if is_short else 0
            if not is_short or crc != _unpack_crc(record)[0]:
                crc = verify(name, key, record)
            digest += (crc + FACTOR) * crc
            size += len(key) + length
            if get(key, None, table) != record:
                raise missing(name, key, "returned by a scan of the file")
    return digest & MASK, size
