"""Blocking locks, elections and groups, created through ``SyncClient``."""

from __future__ import annotations

import asyncio
import math
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar
from weakref import WeakKeyDictionary

from coord.model.errors import ConnectionLostError, CoordError, MisuseError
from coord.model.requests import Guard
from coord_client._api.arguments import check_function
from coord_client._api.client import Client
from coord_client._blocking.callbacks import CLOSE_WAIT_S
from coord_client._blocking.cancellation import Call, Cancellable
from coord_client._blocking.loop_thread import Background
from coord_client._holds.work import calling_thread
from coord_client._runtime.log import repr_like
from coord_client._runtime.statements import BLOCKING_ONLY
from coord_client._session.operations import OperationCancelledError
from coord_client._session.session import ConnectionState
from coord_client.recipes import Group, GroupView, Hold, LeaderElection, Lock, Membership
from coord_client.recipes.election import Candidacy, noting_failure
from coord_client.recipes.hold import Held
from coord_client.recipes.lock import BaseLock, Holder
from coord_client.recipes.mistakes import (
    LOCK_ADVICE,
    Advised,
    Taken,
    call_work,
    taken,
)

S = TypeVar("S")
T = TypeVar("T")

_taken_by: Final[WeakKeyDictionary[threading.Thread, tuple[Taken, ...]]] = WeakKeyDictionary()


def for_this_thread(take: Callable[[], Awaitable[T]]) -> Callable[[], Coroutine[Any, Any, T]]:
    """Wrap ``take`` so that its holds belong to the calling thread, instead of a temporary task."""
    thread = threading.current_thread()

    async def run() -> T:
        calling_thread.set(thread)
        taken.set(_taken_by.get(thread, ()))
        result = await take()
        _taken_by[thread] = taken.get()
        return result

    return run


def until_stopped(
    client: Client, call: Call, take: Callable[[], Awaitable[T]]
) -> Callable[[], Awaitable[T]]:
    """Like :func:`for_this_thread`, but a shutdown cancels ``call`` while ``take`` waits."""

    async def run() -> T:
        with client.work.service(call.cancel):
            if call.is_cancelled:
                raise asyncio.CancelledError
            return await take()

    return for_this_thread(run)


@contextmanager
def cancelled_if_closed(client: Client) -> Iterator[None]:
    """Wrap a call that uses :func:`until_stopped`, so that it raises OperationCancelledError also
    if the shutdown came first. A loop around the call then ends wherever the shutdown finds it."""
    try:
        yield
    except (ConnectionLostError, MisuseError):
        if client.is_forked or not client.work.is_closing:
            raise
        raise OperationCancelledError("the client is closed") from None


class SyncHeld:
    """One or more holds as a context manager."""

    def __init__(self, background: Background, inner: Held) -> None:
        self._background = background
        self._held = inner

    def __repr__(self) -> str:
        return repr_like(self, self._held)

    def __enter__(self) -> Self:
        held = self._held
        self._background.run(for_this_thread(held.__aenter__)(), lambda _: held.release_soon())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._background.finish(self._held.__aexit__(kind, error, trace))

    if not TYPE_CHECKING:  # Hidden so that type checkers reject `async with`.

        async def __aenter__(self) -> None:
            self._background.submit(self._held.release_soon)
            raise MisuseError("this hold blocks and needs a plain `with`, and has been released")

        async def __aexit__(self, *_: object) -> None:
            """Exists only because ``async with`` looks for it before calling ``__aenter__``."""


