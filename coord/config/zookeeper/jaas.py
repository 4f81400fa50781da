"""Finds the server's keytab in a JAAS file. It can hold passwords, so errors quote nothing."""

from __future__ import annotations

import re
from typing import Final

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text

_TOKEN: Final = re.compile(
    r"""//[^\n]*|/\*.*?\*/|"((?:\\.|[^"\\\n])*)"|'([^'\n]*)'|([{};=]|[^\s{};="']+)""", re.DOTALL
)


def keytab_of(data: bytes, origin: str, section: str) -> str:
    """The keytab in ``section``, or "" if it does not use Kerberos. Raises ConfigError."""
    try:
        text = decode_text(data, origin)
    except ConfigError:
        text = data.decode("latin-1")
    words = [
        re.sub(r"\\(.)", r"\1", found[found.lastindex])
        for found in _TOKEN.finditer(text.replace("\r", "\n"))
        if found.lastindex
    ]
    start = next((at for at in range(len(words)) if words[at : at + 2] == [section, "{"]), None)
    if start is None or "}" not in words[start:]:
        raise ConfigError(f"{origin} has no complete {section} section")
    body = words[start + 2 : words.index("}", start)]
    if not any(word.endswith(".Krb5LoginModule") for word in body):
        return ""
    options = {body[at - 1]: body[at + 1] for at in range(1, len(body) - 1) if body[at] == "="}
    keytab = re.sub(r"^(?i:file):(//)?", "", options.get("keyTab", ""))
    if not keytab.startswith("/") or "${" in keytab:
        raise ConfigError(f"{origin}: keyTab in the {section} section must be an absolute path")
    return keytab
