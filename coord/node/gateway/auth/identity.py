"""Derives identities from credentials and validates ACLs.

Both happen before a command enters the log. ``verifier`` checks the credentials of user accounts.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Generator, Sequence
from typing import Final

from coord.model.acl import (
    DIGEST_ALGORITHMS,
    LOADED_AT_ONCE,
    OPEN,
    PERSONAL,
    PROOF,
    SCOPE,
    SUPER,
    X509,
    Acl,
    Identity,
)
from coord.model.errors import AuthFailedError
from coord.model.limits import ACL_ENTRIES_MAX
from coord.model.networks import is_network

USER_BYTES_MAX: Final = 512
"""The longest user name in a digest credential. The name becomes part of an identity, which is
copied into the Raft log with the client's znode writes."""


def digest_of(credential: str, algorithm: str = "sha1") -> str:
    """The digest id of "user:password": ``user:base64(hash("user:password"))``."""
    user = credential.partition(":")[0]
    hashed = hashlib.new(algorithm.replace("-", "_"), credential.encode(), usedforsecurity=False)
    return f"{user}:{base64.b64encode(hashed.digest()).decode()}"


def is_digest_of(credential: str, digest: str) -> bool:
    return digest.startswith(credential.partition(":")[0] + ":") and any(
        hmac.compare_digest(digest_of(credential, algorithm).encode(), digest.encode())
        for algorithm in DIGEST_ALGORITHMS
    )


def prove(
    scheme: str, credential: bytes, super_digest: str, algorithm: str = "sha1"
) -> tuple[Identity, ...]:
    """Return the identities that a credential proves. Raises AuthFailedError.

    An ``ip`` credential proves nothing, because an ``ip`` identity comes from the client's address.
    ``super_digest`` is the superuser's digest id, or empty if there is no superuser. That id may
    use any supported algorithm, so that a change of ``algorithm`` cannot lock the operator out.
    """
    if scheme == "ip":
        return ()
    if scheme == X509:
        raise AuthFailedError("the scheme x509 needs a client certificate; use digest or token")
    if scheme != "digest":
        raise AuthFailedError(f"unknown authentication scheme {scheme[:32]!r}; use digest or token")
    text = credential.decode(errors="replace")
    if len(text.partition(":")[0].encode()) > USER_BYTES_MAX:
        why = f"user name is longer than {USER_BYTES_MAX} bytes"
        raise AuthFailedError(why).at_limit("identities")
    digest = ("digest", digest_of(text, algorithm))
    return (SUPER, digest) if is_digest_of(text, super_digest) else (digest,)


def resolve_acl_in_steps(
    acl: tuple[Acl, ...], identities: Sequence[Identity], *, is_zookeeper: bool
) -> Generator[None, None, tuple[Acl, ...] | str]:
    """Return the ACL in its stored form, or an error message if the ACL is invalid.

    Duplicates are removed, and ``auth`` entries are replaced by the client's identities. For a
    ZooKeeper client, duplicates that this replacement produces are kept, as in ZooKeeper.
    """
    if acl == OPEN:
        return OPEN
    if not acl:
        return "an ACL must have at least one entry"
    kept: list[Acl] = []
    seen: set[Acl] = set()
    has_auth = False
    for number, entry in enumerate(acl, 1):
        if not number % LOADED_AT_ONCE:
            yield
        if entry in seen:
            continue
        seen.add(entry)
        if entry.scheme == "auth":
            has_auth = True
            proven = [one for one in identities if one[0] in PERSONAL]
            if not proven:
                return "ACL scheme auth requires an authenticated connection"
            kept += [Acl(entry.perms, *one) for one in proven]
        elif _is_valid(entry):
            kept.append(entry)
        else:
            return f"{entry.scheme[:32]}:{entry.id[:64]} is not a valid ACL identity"
        if len(kept) > ACL_ENTRIES_MAX:
            return f"an ACL can have at most {ACL_ENTRIES_MAX} entries after auth is expanded"
    return tuple(dict.fromkeys(kept) if has_auth and not is_zookeeper else kept)


def _is_valid(entry: Acl) -> bool:
    match entry.scheme:
        case "world":
            return entry.id == "anyone"
        case "digest":
            # Require "user:hash", ignoring trailing colons as ZooKeeper does.
            return entry.id.rstrip(":").count(":") == 1
        case "ip":
            return is_network(entry.id)
        case "sasl":
            return bool(entry.id)
        case "x509":
            return "=" in entry.id
        case _:
            return False


def user_names(identities: Sequence[Identity]) -> list[Identity]:
    """Return the identities for display, without password hashes, login proofs or role grants."""
    return [
        (scheme, name.partition(":")[0] if scheme == "digest" else name)
        for scheme, name in identities
        if scheme not in (PROOF, SCOPE)
    ]
