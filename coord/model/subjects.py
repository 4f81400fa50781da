"""The spelling of certificate subjects.

Subjects are compared as text, in the variant of RFC 2253 that Java writes and that ZooKeeper's
``x509`` ACLs therefore hold. OpenSSL's variant has more attribute names and other escapes.
"""

from __future__ import annotations

import re
from typing import Final

from coord.model.errors import BadArgumentsError

_KEYWORDS: Final = frozenset(("CN", "C", "DC", "L", "O", "OU", "ST", "STREET", "UID", "street"))
_PRINTABLE_STRING: Final = 0x13
_IA5_STRING: Final = 0x16
_ENCODED: Final = {
    "emailAddress": ("1.2.840.113549.1.9.1", _IA5_STRING),
    "serialNumber": ("2.5.4.5", _PRINTABLE_STRING),
    "dnQualifier": ("2.5.4.46", _PRINTABLE_STRING),
}
"""The OID and ASN.1 string type of attributes that Java writes as ``OID=#DER``. Attributes such as
``title`` are left out, because their string type varies and a subject's text does not show it."""
_ATTRIBUTE: Final = re.compile(r"([A-Za-z0-9.]+)=(?! )((?:\\.|[^,+=\\])*)(?<![^\\] )")
_SUBJECT: Final = re.compile(rf"{_ATTRIBUTE.pattern}(?:[,+]{_ATTRIBUTE.pattern})*")
_AS_DER: Final = re.compile(r"[0-9.]+=#[0-9A-Fa-f]+")
_ESCAPE: Final = re.compile(rb"\\(?:([0-9A-Fa-f]{2})|(.))")
_SPECIAL: Final = re.compile(r'[,=+<>#;"\\]|\A[ \r]+|[ \r]+\Z')
_REMEDY: Final = "run `coord user whoami` with the certificate to see its subject"


def escaped(value: str) -> str:
    """An attribute's value as Java writes it."""
    return _SPECIAL.sub(lambda found: "\\" + "\\".join(found[0]), value).replace("\0", "\\00")


def normalized(subject: str) -> str:
    """Java's spelling of a subject in RFC 2253 form. Raises BadArgumentsError."""
    if not _SUBJECT.fullmatch(subject):
        raise BadArgumentsError(
            "certificate must be a subject in RFC 2253 form, such as CN=alice or"
            f" CN=alice,O=Example, without spaces around ',' and '='; {_REMEDY}"
        )
    return _ATTRIBUTE.sub(_attribute, subject)


def _attribute(found: re.Match[str]) -> str:
    if _AS_DER.fullmatch(found[0]):
        return found[0].lower()
    name = found[1]
    value = _ESCAPE.sub(lambda it: it[2] or bytes([int(it[1], 16)]), found[2].encode())
    for keyword, (oid, tag) in _ENCODED.items():
        if name in (keyword, oid) and len(value) <= 0xFF:
            head = (tag, len(value)) if len(value) < 0x80 else (tag, 0x81, len(value))
            return f"{oid}=#{(bytes(head) + value).hex()}"
    # Invalid UTF-8 becomes surrogates, which ``isprintable`` rejects below.
    text = escaped(value.decode(errors="surrogateescape"))
    if name not in _KEYWORDS or not text.isprintable():
        raise BadArgumentsError(f"cannot convert {found[0]} to coord's RFC 2253 form; {_REMEDY}")
    return f"{name.upper()}={text}"
