"""Serves multiRead, ephemeral lists, descendant counts, long child lists and whoAmI.

Long requests run in time slices.
"""

from __future__ import annotations

from functools import partial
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
from coord.model.limits import TXN_HISTORY_BYTES_MAX
from coord.node.gateway.identity import user_names
from coord.node.gateway.listings import Listing
from coord.node.gateway.reads import READ_WORK, page_size
from coord.node.gateway.time_slices import Found
from coord.node.gateway.write_limits import check_operation_count
from coord.protocol.framing import LISTING_FRAME_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.reads import ReadServer
    from coord.node.gateway.time_slices import Turns
    from coord.node.time_slices import Job

    _Answer = Callable[[Connection, Any], tuple[Any, ...] | None]
    """The body of a reply; None: ask again in the next turn."""

READ_AT_ONCE: Final = 100
"""More reads than these have a turn of their own."""
OWNED_AT_ONCE: Final = 2_000
COUNTED_AT_ONCE: Final = 1_000
"""Nodes of a subtree counted before others have a turn: about 2 ms."""


class Questions:
    """Answers them for the connections of one node."""

    KINDS: ClassVar[tuple[type, ...]] = (
        rq.MultiRead,
        rq.Ephemerals,
        rq.CountDescendants,
        rq.WhoAmI,
    )

    def __init__(
        self, reads: ReadServer, turns: Turns, multi_bytes_max: int = TXN_HISTORY_BYTES_MAX
    ) -> None:
        self._multi_bytes_max = multi_bytes_max
        self.gateway: Responder
        self._reads = reads
        self._turns = turns
        self._listings = turns.listings
        reads.list_in_turns = self._list
        reads.slices, reads.postpone = turns.slices, turns.postpone

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Answer now, or in a while what takes long; nothing overtakes the answer."""
        kind = type(request)
        if kind is rq.CountDescendants:
            self._turns.add(conn, self._counting(conn, xid, request.path), request)
        elif kind is rq.Ephemerals:
            self._in_turns(conn, xid, request, self._ephemerals())
        elif kind is not rq.MultiRead:
            self._answer(conn, xid, request, _who_am_i)
        elif self._takes_long(request.reads):
            self._in_turns(conn, xid, request, self._multi_reading())
        elif self._turns.slices.left <= 0:
            self._turns.postpone(conn, xid, request)
        else:
            self._answer(conn, xid, request, partial(self._multi_read, listings={}))

    def _in_turns(self, conn: Connection, xid: int, request: Any, answer: _Answer) -> None:
        self._turns.add(conn, lambda: self._answer(conn, xid, request, answer), request)

    def _answer(self, conn: Connection, xid: int, request: Any, answer: _Answer) -> bool:
        """False: there is none yet."""
        try:
            body = answer(conn, request)
        except StorageError:
            raise
        except CoordError as error:
            self.gateway.refuse(conn, xid, error)
        else:
            if body is None:
                return False
            self.gateway.send(conn, conn.codec.reply(xid, self._reads.reader.revision, body))
        return True

    def _takes_long(self, reads: tuple[rq.Get | rq.Children, ...]) -> bool:
        if len(reads) > READ_AT_ONCE:
            return True
        return not self._reads.can_list_at_once(
            [it.path for it in reads if type(it) is rq.Children]
        )

    def _multi_reading(self) -> _Answer:
        """Reads child lists in slices. They stay current, so the last slice has one revision."""
        listings: dict[rq.Children, Listing] = {}
        done = size = 0

        def read_on(conn: Connection, request: rq.MultiRead) -> tuple[Any, ...] | None:
            nonlocal done, size
            check_operation_count(len(request.reads), self._multi_bytes_max)
            while done < len(request.reads):
                read = request.reads[done]
                listing = self._prepare(conn, read, listings) if type(read) is rq.Children else None
                self._check_size(size + (listing.wire_bytes if listing else 0))
                if listing is None or listing.is_complete:
                    done, size = done + 1, size + (listing.wire_bytes if listing else 0)
                if listing is not None and self._turns.slices.left <= 0:
                    return None
            return self._multi_read(conn, request, listings)

        return read_on

    def _prepare(
        self, conn: Connection, read: rq.Children, listings: dict[rq.Children, Listing]
    ) -> Listing | None:
        """Read a slice of a multiRead's child list. None if the read will fail."""
        try:
            stat = self._reads.check_readable(conn, read.path)
        except (NoNodeError, NoAuthError):
            return None
        listing = listings[read] = self._listings.current(self._reads.reader, read, stat)
        work = 0 if listing.is_complete else listing.read_on(self._reads.reader)
        self._turns.slices.charge(work + 4 * READ_WORK)
        return listing

    def _multi_read(
        self, conn: Connection, request: rq.MultiRead, listings: dict[rq.Children, Listing]
    ) -> tuple[Any, ...]:
        results: list[tuple[Any, ...]] = []
        size = 0
        self._turns.slices.charge(READ_WORK * len(request.reads))
        for read in request.reads:
            try:
                body = self._prepared(conn, read, listings) or self._reads.read(conn, read)
            except StorageError:
                raise
            except CoordError as error:
                results.append((error.code,))
                continue
            size += _bytes_of(body[0])
            self._check_size(size)
            results.append((OK, *body))
        return tuple(results)

    def _check_size(self, size: int) -> None:
        if size > self._multi_bytes_max:
            text = f"the results exceed {self._multi_bytes_max} bytes (limits.multi_bytes_max)"
            raise TooLargeError(text).at_limit("multi_bytes")

    def _prepared(
        self, conn: Connection, read: Any, listings: dict[rq.Children, Listing]
    ) -> tuple[Any, ...] | None:
        """None if no list was prepared, or if its znode has been replaced since."""
        listing = listings.get(read) if type(read) is rq.Children else None
        if listing is None or not listing.is_complete:
            return None
        stat = self._reads.check_readable(conn, read.path)
        return self._listed(conn, read, listing, stat) if listing.is_of(stat) else None

    def _ephemerals(self) -> _Answer:
        """Reads one page each time it is called. The paused session creates none meanwhile."""
        found, cursor, is_read = Found(), b"", False

        def read_on(conn: Connection, request: rq.Ephemerals) -> tuple[Any, ...] | None:
            nonlocal cursor, is_read
            if not is_read:
                self._turns.found[conn] = found
                page, cursor = self._reads.reader.owned_page(conn.session, cursor, OWNED_AT_ONCE)
                found.paths.update(
                    {it: None for it in sorted(page) if it.startswith(request.prefix)}
                )
                self._turns.slices.charge(2 * len(page))
                is_read = not cursor
                if cursor or len(found.paths) > OWNED_AT_ONCE:
                    return None
            self._turns.slices.charge(len(found.paths))
            return (sorted(found.paths),)

        return read_on

    def _list(self, conn: Connection, xid: int, request: rq.Children) -> None:
        self._in_turns(conn, xid, request, self._listing())

    def _listing(self) -> _Answer:
        """Reads one slice each time it is called."""
        listing: Listing | None = None  # Other requests can share it while this refers to it.

        def read_on(conn: Connection, request: rq.Children) -> tuple[Any, ...] | None:
            nonlocal listing
            reader, stat = self._reads.directory(conn, request)
            if reader is self._reads.reader:
                listing = self._listings.current(reader, request, stat)
            elif listing is None:
                listing = Listing(request.path, request.after, stat)
            limit = page_size(request)
            if not listing.covers(limit):
                if (
                    not (limit or conn.is_zookeeper)
                    and listing.name_bytes > LISTING_FRAME_BYTES_MAX
                ):
                    raise TooLargeError(f"{request.path} has too many children; list it in pages")
                self._turns.slices.charge(listing.read_on(reader))
                if not listing.covers(limit):
                    return None
            return self._listed(conn, request, listing, stat)

        return read_on

    def _listed(
        self, conn: Connection, request: rq.Children, listing: Listing, stat: bytes
    ) -> tuple[Any, ...]:
        limit = page_size(request)
        names: list[str] | bytes
        if conn.is_zookeeper:
            names, count = listing.packed(), limit
            self._turns.slices.charge(len(names) >> 9)
        else:
            names = listing.names(limit)
            count = len(names) if limit else 0
            self._turns.slices.charge(len(names) >> 3)
        return self._reads.listed(conn, request, names, stat, more=0 < count < listing.count)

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
            self._turns.slices.charge(3 * found)
            if found == COUNTED_AT_ONCE:
                return False
            self.gateway.send(conn, conn.codec.reply(xid, reader.revision, (counted,)))
            return True

        return count


def _who_am_i(conn: Connection, _request: rq.WhoAmI) -> tuple[Any, ...]:
    return (user_names(conn.identities_here),)


def _bytes_of(found: bytes | list[str]) -> int:
    """About what a value or a list of names takes in a reply."""
    if isinstance(found, bytes):
        return len(found) + 100
    return sum(map(len, found)) + 4 * len(found) + 100
