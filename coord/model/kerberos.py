"""How Kerberos principals become ``sasl`` identities, and the server's interface to Kerberos."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from coord.model.errors import AuthFailedError
from coord.model.requests import KERBEROS
from coord.model.text import printable

SCHEME: Final = KERBEROS
TOKEN_BYTES_MAX: Final = 65_535
"""The largest Kerberos token accepted. This is the limit of Active Directory, whose tickets can be
large because they list the user's groups."""
NO_SECURITY_LAYER: Final = b"\x01\0\0\0"
"""The SASL message that offers or chooses no signing or encryption (RFC 4752, section 3.3)."""

_PRINCIPAL: Final = re.compile(r"([^/@]*)(?:/([^/@]*))?@([^/@]*)")
_RULE: Final = re.compile(
    r"\s*(?:DEFAULT|RULE:\[([0-9]{1,9}):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?)"
)
_COMPONENT: Final = re.compile(r"\$([0-9]*)")
_LINE_TERMINATOR: Final = re.compile(r"[\n\r\x85\u2028\u2029]")
_MECHANISM: Final = bytes.fromhex("06092a864886f7120102020100")
"""The object identifier of Kerberos and the token id of an AP-REQ (RFC 4121, section 4.1)."""


class UnverifiedTokenError(AuthFailedError):
    """The token cannot be verified. It may be forged, so login throttling treats it as a guess,
    unless its ticket was recently counted."""


def ticket_id(token: bytes) -> bytes:
    """A hash of the token's ticket and options, without its authenticator.

    A client sends its ticket with a new authenticator in each token (RFC 4120, section 5.5.1). A
    token with any other layout is hashed whole, so that two different tickets never share an id.
    """
    try:
        at, _ = _element(token, 0, 0x60)
        if not token.startswith(_MECHANISM, at):
            raise ValueError("another mechanism")
        at, _ = _element(token, at + len(_MECHANISM), 0x6E)
        start, _ = _element(token, at, 0x30)
        end = start
        for tag in (0xA0, 0xA1, 0xA2, 0xA3):  # Version, message type, options, ticket.
            _, end = _element(token, end, tag)
    except (ValueError, IndexError):
        return hashlib.sha256(b"token" + token).digest()
    return hashlib.sha256(b"ticket" + token[start:end]).digest()


def _element(data: bytes, at: int, tag: int) -> tuple[int, int]:
    """The start and end of the contents of the DER element at ``at``."""
    length, start = data[at + 1], at + 2
    if data[at] != tag or length == 0x80:  # 0x80 is BER's indefinite length.
        raise ValueError("an unexpected element")
    if length > 0x80:
        start += length - 0x80
        length = int.from_bytes(data[at + 2 : start])
    return start, start + length


class Step(NamedTuple):
    """The token for the client or, at the end of a login, the client's ``sasl`` identity."""

    token: bytes | None = None
    name: str = ""


class Acceptor(Protocol):
    """Verifies tickets. Verification reads files, so it must run outside the event loop.

    It raises UnverifiedTokenError if a token cannot be verified, even if the keytab has the wrong
    key, AuthFailedError if a genuine ticket is refused, and OverloadedError if no keys can be read.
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
        from coord.model import java_regex  # noqa: PLC0415  # Clients do not need it.

        if self.components is None:
            return parts[1] if parts[0] == default_realm else None
        if self.components != len(parts) - 1:
            return None
        name = _COMPONENT.sub(lambda found: parts[int(found[1])], self.template)
        if self.condition is not None and not java_regex.compiled(self.condition).fullmatch(name):
            return None
        if self.pattern is None:
            return name
        pattern = java_regex.compiled(self.pattern)
        return java_regex.replace(pattern, self.replacement, name, is_global=self.is_global)


def parse_rules(text: str) -> tuple[Rule, ...]:
    """Read the syntax of ``zookeeper.security.auth_to_local``. Raises ValueError."""
    rules: list[Rule] = []
    rest = text.strip()
    while rest:
        found = _RULE.match(rest)
        if found is None:
            raise ValueError(
                "must be DEFAULT or rules such as RULE:[2:$1](hbase)s/base/adoop/, but"
                f" has {printable(rest.split()[0])} after {len(rules)} valid rule(s). As in"
                " ZooKeeper, spaces separate rules, and there is no /L"
            )
        rules.append(Rule() if found[1] is None else _checked_rule(found))
        rest = rest[found.end() :]
    return tuple(rules)


def _checked_rule(found: re.Match[str]) -> Rule:
    from coord.model import java_regex  # noqa: PLC0415  # Clients do not need it.

    components = int(found[1])
    rule = Rule(components, found[2], found[3], found[4], found[5] or "", bool(found[6]))
    try:
        if any(not it or int(it) > components for it in _COMPONENT.findall(rule.template)):
            raise ValueError(f"$ must name a component from $0 to ${components}")
        java_regex.check(rule.condition or "")
        java_regex.check(rule.pattern or "", rule.replacement)
    except ValueError as error:
        why = f"must have valid rules, but in {found[0].strip()}: {error}"
        raise ValueError(printable(why)) from None
    return rule


class Naming(NamedTuple):
    """ZooKeeper's settings for the names of principals."""

    rules: tuple[Rule, ...] = (Rule(),)
    remove_host: bool = False
    remove_realm: bool = False

    def name_of(self, principal: str, default_realm: str) -> str:
        """Return the principal's ``sasl`` id. As in ZooKeeper, it is the whole principal if the
        rules yield no valid short name."""
        found = _PRINCIPAL.fullmatch(principal)
        if found is None or _LINE_TERMINATOR.search(principal):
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
