"""Serves lists of ephemeral znodes, descendant counts, long child lists, large values and ACLs."""

from __future__ import annotations

from heapq import merge
from itertools import islice
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.acl import ADMIN, LOADED_AT_ONCE, READ, Acl, load_in_steps
from coord.model.authorization import allows, visible_parts
from coord.model.errors import (
    TooLargeError,
)
from coord.model.steps import Steps
from coord.node.gateway.reads.listings import Listing, Listings
from coord.node.gateway.reads.short_reads import page_size
from coord.node.scheduler import JobQueue
from coord.protocol.framing import LISTING_FRAME_BYTES_MAX
from coord.protocol.native.server import PackedArray, packed_array, packed_items
from coord.protocol.zookeeper.jute import INT, packed_acl, packed_strings
from coord.protocol.zookeeper.replies import PackedNames
from coord.store.tables.znode_record import STAT_AT, STAT_END, packed_acl_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.node.gateway.reads.short_reads import ShortReads

OWNED_AT_ONCE: Final = 2_000
COUNTED_AT_ONCE: Final = 500
ACL_ATTEMPTS: Final = 3
"""How many times a getACL tries to encode its reply in steps. If the ACL or the client's grants
change each time, the reply is encoded without yielding to the event loop."""


class LongReads:
    """Serves long reads in short steps, so that the event loop can run in between."""

    KINDS: ClassVar[tuple[type, ...]] = (rq.Ephemerals, rq.CountDescendants)

    def __init__(self, context: Context, reads: ShortReads, listings: Listings) -> None:
        self._tree = context.tree
        self._replies = context.replies
        self._jobs = context.jobs
        self._reads = reads
        self._listings = listings
        self._large = JobQueue(context.scheduler)
        self._steps: dict[type, Callable[[Connection, int, Any], Steps[None]]] = {
            rq.Get: self._get,
            rq.GetAcl: self._get_acl,
            rq.Exists: self._exists,
            rq.Children: self._children,
            rq.Ephemerals: self._ephemerals,
            rq.CountDescendants: self._count,
        }

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Start a job for a request whose type is in KINDS, or for a read that ``ShortReads``
        cannot answer at once."""
        kind = type(request)
        queue = self._large if kind is rq.Get or kind is rq.GetAcl else None
        self._jobs.add(conn, xid, request, self.steps(conn, xid, request), queue)

    def steps(self, conn: Connection, xid: int, request: Any) -> Steps[None]:
        """Return the steps of a long read. The last one replies or raises CoordError."""
        return self._steps[type(request)](conn, xid, request)

    def _get(self, conn: Connection, xid: int, request: rq.Get) -> Steps[None]:
        yield from self._tree.reader.load_acl(request.path)
        body = self._reads.get(conn, request, False)
        if body[0]:
            pieces = conn.codec.value_reply(xid, self._tree.reader.revision, body)
            self._replies.send_pieces(conn, pieces)
        else:
            self._replies.reply(conn, xid, body)

    def _exists(self, conn: Connection, xid: int, request: rq.Exists) -> Steps[None]:
        yield from self._tree.reader.load_acl(request.path)
        self._replies.reply(conn, xid, self._reads.exists(conn, request))

    def _get_acl(self, conn: Connection, xid: int, request: rq.GetAcl) -> Steps[None]:
        """Encode a long ACL in steps, and start again if the ACL or the client's grants change.
        ``ShortReads.get_acl`` handles refusals and the open ACL, which need no steps."""
        for _ in range(ACL_ATTEMPTS):
            record = self._tree.reader.record(request.path)
            packed, who = b"" if record is None else packed_acl_of(record), conn.identities_here
            acl = yield from load_in_steps(packed)
            if not packed or not allows(request.path, acl, READ | ADMIN, who):
                break
            if conn.is_zookeeper or not allows(request.path, acl, ADMIN, who):
                parts = visible_parts(request.path, acl, who, LOADED_AT_ONCE)
                entries = yield from _packed_in_steps(parts, len(acl), conn.is_zookeeper)
            else:
                entries = packed_array(len(acl), packed)
            record = self._tree.reader.record(request.path)
            if record and packed_acl_of(record) == packed and conn.identities_here == who:
                self._replies.reply(conn, xid, (entries, record[STAT_AT:STAT_END]))
                return
        self._replies.reply(conn, xid, self._reads.get_acl(conn, request))

    def _children(self, conn: Connection, xid: int, request: rq.Children) -> Steps[None]:
        yield from self._tree.reader.load_acl(request.path)
        limit = page_size(request)
        # If the cache evicts the listing, this variable keeps it alive, so that reading need not
        # start over.
        listing: Listing | None = None
        while True:
            reader, stat = self._reads.directory(conn, request)
            if reader is self._tree.reader:
                listing = self._listings.current(reader, request, stat)
            elif listing is None:
                listing = Listing(request.path, request.after, stat)
            if not listing.covers(limit):
                is_one_frame = not limit and not conn.is_zookeeper
                if is_one_frame and listing.name_bytes > LISTING_FRAME_BYTES_MAX:
                    raise TooLargeError(f"{request.path} has too many children; list it in pages")
                listing.read_on(reader)
            if listing.covers(limit):
                self._replies.reply(conn, xid, self._listed(conn, request, listing, stat))
                return
            yield

    def _listed(
        self, conn: Connection, request: rq.Children, listing: Listing, stat: bytes
    ) -> tuple[Any, ...]:
        limit = page_size(request)
        names: Any
        if conn.is_zookeeper:
            names, count = PackedNames(listing.packed()), limit
        elif not limit:
            names, count = PackedArray(listing.count, listing.native()), 0
        else:
            names = listing.names(limit)
            count = len(names)
        return self._reads.listed(conn, request, names, stat, more=0 < count < listing.count)

    def _ephemerals(self, conn: Connection, xid: int, request: rq.Ephemerals) -> Steps[None]:
        """List the session's ephemeral znodes. The connection is paused during the job, so its
        later creates cannot change the list."""
        found, cursor = self._listings.follow(), b""
        sorted_pages: list[list[str]] = []
        while True:
            page, cursor = self._tree.reader.owned_page(conn.session, cursor, OWNED_AT_ONCE)
            sorted_pages.append(sorted([it for it in page if it.startswith(request.prefix)]))
            found.paths.update(sorted_pages[-1])
            if not cursor:
                break
            yield
        merged = merge(*sorted_pages)
        parts: list[list[str]] = []
        pieces: list[bytes | bytearray] = []
        while part := list(islice(merged, OWNED_AT_ONCE)):
            parts.append(part)
            if conn.is_zookeeper:
                pieces.append(packed_strings(part)[INT.size :])
            if len(sorted_pages) > 1:
                yield
        # Besides ZooKeeper clients, the HTTP API sends this request. It expects the native format.
        if not conn.is_zookeeper:
            paths = [path for part in parts for path in part if path in found.paths]
            self._replies.reply(conn, xid, (paths,))
            return
        for at, part in enumerate(parts):
            if not found.paths.issuperset(part):
                pieces[at] = packed_strings(sorted(found.paths.intersection(part)))[INT.size :]
        self._replies.reply(conn, xid, (PackedNames([INT.pack(len(found.paths)), *pieces]),))

    def _count(self, conn: Connection, xid: int, request: rq.CountDescendants) -> Steps[None]:
        """Count descendants. A znode created or deleted between two steps may or may not be
        counted."""
        yield from self._tree.reader.load_acl(request.path)
        self._reads.check_readable(conn, request.path)
        last, counted = "", -1  # The first page includes the znode itself, which must not count.
        while True:
            page, more = self._tree.reader.look(request.path, last, COUNTED_AT_ONCE)
            counted += len(page)
            if not more:
                break
            last = page[-1][0]
            yield
        self._replies.reply(conn, xid, (counted,))


def _packed_in_steps(
    parts: Iterator[tuple[Acl, ...]], count: int, is_zookeeper: bool
) -> Steps[Any]:
    """Encode the ``count`` entries of an ACL for a ZooKeeper or native reply, one part per step."""
    pieces: list[bytes] = []
    yield
    for part in parts:
        pieces.append(packed_acl(part)[INT.size :] if is_zookeeper else packed_items(part))
        yield
    if is_zookeeper:
        return PackedNames([INT.pack(count), *pieces])
    return PackedArray(count, pieces)
