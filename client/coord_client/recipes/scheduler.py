"""Calls a function on a schedule, in one of the processes that share a path."""

from __future__ import annotations

import logging
import os
import socket
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, CoordError
from coord.model.text import printable
from coord_client._api.arguments import check_function, checked_seconds
from coord_client._api.client import Client
from coord_client._api.defaults import DRAIN_S
from coord_client._runtime.log import log, repr_of
from coord_client.recipes.directory import checked_int
from coord_client.recipes.scheduling.history import KEEP_MAX, RunRecord
from coord_client.recipes.scheduling.request import request_run
from coord_client.recipes.scheduling.runner import JobSettings, Runner, ScheduledRun
from coord_client.recipes.scheduling.schedule import INTERVAL_MAX_S, Schedule
from coord_client.recipes.scheduling.store import directory_of, read_history
from coord_client.recipes.supervision import supervise

_DETAIL_BYTES: Final = 200
"""The size limit of a failure's description. Even a history full of them must fit in a znode."""
_STOP_DETAIL: Final = "it was told to stop for a shutdown"

Work = Callable[[ScheduledRun], Awaitable[object]]


class Scheduler:
    """Starts each run of a job in at most one process that uses ``path``, unless the history is
    rewound or deleted.

    ``await Scheduler(client, "/cron/report", every_s=60).run_forever(work)``

    Give every process the same options. The znodes and statuses are those of ``coord cron``. A
    client runs one scheduler for each path, and a second raises MisuseError.

    A run goes to the first process that claims it, so runs are not spread evenly. A process whose
    last run did not succeed delays its claim by up to a few seconds. Without ``allow_overlap``, a
    process pauses after three consecutive runs hang. Each further hung run at least doubles the
    pause, until one of that process's runs ends.

    A run costs three or four writes of about 5 kB in all, and up to two small ones for
    each further process. A job that three processes run every second therefore fills the cluster's
    change history, which is fixed at 100,000 entries, in about five hours.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param cron: An expression as for ``coord cron``. Except for ``@every``, it needs the ``cron``
        extra, or ConfigError is raised.
    :param every_s: Instead of ``cron``, whole seconds up to 366 days. Runs are due at its multiples
        since 1970-01-01 UTC, regardless of when the program started.
    :param timezone: The zone of ``cron`` and of :attr:`ScheduledRun.due`. Zones other than UTC need
        the system's zone database or the package ``tzdata``.
    :param identity: The name of this process in the history. The default is ``host:pid``.
    :param allow_overlap: Whether a run starts while an earlier one is active, instead of being
        skipped. Several guards can then be valid at once.
    :param max_delay_s: How many seconds late the most recent due run may start.
    :param max_runtime_s: After how many seconds a run is told to stop, and counts as ``timed_out``.
        If it has not stopped within the client's ``stop_timeout_s``, it loses its hold and the
        schedule goes on, except in a shutdown. None means no limit.
    :param drain_s: How long a graceful stop lets a run continue before telling it to stop. The
        client's ``stop_timeout_s`` begins after that. A run that outlasts ``drain_s`` counts as
        ``stopped`` however it ends. The drain ends early if a lock inside the run is told to stop,
        which closing the client does at once, or if a hold around the scheduler ends.
    :param keep: The number of history entries, at most 1,000.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    """

    def __init__(
        self,
        client: Client,
        path: str,
        *,
        cron: str | None = None,
        every_s: float | None = None,
        timezone: str = "UTC",
        identity: str | None = None,
        allow_overlap: bool = False,
        max_delay_s: float = 60.0,
        max_runtime_s: float | None = None,
        drain_s: float = DRAIN_S,
        keep: int = 50,
        acl: Iterable[Acl] | None = None,
    ) -> None:
        """Give either ``cron`` or ``every_s``. An invalid schedule raises BadArgumentsError."""
        self._dir = directory_of(client, path, acl)
        if path == "/":
            raise BadArgumentsError("path must not be /: use a znode such as /cron/report")
        if (cron is None) == (every_s is None):
            raise BadArgumentsError("give either cron or every_s")
        if isinstance(every_s, float) and every_s.is_integer():
            every_s = int(every_s)
        if cron is None:
            cron = f"@every {checked_int('every_s', every_s, 1, INTERVAL_MAX_S)}s"
        if identity is None:
            identity = f"{socket.gethostname()}:{os.getpid()}"
        for name, text in {"cron": cron, "timezone": timezone, "identity": identity}.items():
            if not isinstance(text, str):
                raise BadArgumentsError(f"{name} must be a str, not {type(text).__name__}")
        checked_int("the length of identity", len(identity), 1, 255)
        if max_runtime_s is not None:
            checked_seconds("max_runtime_s", max_runtime_s, 0.001)
        self._settings = partial(
            JobSettings,
            schedule=Schedule.parse(cron, timezone),
            identity=identity,
            allow_overlap=allow_overlap,
            max_delay_s=checked_seconds("max_delay_s", max_delay_s, 1),
            max_runtime_s=max_runtime_s,
            keep=checked_int("keep", keep, 1, KEEP_MAX),
            drain_s=checked_seconds("drain_s", drain_s, 0),
            stop_detail=_STOP_DETAIL,
        )

    def __repr__(self) -> str:
        return repr_of(self, self._dir.path)

    async def run_forever(self, work: Work) -> None:
        """Call ``work(run)`` for each run this process gets, until cancelled or the client closes.

        ``work`` is cancelled if its hold is lost. Its exceptions are logged and recorded,
        and the schedule goes on. A run is never retried. Only errors that rule out scheduling are
        raised, such as NoAuthError and ForeignPathError.

        If this is called under a hold, a run that finds that hold's ``is_held`` False counts as
        ``stopped``, and its own turns False too. That does not apply to runs that begin after the
        hold's block has ended without a loss. Every run counts as ``stopped`` once any thread has
        seen that hold told to stop.
        """
        check_function("work", work, is_awaited=True)
        await self._dir.client.yield_if_closing()
        if self._dir.client.work.has_stopped() and self._dir.client.failure is None:
            return
        settings = self._settings(execute=partial(self._execute, work))
        await Runner(self._dir, settings, _Log(), time.time).run()

    async def history(self, timeout_s: float | None = None) -> list[RunRecord]:
        """Return the recorded runs of all processes, oldest first."""
        async with self._dir.timeout("read the history of", timeout_s):
            return list((await read_history(self._dir.client, self._dir.path)).runs)

    async def run_now(self, timeout_s: float | None = None) -> RunRecord:
        """Have one of the job's processes start a run, and return the run's history entry.

        The caller need not be one of those processes. The request waits for an active run to end,
        unless overlap is allowed. If no run starts in time, the call tries to withdraw the request
        and raises OperationTimeoutError, or NoNodeError if there is no job at the path.

        The next run that starts satisfies the request, so concurrent calls can share a run. An
        unscheduled run records its start time as its due time. At most one starts per second.
        The caller needs READ and CREATE on the job's path, and DELETE to withdraw the request.

        :param timeout_s: How long to wait for the start. The default is the request timeout.
        """
        await self._dir.client.yield_if_closing()
        return await request_run(self._dir, timeout_s)

    async def _execute(self, work: Work, claim: RunRecord, run: ScheduledRun) -> RunRecord:
        subject = f"the run of {self._dir.path} due {run.due}"
        run.log_as(subject)
        error: BaseException | None = None

        def absorbs(failure: BaseException, _: bool) -> bool:
            nonlocal error
            error = failure
            # Once the hold has ended, a CoordError is taken to mean its loss, which was logged.
            if run.is_valid or not isinstance(error, CoordError):
                log.error("%s failed: %r", subject, error, exc_info=error)
            return True

        try:
            await supervise(work, run, absorbs)
        finally:
            run.leave(error)
            await self._dir.client.work.wait_own_calls([run.work])
        if run.work.has_seen_stop or (run.is_lost and isinstance(error, CoordError | None)):
            cause = "its hold was lost" if run.is_lost else _STOP_DETAIL
            return replace(claim, status="stopped", detail=cause)
        if error is None:
            return replace(claim, status="succeeded")
        detail = printable(repr(error)).encode(errors="replace")
        return replace(
            claim, status="failed", detail=detail[:_DETAIL_BYTES].decode(errors="ignore")
        )


class _Log:
    def __call__(self, name: str, message: str, /, **_: object) -> None:
        log.log(logging.INFO if name == "scheduled" else logging.DEBUG, "%s", message)

    def warning(self, name: str, message: str, /, **fields: object) -> None:
        # Skip failed and hung runs, which have been logged already.
        if name != "run_failed" and not (name == "run_timed_out" and fields["detail"]):
            log.warning("%s", message)
