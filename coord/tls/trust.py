"""Decides whether a chain that OpenSSL verified earlier still leads to a trusted CA. No I/O."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Sequence

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from coord.tls import chains
from coord.tls.authority import is_coord_ca


def _digest(keys: Iterable[tuple[str, str]]) -> str:
    return hashlib.sha256(ascii(sorted(set(keys))).encode()).hexdigest()[:16]


def _name_and_key(ca: x509.Certificate) -> tuple[str, str]:
    return ca.subject.rfc4514_string(), (chains.key_id(ca) or ca.fingerprint(SHA256())).hex()


def full_name(ca: x509.Certificate) -> str:
    name, key = _name_and_key(ca)
    return f"{name} (key {key[:8]})"


class Trust:
    """The trusted CAs in one version of ca.crt. If the file also has CAs above an intermediate CA,
    the highest of them is named and counted in place of the intermediate CA."""

    def __init__(self, cas: Sequence[x509.Certificate]) -> None:
        self._roots = {ca: [ca, *chains.cas_above(ca, cas)][-1] for ca in cas}
        keys = {ca: _name_and_key(ca) for ca in self._roots.values()}
        distinct = set(keys.values())
        uses = Counter(name for name, _ in distinct)
        self.names = {
            ca: name if uses[name] == 1 else full_name(ca) for ca, (name, _) in keys.items()
        }
        """The display name of each CA that ``root_of`` can return."""
        self.count = len(distinct)
        self.digest = _digest(keys.values())
        """A hash of the highest trusted CAs, independent of their order and formatting."""
        self.coord_digest = _digest(key for ca, key in keys.items() if is_coord_ca(ca.subject))
        """Like ``digest``, for the CAs of ``coord certs`` only."""

    def admits(self, chain: Sequence[x509.Certificate]) -> bool:
        """Whether a new handshake would find a trusted CA for the chain. This is stricter than
        ``root_of``, because OpenSSL does not recognize a CA that was reissued with the same key but
        another key identifier."""
        return any(
            ca == each or (chains.may_have_issued(ca, each) and chains.has_issued(ca, each))
            for ca in self._roots
            for each in chain
        )

    def root_of(self, chain: Sequence[x509.Certificate]) -> x509.Certificate | None:
        """The highest trusted CA in or above the chain, or None."""
        for each in reversed(chain):
            if each in self._roots:
                return self._roots[each]
        # Look for a trusted CA that signed part of the chain. Since the handshake, ca.crt may have
        # replaced the chain's CA with a reissued certificate for the same key, or with its issuer.
        for ca, root in self._roots.items():
            if any(chains.has_issued(ca, each) for each in chain):
                return root
        return None
