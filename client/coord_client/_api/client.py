"""The client: typed asynchronous operations on the tree."""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Sequence
from datetime import datetime
from functools import partial
from types import TracebackType
from typing import Any, Final, Self, TypeVar

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import (
    AuthFailedError,
    ConnectionLostError,
    CoordError,
    MisuseError,
    NoNodeError,
    NotEmptyError,
    OperationTimeoutError,
)
from coord.model.inherit_rules import INHERITED
from coord.model.limits import PAGE_CHILDREN_MAX
from coord.model.requests import KERBEROS
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode, Stat
from coord.protocol.native.client import Reply
from coord_client._api.admin import Admin
from coord_client._api.arguments import (
    check_function,
    checked_acl,
    checked_data,
    checked_path,
    milliseconds,
    ttl_ms_of,
    wait_limit_s,
)
from coord_client._api.puts import Put, commit_with_puts
from coord_client._api.subtree import (
    RACES_MAX,
    RecursiveDelete,
    all_names,
    create_above,
    list_in_pages,
    set_or_create,
)
from coord_client._api.telemetry import Telemetry, find_telemetry, handling
from coord_client._api.transaction import Transaction, checked_mode
from coord_client._api.updating import Modify, compare_and_set
from coord_client._api.watches import (
    PERSISTENT,
    RECURSIVE,
    ChangeFeed,
    Subscription,
    WatchStream,
    WatchTable,
    closed_error,
)
from coord_client._holds.cache_waits import Copies
from coord_client._holds.guards import GuardedWrites
from coord_client._holds.work import STOP_TIMEOUT_S, WorkTable
from coord_client._network.auth_source import AuthSource
from coord_client._network.hosts import Rotation, join_hosts, parse_connect_string, shuffled
from coord_client._network.retry import backoff_ms
from coord_client._network.transport import Dial, TcpDialer, random_spread
from coord_client._runtime.forks import check_not_forked, fork_count
from coord_client._runtime.log import log, repr_of
from coord_client._runtime.loops import (
    FROZEN_CLOCK,
    at_loop_end,
    check_loop,
    is_frozen,
    running_loop,
)
from coord_client._runtime.statements import ASYNC_ONLY, enterable
from coord_client._runtime.threads import mark_retrieved
from coord_client._session.connection import Connector, boot_clock_ms
from coord_client._session.credentials import (
    RotatingCredentials,
    checked_credential,
    checked_credentials,
)
from coord_client._session.earlier import get_earlier
from coord_client._session.operations import NEVER_MS, Kind, Operation
from coord_client._session.session import ConnectionState, Session
from coord_client._session.settings import SessionSettings
from coord_client._session.values import Created, Listing, Node

T = TypeVar("T")

REQUEST_TIMEOUT_S: Final = 10.0
CLOSE_S: Final = 2.0


