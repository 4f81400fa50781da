"""The commands set, create, delete and sync."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coord.cli.common import context, exits, output, signals
from coord.cli.common.arguments import (
    DURATION,
    PathType,
    file_option,
    has_input,
    path_argument,
    value_of,
    version_option,
)
from coord.cli.common.confirmation import confirm
from coord.cli.common.context import Target
from coord.cli.common.progress import Progress
from coord.cli.data import creating, given_acl, protection, restorable
from coord.cli.data.revert.undo import command_line
from coord.model.acl import Acl
from coord.model.errors import CoordError, NoNodeError, NotEmptyError
from coord.model.znode import CreateMode, Stat

if TYPE_CHECKING:
    from coord_client import Client
    from coord_client._session.values import Created


@click.command("set")
@path_argument
@click.argument("value", required=False)
@file_option
@version_option
@click.option("-c", "--create", is_flag=True, help="Create the znode if it does not exist.")
@click.option(
    "-p", "--parents", is_flag=True, help="Like --create, and also create missing parents."
)
@given_acl.option
@protection.inherit_option
@context.data_options
def set_command(
    target: Target,
    path: str,
    value: str | None,
    file: Path | None,
    version: int,
    create: bool,
    parents: bool,
    acl: tuple[Acl, ...],
    inherit: bool | None,
) -> None:
    r"""Set the znode at PATH to VALUE (- reads standard input).

    Write -- before a value that starts with a dash.

    With --create and --acl, an existing znode is set only if it has that ACL already. Missing
    parents do not get that ACL.

    \b
    Examples:
      coord set /app/config '{"mode": "on"}'
      coord set /app/config --file config.json --version 3
      coord set --create --parents /app/db/host db1.example.com
      coord set --create --acl auth::cdrwa /app/password --file password.txt
    """
    create = create or parents
    if create and version != -1:
        raise click.UsageError("--create cannot be combined with --version")
    if (acl or inherit is not None) and not create:
        raise click.UsageError("only a new znode gets an ACL: add --create, or use `coord acl set`")
    if value is None and file is None:
        raise click.UsageError("give VALUE, - for standard input, or '' for an empty value")
    given_acl.check(target, acl, inherit, value)
    data = value_of(value, file, as_json=target.as_json)

    async def write(client: Client) -> Stat:
        if create:
            return await creating.put(
                target, client, creating.NewZnode(path, data, parents, acl=acl), inherit
            )
        return await client.set(path, data, version=version)

    stat = context.call(target, write)
    if target.as_json:
        output.json_line({"path": path, "stat": output.stat_fields(stat)})
    else:
        click.echo(f"version {stat.version} at revision {stat.mzxid}")


def _mode(*, ephemeral: bool, sequential: bool, container: bool, ttl_s: float | None) -> CreateMode:
    if sum((ephemeral, container, ttl_s is not None)) > 1:
        raise click.UsageError("--ephemeral, --container and --ttl are mutually exclusive")
    if container and sequential:
        raise click.UsageError("a container znode cannot be sequential")
    if container:
        return CreateMode.CONTAINER
    if ephemeral:
        return CreateMode.EPHEMERAL_SEQUENTIAL if sequential else CreateMode.EPHEMERAL
    if ttl_s is not None:
        return CreateMode.PERSISTENT_SEQUENTIAL_TTL if sequential else CreateMode.PERSISTENT_TTL
    return CreateMode.PERSISTENT_SEQUENTIAL if sequential else CreateMode.PERSISTENT


async def _keep(client: Client, created: Created) -> bool:
    """Keep an ephemeral znode until a stop signal. Return False if its session ends first."""
    from coord_client.recipes.hold import first_of
    from coord_client.recipes.sequence import wait_session_end

    output.note("the znode exists until this command exits; press Ctrl-C to delete it")
    owner = created.stat.ephemeral_owner
    await first_of(signals.interrupted(), wait_session_end(client, owner))
    if client.session_id == owner:
        return True
    output.note(f"{created.path} was deleted: its session has ended")
    return False


@click.command("create")
@click.argument("path", type=PathType(sequential=True))
@click.argument("value", required=False)
@file_option
@click.option("-s", "--sequential", is_flag=True, help="Append a ten-digit sequence number.")
@click.option(
    "-e",
    "--ephemeral",
    is_flag=True,
    help="Keep running, and delete the znode on exit.",
)
@click.option(
    "--container",
    is_flag=True,
    help="Delete the znode automatically after its last child is deleted.",
)
@click.option(
    "--ttl",
    "ttl_s",
    type=DURATION,
    help="Delete the znode once it has no children and has been unmodified for this long.",
)
@click.option("-p", "--parents", is_flag=True, help="Create missing parents.")
@given_acl.option
@protection.inherit_option
@context.data_options
def create_command(
    target: Target,
    path: str,
    value: str | None,
    file: Path | None,
    sequential: bool,
    ephemeral: bool,
    container: bool,
    ttl_s: float | None,
    parents: bool,
    acl: tuple[Acl, ...],
    inherit: bool | None,
) -> None:
    r"""Create a znode at PATH with VALUE (- reads standard input) and print its path.

    Without --acl, the new znode copies its parent's ACL, so it is protected if its parent is.
    Missing parents do not get the ACL of --acl.

    \b
    Examples:
      coord create --parents /app/config v1
      coord create --sequential /app/job- resize
      coord create --ttl 2h /app/maintenance
      coord create --acl auth::cdrwa /app/password --file password.txt
    """
    mode = _mode(ephemeral=ephemeral, sequential=sequential, container=container, ttl_s=ttl_s)
    if path.endswith("/") and not sequential:
        raise click.UsageError("PATH ends with /: add a znode name or --sequential")
    given_acl.check(target, acl, inherit, value)
    data = value_of(value, file, as_json=target.as_json)
    new = creating.NewZnode(path, data, parents, mode, ttl_s, acl)

    async def create(client: Client) -> bool:
        created = await creating.create(target, client, new, inherit)
        if value is None and file is None and has_input():
            remedy = "as VALUE, give - to store standard input, or '' for an empty value"
            output.warn(f"{created.path} is empty; {remedy}", as_json=target.as_json)
        if target.as_json:
            output.json_line({"path": created.path, "stat": output.stat_fields(created.stat)})
        else:
            output.echo(created.path)
        return not ephemeral or await _keep(client, created)

    if not context.call(target, create):
        click.get_current_context().exit(exits.TEMPORARY)


class _CountingDeleter:
    """Deletes a subtree, and counts the deletes that were or may have been applied."""

    def __init__(self, client: Client, progress: Progress) -> None:
        self.count = self._deleted = 0
        self._progress = progress
        self._client = client

    async def delete_subtree(self, path: str) -> None:
        from coord_client._api.subtree import delete_with_all_below

        try:
            await self.delete(path, timeout_s=None)
        except NotEmptyError:
            await delete_with_all_below(self, path, -1, None)

    async def children(self, path: str, *, timeout_s: float | None) -> list[str]:
        return await self._client.children(path, timeout_s=timeout_s)

    async def delete(self, path: str, *, version: int = -1, timeout_s: float | None) -> None:
        self.count += 1
        try:
            await self._client.delete(path, version=version, timeout_s=timeout_s)
        except CoordError as error:
            if error.definite:
                self.count -= 1
            raise
        self._deleted += 1
        self._progress.progress("znodes deleted", self._deleted)


@click.command("delete")
@click.argument("path", type=PathType(exact=True))
@version_option
@click.option("-r", "--recursive", is_flag=True, help="Also delete all descendants.")
@click.option(
    "-f", "--force", is_flag=True, help="Succeed if there is no such znode, and never ask."
)
@context.data_options
def delete_command(target: Target, path: str, version: int, recursive: bool, force: bool) -> None:
    r"""Delete the znode at PATH.

    With --recursive, prints the `coord revert` command that undoes the delete. If you lack the
    permissions to run it, warns before deleting, and asks for confirmation on a terminal.

    \b
    Examples:
      coord delete /app/maintenance
      coord delete --recursive /app/db
    """
    if recursive and version != -1:
        raise click.UsageError("--version cannot be combined with --recursive")

    undo, progress = None, Progress(is_quiet=target.as_json)
    deleter: _CountingDeleter | None = None
    is_warned = False
    may_ask = not (force or target.as_json) and bool(sys.stdin) and sys.stdin.isatty()

    async def delete(client: Client) -> bool | None:
        """Return whether the znode existed, or None if the user must confirm first."""
        nonlocal undo, deleter, is_warned
        if recursive:
            is_new = not is_warned and await restorable.warn_if_final(target, client, path)
            is_warned |= is_new
            if is_new and may_ask:
                return None
            # The check can take long, so the revision to restore is read after it.
            # Without --only-missing, the undo would also delete znodes created later.
            words = [path, "--to", str(await client.sync(path)), "--only-missing"]
            undo = command_line(target.hosts, words, recursive=True)
            deleter = _CountingDeleter(client, progress)
        try:
            if deleter:
                await deleter.delete_subtree(path)
            else:
                await client.delete(path, version=version)
        except NoNodeError:
            if not force:
                raise
            return False
        return True

    try:
        # The prompt may outlast a session, so the delete connects again after it.
        while (deleted := context.call(target, delete)) is None:
            confirm(f"Delete {path}?")
    except (CoordError, KeyboardInterrupt):
        if deleter and deleter.count and not target.as_json:
            progress.note(f"some znodes may have been deleted; to restore them, run: {undo}")
        raise
    extra = {"undo": undo} if undo and deleted else {}
    if target.as_json:
        output.json_line({"path": path, "deleted": deleted, **extra})
    elif extra:
        how = "an operator can undo this with" if is_warned else "to undo this, run"
        progress.note(f"deleted {path}; {how}: {undo}")


@click.command("sync")
@click.argument("path", default="/", type=PathType())
@context.data_options
def sync_command(target: Target, path: str) -> None:
    r"""Wait until the connected server has caught up with the leader.

    Afterwards, reads on that server, at any consistency level, see every write that was
    acknowledged before this command started.

    \b
    Example:
      coord sync --hosts 10.0.0.2:2181
    """

    async def barrier(client: Client) -> None:
        await client.sync(path)

    context.call(target, barrier)
    if target.as_json:
        output.json_line({"path": path, "synced": True})
