"""The options that ``coord revert``, ``coord load`` and ``coord cp`` share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import click

from coord.cli.common.arguments import PathType
from coord.cli.common.context import Target
from coord.cli.common.progress import Progress
from coord.cli.data.revert.sources import Options, Scope
from coord.model.errors import BadArgumentsError
from coord.revert.exclusions import Exclusions, check_below
from coord_client._network.hosts import parse_connect_string

from_path_option: Final = click.option(
    "--from-path",
    type=PathType(exact=True),
    help="The full path of the znode in the file, if it is not PATH.",
)
show_values_option: Final = click.option(
    "--show-values", is_flag=True, help="Print values and password hashes even with --yes."
)
_RESTORE_ACLS: Final = click.option(
    "--restore-acls",
    is_flag=True,
    help="Also restore the ACL of an existing znode or parent that would stay more open than in"
    " the source, as with --only-missing.",
)
_SHARED: Final = (
    click.option(
        "--keep-acls",
        is_flag=True,
        help="Write only the values. Existing znodes keep their ACLs, and new ones get their"
        " parent's.",
    ),
    _RESTORE_ACLS,
    click.option(
        "--allow-open",
        is_flag=True,
        help="Write the source's ACLs even if that makes a znode more open. With --keep-acls,"
        " accept that a protected value gets more readers.",
    ),
    click.option(
        "--exclude",
        "excluded",
        type=PathType(exact=True),
        multiple=True,
        help="Leave this znode and its descendants as they are. Repeatable.",
    ),
    click.option(
        "-y",
        "--yes",
        is_flag=True,
        help="Do not ask for confirmation. Opening a protected value still needs --allow-open.",
    ),
    click.option("--dry-run", is_flag=True, help="Show the whole difference and change nothing."),
    click.option(
        "--skip-counters",
        is_flag=True,
        help="Do not advance the sequence counters of recreated znodes. Sequential names can"
        " repeat.",
    ),
)


def shared_options(function: Callable[..., None]) -> Callable[..., None]:
    for option in reversed(_SHARED):
        function = option(function)
    return function


def load_options(function: Callable[..., None]) -> Callable[..., None]:
    for option in reversed(_SHARED):
        if option is not _RESTORE_ACLS:
            function = option(function)
    return function


def scope_of(target: Target, path: str, options: Options, *, recursive: bool) -> Scope:
    """Raises UsageError for contradictory options or a bad --exclude."""
    if options.keep_acls and options.restore_acls:
        raise click.UsageError("--keep-acls cannot be combined with --restore-acls")
    if options.delete and (options.only_missing or not recursive):
        raise click.UsageError("--delete needs --recursive, without --only-missing")
    try:
        check_below(options.excluded, path, "--exclude")
    except BadArgumentsError as error:
        raise click.UsageError(str(error)) from error
    chroot = parse_connect_string(target.hosts).chroot or ""
    excluded = Exclusions(chroot + it for it in options.excluded)
    return Scope(target, path, chroot, recursive, options, Progress(), excluded)