class SyncHold(SyncHeld):
    """Ownership of a grant, such as a lock, until it is released or lost. A loss is permanent.

    A paused process may notice a loss too late, so protect writes with :meth:`guard` or have the
    external resource check ``token``. Threads can share the hold. ``with hold`` releases it at the
    end of the block.
    """

    def __init__(self, background: Background, inner: Hold) -> None:
        super().__init__(background, inner)
        self._inner = inner
        self.token: Final = inner.token
        """The fencing token. It increases with every grant of an exclusive lock or leadership,
        unless a restore lowers the cluster's revision."""
        self.path: Final = inner.path
        """The path of the hold's znode."""

    @property
    def is_held(self) -> bool:
        """Whether the work may go on. Check it immediately before each protected action.

        It is False once the hold is lost or released, or the work has been told to stop.
        """
        return self._background.read_or(lambda: self._inner.is_held, False)

    @property
    def remaining_s(self) -> float:
        """Seconds for which ``is_held`` can stay True without another acknowledged heartbeat."""
        return self._background.read_or(lambda: self._inner.remaining_s, 0.0)

    def guard(self) -> Guard:
        """Return a condition for ``txn.add`` that fails unless this grant is current."""
        return self._inner.guard()

    def wait_lost(self, *, timeout_s: float | None = None, margin_s: float = 0.0) -> bool:
        """Block until the hold is released or lost, or could be lost within ``margin_s`` seconds.

        The wait also ends when the work is told to stop. Returns True, or False after ``timeout_s``
        (None: no limit). Pass both arguments by keyword.
        """
        wait = self._inner.wait_lost(margin_s=margin_s, timeout_s=timeout_s)
        return self._background.run_or(wait, True)

    def hand_over(self, identity: str, timeout_s: float | None = None) -> None:
        """Pass a leadership or SyncLock to the waiter whose identity or ``data`` is ``identity``.

        Raises GuardError if the hold is lost, and NoNodeError if there is no such waiter. Check
        ``is_held`` after an error: if the waiter left during the call, the hold may be released.
        """
        self._background.run(self._inner.hand_over(identity, timeout_s))

    def release(self, timeout_s: float | None = None) -> None:
        """Release the hold to the next waiter. Returns immediately if it is already lost.

        Raises OperationTimeoutError after ``timeout_s`` (None: the client's default); the release
        continues in the background.
        """
        self._background.run(self._inner.release(timeout_s))


class SyncBaseLock(Advised, Cancellable, Generic[S]):
    """A lock of any kind. ``with lock as hold`` acquires and releases it.

    ``with lock.acquire(timeout_s=5) as hold`` limits the wait. Threads can share the object.
    """

    _ADVICE = LOCK_ADVICE
    __aenter__ = BLOCKING_ONLY

    def __init__(
        self,
        background: Background,
        client: Client,
        inner: BaseLock[Any],
        wrap: Callable[[Background, Any], S],
    ) -> None:
        super().__init__(background)
        self._client = client
        self._inner = inner
        self._wrap = wrap

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def acquire(self, timeout_s: float | None = None) -> S:
        """Block until the lock is acquired, and return the hold.

        Raises OperationTimeoutError after ``timeout_s`` (None: no limit), OperationCancelledError
        after :meth:`cancel`, or ForeignPathError if another kind of recipe uses the path.
        """
        hold = self._wait(for_this_thread(lambda: self._inner.acquire(timeout_s)), self._give_back)
        return self._wrap(self._background, hold)

    def acquire_nowait(self, timeout_s: float | None = None) -> S | None:
        """Return the hold if the lock can be acquired without waiting; otherwise return None.

        Raises OperationTimeoutError, without the lock, if there is no reply within ``timeout_s``
        (None: the client's default).
        """
        take = for_this_thread(lambda: self._inner.acquire_nowait(timeout_s))
        hold = self._wait(take, self._give_back)
        return None if hold is None else self._wrap(self._background, hold)

    def contenders(self, timeout_s: float | None = None) -> list[bytes]:
        """Return the ``data`` of the holders and then of the waiters, in order of arrival.

        A multi-lock raises MisuseError.
        """
        return self._background.run(self._inner.contenders(timeout_s))

    def _give_back(self, hold: Held | None) -> None:
        if hold is not None:
            hold.release_soon()

    def __enter__(self) -> S:
        with self._call() as call:
            return self._wrap(self._background, self._enter(call, for_this_thread))

    def _enter(
        self, call: Call, on_behalf: Callable[[Callable[[], Any]], Callable[[], Any]]
    ) -> Any:
        owner, inner = threading.current_thread(), self._inner
        return self._background.run(
            call.guard(on_behalf(lambda: inner.enter_block(owner))),
            lambda _: self._client.clean_up(inner.exit_block(owner)),
        )

    def __exit__(self, *_: object) -> None:
        owner, error = threading.current_thread(), sys.exception()
        self._background.finish(self._inner.exit_block(owner, error))


