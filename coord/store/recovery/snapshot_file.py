"""Reads and writes the snapshot file format, which backups also use.

    offset       content (a negative offset counts from the end of the file)
    0            the image: the tree as a compacted LMDB file, in whole pages
    image size   descriptor (msgpack), then zeros that pad the file to a multiple of 4 KiB
    −48          magic "coordSN1", length of the image (u64)
    −32          SHA-256 of everything before

The descriptor holds the tree's metadata. It follows the image so that LMDB can open and verify the
file in place, without a second copy of the tree. The SHA-256 identifies the file in transfers.
"""

from __future__ import annotations

import hashlib
import os
import struct
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgpack

from coord.model.decoding import checked_fields, first_value_bytes, unpack
from coord.model.errors import CorruptionError, NewerFormatError, StorageError
from coord.raft.types import SnapshotMeta
from coord.store.tables.tree_metadata import TreeMetadata

SNAPSHOT_FORMAT: Final = 1
"""The version of the format around the image, which has its own version. Increment this for any
format change that older releases cannot read."""

_MAGIC: Final = b"coordSN1"
_TAIL: Final = struct.Struct(">8sQ")
_SHA_BYTES: Final = 32
_PAGE: Final = 4096
_CHUNK_BYTES: Final = 1 << 20


def encode_descriptor(metadata: TreeMetadata, image_bytes: int) -> bytes:
    """The bytes that follow an image of ``image_bytes``, up to the final SHA-256."""
    packed: bytes = msgpack.packb([SNAPSHOT_FORMAT, image_bytes, metadata.to_list()])
    size = len(packed) + _TAIL.size + _SHA_BYTES
    padding = -(image_bytes + size) % _PAGE
    return packed + bytes(padding) + _TAIL.pack(_MAGIC, image_bytes)


def seal_snapshot(image: bytes, metadata: TreeMetadata) -> bytes:
    body = image + encode_descriptor(metadata, len(image))
    return body + hashlib.sha256(body).digest()


def checksum_of(data: bytes) -> bytes:
    """The SHA-256 stored at the end of a snapshot, without checking it against the contents."""
    return data[-_SHA_BYTES:]


class SnapshotFile:
    """An open snapshot file. On a server, several transfers can read it at the same time."""

    def __init__(self, path: Path) -> None:
        """Read the file's metadata. Use ``check_sum`` to verify the image. Raises
        CorruptionError, NewerFormatError, StorageError."""
        self.path = path
        try:
            self._fd = os.open(path, os.O_RDONLY | getattr(os, "O_BINARY", 0))
        except OSError as error:
            raise StorageError(f"{path}: {error.strerror}") from error
        try:
            self.length = os.fstat(self._fd).st_size
            self.image_bytes, self.metadata = self._describe()
        except BaseException as error:
            os.close(self._fd)
            if isinstance(error, OSError):
                raise StorageError(f"{path}: {error.strerror}") from error
            raise

    def _describe(self) -> tuple[int, TreeMetadata]:
        tail_at = self.length - _TAIL.size - _SHA_BYTES
        if tail_at < 0:
            raise CorruptionError(f"{self.path}: too short for a snapshot")
        magic, image_bytes = _TAIL.unpack(self.read(tail_at, _TAIL.size))
        if magic != _MAGIC or image_bytes > tail_at or tail_at - image_bytes > 1 << 24:
            raise CorruptionError(f"{self.path}: not a coord snapshot, or truncated")
        self.checksum = self.read(self.length - _SHA_BYTES, _SHA_BYTES)
        block = self.read(image_bytes, tail_at - image_bytes)
        try:
            return image_bytes, _decode_descriptor(str(self.path), block, image_bytes)
        except NewerFormatError:
            self.check_sum()  # Corruption can also make the version look newer.
            raise

    @property
    def meta(self) -> SnapshotMeta:
        metadata = self.metadata
        return SnapshotMeta(
            metadata.index, metadata.term, metadata.membership, self.checksum, self.length
        )

    def read(self, offset: int, size: int) -> bytes:
        """``size`` bytes at ``offset``, or fewer if the file ends. Raises StorageError."""
        data = b""
        while len(data) < size and (more := self._read_once(offset + len(data), size - len(data))):
            data += more
        return data

    def _read_once(self, offset: int, size: int) -> bytes:
        try:
            if hasattr(os, "pread"):
                data: bytes = os.pread(self._fd, size, offset)
                return data
            # Windows has no pread. Seeking is safe there, because only a server shares the file
            # between readers, and no server runs on Windows.
            os.lseek(self._fd, offset, os.SEEK_SET)
            return os.read(self._fd, size)
        except OSError as error:
            raise StorageError(f"{self.path}: {error.strerror}") from error

    def check_sum(self) -> None:
        """Read the whole file and raise CorruptionError if its SHA-256 does not match."""
        digest = hashlib.sha256()
        _feed(digest, self, self.length - _SHA_BYTES)
        self._compare(digest.digest())

    def copy_image(self, fd: int) -> None:
        """Copy the image to ``fd`` and verify the SHA-256 in the same pass. Raises CorruptionError,
        StorageError."""
        digest = hashlib.sha256()
        try:
            _feed(digest, self, self.image_bytes, fd)
        except OSError as error:
            raise StorageError(f"copy of {self.path}: {error.strerror}") from error
        rest = self.length - _SHA_BYTES - self.image_bytes
        digest.update(self.read(self.image_bytes, rest))
        self._compare(digest.digest())

    def _compare(self, actual: bytes) -> None:
        if actual != self.checksum:
            raise CorruptionError(
                f"{self.path}: SHA-256 is {actual.hex()}, recorded {self.checksum.hex()}"
            )

    def close(self) -> None:
        os.close(self._fd)


