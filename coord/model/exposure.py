"""Decides whether one ACL leaves a znode more open than another. No I/O.

A znode's ACL does not protect its children, so a permitted write can still expose data.
"""

from __future__ import annotations

from collections.abc import Sequence

from coord.model.acl import Acl


def newly_granted(acl: Sequence[Acl], than: Sequence[Acl]) -> list[Acl]:
    """Return what ``acl`` grants and the ACL ``than`` does not, as ACL entries.

    Identities are compared by name, so an ``ip`` entry counts as new even inside a network that
    ``than`` admits. Entries of the scheme ``auth``, which means the writer, are omitted.
    """
    before: dict[tuple[str, str], int] = {}
    for perms, scheme, name in than:
        before[scheme, name] = before.get((scheme, name), 0) | perms
    everyone = before.get(("world", "anyone"), 0)
    return [
        Acl(new, scheme, name)
        for perms, scheme, name in acl
        if scheme != "auth" and (new := perms & ~(everyone | before.get((scheme, name), 0)))
    ]
