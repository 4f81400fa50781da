"""Runs a connection's long requests as jobs of ``coord.node.time_slices``, in session order."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from coord.node.gateway.connection import Pause, Phase
from coord.node.time_slices import TimeSlices

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.ports import Cancellable
    from coord.node.time_slices import Job

LOGGED_PATH_CHARS_MAX: Final = 256


class _NoClock:
    def monotonic_ms(self) -> int:
        return 0

    def wall_ms(self) -> int:
        return 0


class Turns:
    """Pauses a connection while its job runs.

    A connection thus has at most one such job, and nothing overtakes the job's reply.
    """

    def __init__(self, slices: Any) -> None:
        self.gateway: Responder
        self.slices: TimeSlices = (
            slices if isinstance(slices, TimeSlices) else TimeSlices(slices, _NoClock())
        )

    def add(self, conn: Connection, job: Job, request: Any = None) -> None:
        """Run a long job. ``request`` is named in the log if a slice is slow."""
        conn.pause(Pause.TIME_SLICES)
        self.slices.add(partial(self._run, conn, job), partial(describe, conn, request))

    def defer(self, conn: Connection, job: Job, request: Any) -> None:
        """Run a short request that found the budget spent."""
        conn.pause(Pause.TIME_SLICES)
        self.slices.defer(partial(self._run, conn, job), partial(describe, conn, request))

    def call_soon(self, call: Callable[[], None], /) -> object:
        """Run a call in the next iteration."""
        return self.slices.scheduler.call_soon(call)

    def call_later(self, delay_ms: int, call: Callable[[], None]) -> Cancellable:
        """Run a call after a delay."""
        return self.slices.scheduler.call_later(delay_ms, call)

    def _run(self, conn: Connection, job: Job) -> bool:
        if conn.phase is not Phase.CLOSED and not job():
            return False
        self.gateway.release(conn, Pause.TIME_SLICES)
        return True


def describe(conn: Connection, request: Any) -> dict[str, object]:
    """The log fields for a request. They include no values or credentials."""
    fields: dict[str, object] = {"session": f"{conn.session:#x}", "address": conn.address}
    if request is not None:
        fields["request"] = type(request).__name__
        if path := getattr(request, "path", ""):
            fields["path"] = path[:LOGGED_PATH_CHARS_MAX]
    return fields
