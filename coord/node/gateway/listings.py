"""Reads long child lists in slices and caches them for all connections.

When a child list changes, all its watchers tend to request it at the same moment.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model.limits import MIB
from coord.store.query.reader import check_count

if TYPE_CHECKING:
    from coord.model.znode import Stat
    from coord.store.query.reader import TreeReader

LISTED_AT_ONCE: Final = 2_000
"""Names read before others have a turn: about 10 ms."""
LISTED_BETWEEN: Final = 200
"""Names read at once, between two other requests: about 1 ms. One read may bring hundreds."""
LISTINGS_KEPT: Final = 8
LISTING_BYTES_KEPT: Final = 32 * MIB
"""Of all together, but for the newest."""
_STR_BYTES: Final = 60
"""What a name takes beside its letters."""


class Listing:
    """``names`` in the directory ``path``, as far as they have been read. Whoever gets the list
    does not change it."""

    def __init__(self, path: str, stat: Stat) -> None:
        self.names: list[str] = []
        self.is_complete = False
        self.size = 0
        """About the bytes that they take."""
        self._path = path
        self._version = stat.czxid, stat.pzxid
        self._count = stat.num_children

    def is_of(self, stat: Stat) -> bool:
        """No name has come or gone since it was begun."""
        return (stat.czxid, stat.pzxid) == self._version

    def read_on(self, reader: TreeReader, limit: int) -> bool:
        """Read ``limit`` names more (0: all that are left); True: these are all.

        Only while ``is_of`` holds. Raises CorruptionError.
        """
        if not self.is_complete:
            found = reader.children(self._path, self.names[-1] if self.names else "", limit)
            assert found is not None, "the znode's Stat was read at this revision"
            names, _, more = found
            self.names += names
            self.size += sum(map(len, names)) + _STR_BYTES * len(names)
            self.is_complete = not more
            if not more:
                check_count(self._path, self._count, len(self.names))
        return self.is_complete


class Listings:
    """Those asked for lately."""

    def __init__(self) -> None:
        self._kept: dict[str, Listing] = {}
        """By path, the newest last."""

    def current(self, path: str, stat: Stat) -> Listing:
        """What has been read of the directory as it is now, by whomever."""
        listing = self._kept.pop(path, None)
        if listing is None or not listing.is_of(stat):
            listing = Listing(path, stat)
        while len(self._kept) >= LISTINGS_KEPT or self._size() > LISTING_BYTES_KEPT:
            del self._kept[next(iter(self._kept))]
        self._kept[path] = listing
        return listing

    def _size(self) -> int:
        return sum(listing.size for listing in self._kept.values())
