"""How Kerberos principals become ``sasl`` identities, and the server's interface to Kerberos."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

SCHEME: Final = "kerberos"
"""Of an Auth request whose credential is a GSS-API token, and the name of the login method."""
TOKEN_BYTES_MAX: Final = 65_535
"""Active Directory's limit. Its tickets list the user's groups."""
NO_SECURITY_LAYER: Final = b"\x01\0\0\0"
"""The SASL offer and choice for authentication only (RFC 4752, section 3.3)."""

_PRINCIPAL: Final = re.compile(r"([^/@]*)(?:/([^/@]*))?@([^/@]*)")
_RULE: Final = re.compile(
    r"\s*(?:DEFAULT|RULE:\[([0-9]{1,9}):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?)"
)
_REFERENCE: Final = re.compile(r"\\(.)|\$([0-9]?)")


class Step(NamedTuple):
    """The token for the client or, at the end of a login, the client's ``sasl`` identity."""

    token: bytes | None = None
    name: str = ""


class Acceptor(Protocol):
    """Checks tickets. Checks read files, so they must run outside the event loop.

    They raise AuthFailedError, or OverloadedError if the fault is the server's.
    """

    def accept(self, token: bytes) -> Step:
        """Check a login that consists of one token."""
        ...

    def exchange(self) -> Callable[[bytes], Step]:
        """Return the function that takes each token of one SASL exchange. Does not block."""
        ...


class Rule(NamedTuple):
    """An ``auth_to_local`` rule. ``components`` is None for DEFAULT."""

    components: int | None = None
    template: str = ""
    condition: str | None = None
    pattern: str | None = None
    replacement: str = ""
    is_global: bool = False

    def apply(self, parts: list[str], default_realm: str) -> str | None:
        """The short name for [realm, name] or [realm, name, host], if the rule matches."""
        if self.components is None:
            return parts[1] if parts[0] == default_realm else None
        if self.components != len(parts) - 1:
            return None
        name = re.sub(r"\$([0-9])", lambda found: parts[int(found[1])], self.template)
        if self.condition is not None and not re.fullmatch(self.condition, name):
            return None
        if self.pattern is None:
            return name
        return re.sub(self.pattern, self._replaced, name, count=0 if self.is_global else 1)

    def _replaced(self, match: re.Match[str]) -> str:
        """Replacements have Java's syntax: ``$1`` is a group, and a backslash quotes."""
        return _REFERENCE.sub(lambda it: it[1] or match[int(it[2])] or "", self.replacement)


def parse_rules(text: str) -> tuple[Rule, ...]:
    """Read the syntax of ``zookeeper.security.auth_to_local``. Raises ValueError."""
    rules, rest = [], text.strip()
    while rest:
        found = _RULE.match(rest)
        if found is None:
            raise ValueError("must be DEFAULT or rules such as RULE:[2:$1](hbase)s/base/adoop/")
        rules.append(Rule() if found[1] is None else _checked_rule(found))
        rest = rest[found.end() :]
    return tuple(rules)


def _checked_rule(found: re.Match[str]) -> Rule:
    rule = Rule(int(found[1]), found[2], found[3], found[4], found[5] or "", bool(found[6]))
    try:
        re.compile(rule.condition or "")
        groups = re.compile(rule.pattern or "").groups
    except re.error as error:
        raise ValueError(f"must have valid regular expressions ({error})") from None
    for text, highest in ((rule.template, int(found[1])), (rule.replacement, groups)):
        numbers = [it[2] for it in _REFERENCE.finditer(text) if not it[1]]
        if any(not number or int(number) > highest for number in numbers):
            raise ValueError(f"must refer only to $0 to ${highest} in {text}")
    return rule


class Naming(NamedTuple):
    """ZooKeeper's settings for the names of principals."""

    rules: tuple[Rule, ...] = (Rule(),)
    remove_host: bool = False
    remove_realm: bool = False

    def name_of(self, principal: str, default_realm: str) -> str:
        """As in ZooKeeper, a principal that no rule shortens keeps its whole name."""
        found = _PRINCIPAL.fullmatch(principal)
        if found is None:
            return principal
        primary, host, realm = found.groups()
        parts = [realm, primary] if host is None else [realm, primary, host]
        results = (rule.apply(parts, default_realm) for rule in self.rules)
        name = next((result for result in results if result is not None), "")
        if not name or "/" in name or "@" in name:
            return principal
        if host is not None and not self.remove_host:
            name += f"/{host}"
        return name if self.remove_realm else f"{name}@{realm}"
