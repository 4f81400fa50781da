"""Runs a connection's long requests as jobs of ``coord.node.time_slices``, in session order."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from coord.model.events import ChangeKind
from coord.node.gateway.connection import Pause, Phase, Waiting
from coord.node.gateway.disposal import Disposal
from coord.node.gateway.listings import Listings

if TYPE_CHECKING:
    from coord.model.events import Change
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.interfaces import Responder
    from coord.node.time_slices import Job, TimeSlices

LOGGED_PATH_CHARS_MAX: Final = 256


class Found:
    """The znodes that a job has found so far, less those that were deleted between its slices."""

    def __init__(self) -> None:
        self.paths: set[str] = set()

    def update(self, changes: list[Change]) -> None:
        """Take note of applied changes."""
        for change in changes:
            if change.kind == ChangeKind.DELETED:
                self.paths.discard(change.path)


class Turns:
    """Pauses a connection while its job runs.

    A connection thus has at most one such job, and nothing overtakes the job's reply.
    """

    def __init__(self, slices: TimeSlices) -> None:
        self.gateway: Responder
        self.slices = slices
        self.disposal = Disposal(slices)
        self.listings = Listings()
        """The child lists that jobs share."""
        self.found: dict[Connection, Found] = {}
        """Kept current until the connection's job ends."""

    def add(self, conn: Connection, job: Job, request: Any = None) -> None:
        """Run a long job. ``request`` is named in the log if a slice is slow."""
        conn.pause(Pause.TIME_SLICES)
        self.slices.add(partial(self._run, conn, job), partial(describe, conn, request))

    def postpone(self, conn: Connection, xid: int, request: Any) -> None:
        """Put back a request that found the budget spent. It is served in the connection's turn."""
        conn.wait_first(Waiting(xid, request, 0, 0, 0))
        conn.pause(Pause.TIME_SLICES)
        job = partial(self._run, conn, _nothing)
        self.slices.defer(job, partial(describe, conn, request), conn.crowd_reads > 0)

    def _run(self, conn: Connection, job: Job) -> bool:
        if conn.phase is not Phase.CLOSED and not job():
            return False
        self.found.pop(conn, None)
        self.gateway.release(conn, Pause.TIME_SLICES)
        return True


def _nothing() -> bool:
    return True


def describe(conn: Connection, request: Any) -> dict[str, object]:
    """The log fields for a request. They include no values or credentials."""
    fields: dict[str, object] = {"session": f"{conn.session:#x}", "address": conn.address}
    if request is not None:
        fields["request"] = type(request).__name__
        if path := getattr(request, "path", ""):
            fields["path"] = path[:LOGGED_PATH_CHARS_MAX]
    return fields
