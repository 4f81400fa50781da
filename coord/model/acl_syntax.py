"""Parse and format ACL entries written as ``scheme:id:perms``."""

from __future__ import annotations

import base64
import binascii
import ipaddress
import re
from typing import Final

from coord.model import acl
from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError

PERMISSIONS: Final = {
    "c": acl.CREATE,
    "d": acl.DELETE,
    "r": acl.READ,
    "w": acl.WRITE,
    "a": acl.ADMIN,
}


def parse_typed(text: str) -> Acl:
    """Parse one entry that a user has typed. A list, as zkCli writes it, is refused: ``parse``
    could take it for one name, which would match nobody."""
    if _LIST.search(text) or re.match("sasl:.*:[cdrwa]+,", text):
        raise BadArgumentsError(f"{text!r} has several entries: give each entry separately")
    return parse(text)


def parse(text: str) -> Acl:
    """Parse one entry. Raises BadArgumentsError, which names the invalid part."""
    scheme, colon, rest = text.partition(":")
    who, second, letters = rest.rpartition(":")
    if not colon or not second:
        raise BadArgumentsError(f"{text!r}: expected scheme:id:perms, such as world:anyone:r")
    check = _CHECKS.get(scheme)
    if check is None:
        raise BadArgumentsError(f"{text!r}: the scheme must be one of {', '.join(_CHECKS)}")
    complaint = check(who)
    if complaint:
        raise BadArgumentsError(f"{text!r}: {complaint}")
    return Acl(parse_permissions(text, letters), scheme, who)


def shown(entry: Acl) -> str:
    return f"{entry.scheme}:{entry.id}:{letters_of(entry.perms)}"


def letters_of(permissions: int) -> str:
    return "".join(letter for letter, bit in PERMISSIONS.items() if permissions & bit)


def parse_permissions(text: str, letters: str) -> int:
    """Parse permission letters. An error quotes ``text``, the whole entry."""
    permissions = 0
    for letter in letters:
        bit = PERMISSIONS.get(letter, 0)
        if not bit or permissions & bit:
            break
        permissions |= bit
    else:
        if permissions:
            return permissions
    raise BadArgumentsError(
        f"{text!r}: perms must be distinct letters of cdrwa (create, delete, read, write, admin)"
    )


def _world(who: str) -> str:
    return "" if who == "anyone" else "the id for scheme world must be anyone"


def _auth(who: str) -> str:
    return (
        ""
        if not who
        else "scheme auth takes no id: it stands for the session's authenticated identities"
    )


def digest_complaint(who: str) -> str:
    """What is wrong with a digest id, or "" if it has a user and a hash of a known size."""
    user, _, proof = who.partition(":")
    try:
        is_hash = len(base64.b64decode(proof, validate=True)) in acl.DIGEST_SIZES
    except (binascii.Error, ValueError):
        is_hash = False
    if user and is_hash:
        return ""
    return "a digest id must be user:hash, never a password; see `coord acl digest USER`"


def _ip(who: str) -> str:
    try:
        ipaddress.ip_network(who, strict=False)
    except ValueError:
        return "an ip id must be an address or a network, such as 10.0.0.0/8"
    return ""


def _x509(who: str) -> str:
    return "" if "=" in who else "an x509 id must be a certificate subject, such as CN=alice"


def _sasl(who: str) -> str:
    return "" if who else "a sasl id must be a user name"


_CHECKS: Final = {
    "world": _world,
    "auth": _auth,
    "digest": digest_complaint,
    "ip": _ip,
    "sasl": _sasl,
    "x509": _x509,
}
_LIST: Final = re.compile(
    rf"(:[cdrwa]+[,;\s]+\w+|(?<!\\),\s*({'|'.join(_CHECKS)})):.*:", re.IGNORECASE
)
"""The start of a second entry: any scheme after permissions, or a known scheme after a comma. In a
certificate's subject, a comma is either escaped or followed by NAME=."""
