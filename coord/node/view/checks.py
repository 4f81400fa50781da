"""Decides what one client may read, decoding long ACLs in steps.

The tree can change at every ``yield``. ``acl`` and ``decide`` do not yield after their last look at
the tree, so their results still hold for a read that follows at once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model import authorization
from coord.model.acl import READ, UNPACED_BYTES_MAX, needs_steps, unpack
from coord.model.limits import KIB
from coord.model.steps import Steps
from coord.model.znode import Stat

if TYPE_CHECKING:
    from coord.node.gateway.base.tree import CurrentTree
    from coord.store.query.history import JournalReader

STEP_WORK: Final = 250
"""The default work budget of one step. A unit is roughly the cost of visiting one znode, or of
reading one change or one KiB of data."""
LOOKUP_WORK: Final = 4
"""The work of finding a znode by its path."""
USUAL_ACLS: Final = 8
"""The number of distinct ACLs between UNPACED_BYTES_MAX and 1 KiB that a request may decode without
yielding. The tree can change at a yield, so this lets a request read a typical lock or queue at one
revision."""
_LOADS_MAX: Final = 3
"""After this many attempts to load a znode's ACL in steps, it is decoded without yielding. Without
this limit, a client that keeps replacing the ACL could stall a request for ever."""


class Checks:
    """Checks permissions for one set of identities, and counts the work done."""

    def __init__(self, tree: CurrentTree, who: authorization.Who) -> None:
        self.tree = tree
        self.who = who
        self.work = 0
        self.pause_at = STEP_WORK
        """The value of ``work`` at which the current step ends."""
        self._usual: set[bytes] = set()
        self._decided: dict[str, tuple[object, bool]] = {}
        """Cached slow decisions: path → (the ACL's ``_version``, whether the client may read)."""

    def journal(self) -> JournalReader:
        """The retained history, valid until the next ``yield``."""
        return self.tree.reader.journal()

    def spend(self, work: int) -> Steps[None]:
        self.work += work
        if self.work >= self.pause_at:
            self.pause_at = self.work + STEP_WORK
            yield

    def load(self, packed: bytes) -> Steps[None]:
        """Prepare to check a stored ACL. This may yield, unless the ACL is short or falls within
        the USUAL_ACLS allowance."""
        if UNPACED_BYTES_MAX < len(packed) <= KIB and len(self._usual) < USUAL_ACLS:
            self._usual.add(packed)
        if len(packed) > KIB or packed not in self._usual:
            yield from self.tree.reader.acl_loader.load(packed)

    def allows(self, path: str, packed: bytes) -> Steps[bool]:
        if len(packed) > UNPACED_BYTES_MAX:
            yield from self.load(packed)
        return authorization.allows(path, unpack(packed), READ, self.who)

    def acl(self, path: str, *, or_last: bool = False) -> Steps[bytes | None]:
        """Load and return a znode's stored ACL, or None if there is no such znode. With
        ``or_last``, return a deleted znode's last ACL if the history retains it."""
        loaded, loads = b"", 0
        while True:
            packed = self.tree.reader.packed_acl(path)
            if packed is None and or_last:
                yield from self.tree.reader.find_last_acl(path)
                packed = self.tree.reader.last_packed_acl(path)
            if packed is None or len(packed) <= UNPACED_BYTES_MAX or loads == _LOADS_MAX:
                return packed
            if packed == loaded and not needs_steps(packed):
                return packed
            loaded, loads = packed, loads + 1
            yield from self.load(packed)

    def decide(self, path: str) -> Steps[bool]:
        """Whether the client may read a znode under its latest ACL. A slow decision is cached until
        the ACL changes, so ``may_read`` stays quick even if the decoded ACL is evicted."""
        if (known := self._known(path)) is not None:
            return known
        packed = (yield from self.acl(path, or_last=True)) or b""
        is_allowed = authorization.allows(path, unpack(packed), READ, self.who)
        if len(packed) > UNPACED_BYTES_MAX or self.tree.reader.stat(path) is None:
            self._decided[path] = self._version(path), is_allowed
        return is_allowed

    def may_read(self, path: str) -> bool:
        """Whether the client may read a znode under its ACL, or under its last one if it was
        deleted. This can be slow unless ``decide`` has preceded it."""
        if (known := self._known(path)) is not None:
            return known
        packed = self.tree.reader.last_packed_acl(path) or b""
        return authorization.allows(path, unpack(packed), READ, self.who)

    def _known(self, path: str) -> bool | None:
        decided = self._decided.get(path)
        return decided[1] if decided and decided[0] == self._version(path) else None

    def _version(self, path: str) -> object:
        """A value that changes when the znode's ACL changes."""
        reader = self.tree.reader
        packed = reader.stat(path)
        if packed is None:
            return reader, reader.last_revision(path)
        stat = Stat.unpack(packed)
        return reader, stat.czxid, stat.aversion
