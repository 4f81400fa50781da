"""``coord load``: revert a subtree to a readable export, with defaults that suit a CI job.

Warnings in a successful job's log are rarely read. So by default a load fails if it would widen
access, lock the user out or be incomplete. Many people can often see the log, so values are printed
only interactively or on request.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from coord.cli.common import backup_input, context, exits
from coord.cli.common.arguments import PathType
from coord.cli.common.context import Target
from coord.cli.data.protection import can_ask
from coord.cli.data.revert import options, sources
from coord.cli.data.revert.run import run
from coord.cli.data.revert.sources import Options
from coord.model.errors import BadArgumentsError, NoAuthError
from coord.revert.readable import FILE_MIB_MAX


@click.command("load")
@click.argument("path", type=PathType(exact=True))
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option(
    "--check",
    is_flag=True,
    help=f"Change nothing. Exit with {exits.DIFFERS} if the tree differs from the file.",
)
@click.option("--delete", is_flag=True, help="Delete the znodes that the file lacks.")
@click.option("--allow-lockout", is_flag=True, help="Load even if an ACL locks you out.")
@click.option(
    "--show-values",
    is_flag=True,
    help="Print values and password hashes even in a script, or if FILE is a pipe.",
)
@options.from_path_option
@click.option(
    "--max-mib",
    type=click.IntRange(min=1),
    default=FILE_MIB_MAX,
    show_default=True,
    metavar="N",
    help="Refuse a file of more than N MiB. Loading takes several times its size in memory.",
)
@options.load_options
@context.data_options
def load_command(
    target: Target,
    path: str,
    file: str,
    *,
    from_path: str | None,
    max_mib: int,
    yes: bool,
    **chosen: Any,
) -> None:
    r"""Load the readable export in FILE at PATH; - is standard input.

    Shows the difference and asks before it writes, and prints the command that undoes the load.
    By default, znodes that the file lacks stay. Even with --yes or --dry-run, the load fails if it
    would make a znode more open, lock you out, or leave out a znode of the file. --check counts
    these as differences. FILE may be compressed with gzip.

    \b
    Examples:
      coord load /app app.json
      coord load /app app.json --delete --check
      gpg --decrypt keys.json.gpg | coord load /app/keys - --yes
    """
    wanted = Options(**chosen)
    scope = options.scope_of(target, path, wanted, recursive=True)
    if file == "-" and not (yes or wanted.check or wanted.dry_run):
        raise click.UsageError(
            "standard input holds the file, so it cannot confirm the load; add --yes, --dry-run or"
            " --check"
        )
    name = None if file == "-" else Path(file)
    if name and backup_input.is_binary(name):
        raise click.UsageError(
            f"{file} is not a readable export; use `coord revert PATH --from FILE --recursive`"
        )
    export = backup_input.read_readable_export(name, max_mib, is_secret=True)
    if wanted.delete and not export.znodes:
        raise BadArgumentsError(
            f"nothing was changed: the file has no znodes, so --delete would empty {path}"
        )
    words = [file, *(["--from-path", from_path] if from_path else [])]
    words += ["--max-mib", str(max_mib)] * (max_mib != FILE_MIB_MAX)
    words += ["--yes"] * (yes and not name)
    try:
        source = sources.from_export(scope, export, file, from_path)
    except NoAuthError as error:
        raise NoAuthError(f"nothing was changed: {error}; --exclude leaves a znode out") from error
    source = replace(source, options=words, is_load=True)
    is_watched = name is not None and name.is_file() and can_ask(target)
    run(scope, source, yes=yes, with_values=wanted.show_values or is_watched)
