"""Serves ZooKeeper's multiRead: a short one at once, a long one in slices on a pinned tree.

Long ones run one at a time, which bounds both the pinned views and the results held in memory.
A multiRead sets no watches, so events of later revisions may be sent before its reply.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.acl import READ
from coord.model.errors import OK, CoordError, NoAuthError, NoNodeError, StorageError, TooLargeError
from coord.node.gateway.connection import Pause, Phase
from coord.node.gateway.listings import Listing
from coord.node.gateway.reads import READ_WORK
from coord.node.gateway.time_slices import describe
from coord.node.gateway.write_limits import check_operation_count

if TYPE_CHECKING:
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.gateway.reads import ReadServer
    from coord.node.gateway.time_slices import Turns
    from coord.store.query.reader import TreeReader

SLICE_WORK: Final = 2_000
"""A multiRead pauses after this much work. One that ends sooner is served on arrival."""
_RESULT_BYTES: Final = 100
"""About what a result takes in the reply besides its value or names."""

_Body = tuple[Any, ...]
_Steps = Generator[None, None, _Body]


class MultiReads:
    """The multiReads of one server.

    Invariant: the scheduler has one job of this object exactly while ``_queue`` is not empty.
    """

    KINDS: ClassVar[tuple[type, ...]] = (rq.MultiRead,)

    def __init__(self, reads: ReadServer, turns: Turns, bytes_max: int) -> None:
        self.gateway: Responder
        self._reads = reads
        self._turns = turns
        self._slices = turns.slices
        self._bytes_max = bytes_max
        self._queue: deque[tuple[Connection, int, rq.MultiRead]] = deque()
        self._log_fields: dict[str, object] = {}
        """Of the request that ran last, which may have left the queue."""
        self._running: tuple[TreeReader, _Steps] | None = None
        self._work = 0

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        """Reply now, or pause the connection and reply later."""
        if self._reads.hold is not None and self._reads.hold(conn, xid, request):
            return
        if self._slices.left <= 0:
            self._turns.postpone(conn, xid, request)
        elif not self._advance(conn, xid, self._steps(self._reads.reader, conn, request)):
            # The live tree may change before the next slice, so the first one is repeated.
            conn.pause(Pause.TIME_SLICES)
            self._queue.append((conn, xid, request))
            if len(self._queue) == 1:
                self._slices.add(self._run, lambda: self._log_fields)

    def _run(self) -> bool:
        conn, xid, request = self._queue[0]
        self._log_fields = describe(conn, request)
        if conn.phase is not Phase.CLOSED:
            if self._running is None:
                reader = self._reads.reader.pin()
                self._running = reader, self._steps(reader, conn, request)
            if not self._advance(conn, xid, self._running[1]):
                return False
        if self._running is not None:
            self._running[0].close()
            self._running = None
        # The entry stays queued until here, because releasing may queue the connection's next one.
        self.gateway.release(conn, Pause.TIME_SLICES)
        self._queue.popleft()
        return not self._queue

    def _advance(self, conn: Connection, xid: int, steps: _Steps) -> bool:
        """Run one slice. True if the request has been answered."""
        self._work = 0
        try:
            next(steps)
        except StopIteration as end:
            self.gateway.send(conn, conn.codec.reply(xid, self._reads.reader.revision, end.value))
        except StorageError:
            raise
        except CoordError as error:
            self.gateway.refuse(conn, xid, error)
        else:
            return False
        finally:
            self._slices.charge(self._work)
        return True

    def _steps(self, reader: TreeReader, conn: Connection, request: rq.MultiRead) -> _Steps:
        check_operation_count(len(request.reads), self._bytes_max)
        results: list[_Body] = []
        size = 0
        for read in request.reads:
            if self._work >= SLICE_WORK:
                yield
            result = self._look_up(reader, read)
            if result[0] == OK and reader.is_restricted:
                yield from reader.load_acl(read.path)
                if not self._may_read(reader, conn, read.path):
                    result = (NoAuthError.code,)
            if result[0] == OK:
                if type(read) is rq.Children:
                    listing = Listing(read.path, "", result[1])
                    self._work += listing.read_on(reader)
                    while not listing.is_complete:
                        self._check_size(size + listing.wire_bytes)
                        yield
                        self._work += listing.read_on(reader)
                    result = (OK, b"".join(listing.packed()))
                size += len(result[1]) + _RESULT_BYTES
                self._work += len(result[1]) >> 9
                self._check_size(size)
            results.append(result)
        return tuple(results)

    def _look_up(self, reader: TreeReader, read: rq.Get | rq.Children) -> _Body:
        """(OK, data, Stat) for a get, (OK, Stat) for a listing, or (error code,)."""
        found: tuple[bytes, ...] | None
        if type(read) is rq.Get:
            found = reader.get(read.path)
        else:
            stat = reader.stat(read.path)
            found = None if stat is None else (stat,)
        self._work += READ_WORK
        return (NoNodeError.code,) if found is None else (OK, *found)

    def _may_read(self, reader: TreeReader, conn: Connection, path: str) -> bool:
        left = self._slices.left
        try:
            self._reads.check(conn, reader, path, READ)
        except NoAuthError:
            return False
        finally:
            self._work += left - self._slices.left  # Checking a long ACL is charged there.
        return True

    def _check_size(self, size: int) -> None:
        if size > self._bytes_max:
            text = f"the results exceed {self._bytes_max} bytes (limits.multi_bytes_max)"
            raise TooLargeError(text).at_limit("multi_bytes")
