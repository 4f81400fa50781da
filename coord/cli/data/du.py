"""``coord du``: rank subtrees by the space that they take."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import PATH, level_option
from coord.cli.common.context import Target
from coord.cli.common.progress import Progress
from coord.cli.data import reading
from coord.model import requests as rq
from coord.model.errors import NoAuthError
from coord.model.types import ReadLevel
from coord.protocol.native.usage import DEPTH_MAX, Size, Usage, read_usage
from coord_client._session.operations import Kind

if TYPE_CHECKING:
    from coord_client import Client

SORT_FIELDS: Final = {"bytes": "bytes", "count": "znodes", "history": "history_bytes"}


@click.command("du")
@click.argument("path", default="/", type=PATH)
@click.option(
    "-d",
    "--depth",
    type=click.IntRange(min=0, max=DEPTH_MAX),
    default=2,
    show_default=True,
    help="List subtrees down to this depth below PATH. Deeper znodes are still counted.",
)
@click.option(
    "-n",
    "--top",
    type=click.IntRange(min=1),
    default=20,
    show_default=True,
    help="Maximum number of subtrees to list.",
)
@click.option(
    "--sort",
    type=click.Choice(list(SORT_FIELDS)),
    default="bytes",
    show_default=True,
    help="Rank by size, by number of znodes or by size of history.",
)
@level_option
@context.data_options
def du_command(
    target: Target, path: str, depth: int, top: int, sort: str, level: ReadLevel
) -> None:
    r"""Show the size of the subtree at PATH, and the largest subtrees in it.

    A size includes values, paths, ACLs and metadata, as storage.quota_bytes does. History holds
    past changes, also those of deleted znodes. It takes disk space but no quota, until it expires
    or `coord drop-history` deletes it. The servers' files are larger than these figures.

    The subtree is read in several requests, so it is not a consistent snapshot. Znodes that you
    cannot read are not counted, and the exit code is then 1.

    \b
    Example:
      coord du
      coord du /app --depth 3 --sort count
    """
    progress = Progress()

    async def measure(client: Client) -> tuple[Usage, list[tuple[str, Size]]]:
        async def ask(request: rq.Admin) -> tuple[Any, ...]:
            return (await context.limited(target, client.submit(request, Kind.READ))).body

        if level is ReadLevel.LINEARIZABLE:
            await client.sync(path)
        usage = await read_usage(ask, client.server_path(path), depth, progress.progress)
        largest = usage.largest(top, SORT_FIELDS[sort])
        return usage, [(client.client_path(full), size) for full, size in largest]

    usage, largest = reading.call(target, level, measure)
    progress.clear()
    rows = [(path, usage.total), *largest]
    if target.as_json:
        for name, size in rows:
            output.json_line({"path": name, **asdict(size)})
    else:
        _table(rows).show()
        if len(usage.subtrees) > top:
            output.note(f"showing {top:,} of {len(usage.subtrees):,} subtrees; --top shows more")
    if usage.is_partial:
        raise NoAuthError(
            f"permission denied: the figures leave out what you cannot read in {path}"
        )


def _table(rows: list[tuple[str, Size]]) -> output.Table:
    table = output.Table(("size".rjust(10), "znodes", "history".rjust(10), "path"))
    for path, size in rows:
        data, history = (output.size(it).rjust(10) for it in (size.bytes, size.history_bytes))
        table.add(data, size.znodes, history, path)
    return table
