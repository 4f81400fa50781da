"""Names what coord can store but applications could not go on using under a configuration."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import Final

from coord.config import Config
from coord.migrate.reporting import shown
from coord.migrate.staging import Staging, decoded_acl
from coord.model.acl import USER, X509
from coord.model.paths import QUOTA

_USABLE_SCHEMES: Final = frozenset(("world", "digest", "ip"))
_SET_REQUEST_BYTES: Final = 20
"""What a setData request holds besides the path and the data."""
_HARD_LIMIT: Final = re.compile(rb"HardLimit=[0-9]")


def warnings(staging: Staging, config: Config) -> Iterator[str]:
    """One sentence for each problem, with its remedy."""
    yield from _identities(staging, config)
    yield from _limits(staging, config)
    for znode in staging.descendants(QUOTA.encode()):
        limited, _, name = znode.path.removeprefix(QUOTA.encode()).rpartition(b"/")
        if name == b"zookeeper_limits" and _HARD_LIMIT.search(znode.data or b""):
            yield (
                f"{shown(limited)} has a hard quota, which coord enforces even if ZooKeeper did not"
                " (enforceQuota): check its limits"
            )
    if config.auth.required and not config.auth.keytab:
        yield "auth.required is set, and no accounts are imported: add them with `coord user add`"
    if not config.zookeeper.enabled:
        yield "zookeeper.enabled is off, so ZooKeeper clients cannot connect"


def _identities(staging: Staging, config: Config) -> Iterator[str]:
    counts: Counter[tuple[str, str]] = Counter()
    examples: dict[tuple[str, str], bytes] = {}
    for acl, count, path in staging.acl_uses():
        for identity in {(it.scheme, it.id) for it in decoded_acl(acl)}:
            if identity[0] not in _USABLE_SCHEMES:
                counts[identity] += count
                examples.setdefault(identity, path)
    has_certificates = config.tls.clients != "off" and config.tls.client_auth != "off"
    for (scheme, name), count in sorted(counts.items()):
        if (scheme == X509 and has_certificates) or (scheme == USER and config.auth.keytab):
            continue
        if scheme == X509:
            problem = "this configuration takes no client certificates: set tls.clients"
        elif scheme != USER:
            problem = f"coord has no scheme {scheme}: change the ACLs first"
        else:
            problem = (
                "accounts are not imported: create the user with `coord user add --sasl`,"
                " or set auth.keytab for Kerberos"
            )
        where = _some(count, examples[scheme, name])
        yield f"{scheme}:{name} is in the ACL of {where}, but {problem}"


def _limits(staging: Staging, config: Config) -> Iterator[str]:
    request_bytes = config.zookeeper.request_bytes_max
    if large := staging.longer_than(request_bytes - _SET_REQUEST_BYTES):
        yield (
            f"ZooKeeper clients cannot write values as large as that of"
            f" {_some(len(large), large[0])}: raise zookeeper.request_bytes_max from"
            f" {request_bytes:,} to ZooKeeper's jute.maxbuffer"
        )
    if len(staging.sessions) >= config.limits.sessions_max:
        yield (
            f"no session can be opened besides the {len(staging.sessions):,} imported ones: raise"
            " limits.sessions_max"
        )
    for owner, count in staging.owners().items():
        if owner in staging.sessions and count >= config.limits.ephemerals_per_session_max:
            yield (
                f"session {owner % 2**64:#x} cannot add to its {count:,} ephemeral znodes: raise"
                " limits.ephemerals_per_session_max"
            )


def _some(count: int, example: bytes) -> str:
    return shown(example) if count == 1 else f"{count:,} znodes, such as {shown(example)}"
