"""Serves multiRead, ephemeral lists, descendant counts, long child lists, whoAmI and auth.

Long requests run in time slices. Auth is handled here so that it takes effect in session order.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.errors import (
    OK,
    CoordError,
    NoAuthError,
    NoNodeError,
    StorageError,
    TooLargeError,
)
from coord.model.limits import MIB, PAGE_CHILDREN_MAX, TXN_OPERATIONS_MAX
from coord.model.znode import Stat
from coord.node.gateway.auth import authenticate
from coord.node.gateway.identity import user_names
from coord.node.gateway.listings import LISTED_AT_ONCE, Listings

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.listings import Listing
    from coord.node.gateway.reads import ReadServer
    from coord.node.gateway.time_slices import Turns
    from coord.node.time_slices import Job

    _Answer = Callable[[Connection, Any], tuple[Any, ...] | None]
    """The body of a reply; None: ask again in the next turn."""

MULTI_READ_BYTES_MAX: Final = 4 * MIB
"""Of all data together; ZooKeeper's clients do not take in more than one."""
READ_AT_ONCE: Final = 100
"""More reads than these have a turn of their own."""
COUNTED_AT_ONCE: Final = 1_000
"""Nodes of a subtree counted before others have a turn: about 2 ms."""
LISTINGS_BEGUN_MAX: Final = 3
"""A directory that changes while it is read in slices is read in one the last time, if that takes
no more than some 50 ms or its client knows no pages."""


class Questions:
    """Answers them for the connections of one node."""

    KINDS: ClassVar[tuple[type, ...]] = (
        rq.MultiRead,
        rq.Ephemerals,
        rq.CountDescendants,
        rq.WhoAmI,
        rq.Auth,
    )

    def __init__(self, reads: ReadServer, turns: Turns, super_digest: str) -> None:
        self.gateway: Responder
        self._reads = reads
        self._turns = turns
        self._super_digest = super_digest
        self._listings = Listings()
        reads.list_in_turns = self._list
        self._table: dict[type, _Answer] = {
            rq.MultiRead: self._multi_read,
            rq.Ephemerals: self._ephemerals,
            rq.WhoAmI: lambda conn, _request: (user_names(conn.identities_here),),
            rq.Auth: self._auth,
        }

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Answer now, or in a while what takes long; nothing overtakes the answer."""
        kind = type(request)
        if kind is rq.CountDescendants:
            self._turns.add(conn, self._counting(conn, xid, request.path))
        elif kind is rq.MultiRead and self._takes_long(request.reads):
            self._turns.add(conn, lambda: self._answer(conn, xid, request, self._multi_read))
        else:
            self._answer(conn, xid, request, self._table[kind])

    def _answer(self, conn: Connection, xid: int, request: Any, answer: _Answer) -> bool:
        """False: there is none yet."""
        try:
            body = answer(conn, request)
        except StorageError:
            raise
        except CoordError as error:
            self.gateway.refuse(conn, xid, error)
            if type(request) is rq.Auth and conn.is_zookeeper:
                self.gateway.close(conn)
        else:
            if body is None:
                return False
            self.gateway.send(conn, conn.codec.reply(xid, self._reads.reader.revision, body))
        return True

    def _takes_long(self, reads: tuple[rq.Get | rq.Children, ...]) -> bool:
        return len(reads) > READ_AT_ONCE or any(
            type(read) is rq.Children and self._reads.is_large(read) for read in reads
        )

    def _multi_read(self, conn: Connection, request: rq.MultiRead) -> tuple[Any, ...]:
        if len(request.reads) > TXN_OPERATIONS_MAX:
            raise TooLargeError(f"a multiRead can have at most {TXN_OPERATIONS_MAX} reads")
        results: list[tuple[Any, ...]] = []
        size = 0
        for read in request.reads:
            try:
                body = self._reads.read(conn, read)
            except StorageError:
                raise
            except CoordError as error:
                results.append((error.code,))
                continue
            size += _bytes_of(read, body)
            if size > MULTI_READ_BYTES_MAX:
                raise TooLargeError("multiRead results exceed 4 MiB; request fewer znodes")
            results.append((OK, *body))
        return tuple(results)

    def _ephemerals(self, conn: Connection, request: rq.Ephemerals) -> tuple[Any, ...]:
        owned = self._reads.reader.owners(conn.session)
        return ([path for path in owned if path.startswith(request.prefix)],)

    def _auth(self, conn: Connection, request: rq.Auth) -> tuple[Any, ...]:
        authenticate(conn, request, self._super_digest)
        return ()

    def _list(self, conn: Connection, xid: int, request: rq.Children) -> None:
        answer = self._listing()
        self._turns.add(conn, lambda: self._answer(conn, xid, request, answer))

    def _listing(self) -> _Answer:
        """Reads a slice each time it is called, and begins again if names have come or gone."""
        listing: Listing | None = None
        begun = 0

        def read_on(conn: Connection, request: rq.Children) -> tuple[Any, ...] | None:
            nonlocal listing, begun
            packed = self._reads.check_readable(conn, request.path)
            stat = Stat.unpack(packed)
            if listing is None or not listing.is_of(stat):
                listing = self._listings.current(request.path, stat)
                begun += 1
            is_last = begun >= LISTINGS_BEGUN_MAX
            if is_last and stat.num_children > PAGE_CHILDREN_MAX and not conn.is_zookeeper:
                raise TooLargeError(f"{request.path} is large and keeps changing; list it in pages")
            limit = 0 if is_last else LISTED_AT_ONCE
            if not listing.read_on(self._reads.reader, limit):
                return None
            names = listing.names
            if request.after:
                names = names[bisect_right(names, request.after) :]
            return self._reads.listed(conn, request, names, packed, more=False)

        return read_on

    def _counting(self, conn: Connection, xid: int, path: str) -> Job:
        """What changes between two slices may count or not."""
        last, counted = "", -1  # The node itself is not below itself.

        def count() -> bool:
            nonlocal last, counted
            reader = self._reads.reader
            try:
                if not last:
                    self._reads.check_readable(conn, path)
            except (NoNodeError, NoAuthError) as error:
                self.gateway.refuse(conn, xid, error)
                return True
            last, found = reader.count(path, last, COUNTED_AT_ONCE)
            counted += found
            if found == COUNTED_AT_ONCE:
                return False
            self.gateway.send(conn, conn.codec.reply(xid, reader.revision, (counted,)))
            return True

        return count


def _bytes_of(read: rq.Get | rq.Children, body: tuple[Any, ...]) -> int:
    """About what an answer takes on the wire."""
    if type(read) is rq.Get:
        return len(body[0]) + 100
    return sum(map(len, body[0])) + 8 * len(body[0]) + 100