class Client:
    """A client whose session survives reconnects and leader changes. Use :func:`connect`.

    A client is bound to the event loop that started it and is not thread-safe; use
    ``coord_client.sync`` from threads.

    A request's ``timeout_s`` is None for the client's default (except in ``watch``), or
    ``math.inf`` for no limit. A timeout raises OperationTimeoutError, whose ``definite`` is True if
    the operation certainly was not applied.

    For throughput, make concurrent calls. Up to 1,024 requests (256 writes) are in flight and
    16,384 are queued; further calls raise OverloadedError. Cancelling a call does not
    withdraw a request that has been sent. When the session expires, its unapplied writes raise
    SessionExpiredError, while reads and watches continue.

    A *shutdown* begins with Ctrl-C, ``SystemExit``, the end of the client's ``async with`` block,
    :meth:`close`, the exit of the process, or SIGTERM if coord handles it. Elections, partitioners
    and schedulers then end.

    ``close`` and the end of the block wait up to ``stop_timeout_s`` for the *work*, which is the
    code that runs under a lock or another :class:`Hold`. After that timeout, requests raise
    MisuseError, except for cleanup such as releases and a job's ``ack``. While the client is
    closing, a new ``acquire`` or a queue's ``get`` raises ConnectionLostError, unless the caller
    runs under a hold or is closing the client. A thread's wait for a watch, view or barrier can
    also raise that error. Once the client is closed, new calls raise MisuseError.

    If the program has its own SIGTERM handler, as a web server does, the client learns of the
    shutdown only when it is closed. Meanwhile, a cancelled recipe may leave calls running on
    other threads. These calls lose their hold after ``stop_timeout_s``. To keep the hold, close the
    client before that timeout, or within 5 seconds (``stop_timeout_s``, if that is less) after the
    recipe ends.
    """

    def __init__(
        self,
        hosts: str | Sequence[str],
        settings: SessionSettings | None = None,
        *,
        request_timeout_s: float = REQUEST_TIMEOUT_S,
        dial: Dial | None = None,
        clock_ms: Callable[[], int] = boot_clock_ms,
        spread: Callable[[], float] = random_spread,
        auth: Iterable[tuple[str, str | bytes]] = (),
        machine: Callable[..., Session] = Session,
        default_acl: Iterable[Acl] | None = None,
        background: bool = False,
        takeover_ms: int = 0,
        stop_timeout_s: float = STOP_TIMEOUT_S,
    ) -> None:
        """Create an unstarted client. Tests can replace ``dial``, ``clock_ms``, ``spread`` (the
        source of jitter) and ``machine`` (the Session class)."""
        self._hosts = join_hosts(hosts)
        address = parse_connect_string(self._hosts)
        self._servers = address.hosts
        self._chroot = address.chroot
        self._timeout_ms = milliseconds(request_timeout_s)
        self._clock_ms = clock_ms
        self._spread = spread
        self._dial = dial or TcpDialer()
        self._new_session: Callable[[], Session] = lambda: machine(
            settings or SessionSettings(), spread, self._pushed
        )
        self._connects_in_background = background
        self._takeover_ms = takeover_ms
        self._callbacks: dict[Callable[[ConnectionState], None], None] = {}
        self._hold_callbacks: dict[Callable[[ConnectionState], None], None] = {}
        self._reported_state: ConnectionState | None = None
        self._connected: list[asyncio.Future[None]] = []
        self._tasks: set[asyncio.Task[Any]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._loop_end: AsyncGenerator[None, None] | None = None
        """The generator that calls ``_loop_ended`` when the event loop shuts down. None before
        ``start()``, and after the client has moved to its own thread."""
        self._awaiting_work = asyncio.Lock()
        self._forks = fork_count()
        self._auth = checked_credentials(auth)
        self._auth_source = auth if isinstance(auth, AuthSource) else None
        self.default_acl: Final = checked_acl(default_acl)
        """The default ACL for new znodes, as given to :func:`connect`, or None."""
        self.work: Final = WorkTable(stop_timeout_s)
        """The tasks and threads working under this client's holds.

        :meta private:
        """
        has_session = settings is None or settings.timeout_ms > 0
        self.admin: Final = Admin(self._ask_admin, self._full, has_session=has_session)
        """The :class:`Admin` that sends this client's administrative requests."""
        self.telemetry: Final[Telemetry | None] = find_telemetry(lambda: self._connector.host)
        """Records spans and metrics if the program uses OpenTelemetry.

        :meta private:
        """
        self.copies: Final = Copies(lambda: self.state is ConnectionState.CONNECTED)
        """The running caches, configurations and views.

        :meta private:
        """
        self.guarded: Final = GuardedWrites(self._is_cut_off)
        """Fails pending writes early if the hold that guards them is lost during an outage.

        :meta private:
        """
        self._reset()

    def __repr__(self) -> str:
        state = "not started" if self._loop is None else self.state.value
        return repr_of(self, self._hosts, state=state, session=hex(self.session_id))

    def _reset(self) -> None:
        self._session: Session = self._new_session()
        if self._auth_source is not None:
            self._session.credentials = rotating = RotatingCredentials(self._auth_source)
            self._auth = checked_credentials(rotating.offer)
        self._session.wanted_takeover_ms = self._takeover_ms
        self._asked_timeout_ms = self._session.timeout_ms
        self._connector: Connector = Connector(
            self._session,
            Rotation(shuffled(self._servers, self._spread()), 0),
            self,
            dial=self._dial,
            clock_ms=self._clock_ms,
            spread=self._spread,
            on_tick=self.work.note_cancellations,
        )
        self._watches: WatchTable = WatchTable(
            self._session_submit, self._strip, self._position, self._list_in_pages
        )
        self._closing: asyncio.Task[None] | None = None
        self._start_failed = False
        self._may_enter = False
        """Whether ``async with`` may enter the started client. Only one block may do so, because
        leaving a second block would close the client while the first still uses it."""
        self._disconnected_at_ms: int | None = None
        self._background_proofs: list[asyncio.Future[Reply]] = []
        self.failure: BaseException | None = None
        """The login error that closed a ``background`` client, or None."""

    # --- lifecycle -------------------------------------------------------------------------------

    @enterable
    async def start(self, timeout_s: float | None = None) -> Self:
        """Connect and open the session. A ``background`` client returns without waiting.

        Raises AuthFailedError if a credential is rejected, NoAuthError if opening the session
        requires a login that is missing, and OperationTimeoutError on a timeout. After a failure,
        ``start()`` can be called again.
        """
        if running_loop() is None:
            raise MisuseError(
                "this client needs a running asyncio event loop; under trio, use the blocking "
                "client, coord_client.sync.connect, and call it through trio.to_thread.run_sync"
            )
        if self._start_failed:
            self._start_failed = False
            await self._close(self._stop)
            self._reset()
        elif self._closing is not None:
            raise MisuseError("the client is closed and cannot be started again; create a new one")
        elif self._loop is not None:
            self._check_usable()
            raise MisuseError("the client is already started")
        self._loop, self._forks = asyncio.get_running_loop(), fork_count()
        if is_frozen(self._loop):
            log.warning(FROZEN_CLOCK)
        self._loop_end = await at_loop_end(self._loop_ended)
        self._connector.start()
        if self.telemetry is not None:
            self.telemetry.state(self.state.value)
        proofs = [self._prove(credential) for credential in self._auth]
        if self._connects_in_background:
            self._background_proofs = proofs
            for proof in proofs:
                proof.add_done_callback(lambda _: self._close_if_rejected())
            _ = self.spawn(self._warn_if_unreachable(timeout_s), "coord-client-start")
            self._may_enter = True
            return self
        self._session.on_denied = lambda error: self._fail_start(proofs, error)
        try:
            await self.wait_connected(timeout_s)
            self._session.on_denied = None
            await self._proven(proofs, timeout_s)
        except BaseException:
            self._start_failed = self._closing is None
            await self._close(self._stop)
            raise
        self._may_enter = True
        return self

    def _fail_start(self, proofs: list[asyncio.Future[Reply]], error: CoordError) -> None:
        rejected = (it.exception() for it in proofs if it.done() and not it.cancelled())
        cause = next(filter(None, rejected), error)
        for waiter in self._connected:
            if not waiter.done():
                waiter.set_exception(cause)

    async def _warn_if_unreachable(self, timeout_s: float | None) -> None:
        """Warn if a background start does not connect in time. Otherwise a mistyped connect string
        would go unnoticed."""
        try:
            await self.wait_connected(timeout_s)
        except OperationTimeoutError as error:
            self._connector.warn_of_outage(f"{error}; still trying")

    def _close_if_rejected(self) -> None:
        for proof in self._background_proofs:
            if self._closing is None and proof.done() and proof.exception() is not None:
                self.failure = proof.exception()
                log.error("closing the client: %s", self.failure)
                self._session.close()
                self._closing = asyncio.create_task(self._stop(), name="coord-client-close")

    async def close(self) -> None:
        """Stop the work under the holds, close the session and disconnect.

        Like the end of the client's ``async with`` block, this tells the work to stop and waits up
        to ``stop_timeout_s`` for it. If the work is still running then, the call returns, and the
        session closes when the work ends. Closing the session deletes its ephemeral znodes.

        If the cluster is unreachable for about 2 seconds, the session is left to expire. If the
        call is cancelled, closing continues in the background. The only possible error is
        MisuseError, for a call from another event loop. In a forked child, the call leaves the
        parent's session open.

        The call does not wait for the caller's own work. In a hold's block, it ends that hold. In
        the function that an election, partitioner or scheduler runs, it returns at once, and the
        session closes when the work ends. It does not wait for work whose hold was already lost.
        """
        if self._loop is None or self._loop.is_closed() or self._loop_end is None:
            return
        self._forget_cancelled_close()
        if self.is_forked:
            # The client's tasks belong to the parent's loop. They need stopping only if the child
            # runs its copy of that loop.
            if running_loop() is not self._loop:
                return
        elif not (self._closing and self._closing.done()):
            check_loop(self._loop)
            if self._closing is None and not (self._start_failed or self.work.has_stopped()):
                self.work.drop_lost()
                await self._close_after_work(None)
                return
        await self._close(self._end)

    def _forget_cancelled_close(self) -> bool:
        """Allow a new close if the last one was cancelled, and return whether it was. A program
        may cancel all tasks, as the end of the loop does."""
        if self._closing and self._closing.cancelled() and self.state is not ConnectionState.CLOSED:
            self._closing = None
            return True
        return False

    async def _close_after_work(self, error: BaseException | None) -> None:
        """Tell the work under the holds to stop, and close the client once the work ends. This call
        may return earlier, because some programs stop their threads only after it returns."""
        self.work.begin_close(asyncio.current_task(), error, is_exit=False)
        try:
            async with self._awaiting_work:
                await self.work.wait_stopped()
        finally:
            if self.work.running():
                self.work.when_stopped(self.close_soon)
            else:
                await self._close(self._end)

    def close_soon(self) -> None:
        """Close the session, without waiting.

        :meta private:
        """
        if self._closing is None:
            self._closing = asyncio.create_task(self._end(), name="coord-client-close")

    async def _loop_ended(self) -> None:
        """Handle the end of the event loop. If the client must still wait for work to stop, move
        the client to a new loop on its own thread.

        Waiting on the old loop would keep ``asyncio.run`` from returning, and the program may stop
        the work only afterwards.
        """
        can_wait = running_loop() is self._loop  # May be False during garbage collection.
        if self._forget_cancelled_close() and can_wait and self._start_failed:
            await self._close(self._stop)
        if can_wait and self._closing is None:
            # Let the client's block finish, in case it is in an async generator that the loop is
            # also closing now.
            await asyncio.sleep(0)
            async with self._awaiting_work:
                pass
        if self._closing is not None:
            if can_wait and self._closing is not asyncio.current_task():
                await asyncio.wait([self._closing])
            return
        if not (can_wait and (self.work.is_closing or self.work.has_abandoned())):
            log.warning(
                "the event loop ended before its client was closed, so the session keeps its "
                "locks until it expires; use `async with connect(…)`, or await close()"
            )
            return
        self._loop_end = None
        self._callbacks.clear()
        # Drop any pending close_soon(). If it ran, it would cancel the work's polling timer, and
        # resume() below might wait for ever.
        self.work.on_stopped = None
        self.work.pause(has_loop_ended=True)
        self._watches.close(closed_error())
        self._connector.defer_takeover()
        await self._disconnect()
        await asyncio.sleep(0)  # Let the holds see the disconnect on this loop.
        # This must be the last await, or new tasks could start on the old loop.
        await self._end_tasks(set())
        self.work.pause()
        self._tasks.clear()
        runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = runner.get_loop()

        async def resume() -> None:
            self._connector.start()
            self.work.begin_close(None, None, is_exit=False)
            self.work.when_stopped((is_stopped := asyncio.Event()).set)
            await is_stopped.wait()
            await self._close(self._end)

        def run() -> None:
            with runner:
                runner.run(resume())

        threading.Thread(target=run, name="coord-client-exit", daemon=False).start()

    async def abandon(self) -> None:
        """Disconnect, and leave the session to expire.

        :meta private:
        """
        self._connector.defer_takeover()
        await self._close(self._stop)

    async def _close(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start closing with ``work`` unless closing has begun, and wait until it is done.
        Cancelling the caller does not interrupt the closing."""
        if self._closing is None:
            self._closing = asyncio.create_task(work(), name="coord-client-close")
        if not self._closing.done():
            await asyncio.shield(self._closing)

    async def _end(self) -> None:
        try:
            if self._session.session_id and not self.is_forked:
                # The session must end even if all tasks are cancelled during these waits.
                with contextlib.suppress(asyncio.CancelledError):
                    await self.work.give_up()
                    await self.work.cleanups.wait(self.cleanup_wait_s)
                self._session.let_go()
                self.on_state_change(self._session.state)  # Wake the holds, which are now invalid.
                if wait_s := self.cleanup_wait_s:
                    await self._close_session(wait_s)
                elif self.session_id:
                    log.warning(
                        "session %#x was not closed because the cluster cannot be reached; its "
                        "locks and ephemeral znodes may remain until it expires (timeout %g s)",
                        self.session_id,
                        self._session.timeout_ms / 1_000,
                    )
        finally:
            await self._stop()

    async def _close_session(self, wait_s: float) -> None:
        """Send the Close request and wait for its reply. The request is queued behind pending
        writes, so the wait is extended while those writes are being answered."""
        session, limit_s = self._session.session_id, max(wait_s, self._session.timeout_ms / 1_000)
        try:
            closed = self._call(rq.Close(), Kind.WRITE, limit_s, bounded=False)
            closed.add_done_callback(mark_retrieved)  # The end of the loop may cancel this wait.
            while wait_s and not closed.done():
                acked = self._session.acked
                await asyncio.wait([closed], timeout=wait_s)
                wait_s = self.cleanup_wait_s if self._session.acked > acked else 0
            if not closed.cancel():
                closed.result()
                return
        except OperationTimeoutError:
            pass
        except CoordError:
            return
        log.warning("closing session %#x timed out; it may remain until it expires", session)

    async def _disconnect(self) -> None:
        for task in (cancelled := set(self._tasks)):
            task.cancel()
        await self._connector.stop()
        await self._end_tasks(cancelled)

    async def _end_tasks(self, cancelled: set[asyncio.Task[Any]]) -> None:
        # Repeat, because a timer can start another task during the wait. Without a connection, that
        # task would not end by itself.
        while running := {task for task in self._tasks if not task.done()}:
            for task in running - cancelled:
                task.cancel()
            cancelled |= running
            await asyncio.gather(*running, return_exceptions=True)

    async def _stop(self) -> None:
        self._watches.close(ConnectionLostError("the client was closed", definite=True))
        self._session.close()
        self.work.clear()
        await self._disconnect()
        self.on_state_change(ConnectionState.CLOSED)
        if self._loop_end is not None:
            with contextlib.suppress(RuntimeError):  # Raised if ``_loop_ended`` is running.
                await self._loop_end.aclose()

    __enter__ = ASYNC_ONLY

    async def __aenter__(self) -> Self:
        if self._may_enter and self._closing is None:
            self._check_usable()
        else:
            await self.start()
        self._may_enter = False
        self.work.enter_block()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        is_at_home = self._loop_end is not None and running_loop() is self._loop
        if is_at_home and self._closing is None and not self.is_forked:
            await self._close_after_work(error)
        else:
            await self.close()

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop of a client that has been started.

        :meta private:
        """
        assert self._loop is not None
        return self._loop

    @property
    def state(self) -> ConnectionState:
        """The current state of the connection and session."""
        return self._session.state

    @property
    def session_id(self) -> int:
        """The session id: 0 before the first session and between an expiry and the next session."""
        return self._session.session_id

    @property
    def hold_until_ms(self) -> int:
        """The ``clock_ms`` time before which the session cannot time out, given bounded clock
        drift.

        Do not cache the value. Acknowledged heartbeats advance it. If :func:`connect` was given
        ``takeover_s``, a lost connection can make it earlier.
        """
        return self._session.hold_until_ms

    @property
    def hold_remaining_s(self) -> float:
        """Seconds from now to ``hold_until_ms``, or 0 if that time has passed."""
        return max(0, self._session.hold_until_ms - self._clock_ms()) / 1_000

    @property
    def clock_ms(self) -> Callable[[], int]:
        """The monotonic clock behind ``hold_until_ms``. It counts time in system suspend."""
        return self._clock_ms

    def on_state(self, callback: Callable[[ConnectionState], None]) -> Callable[[], None]:
        """Call ``callback`` on the event loop at each state change.

        It must not block, and cannot be async. SUSPENDED is not reported while the session is being
        closed. Returns a function that unregisters the callback.

        After an expiry, create your own ephemeral znodes again when the state is CONNECTED and
        :attr:`session_id` has a new, nonzero value.
        """
        check_function("callback", callback)
        self._callbacks[callback] = None
        return lambda: self._callbacks.pop(callback, None)

    async def wait_connected(self, timeout_s: float | None = None) -> None:
        """Wait until the session is connected. Raises OperationTimeoutError."""
        self._check_usable()
        if self.state is ConnectionState.CONNECTED:
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._connected.append(waiter)
        limit_s = self.limit_s(timeout_s)
        try:
            async with asyncio.timeout(limit_s):
                await waiter
        except TimeoutError:
            reasons = self._connector.describe_failures()
            raise OperationTimeoutError(
                f"no session with {self._hosts} within {limit_s:g} s ({reasons})",
                definite=True,
            ) from None
        finally:
            self._connected = [each for each in self._connected if each is not waiter]

    # --- identity ------------------------------------------------------------------------------

    async def add_auth(
        self, scheme: str, credential: str | bytes, *, timeout_s: float | None = None
    ) -> None:
        """Add an identity, for example scheme "digest" with credential "user:password".

        Scheme "kerberos" logs in from the ticket cache if the credential is "", or from a keytab
        if it is "keytab=FILE,principal=NAME".

        The identity applies to later requests, also after a reconnect. If the server rejects the
        credential, the client discards it and raises AuthFailedError. A new token replaces earlier
        tokens. A user's old password is kept alongside a new one, unless the server refused the old
        one at the latest login.

        :param scheme: The kind of credential, such as "digest", "token" or "kerberos".
        :param credential: The credential, in the form that the scheme takes.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        self._check_usable()
        request = checked_credential(scheme, credential)
        if scheme == KERBEROS:
            await self._fetch_token(request, self.limit_s(timeout_s))
        await self._proven([self._prove(request)], timeout_s)

    async def _fetch_token(self, request: rq.Auth, limit_s: float | None) -> None:
        try:
            async with asyncio.timeout(limit_s):
                while not await self._connector.fetch_token(request):
                    await self.wait_connected(limit_s)
        except TimeoutError:
            raise OperationTimeoutError(f"auth: no Kerberos ticket within {limit_s:g} s") from None

    async def who_am_i(self, *, timeout_s: float | None = None) -> list[tuple[str, str]]:
        """Return (scheme, name) for each authenticated identity of this connection."""
        reply = await self._call(rq.WhoAmI(), Kind.READ, timeout_s)
        return [(scheme, name) for scheme, name in reply.body[0]]

    async def _proven(self, proofs: list[asyncio.Future[Reply]], timeout_s: float | None) -> None:
        limit_s = self.limit_s(timeout_s)
        try:
            async with asyncio.timeout(limit_s):
                await asyncio.gather(*proofs)
        except TimeoutError:
            text = f"auth: no reply within {limit_s:g} s"
            raise OperationTimeoutError(text) from None

    def _prove(self, credential: rq.Auth) -> asyncio.Future[Reply]:
        assert self._loop is not None
        proof: asyncio.Future[Reply] = self._loop.create_future()
        proof.add_done_callback(mark_retrieved)
        self._session.prove(credential, proof)
        self._connector.flush_soon()
        return proof

    # --- reads ---------------------------------------------------------------------------------

    async def get(
        self,
        path: str,
        *,
        revision: int | datetime | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Node:
        """Return a znode's data and stat. Raises NoNodeError.

        With ``revision``, which may also be a timezone-aware datetime, return the znode as it was
        then. Raises CompactedError if the history does not reach back that far.

        Both the ACL of that time and the latest ACL must permit such a read. The read may take
        several requests, each with its own ``timeout_s``. The returned ``pzxid`` may be too high.
        A future revision raises BadArgumentsError.

        :param path: The absolute path of the znode.
        :param revision: The earlier revision or time to read. None reads the present.
        :param level: How current the result must be; see :class:`ReadLevel`.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        request = rq.Get(self._full(checked_path(path)), False, level)
        if revision is not None:
            ask = partial(self._call, kind=Kind.READ, timeout_s=timeout_s)
            return await get_earlier(ask, request, path, revision, time.time_ns() // 1_000_000)
        reply = await self._call(request, Kind.READ, timeout_s)
        data, stat = reply.body
        return Node(path, data, Stat.unpack(stat), reply.revision)

    async def exists(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Stat | None:
        """Return a znode's stat, or None if it does not exist.

        :param path: The absolute path of the znode.
        :param level: How current the result must be; see :class:`ReadLevel`.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        request = rq.Exists(self._full(checked_path(path)), False, level)
        try:
            reply = await self._call(request, Kind.READ, timeout_s)
        except NoNodeError:
            return None
        return Stat.unpack(reply.body[0])

    async def children(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> list[str]:
        """Return the sorted names of a znode's children at one revision.

        Raises NoNodeError, or ListingExpiredError if a paginated listing expires repeatedly.

        :param path: The absolute path of the znode.
        :param level: How current the result must be; see :class:`ReadLevel`.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        request = rq.Children(
            self._full(checked_path(path)), False, level, "", PAGE_CHILDREN_MAX, 0
        )
        return await all_names(
            lambda page: self._call(page, Kind.READ, timeout_s), request, self._spread
        )

    async def get_acl(
        self,
        path: str,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> tuple[tuple[Acl, ...], Stat]:
        """Return a znode's ACL and stat. Raises NoNodeError.

        :param path: The absolute path of the znode.
        :param level: How current the result must be; see :class:`ReadLevel`.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        request = rq.GetAcl(self._full(checked_path(path)), level)
        reply = await self._call(request, Kind.READ, timeout_s)
        entries, stat = reply.body
        return tuple(Acl(*entry) for entry in entries), Stat.unpack(stat)

    async def sync(self, path: str = "/", *, timeout_s: float | None = None) -> int:
        """Wait until the server has applied all acknowledged writes; return its revision."""
        reply = await self._call(rq.Sync(self._full(checked_path(path))), Kind.READ, timeout_s)
        return reply.revision

    # --- writes --------------------------------------------------------------------------------

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        mode: CreateMode = CreateMode.PERSISTENT,
        acl: Sequence[Acl] | None = None,
        make_parents: bool = False,
        ttl_s: float | None = None,
        timeout_s: float | None = None,
    ) -> Created:
        """Create a znode, and return its path and stat.

        Raises NodeExistsError, NoNodeError (missing parent) or NoChildrenForEphemeralsError.

        :param path: The absolute path. A sequential mode appends a number to it.
        :param data: The znode's value.
        :param mode: The type of the znode, such as ephemeral or sequential; see
            :class:`CreateMode`.
        :param acl: The znode's ACL. The default is the client's ``default_acl``. Without that, the
            znode copies its parent's ACL, and its creator gets any permission that it lacks, except
            ADMIN.
        :param make_parents: Whether to create missing ancestors. They get the default ACL, even if
            ``acl`` is given.
        :param ttl_s: The time to live in seconds. The TTL modes require it, and the others refuse
            it.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        checked_path(path, sequential=checked_mode(mode).is_sequential)
        default = self.default_acl or INHERITED
        acl = default if acl is None else tuple(acl)
        request = rq.Create(self._full(path), checked_data(data), acl, mode, ttl_ms_of(mode, ttl_s))
        for attempt in range(RACES_MAX):
            may_retry = make_parents and attempt < RACES_MAX - 1
            try:
                with handling(NoNodeError) if may_retry else handling():
                    reply = await self._call(request, Kind.WRITE, timeout_s)
            except NoNodeError as error:
                if not make_parents:  # Keep this hint out of the message, which CLI users see.
                    error.add_note("pass make_parents=True to create missing parents")
                if not may_retry:
                    raise
                await create_above(
                    lambda above: self._call(
                        rq.Create(above, b"", default, CreateMode.PERSISTENT, 0),
                        Kind.WRITE,
                        timeout_s,
                    ),
                    request.path,
                )
            else:
                name, stat = reply.body
                return Created(self._strip(name), Stat.unpack(stat))
        raise AssertionError("unreachable")

    async def set(
        self, path: str, data: bytes, *, version: int = -1, timeout_s: float | None = None
    ) -> Stat:
        """Replace a znode's data, and return its new stat. Raises NoNodeError or BadVersionError.

        :param path: The absolute path of the znode.
        :param data: The znode's new value.
        :param version: The expected :attr:`Stat.version`, or -1 for any.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        request = rq.Set(self._full(checked_path(path)), checked_data(data), version)
        reply = await self._call(request, Kind.WRITE, timeout_s)
        return Stat.unpack(reply.body[0])

    async def put(
        self,
        path: str,
        data: bytes,
        *,
        make_parents: bool = False,
        timeout_s: float | None = None,
    ) -> Stat:
        """Set a znode's data, creating the znode if it does not exist.

        :param path: The absolute path of the znode.
        :param data: The znode's new value.
        :param make_parents: Whether to create missing ancestors.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        return await set_or_create(self, path, data, make_parents, timeout_s)

    async def update(
        self, path: str, fn: Modify, *, default: bytes | None = None, timeout_s: float | None = None
    ) -> Node:
        """Replace a znode's data with ``fn(data)`` atomically; return the znode as written.

        ``fn`` may be async. It is called again after each conflicting write, until ``timeout_s``
        has passed. A missing znode raises NoNodeError, unless ``default`` is given: then it is
        created, with its ancestors, and holds ``fn(default)``.
        """
        return await compare_and_set(self, path, fn, default, self.limit_s(timeout_s))

    async def set_acl(
        self,
        path: str,
        acl: Sequence[Acl],
        *,
        version: int = -1,
        timeout_s: float | None = None,
    ) -> Stat:
        """Replace a znode's ACL, and return its new stat. Raises NoNodeError or BadVersionError.

        This needs ADMIN on the znode. A creator that lacks ADMIN on the parent must pass ``acl`` to
        :meth:`create` instead.

        :param path: The absolute path of the znode.
        :param acl: The entries of the new ACL.
        :param version: The expected :attr:`Stat.aversion`, or -1 for any.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        request = rq.SetAcl(self._full(checked_path(path)), tuple(acl), version)
        reply = await self._call(request, Kind.WRITE, timeout_s)
        return Stat.unpack(reply.body[0])

    async def delete(
        self,
        path: str,
        *,
        version: int = -1,
        recursive: bool = False,
        timeout_s: float | None = None,
    ) -> None:
        """Delete a znode. Raises NoNodeError, BadVersionError or NotEmptyError.

        ``recursive`` first deletes its descendants in batches. That is not atomic: it also deletes
        concurrently created ones, but raises NotEmptyError if they keep appearing.

        :param path: The absolute path of the znode.
        :param version: The expected :attr:`Stat.version`, or -1 for any.
        :param recursive: Whether to include all descendants.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        request = rq.Delete(self._full(checked_path(path)), version)
        try:
            with handling(NotEmptyError) if recursive else handling():
                await self._call(request, Kind.WRITE, timeout_s)
        except NotEmptyError:
            if not recursive:
                raise
            with handling(NoNodeError, NotEmptyError):
                await RecursiveDelete(self).run(path, version, timeout_s)

    def transaction(self) -> Transaction:
        """Start building an atomic transaction."""
        return self._transaction(bounded=True)

    def _transaction(self, *, bounded: bool) -> Transaction:
        return Transaction(
            partial(self._commit, bounded=bounded),
            self._full,
            self._strip,
            self.default_acl or INHERITED,
        )

    async def _commit(self, multi: rq.Multi, timeout_s: float | None, *, bounded: bool) -> Reply:
        """Commit a transaction. The first attempt guesses that the znodes of its puts exist,
        because reading them first would let later requests overtake the transaction."""
        if not any(isinstance(operation, Put) for operation in multi.operations):
            return await self._call(multi, Kind.WRITE, timeout_s, bounded=bounded)
        deadline_ms = self._deadline_ms(timeout_s)
        attempts = commit_with_puts(
            multi,
            self.default_acl or INHERITED,
            lambda attempt: self._submit(attempt, Kind.WRITE, deadline_ms, bounded=bounded),
            lambda exists: self._submit(exists, Kind.READ, deadline_ms, bounded=False),
        )
        if self.telemetry is None:
            return await attempts
        return await self.telemetry.attempts(multi, attempts)

    # --- watches, history ----------------------------------------------------------------------

    def watch(
        self,
        path: str,
        *,
        recursive: bool = False,
        values: bool = False,
        timeout_s: float | None = None,
    ) -> WatchStream:
        """Watch a znode and its child list or, with ``recursive``, its whole subtree.

        The stream reports the writes sent after this call, or a listing if it misses some. It omits
        ACL changes and unreadable znodes. ``values`` adds the data; see :class:`WatchChange`.

        Entering the stream's block waits until the server has registered the watch. After
        ``timeout_s`` (None: no limit), it closes the stream and raises OperationTimeoutError.
        Waiting for a change has no limit.
        """
        limit_s = wait_limit_s(timeout_s)
        return WatchStream(self._subscribe(path, recursive, values, listing=False), limit_s)

    async def list_and_watch(
        self,
        path: str,
        *,
        recursive: bool = True,
        values: bool = True,
        timeout_s: float | None = None,
    ) -> tuple[Listing, WatchStream]:
        """Return a listing and a stream of later changes. Raises NoNodeError.

        The listing has the znode first, then its readable descendants (only its children without
        ``recursive``). A listing above 10,000 znodes or 1 MiB is read in pages, so an entry may be
        newer than the listing's revision. For a consistent copy, apply the stream's changes in
        order.

        :param path: The absolute path of the znode.
        :param recursive: Whether to include all descendants.
        :param values: Whether to include the znodes' data.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        limit_s = self.limit_s(timeout_s)
        await self.yield_if_closing()
        subscription = self._subscribe(path, recursive, values, listing=True)
        try:
            async with asyncio.timeout(limit_s):
                batch = await subscription.next_batch()
        except TimeoutError:
            subscription.close()
            raise self.timed_out(f"list_and_watch {path}", limit_s) from None
        except BaseException:
            subscription.close()
            raise
        assert batch is not None, "only closing the stream ends it"
        assert batch.listing is not None, "a listing comes first"
        return Listing(batch.revision, batch.listing), WatchStream(subscription)

    def _subscribe(
        self, path: str, recursive: bool, values: bool, *, listing: bool
    ) -> Subscription:
        self._check_usable()
        if not self._is_own_task():
            self.work.waits.check_served()
        subscription = Subscription(
            self._watches,
            self._full(checked_path(path)),
            RECURSIVE if recursive else PERSISTENT,
            values=values,
            listing=listing,
        )
        self._watches.add(subscription)
        return subscription

    async def history(
        self,
        path: str,
        *,
        before: int | None = None,
        limit: int = 100,
        timeout_s: float | None = None,
    ) -> list[dict[str, Any]]:
        """Return a znode's changes, newest first; see :meth:`Admin.history`.

        :param path: The absolute path of the znode.
        :param before: Return only changes with a lower revision. None starts at the newest.
        :param limit: A soft limit on the number of changes.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        return await self.admin.history(path, before=before, limit=limit, timeout_s=timeout_s)

    async def why_session(
        self, session_id: int, *, timeout_s: float | None = None
    ) -> dict[str, Any]:
        """Describe an open session, or report why it ended; see :meth:`Admin.why_session`.

        :param session_id: The session's id, as in :attr:`Client.session_id` or
            :attr:`Stat.ephemeral_owner`.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        return await self.admin.why_session(session_id, timeout_s=timeout_s)

    # --- for recipes ---------------------------------------------------------------------------

    def change_feed(self, path: str, *, recursive: bool) -> ChangeFeed:
        """Open a watch for a cache."""
        self._check_usable()
        mode = RECURSIVE if recursive else PERSISTENT
        feed = ChangeFeed(self._watches, self.server_path(path), mode)
        self._watches.add(feed)
        return feed

    @property
    def login_error(self) -> CoordError | None:
        """The refusal of a login that keeps the client from reconnecting, or None.

        :meta private:
        """
        refusal = self._session.login_refusal
        return AuthFailedError(refusal) if refusal else None

    @property
    def is_forked(self) -> bool:
        """Whether this is a forked child's copy of the client.

        :meta private:
        """
        return self._forks != fork_count()

    def check_process(self) -> None:
        """Raise MisuseError in a forked child, where the client's state no longer changes."""
        check_not_forked(self._forks)

    def server_path(self, path: str) -> str:
        """``path`` with the chroot in front. Raises BadArgumentsError."""
        return self._full(checked_path(path))

    def client_path(self, path: str) -> str:
        """``path`` without the chroot."""
        return self._strip(path)

    async def submit(self, request: rq.Request, kind: Kind, *, bounded: bool = True) -> Reply:
        """Send a request whose paths include the chroot, and wait without a time limit."""
        return await self._call(request, kind, math.inf, bounded=bounded)

    def returning(self) -> Transaction:
        """Start building a transaction that releases a resource, such as a lock. It is accepted
        even if the client's queue is full or a shutdown refuses other requests."""
        return self._transaction(bounded=False)

    def spread(self) -> float:
        """Return a random number in [0, 1) from the client's source of jitter."""
        return self._spread()

    async def back_off(self, attempt: int) -> None:
        """Sleep before a retry, with exponential backoff and jitter."""
        await asyncio.sleep(backoff_ms(attempt, self._spread()) / 1_000)

    def is_closing(self) -> bool:
        """Whether the client is closing or closed.

        :meta private:
        """
        return self.work.is_closing or self.state is ConnectionState.CLOSED

    async def yield_if_closing(self) -> bool:
        """If the client is closing or closed, yield to the event loop and return True.

        Every refusal yields first. Otherwise a loop that catches errors and tries again would block
        the event loop, and could not be cancelled.

        :meta private:
        """
        if is_closing := self.is_closing():
            await asyncio.sleep(0)
        return is_closing

    async def admit(self) -> None:
        """Raise, after a yield, unless the caller may begin to acquire a hold.

        :meta private:
        """
        if await self.yield_if_closing():
            self._check_usable()
            self.work.waits.check_served()
            self.work.check_admitted()

    def spawn(
        self, work: Coroutine[Any, Any, T], name: str, *, delays_close: bool = False
    ) -> asyncio.Task[T]:
        """Run ``work`` in the background until it ends or the client closes. With ``delays_close``,
        a close first waits briefly for it."""
        try:
            self._check_usable()
        except CoordError:
            work.close()  # Otherwise Python warns that it was never awaited.
            raise
        assert self._loop is not None
        task = self._loop.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._finished)
        if delays_close:
            self.work.cleanups.add(task)
        return task

    def clean_up(self, work: Coroutine[Any, Any, None], *, delays_close: bool = False) -> None:
        """Run ``work`` in the background, or skip it if the client is closed."""
        if self._session.state is ConnectionState.CLOSED:
            work.close()
        else:
            _ = self.spawn(work, "coord-clean-up", delays_close=delays_close)

    def on_hold_change(self, callback: Callable[[ConnectionState], None]) -> Callable[[], None]:
        """Like ``on_state``, but ``callback`` can also be called without a change of state, as when
        ``close`` invalidates the holds."""
        self._hold_callbacks[callback] = None
        return lambda: self._hold_callbacks.pop(callback, None)

    def loss_cause(self, session_id: int) -> str | None:
        """Why the holds of ``session_id`` are lost; None if the session is closing or closed.

        :meta private:
        """
        return self._connector.loss_cause(session_id)

    @property
    def cleanup_wait_s(self) -> float:
        """How long cleanup, such as a release at the end of a block, should wait for the cluster.

        It is CLOSE_S, which outlasts a normal failover, minus the duration of any current outage.
        During an outage, nested blocks thus share one deadline.
        """
        if self._disconnected_at_ms is None:
            return CLOSE_S
        return max(0.0, CLOSE_S - (self._clock_ms() - self._disconnected_at_ms) / 1_000)

    def _finished(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        mark_retrieved(task)  # Awaiting the task is optional.

    def limit_s(self, timeout_s: float | None) -> float | None:
        """Convert a request's ``timeout_s`` to an argument for ``asyncio.timeout``."""
        limit_ms = self._timeout_ms if timeout_s is None else milliseconds(timeout_s)
        return None if limit_ms >= NEVER_MS else limit_ms / 1_000

    @staticmethod
    def timed_out(what: str, limit_s: float | None) -> OperationTimeoutError:
        """Build an OperationTimeoutError whose ``definite`` is True."""
        return OperationTimeoutError(f"{what}: timed out after {limit_s:g} s", definite=True)

    # --- internals -------------------------------------------------------------------------------

    def _call(
        self, request: rq.Request, kind: Kind, timeout_s: float | None, *, bounded: bool = True
    ) -> asyncio.Future[Reply]:
        waiter = self._submit(request, kind, self._deadline_ms(timeout_s), bounded=bounded)
        if self.telemetry is not None:
            self.telemetry.request(request, waiter)
        return waiter

    def _deadline_ms(self, timeout_s: float | None) -> int:
        limit_ms = self._timeout_ms if timeout_s is None else milliseconds(timeout_s)
        return NEVER_MS if limit_ms >= NEVER_MS else self._clock_ms() + limit_ms

    def _submit(
        self, request: rq.Request, kind: Kind, deadline_ms: int, *, bounded: bool
    ) -> asyncio.Future[Reply]:
        """Queue a request. Cancelling the future withdraws the request if it has not been sent."""
        try:
            self._check_usable()
            if bounded and self.work.waits.is_refusing and not self._is_own_task():
                self.work.waits.check_served()
        except CoordError as error:
            return _failing_soon(error)
        assert self._loop is not None
        waiter: asyncio.Future[Reply] = self._loop.create_future()
        self._connector.flush_soon()
        operation = Operation(request, waiter, kind, deadline_ms)
        self._session.submit(operation, bounded=bounded)
        # Track guarded writes, so that they can fail early if their hold is lost. Exclude the
        # client's own tasks: a release must continue after the loss, in case the session survived.
        if isinstance(request, rq.Multi) and self.guarded.holds and not self._is_own_task():
            self._follow_guards(operation, request, waiter)
        return waiter

    def _follow_guards(
        self, operation: Operation, multi: rq.Multi, waiter: asyncio.Future[Reply]
    ) -> None:
        if self.guarded.add(operation, multi):
            waiter.add_done_callback(lambda _: self.guarded.remove(operation))
            if self.state is ConnectionState.SUSPENDED:
                self.loop.call_soon(self.guarded.check)

    def _is_cut_off(self) -> bool:
        """Whether the client is suspended, or is connected but past ``hold_until_ms``."""
        is_silent = self.state is ConnectionState.CONNECTED and not self.hold_remaining_s
        return is_silent or self.state is ConnectionState.SUSPENDED

    def _is_own_task(self) -> bool:
        return asyncio.current_task(self._loop) in self._tasks

    def _ask_admin(
        self, request: rq.Admin, kind: Kind, timeout_s: float | None
    ) -> asyncio.Future[Reply]:
        return self._call(request, kind, timeout_s)

    def _session_submit(self, operation: Operation, *, first: bool = False, bounded: bool) -> None:
        self._session.submit(operation, first=first, bounded=bounded)
        self._connector.flush_soon()

    def _list_in_pages(self, subscription: Subscription) -> None:
        self.clean_up(list_in_pages(self, subscription, self._strip(subscription.path)))

    def _position(self) -> tuple[Any, int]:
        return self._session.info.get("history_id"), self._session.last_revision

    def _check_usable(self) -> None:
        check_not_forked(self._forks)
        if self._loop is None:
            raise MisuseError(
                "the client has not been started: use `async with connect(…)`, or await start()"
            )
        if self._session.state is ConnectionState.CLOSED:
            if self.failure is not None:
                raise self.failure.with_traceback(None)
            hint = ": use it only inside its `async with` block, or before close()"
            if self._start_failed:
                hint = " because start() failed; call start() again"
            raise MisuseError(f"the client is closed{hint}")
        check_loop(self._loop)

    def _full(self, path: str) -> str:
        if not self._chroot:
            return path
        return self._chroot if path == "/" else self._chroot + path

    def _strip(self, full: str) -> str:
        if not self._chroot:
            return full
        return full.removeprefix(self._chroot) or "/"

    # --- Observer methods ------------------------------------------------------------------------

    def _pushed(self, push: Any) -> None:
        self._watches.on_push(push)

    def on_attached(self) -> None:
        """Renew the watches on a new connection."""
        self._watches.renew(self._session.epoch)
        self._close_if_rejected()
        granted_ms = self._session.timeout_ms
        if self._session.attaches == 1 and granted_ms < self._asked_timeout_ms:
            text = "session_timeout_s is %g seconds, but the cluster allows at most %g; using that"
            log.warning(text, self._asked_timeout_ms / 1_000, granted_ms / 1_000)

    def on_state_change(self, state: ConnectionState) -> None:
        """Notify waiters and callbacks of ``state``."""
        if state is ConnectionState.CONNECTED:
            self._disconnected_at_ms = None
        elif self._disconnected_at_ms is None:
            self._disconnected_at_ms = self._clock_ms()
        if state in (ConnectionState.CONNECTED, ConnectionState.CLOSED):
            for waiter in self._connected:
                if not waiter.done() and state is ConnectionState.CONNECTED:
                    waiter.set_result(None)
                elif not waiter.done():
                    waiter.set_exception(self.failure or MisuseError("the client was closed"))
        if state is ConnectionState.SUSPENDED:
            self.loop.call_soon(self.guarded.check)
        callbacks = list(self._hold_callbacks)
        # While the client is closing, the server may drop the connection. That is not an outage.
        is_expected = state is ConnectionState.SUSPENDED and self._closing is not None
        if state is not self._reported_state and not is_expected:
            self._reported_state = state
            if self.telemetry is not None:
                self.telemetry.state(state.value)
            callbacks += self._callbacks
        for callback in callbacks:
            assert self._loop is not None
            self._loop.call_soon(callback, state)


def _failing_soon(error: CoordError) -> asyncio.Future[Reply]:
    """Return a future that yields before it raises ``error``; see ``Client.yield_if_closing``."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[Reply] = loop.create_future()
    loop.call_soon(lambda: None if future.done() else future.set_exception(error))
    return future
