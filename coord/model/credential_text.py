"""The format of ``COORD_AUTH`` and ``--auth-file``, for ``coord`` and ``jepsen-lite``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text

Credential = tuple[str, str]
"""(scheme, credential)."""

FILE_BYTES_MAX: Final = 64 * 1_024


def variable_text(environment: Mapping[str, str], name: str) -> str:
    """Read an environment variable, which is often filled from a file. Drops a BOM and converts
    CRLF to LF."""
    return decode_text(environment.get(name, "").encode(errors="surrogateescape"), name)


def parse_credentials(text: str, origin: str) -> Iterator[Credential]:
    """Parse one credential per line. Raises ConfigError, which never quotes the line."""
    # Avoid strip() and splitlines(), which would remove characters that a password can contain.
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