class SyncLock(SyncBaseLock[SyncHold]):
    """A fair, exclusive lock: ``with client.lock(path) as hold``. It is not reentrant."""

    _inner: Lock

    def __init__(self, background: Background, client: Client, inner: Lock) -> None:
        super().__init__(background, client, inner, SyncHold)

    def holder(self, timeout_s: float | None = None) -> Holder | None:
        """Return the current holder's data, token and session id, or None if there is none."""
        return self._background.run(self._inner.holder(timeout_s))


class SyncElection(SyncLock):
    """Elects one leader: ``client.election(path, identity).run_forever(work)``.

    ``work`` runs on the calling thread. A thread cannot be cancelled, so ``work`` must return once
    ``is_held`` is False: ``while not leadership.wait_lost(timeout_s=1): ...``.

    ``cancel()`` makes ``run`` and ``run_forever`` return. If ``work`` is running, ``is_held`` turns
    False, and the next leader is elected once ``work`` has returned.
    """

    _inner: LeaderElection

    @property
    def is_leader(self) -> bool:
        """Whether ``is_held`` is True for this object's latest leadership. It sends no request."""
        return self._background.read_or(lambda: self._inner.is_leader, False)

    def campaign(self, timeout_s: float | None = None) -> SyncHold:
        """Block until elected, and return the leadership. Raises as ``acquire`` does."""
        return self.acquire(timeout_s)

    def leader(self, timeout_s: float | None = None) -> str | None:
        """Return the leader's identity, or None if there is no leader."""
        return self._background.run(self._inner.leader(timeout_s))

    def contenders(self, timeout_s: float | None = None) -> list[str]:  # type: ignore[override]
        """Return the identities of the leader and then of the waiting candidates, in order."""
        return self._background.run(self._inner.contenders(timeout_s))

    def leaders(self) -> SyncLeaders:
        """Return an iterator of the current leader and later changes. None means no leader."""
        return SyncLeaders(self._background, self._client, self._inner.leaders(), self._calls)

    def run(self, work: Callable[[SyncHold], object]) -> None:
        """Block until elected, call ``work(leadership)``, and resign when it returns.

        If leadership was lost by then, campaign again. An exception from ``work`` propagates, but a
        CoordError is ignored once ``is_held`` is False. A service should use :meth:`run_forever`.
        """
        check_function("work", work)
        with self._call() as call:
            while not call.is_cancelled:
                try:
                    with cancelled_if_closed(self._client):
                        hold = self._enter(call, partial(until_stopped, self._client, call))
                except OperationCancelledError:
                    return
                try:
                    if self._lead(work, call, hold):
                        return
                finally:
                    self.__exit__()
                    self._wait_own_calls(hold)

    def _lead(self, work: Callable[[SyncHold], object], call: Call, hold: Hold) -> bool:
        leadership = self._term(call, hold)
        try:
            with noting_failure(hold):
                call_work(work, leadership)
        except CoordError:
            if leadership.is_held:
                raise
        return leadership.is_held

    def run_forever(self, work: Callable[[SyncHold], object]) -> None:
        """Call ``work(leadership)`` in each term, until cancelled or the client closes.

        If ``work`` returns or raises an Exception, the candidate resigns and campaigns again. After
        an exception it pauses, for up to 30 seconds if ``work`` keeps failing. Exceptions are
        logged, except for a CoordError after a loss of leadership or while the client is closing.

        While the path has contenders of another library, such as kazoo, the candidate waits outside
        the queue. Permanent errors in campaigning are raised, such as NoAuthError, or
        ForeignPathError if the path has any other use.
        """
        check_function("work", work)
        background = self._background
        candidacy = Candidacy(self._client, self._inner)
        with self._call() as call, suppress(OperationCancelledError):
            next_term = until_stopped(self._client, call, candidacy.next_term)
            while hold := background.run_or(call.guard(next_term), None, self._give_back):
                try:
                    with candidacy.term(hold), noting_failure(hold):
                        call_work(work, self._term(call, hold))
                finally:
                    SyncHold(background, hold).__exit__(*sys.exc_info())
                    self._wait_own_calls(hold)

    def _wait_own_calls(self, hold: Hold) -> None:
        """Wait for thread pool calls that the leader's work left running."""
        if hold.work.is_abandoned:
            self._background.finish(self._client.work.wait_own_calls([hold.work]))

    def _term(self, call: Call, hold: Hold) -> SyncHold:
        self._background.submit(lambda: hold.on_end(hold.expect_release))
        self._background.submit(lambda: call.on_cancel(hold.tell_to_stop))
        return SyncHold(self._background, hold)


