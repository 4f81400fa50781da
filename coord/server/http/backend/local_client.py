"""An in-process client connection to the gateway.

Requests are passed as values and replies arrive as native protocol frames, so the gateway orders,
admits and deduplicates the requests as it does for a native client.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import lru_cache
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.decoding import unpacker_of
from coord.model.errors import (
    ConnectionLostError,
    CoordError,
    NotReadyError,
    OperationTimeoutError,
)
from coord.model.limits import KIB
from coord.model.types import NO_SESSION, ReadLevel
from coord.node.gateway.base.connection import Phase
from coord.protocol.framing import FrameSplitter
from coord.protocol.native.client import (
    CancelledPush,
    Incoming,
    NoticePush,
    Reply,
    StreamPush,
    decode_message,
)
from coord.protocol.native.server import NativeCodec

if TYPE_CHECKING:
    from coord.model.acl import Identity
    from coord.node.gateway.gateway import Gateway

ANSWER_S: Final = 10.0
"""The request timeout. A write that times out may still be applied."""
NO_QUORUM: Final = "this server has no quorum: read with level=stale, or try another server"
"""The web UI's api.js removes the advice on the read level."""

Push = StreamPush | CancelledPush
SHARED_BYTES_MAX: Final = 2 * KIB
SHARED_MAX: Final = 256
LAZY_ACL_BYTES: Final = 2 * KIB
"""A getACL reply above this size has its entries as an iterator instead of a list."""
_PUSHED: Final = b"\xff"
"""The second byte of a ``StreamPush`` payload, which encodes the kind −1."""

_decode_push: Final = lru_cache(SHARED_MAX)(decode_message)


def _decoded(payload: bytes, acl_reads: set[int]) -> Incoming:
    """Decode a frame, caching small pushes.

    A watch's id is its request's xid, and each HTTP watch has a new connection. Most HTTP watches
    therefore have the same id, and can receive identical frames.
    """
    if payload[1:2] == _PUSHED and len(payload) <= SHARED_BYTES_MAX:
        return _decode_push(payload)
    if acl_reads and len(payload) > LAZY_ACL_BYTES:
        return _lazy_acl_reply(payload, acl_reads) or decode_message(payload)
    return decode_message(payload)


def _lazy_acl_reply(payload: bytes, acl_reads: set[int]) -> Reply | None:
    """Decode a successful getACL reply whose xid is in ``acl_reads``, or else return None.

    Its entries are decoded while they are iterated, so they need not all exist at once.
    """
    unpacker = unpacker_of(payload)
    unpacker.read_array_header()
    xid, code, revision = islice(unpacker, 3)
    if xid not in acl_reads or code:
        return None
    entries = unpacker_of(payload, unpacker.tell())
    count = entries.read_array_header()
    unpacker.skip()
    return Reply(xid, code, revision, (islice(entries, count), unpacker.unpack()))


class _ClosedLink:
    """Replaces a closed ``Caller`` in the gateway's connection, to break their reference cycle."""

    is_http = True

    def write(self, data: bytes) -> None:
        pass

    def close(self) -> None:
        pass

    pause_reading = resume_reading = close


