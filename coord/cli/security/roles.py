"""``coord role``: manage roles and their grants."""

from __future__ import annotations

from typing import Any, Final

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import PATH, path_argument
from coord.cli.common.context import Target
from coord.cli.security import accounts

_LEVELS: Final = ("read", "write", "write-acl", "admin")
"""The levels of access to znodes. Each includes those before it."""


@click.group("role")
def role_group() -> None:
    r"""Manage roles and their grants.

    A grant covers a path and everything below it. ACLs apply too, unless the grant is admin or
    backup. The built-in role admin has admin access to /, so it can also manage users and the
    cluster.

    \b
    Access levels:
      read       get, list and watch
      write      also create, set and delete
      write-acl  also change an ACL that gives the user ADMIN, as in ZooKeeper
      admin      also override every ACL
      backup     only take backups; its path is /
    """


def _warn_of_wildcards(target: Target, *paths: str) -> None:
    """Warn that * is not a wildcard. It is no error, because a znode's name may contain *."""
    for path in paths:
        if "*" in path:
            text = f"* is not a wildcard in {path}; a grant covers one path and everything below it"
            output.warn(text, as_json=target.as_json)


@role_group.command("add")
@click.argument("name")
@click.option("--read", multiple=True, type=PATH, help="Grant read access. Repeatable.")
@click.option("--write", multiple=True, type=PATH, help="Grant write access. Repeatable.")
@click.option("--write-acl", multiple=True, type=PATH, help="Grant write-acl access. Repeatable.")
@click.option("--admin", multiple=True, type=PATH, help="Grant admin access. Repeatable.")
@click.option("--backup", is_flag=True, help="Allow backups, which contain all data.")
@context.data_options
def add_command(target: Target, name: str, backup: bool, **paths: tuple[str, ...]) -> None:
    r"""Create the role NAME.

    \b
    Example:
      coord role add app --write /app --read /config
    """
    grants = {path: access for access in _LEVELS for path in paths[access.replace("-", "_")]}
    if backup and grants.setdefault("/", "backup") not in ("backup", "admin"):
        raise click.UsageError("a role has one grant on /: put --backup in a role of its own")
    accounts.call(target, lambda admin: admin.add_role(name, grants))
    _warn_of_wildcards(target, *grants)
    accounts.report(target, "role", name, "created")


@role_group.command("grant")
@click.argument("name")
@click.argument("access", type=click.Choice([*_LEVELS, "backup"]))
@path_argument
@accounts.force_option
@context.data_options
def grant_command(target: Target, name: str, access: str, path: str, force: bool) -> None:
    """Give the role NAME access to PATH, replacing its previous grant on PATH."""
    accounts.call(target, lambda admin: admin.grant(name, access, path, force=force))
    _warn_of_wildcards(target, path)
    accounts.report(target, "role", name, "updated")


@role_group.command("revoke")
@click.argument("name")
@path_argument
@accounts.force_option
@context.data_options
def revoke_command(target: Target, name: str, path: str, force: bool) -> None:
    """Remove the grant on PATH from the role NAME. Open connections are affected too."""
    accounts.call(target, lambda admin: admin.revoke(name, path, force=force))
    accounts.report(target, "role", name, "updated")


@role_group.command("delete")
@click.argument("name")
@context.data_options
def delete_command(target: Target, name: str) -> None:
    """Delete the role NAME. Fails while a user has it."""
    accounts.call(target, lambda admin: admin.delete_role(name))
    accounts.report(target, "role", name, "deleted")


@role_group.command("list")
@context.data_options
def list_command(target: Target) -> None:
    """List the roles and their grants."""

    def rows(role: dict[str, Any]) -> list[tuple[str, ...]]:
        grants = role["grants"] or {"": "-"}
        return [(role["name"], access, path) for path, access in grants.items()]

    roles = accounts.call(target, lambda admin: admin.roles())
    accounts.show(target, roles, ("role", "access", "path"), rows)
