"""Reads the server's users and keytab from a JAAS file, with the syntax that Java accepts.

Any word of a malformed file may be part of a password, so errors never quote the file.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from coord.model.errors import ConfigError

_LETTER: Final = r"A-Za-z$_*\xa0-\U0010ffff"
# As in Java's parser, a single slash starts a line comment. If "\n" directly follows the slash, the
# comment also covers the next line. An unterminated string ends with its line.
_TOKEN: Final = re.compile(
    rf"""(?P<blank>[\0-\x20]+|/\*.*?(?:\*/|\Z)|/.?[^\r\n]*)
    |(?P<word>[{_LETTER}][{_LETTER}0-9.-]*)
    |"(?P<string>(?:\\.|[^"\\\r\n])*)"?
    |'(?P<single_quoted>(?:\\.|[^'\\\r\n])*)'?
    |(?P<symbol>-?(?:[0-9]+\.?|\.)[0-9]*|.)""",
    re.DOTALL | re.VERBOSE,
)
_ESCAPE: Final = re.compile(r"\\(?:([0-3][0-7]{2}|[0-7]{1,2})|(.))", re.DOTALL)
_CONTROLS: Final = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))
# Matches a Java property, ${NAME}. Java keeps ${{...}} and an unclosed ${ as they are.
_PROPERTY: Final = re.compile(r"\$\{(?:\{.*?(?:\}\}|\Z)|([^}]*)\}|.*)", re.DOTALL)
_FLAGS: Final = ("REQUIRED", "REQUISITE", "SUFFICIENT", "OPTIONAL")


class _Token(NamedTuple):
    kind: str
    text: str
    where: str

    def is_symbol(self, symbol: str) -> bool:
        return self.kind == "symbol" and self.text == symbol

    def as_text(self, expected: str) -> str:
        if self.kind not in {"word", "string"}:
            raise self.error(expected)
        return self.text

    def error(self, expected: str) -> ConfigError:
        found = ", but the file ends" if self.kind == "end" else ""
        return ConfigError(f"{self.where}: expected {expected}{found}")


class _Module(NamedTuple):
    name: str
    options: dict[str, _Token]


def decode_jaas(data: bytes) -> str:
    """Decode a JAAS file. As in Java, invalid bytes become U+FFFD and line endings are kept."""
    return data.decode(json.detect_encoding(data), "replace")


def server_users(
    text: str, section: str = "Server", *, origin: str = "the JAAS file"
) -> dict[str, str]:
    """The DIGEST-MD5 passwords in ``section``, by user name. Raises ConfigError.

    As in ZooKeeper, the ``user_NAME`` options of all login modules count, and a name's last
    definition wins. A password that depends on a property of ZooKeeper's JVM is an error.
    """
    return {name: _expanded(it) for name, it in _users(_section(text, origin, section)).items()}


def has_users(data: bytes, origin: str, section: str) -> bool:
    """Whether ``section`` defines DIGEST-MD5 users. Raises ConfigError."""
    return bool(_users(_section(decode_jaas(data), origin, section)))


def keytab_of(data: bytes, origin: str, section: str) -> str:
    """The keytab in ``section``, or "" if it does not use Kerberos. Raises ConfigError."""
    modules = _section(decode_jaas(data), origin, section)
    kerberos = [it.options for it in modules if it.name.endswith(".Krb5LoginModule")]
    if not kerberos:
        return ""
    named = next((it["keyTab"].text for it in reversed(kerberos) if "keyTab" in it), "")
    # Java removes only these prefixes, and takes the rest as a path, not as a URL.
    keytab = re.sub(r"^/+", "/", re.sub(r"(?i)^(file|any:file|srvtab):", "", named))
    if not keytab or "${" in keytab or "\0" in keytab:
        raise ConfigError(
            f"{origin}: keyTab in the {section} section must name a file, without Java properties:"
            " put the keytab's absolute path into a copy of the JAAS file"
        )
    return keytab


def _users(modules: list[_Module]) -> dict[str, _Token]:
    return {
        key.removeprefix("user_"): value
        for module in modules
        for key, value in module.options.items()
        if key.startswith("user_")
    }


def _expanded(password: _Token) -> str:
    def value(match: re.Match[str]) -> str:
        if match[1] not in {None, "/"}:
            raise ConfigError(
                f"{password.where}: the password uses a Java property, ${{...}}, that only"
                " ZooKeeper's process knows: put its value into a copy of the file"
            )
        return match[1] or match[0]

    return _PROPERTY.sub(value, password.text)


def _section(text: str, origin: str, wanted: str) -> list[_Module]:
    """Return the login modules of one section. As in Java, a mistake in any section is an error."""
    tokens = _tokens(text, origin)
    sections: dict[str, list[_Module]] = {}
    while (name := next(tokens)).kind != "end":
        if not next(tokens).is_symbol("{"):
            raise name.error("a section's name and '{' (comments start with // or /*)")
        if name.text in sections:
            raise ConfigError(f"{name.where}: an earlier section has the same name")
        modules = sections[name.text] = []
        while not (token := next(tokens)).is_symbol("}"):
            modules.append(_Module(token.as_text("a login module or '}'"), _options(tokens)))
        if not next(tokens).is_symbol(";"):
            raise token.error("';' after '}'")
    if not sections.get(wanted):
        raise ConfigError(f"{origin} has no complete {wanted} section")
    return sections[wanted]


def _options(tokens: Iterator[_Token]) -> dict[str, _Token]:
    """Read what follows a login module's name, up to its semicolon."""
    expected = "a login module, then required, requisite, sufficient or optional"
    if (flag := next(tokens)).as_text(expected).upper() not in _FLAGS:
        raise flag.error(expected)
    options = {}
    while not (token := next(tokens)).is_symbol(";"):
        key = token.as_text("""NAME="VALUE", or ';' after the last option""")
        if not next(tokens).is_symbol("="):
            raise token.error("'=' after an option's name")
        options[key] = next(tokens)
        options[key].as_text("a value in double quotes")
    return options


def _tokens(text: str, origin: str) -> Iterator[_Token]:
    def character(match: re.Match[str]) -> str:
        return chr(int(match[1], 8)) if match[1] else _CONTROLS.get(match[2], match[2])

    line = 1
    for match in _TOKEN.finditer(text):
        kind = match.lastgroup
        assert kind is not None
        if kind != "blank":
            yield _Token(kind, _ESCAPE.sub(character, match[kind]), f"{origin}, line {line}")
        line += len(re.findall(r"\r\n?|\n", match[0]))
    yield _Token("end", "", origin)
