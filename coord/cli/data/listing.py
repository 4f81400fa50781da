"""``coord ls`` and ``coord tree``: list a znode's children or descendants."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import PathType, level_option
from coord.cli.common.context import Target
from coord.cli.data import reading
from coord.model import paths
from coord.model.errors import NoAuthError, NoNodeError
from coord.model.types import ReadLevel
from coord.model.znode import Stat

if TYPE_CHECKING:
    from coord_client import Client, Node

T = TypeVar("T")

READS_AT_ONCE: Final = 64
"""Requests in flight while a subtree is read: enough to hide the round trip, not a burst."""


async def _node(client: Client, path: str, level: ReadLevel) -> Node | None:
    """The node, or None if it went while the listing was read."""
    try:
        return await client.get(path, level=level)
    except NoNodeError:
        return None


async def _read_each(
    read: Callable[[Client, str, ReadLevel], Awaitable[T | None]],
    client: Client,
    parent: str,
    names: list[str],
    level: ReadLevel,
) -> list[T]:
    found: list[T] = []
    for start in range(0, len(names), READS_AT_ONCE):
        batch = [paths.join(parent, name) for name in names[start : start + READS_AT_ONCE]]
        results = await asyncio.gather(*(read(client, path, level) for path in batch))
        found += [result for result in results if result is not None]
    return found


def _colour_of(stat: Stat) -> str | None:
    if stat.ephemeral_owner:
        return output.DOUBTFUL
    return "blue" if stat.num_children else None


@click.command("ls")
@click.argument("path", default="/", type=PathType())
@click.option(
    "-l",
    "--long",
    "detailed",
    is_flag=True,
    help="Also show version, size, modification time and owner.",
)
@level_option
@context.data_options
def ls_command(target: Target, path: str, detailed: bool, level: ReadLevel) -> None:
    """List the children of the znode at PATH, by name."""

    async def read(client: Client) -> tuple[list[str], list[Node]]:
        names = await client.children(path, level=level)
        if not detailed:
            return names, []
        return names, await _read_each(_node, client, path, names, level)

    names, nodes = reading.call(target, level, read)
    if not detailed:
        for name in names:
            if target.as_json:
                output.json_line({"path": paths.join(path, name)})
            else:
                output.echo(name)
        return
    if target.as_json:
        for node in nodes:
            output.json_line(_as_json(node))
        return
    table = output.Table(("name", "version", "bytes", "children", "modified (UTC)", "owner"))
    for node in nodes:
        stat = node.stat
        table.add(
            output.Cell(paths.name_of(node.path), _colour_of(stat)),
            stat.version,
            stat.data_length,
            stat.num_children,
            output.moment(stat.mtime_ms),
            output.session_name(stat.ephemeral_owner),
        )
    table.show()


def _as_json(node: Node) -> dict[str, Any]:
    return {
        "path": node.path,
        **output.data_fields("value", node.data),
        "stat": output.stat_fields(node.stat),
    }


@dataclass(slots=True)
class Branch:
    """A znode in the output. ``node`` is None if permission to read it was denied.

    ``hidden`` counts the children beyond the depth limit.
    """

    path: str
    node: Node | None
    children: list[Branch] = field(default_factory=list)
    hidden: int = 0

    @property
    def child_count(self) -> int:
        """0 for an unreadable znode."""
        return self.node.stat.num_children if self.node else 0


async def _branch(client: Client, path: str, level: ReadLevel) -> Branch | None:
    try:
        node = await _node(client, path, level)
    except NoAuthError:
        return Branch(path, None)
    return None if node is None else Branch(path, node)


async def _grow(client: Client, root: Node, depth: int, level: ReadLevel) -> Branch:
    """Read a subtree level by level, so that each level costs a few round trips."""
    trunk = Branch(root.path, root)
    tips = [trunk]
    while tips and depth > 0:
        parents = [branch for branch in tips if branch.child_count]
        tips = []
        for parent in parents:
            try:
                names = await client.children(parent.path, level=level)
            except NoAuthError:  # The ACL changed after the znode was read.
                parent.node = None
                continue
            except NoNodeError:
                continue
            parent.children = await _read_each(_branch, client, parent.path, names, level)
            tips += parent.children
        depth -= 1
    for branch in tips:
        branch.hidden = branch.child_count
    return trunk


def drawing(branch: Branch, *, values: bool) -> Iterator[str]:
    """The lines below ``branch``, with the usual box characters."""
    stack = [(branch, "", "")]  # A path can have more levels than Python's stack.
    while stack:
        current, prefix, indent = stack.pop()
        if current is not branch:
            yield prefix + _label(current, values=values)
        for child in reversed(current.children):
            stem, below = ("└── ", "    ") if child is current.children[-1] else ("├── ", "│   ")
            stack.append((child, indent + stem, indent + below))


def _label(branch: Branch, *, values: bool) -> str:
    node = branch.node
    if node is None:
        return output.styled(f"{paths.name_of(branch.path)} [permission denied]", output.BAD)
    text = output.styled(paths.name_of(node.path) or node.path, _colour_of(node.stat))
    if values and node.data:
        text += output.styled(f" = {output.shown(node.data)}", output.QUIET)
    if branch.hidden:
        text += output.styled(f" (+{branch.hidden})", output.QUIET)
    return text


def _walk(branch: Branch) -> Iterator[Branch]:
    stack = [branch]
    while stack:
        current = stack.pop()
        yield current
        stack += reversed(current.children)


@click.command("tree")
@click.argument("path", default="/", type=PathType())
@click.option(
    "-d",
    "--depth",
    type=click.IntRange(min=1),
    default=20,
    show_default=True,
    help="Maximum depth below PATH.",
)
@click.option("-v", "--values", is_flag=True, help="Show each znode's value.")
@level_option
@context.data_options
def tree_command(target: Target, path: str, depth: int, values: bool, level: ReadLevel) -> None:
    """Print the subtree at PATH.

    The subtree is read in several requests, so it is not a consistent snapshot. Descendants that
    you cannot read are marked, and the exit code is then 1.
    """

    async def read(client: Client) -> Branch:
        return await _grow(client, await client.get(path, level=level), depth, level)

    trunk = reading.call(target, level, read)
    branches = list(_walk(trunk))
    if target.as_json:
        for branch in branches:
            if branch.node is None:
                output.json_line({"path": branch.path, "error": "NoAuth"})
            else:
                output.json_line(_as_json(branch.node))
    else:
        value = output.shown(trunk.node.data) if values and trunk.node else ""
        output.echo(f"{path} {value}" if value else path)
        for line in drawing(trunk, values=values):
            click.echo(line)
        count = len(branches) - 1
        click.echo(f"{count} znode{'' if count == 1 else 's'}")
    denied = [branch.path for branch in branches if branch.node is None]
    if denied:
        others = f" and {len(denied) - 1} more" if len(denied) > 1 else ""
        raise NoAuthError(f"permission denied: cannot read {denied[0]}{others}")