class Caller:
    """An in-process connection, which opens or attaches its session when a request first needs it.

    ``write_one`` sends one write at a time, so that each can take the connection's next sequence
    number. A caller cannot be reused once ``is_open`` is False.
    """

    is_http = True

    def __init__(
        self,
        gateway: Gateway,
        address: str,
        identities: tuple[Identity, ...],
        *,
        client: str,
        timeout_ms: int,
        lease: tuple[int, bytes] = (NO_SESSION, b""),
    ) -> None:
        """``lease`` is the id and secret of the session to attach. By default, a new one is
        opened."""
        self._gateway = gateway
        self._frames = FrameSplitter()
        self._client = client
        self._timeout_ms = timeout_ms
        self._lease = lease
        self._answers: dict[int, asyncio.Future[Reply]] = {}
        self._acl_reads: set[int] = set()
        self._xid = 0
        self.identities = identities
        self._ended: CoordError | None = None
        self._attaching: asyncio.Task[None] | None = None
        self._writing = asyncio.Lock()
        self._listeners: dict[int, Callable[[Push], None]] = {}
        """Listeners by watch id, which is the xid of the request that opened the stream."""
        self.on_end: Callable[[CoordError], None] | None = None
        """Called once, when the connection ends."""
        self.used_s = 0.0
        """When ``Callers.acting_for`` last used this caller, on the loop's clock."""
        self.contender_lock = asyncio.Lock()
        """Keeps concurrent requests from giving the session two contenders in one queue."""
        self.users = 0
        """How many requests hold this connection through ``Callers.acting_for``."""
        self.conn = gateway.open(self, NativeCodec(), address)
        gateway.logins.adopt(self.conn, identities)

    # --- ClientLink -----------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Dispatch frames from the gateway. The only gateway call allowed here is ``congested``."""
        for payload in self._frames.feed(data):
            message = _decoded(payload, self._acl_reads)
            if isinstance(message, Reply):
                answer = self._answers.pop(message.xid, None)
                if answer is not None and not answer.done():
                    answer.set_result(message)
            elif isinstance(message, NoticePush):
                self._ended = ConnectionLostError(f"{message.reason}: {message.message}")
            elif isinstance(message, Push):
                listener = self._listeners.get(message.watch_id)
                if listener is not None:
                    listener(message)

    def close(self) -> None:
        """Fail all pending requests. The gateway calls this when it ends the connection."""
        self.conn.replace_link(_ClosedLink())
        self._ended = self._ended or ConnectionLostError("the server closed the connection")
        answers, self._answers = self._answers, {}
        for answer in answers.values():
            if not answer.done():
                answer.set_exception(ConnectionLostError(str(self._ended)))
                answer.exception()  # Keeps asyncio from logging it if no task is waiting.
        if self.on_end is not None:
            on_end, self.on_end = self.on_end, None
            on_end(self._ended)

    def pause_reading(self) -> None:
        """Do nothing. Input is already limited, because each HTTP request waits for its reply."""

    def resume_reading(self) -> None:
        """Do nothing, because reading is never paused."""

    # --- requests -------------------------------------------------------------------------------

    @property
    def is_open(self) -> bool:
        return self._ended is None and self.conn.phase is not Phase.CLOSED

    @property
    def secret(self) -> bytes:
        """The secret that is needed to attach the session on another connection."""
        return self._lease[1]

    async def ask(self, request: rq.Request) -> Reply:
        """Send a request other than a write, and wait for its reply. Raises CoordError."""
        if getattr(request, "level", None) != ReadLevel.STALE and not isinstance(request, rq.Admin):
            await self.attached()
        try:
            return await self._exchange(request, 0, 0)
        except (ConnectionLostError, OperationTimeoutError) as error:
            error.definite = not isinstance(request, rq.Admin)
            raise

    async def listen(
        self, request: rq.Watch, listener: Callable[[Push], None]
    ) -> tuple[int, Reply]:
        """Open a watch stream, and return its id and the reply. Raises CoordError.

        ``listener`` receives each push until ``unlisten`` or the end of the connection. It must not
        call the gateway, except through ``set_congested(True)``.
        """
        await self.attached()
        watch_id = self._xid + 1
        self._listeners[watch_id] = listener
        try:
            return watch_id, await self._exchange(request, 0, 0)
        except BaseException:
            del self._listeners[watch_id]
            raise

    async def unlisten(self, watch_id: int) -> None:
        """Close a watch stream, ignoring errors because it may have ended already."""
        self._listeners.pop(watch_id, None)
        with contextlib.suppress(CoordError):
            await self.ask(rq.Unwatch(watch_id))

    async def write_one(self, request: rq.Write | rq.Close, seq: int | None = None) -> Reply:
        """Send a write once earlier ones have finished, and wait for its reply.

        ``seq`` is the sequence number, if the client supplied one. Raises CoordError; unless the
        error is ``definite``, the write may still have been applied.
        """
        await self.attached()
        async with self._writing:
            number = self.conn.next_seq if seq is None else seq
            try:
                return await self._exchange(request, number, number - 1)
            except (OperationTimeoutError, asyncio.CancelledError):
                self.hang_up()  # Later writes must not wait for this one, which may never finish.
                raise

    def heartbeat(self) -> None:
        """Send a heartbeat without waiting for the reply."""
        if self.conn.phase is Phase.ATTACHED:
            self._xid += 1
            self._gateway.receive(self.conn, [(self._xid, rq.Ping(), 0, 0)])

    def end_session(self) -> None:
        """Close the connection, and the session if it is attached, without waiting."""
        if self.conn.phase is Phase.ATTACHED:
            seq = self.conn.next_seq
            self._xid += 1
            self._gateway.receive(self.conn, [(self._xid, rq.Close(), seq, seq - 1)])
        else:
            self.hang_up()

    def set_congested(self, is_congested: bool) -> None:
        """Ask the gateway to pause or resume events. A push listener must not pass False."""
        if is_congested:
            self._gateway.congested(self.conn)
        else:
            self._gateway.drained(self.conn)

    def hang_up(self) -> None:
        """Close the connection, but not its session."""
        self._gateway.close(self.conn)

    async def attached(self) -> None:
        """Open or attach the session if that has not been done yet.

        Raises CoordError. While this server refuses clients because its heartbeats are not
        confirmed, raises NotReadyError at once.
        """
        if self._gateway.is_cut_off:
            self._gateway.note_refused(self.conn)
            raise NotReadyError(NO_QUORUM)
        if self.conn.phase is Phase.ATTACHED:
            return
        if self._attaching is None:
            self._attaching = asyncio.ensure_future(self._attach())
            self._attaching.add_done_callback(self._attach_over)
        await asyncio.shield(self._attaching)

    def _attach_over(self, task: asyncio.Task[None]) -> None:
        self._attaching = None
        if not task.cancelled():
            task.exception()  # Keeps asyncio from logging it if no task is waiting.

    async def _attach(self) -> None:
        session, secret = self._lease
        connect = rq.Connect(session, secret, self._timeout_ms, session, self._client)
        try:
            reply = await self._exchange(connect, 0, 0)
        except OperationTimeoutError as error:
            self.hang_up()  # A second handshake would be refused while this one is pending.
            error.definite = True
            raise
        self._lease = (reply.body[0], reply.body[1])

    async def _exchange(self, request: Any, seq: int, acked: int) -> Reply:
        if self._ended is not None:
            raise ConnectionLostError(str(self._ended), definite=True)
        self._xid += 1
        xid = self._xid
        answer: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self._answers[xid] = answer
        if isinstance(request, rq.GetAcl):
            self._acl_reads.add(xid)
        try:
            self._gateway.receive(self.conn, [(xid, request, seq, acked)])
            async with asyncio.timeout(ANSWER_S):
                reply = await answer
        except TimeoutError:
            raise OperationTimeoutError(
                f"no response within {ANSWER_S:.0f} s: the cluster has no leader, or is overloaded"
            ) from None
        finally:
            self._answers.pop(xid, None)
            self._acl_reads.discard(xid)
        if reply.code:
            raise reply.error()
        return reply
