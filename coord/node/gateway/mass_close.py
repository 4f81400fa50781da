"""Closes thousands of connections in time slices, for example when the server loses its quorum."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from coord.node.gateway.connection import Pause

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from coord.node.gateway.connection import Connection
    from coord.node.time_slices import TimeSlices

CLOSED_AT_ONCE: Final = 128
FORGET_WORK: Final = 20
"""The gateway's part of closing a connection. The socket charges its own."""


def close_in_slices(
    slices: TimeSlices, conns: Iterable[Connection], close: Callable[[Connection], None]
) -> None:
    """Call ``close`` for each connection. None of them has another request or heartbeat answered,
    but those that wait for their turn may still receive events and the results of earlier writes.
    """
    waiting: deque[Connection] = deque()
    closed = int(Pause.CLOSED)
    for conn in conns:  # This pass cannot be divided, so it makes no calls.
        if not conn.pause_reasons & closed:
            conn.pause_reasons |= closed
            waiting.append(conn)
    _start(slices, waiting, close, CLOSED_AT_ONCE)


def close_silenced(
    slices: TimeSlices, conns: Iterable[Connection], close: Callable[[Connection], None]
) -> None:
    """Call ``close`` for connections that were just silenced. Silencing a crowd has used up this
    iteration, so only a small group is closed at once."""
    waiting = deque(conns)
    _start(slices, waiting, close, CLOSED_AT_ONCE if len(waiting) <= CLOSED_AT_ONCE else 0)


def _start(
    slices: TimeSlices,
    waiting: deque[Connection],
    close: Callable[[Connection], None],
    at_once: int,
) -> None:
    for _ in range(min(len(waiting), at_once)):
        close(waiting.popleft())
    if waiting:
        job = partial(_close_some, slices, waiting, close)
        slices.add(job, lambda: {"request": "close connections"})


def _close_some(
    slices: TimeSlices, waiting: deque[Connection], close: Callable[[Connection], None]
) -> bool:
    while waiting and slices.left > 0:
        close(waiting.popleft())
        slices.charge(FORGET_WORK)
    return not waiting
