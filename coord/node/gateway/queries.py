"""Serves ephemeral lists, descendant counts, long child lists, large values and ACLs, and whoAmI.

Long requests run in time slices.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from heapq import merge
from itertools import islice
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.acl import ADMIN, LOADED_AT_ONCE, READ, Acl, load_in_steps
from coord.model.authorization import allows, visible_parts
from coord.model.errors import (
    CoordError,
    NoAuthError,
    NoNodeError,
    StorageError,
    TooLargeError,
)
from coord.node.gateway.connection import Pause, Phase
from coord.node.gateway.identity import user_names
from coord.node.gateway.listings import Listing
from coord.node.gateway.reads import page_size
from coord.node.gateway.time_slices import Found, describe
from coord.protocol.framing import LISTING_FRAME_BYTES_MAX
from coord.protocol.native.server import PackedArray, packed_array, packed_items
from coord.protocol.zookeeper.jute import INT, packed_acl, packed_strings
from coord.protocol.zookeeper.replies import PackedNames
from coord.store.tables.znode_record import STAT_AT, STAT_END, packed_acl_of

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.reads import ReadServer
    from coord.node.gateway.time_slices import Turns
    from coord.node.time_slices import Job

    _Answer = Callable[[Connection, Any], tuple[Any, ...] | None]
    """The body of a reply; None: ask again in the next turn."""

OWNED_AT_ONCE: Final = 2_000
COUNTED_AT_ONCE: Final = 500
"""Nodes of a subtree counted before others have a turn: about 2 ms."""
ACL_ATTEMPTS: Final = 3
"""An ACL that is replaced this often while its reply is prepared is served in one step."""


class Questions:
    """Answers them for the connections of one node."""

    KINDS: ClassVar[tuple[type, ...]] = (
        rq.Ephemerals,
        rq.CountDescendants,
        rq.WhoAmI,
    )

    def __init__(self, reads: ReadServer, turns: Turns) -> None:
        self.gateway: Responder
        self._reads = reads
        self._turns = turns
        self._listings = turns.listings
        self._log_fields: dict[str, object] = {}
        """Of the large read that ran last, which may have left the queue."""
        self._large_reads: deque[tuple[Connection, int, rq.Get | rq.GetAcl]] = deque()
        """They are served one after another, so that only one large value or ACL is in memory."""
        reads.serve_in_turns = self._read
        reads.slices, reads.postpone = turns.slices, turns.postpone

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Answer now, or in a while what takes long; nothing overtakes the answer."""
        kind = type(request)
        if kind is rq.CountDescendants:
            self._after_acl(conn, request, self._counting(conn, xid, request.path))
        elif kind is rq.Ephemerals:
            steps = self._ephemerals(conn, request.prefix)
            job = partial(self._answer, conn, xid, request, lambda _conn, _request: next(steps))
            self._turns.add(conn, job, request)
        else:
            self._answer(conn, xid, request, _who_am_i)

    def _after_acl(self, conn: Connection, request: Any, job: Job) -> None:
        """Run a job that checks the ACL of the request's znode."""
        loading = self._reads.reader.load_acl(request.path)
        self._turns.add(conn, lambda: next(loading, True) is True and job(), request)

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

    def _ephemerals(self, conn: Connection, prefix: str) -> Iterator[tuple[Any, ...] | None]:
        """Yields None between steps, then the body. The paused session creates none meanwhile."""
        slices, found, cursor = self._turns.slices, Found(), b""
        self._turns.found[conn] = found
        runs: list[list[str]] = []
        while True:
            page, cursor = self._reads.reader.owned_page(conn.session, cursor, OWNED_AT_ONCE)
            runs.append(sorted([it for it in page if it.startswith(prefix)]))
            found.paths.update(runs[-1])
            slices.charge(2 * len(page))
            if not cursor:
                break
            yield None
        merged = merge(*runs)
        paths: list[str] = []
        parts: list[list[str]] = []
        pieces: list[bytes | bytearray] = []
        while part := list(islice(merged, OWNED_AT_ONCE)):
            paths += part
            parts.append(part)
            if conn.is_zookeeper:
                pieces.append(packed_strings(part)[INT.size :])
            slices.charge(2 * len(part))
            if len(runs) > 1:
                yield None
        if not conn.is_zookeeper:  # The HTTP backend asks for a session's locks.
            yield (list(filter(found.paths.__contains__, paths)),)
            return
        if len(found.paths) < len(paths):
            for at, part in enumerate(parts):
                if not found.paths.issuperset(part):
                    pieces[at] = packed_strings(sorted(found.paths.intersection(part)))[INT.size :]
        self._turns.disposal.take(paths)
        yield (PackedNames([INT.pack(len(found.paths)), *pieces]),)

    def _read(self, conn: Connection, xid: int, request: Any) -> None:
        if type(request) in (rq.Children, rq.Exists):
            answer = self._listing() if type(request) is rq.Children else self._reads.exists
            job = partial(self._answer, conn, xid, request, answer)
            # Unless this is a later page, ``ReadServer.serve`` has just found the znode.
            is_later_page = type(request) is rq.Children and (request.after or request.revision)
            if is_later_page or self._reads.reader.is_restricted:
                self._after_acl(conn, request, job)
            else:
                self._turns.add(conn, job, request)
            return
        conn.pause(Pause.TIME_SLICES)
        if not self._large_reads:
            steps = self._serve_large_reads()
            self._turns.slices.add(lambda: next(steps, True) is True, lambda: self._log_fields)
        self._large_reads.append((conn, xid, request))

    def _serve_large_reads(self) -> Iterator[None]:
        """Loads each value or ACL in steps, and then serves the request from the current tree."""
        loaded = (b"", b"")
        while self._large_reads:
            conn, xid, request = self._large_reads[0]
            self._log_fields = describe(conn, request)
            if isinstance(request, rq.GetAcl):
                yield from self._get_acl(conn, xid, request)
            else:
                if conn.phase is not Phase.CLOSED:
                    yield from self._reads.reader.load_acl(request.path)
                if conn.phase is not Phase.CLOSED:
                    key = self._reads.reader.large_blob_key(request.path)
                    if key and key != loaded[0]:
                        value = yield from self._reads.reader.blob_in_steps(key)
                        loaded = (key, value)
                if conn.phase is not Phase.CLOSED:
                    self._get(conn, xid, request, loaded)
            yield  # The connection's next request can be large too.
            self.gateway.release(conn, Pause.TIME_SLICES)
            self._large_reads.popleft()

    def _get_acl(
        self, conn: Connection, xid: int, request: rq.GetAcl
    ) -> Generator[None, None, None]:
        """Refusals, and the ACL of a record that is long for another reason, take the usual way."""
        for _ in range(ACL_ATTEMPTS):
            record = None if conn.phase is Phase.CLOSED else self._reads.reader.record(request.path)
            packed, who = b"" if record is None else packed_acl_of(record), conn.identities_here
            acl = yield from load_in_steps(packed)
            if not packed or not allows(request.path, acl, READ | ADMIN, who):
                break
            if conn.is_zookeeper or not allows(request.path, acl, ADMIN, who):
                parts = visible_parts(request.path, acl, who, LOADED_AT_ONCE)
                entries = yield from _packed_in_steps(parts, len(acl), conn.is_zookeeper)
            else:
                entries = packed_array(len(acl), packed)
            yield
            reader = self._reads.reader
            record = None if conn.phase is Phase.CLOSED else reader.record(request.path)
            if record and packed_acl_of(record) == packed and conn.identities_here == who:
                body = (entries, record[STAT_AT:STAT_END])
                self.gateway.send(conn, conn.codec.reply(xid, reader.revision, body))
                return
        if conn.phase is not Phase.CLOSED:
            self._answer(conn, xid, request, self._reads.get_acl)

    def _get(
        self, conn: Connection, xid: int, request: rq.Get, loaded: tuple[bytes, bytes]
    ) -> None:
        reader = self._reads.reader
        reader.loaded = loaded
        try:
            body = self._reads.get(conn, request, False)
        except StorageError:
            raise
        except CoordError as error:
            self.gateway.refuse(conn, xid, error)
        else:
            if body[0]:
                self.gateway.send_pieces(conn, conn.codec.value_reply(xid, reader.revision, body))
            else:
                self.gateway.send(conn, conn.codec.reply(xid, reader.revision, body))
        finally:
            reader.loaded = (b"", b"")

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
        names: Any
        if conn.is_zookeeper:
            names, count = PackedNames(listing.packed()), limit
            self._turns.slices.charge(listing.wire_bytes >> 9)
        elif not limit:
            names, count = PackedArray(listing.count, listing.native()), 0
            self._turns.slices.charge(listing.wire_bytes >> 9)
        else:
            names = listing.names(limit)
            count = len(names)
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
            page, more = reader.look(path, last, COUNTED_AT_ONCE)
            counted += len(page)
            self._turns.slices.charge(8 * len(page))
            if more:
                last = page[-1][0]
                return False
            self.gateway.send(conn, conn.codec.reply(xid, reader.revision, (counted,)))
            return True

        return count


def _packed_in_steps(
    parts: Iterator[tuple[Acl, ...]], count: int, is_zookeeper: bool
) -> Generator[None, None, Any]:
    """The entries of a reply, in the encoding of its protocol."""
    pieces: list[bytes] = []
    yield
    for part in parts:
        pieces.append(packed_acl(part)[INT.size :] if is_zookeeper else packed_items(part))
        yield
    if is_zookeeper:
        return PackedNames([INT.pack(count), *pieces])
    return PackedArray(count, pieces)


def _who_am_i(conn: Connection, _request: rq.WhoAmI) -> tuple[Any, ...]:
    return (user_names(conn.identities_here),)
