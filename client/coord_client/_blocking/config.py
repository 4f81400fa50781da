"""A LiveConfig for the blocking client that keeps the program's decoder off the event loop.

Decoders do not run on the callback thread. There, a slow callback would freeze the value, and a
callback that waits for a value would wait for itself. Each open configuration reuses one decoder
thread, because Django would leak a database connection for each new thread.

The program can receive a reply while an earlier update is still being decoded. It should not then
see the old value. Delaying replies would let a slow decoder stop every thread. Instead, a read of
the configuration waits for the decoder if a client operation has ended since the update
arrived.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Self, TypeVar

from coord.model.errors import MisuseError
from coord_client._blocking.callbacks import BACKLOG_MAX, SLOW_S
from coord_client._blocking.loop_thread import Background, Worker
from coord_client._holds.cache_waits import is_decoder
from coord_client._runtime.log import log
from coord_client._runtime.statements import enterable
from coord_client.caches import CachedNode, CacheUpdate, ConfigValues, DecodeError, LiveConfig

T = TypeVar("T")


class _Pending(NamedTuple):
    """An undecoded update. ``last_call`` serves to detect client operations that end after the
    update arrives."""

    update: CacheUpdate
    node: CachedNode | None
    last_call: object


class ThreadedConfig(LiveConfig[T]):
    """Decodes values one at a time, in order, on a thread."""

    def __init__(self, background: Background, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._background = background
        self._backlog: deque[_Pending] = deque()
        """The undecoded updates. ``close`` keeps them, because the cache does not send them again
        after a restart."""
        self._is_behind = False
        self._is_overdue = False
        """Set when :meth:`_catch_up` times out. Reads then stop waiting for the decoder until the
        backlog is empty."""
        self._decoding: asyncio.Task[None] | None = None
        """The decoding task. It runs until this object or its client closes."""

    @enterable
    async def start(self, timeout_s: float | None = None) -> Self:
        if not self._is_decoding:
            self._decoding = self._client.spawn(self._decode_all(), "coord-config-decode")
            self._decoding.add_done_callback(lambda _: self._progress.set())
            self._worker = worker = Worker("coord-decode")
            self._decoding.add_done_callback(lambda _: worker.stop())
            what = f"the configuration at {self.path}"
            self._client.copies.add(self._decoding, what, self._wait_current)
        return await super().start(timeout_s)

    async def close(self) -> None:
        """Stop following changes. The result of a running decoder is discarded."""
        await self._cache.close()
        if self._decoding is not None:
            self._decoding.cancel()
            await asyncio.wait([self._decoding])
        await super().close()

    def changes(self) -> ConfigValues[T]:
        updates = self._cache.changes()
        steps = _Steps(lambda: self._progress.next() if self._is_decoding else anext(updates))
        return ConfigValues(steps, lambda: self._value)

    async def wait_for(self, revision: int | None = None, timeout_s: float | None = None) -> T:
        limit_s, started_s = self._client.limit_s(timeout_s), asyncio.get_running_loop().time()
        await self._cache.wait_for(revision, timeout_s)
        try:
            async with asyncio.timeout_at(None if limit_s is None else started_s + limit_s):
                await self._wait_decoded()
        except TimeoutError:
            raise self._client.timed_out(
                f"waiting for the decoder of {self.path}", limit_s
            ) from None
        return self.value

    @property
    def is_stale(self) -> bool:
        """Whether the znode's copy is stale (see Cache.is_stale), or a change awaits decoding."""
        self._wait_if_overtaken()
        return super().is_stale or bool(self._backlog)

    def _is_absent(self) -> bool:
        return super()._is_absent() and not self._is_overdue

    def _why_not_loaded(self) -> str:
        return "its decoder is still running" if self._backlog else super()._why_not_loaded()

    def _before_read(self) -> None:
        super()._before_read()
        self._wait_if_overtaken()

    def _wait_if_overtaken(self) -> None:
        try:
            oldest = self._backlog[0]
        except IndexError:
            return
        background = self._background
        if oldest.last_call is background.last_call or self._is_overdue or is_decoder.get():
            return
        if background.can_wait and self._is_decoding:
            background.finish(self._catch_up())

    async def _wait_current(self) -> None:
        await self._cache.wait_current()
        await self._catch_up()

    async def _catch_up(self) -> None:
        """Wait for the decoder, but only for SLOW_S: it may need a lock that the caller holds."""
        if self._backlog and not self._is_overdue:
            try:
                with contextlib.suppress(MisuseError):  # The configuration was closed.
                    async with asyncio.timeout(SLOW_S):
                        await self._wait_decoded()
            except TimeoutError:
                if self._backlog and not self._is_overdue:
                    self._is_overdue = True
                    text = "configuration %s is stale: its decoder is more than %.0f s behind"
                    log.warning(text, self.path, SLOW_S)

    @property
    def _is_decoding(self) -> bool:
        return self._decoding is not None and not self._decoding.done()

    async def _wait_decoded(self) -> None:
        revision = self._cache.revision
        while self._backlog and self._backlog[0].update.revision <= revision:
            if not self._is_decoding:
                raise MisuseError(f"the configuration at {self.path} was closed")
            await self._progress.next()

    def _changed(self, update: CacheUpdate) -> None:
        if len(self._backlog) >= BACKLOG_MAX:
            # Replace the last queued update. Keep the replaced update's revision, because a caller
            # may be waiting for that revision to be decoded.
            update = update._replace(revision=self._backlog.pop().update.revision)
            if not self._is_behind:
                self._is_behind = True
                log.warning("configuration %s skips values; make its decoder faster", self.path)
        self._backlog.append(_Pending(update, self._cache.node, self._background.last_call))
        self._progress.set()

    async def _decode_all(self) -> None:
        while True:
            await self._progress.until(lambda: self._backlog)
            update, node, _ = self._backlog[0]
            await self._decode_and_apply(update, node)
            self._backlog.popleft()
            if not self._backlog:
                self._is_behind = self._is_overdue = False
            self._progress.set()

    async def _decode_and_apply(self, update: CacheUpdate, node: CachedNode | None) -> None:
        if node is not None and node.data != self._data:
            outcome = await self._run_decoder(node.data, self._origin(node))
        self._apply(update, node, lambda _: outcome.result())

    async def _decode_soon(self, data: bytes, origin: str) -> T:
        return (await self._run_decoder(data, origin)).result()

    async def _run_decoder(self, data: bytes, origin: str) -> asyncio.Future[T]:
        """Wait for the decoder. The returned future has its value or a DecodeError."""

        def decode() -> T:
            is_decoder.set(True)
            try:
                return self._decode(data, origin)
            except DecodeError:
                raise
            except BaseException as error:
                # If not caught, SystemExit or gevent's Timeout would end the decoder thread.
                raise DecodeError(f"cannot decode {origin}: {error!r}") from error

        outcome = self._worker.run(decode)
        await asyncio.wait([outcome], timeout=SLOW_S)
        if not outcome.done():
            log.warning(
                "the decoder of %s has run for %.0f s and holds up the configuration; "
                "check what it is waiting for",
                self.path,
                SLOW_S,
            )
            await asyncio.wait([outcome])
        return outcome


class _Steps:
    """An async iterator over the results of ``step``. Unlike a generator, it survives a timeout."""

    def __init__(self, step: Callable[[], Awaitable[object]]) -> None:
        self._step = step

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> object:
        return await self._step()
