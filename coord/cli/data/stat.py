"""``coord stat``: print a znode's metadata, including the type that a Stat does not show."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import level_option, path_argument
from coord.cli.common.context import Target
from coord.cli.data import reading
from coord.model.errors import CoordError, NoNodeError
from coord.model.recipes import LOCK_PATH_TTL_MS
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode, Stat
from coord.revert.past import read_current
from coord_client._session.operations import Kind

if TYPE_CHECKING:
    from coord_client import Client


class _Type(NamedTuple):
    mode: CreateMode
    ttl_ms: int = 0


async def _type_of(target: Target, client: Client, path: str, stat: Stat) -> _Type | None:
    """Return the znode's type, or None on failure so that the Stat can still be printed."""
    if stat.ephemeral_owner:
        return _Type(CreateMode.EPHEMERAL)
    ask = partial(context.send, target, client, kind=Kind.READ)
    full = client.server_path(path)
    try:
        state = (await read_current(ask, full, False, lambda _count: None)).get(full)
    except CoordError:
        return None
    # Compare czxids, because the znode may have been deleted and recreated since ``stat`` was read.
    return _Type(state.mode, state.ttl_ms) if state and state.stat.czxid == stat.czxid else None


def _rows(path: str, stat: Stat) -> list[tuple[str, str]]:
    owner = output.session_name(stat.ephemeral_owner)
    return [
        ("path", path),
        ("version", str(stat.version)),
        ("created", f"revision {stat.czxid}, {output.moment(stat.ctime_ms)}"),
        ("modified", f"revision {stat.mzxid}, {output.moment(stat.mtime_ms)}"),
        ("children", f"{stat.num_children}, last changed at revision {stat.pzxid}"),
        ("data", f"{stat.data_length} bytes"),
        ("acl version", str(stat.aversion)),
        ("owner", f"session {owner}" if owner else "none: not ephemeral"),
    ]


def _type_rows(stat: Stat, found: _Type) -> list[tuple[str, str]]:
    if found.mode is CreateMode.CONTAINER:
        return [("type", "container: deleted after its last child is deleted")]
    if found.ttl_ms == LOCK_PATH_TTL_MS:
        return [("type", "longest TTL, which marks a lock path that is deleted when unused")]
    if not found.ttl_ms:
        return []
    due = f"after {output.moment(stat.mtime_ms + found.ttl_ms)}, unless its value is set again"
    return [
        ("type", f"TTL of {output.elapsed(found.ttl_ms)}"),
        ("expires", f"once it has no children, {due}" if stat.num_children else due),
    ]


@click.command("stat")
@path_argument
@level_option
@context.data_options
def stat_command(target: Target, path: str, level: ReadLevel) -> None:
    r"""Print the metadata of the znode at PATH.

    For a container or a TTL znode, the last lines say when the cluster deletes it. With --json,
    mode is persistent, ephemeral, container or persistent-ttl, and ttl_ms is 0 without a TTL.
    Both are null if the server does not report them.

    \b
    Example:
      coord stat /app/config
    """

    async def read(client: Client) -> tuple[Stat, _Type | None]:
        stat = await client.exists(path, level=level)
        if stat is None:
            raise NoNodeError(f"{path} does not exist")
        return stat, await _type_of(target, client, path, stat)

    stat, found = reading.call(target, level, read)
    if target.as_json:
        output.json_line({
            "path": path,
            "stat": output.stat_fields(stat),
            "mode": found.mode.name.lower().replace("_", "-") if found else None,
            "ttl_ms": found.ttl_ms if found else None,
        })  # fmt: skip
        return
    for name, text in _rows(path, stat) + (_type_rows(stat, found) if found else []):
        click.echo(f"{output.styled(f'{name:<12}', output.QUIET)} {text}")
    if found is None:
        output.note("the server did not report whether this znode is a container or has a TTL")
