"""Finds the CAs above a certificate, by name and key identifier as OpenSSL does."""

from __future__ import annotations

from collections.abc import Sequence

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from coord.tls.certificates import MALFORMED


def canonical(name: x509.Name) -> str:
    """The name in a form that ignores case, spacing and string types (RFC 5280, section 7.1)."""
    rdns = [sorted((it.oid.dotted_string, _folded(it.value)) for it in rdn) for rdn in name.rdns]
    return ascii(rdns)


def _folded(value: str | bytes) -> str:
    return " ".join(value.lower().split()) if isinstance(value, str) else value.hex()


def key_id(certificate: x509.Certificate) -> bytes | None:
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except (x509.ExtensionNotFound, *MALFORMED):
        return None
    return found.value.digest


def issuer_key_id(signed: x509.Certificate | x509.CertificateRevocationList) -> bytes | None:
    try:
        found = signed.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier)
    except (x509.ExtensionNotFound, *MALFORMED):
        return None
    return found.value.key_identifier


def cas_above(
    certificate: x509.Certificate, cas: Sequence[x509.Certificate]
) -> list[x509.Certificate]:
    """Those of ``cas`` that may have issued the certificate, directly or through one another."""
    found = [certificate]
    for child in found:
        if not may_have_issued(child, child):
            found += [ca for ca in cas if may_have_issued(ca, child) and ca not in found]
    return found[1:]


def has_issued(ca: x509.Certificate, child: x509.Certificate) -> bool:
    try:
        child.verify_directly_issued_by(ca)
    except (InvalidSignature, UnsupportedAlgorithm, *MALFORMED):
        return False
    return True


def may_have_subordinates(ca: x509.Certificate) -> bool:
    """False if a path length of 0 forbids intermediate CAs below ``ca``, as in the CAs that
    ``coord certs`` creates."""
    try:
        return ca.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length != 0
    except (x509.ExtensionNotFound, *MALFORMED):
        return True


def may_have_issued(
    ca: x509.Certificate, child: x509.Certificate | x509.CertificateRevocationList
) -> bool:
    """Whether ``child`` names the CA as its issuer. Key identifiers must match if both have one."""
    if canonical(ca.subject) != canonical(child.issuer):
        return False
    offered, wanted = key_id(ca), issuer_key_id(child)
    return offered is None or wanted is None or offered == wanted
