"""A bounded buffer between a watch stream and the HTTP response that delivers it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from coord.model.errors import (
    CoordError,
    OverloadedError,
)
from coord.model.limits import MIB
from coord.protocol.native.client import StreamPush

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.server.http.backend.local_client import Push

PENDING_BYTES_MAX: Final = 8 * MIB
"""The limit on a feed's count of buffered bytes. Above it, the stream ends and can be resumed."""
CONGESTED_BYTES: Final = 2 * MIB
"""Above this many buffered bytes, the gateway pauses events, as it does for a full socket."""
QUIET_S: Final = 10.0
"""An idle stream sends a keep-alive comment this often."""
_CHANGE_BYTES: Final = 500
"""The approximate size of a change, excluding its path and value."""


class Feed:
    """The undelivered pushes of one watch stream, followed by the error that ended it, if any."""

    def __init__(self, is_abandoned: Callable[[], bool] = lambda: False) -> None:
        self.is_abandoned = is_abandoned
        """Returns whether the HTTP connection has closed."""
        self.on_congested: Callable[[bool], None] = lambda _is_congested: None
        self._pending: list[Push] = []
        self._bytes = 0
        self._news = asyncio.Event()
        self._ended: CoordError | None = None

    def push(self, push: Push) -> None:
        size = _bytes_of(push)
        # A push cannot be split, and one push may exceed PENDING_BYTES_MAX. If the buffer is not
        # congested yet, count at most enough bytes to congest it, so that it does not overflow.
        self._bytes += size if self._bytes > CONGESTED_BYTES else min(size, CONGESTED_BYTES + 1)
        if self._bytes > CONGESTED_BYTES:
            self.on_congested(True)
        if self._bytes > PENDING_BYTES_MAX:
            self._pending.clear()
            self.end(OverloadedError("the client is reading too slowly; resume the watch"))
        elif self._ended is None:
            self._pending.append(push)
            self._news.set()

    def end(self, error: CoordError) -> None:
        """End the stream with ``error``, unless it has already ended. ``next`` raises the error
        once the buffer is empty."""
        self._ended = self._ended or error
        self._news.set()

    def close(self) -> None:
        """Unpause the connection after the response has ended, so that its session can be
        closed."""
        on_congested, self.on_congested = self.on_congested, lambda _is_congested: None
        on_congested(False)
        if self._ended is not None:
            self._ended.__traceback__ = None  # The traceback's frames form a reference cycle.

    async def next(self) -> list[Push]:
        """Wait for pushes and return them all, or return an empty list after QUIET_S.

        Raises the CoordError that ended the stream.
        """
        try:
            async with asyncio.timeout(QUIET_S):
                await self._news.wait()
        except TimeoutError:
            return []
        self._news.clear()
        was_congested = self._bytes > CONGESTED_BYTES
        pending, self._pending, self._bytes = self._pending, [], 0
        if was_congested:
            self.on_congested(False)
        if self._ended is not None and not pending:
            raise self._ended
        if self._ended is not None:
            self._news.set()
        return pending


def _bytes_of(push: Push) -> int:
    changes = push.changes if isinstance(push, StreamPush) else ()
    return _CHANGE_BYTES + sum(
        _CHANGE_BYTES + len(change.path) + len(change.data or b"") for change in changes
    )
