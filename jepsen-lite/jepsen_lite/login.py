"""Reads the credentials for a running cluster."""

from __future__ import annotations

import getpass
import os
from pathlib import Path

from coord.model.credential_text import FILE_BYTES_MAX, Credential, parse_credentials, variable_text
from coord.model.errors import ConfigError
from coord_client._runtime.files import read_text


def read_credentials(file: str, user: str) -> tuple[Credential, ...]:
    """Collect credentials from ``COORD_AUTH``, ``file`` and a password prompt for ``user``. Raises
    ConfigError."""
    found = list(parse_credentials(variable_text(os.environ, "COORD_AUTH"), "COORD_AUTH"))
    if file:
        found += parse_credentials(read_text(Path(file), bytes_max=FILE_BYTES_MAX), file)
    if user:
        try:
            password = getpass.getpass(f"Password for {user}: ")
        except EOFError:
            raise ConfigError("no password was entered; in a script, use --auth-file") from None
        found.append(("digest", f"{user}:{password}"))
    return tuple(dict.fromkeys(found))
