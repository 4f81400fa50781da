"""The suite against a broken store: each of these must be found, or the suite proves nothing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from tests.support.planting import planted


class Control(NamedTuple):
    """One line of the product replaced, while recording or while opening images."""

    module: str
    old: str
    new: str
    is_recorded: bool
    """Planted in the process that is recorded; else in the one that opens images."""
    workload: str
    """One that shows it."""

    @contextmanager
    def planted(self) -> Iterator[None]:
        """Break it while the block runs."""
        with planted(self.module, self.old, self.new):
            yield


CONTROLS: Final[dict[str, Control]] = {
    "log-not-synced": Control(
        "coord.store.log.redo_file",
        "                sync_data(self._fd)",
        "                pass",
        is_recorded=True,
        workload="single_entries",
    ),
    "lmdb-not-synced": Control(
        "coord.store.log.redo_environment",
        "open_environment(directory, sync=True,",
        "open_environment(directory, sync=False,",
        is_recorded=True,
        workload="votes",
    ),
    "tree-always-opened": Control(
        "coord.store.recovery.clean_shutdown",
        "    if shutdown_marker.inode == 0:",
        "    return None\n    if shutdown_marker.inode == 0:",
        is_recorded=False,
        workload="invalidated",
    ),
    "boot-not-compared": Control(
        "coord.store.recovery.clean_shutdown",
        "    if shutdown_marker.boot_id != boot_id:",
        "    if not shutdown_marker.boot_id:",
        is_recorded=False,
        workload="flush_in_steps",
    ),
    "snapshot-not-synced": Control(
        "coord.store.recovery.snapshot_file",
        "    sync_data(file.fileno())\n",
        "",
        is_recorded=True,
        workload="log_compactions",
    ),
    "names-not-synced": Control(
        "coord.store.engine.durability",
        "    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)",
        "    return\n    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)",
        is_recorded=True,
        workload="bootstrap",
    ),
}
