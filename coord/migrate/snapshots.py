"""Reads and writes ZooKeeper's snapshot format, which ``coord export`` uses as well.

header    "ZKSN", version, database id
sessions  count, then id and timeout of each
ACLs      count, then number and entries of each
znodes    path, data, ACL number and StatPersisted of each, parents first; the root's path is ""
end       the path "/", the Adler-32 of everything so far, and "/" again
digest    from 3.6 on: a zxid, the digest's version, the digest, the Adler-32 and "/"
"""

from __future__ import annotations

import gzip
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from coord.migrate import digests, snappy
from coord.migrate.reporting import Reporter, counted
from coord.migrate.staging import Staging, Znode
from coord.model.errors import CorruptionError
from coord.model.limits import MIB
from coord.protocol.zookeeper.jute import INT, NULL, OPEN_ON_WIRE, packed_buffer

_MAGIC: Final = b"ZKSN"
_GZIP_MAGIC: Final = b"\x1f\x8b"
_VERSION: Final = 2
_HEADER: Final = struct.Struct(">4siq")
_SESSION: Final = struct.Struct(">qi")
_LONG: Final = struct.Struct(">q")
_ACL_AND_STAT: Final = struct.Struct(">qqqqqiIiqq")
"""An ACL number and a StatPersisted, whose cversion (the sequence counter) is unsigned because
coord's can exceed 2³¹."""
_DIGEST: Final = struct.Struct(">qiq")
_OPEN_ACL_NUMBER: Final = -1
_END: Final = b"/"
FIELD_BYTES_MAX: Final = 256 * MIB
"""A greater field length is treated as damage."""


class _Stream:
    """Reads a decompressed file sequentially, keeping a running checksum. Raises ValueError."""

    def __init__(self, blocks: Iterator[bytes]) -> None:
        self._blocks = blocks
        self._buffer = b""
        self._at = 0
        self._checksum = zlib.adler32(b"")

    def take(self, size: int) -> bytes:
        if not 0 <= size <= len(self._buffer) - self._at:
            self._fill(size)
        at = self._at
        self._at = at + size
        return self._buffer[at : at + size]

    def integer(self) -> int:
        return int.from_bytes(self.take(4), "big", signed=True)

    def checksum(self) -> int:
        return zlib.adler32(self._buffer[: self._at], self._checksum)

    def is_at_end(self) -> bool:
        return self._at == len(self._buffer) and not any(self._blocks)

    def verify(self) -> None:
        if self.checksum() != _LONG.unpack(self.take(_LONG.size))[0]:
            raise ValueError("its checksum does not match")

    def _fill(self, size: int) -> None:
        if not 0 <= size <= FIELD_BYTES_MAX:
            raise ValueError(f"a field has the invalid length {size}")
        self._checksum = self.checksum()
        parts = [self._buffer[self._at :]]
        size -= len(parts[0])
        while size > 0:
            block = next(self._blocks, None)
            if block is None:
                raise ValueError("the file is truncated")
            parts.append(block)
            size -= len(block)
        self._buffer, self._at = b"".join(parts), 0


def read_snapshot(path: Path, staging: Staging, reporter: Reporter) -> digests.Digest | None:
    """Replace the contents of ``staging`` with a snapshot's. Raises CorruptionError, OSError.

    Returns the snapshot's digest, or None if it has no readable one. The digest describes
    ZooKeeper's tree at the time when the last znode was saved.
    """
    staging.clear()
    with _opened(path) as stream:
        for _ in range(stream.integer()):
            session, timeout_ms = _SESSION.unpack(stream.take(_SESSION.size))
            staging.sessions[session] = timeout_ms
        znodes = _znodes(stream, _acls(stream))
        staging.put(counted(znodes, f"znodes read from {path.name}", reporter))
        stream.verify()
        return _digest(stream)


