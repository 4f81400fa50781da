"""``coord acl``: show and replace ACLs, and compute digest identities."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from coord.cli.common import context, credentials, output
from coord.cli.common.arguments import PathType, level_option, path_argument
from coord.cli.common.context import Target
from coord.cli.data import acl_review, reading
from coord.model import acl_syntax
from coord.model.acl import ADMIN, DIGEST_ALGORITHMS, Acl
from coord.model.errors import BadArgumentsError
from coord.model.types import ReadLevel


class EntryType(click.ParamType[Acl]):
    name = "entry"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Acl:
        try:
            return acl_syntax.parse_typed(str(value))
        except BadArgumentsError as error:
            self.fail(str(error), param, ctx)


@click.group("acl")
def acl_group() -> None:
    """Show and change a znode's access control list (ACL)."""


@acl_group.command("get")
@path_argument
@level_option
@context.data_options
def get_command(target: Target, path: str, level: ReadLevel) -> None:
    r"""Print the ACL of the znode at PATH.

    Entries are written as scheme:id:perms, as in `coord acl set`.

    \b
    Example:
      coord acl get /app
    """
    entries, stat = reading.call(target, level, lambda client: client.get_acl(path, level=level))
    if target.as_json:
        acl = [
            {"scheme": one.scheme, "id": one.id, "perms": acl_syntax.letters_of(one.perms)}
            for one in entries
        ]
        output.json_line({"path": path, "acl": acl, "stat": output.stat_fields(stat)})
        return
    for entry in entries:
        output.echo(acl_syntax.shown(entry))


def _subtree_path(ctx: click.Context, param: click.Parameter, text: str) -> str:
    return PathType(exact=ctx.params["recursive"]).convert(text, param, ctx)


@acl_group.command("set")
@click.argument("path", callback=_subtree_path)
@click.argument("entries", metavar="[ENTRY…]", nargs=-1, type=EntryType())
@click.option("--inherit-acl", "inherit", is_flag=True, help="Set the parent's ACL, not ENTRY….")
@click.option(
    "--version",
    type=int,
    default=-1,
    metavar="N",
    help="Fail unless the ACL version is N (see `coord stat`).",
)
@click.option(
    "-r",
    "--recursive",
    is_flag=True,
    is_eager=True,
    help="Also set the ACL of every persistent descendant. Shows the changes and asks first.",
)
@click.option(
    "--exclude",
    "excluded",
    type=PathType(exact=True),
    multiple=True,
    help="With --recursive, leave this znode and its descendants as they are. Repeatable.",
)
@click.option(
    "-y",
    "--yes",
    is_flag=True,
    help="With --recursive, do not ask for confirmation, and print no password hashes.",
)
@click.option(
    "--allow-open",
    is_flag=True,
    help="With --recursive and --yes, also open descendants that are stricter than PATH.",
)
@click.option(
    "--dry-run", is_flag=True, help="With --recursive, list every change and change nothing."
)
@context.data_options
def set_command(
    target: Target,
    path: str,
    entries: tuple[Acl, ...],
    *,
    inherit: bool,
    version: int,
    recursive: bool,
    excluded: tuple[str, ...],
    yes: bool,
    allow_open: bool,
    dry_run: bool,
) -> None:
    r"""Replace the ACL of the znode at PATH.

    ENTRY is scheme:id:perms. The permissions are c (create children), d (delete children),
    r (read), w (write) and a (admin: change the ACL). An ACL covers only its own znode, so use
    --recursive to protect a subtree. If the new ACL only adds access to PATH, descendants also
    keep the access that they grant now.

    \b
    Examples:
      world:anyone:r          anyone can read
      auth::cdrwa             full access for this command's authenticated identities
      digest:USER:HASH:cdrwa  full access for one user (see `coord acl digest`)
      sasl:alice:rw           the user alice can read and write (see `coord user`)
      x509:CN=web:r           clients with this TLS certificate can read
      ip:10.0.0.0/8:rw        clients in this network can read and write
    """
    entries = acl_review.given_or_inherited(target, path, entries, inherit)
    if recursive:
        from coord.cli.data.acl_recursive import set_recursively

        if version != -1:
            raise click.UsageError("--version cannot be combined with --recursive")
        set_recursively(
            target,
            path,
            entries,
            excluded=excluded,
            yes=yes,
            dry_run=dry_run,
            allow_open=allow_open,
        )
        return
    if excluded or dry_run or allow_open:
        raise click.UsageError("--exclude, --allow-open and --dry-run need --recursive")
    stat = context.call(target, lambda it: acl_review.set_acl(target, it, path, entries, version))
    if target.as_json:
        output.json_line({"path": path, "stat": output.stat_fields(stat)})
    else:
        output.echo(f"acl version {stat.aversion}")
    if not any(entry.perms & ADMIN for entry in entries):
        output.note("no entry grants admin (a): only the superuser can change this ACL again")


@acl_group.command("digest")
@click.argument("user")
@credentials.password_option
@click.option(
    "--algorithm",
    type=click.Choice(DIGEST_ALGORITHMS, case_sensitive=False),
    default="sha1",
    show_default=True,
    help="The servers' zookeeper.digest_algorithm.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def digest_command(user: str, password_file: Path | None, algorithm: str, as_json: bool) -> None:
    r"""Print the ACL identity digest:USER:HASH for a user and password.

    Prompts for the password unless --password-file or COORD_PASSWORD is set. Does not contact a
    server.

    \b
    Example:
      coord acl set /app "$(coord acl digest alice):cdrwa" world:anyone:r
    """
    from coord_client import digest_id

    click.get_current_context().find_root().meta["coord.json"] = as_json
    found = digest_id(user, credentials.new_password(user, password_file), algorithm)
    if as_json:
        output.json_line({"scheme": "digest", "id": found})
    else:
        output.echo(f"digest:{found}")
