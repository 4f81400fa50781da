"""Reads certificate revocation lists.

OpenSSL's own check is not used. It refuses every certificate once a list is out of date, or if a CA
has no list, and it cannot be repeated for an open connection.
"""

from __future__ import annotations

import re
import sys
from base64 import b64decode
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text
from coord.tls.certificates import MALFORMED

Serial = tuple[str, int]
"""An issuer's name and a serial number, which together identify a certificate."""
RevocationList = x509.CertificateRevocationList

_BEGIN: Final = "-----BEGIN X509 CRL-----"
_LIST: Final = re.compile(_BEGIN + r"([A-Za-z0-9+/=\s]+)-----END X509 CRL-----", re.ASCII)
_DER_STARTS: Final = (b"\x30\x81", b"\x30\x82", b"\x30\x83")


def serial_of(certificate: x509.Certificate) -> Serial:
    """What a list would name. The issuer is interned, because each connection keeps this."""
    return sys.intern(certificate.issuer.rfc4514_string()), certificate.serial_number


def serials_in(lists: Iterable[RevocationList]) -> frozenset[Serial]:
    """The certificates that any of the lists revokes."""
    found: set[Serial] = set()
    for each in lists:
        issuer = each.issuer.rfc4514_string()
        found.update((issuer, entry.serial_number) for entry in each)
    return frozenset(found)


def parse_lists(data: bytes, path: Path, cas: list[x509.Certificate]) -> list[RevocationList]:
    """The lists in a PEM or DER file, at least one. Raises ConfigError.

    A list must have a valid signature if its issuer is among ``cas``. Other lists are accepted,
    since an intermediate CA may be known only from the chains that clients send.
    """
    try:
        found = _split(data, path)
        for each in found:
            keys: list[Any] = [ca.public_key() for ca in cas if ca.subject == each.issuer]
            if keys and not any(map(each.is_signature_valid, keys)):
                issuer = each.issuer.rfc4514_string()
                raise ConfigError(f"{path} contains a revocation list that {issuer} did not sign")
    except (*MALFORMED, UnsupportedAlgorithm) as error:
        raise ConfigError(f"{path} contains a damaged revocation list") from error
    return found


def _split(data: bytes, path: Path) -> list[RevocationList]:
    if data.startswith(_DER_STARTS):
        return [x509.load_der_x509_crl(data)]
    text = decode_text(data, str(path))
    bodies = _LIST.findall(text)
    if len(bodies) != text.count(_BEGIN):
        raise ConfigError(f"{path} contains an incomplete revocation list")
    if not bodies:
        raise ConfigError(f"{path} contains no revocation list")
    return [x509.load_der_x509_crl(b64decode(body)) for body in bodies]
