"""Serves reads from the applied tree and tracks read rounds and paged listings.

All linearizable reads of one event loop iteration join one round and share its ReadIndex. Round ids
increase. Confirming a round confirms all earlier ones, because its read index was taken later.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model import authorization
from coord.model import requests as rq
from coord.model.acl import ADMIN, READ, UnloadedAclError, needs_steps, unpack
from coord.model.errors import (
    CoordError,
    ListingExpiredError,
    NoNodeError,
    StorageError,
)
from coord.model.limits import PAGE_CHILDREN_MAX, PINNED_LISTING_MS_MAX, PINNED_LISTINGS_MAX
from coord.model.znode import Stat
from coord.node.gateway.listings import LISTED_BETWEEN, LISTED_BYTES_AT_ONCE, NAME_WORK
from coord.node.gateway.short_listings import ShortListings

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.core.driver import Driver
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.limit_hits import LimitHits
    from coord.node.ports import Clock
    from coord.node.time_slices import TimeSlices
    from coord.store.query.reader import TreeReader
    from coord.watch.registry import WatchRegistry

READ_WORK: Final = 8
GET_ACL_WORK: Final = 12
ACL_ENTRY_WORK: Final = 4
LONG_ACL_BYTES: Final = 128 * 1_024
"""A getACL of a larger record runs in time slices."""
PINNED_LIFETIME_MS: Final = 60_000
"""A paged listing that keeps asking for pages ends after this long."""


class ReadRounds:
    """Which linearizable rounds are asked for, started and confirmed."""

    def __init__(self) -> None:
        self.next_id = 1
        self.confirmed = 0
        self.is_wanted = False
        """Reads wait for a round that has not been started."""

    def join(self) -> int:
        """The round a read that arrived just now belongs to."""
        self.is_wanted = True
        return self.next_id

    def start(self, driver: Driver) -> bool:
        """Start the joined round; False if it could not be started (no leader): ask again."""
        if not self.is_wanted:
            return True
        if not driver.read_index(self.next_id):
            return False
        self.is_wanted = False
        self.next_id += 1
        return True

    def retry(self) -> None:
        """Outstanding rounds are void: everything waiting is covered by a new one, whose id is
        larger than theirs."""
        self.is_wanted = True


class _Pin(NamedTuple):
    reader: TreeReader
    idle_until_ms: int
    end_ms: int


class Pages:
    """The pinned trees of paged listings: at most 16, each until it is unused for 2 s."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pinned: dict[tuple[int, str, int], _Pin] = {}

    def first(self, session: int, path: str, reader: TreeReader) -> None:
        """Pin the current tree for the pages to come."""
        self.expire()
        self.done(session, path, reader.revision)
        if len(self._pinned) >= PINNED_LISTINGS_MAX:
            self._make_room()
        now_ms = self._clock.monotonic_ms()
        pin = _Pin(reader.pin(), now_ms + PINNED_LISTING_MS_MAX, now_ms + PINNED_LIFETIME_MS)
        self._pinned[session, path, reader.revision] = pin

    def _make_room(self) -> None:
        """End the oldest listing of who has most: nobody can keep the others from theirs."""
        greedy = Counter(session for session, _, _ in self._pinned).most_common(1)[0][0]
        self.done(*next(key for key in self._pinned if key[0] == greedy))

    def next(self, session: int, path: str, revision: int) -> TreeReader:
        """The tree the first page was read from."""
        self.expire()
        pin = self._pinned.get((session, path, revision))
        if pin is None:
            raise ListingExpiredError(f"the listing of {path} at revision {revision} has expired")
        until_ms = min(pin.end_ms, self._clock.monotonic_ms() + PINNED_LISTING_MS_MAX)
        self._pinned[session, path, revision] = _Pin(pin.reader, until_ms, pin.end_ms)
        return pin.reader

    def done(self, session: int, path: str, revision: int) -> None:
        """The last page was served."""
        pin = self._pinned.pop((session, path, revision), None)
        if pin is not None:
            pin.reader.close()

    def expire(self) -> None:
        """Close what is past its time."""
        now_ms = self._clock.monotonic_ms()
        for key in [key for key, pin in self._pinned.items() if pin.idle_until_ms <= now_ms]:
            self.done(*key)

    def close(self) -> None:
        """Close all: the tree underneath is going."""
        for key in list(self._pinned):
            self.done(*key)


