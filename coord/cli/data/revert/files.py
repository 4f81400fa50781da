"""Reads one subtree from a backup or an export, and checks the whole file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from coord.cli.common.backup_input import decompressed, is_export
from coord.cli.common.progress import Progress
from coord.migrate.reporting import counted
from coord.migrate.snapshots import read_export
from coord.migrate.staging import Znode, decoded_acl
from coord.model.acl import ALL
from coord.model.errors import CorruptionError, NoNodeError, StorageError
from coord.model.limits import DATA_BYTES_MAX
from coord.model.paths import join
from coord.model.znode import CreateMode, Stat, cversion_of
from coord.revert.names import ancestors_of
from coord.revert.past import EMPTY, State
from coord.revert.saved import Saved
from coord.store.recovery.backup_reader import BackupReader
from coord.store.recovery.snapshot_file import SnapshotFile
from coord.store.tables.znode_record import STAT_AT, acl_of, path_of, type_of


class Origin(NamedTuple):
    """A backup's cluster, revision and time, as far as known. An export has only ``file``."""

    file: Path
    cluster: str = ""
    revision: int = 0
    time_ms: int = 0


def origin_of(file: Path) -> Origin:
    """Identify a backup without checking all of it. Raises StorageError."""
    with _opened(file) as snapshot:
        return _origin(file, BackupReader(snapshot))


def read_subtree(
    file: Path, root: str, progress: Progress, *, recursive: bool
) -> tuple[Origin, Saved]:
    """Raises StorageError for an unusable file, and NoNodeError if the file lacks ``root``."""
    read = _from_export if is_export(file) else _from_backup
    origin, saved = read(file, root, progress, recursive)
    if root not in saved.znodes:
        raise NoNodeError(
            f"the file {file} does not contain {root}. If it was already deleted, use an older file"
            " or an earlier --to. If it has another path in this file, give that with --from-path"
        )
    return origin, saved


@contextmanager
def _opened(file: Path) -> Iterator[SnapshotFile]:
    try:
        with decompressed(file) as plain, closing(SnapshotFile(plain)) as snapshot:
            yield snapshot
    except CorruptionError as error:
        reason = str(error).removeprefix(f"{file}: ")
        raise CorruptionError(f"{file} is damaged or is not a backup: {reason}") from error


def _origin(file: Path, backup: BackupReader) -> Origin:
    return Origin(file, backup.cluster, backup.revision, backup.time_ms())


def _from_backup(
    file: Path, root: str, progress: Progress, recursive: bool
) -> tuple[Origin, Saved]:
    with progress.timing(f"reading {file.name}"), _opened(file) as snapshot:
        snapshot.check_sum()
        backup, znodes = BackupReader(snapshot), {}
        upper = filter(None, map(backup.znode, [root, *ancestors_of(root)]))
        records = chain(upper, backup.descendants(root) if recursive else ())
        for record in counted(records, f"znodes read from {file.name}", progress):
            stat = Stat.unpack(record, STAT_AT)
            data = backup.data_of(record) if stat.data_length <= DATA_BYTES_MAX else None
            znodes[path_of(record)] = State(data, stat, acl_of(record), *type_of(record), ALL)
        return _origin(file, backup), Saved(root, znodes)


def _from_export(
    file: Path, root: str, progress: Progress, recursive: bool
) -> tuple[Origin, Saved]:
    upper, prefix = {it.encode() for it in (root, *ancestors_of(root))}, join(root, "").encode()
    try:
        found = read_export(
            file, lambda path: path in upper or (recursive and path.startswith(prefix)), progress
        )
    except OSError as error:
        raise StorageError(f"{file}: {error.strerror}") from error
    znodes = {znode.path.decode(): _exported_state(znode) for znode in found}
    return Origin(file), Saved(root, znodes, is_export=True)


def _exported_state(znode: Znode) -> State:
    data = znode.data or b""
    stat = EMPTY.stat._replace(cversion=cversion_of(znode.created, 0), data_length=len(data))
    writable = data if len(data) <= DATA_BYTES_MAX else None
    return State(writable, stat, decoded_acl(znode.acl), CreateMode.PERSISTENT, 0, ALL)
