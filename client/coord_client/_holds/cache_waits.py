"""Makes a recipe wait until the client's local copies (caches, configs, views) are current.

Most recipes wait before they give the program a hold, such as a lock or leadership. After an
outage, a candidate can win an election before its caches have loaded. Without the wait, the new
leader could make writes that are based on a default or on old data.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

from coord.model.errors import OperationTimeoutError
from coord_client._runtime.log import log

_SLOW_S: Final = 10.0
_CATCH_UP_S: Final = 0.5
"""The longest wait for a copy in ``acquire`` or ``get`` with ``timeout_s=0``. A copy needs a few
round trips to catch up."""

is_decoder: Final = ContextVar("coord_is_decoder", default=False)
"""Set while a configuration's decoder runs on a thread, so that it does not wait for itself."""


@dataclass
class _Attempt:
    limit_s: float | None
    awaited: str = ""


_attempt: Final[ContextVar[_Attempt | None]] = ContextVar("coord_attempt", default=None)


@contextlib.contextmanager
def naming_copies(call: str, *, is_brief: bool = False) -> Iterator[None]:
    """Add ``call`` and the name of the awaited copy to a timeout error from this block.

    This applies if a connected client was waiting for a copy. ``is_brief`` limits each wait for a
    copy to ``_CATCH_UP_S``. A nested block has no effect.
    """
    outer = _attempt.get()
    attempt = outer or _Attempt(_CATCH_UP_S if is_brief else None)
    token = _attempt.set(attempt)
    try:
        yield
    except OperationTimeoutError as error:
        if outer or not attempt.awaited:
            raise
        text = f"{call}: timed out waiting for {attempt.awaited} to load"
        raise OperationTimeoutError(text, definite=error.definite) from None
    finally:
        _attempt.reset(token)


class Copies:
    """One client's running caches, configurations and views."""

    def __init__(self, is_connected: Callable[[], bool]) -> None:
        self._is_connected = is_connected
        self._all: dict[asyncio.Task[Any], tuple[str, Callable[[], Awaitable[None]]]] = {}

    def add(
        self, task: asyncio.Task[Any], what: str, wait_current: Callable[[], Awaitable[None]]
    ) -> None:
        """Register the copy that ``task`` maintains, until that task ends.

        ``wait_current`` returns once the copy reflects every reply that the client has received. It
        also ends if the copy fails or is closed, and may give up on a slow decoder. It must not
        yield to the event loop if there is nothing to wait for.
        """
        self._all[task] = what, wait_current
        task.add_done_callback(self._all.pop)

    async def wait_current(self) -> None:
        """Wait for each copy, including ones added meanwhile. Return at once if the caller is a
        configuration's decoder."""
        if not self._all or is_decoder.get():
            return
        done: set[asyncio.Task[Any]] = set()
        attempt = _attempt.get() or _Attempt(None)
        while pending := [(task, copy) for task, copy in self._all.items() if task not in done]:
            for task, (what, wait_current) in pending:
                timer = task.get_loop().call_later(_SLOW_S, self._report, what)
                attempt.awaited = what if self._is_connected() else ""
                try:
                    async with asyncio.timeout(attempt.limit_s):
                        await wait_current()
                except TimeoutError:
                    raise OperationTimeoutError(f"{what} is loading", definite=True) from None
                finally:
                    timer.cancel()
                attempt.awaited = ""
                done.add(task)

    def _report(self, what: str) -> None:
        if self._is_connected():  # An outage has its own warning.
            log.warning("a lock, election, partition or job is waiting for %s to load", what)
