"""Verifies a snapshot file, as a separate process (see ``check_process`` for the reasons).

    python -m coord.store.datadir.verify_snapshot FILE [--live]

In order, the checks cover the SHA-256, the page structure (without using LMDB), the tree's
metadata, and the state digest recomputed from every replicated record. With ``--live``, for the
scrub of a running server, the bytes on the device must also equal those that were checked.

A valid file gives one line of JSON and exit code 0. Otherwise the reason goes to standard error,
with exit code 65 (corrupt), 71 (inconclusive), 74 (unreadable) or 78 (newer format).
"""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from coord.model.errors import CorruptionError, MisuseError
from coord.store.datadir.check_process import check_in_child, run_as_check
from coord.store.engine.device_reads import read_from_device
from coord.store.engine.lmdb_kv import open_image
from coord.store.engine.lmdb_structure import structural_problems
from coord.store.recovery.snapshot_file import SnapshotFile
from coord.store.tables.tree_metadata import check_metadata


def verify(path: Path) -> SnapshotFile:
    """Verify a snapshot and return it open. Raises CorruptionError if it is incomplete or
    inconsistent."""
    file = SnapshotFile(path)
    with ExitStack() as on_failure:
        on_failure.callback(file.close)
        file.check_sum()
        problems = structural_problems(path)
        if problems:
            raise CorruptionError(f"{path}: {problems[0]} ({len(problems)} problems)")
        with closing(open_image(path)) as env:
            check_metadata(env, file.metadata)
        on_failure.pop_all()
    return file


def verify_in_child(path: Path) -> None:
    """Run ``verify`` in a child process. Raises CorruptionError, NewerFormatError, or StorageError
    for other failures."""
    check_in_child(path, __name__, str(path))


def _compare_with_device(file: SnapshotFile) -> None:
    def compare(offset: int, data: bytes) -> None:
        if data != file.read(offset, len(data)):
            raise CorruptionError(f"{file.path}: the disk returns other bytes than were written")

    read_from_device(file.path, compare, pauses=True)


def _check(arguments: Sequence[str]) -> str:
    if not arguments or list(arguments[1:]) not in ([], ["--live"]):
        raise MisuseError("usage: python -m coord.store.datadir.verify_snapshot FILE [--live]")
    file = verify(Path(arguments[0]))
    if arguments[1:]:
        _compare_with_device(file)
    metadata = file.metadata
    report = {
        "index": metadata.index,
        "term": metadata.term,
        "digest": f"{metadata.digest:016x}",
        "cluster": metadata.cluster_id.hex(),
        "history": metadata.history_id,
        "checksum": file.checksum.hex(),
        "length": file.length,
    }
    return json.dumps(report)


if __name__ == "__main__":
    sys.exit(run_as_check(_check, sys.argv[1:]))