class SyncLeaders(Cancellable):
    """A blocking iterator of an election's leaders. Close it when done (``with`` does).

    Iteration also ends if the client is closed, or if the election is cancelled during ``next``.
    """

    __aenter__ = BLOCKING_ONLY

    def __init__(
        self,
        background: Background,
        client: Client,
        inner: AsyncIterator[Holder | None],
        calls: set[Call],
    ) -> None:
        super().__init__(background)
        self._calls = calls
        self._client = client
        self._inner: AsyncIterator[Holder | None] | None = inner
        self._pending: asyncio.Task[Holder | None] | None = None
        """The task reading ``_inner``. A timeout must not cancel it: that would end ``_inner``."""

    def next(self, timeout_s: float | None = None) -> Holder | None:
        """Return the next leader, or raise StopIteration once closed.

        Raises OperationTimeoutError after ``timeout_s`` (None: no limit).
        """
        waits = self._background.waits
        try:
            pending = self._wait(partial(waits.run, lambda: self._fetch(timeout_s)))
            self._pending = None
            if pending is not None and not pending.cancelled():
                return pending.result()
        except (OperationCancelledError, StopAsyncIteration):
            pass
        except CoordError:
            self._background.check_process()
            is_closed = waits.is_ended or self._client.state is ConnectionState.CLOSED
            if not is_closed or self._client.failure:
                raise
        self.close()
        raise StopIteration

    async def _fetch(self, timeout_s: float | None) -> asyncio.Task[Holder | None] | None:
        if self._inner is None:
            return None
        pending = self._pending or self._client.spawn(_next_of(self._inner), "coord-leaders")
        self._pending = pending
        await asyncio.wait([pending], timeout=None if timeout_s == math.inf else timeout_s)
        if not pending.done():
            raise Client.timed_out("waiting for another leader", timeout_s)
        return pending

    def close(self) -> None:
        """Stop following the election. Does not wait."""
        self._background.submit(self._stop)

    def _stop(self) -> None:
        if self._pending is not None:
            self._pending.cancel()
        # Drop the generator, so that asyncio finalizes it and its watch is closed.
        self._pending = self._inner = None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Holder | None:
        return self.next()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def _next_of(leaders: AsyncIterator[Holder | None]) -> Holder | None:
    return await anext(leaders)


