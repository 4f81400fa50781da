"""Chooses from a directory the newest backup that has no write after a given moment.

A backup's time and revision are read from its contents, because copying can change a file's
timestamp and name. The name is only a fallback.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final

from coord.cli.common import output
from coord.cli.common.backup_input import is_export, plain_start
from coord.cli.common.progress import Progress
from coord.cli.data.revert.files import Origin, origin_of
from coord.model.errors import BadArgumentsError, StorageError
from coord.revert.moment import Moment
from coord.store.engine.lmdb_pages import is_lmdb

_SERIES: Final = r"-(\d{8}T\d{6}Z)-([0-9a-f]{8})-r(\d+)"
_BACKUP_NAME: Final = re.compile(
    rf"(\.snapshot|{_SERIES}\.(?!sha|md5)\w+)(\.(gz|zst|xz|bz2|gpg|age))*$"
)
_ADVICE: Final = "give --from the file to use"


def choose_backup(directory: Path, moment: Moment, cluster: str, progress: Progress) -> Path:
    """Choose a backup, preferring those of ``cluster``. Raises BadArgumentsError if none fits, and
    StorageError if an unreadable one might have been the choice."""
    backups, unreadable = _survey(directory, moment, progress)
    clusters = {it.cluster for it in backups}
    has_own = any(it.cluster and cluster.startswith(it.cluster) for it in (*backups, *unreadable))
    if clusters and not has_own:
        if len(clusters) > 1:
            raise BadArgumentsError(f"{directory} has backups of several other clusters; {_ADVICE}")
        if moment.revision:
            raise BadArgumentsError(
                f"the backups in {directory} are from another cluster or from before a restore, so"
                " their revisions are not this cluster's; give --to a time"
            )
        (cluster,) = clusters
    elif clusters - {cluster}:
        progress.note(f"ignoring the backups of other clusters in {directory}")
    own = sorted((it for it in backups if it.cluster == cluster), key=lambda it: it.revision)
    chosen = next((it for it in reversed(own) if _fits(it, moment)), None)
    for named, error in unreadable.items():
        is_older = chosen is not None and 0 < named.revision <= chosen.revision
        if cluster.startswith(named.cluster) and _fits(named, moment) and not is_older:
            raise StorageError(f"{error}\nIt may be the backup that --to asks for; {_ADVICE}")
        progress.note(f"warning: {error}")
    if not own:
        raise BadArgumentsError(f"{directory} has no usable backups; {_ADVICE}")
    if chosen is None:
        raise BadArgumentsError(
            f"no backup in {directory} is that old; the oldest is {own[0].file.name}, with"
            f" revision {own[0].revision} of {output.moment(own[0].time_ms) or 'an unknown time'}"
        )
    return chosen.file


def _fits(backup: Origin, moment: Moment) -> bool:
    if moment.revision:
        return backup.revision <= moment.revision
    return backup.time_ms <= moment.time_ms


def _survey(
    directory: Path, moment: Moment, progress: Progress
) -> tuple[list[Origin], dict[Origin, str]]:
    backups, unreadable = [], {}
    try:
        files = sorted(filter(_may_be_backup, directory.iterdir()))
    except OSError as error:
        raise StorageError(f"{directory}: {error.strerror}") from error
    for count, file in enumerate(files):
        progress.progress(f"of {len(files):,} backups examined", count)
        try:
            found = origin_of(file)
        except StorageError as error:
            unreadable[_by_name(file)] = str(error)
            continue
        found = found._replace(time_ms=found.time_ms or _by_name(file).time_ms)
        if found.time_ms or moment.revision:
            backups.append(found)
        else:
            unreadable[found] = f"{file} does not record its time"
    return backups, unreadable


def _may_be_backup(file: Path) -> bool:
    """Whether ``file`` looks like a finished backup. Hidden and .partial files do not count."""
    if file.name.startswith(".") or file.suffix == ".partial" or not file.is_file():
        return False
    has_name = _BACKUP_NAME.search(file.name) is not None
    return is_lmdb(plain_start(file)) or (has_name and not is_export(file))


def _by_name(file: Path) -> Origin:
    if match := re.search(_SERIES, file.name):
        with suppress(ValueError):
            time_ms = int(datetime.fromisoformat(match[1]).timestamp()) * 1_000
            return Origin(file, match[2], int(match[3]), time_ms)
    return Origin(file)
