"""Options for how ``coord mirror pull`` and ``coord render`` write files."""

from __future__ import annotations

import grp
import pwd
import re
from collections.abc import Callable
from typing import Any, Final

import click

from coord_client._runtime.files import BACKUP_SUFFIX, Owner

_ID_MAX: Final = 2**32 - 2


def _id(what: str, name: str, look_up: Callable[[str], Any]) -> int:
    if not name:
        return -1
    try:
        return int(look_up(name)[2])
    except (KeyError, ValueError):
        if name.isascii() and name.isdigit() and len(name) <= 10 and int(name) <= _ID_MAX:
            return int(name)
        raise click.BadParameter(f"there is no {what} {name!r}") from None


def _owner(_context: click.Context, _parameter: click.Parameter, text: str | None) -> Owner | None:
    if text is None:
        return None
    user, _, group = text.partition(":")
    if not (user or group):
        raise click.BadParameter("give USER, USER:GROUP or :GROUP")
    return _id("user", user, pwd.getpwnam), _id("group", group, grp.getgrnam)


def _mode(_context: click.Context, _parameter: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if not re.fullmatch(r"(0o?)?[0-7]{3}", text):
        raise click.UsageError(f"--mode needs octal permissions such as 640, not {text!r}")
    return int(text, 8)


def file_options(function: Callable[..., Any]) -> Callable[..., Any]:
    for option in (
        click.option(
            "--owner",
            metavar="USER[:GROUP]",
            callback=_owner,
            help="The owner of written files, by name or number. Default: keep the existing one.",
        ),
        click.option(
            "--backup",
            is_flag=True,
            help=f"Keep a file's previous contents as NAME{BACKUP_SUFFIX}.",
        ),
        click.option(
            "--in-place",
            is_flag=True,
            help="Write into the existing file, as a bind mount or a hard link needs. This is not"
            " atomic.",
        ),
        click.option(
            "--mode",
            metavar="OCTAL",
            callback=_mode,
            help="Permissions of a new file, less the umask. By default, a new file gets 600 if it"
            " holds a value that world:anyone may not read, or 640 if --owner also names a group."
            " An existing file keeps its own.",
        ),
    ):
        function = option(function)
    return function
