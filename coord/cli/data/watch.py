"""``coord watch``: print the changes to a znode or subtree as they happen."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import path_argument
from coord.cli.common.context import Target
from coord.model.events import ChangeKind
from coord.model.text import printable
from coord_client._session.values import ListedNode, WatchBatch, WatchChange

if TYPE_CHECKING:
    from coord_client import Client

COLOURS: Final = {
    ChangeKind.CREATED: output.GOOD,
    ChangeKind.DELETED: output.BAD,
    ChangeKind.DATA: output.DOUBTFUL,
}


def change_fields(revision: int, change: WatchChange) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "revision": revision,
        "kind": change.kind.name.lower(),
        "path": change.path,
    }
    if change.stat is not None:
        fields["stat"] = output.stat_fields(change.stat)
    if change.data is not None:
        fields |= output.data_fields("value", change.data)
    if change.prev_data is not None:
        fields |= output.data_fields("previous", change.prev_data)
    return fields


def change_line(revision: int, change: WatchChange) -> str:
    name = output.styled(f"{change.kind.name.lower():<8}", COLOURS.get(change.kind))
    values = [output.shown(change.data)] if change.data is not None else []
    if change.prev_data is not None and change.kind is ChangeKind.DATA:
        values = [output.shown(change.prev_data), "→", *values]
    return " ".join([f"{revision:>10} ", name, printable(change.path), *values])


def _listed(node: ListedNode) -> WatchChange:
    return WatchChange(ChangeKind.CREATED, node.path, node.stat, node.data, None, None)


def changes_of(batch: WatchBatch) -> tuple[WatchChange, ...]:
    return batch.changes if batch.listing is None else tuple(map(_listed, batch.listing))


@click.command("watch")
@path_argument
@click.option("-r", "--recursive", is_flag=True, help="Also watch all descendants of PATH.")
@click.option("--no-values", is_flag=True, help="Omit new and previous values.")
@click.option("-n", "--count", type=click.IntRange(min=1), help="Exit after this many changes.")
@context.data_options
def watch_command(
    target: Target, path: str, recursive: bool, no_values: bool, count: int | None
) -> None:
    r"""Print changes to the znode at PATH and its list of children, until interrupted.

    After a reconnect or leader change, the watch resumes where it left off. If the missed changes
    are no longer kept, it lists the current state.

    \b
    Examples:
      coord watch /app/config
      coord watch --recursive /app --json
    """

    async def follow(client: Client) -> None:
        left = count
        stream = client.watch(path, recursive=recursive, values=not no_values)
        async with stream:
            output.flush_warnings()
            async for batch in stream:
                if batch.listing is not None:
                    output.note(
                        f"changes before revision {batch.revision} are no longer kept; listing the"
                        " current state"
                    )
                for change in changes_of(batch):
                    if target.as_json:
                        output.json_line(change_fields(batch.revision, change))
                    else:
                        click.echo(change_line(batch.revision, change))
                    left = None if left is None else left - 1
                    if left == 0:
                        return

    with output.until_pipe_closes():
        context.call(target, follow)
