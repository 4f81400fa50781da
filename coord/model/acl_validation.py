"""Validates the ACL of a write and brings it into its stored form.

The state machine uses these rules for inherited ACLs, so changing a result or a message requires a
new feature level.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence

from coord.model.acl import LOADED_AT_ONCE, OPEN, PERSONAL, Acl, Identity
from coord.model.limits import ACL_ENTRIES_MAX
from coord.model.networks import is_network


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
        elif is_valid_entry(entry):
            kept.append(entry)
        else:
            return f"{entry.scheme[:32]}:{entry.id[:64]} is not a valid ACL identity"
        if len(kept) > ACL_ENTRIES_MAX:
            return f"an ACL can have at most {ACL_ENTRIES_MAX} entries after auth is expanded"
    return tuple(dict.fromkeys(kept) if has_auth and not is_zookeeper else kept)


def is_valid_entry(entry: Acl) -> bool:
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
