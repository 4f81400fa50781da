"""``coord cp``: copy a subtree to another path of the same cluster."""

from __future__ import annotations

from typing import Any

import click

from coord.cli.common import context
from coord.cli.common.arguments import PathType
from coord.cli.common.context import Target
from coord.cli.data.revert import sources
from coord.cli.data.revert.options import scope_of, shared_options, show_values_option
from coord.cli.data.revert.run import run
from coord.cli.data.revert.sources import Options


@click.command("cp")
@click.argument("source", type=PathType(exact=True))
@click.argument("path", metavar="TARGET", type=PathType(exact=True))
@click.option(
    "-r",
    "--recursive/--no-recursive",
    default=True,
    help="Copy the descendants too, which is the default.",
)
@click.option("--only-missing", is_flag=True, help="Do not change znodes that exist.")
@click.option("--delete", is_flag=True, help="Delete the znodes below TARGET that SOURCE lacks.")
@show_values_option
@shared_options
@context.data_options
def cp_command(
    target: Target,
    source: str,
    path: str,
    *,
    recursive: bool,
    yes: bool,
    **chosen: Any,
) -> None:
    r"""Copy the znode at SOURCE and its descendants to TARGET.

    Copies values, ACLs and types, but keeps an ACL at TARGET that is stricter. TARGET is the path
    of the copy, even if it exists, and --exclude takes paths below TARGET. Shows the difference and
    asks before it writes, and prints the command that undoes the copy. Ephemeral znodes and locks
    are not copied.

    \b
    Examples:
      coord cp /app /app-old
      coord cp /staging/app /prod/app --keep-acls
    """
    options = Options(**chosen)
    scope = scope_of(target, path, options, recursive=recursive)
    run(
        scope, sources.from_path(scope, source), yes=yes, with_values=options.show_values or not yes
    )
