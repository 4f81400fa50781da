"""A job's stored state, and the rules for what happens to each due time. No I/O or clock."""

from __future__ import annotations

import itertools
import json
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, fields, replace
from operator import attrgetter
from typing import Any, Final, Self

from coord.model.errors import ConfigError
from coord_client.recipes.scheduling.schedule import Schedule

KEEP_MAX: Final = 1_000
COUNT_MAX: Final = 1_000
"""The most missed runs that are counted at once, because counting blocks the event loop."""
PAGE_ENTRIES: Final = 10
"""The number of entries in an archive page. At least as many recent entries stay unarchived."""


@dataclass(frozen=True, slots=True)
class RunRecord:
    """One run, or consecutive runs that did not start for the same reason."""

    scheduled: int
    """When the run was due, or a manual run started, in epoch seconds."""
    status: str
    """running, succeeded, failed, timed_out, stopped, lost, skipped or missed."""
    host: str | None = None
    """The identity of the process that got the run; None if it was skipped or missed."""
    started: float | None = None
    """When ``host`` got the run, in seconds since the epoch; None without a host."""
    duration_s: float | None = None
    """How many seconds the run took, if that is known."""
    exit_code: int | None = None
    """The exit status of the command of ``coord cron``, if known. It is 126 or 127 if the command
    could not start."""
    detail: str | None = None
    """More about the outcome, such as the first 200 bytes of the exception's ``repr``."""
    until: int | None = None
    """The last due time, if ``count`` is above 1."""
    count: int = 1
    """The number of runs that this record stands for."""
    count_is_exact: bool = True
    """False if there were too many runs to count, so that ``count`` is a lower bound."""
    is_manual: bool = False
    """Whether the run was started on request, as by ``run_now``, rather than by the schedule."""

    def describe(self, schedule: Schedule) -> str:
        """Return the details beyond the status as text, which may be empty.

        :meta private:
        """
        parts = [self.detail] if self.detail else []
        if self.is_manual:
            parts.insert(0, "manual run")
        if self.exit_code:
            parts.append(f"exit code {self.exit_code}")
        if self.status == "skipped" and not self.detail:
            parts.append("an earlier run was still active")
        if self.until is not None:
            more = "" if self.count_is_exact else "more than "
            parts.append(f"{more}{self.count} runs, the last due {schedule.show(self.until)}")
        return "; ".join(parts)


