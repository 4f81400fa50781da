"""Reads certificate revocation lists."""

from __future__ import annotations

import contextlib
import re
from base64 import b64decode
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, cast

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text
from coord.tls import chains
from coord.tls.authority import is_coord_ca
from coord.tls.certificates import MALFORMED

Serial = tuple[str, int]
"""An issuer's canonical name and a serial number, which together identify a certificate."""
RevocationList = x509.CertificateRevocationList

PEM_BEGIN: Final = "-----BEGIN X509 CRL-----"
_LIST: Final = re.compile(PEM_BEGIN + r"([A-Za-z0-9+/=\s]+)-----END X509 CRL-----", re.ASCII)
_REMOVED: Final = x509.CRLReason(x509.ReasonFlags.remove_from_crl)
_DER_STARTS: Final = (b"\x30\x81", b"\x30\x82", b"\x30\x83")


def serial_of(certificate: x509.Certificate) -> Serial:
    return chains.canonical(certificate.issuer), certificate.serial_number


def serials_in(lists: Iterable[RevocationList]) -> frozenset[Serial]:
    return frozenset(serial for each in lists for serial in _entries(each))


def _entries(crl: RevocationList) -> Iterator[Serial]:
    issuer = chains.canonical(crl.issuer)
    # Parsing each entry's extensions is slow. Only delta and indirect lists need them.
    is_plain = not any(scope_of(crl))
    for entry in crl:
        values = [] if is_plain else [extension.value for extension in entry.extensions]
        for value in values:
            if isinstance(value, x509.CertificateIssuer):  # Applies to later entries too.
                for name in value.get_values_for_type(x509.DirectoryName):
                    issuer = chains.canonical(name)
        if _REMOVED not in values:
            yield issuer, entry.serial_number


def scope_of(crl: RevocationList) -> tuple[object, bool]:
    """Return (distribution point, is delta). A CA may publish a separate list for each scope."""
    values = {type(extension.value): extension.value for extension in crl.extensions}
    return values.get(x509.IssuingDistributionPoint), x509.DeltaCRLIndicator in values


def cas_named_in(crl: RevocationList, cas: Iterable[x509.Certificate]) -> list[x509.Certificate]:
    issuer = chains.canonical(crl.issuer)
    return [ca for ca in cas if chains.canonical(ca.subject) == issuer]


def is_above(crl: RevocationList, cas: Sequence[x509.Certificate]) -> bool:
    """Whether the list and an intermediate CA among ``cas`` name the same issuer."""
    issuer = chains.canonical(crl.issuer)
    return any(chains.canonical(ca.issuer) == issuer for ca in cas if ca.issuer != ca.subject)


def is_foreign(crl: RevocationList, cas: Sequence[x509.Certificate]) -> bool:
    """Whether the list is assumed to be irrelevant to a server that trusts ``cas``.

    A list from an unknown issuer can still be relevant. The issuer may be an intermediate CA that
    only clients send, or may publish an indirect list for other CAs. An empty ``cas`` stands for
    the system's CAs.
    """
    if not cas or cas_named_in(crl, cas) or is_above(crl, cas) or any(scope_of(crl)):
        return False
    return is_coord_ca(crl.issuer) or not any(map(chains.may_have_subordinates, cas))


def signer_of(crl: RevocationList, cas: Iterable[x509.Certificate]) -> x509.Certificate | None:
    return next((ca for ca in cas_named_in(crl, cas) if has_signed(ca, crl)), None)


def has_signed(ca: x509.Certificate, crl: RevocationList) -> bool:
    """Whether the CA signed the list. This is slow for long lists. If the signature cannot be
    checked, only names and key identifiers are compared."""
    with contextlib.suppress(TypeError, UnsupportedAlgorithm):
        if not isinstance(crl.signature_hash_algorithm, hashes.SHA1 | hashes.MD5):
            return crl.is_signature_valid(cast("Any", ca.public_key()))
    # OpenSSL accepts signatures that ``cryptography`` cannot check. Accepting such a list
    # unchecked is safer than ignoring its revocations, since only the operator can install a list.
    return chains.may_have_issued(ca, crl)


def parse_lists(data: bytes, path: Path, cas: Sequence[x509.Certificate]) -> list[RevocationList]:
    """The lists in a PEM or DER file, at least one. Raises ConfigError.

    If a list's issuer name and key identifier match one of ``cas``, a signature found to be wrong
    is an error. Other lists are not checked: their CA may have changed its key, or may appear only
    in clients' chains.
    """
    try:
        found = _split(data, path)
        for each in found:
            key_id = chains.issuer_key_id(each)
            named = [ca for ca in cas_named_in(each, cas) if key_id and chains.key_id(ca) == key_id]
            if named and signer_of(each, named) is None:
                issuer = each.issuer.rfc4514_string()
                raise ConfigError(f"{path} contains a revocation list that {issuer} did not sign")
    except MALFORMED as error:
        raise ConfigError(f"{path} contains a damaged revocation list") from error
    return found


def _split(data: bytes, path: Path) -> list[RevocationList]:
    if data.startswith(_DER_STARTS):
        return [x509.load_der_x509_crl(data)]
    text = decode_text(data, str(path))
    bodies = _LIST.findall(text)
    if len(bodies) != text.count(PEM_BEGIN):
        raise ConfigError(f"{path} contains an incomplete revocation list")
    if not bodies:
        raise ConfigError(f"{path} contains no revocation list")
    return [x509.load_der_x509_crl(b64decode(body)) for body in bodies]
