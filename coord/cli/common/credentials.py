"""Read credentials from a file, the environment or a prompt.

The command line is not used, because other users of the host can read it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from coord.cli.common.option_help import CommonOption
from coord.model.credential_text import FILE_BYTES_MAX, Credential, parse_credentials, variable_text
from coord.model.errors import ConfigError

if TYPE_CHECKING:
    from coord_client._network.auth_source import AuthSource

F = TypeVar("F", bound=Callable[..., Any])

VARIABLE: Final = "COORD_AUTH"
PASSWORD_VARIABLE: Final = "COORD_PASSWORD"  # noqa: S105 - the name of a variable


def auth_options(function: F) -> F:
    for decorate in (
        click.option(
            "--auth-file",
            cls=CommonOption,
            type=click.Path(exists=True, dir_okay=False, path_type=Path),
            envvar="COORD_AUTH_FILE",
            help="File with one credential per line: digest:USER:PASSWORD, a token, kerberos"
            " (the ticket cache) or kerberos:keytab=FILE."
            " COORD_AUTH can hold the same lines. [COORD_AUTH_FILE]",
        ),
        click.option(
            "--auth-user",
            cls=CommonOption,
            metavar="USER",
            help="Log in as USER; prompts for the password.",
        ),
    ):
        function = decorate(function)
    return function


def credentials_of(
    file: Path | None, user: str | None, environment: Mapping[str, str] = os.environ
) -> tuple[Credential, ...]:
    """Collect credentials from the environment, ``file`` and a prompt for ``user``, in that order.

    Raises ConfigError. The message never quotes a malformed line, which may hold a password.
    """
    found = list(parse_credentials(variable_text(environment, VARIABLE), VARIABLE))
    if file is not None:
        found += parse_credentials(text_of(file), os.fspath(file))
    if user is not None:
        password = _asked(f"Password for {user}")
        found.append(("digest", f"{user}:{password}"))
    return tuple(dict.fromkeys(found))


def source_of(
    file: Path | None,
    first: tuple[Credential, ...],
    typed: tuple[Credential, ...] = (),
    environment: Mapping[str, str] = os.environ,
) -> AuthSource | None:
    """Return an AuthSource that rereads ``file`` for new logins.

    ``first`` is the initial result of ``credentials_of``. Returns None unless ``file`` is a regular
    file, because a pipe can be read only once.
    """
    if file is None or not os.path.isfile(file):  # noqa: PTH113 - Path.is_file can raise
        return None
    from coord_client._network.auth_source import AuthSource
    from coord_client._session.credentials import checked_credentials

    # Do not resolve symlinks, because Kubernetes rotates a Secret by changing one.
    path = file.absolute()
    fixed = credentials_of(None, None, environment)
    was_empty = first == fixed

    def read() -> tuple[Credential, ...]:
        nonlocal was_empty
        if not os.path.isfile(path):  # noqa: PTH113 - Opening a pipe would block.
            raise ConfigError(f"{path} is missing or is not a regular file")
        found = credentials_of(path, None, {})
        if not found and not was_empty:
            raise ConfigError(f"{path} contains no credential")
        checked_credentials(found)
        was_empty = not found
        return tuple(dict.fromkeys((*fixed, *found, *typed)))

    return AuthSource(os.fspath(path), tuple(dict.fromkeys((*first, *typed))), read)


def text_of(file: Path) -> str:
    """Read a file of secrets. Raises ConfigError."""
    from coord_client._runtime.files import read_text

    return read_text(file, bytes_max=FILE_BYTES_MAX)


def password_option(function: F) -> F:
    return click.option(
        "--password-file",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        help=f"Read the password from this file's first line instead of {PASSWORD_VARIABLE}.",
    )(function)


def new_password(user: str, file: Path | None) -> str:
    """Read a new password from ``file``, the environment or a prompt. Raises ConfigError."""
    if file is not None:
        password = text_of(file).partition("\n")[0].removesuffix("\r")
        origin = f"the first line of {file}"
    elif PASSWORD_VARIABLE in os.environ:
        password, origin = variable_text(os.environ, PASSWORD_VARIABLE), PASSWORD_VARIABLE
    else:
        return _asked(f"New password for {user}", confirm=True)
    if not password:
        raise ConfigError(f"{origin} is empty; expected a password")
    return password


def _asked(prompt: str, *, confirm: bool = False) -> str:
    try:
        typed: str = click.prompt(prompt, hide_input=True, confirmation_prompt=confirm, err=True)
        typed.encode()  # Reject the surrogates that stand for undecodable bytes in the C locale.
    except UnicodeError:
        raise ConfigError("the password is not valid text in the locale's encoding") from None
    return typed
