"""The TLS options shared by commands that contact a cluster."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from coord.cli.common.option_help import CommonOption

if TYPE_CHECKING:
    import ssl

F = TypeVar("F", bound=Callable[..., Any])

_PATHS: Final = {
    "dir": "Use TLS with ca.crt, tls.crt and tls.key from this directory.",
    "ca": "Use TLS and trust the CAs in this PEM file.",
    "cert": "Client certificate (PEM).",
    "key": "Key of the client certificate (PEM).",
}


def tls_options(function: F) -> F:
    function = click.option(
        "--tls/--no-tls",
        "tls",
        cls=CommonOption,
        default=None,
        envvar="COORD_TLS",
        help="Use TLS with the system's CAs, or ignore the other TLS options. [COORD_TLS]",
    )(function)
    for name, text in reversed(_PATHS.items()):
        variable = f"COORD_TLS_{name.upper()}"
        function = click.option(
            f"--tls-{name}",
            cls=CommonOption,
            type=click.Path(path_type=Path, readable=False),
            metavar="DIR" if name == "dir" else "FILE",
            envvar=variable,
            help=f"{text} [{variable}]",
        )(function)
    return function


def pop_context(values: dict[str, Any]) -> ssl.SSLContext | None:
    """Pop the TLS options from ``values`` and return an SSL context, or None for plaintext.

    Raises ConfigError.
    """
    source = click.get_current_context().get_parameter_source
    if source("tls_dir") is click.core.ParameterSource.COMMANDLINE:
        # --tls-dir overrides TLS paths in the environment, which may belong to another identity.
        variable = click.core.ParameterSource.ENVIRONMENT
        values.update({f"tls_{name}": None for name in _PATHS if source(f"tls_{name}") is variable})
    directory, ca, cert, key = paths = [values.pop(f"tls_{name}") for name in _PATHS]
    wanted = values.pop("tls")
    if wanted is False or not (wanted or any(paths)):
        return None
    from coord_client._network.tls import tls_context

    return tls_context(directory, ca=ca, cert=cert, key=key)


def environment_of(context: ssl.SSLContext | None) -> dict[str, str]:
    """Return environment variables that pass the TLS settings to a child's ``coord`` commands.

    Without TLS, even after --no-tls, the result is empty. Overriding the inherited COORD_TLS*
    variables could silently turn TLS off for a child that uses another cluster.
    """
    from coord_client._network.tls import ReloadingContext

    if not isinstance(context, ReloadingContext):
        return {}
    files = {f"COORD_TLS_{k.upper()}": str(v or "") for k, v in context.files._asdict().items()}
    return {"COORD_TLS": "true", "COORD_TLS_DIR": "", **files}
