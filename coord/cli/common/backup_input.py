"""Recognise the backup or export that a command was given, and decompress it."""

from __future__ import annotations

import gzip
import io
import shutil
import sys
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from coord.cli.common.signals import terminating
from coord.model.errors import BadArgumentsError, CorruptionError, LimitError, StorageError
from coord.model.limits import MIB
from coord.model.steps import to_end
from coord.revert.readable import FILE_MIB_MAX, Export, read
from coord.store.engine.lmdb_pages import is_lmdb

_GZIP: Final = b"\x1f\x8b"
_EXPORT: Final = (b"ZKSN", b"\x82SNA")
"""The first bytes of ZooKeeper's snapshot format, plain or compressed with snappy."""
_OTHER_COMPRESSION: Final = {b"\x28\xb5\x2f\xfd": "zstd", b"\xfd7zX": "xz", b"BZh": "bzip2"}
_BEFORE_JSON: Final = b" \t\r\n\0\xef\xbb\xbf\xfe\xff"
"""White space and byte order marks, in UTF-8 or UTF-16."""
_MAGIC_BYTES: Final = 32


class NotCheckedError(StorageError):
    """The file could not be decompressed or checked, and may be intact."""


def is_export(source: Path) -> bool:
    """Whether ``source`` is a binary export, in ZooKeeper's snapshot format."""
    return plain_start(source).startswith(_EXPORT)


def is_readable_export(source: Path) -> bool:
    """Whether ``source`` looks like a JSON export. It is not validated here."""
    start = plain_start(source)
    if start.startswith((*_EXPORT, *_OTHER_COMPRESSION)) or is_lmdb(start):
        return False
    return source.suffix.lower() == ".json" or start.lstrip(_BEFORE_JSON).startswith((b"{", b"["))


def is_binary(source: Path) -> bool:
    return is_export(source) or is_lmdb(plain_start(source))


def read_readable_export(
    source: Path | None, mib_max: int = FILE_MIB_MAX, *, is_secret: bool = False
) -> Export:
    """Parse a JSON export from ``source``, or from standard input if it is None.

    It may hold decrypted secrets, so no temporary file is used. Raises LimitError, StorageError, or
    BadArgumentsError for invalid content.
    """
    name = source or "standard input"
    try:
        if source is None:
            raw = _read_at_most(sys.stdin.buffer, mib_max) if sys.stdin else b""
        else:
            with source.open("rb") as file:
                raw = _read_at_most(file, mib_max)
        if raw.startswith(_GZIP):
            with gzip.GzipFile(fileobj=io.BytesIO(raw)) as packed:
                raw = _read_at_most(packed, mib_max)
        return to_end(read(raw, is_secret=is_secret))
    except (BadArgumentsError, LimitError) as error:
        raise type(error)(f"{name}: {error}").because(error.cause) from error
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise CorruptionError(f"{name}: the compressed data is damaged: {error}") from error
    except OSError as error:
        raise StorageError(f"{name}: {error.strerror}") from error


def _read_at_most(file: IO[bytes] | gzip.GzipFile, mib_max: int) -> bytes:
    content = io.BytesIO()
    while chunk := file.read(MIB):
        content.write(chunk)
        if content.tell() > mib_max * MIB:
            raise LimitError(
                f"a readable export can have at most {mib_max:,} MiB; export smaller subtrees, or"
                " raise the limit with `coord load --max-mib`"
            )
    return content.getvalue()


def plain_start(source: Path) -> bytes:
    start = _start(source)
    if start.startswith(_GZIP):
        with suppress(OSError, EOFError, zlib.error), gzip.open(source) as file:
            start = file.read(_MAGIC_BYTES)
    return start


@contextmanager
def decompressed(source: Path) -> Iterator[Path]:
    """Yield ``source``, or a decompressed temporary copy if it is gzipped.

    If the caller's block raises StorageError, the copy's path in the message is replaced with
    ``source``. Raises CorruptionError or NotCheckedError.
    """
    start = _start(source)
    for magic, program in _OTHER_COMPRESSION.items():
        if start.startswith(magic):
            raise NotCheckedError(f"{source}: is compressed with {program}; decompress it first")
    if not start.startswith(_GZIP):
        yield source
        return
    with terminating(), ExitStack() as stack:
        try:
            copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coord-")), "backup")
            with gzip.open(source) as packed, copy.open("wb") as file:
                shutil.copyfileobj(packed, file)
        except (gzip.BadGzipFile, EOFError, zlib.error) as error:
            raise CorruptionError(f"{source}: the compressed data is damaged: {error}") from error
        except OSError as error:
            raise NotCheckedError(
                f"{source}: cannot decompress it: {error.strerror}. Set TMPDIR to a writable"
                " directory with room for the backup"
            ) from error
        try:
            yield copy
        except StorageError as error:
            error.args = (str(error).replace(str(copy), str(source)),)
            raise


def _start(source: Path) -> bytes:
    with suppress(OSError):
        if source.is_file():
            with source.open("rb") as file:
                return file.read(_MAGIC_BYTES)
    return b""