def write_snapshot(path: Path, image: BinaryIO, metadata: TreeMetadata) -> None:
    """Write a snapshot file and sync its content. Raises OSError.

    Each chunk is synced separately, so that a log commit on the same disk does not wait behind a
    sync of the whole file.
    """
    digest = hashlib.sha256()
    with path.open("wb") as file:
        while chunk := image.read(_CHUNK_BYTES):
            digest.update(chunk)
            _write_durably(file, chunk)
        block = encode_descriptor(metadata, file.tell())
        digest.update(block)
        _write_durably(file, block + digest.digest())


def _write_durably(file: BinaryIO, data: bytes) -> None:
    # Import late: ``durability`` fails to import on Windows, where backups must be readable.
    from coord.store.engine.durability import sync_data  # noqa: PLC0415

    file.write(data)
    file.flush()
    sync_data(file.fileno())


def open_sealed(name: str, data: bytes) -> tuple[bytes, TreeMetadata, bytes]:
    """Verify a snapshot held in memory, and return its image, metadata and checksum. Raises
    CorruptionError, NewerFormatError."""
    tail_at = len(data) - _TAIL.size - _SHA_BYTES
    if tail_at < 0 or data[tail_at : tail_at + len(_MAGIC)] != _MAGIC:
        raise CorruptionError(f"{name}: not a coord snapshot, or truncated")
    checksum = checksum_of(data)
    actual = hashlib.sha256(memoryview(data)[:-_SHA_BYTES]).digest()
    if actual != checksum:
        raise CorruptionError(f"{name}: SHA-256 is {actual.hex()}, recorded {checksum.hex()}")
    image_bytes = _TAIL.unpack_from(data, tail_at)[1]
    metadata = _decode_descriptor(name, data[image_bytes:tail_at], image_bytes)
    return data[:image_bytes], metadata, checksum


def _decode_descriptor(name: str, block: bytes, image_bytes: int) -> TreeMetadata:
    try:
        version, described_bytes, parts = checked_fields(
            unpack(block[: first_value_bytes(block)]), int, int, object
        )
        if version > SNAPSHOT_FORMAT:
            raise NewerFormatError(
                f"{name}: format {version} was written by a newer version; this one reads up to"
                f" {SNAPSHOT_FORMAT}"
            )
        metadata = TreeMetadata.from_list(parts)
    except ValueError as error:
        raise CorruptionError(f"{name}: cannot decode the snapshot metadata: {error}") from error
    if described_bytes != image_bytes:
        raise CorruptionError(f"{name}: the snapshot metadata does not match the file")
    return metadata


def _feed(digest: Any, file: SnapshotFile, end: int, fd: int | None = None) -> None:
    """Hash the first ``end`` bytes, and copy them to ``fd`` if it is given. Reading and hashing
    large chunks releases the interpreter lock, so doing this on a worker thread does not stall the
    event loop."""
    offset = 0
    while offset < end:
        chunk = file.read(offset, min(_CHUNK_BYTES, end - offset))
        if not chunk:
            raise CorruptionError(f"{file.path}: ends at {offset}, before {end}")
        digest.update(chunk)
        offset += len(chunk)
        if fd is not None:
            view = memoryview(chunk)
            while view:
                view = view[os.write(fd, view) :]
