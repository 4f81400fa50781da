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
"""Told to a client that does not read; past it the stream ends, and the client may resume."""
CONGESTED_BYTES: Final = 2 * MIB
"""Above this the gateway is asked to wait, as for a full socket."""
QUIET_S: Final = 10.0
"""A stream says something at least this often."""
_CHANGE_BYTES: Final = 500
"""About what a change takes beside its path and values."""


class Feed:
    """What one stream has still to tell. ``end`` may come at any time and is told last."""

    def __init__(self, is_abandoned: Callable[[], bool] = lambda: False) -> None:
        self.is_abandoned = is_abandoned
        """Whether the client has closed its connection."""
        self.on_congested: Callable[[bool], None] = lambda _is_congested: None
        self._pending: list[Push] = []
        self._bytes = 0
        self._news = asyncio.Event()
        self._ended: CoordError | None = None

    def push(self, push: Push) -> None:
        """Something happened."""
        size = _bytes_of(push)
        # The push that fills the buffer is accepted whatever its size: it cannot be divided.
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
        """Nothing follows."""
        self._ended = self._ended or error
        self._news.set()

    def close(self) -> None:
        """Nobody reads any more. The connection must not stay paused: its session has to end."""
        on_congested, self.on_congested = self.on_congested, lambda _is_congested: None
        on_congested(False)
        if self._ended is not None:
            self._ended.__traceback__ = None  # Its frames refer back to this object.

    async def next(self) -> list[Push]:
        """What has happened since the last call; [] after a while without anything.

        Raises the CoordError that ended it.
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
