"""``coord revert``: restore a znode or a subtree from the history, a backup or an export."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import click

from coord.cli.common import context
from coord.cli.common.arguments import PathType
from coord.cli.common.context import Target
from coord.cli.data.revert import sources
from coord.cli.data.revert.options import (
    from_path_option,
    scope_of,
    shared_options,
    show_values_option,
)
from coord.cli.data.revert.run import run
from coord.cli.data.revert.sources import Options, Scope, Source
from coord.revert.moment import Moment, parse_moment
from coord.revert.revisions import Span, parse_spans


def _moment(_ctx: click.Context, _param: click.Parameter, text: str | None) -> Moment | None:
    try:
        return None if text is None else parse_moment(text, time.time_ns() // 1_000_000)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def _spans(_ctx: click.Context, _param: click.Parameter, text: str | None) -> list[Span] | None:
    try:
        return None if text is None else parse_spans(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


@click.command("revert")
@click.argument("path", type=PathType(exact=True))
@click.option(
    "--to",
    "moment",
    metavar="REVISION|TIME",
    callback=_moment,
    help="A revision, a time ago (10m, '2h ago') or a time with its zone (2026-03-01T14:30:00Z).",
)
@click.option(
    "--from",
    "file",
    type=click.Path(exists=True, path_type=Path),
    metavar="FILE|DIRECTORY",
    help="Read a backup or an export instead of the history. From a directory, use the newest"
    " backup before --to.",
)
@from_path_option
@click.option(
    "--undo",
    "spans",
    metavar="REVISIONS",
    callback=_spans,
    help="Undo only these revisions, such as 53 or 53-55,58, and keep all other changes.",
)
@click.option(
    "--only-missing",
    is_flag=True,
    help="Recreate the znodes that are gone. Do not change or delete any that exist.",
)
@click.option(
    "-r",
    "--recursive",
    is_flag=True,
    help="Also restore the descendants, and delete znodes that were created since.",
)
@click.option("--delete", is_flag=True, help="Delete the znodes that a readable export lacks.")
@click.option("--hide-values", is_flag=True, help="Print no values or password hashes.")
@show_values_option
@shared_options
@context.data_options
def revert_command(
    target: Target,
    path: str,
    *,
    moment: Moment | None,
    file: Path | None,
    from_path: str | None,
    spans: list[Span] | None,
    recursive: bool,
    yes: bool,
    **chosen: Any,
) -> None:
    r"""Restore the znode at PATH from the history, a backup or an export.

    Shows the difference and asks before it writes. It fails rather than overwrite a concurrently
    changed value, and keeps an ACL that is stricter than the source's. Ephemeral znodes, locks and
    /zookeeper are left alone, but --undo can restore a lock's ACL. To undo the change that `coord
    history` lists as revision N, revert to N-1. A recursive delete can take many revisions and
    deletes PATH last. To undo it, run the command that `coord delete --recursive` printed, or that
    `coord revert` suggests.

    \b
    Examples:
      coord revert /config/db --to 4710
      coord revert /app --to '10m ago' --recursive
      coord revert /app --from backups/ --to '1d ago' -r --only-missing
      coord revert /prod/app --from staging.export --from-path /app -r --keep-acls
    """
    options = Options(**chosen)
    scope = scope_of(target, path, options, recursive=recursive)
    if options.delete and not file:
        raise click.UsageError("--delete needs --from")
    if options.show_values and options.hide_values:
        raise click.UsageError("--show-values cannot be combined with --hide-values")
    with_values = options.show_values or not (yes or options.hide_values)
    source = _read_source(scope, moment, spans, file, from_path, with_values)
    run(scope, source, yes=yes, with_values=with_values)


def _read_source(
    scope: Scope,
    moment: Moment | None,
    spans: list[Span] | None,
    file: Path | None,
    from_path: str | None,
    with_values: bool,
) -> Source:
    if from_path and not file:
        raise click.UsageError("--from-path needs --from")
    if spans:
        if moment or file:
            raise click.UsageError("--undo cannot be combined with --to or --from")
        return sources.before_revisions(scope, spans)
    if file is None:
        if moment is None:
            raise click.UsageError("give --to, --from or --undo")
        return sources.from_history(scope, moment)
    if file.is_dir():
        if moment is None:
            raise click.UsageError(f"{file} is a directory: add --to with a time before the damage")
    elif not file.is_file():
        raise click.UsageError(f"{file} is not a regular file; save the backup to a file first")
    elif moment:
        raise click.UsageError("--to chooses a backup from a directory, but --from names a file")
    return sources.from_file(scope, file, moment, from_path, is_secret=not with_values)
