"""Warns of problems that applications could have after a migration."""

from __future__ import annotations

import base64
import re
import shlex
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from coord.config import Config
from coord.config.zookeeper.required_login import ADMIT_ALL
from coord.migrate.reporting import shown
from coord.migrate.staging import Staging, decoded_acl
from coord.migrate.users import ROLE, Users
from coord.model.accounts import ADMIN_ROLE
from coord.model.acl import ADMIN, CREATE, DELETE, READ, USER, WRITE, X509, Acl
from coord.model.authorization import acl_allows
from coord.model.kerberos import Naming, parse_rules
from coord.model.networks import is_network
from coord.model.paths import QUOTA, ROOT

_ALGORITHMS_BY_HASH_BYTES: Final = {20: ("sha1",), 32: ("sha256", "sha3-256")}
"""The possible algorithms by hash length, because a digest id does not name its algorithm."""
_SET_REQUEST_BYTES: Final = 20
"""The size of a setData request without its path and data."""
_HARD_LIMIT: Final = re.compile(rb"HardLimit=[0-9]")
_USE_JAAS: Final = "pass --jaas with a JAAS file that has the DIGEST-MD5 users"


def warnings(staging: Staging, users: Users, config: Config) -> Iterator[str]:
    yield from _acl_problems(staging, lambda entry, acl: _problem(entry, acl, users, config))
    yield from _special_names(staging, users, config)
    yield from _limits(staging, config)
    for znode in staging.descendants(QUOTA.encode()):
        limited, _, name = znode.path.removeprefix(QUOTA.encode()).rpartition(b"/")
        if name == b"zookeeper_limits" and _HARD_LIMIT.search(znode.data or b""):
            yield (
                f"{shown(limited)} has a hard quota, which coord enforces even if ZooKeeper did not"
                " (enforceQuota): check its limits"
            )
    if config.auth.required and not config.auth.keytab and not users.roles:
        yield (
            "auth.required is set, and no users are imported, so clients will be refused:"
            f" {_USE_JAAS}. For clients that use `addauth digest` or a certificate, {ADMIT_ALL}"
        )
    if config.auth.keytab and config.auth.kerberos_require_account:
        yield (
            "Kerberos principals that are not users will be refused and lose their sessions: set"
            " auth.kerberos_require_account to false on every server, until each has a user"
        )
    if config.auth.keytab and users.roles:
        yield (
            "the JAAS file's passwords will work, although a ZooKeeper that uses Kerberos accepts"
            " none of them: leave out --jaas unless clients need them"
        )
    if not config.zookeeper.enabled:
        yield "zookeeper.enabled is off, so ZooKeeper clients cannot connect"


def digest_requirements(staging: Staging) -> Iterator[str]:
    """Name the hash algorithms that digest ACLs need. The operator must check them, because
    ZooKeeper's protocol does not reveal the target's algorithm."""

    def requirement(entry: Acl, _: tuple[Acl, ...]) -> str:
        if entry.scheme != "digest":
            return ""
        if not (algorithms := _algorithms_of(entry.id)):
            return "coord does not support its hash"
        return f"it works only if the target hashes passwords with {' or '.join(algorithms)}"

    return _acl_problems(staging, requirement)


def lockouts_in_zookeeper(staging: Staging) -> Iterator[str]:
    """Warn of sasl ACL entries, which match any kind of login in coord but only SASL in ZooKeeper.

    If any ACL has a digest entry with the same user name, that user probably logs in with `addauth
    digest`. Such a user gets a warning if it would lose access. The other users share one note.
    """
    entries = {it for packed in staging.acls() for it in decoded_acl(packed)}
    digest_names = {it.id.partition(":")[0] for it in entries if it.scheme == "digest"}

    def lockout(entry: Acl, acl: tuple[Acl, ...]) -> str:
        if entry.scheme != USER or entry.id not in digest_names:
            return ""
        digests = [it for it in acl if it.scheme == "digest" and it.id.startswith(f"{entry.id}:")]
        if _keeps_access(acl, entry, [(it.scheme, it.id) for it in digests]):
            return ""
        return (
            f"in ZooKeeper, a client that sends `addauth digest` as {entry.id} does not match that"
            " entry: run `coord acl set` on these znodes with all the entries that `coord acl get`"
            f" shows, because it replaces the ACL, and `$(coord acl digest {shlex.quote(entry.id)}"
            "):PERMISSIONS`. Give `coord acl digest` ZooKeeper's digestAlg as --algorithm if that"
            " is not SHA-1. Then export again to an empty destination"
        )

    yield from (f"warning: {it}" for it in _acl_problems(staging, lockout))
    if any(it.scheme == USER and it.id not in digest_names for it in entries):
        yield (
            "note: in ZooKeeper, only clients that log in with SASL match sasl ACL entries. Those"
            " that use `addauth digest`, a token or a certificate need digest or x509 entries"
        )


