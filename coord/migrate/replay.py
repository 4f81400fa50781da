"""Recovers ZooKeeper's state from its data directory: the newest valid snapshot, then the log."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from coord.migrate import logs, transactions
from coord.migrate.reporting import Reporter, counted
from coord.migrate.snapshots import read_snapshot
from coord.migrate.staging import Staging
from coord.model.errors import CorruptionError, DirectoryInUseError, ProtocolError, StorageError
from coord.protocol.zookeeper.jute import Body

VERSION_DIRECTORY: Final = "version-2"
_SNAPSHOT: Final = re.compile(r"snapshot\.([0-9a-f]{1,16})(?:\.gz|\.snappy)?")
_LOG: Final = re.compile(r"log\.([0-9a-f]{1,16})")
_EPOCH: Final = 2**32
"""A zxid is an epoch and a 32-bit counter. The first transaction of an epoch has the counter 1."""


def read_file(path: Path, staging: Staging, reporter: Reporter) -> None:
    """Read one snapshot or export. Raises CorruptionError, OSError."""
    read_snapshot(path, staging, reporter)
    staging.zxid = staging.newest_zxid()


def read_directory(
    data_dir: Path,
    log_dir: Path | None,
    staging: Staging,
    reporter: Reporter,
    *,
    may_change: bool = False,
) -> None:
    """Read ZooKeeper's dataDir and, if it is separate, its dataLogDir.

    Raises CorruptionError if transactions are damaged or missing, DirectoryInUseError if the log
    grows meanwhile (unless ``may_change``), StorageError, OSError.
    """
    snapshots = _files(data_dir, _SNAPSHOT)
    if not snapshots:
        raise StorageError(f"{data_dir}: contains no ZooKeeper snapshot; expected its dataDir")
    log_dir = log_dir or data_dir
    files = _files(log_dir, _LOG)
    if not files:
        raise StorageError(
            f"{log_dir}: contains no transaction log. If zoo.cfg sets dataLogDir, pass it as"
            " --log-dir. To import a snapshot without later changes, use `coord import file`"
        )
    before = _stamps(log_dir)
    _read_newest(snapshots, staging, reporter)
    required = max(staging.newest_zxid(), snapshots[-1][0])
    needed = [at for at, (first, _) in enumerate(files) if first <= staging.zxid + 1]
    for _, path in files[max(needed, default=0) :]:
        try:
            _replay(path, staging, reporter)
        except CorruptionError:
            # A record that was read while it was being written looks damaged.
            if (path, path.stat().st_mtime_ns) in before:
                raise
            break
    if _stamps(log_dir) != before:
        if may_change:
            return
        raise DirectoryInUseError(f"{log_dir}: ZooKeeper is still writing its log; stop it first")
    # A snapshot that was taken at the start of an epoch is named after a zxid that no log has.
    if staging.zxid < required and required % _EPOCH:
        raise CorruptionError(
            f"{log_dir}: the log ends at zxid {staging.zxid:#x}, but a snapshot has reached"
            f" {required:#x}. Check --log-dir, or import the files of another server"
        )
    staging.zxid = max(staging.zxid, required)


def _files(directory: Path, pattern: re.Pattern[str]) -> list[tuple[int, Path]]:
    """The matching files with the zxids in their names, oldest first."""
    if (directory / VERSION_DIRECTORY).is_dir():
        directory /= VERSION_DIRECTORY
    matches = ((pattern.fullmatch(path.name), path) for path in directory.iterdir())
    return sorted((int(match[1], 16), path) for match, path in matches if match)


def _stamps(log_dir: Path) -> list[tuple[Path, int]]:
    return [(path, path.stat().st_mtime_ns) for _, path in _files(log_dir, _LOG)]


def _read_newest(snapshots: list[tuple[int, Path]], staging: Staging, reporter: Reporter) -> None:
    for zxid, path in reversed(snapshots):
        try:
            read_snapshot(path, staging, reporter)
        except CorruptionError as error:
            reporter.note(f"skipping a snapshot: {error}")
        else:
            staging.zxid = zxid
            return
    raise CorruptionError(f"{snapshots[0][1].parent}: no snapshot can be read")


def _replay(path: Path, staging: Staging, reporter: Reporter) -> None:
    stage = f"transactions read from {path.name}"
    for raw in counted(logs.transactions(path, reporter), stage, reporter):
        body = Body(raw, 0, len(raw))
        try:
            header = transactions.Header.read(body)
            if header.zxid <= staging.zxid:
                continue
            is_new_epoch = header.zxid // _EPOCH > staging.zxid // _EPOCH
            if header.zxid != staging.zxid + 1 and not (is_new_epoch and header.zxid % _EPOCH == 1):
                raise CorruptionError(
                    f"{path}: the transactions between zxids {staging.zxid:#x} and"
                    f" {header.zxid:#x} are missing. Import the files of another server"
                )
            transactions.apply(staging, header, body)
        except ProtocolError as error:
            raise CorruptionError(
                f"{path}: cannot read the transaction after zxid {staging.zxid:#x}: {error}"
            ) from error
        staging.zxid = header.zxid