@dataclass(frozen=True, slots=True)
class History:
    """A job's schedule and recorded runs. It is also the format of an archive page."""

    schedule: str = ""
    timezone: str = ""
    since: float = 0
    """When the schedule took effect. Earlier times do not count as missed."""
    last: int = 0
    """The time up to which runs are recorded. A run can start only if it is due later. Only
    ``rewind`` or deleting the history lowers this value."""
    runs: tuple[RunRecord, ...] = ()
    keep: int | None = None
    """How many entries to show, including archived ones. None if the stored history lacks it."""

    @classmethod
    def decode(cls, data: bytes, path: str) -> Self:
        """Parse stored JSON, or raise ConfigError. Ignores keys that a later version may add."""
        try:
            stored = json.loads(data or b"{}")
            runs = tuple(RunRecord(**_known(RunRecord, run)) for run in stored.get("runs", ()))
            return cls(**_known(cls, stored) | {"runs": runs})
        except (ValueError, TypeError, AttributeError, RecursionError):
            raise ConfigError(f"{path} does not hold a cron history; delete it to reset") from None

    def encode(self) -> bytes:
        """Encode as JSON, omitting unset keys."""
        stored = asdict(self, dict_factory=lambda items: {k: v for k, v in items if v is not None})
        for run in stored["runs"]:
            if not run["is_manual"]:
                del run["is_manual"]
        return json.dumps(stored, separators=(",", ":")).encode()

    @property
    def settled(self) -> float:
        """The time up to which every run is accounted for."""
        return max(self.last, self.since)

    @property
    def last_started(self) -> RunRecord | None:
        """The most recent run that has a ``host``."""
        return next((run for run in reversed(self.runs) if run.host is not None), None)

    def split(self) -> tuple[Self, list[History]]:
        """Move old entries into full archive pages, and return the remaining history and the pages.
        An active run is not moved, because its result is still to be recorded."""
        old = [at for at, run in enumerate(self.runs[:-PAGE_ENTRIES]) if run.status != "running"]
        groups = [
            old[at - PAGE_ENTRIES : at] for at in range(PAGE_ENTRIES, len(old) + 1, PAGE_ENTRIES)
        ]
        pages = [History(runs=tuple(self.runs[at] for at in it), keep=self.keep) for it in groups]
        moved = set(itertools.chain(*groups))
        recent = tuple(run for at, run in enumerate(self.runs) if at not in moved)
        return replace(self, runs=recent), pages

    def with_pages(self, pages: Sequence[History]) -> Self:
        """Add the most recent entries of ``pages``, up to a total of ``keep``."""
        keep = self.keep or next((page.keep for page in reversed(pages) if page.keep), 0)
        if not pages or keep <= len(self.runs):
            return self
        # Skip entries due after ``last``, such as those left by a history that was deleted.
        old = [run for page in pages for run in page.runs if run.scheduled <= self.last]
        due = attrgetter("scheduled")
        old = sorted(old, key=due)[len(self.runs) - keep :]
        return replace(self, runs=tuple(sorted([*old, *self.runs], key=due)))

    def uses(self, schedule: Schedule) -> bool:
        """Whether ``schedule`` is the stored one."""
        return (self.schedule, self.timezone) == (schedule.expression, schedule.timezone)

    def adopt(self, schedule: Schedule, since: float) -> Self:
        """Change to ``schedule``, unless it is the stored one."""
        if self.uses(schedule):
            return self
        return replace(self, schedule=schedule.expression, timezone=schedule.timezone, since=since)

    def rewind(self, schedule: Schedule, now: float) -> Self:
        """Forget what was recorded for the future while the clocks were ahead.

        Entries are dropped only if the first run due after ``now`` is recorded as "missed", which
        suggests that the clocks had jumped ahead. Otherwise they may be behind now, and dropping
        entries would start runs twice.
        """
        history = replace(self, since=min(self.since, now))
        for at, run in enumerate(self.runs):
            if (run.until or run.scheduled) <= now:
                continue
            if run.status != "missed" or schedule.latest(now, run.scheduled - 1) is not None:
                break
            active = [each for each in self.runs[at:] if each.status == "running"]
            return replace(history, last=int(now), runs=(*self.runs[:at], *active))
        return history

    def mark_lost(self, active: Collection[int]) -> Self:
        """Mark as lost the unfinished runs whose due time is not in ``active``."""
        runs = (
            replace(run, status="lost", detail="the host's session ended without a result")
            if run.status == "running" and run.scheduled not in active
            else run
            for run in self.runs
        )
        return replace(self, runs=tuple(runs))

    def missed(self, schedule: Schedule, end: float) -> RunRecord | None:
        """Return one "missed" entry for the unrecorded runs due up to ``end``, if any."""
        last = schedule.latest(self.settled, end)
        if last is None:
            return None
        due = itertools.takewhile(lambda time: time <= last, schedule.after(self.settled))
        times = list(itertools.islice(due, COUNT_MAX))
        until = last if len(times) > 1 else None
        return RunRecord(
            times[0], "missed", until=until, count=len(times), count_is_exact=times[-1] == last
        )

    def plan(
        self, schedule: Schedule, now: float, max_delay_s: float, *, is_blocked: bool
    ) -> list[RunRecord]:
        """Return entries for the unrecorded runs due by ``now``. Only the last can be "running"."""
        due = schedule.latest(max(self.settled, now - max_delay_s), now)
        missed = self.missed(schedule, now if due is None else due - 1)
        runs = [missed] if missed else []
        if due is not None:
            runs.append(RunRecord(due, "skipped" if is_blocked else "running"))
        return runs

    def add(self, new: Collection[RunRecord], keep: int) -> Self:
        """Append entries, and drop all but the last ``keep``. Running entries are not dropped."""
        runs, last = list(self.runs), self.last
        for run in new:
            last = max(last, run.until or run.scheduled)
            is_alike = runs and (runs[-1].status, runs[-1].detail) == (run.status, run.detail)
            if is_alike and run.status in {"skipped", "missed"}:
                is_exact = runs[-1].count_is_exact and run.count_is_exact
                count = runs[-1].count + run.count
                runs[-1] = replace(runs[-1], until=last, count=count, count_is_exact=is_exact)
            else:
                runs.append(run)
        kept = [run for run in runs[:-keep] if run.status == "running"] + runs[-keep:]
        return replace(self, last=last, runs=tuple(kept), keep=keep)

    def finish(self, result: RunRecord) -> Self:
        """Replace a run's entry with its result, even if the run was considered lost."""
        # Skip merged entries, which have ``until``. Saving a "missed" result can be retried after
        # later missed runs were merged into its entry.
        runs = (
            result if (run.scheduled, run.until) == (result.scheduled, None) else run
            for run in self.runs
        )
        return replace(self, runs=tuple(runs))


def _known(kind: type[RunRecord | History], stored: dict[str, Any]) -> dict[str, Any]:
    return {field.name: stored[field.name] for field in fields(kind) if field.name in stored}
