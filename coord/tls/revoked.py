"""Decides which certificates a server refuses, from its present and earlier revocation lists. No
I/O.

OpenSSL's own revocation check is not used. That check refuses all of a CA's certificates if the
CA's list is missing or out of date, and it cannot be repeated for an open connection.

Once loaded while its CA may be trusted, a list stays in force until that CA replaces it. So a
certificate stays revoked if the list's file is removed, or is overwritten with an older list or
another CA's list.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from coord.tls import chains, revocation
from coord.tls.chains import cas_above
from coord.tls.revocation import RevocationList, Serial


class Source(NamedTuple):
    """Revocation lists, and CAs that may have signed them."""

    lists: Sequence[RevocationList] = ()
    cas: Sequence[x509.Certificate] = ()


class _List:
    """A revocation list, and its relation to the ``trusted`` CAs and to ``former`` ones."""

    def __init__(
        self,
        crl: RevocationList,
        trusted: Sequence[x509.Certificate],
        former: Sequence[x509.Certificate],
    ) -> None:
        self.crl = crl
        self.issuer = chains.canonical(crl.issuer)
        self.serials = revocation.serials_in([crl])
        self._is_signed_by = functools.cache(lambda ca: revocation.has_signed(ca, crl))
        """Returns whether the given CA signed the list. Cached, because checking a long list's
        signature would hold up every handshake."""
        self.signer = self._signer_among([*trusted, *former])
        is_trusted = self.signer is not None and self.signer in trusted
        self.has_other_key = not is_trusted and bool(revocation.cas_named_in(crl, trusted))
        """Whether trusted CAs have the issuer's name but none has its key, as after re-keying."""
        is_foreign = revocation.is_foreign(crl, trusted)
        self.is_retired = is_foreign or (
            not (is_trusted or cas_above(self.signer, trusted))
            if self.signer
            else self.has_other_key
        )
        """Whether the list's CA appears to be untrusted. This is not certain: clients may send an
        intermediate CA that links the list's CA to a trusted one."""
        is_root = self.signer is not None and chains.may_have_issued(self.signer, self.signer)
        self.is_void = is_foreign or (
            self.is_retired and is_root and not revocation.is_above(crl, trusted)
        )
        """Whether the list's CA is almost certainly untrusted. ``find`` still checks the list."""

    def could_mean(self, certificate: x509.Certificate, chain: Sequence[x509.Certificate]) -> bool:
        """Whether an entry with the certificate's issuer and serial number revokes this
        certificate.

        A CA that has changed its key may publish one list for both keys, so an entry
        applies whichever key signed the list. But the CA may also reuse serial numbers. So the
        list's signer must be in ``chain`` if ``has_other_key`` is set, or if the signer is known
        and the certificate is newer than the list.
        """
        is_newer = certificate.not_valid_before_utc > self.crl.last_update_utc
        if self.has_other_key or (self.signer and is_newer):
            return self._signer_among(chain) is not None
        return True

    def _signer_among(self, cas: Sequence[x509.Certificate]) -> x509.Certificate | None:
        return next(filter(self._is_signed_by, revocation.cas_named_in(self.crl, cas)), None)

    def replaces(self, old: _List) -> bool:
        if self.issuer != old.issuer or self._key() != old._key():
            return False
        if self.serials >= old.serials:
            return True
        # A list may drop entries only if it is newer and expires later. A CA's periodic lists do so
        # for expired certificates and lifted holds. `coord certs` never drops entries: if its list
        # lacks some, the list was made from an outdated copy of the CA's directory. Such a list
        # does not expire later, because lists from `coord certs` expire when their CA does.
        ends, ended = self.crl.next_update_utc, old.crl.next_update_utc
        return (
            self._key() is not None
            and revocation.scope_of(self.crl) == revocation.scope_of(old.crl)
            and self.crl.last_update_utc > old.crl.last_update_utc
            and bool(ends and ended and ends > ended)
        )

    def _key(self) -> object:
        return self.signer.public_key() if self.signer else chains.issuer_key_id(self.crl)


class Revoked:
    """The revocation lists in force: the ``installed`` lists, and the ``earlier`` lists that no
    installed list replaces."""

    def __init__(self, installed: Source, earlier: Source) -> None:
        present = [_List(each, installed.cas, earlier.cas) for each in installed.lists]
        previous = [_List(each, installed.cas, earlier.cas) for each in earlier.lists]
        # A void list replaces nothing, so its CA's earlier list is kept. If the void list adds
        # entries, someone still revokes with that CA, and ``untrusted`` reports it.
        current = [each for each in present if not each.is_void]
        kept = [old for old in previous if not any(new.replaces(old) for new in current)]
        applied = _serials(each for each in previous if each.signer)
        saved = [each for each in (*current, *kept) if each.serials]
        self._lists = [each for each in (*present, *kept) if each.serials]
        self._cas_above = functools.cache(lambda ca: cas_above(ca, installed.cas))

        listed = _serials(current)
        missing = _serials(each for each in kept if not each.is_retired) - listed
        self.count = len(listed) + len(missing)
        self.digest = _digest(listed | missing)
        """A hash of the counted entries, independent of their arrangement in lists and files."""
        self.missing = len(missing)
        """The number of entries that are in force but missing from the installed lists. Lists whose
        CA appears to be untrusted are not counted."""
        self.withdrawn = len(_serials(previous) - _serials(self._lists))
        """The number of entries in the ``earlier`` lists that their CA has since dropped."""
        self.unverified = [
            each.crl.issuer.rfc4514_string()
            for each in present
            if each.has_other_key and each.signer is None
        ]
        """The issuers of installed lists that name a trusted CA but have no known signer."""
        self.untrusted = [
            each.crl.issuer.rfc4514_string()
            for each in present
            if each.is_void and not each.serials <= applied
        ]
        """The almost certainly untrusted CAs whose installed lists have new entries: those in no
        earlier list with a known signer."""
        self.source = Source(
            [each.crl for each in saved],
            list(dict.fromkeys(each.signer for each in saved if each.signer)),
        )
        """The lists to keep, passed as ``earlier`` at the next reload."""

    def pem(self) -> bytes:
        lists = [each.public_bytes(Encoding.PEM) for each in self.source.lists]
        return b"".join(lists + [each.public_bytes(Encoding.PEM) for each in self.source.cas])

    def find(self, chain: Sequence[x509.Certificate]) -> x509.Certificate | None:
        """The first revoked certificate in a verified chain, or None.

        The chain may end at a trusted intermediate CA, so the trusted CAs above it are checked too.
        """
        whole = [*chain, *self._cas_above(chain[-1])]
        for certificate in whole:
            serial = revocation.serial_of(certificate)
            if any(
                serial in it.serials and it.could_mean(certificate, whole) for it in self._lists
            ):
                return certificate
        return None


def _serials(lists: Iterable[_List]) -> set[Serial]:
    return {serial for each in lists for serial in each.serials}


def _digest(serials: set[Serial]) -> str:
    lines = sorted(f"{number:x} {issuer}\n" for issuer, number in serials)
    return hashlib.sha256("".join(lines).encode()).hexdigest()[:16]
