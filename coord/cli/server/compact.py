"""``coord compact``: shrink the files in a stopped server's data directory."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import click

from coord.app.disk_errors import full_disk
from coord.cli.common import output
from coord.cli.common.arguments import stopped_directory_option
from coord.cli.common.progress import Progress
from coord.model.errors import StorageError
from coord.model.limits import MIB
from coord.store.datadir.compact import Compacted, compact
from coord.store.datadir.open import LOG

_USUAL_UNAPPLIED_MAX: Final = 10
"""Text output mentions unapplied entries only above this count. A clean stop can leave a few."""


@click.command("compact")
@stopped_directory_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with sizes in bytes.")
def compact_command(directory: Path, *, as_json: bool) -> None:
    r"""Return a stopped server's unused disk space to the file system.

    A server reuses the space of deleted znodes, but does not shrink its files. This command takes a
    snapshot, rebuilds the tree from it, and deletes the older snapshots and the log before it. It
    needs free space for the snapshot and a copy of the log, and loses nothing if interrupted.

    Run it as the server's user, on one server at a time. History keeps the values of deleted
    znodes, so consider `coord drop-history` before you stop the server.

    \b
    Exit codes:
      0   compacted
      65  the data was written by a newer version
      74  not enough space, damaged data, or disk failure
      75  the server is running
    """
    click.get_current_context().find_root().meta["coord.json"] = as_json
    _require_own_data(directory)
    progress = Progress(is_quiet=as_json)
    try:
        with progress.timing("compacting"):
            result = compact(directory, progress.note)
    except StorageError as error:
        if full := full_disk(error, directory):
            raise full from error
        raise
    if as_json:
        output.json_line(
            {
                "directory": str(directory),
                "before": {**result.before._asdict(), "total": sum(result.before)},
                "after": {**result.after._asdict(), "total": sum(result.after)},
                "unapplied_entries": result.unapplied,
                "history_bytes": result.history_bytes,
                "rebuilt_because": result.rebuilt_because or None,
            }
        )
    else:
        _show(result)


def _require_own_data(directory: Path) -> None:
    """Require that this user owns the data. Otherwise the server could not write the new files."""
    try:
        owner = (directory / LOG).stat().st_uid
    except OSError as error:
        raise click.UsageError(
            f"{directory} is not a server's data directory: {error.filename}: {error.strerror}"
        ) from error
    if owner != os.geteuid():
        raise click.UsageError(f"{directory} belongs to user {owner}; run the command as that user")


def _show(result: Compacted) -> None:
    table = output.Table(("part", "before", "after"))
    rows = zip(result.before._fields, result.before, result.after, strict=True)
    for part, *sizes in (*rows, ("total", sum(result.before), sum(result.after))):
        table.add(part, *map(output.size, sizes))
    table.show()
    if result.rebuilt_because:
        output.note(f"the old tree was not used: {result.rebuilt_because}")
    if result.history_bytes > max(MIB, result.after.tree // 2):
        output.note(
            f"history takes {output.size(result.history_bytes)} of the tree; to free that, run"
            " `coord drop-history` while the server is running, and compact again"
        )
    if result.unapplied > _USUAL_UNAPPLIED_MAX:
        output.note(
            f"{result.unapplied:,} log entries were kept because they are not applied yet; to"
            " include them, start the server, stop it cleanly and compact again"
        )