class SyncGroup:
    """A set of named members with data. Each member is an ephemeral znode."""

    def __init__(self, background: Background, client: Client, inner: Group) -> None:
        self._background = background
        self._client = client
        self._inner = inner

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    def join(
        self,
        name: str,
        data: bytes = b"",
        *,
        wait: bool = False,
        background: bool = False,
        timeout_s: float | None = None,
    ) -> SyncMembership:
        """Join as ``name``. The member rejoins after a session expiry, until it leaves.

        Raises NodeExistsError if the name is taken; with ``wait``, blocks until it is free. With
        ``background``, returns immediately and joins when the cluster and the name are available.
        After ``timeout_s`` (None: no limit), withdraws the member and raises OperationTimeoutError.
        """
        waits = self._background.waits
        join = partial(
            self._inner.join, name, data, wait=wait, background=background, timeout_s=timeout_s
        )
        membership = self._background.run(
            waits.run(join, lambda: waits.is_refusing),
            lambda unclaimed: self._client.clean_up(unclaimed.leave()),
        )
        return SyncMembership(self._background, membership)

    def members(self, timeout_s: float | None = None) -> dict[str, bytes]:
        """Return each member's data by name.

        Raises ForeignPathError if a child's name reveals a kazoo or Curator recipe.
        """
        return self._background.run(self._inner.members(timeout_s))

    def view(self, *, background: bool = False, timeout_s: float | None = None) -> SyncGroupView:
        """Return a live view of the members, to be used in a ``with`` block.

        With ``background``, entering does not wait: the view is empty and stale until it loads.
        Otherwise entering waits up to ``timeout_s`` (None: no limit).
        """
        return SyncGroupView(
            self._background, self._inner.view(background=background, timeout_s=timeout_s)
        )


class SyncMembership:
    """One member of a group, until :meth:`leave` or the end of its ``with`` block."""

    __aenter__ = BLOCKING_ONLY

    def __init__(self, background: Background, inner: Membership) -> None:
        self._background = background
        self._inner = inner

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    @property
    def is_member(self) -> bool:
        """Whether the member is registered, according to the client's latest information."""
        return self._background.read_or(lambda: self._inner.is_member, False)

    def update(self, data: bytes, *, timeout_s: float | None = None) -> None:
        """Change the member's data. A member that has lost its znode rejoins with this data."""
        self._background.run(self._inner.update(data, timeout_s=timeout_s))

    def leave(self, timeout_s: float | None = None) -> None:
        """Leave the group. Returns immediately if the client has no session.

        Raises OperationTimeoutError after ``timeout_s`` (None: the client's default); the removal
        continues in the background.
        """
        self._background.run(self._inner.leave(timeout_s))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._background.finish(self._inner.__aexit__(kind, error, trace))


class SyncGroupView:
    """The members of a group, kept up to date while the view's ``with`` block is open."""

    __aenter__ = BLOCKING_ONLY

    def __init__(self, background: Background, inner: GroupView) -> None:
        self._background = background
        self._inner = inner
        self._what = f"the view of {inner.path}"

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    @property
    def members(self) -> Mapping[str, bytes]:
        """A copy of each member's data by name. Reading it does not affect ``wait_changed``."""
        return self._background.read(lambda: dict(self._inner.members))

    @property
    def is_stale(self) -> bool:
        """Whether ``members`` may be outdated, as when the view is disconnected or loading."""
        return self._inner.is_stale

    @property
    def error(self) -> CoordError | None:
        """The error that keeps the view from loading, such as NoAuthError, or None."""
        return self._inner.error

    def wait_changed(self, timeout_s: float | None = None) -> Mapping[str, bytes]:
        """Block until the members have changed since this thread's previous call, and return them.

        A thread's first call waits for a change since the latest call returned in any thread, or
        else since the view was opened. Raises OperationTimeoutError after ``timeout_s`` (None: no
        limit). Waiting on a view that is not open raises MisuseError or its earlier failure.
        """
        wait = partial(self._inner.wait_changed_for, threading.current_thread(), timeout_s)
        return dict(self._background.run(self._background.waits.run(wait)))

    def on_change(self, callback: Callable[[Mapping[str, bytes]], object]) -> Callable[[], None]:
        """Call ``callback`` with the members when they change, on the client's callback thread.

        The callback may block and use the client. If 1,000 of its calls are queued, further changes
        are merged into the last call. Register the callback before entering the view to get the
        initial members too. Returns a function that unregisters it.
        """
        return self._background.callbacks.listen(self._inner.on_change, callback, self, self._what)

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._background.finish(self._inner.__aexit__(kind, error, trace))
        self._background.callbacks.catch_up(self, CLOSE_WAIT_S, f"closing {self._what}")
