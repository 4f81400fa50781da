"""Builds the listing of a subtree that a client can request at the start of a watch stream.

Requests with the same path and options can share one listing. A listing is built in steps and
yields to the event loop between them. If it needs more than one step, it reads a pinned tree, which
is a view that stays at one revision. If the subtree changes meanwhile, the stream replays those
changes from history.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from weakref import WeakSet

from coord.model.acl import READ, unpack
from coord.model.authorization import allows, may_read
from coord.model.errors import NoAuthError, NoNodeError, TooLargeError
from coord.model.limits import MIB
from coord.model.paths import ROOT
from coord.model.steps import Steps, advance
from coord.model.znode import Stat

if TYPE_CHECKING:
    from collections.abc import Sequence

    from coord.model.acl import Acl
    from coord.model.authorization import Who
    from coord.model.events import Change
    from coord.model.requests import ListWatch
    from coord.node.gateway.base.connection import Connection
    from coord.store.query.reader import TreeReader

LIST_ENTRIES_MAX: Final = 10_000
LIST_BYTES_MAX: Final = 1 * MIB
ENTRIES_AT_ONCE: Final = 400
SHARED_ACL_ENTRIES_MAX: Final = 4
PINNED_MAX: Final = 4
"""The most listings that may be in progress at once. Each pins a tree. At this limit, a request
that needs a new listing first helps to finish the oldest one."""
KEPT_MAX: Final = 8
_SYSTEM: Final = "/zookeeper"


class Subtree:
    """A listing of the znodes in a subtree that ``who`` may read, as of ``revision``."""

    def __init__(self, reader: TreeReader, request: ListWatch, who: Who) -> None:
        self.revision = reader.revision
        self.entries: list[tuple[str, bytes | None, bytes]] = []
        self.is_current = True
        """Whether the subtree is known to be unchanged since ``revision``."""
        self.is_done = False
        self.is_too_large = False
        self.is_pinned = False
        self.is_idle = False
        self._reader = reader
        self._request = request
        self._who = who
        self._acls: list[tuple[Acl, ...]] = []
        self._entered: dict[str, bool] = {}
        """Cached read permissions, by path. Each page of the listing rechecks the ancestors of the
        znode at which it resumes. Without the cache, that would be slow for long ACLs."""
        self._is_private = False
        """Whether the listing cannot be shared with other identities, because it omits unreadable
        znodes or has ACLs that are too long to check again."""
        self._steps = self._build()

    def step(self) -> None:
        """Take one step of the listing. No log entry may be applied between the constructor and the
        first step, because that step reads the live tree and only then pins it."""
        self.is_idle = False
        if not advance(self._steps):
            self._finish()
        elif not self.is_pinned:
            self._reader, self.is_pinned = self._reader.pin(), True

    def abandon(self) -> None:
        """Release the pinned tree. A request that still waits for this listing starts another."""
        self.is_current, self.revision = False, -1
        self._finish()

    def _finish(self) -> None:
        self.is_done = True
        self._steps.close()
        if self.is_pinned:
            self._reader.close()

    def suits(self, who: Who, since: int) -> bool:
        """Whether the listing is known to hold just the znodes that ``who`` may read. ``since`` is
        the revision at which the server began serving the request."""
        if who == self._who:
            return not self._is_private or self.revision >= since
        pairs = zip(self.entries, self._acls, strict=True)
        return not self._is_private and all(allows(it[0], acl, READ, who) for it, acl in pairs)

    def update(self, changes: Sequence[Change]) -> None:
        path = self._request.path
        below = path + "/"
        # The znodes below /zookeeper that record quota usage change without appearing in
        # ``changes``, so a listing that may include those znodes is assumed to be outdated.
        if path == ROOT or path.startswith(_SYSTEM):
            self.is_current = False
        elif self.is_current:
            self.is_current = not any(
                it.path == path or it.path.startswith(below) for it in changes
            )

    def _build(self) -> Steps[None]:
        request = self._request
        room = LIST_ENTRIES_MAX + (not request.recursive)
        size, after, more = 0, "", True
        while more:
            if after:
                yield
            page, more = self._reader.look(request.path, after, ENTRIES_AT_ONCE, self._enters)
            for path, stat in page:
                packed = self._reader.packed_acl(path)
                assert packed is not None, "the znode was listed at this revision"
                yield from self._reader.acl_loader.load(packed)
                size += self._add(path, stat, unpack(packed))
            room -= len(page)
            if room < 0 or size > LIST_BYTES_MAX:
                self.is_too_large = True
                return
            after = page[-1][0] if more else ""
        if request.with_values:
            yield from self._read_values()

    def _add(self, path: str, stat: bytes, acl: tuple[Acl, ...]) -> int:
        """Add a znode if it is readable. Return the estimated bytes added to the reply."""
        # Filter first: the size limit must not reveal the size of a protected value.
        is_readable = allows(path, acl, READ, self._who)
        self._is_private |= not is_readable or len(acl) > SHARED_ACL_ENTRIES_MAX
        if not is_readable:
            return 0
        self.entries.append((path, None, stat))
        self._acls.append(() if self._is_private else acl)
        return len(path) + 80 + (Stat.unpack(stat).data_length if self._request.with_values else 0)

    def _read_values(self) -> Steps[None]:
        for at, (path, _, stat) in enumerate(self.entries):
            if at and not at % ENTRIES_AT_ONCE:
                yield
            found = self._reader.get_with_acl(path)
            assert found is not None, "the znode was listed at this revision"
            self.entries[at] = (path, found[0], stat)
            # Reading the value also read the znode's ACL, which is slow if the ACL is long. Pass
            # the ACL to the loader, which adds up such costs and yields when they are high.
            if found[2]:
                yield from self._reader.acl_loader.load(found[2])

    def _enters(self, path: str) -> bool:
        if not self._request.recursive:
            return path == self._request.path
        if path not in self._entered:
            self._entered[path] = may_read(self._reader, path, self._who)
        return self._entered[path]


class Subtrees:
    """Builds listings, and lets requests share the recent ones that take more than one step."""

    def __init__(self) -> None:
        self._reader: TreeReader | None = None
        self._shared: dict[ListWatch, Subtree] = {}
        self._unfinished: list[Subtree] = []
        self._live: WeakSet[Subtree] = WeakSet()
        """The listings that took more than one step and are still in use. ``update`` reports
        applied changes to them."""

    def build(
        self, reader: TreeReader, request: ListWatch, conn: Connection, since: int
    ) -> Steps[Subtree]:
        """Return a listing that includes all changes up to revision ``since``.

        Raises NoNodeError, NoAuthError or TooLargeError.
        """
        unsuitable = None
        while True:
            yield from reader.load_acl(request.path)
            self._follow(reader)
            who = conn.identities_here
            _check_root(reader, request.path, who)
            found = self._shared.get(request)
            if found is None or found is unsuitable or not _reflects(found, since):
                if len(self._unfinished) >= PINNED_MAX:
                    self._step(self._unfinished[0])
                    yield
                    continue
                found = self._begin(reader, request, who)
            while not found.is_done:
                yield
                self._step(found)
            if _reflects(found, since) and found.suits(who, since):
                break
            unsuitable = found
            yield
        if found.is_too_large:
            raise TooLargeError(
                f"{request.path} has more than {LIST_ENTRIES_MAX} znodes or 1 MiB below it; list"
                " it in pages and open a watch from the listing's revision"
            )
        return found

    def update(self, changes: Sequence[Change]) -> None:
        """Mark the listings that ``changes`` make outdated. Every applied change must be passed."""
        if self._reader is not None:
            for listing in self._live:
                listing.update(changes)

    def expire(self) -> None:
        """Drop finished listings. Abandon a listing that has taken no step since the last call."""
        for listing in self._unfinished:
            if listing.is_idle:
                listing.abandon()
            listing.is_idle = True
        self._unfinished = [it for it in self._unfinished if not it.is_done]
        self._shared = {key: it for key, it in self._shared.items() if not it.is_done}
        if not self._live:
            self._reader = None

    def _follow(self, reader: TreeReader) -> None:
        """Drop all listings if a snapshot was installed, which replaces the reader without a call
        of ``update``."""
        if reader is not self._reader:
            self._reader = reader
            for listing in self._live:
                listing.abandon()
            self._unfinished.clear()
            self._shared.clear()

    def _begin(self, reader: TreeReader, request: ListWatch, who: Who) -> Subtree:
        listing = Subtree(reader, request, who)
        listing.step()
        if not listing.is_done:
            self._unfinished.append(listing)
            self._live.add(listing)
            self._shared.pop(request, None)
            self._shared[request] = listing
            if len(self._shared) > KEPT_MAX:
                del self._shared[next(iter(self._shared))]
        return listing

    def _step(self, listing: Subtree) -> None:
        if not listing.is_done:
            listing.step()
        self._unfinished = [it for it in self._unfinished if not it.is_done]


def _reflects(listing: Subtree, since: int) -> bool:
    return listing.is_current or listing.revision >= since


def _check_root(reader: TreeReader, path: str, who: Who) -> None:
    if reader.stat(path) is None:
        raise NoNodeError(f"znode {path} does not exist")
    if not may_read(reader, path, who):
        raise NoAuthError(f"the ACL of {path} does not allow listing it")
