"""A job's schedule: a cron expression or an interval. Times are seconds since the epoch."""

from __future__ import annotations

import itertools
import re
import sys
import zoneinfo
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final

from coord.model.error_text import needs_extra
from coord.model.errors import BadArgumentsError, ConfigError

INTERVAL_MAX_S: Final = 366 * 86_400
_UNITS_S: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}
_MACROS: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_FORMAT: Final = "MINUTE HOUR DAY MONTH WEEKDAY, optionally preceded by SECOND"
_SYNTAX: Final = (
    f"expected {_FORMAT}, without a user name or '?'; weekdays are 0-7 or SUN-SAT, and a range"
    " must ascend, as in 6-7"
)
_ANY_TIME: Final = datetime(2000, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Schedule:
    """The times at which a job is due. Create it with :meth:`parse`."""

    expression: str
    timezone: str
    zone: tzinfo
    after: Callable[[float], Iterator[int]] = field(compare=False, repr=False)
    """Returns the due times later than its argument, in increasing order."""

    @classmethod
    def parse(cls, expression: str, timezone: str = "UTC") -> Schedule:
        """Parse a schedule. Raises BadArgumentsError, or ConfigError if it needs the package extra
        ``cron`` and that is missing."""
        zone = UTC if timezone.upper() == "UTC" else _zone(timezone)
        expression = " ".join(expression.split())
        if not expression.lower().startswith("@every"):
            return cls(expression, str(zone), zone, _cron_times(expression, zone))
        # Intervals count from the epoch, so that hosts agree regardless of their start times.
        step = _interval_s(expression)
        return cls(
            f"@every {step}s",
            str(zone),
            zone,
            lambda start: itertools.count((int(start // step) + 1) * step, step),
        )

    def latest(self, start: float, end: float) -> int | None:
        """The last due time in (``start``, ``end``], or None."""
        span = 1
        while True:
            found = None
            for due in self.after(max(start, end - span)):
                if due > end:
                    break
                found = due
            if found is not None or end - span <= start:
                return found
            span *= 2

    def show(self, time: float) -> str:
        """Format a time in the schedule's time zone."""
        return datetime.fromtimestamp(time, self.zone).isoformat(" ", "seconds")


def _interval_s(expression: str) -> int:
    found = re.fullmatch(r"@every ([0-9]{1,9})([smhd])", expression.lower())
    if found and 1 <= (seconds := int(found[1]) * _UNITS_S[found[2]]) <= INTERVAL_MAX_S:
        return seconds
    expected = "a whole number of s, m, h or d from 1s to 366d, as in '@every 90s'"
    raise BadArgumentsError(f"invalid schedule {expression!r}: expected {expected}")


def _zone(name: str) -> tzinfo:
    unknown = f"timezone {name!r} is unknown: use an IANA name such as Europe/Paris"
    if sys.platform == "win32":
        if not (names := zoneinfo.available_timezones()):
            raise ConfigError(needs_extra("on Windows, a time zone", "cron"))
        # Require the exact name: Windows accepts a backslash or the wrong case, but the job's other
        # hosts may not.
        if name not in names:
            raise BadArgumentsError(unknown)
    try:
        return zoneinfo.ZoneInfo(name)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        raise BadArgumentsError(unknown) from None


def _cron_times(expression: str, zone: tzinfo) -> Callable[[float], Iterator[int]]:
    try:
        from cronsim import CronSim, CronSimError  # noqa: PLC0415
    except ImportError:
        raise ConfigError(needs_extra("unlike an interval, a cron expression", "cron")) from None
    fields = _MACROS.get(expression.lower(), expression).split()
    invalid = f"invalid schedule {expression!r}"
    if expression.startswith(("TZ=", "CRON_TZ=")):
        raise BadArgumentsError(f"{invalid}: give the zone in the timezone option instead")
    if len(fields) not in {5, 6}:
        macros = ", ".join([*_MACROS, "'@every 90s'"])
        raise BadArgumentsError(f"{invalid}: expected {_FORMAT}, or one of {macros}")
    # cronsim applies cron's daylight saving rules only to five fields, so the seconds are
    # added here. The seconds are parsed as a minutes field, which has the same syntax and range.
    minutes, second = " ".join(fields[-5:]), fields[0] if len(fields) == 6 else "0"
    try:
        seconds = sorted(CronSim(f"{second} * * * *", _ANY_TIME).minutes)
    except (CronSimError, ValueError):
        raise BadArgumentsError(f"{invalid}: bad second; {_SYNTAX}") from None
    try:
        _ = next(CronSim(minutes, _ANY_TIME))
    except (CronSimError, ValueError) as error:
        raise BadArgumentsError(f"{invalid}: {str(error).lower()}; {_SYNTAX}") from None
    except StopIteration:
        raise BadArgumentsError(f"{invalid}: no date matches it") from None

    def after(start: float) -> Iterator[int]:
        # Add a timedelta, because on Windows fromtimestamp fails if ``start - 60`` is negative.
        previous = datetime.fromtimestamp(0, UTC) + timedelta(seconds=start - 60)
        for minute in CronSim(minutes, previous.astimezone(zone)):
            base = int(minute.timestamp())
            for second in seconds:
                # Skip repeated and past times, which cronsim can return around a clock change.
                if base + second > start:
                    start = base + second
                    yield base + second

    return after
