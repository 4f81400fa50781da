"""Warn of misspelled variables and empty credential files."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import click
from click.core import ParameterSource

from coord.model import variables

_READ_BESIDE: Final = {
    "auth_user": "COORD_AUTH",
    "password_file": "COORD_PASSWORD",
    "zk_auth_file": "COORD_ZK_AUTH",
}
"""Environment variables that coord reads without click. Each is keyed by the name of a parameter
that identifies the commands that may read it."""
_GUESSES: Final = {
    "COORD_HOSTS": "ADDR ADDRESS ENDPOINT ENDPOINTS SERVER SERVERS",
    "COORD_TLS_CA": "CACERT CA_FILE TLS_CA_FILE TLS_CA_CERT",
    "COORD_TLS_CERT": "CERT CLIENT_CERT TLS_CERT_FILE",
    "COORD_TLS_KEY": "CLIENT_KEY TLS_KEY_FILE",
    "COORD_CONFIG": "CONFIG_FILE CONFIG_PATH",
}


def warnings(ctx: click.Context) -> Iterator[str]:
    """Yield the warnings for a command. Scripts may have variables of their own, so a variable is
    reported as misspelled only if the setting that it resembles was not given."""
    read = {
        variable: param.name
        for param in ctx.command.params
        if isinstance(variable := param.envvar or _READ_BESIDE.get(param.name), str)
    }
    # Click treats an empty variable as unset, and the default hosts may be the wrong cluster.
    is_default = ctx.get_parameter_source(read.get("COORD_HOSTS", "")) is ParameterSource.DEFAULT
    if is_default and os.getenv("COORD_HOSTS") == "" and not os.getenv("COORD_LOCAL_SOCKET"):
        yield "the variable COORD_HOSTS is ignored because it is empty"
    known = {variable: _GUESSES.get(variable, "").split() for variable in read}
    for name, meant in variables.misspellings(os.environ, known):
        is_missing = ctx.get_parameter_source(read[meant]) is ParameterSource.DEFAULT
        if is_missing and not os.environ.get(meant) and not _is_setting(name):
            yield variables.describe(name, meant)
    for file in map(ctx.params.get, ("auth_file", "zk_auth_file")):
        # Check only regular files: a pipe has no size, and /dev/null is empty on purpose.
        with suppress(OSError):
            if isinstance(file, Path) and file.is_file() and not file.stat().st_size:
                yield f"{file} is empty, so the command starts without credentials from it"


def _is_setting(name: str) -> bool:
    from coord.config import OPTIONS

    return any(option.variable == name for option in OPTIONS.values())
