"""Reads the record of an ended session without decoding its write results, which may take MiBs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgpack

from coord.model.copying import unpacker_of
from coord.store.tables.sessions import Result


class PackedResults:
    """The msgpack array of results from ``start`` to the end of a record."""

    def __init__(self, record: bytes, start: int) -> None:
        self._record = record
        self._start = start

    def __iter__(self) -> Iterator[bytes]:
        """Each result, still packed."""
        unpacker = unpacker_of(self._record, self._start)
        for _ in range(unpacker.read_array_header()):
            yield self._take(unpacker)

    def decode(self, index: int) -> Result:
        """Decode one result, skipping those before it."""
        unpacker = unpacker_of(self._record, self._start)
        count: int = unpacker.read_array_header()
        assert 0 <= index < count, "every unacknowledged write has a result"
        for _ in range(index):
            unpacker.skip()
        result: Result = msgpack.unpackb(self._take(unpacker), use_list=False)
        return result

    def _take(self, unpacker: msgpack.Unpacker) -> bytes:
        start: int = self._start + unpacker.tell()
        unpacker.skip()
        end: int = self._start + unpacker.tell()
        return self._record[start:end]


def decode_ended(record: bytes) -> dict[str, Any]:
    """The fields of an unsealed record of table ``ended``, with "results" as PackedResults."""
    unpacker = unpacker_of(record, use_list=False)
    fields: dict[str, Any] = {}
    for _ in range(unpacker.read_map_header() - 1):
        name: str = unpacker.unpack()
        fields[name] = unpacker.unpack()
    last: str = unpacker.unpack()
    assert last == "results", "the results are the last field"
    fields[last] = PackedResults(record, unpacker.tell())
    return fields
