"""Read credentials from a file, the environment or a prompt.

They are never accepted as arguments, which other users of the host can read.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text

F = TypeVar("F", bound=Callable[..., Any])

Credential = tuple[str, str]
"""(scheme, credential)."""

VARIABLE: Final = "COORD_AUTH"
PASSWORD_VARIABLE: Final = "COORD_PASSWORD"  # noqa: S105 - the name of a variable
FILE_BYTES_MAX: Final = 64 * 1_024


def auth_options(function: F) -> F:
    """Give a command ``--auth-file`` and ``--auth-user``."""
    for decorate in (
        click.option(
            "--auth-file",
            type=click.Path(exists=True, dir_okay=False, path_type=Path),
            envvar="COORD_AUTH_FILE",
            help="File with one credential per line: digest:USER:PASSWORD, a token, kerberos"
            " (the ticket cache) or kerberos:keytab=FILE."
            " COORD_AUTH can hold the same lines. [COORD_AUTH_FILE]",
        ),
        click.option(
            "--auth-user",
            metavar="USER",
            help="Log in as USER; prompts for the password.",
        ),
    ):
        function = decorate(function)
    return function


def credentials_of(
    file: Path | None, user: str | None, environment: Mapping[str, str] = os.environ
) -> tuple[Credential, ...]:
    """What the environment, ``file`` and a prompt for ``user`` give, in this order.

    Raises ConfigError that names the line, not what it holds.
    """
    found = list(_parsed(_variable(environment, VARIABLE), VARIABLE))
    if file is not None:
        found += _parsed(text_of(file), os.fspath(file))
    if user is not None:
        password = _asked(f"Password for {user}")
        found.append(("digest", f"{user}:{password}"))
    return tuple(dict.fromkeys(found))


def text_of(file: Path) -> str:
    """Read a file of secrets. Raises ConfigError."""
    from coord_client.files import read_text

    return read_text(file, bytes_max=FILE_BYTES_MAX)


def password_option(function: F) -> F:
    """Give a command ``--password-file``, for ``new_password``."""
    return click.option(
        "--password-file",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        help=f"Read the password from this file's first line instead of {PASSWORD_VARIABLE}.",
    )(function)


def new_password(user: str, file: Path | None) -> str:
    """The password in ``file``, in the environment, or typed twice. Raises ConfigError."""
    if file is not None:
        password = text_of(file).partition("\n")[0].removesuffix("\r")
        origin = f"the first line of {file}"
    elif PASSWORD_VARIABLE in os.environ:
        password, origin = _variable(os.environ, PASSWORD_VARIABLE), PASSWORD_VARIABLE
    else:
        return _asked(f"New password for {user}", confirm=True)
    if not password:
        raise ConfigError(f"{origin} is empty; expected a password")
    return password


def _asked(prompt: str, *, confirm: bool = False) -> str:
    typed: str = click.prompt(prompt, hide_input=True, confirmation_prompt=confirm, err=True)
    return typed


def _variable(environment: Mapping[str, str], name: str) -> str:
    """Decoded like a file, because variables are often filled from one."""
    return decode_text(environment.get(name, "").encode(errors="surrogateescape"), name)


def _parsed(text: str, origin: str) -> Iterator[Credential]:
    # Trailing spaces, and characters at which splitlines() breaks, can be part of a password.
    for number, raw in enumerate(text.split("\n"), 1):
        line = raw.lstrip().removesuffix("\r")
        if not line or line.startswith("#"):
            continue
        scheme, colon, credential = line.partition(":")
        if not colon and line.startswith("coord_"):
            scheme, colon, credential = "token", ":", line
        if line.rstrip() == "kerberos":
            scheme, colon = "kerberos", ":"
        if not scheme or not colon or (scheme == "digest" and ":" not in credential):
            raise ConfigError(
                f"{origin}, line {number}: expected SCHEME:CREDENTIAL, such as digest:user:password"
                " or token:TOKEN"
            )
        yield scheme, credential if scheme == "digest" else credential.strip()