class ReadServer:
    """Turns a read into its reply, from the state applied on this node."""

    def __init__(self, reader: TreeReader, watches: WatchRegistry, clock: Clock) -> None:
        self.reader = reader
        self.pages = Pages(clock)
        self.serve_in_turns: Callable[[Connection, int, Any], None]
        """Answers for a large directory, value or ACL, in a while."""
        self.slices: TimeSlices
        self.limit_hits: LimitHits
        self.postpone: Callable[[Connection, int, Any], None]
        """Queues a request that found the budget spent."""
        self.hold: Callable[[Connection, int, Any], bool] | None = None
        """Set while replies are sent ahead of apply. Returns True if it has queued the read."""
        self._watches = watches
        self._short = ShortListings()
        self._table: dict[type, Callable[[Connection, Any], tuple[Any, ...]]] = {
            rq.GetAcl: self._get_acl,
            rq.Sync: self._sync,
        }

    def check_readable(self, conn: Connection, path: str) -> bytes:
        """The packed Stat. Raises NoNodeError, NoAuthError."""
        authorization.require_role(path, READ, conn.identities_here)
        stat = self.reader.stat(path)
        if stat is None:
            raise NoNodeError(f"znode {path} does not exist")
        self.check(conn, self.reader, path, READ)
        return stat

    def may_read(self, conn: Connection, path: str) -> bool:
        """READ on a node that exists; True for one that does not."""
        return authorization.may_read(self.reader, path, conn.identities_here)

    def serve(self, conn: Connection, xid: int, request: Any) -> bytes | None:
        """The reply frame; refusals become error replies. None: the connection is held until the
        reply has left."""
        slices = self.slices
        if slices.left <= 0:
            self.postpone(conn, xid, request)
            return None
        slices.left -= READ_WORK
        if self.hold is not None and self.hold(conn, xid, request):
            return None
        kind = type(request)
        try:
            if kind is rq.Get:
                body = self.get(conn, request, True)
            elif kind is rq.Children:
                body = self._list_at_once(conn, request)
            elif kind is rq.Exists:
                body = self.exists(conn, request, True)
            else:
                body = self._table[kind](conn, request)
        except UnloadedAclError:
            body = ()
        except StorageError:
            raise
        except CoordError as error:
            self.limit_hits.refused(conn, error)
            return conn.codec.error(xid, self.reader.revision, error)
        if not body:
            self.serve_in_turns(conn, xid, request)
            return None
        return conn.codec.reply(xid, self.reader.revision, body)

    def _list_at_once(self, conn: Connection, request: rq.Children) -> tuple[Any, ...]:
        """The body of a listing's reply; empty if the directory must be read in slices."""
        path, watch, _, after, limit, revision = request
        if after or revision:
            return self._short_page(conn, request)
        reader, stat = self.directory(conn, request, True)
        listing = self._short.cached(path, stat)
        count = Stat.unpack(stat).num_children if listing is None else len(listing.names)
        if count > LISTED_BETWEEN or 0 < limit < count:
            return self._short_page(conn, request)
        if listing is None:
            listing = self._short.read(reader, path)
            if listing is None:
                self.slices.left -= LISTED_BYTES_AT_ONCE >> 9
                return ()
            self.slices.left -= NAME_WORK * (count + 10)
        if watch:
            self._watches.add_once(conn, path, "child")
        self.slices.left -= listing.size >> 9
        names = listing.packed if conn.is_zookeeper else list(listing.names)
        return names, stat, False, reader.revision

    def get(self, conn: Connection, request: rq.Get, is_inline: bool) -> tuple[Any, ...]:
        """The body of a get's reply; empty for a large value if inline. Raises CoordError."""
        path, watch, _ = request
        reader = self.reader
        found = reader.get(path, is_inline)
        if found is None:
            raise NoNodeError(f"znode {path} does not exist")
        if reader.is_restricted:
            self.check(conn, reader, path, READ, is_inline)
        if not found[1]:
            return ()
        if watch:
            self._watches.add_once(conn, path, "data")
        self.slices.left -= len(found[0]) >> 8
        return found

    def exists(
        self, conn: Connection, request: rq.Exists, is_inline: bool = False
    ) -> tuple[Any, ...]:
        """The body of the reply to an exists. Raises CoordError."""
        stat = self.reader.stat(request.path)
        if stat is not None:
            self.check(conn, self.reader, request.path, READ, is_inline)
        if request.watch:
            self._watches.add_once(conn, request.path, "exist" if stat is None else "data")
        if stat is None:
            raise NoNodeError(f"znode {request.path} does not exist")
        return (stat,)

    def _short_page(self, conn: Connection, request: rq.Children) -> tuple[Any, ...]:
        """The body of the reply if the request asks for a short page; otherwise empty."""
        if not 0 < request.limit <= LISTED_BETWEEN:
            return ()
        reader, _ = self.directory(conn, request, True)
        found = reader.children(request.path, request.after, page_size(request))
        assert found is not None, "the znode was found at this revision"
        names, stat, more = found
        self.slices.left -= NAME_WORK * (len(names) + 10)
        return self.listed(conn, request, names, stat, more=more)

    def directory(
        self, conn: Connection, request: rq.Children, is_inline: bool = False
    ) -> tuple[TreeReader, bytes]:
        """The tree to list from, and the znode's packed Stat in it. Raises CoordError."""
        path, reader = request.path, self.reader
        if request.limit and request.revision:
            if reader.stat(path) is not None:
                self.check(conn, reader, path, READ, is_inline)  # The pinned ACL may be old.
            reader = self.pages.next(conn.session, path, request.revision)
        stat = reader.stat(path)
        if stat is None:
            raise NoNodeError(f"znode {path} does not exist")
        self.check(conn, reader, path, READ, is_inline)
        return reader, stat

    def listed(
        self,
        conn: Connection,
        request: rq.Children,
        names: object,
        stat: bytes,
        *,
        more: bool,
    ) -> tuple[Any, ...]:
        """The body of a listing's reply. Sets its watch and pins or releases its tree. Raises
        CoordError."""
        if more and not request.revision:
            self.pages.first(conn.session, request.path, self.reader)
        elif request.limit and request.revision and not more:
            self.pages.done(conn.session, request.path, request.revision)
        if request.watch:
            self._watches.add_once(conn, request.path, "child")
        return (names, stat, more, request.revision or self.reader.revision)

    def _get_acl(self, conn: Connection, request: rq.GetAcl) -> tuple[Any, ...]:
        self.slices.left -= GET_ACL_WORK
        record = self.reader.record(request.path)
        is_long = record is not None and len(record) > LONG_ACL_BYTES
        return () if is_long else self.get_acl(conn, request, True)

    def get_acl(
        self, conn: Connection, request: rq.GetAcl, is_inline: bool = False
    ) -> tuple[Any, ...]:
        """The body of a getACL's reply. Raises CoordError."""
        found = self.reader.acl(request.path)
        if found is None:
            raise NoNodeError(f"znode {request.path} does not exist")
        if self.reader.is_restricted:
            self.check(conn, self.reader, request.path, READ | ADMIN, is_inline)
            who = conn.identities_here
            return authorization.visible_acl(self.reader, request.path, found[0], who), found[1]
        return found

    def _sync(self, conn: Connection, request: rq.Sync) -> tuple[Any, ...]:
        del conn
        return (request.path,)

    def check(
        self, conn: Connection, reader: TreeReader, path: str, wanted: int, is_inline: bool = False
    ) -> None:
        """Check the ACL of ``path``, right after ``reader`` found it. Raises NoAuthError.

        With ``is_inline``, an ACL that must be loaded in steps raises UnloadedAclError.
        """
        if reader.is_restricted:
            packed = reader.packed_acl(path)
            assert packed is not None, "the znode was found in the same transaction"
            if is_inline and needs_steps(packed):
                self.slices.left -= len(packed) >> 8
                raise UnloadedAclError(packed)
            acl = unpack(packed)
            self.slices.left -= ACL_ENTRY_WORK * len(acl)
            authorization.require(path, acl, wanted, conn.identities_here)


def page_size(request: rq.Children) -> int:
    """The most names that the reply may hold; 0 for all."""
    return min(request.limit, PAGE_CHILDREN_MAX)