def read_export(path: Path, is_wanted: Callable[[bytes], bool], reporter: Reporter) -> list[Znode]:
    """Check every byte of an export, and return the znodes whose paths are wanted.

    Raises CorruptionError, OSError. A snapshot with sessions or a digest is refused: ZooKeeper
    may have written it while the tree was changing, so it is reliable only together with the log.
    """
    refusal = "it is damaged, or is a ZooKeeper snapshot, which only `coord import` reads"
    with _opened(path) as stream:
        if stream.integer():
            raise ValueError(refusal)
        znodes = counted(_znodes(stream, _acls(stream)), f"znodes read from {path.name}", reporter)
        found = [znode for znode in znodes if is_wanted(znode.path)]
        stream.verify()
        has_ended = stream.take(stream.integer()) == _END and stream.is_at_end()
        if not has_ended or any(znode.owner for znode in found):
            raise ValueError(refusal)
        return found


@contextmanager
def _opened(path: Path) -> Iterator[_Stream]:
    try:
        with path.open("rb") as file:
            stream = _Stream(_blocks(file))
            magic, version, _ = _HEADER.unpack(stream.take(_HEADER.size))
            if (magic, version) != (_MAGIC, _VERSION):
                raise ValueError("it is not a ZooKeeper snapshot or a coord export")
            yield stream
    except (ValueError, EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise CorruptionError(f"{path}: {error}") from error


def _digest(stream: _Stream) -> digests.Digest | None:
    """Read the digest, or return None if it is missing or invalid. That is not an error, because
    the znodes have their own checksum."""
    with suppress(ValueError):
        stream.take(stream.integer())
        zxid, version, value = _DIGEST.unpack(stream.take(_DIGEST.size))
        is_intact = stream.checksum() == _LONG.unpack(stream.take(_LONG.size))[0]
        if is_intact and zxid and version == digests.VERSION:
            return digests.Digest(zxid, value)
    return None


def _blocks(file: BinaryIO) -> Iterator[bytes]:
    start = file.read(len(snappy.MAGIC))
    file.seek(0)
    if start == snappy.MAGIC:
        return snappy.blocks(file)
    source = gzip.GzipFile(fileobj=file) if start.startswith(_GZIP_MAGIC) else file
    return iter(partial(source.read, MIB), b"")


def _acls(stream: _Stream) -> dict[int, bytes]:
    acls = {_OPEN_ACL_NUMBER: OPEN_ON_WIRE}
    for _ in range(stream.integer()):
        (number,) = _LONG.unpack(stream.take(_LONG.size))
        parts = [INT.pack(count := stream.integer())]
        for _ in range(count):
            parts.append(stream.take(4))
            # Read the scheme and id. kazoo sends an empty string as null (length -1).
            parts += (packed_buffer(stream.take(max(stream.integer(), 0))) for _ in range(2))
        acls[number] = b"".join(parts)
    return acls


def _znodes(stream: _Stream, acls: dict[int, bytes]) -> Iterator[Znode]:
    take, integer = stream.take, stream.integer
    while (path := take(integer())) != _END:
        size = integer()
        data = None if size == NULL else take(size)
        number, *stat = _ACL_AND_STAT.unpack(take(_ACL_AND_STAT.size))
        # ZooKeeper saves the ACL table before the znodes, so a newer ACL may be missing. Use an
        # empty ACL until the log supplies the real one. An import refuses an ACL that stays empty.
        yield Znode(path or b"/", data, acls.get(number, INT.pack(0)), *stat)


def write_snapshot(file: BinaryIO, staging: Staging, reporter: Reporter) -> None:
    """Write the znodes, without sessions. Raises OSError."""
    checksum = zlib.adler32(b"")
    for part in _parts(staging, reporter):
        checksum = zlib.adler32(part, checksum)
        file.write(part)
    file.write(_LONG.pack(checksum) + packed_buffer(_END))


def _parts(staging: Staging, reporter: Reporter) -> Iterable[bytes]:
    numbers = {acl: number for number, acl in enumerate(staging.acls(), 1)}
    yield _HEADER.pack(_MAGIC, _VERSION, -1) + INT.pack(0) + INT.pack(len(numbers))
    yield from (_LONG.pack(number) + acl for acl, number in numbers.items())
    for path, data, acl, *stat in counted(staging.by_path(), "znodes written", reporter):
        yield packed_buffer(b"" if path == b"/" else path)
        yield packed_data(data) + _ACL_AND_STAT.pack(numbers[acl], *stat)
    yield packed_buffer(_END)


def packed_data(data: bytes | None) -> bytes:
    return INT.pack(NULL) if data is None else packed_buffer(data)
