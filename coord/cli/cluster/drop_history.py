"""``coord drop-history``: delete old history on every server."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import NUMBER
from coord.cli.common.confirmation import confirm
from coord.cli.common.context import Target
from coord.cli.common.long_request import wait_answered
from coord.cli.common.progress import Progress

if TYPE_CHECKING:
    from coord_client import Client


@click.command("drop-history")
@click.argument("revision", type=NUMBER, required=False)
@click.option("--all", "is_all", is_flag=True, help="Drop the history up to the current revision.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@context.data_options
def drop_history_command(target: Target, revision: int | None, is_all: bool, yes: bool) -> None:
    r"""Delete the history of all znodes up to and including REVISION.

    The old values can then no longer be read or reverted to, and watches cannot replay the
    dropped changes. Current znodes are not changed. History is stored in blocks, so up to 63
    later revisions are dropped too.

    \b
    Example:
      coord history /app/password    # shows the revision that replaced a leaked value
      coord drop-history 5120
    """
    if is_all == (revision is not None):
        raise click.UsageError("give either REVISION or --all")
    if not yes:
        scope = "all history" if is_all else f"the history up to revision {revision}"
        confirm(f"Delete {scope}, of all znodes? This cannot be undone.")

    async def drop(client: Client) -> int:
        return await wait_answered(client, partial(client.admin.drop_history, revision))

    with Progress(is_quiet=target.as_json).timing("dropping the history"):
        through = context.call(target, drop)
    if target.as_json:
        output.json_line({"through": through})
    else:
        output.echo(f"the history up to revision {through} is dropped")
