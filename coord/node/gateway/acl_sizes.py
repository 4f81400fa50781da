"""Remembers which znodes have a long ACL, so that admission can count it as part of a write.

History stores the ACL with every change, so a write of one byte can store a megabyte. The sizes
come from applied changes, because a lookup in the tree would slow down every write. A znode is
therefore unknown until its first change after the server has started.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.limits import KIB

if TYPE_CHECKING:
    from coord.model.events import Change

SHORT_BYTES_MAX: Final = 16 * KIB
ZNODES_MAX: Final = 10_000
OPERATIONS_MEASURED: Final = 100
"""Of a transaction. One with more is a large write anyway."""


class AclSizes:
    """The sizes of the long ACLs of the most recently changed znodes."""

    def __init__(self) -> None:
        self.known: dict[int, int] = {}
        """By the hash of the path, which can itself be long."""

    def on_applied(self, changes: list[Change]) -> None:
        """Record the ACLs that the changed znodes now have."""
        known = self.known
        for change in changes:
            if known:
                known.pop(hash(change.path), None)
            if len(change.acl) > SHORT_BYTES_MAX and change.stat is not None:
                known[hash(change.path)] = len(change.acl)
                if len(known) > ZNODES_MAX:
                    del known[next(iter(known))]

    def stored_by(self, request: Any) -> int:
        """Bytes of long ACLs that a write will store although it does not carry them."""
        some = request.operations[:OPERATIONS_MEASURED] if type(request) is rq.Multi else [request]
        paths = [it.path for it in some if type(it) is rq.Set or type(it) is rq.Delete]
        return sum([self.known.get(hash(path), 0) for path in paths])