def _special_names(staging: Staging, users: Users, config: Config) -> Iterator[str]:
    """Warn of users who lose access because, in ZooKeeper, they may match sasl ACL entries for
    other names."""

    def lost_names(user: str) -> set[str]:
        """The names in the sasl entries that grant more than ``user`` has on the same znode."""
        return {
            entry.id
            for acl in map(decoded_acl, staging.acls())
            for entry in acl
            if entry.scheme == USER and not _keeps_access(acl, entry, [(USER, user)])
        }

    if users.roles.get("super") == ROLE and lost_names("super"):
        yield (
            "user super matches every sasl ACL entry in ZooKeeper, but only sasl:super in coord:"
            " if it needs other users' znodes, pass `--admin super`, which overrides all ACLs"
        )
    auth = config.auth
    rules = parse_rules(auth.kerberos_rules)
    naming = Naming(rules, auth.kerberos_remove_host, auth.kerberos_remove_realm)
    for name, role in users.roles.items():
        # Use the name's realm as the default realm, because ZooKeeper's default is unknown.
        short = naming.name_of(name, name.rpartition("@")[2])
        if short != name and role == ROLE and short in lost_names(name):
            yield (
                f"user {name} may be sasl:{short} in ZooKeeper, but coord shortens only Kerberos"
                f" names: first add sasl:{name} to the ACLs that name sasl:{short}"
            )


def _acl_problems(
    staging: Staging, problem_of: Callable[[Acl, tuple[Acl, ...]], str]
) -> Iterator[str]:
    counts: Counter[tuple[str, str]] = Counter()
    examples: dict[tuple[str, str], bytes] = {}
    for packed, count, path in staging.acl_uses():
        acl = decoded_acl(packed)
        for found in {(_name(it), text) for it in acl if (text := problem_of(it, acl))}:
            counts[found] += count
            examples[found] = min(path, examples.get(found, path))
    for (name, problem), count in sorted(counts.items()):
        yield f"{name} is in the ACL of {_some(count, examples[name, problem])}, but {problem}"


def _name(entry: Acl) -> str:
    """Name an entry in a warning. A digest id is hidden, because it holds a password hash."""
    return "a digest id" if entry.scheme == "digest" else f"{entry.scheme}:{entry.id}"


def _problem(entry: Acl, acl: tuple[Acl, ...], users: Users, config: Config) -> str:
    """Why the entry's clients would lose access, and the remedy. Empty if no reason is known."""
    if entry.scheme == "world":
        return ""
    if entry.scheme == "digest":
        problem = _digest_problem(entry.id, config.zookeeper.digest_algorithm)
        return problem or _clash_with_user(entry, acl, users, config)
    if entry.scheme == "ip":
        return "" if is_network(entry.id) else "coord cannot read that address: change the ACLs"
    if entry.scheme == X509:
        modes = {"tls.clients": config.tls.clients, "tls.client_auth": config.tls.client_auth}
        off = " and ".join(key for key, mode in modes.items() if mode == "off")
        return f"this configuration takes no client certificates: set {off}" if off else ""
    if entry.scheme == USER:
        if config.auth.keytab or entry.id in users.roles:
            return ""
        return (
            "no such user is imported, so its clients will be refused and lose their sessions:"
            f" {_USE_JAAS}, or set auth.keytab for Kerberos"
        )
    return f"coord has no scheme {entry.scheme}: change the ACLs first"


def _clash_with_user(entry: Acl, acl: tuple[Acl, ...], users: Users, config: Config) -> str:
    """Describe a digest entry's clash with an imported user of the same name, if any.

    Unlike ZooKeeper, coord treats `addauth digest` with a user's name as a login to that
    account, so the client no longer matches the digest entry. Adding a sasl entry to the ACLs is no
    remedy, because the client's new znodes would still lack it.
    """
    name = entry.id.partition(":")[0]
    if name not in users.roles:
        return ""
    if entry.id not in users.digest_ids:
        problem = "a user with another password, so that digest login will be refused"
    elif users.roles[name] == ADMIN_ROLE or _keeps_access(acl, entry, [(USER, name)]):
        return ""
    else:
        problem = "a user, who has no digest identity"
    also = f". If its clients use no SASL at all, {ADMIT_ALL}" if config.auth.required else ""
    return (
        f"{name} becomes {problem}. If no client logs in as {name} with SASL, leave that user out"
        f" of a copy of the JAAS file{also}. If SASL clients need the user, first give the digest"
        " clients and their ACL entries another name"
    )


def _keeps_access(acl: tuple[Acl, ...], entry: Acl, identities: list[tuple[str, str]]) -> bool:
    """Whether, under ``acl``, ``identities`` have every permission that ``entry``'s id has."""
    return all(
        acl_allows(ROOT, acl, it, tuple(identities))
        for it in (READ, WRITE, CREATE, DELETE, ADMIN)
        if acl_allows(ROOT, acl, it, ((entry.scheme, entry.id),))
    )


def _algorithms_of(digest_id: str) -> tuple[str, ...]:
    try:
        hashed = base64.b64decode(digest_id.partition(":")[2], validate=True)
    except ValueError:
        return ()
    return _ALGORITHMS_BY_HASH_BYTES.get(len(hashed), ())


def _digest_problem(digest_id: str, configured: str) -> str:
    algorithms = _algorithms_of(digest_id)
    if configured in algorithms:
        return ""
    if not algorithms:
        return "coord does not support its hash: change the ACLs first"
    return (
        f"its password was hashed with {' or '.join(algorithms)}, and zookeeper.digest_algorithm"
        f" is {configured}: set it to ZooKeeper's digestAlg on every server"
    )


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
