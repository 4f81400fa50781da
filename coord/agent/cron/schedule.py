"""A cron expression in a time zone. Times are seconds since the epoch. No I/O or clock."""

from __future__ import annotations

import zoneinfo
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo
from typing import Final

from cronsim import CronSim, CronSimError

from coord.model.errors import ConfigError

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
_ANY_TIME: Final = datetime(2000, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Schedule:
    """The times at which a job is due. Create it with :meth:`parse`."""

    expression: str
    timezone: str
    _minutes: str
    _seconds: tuple[int, ...]
    _zone: tzinfo

    @classmethod
    def parse(cls, expression: str, timezone: str = "UTC") -> Schedule:
        """Raises ConfigError."""
        try:
            zone = UTC if timezone.upper() == "UTC" else zoneinfo.ZoneInfo(timezone)
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            text = f"--timezone {timezone!r} is unknown: use an IANA name such as Europe/Paris"
            raise ConfigError(text) from None
        expression = " ".join(expression.split())
        fields = _MACROS.get(expression.lower(), expression).split()
        invalid = f"invalid schedule {expression!r}"
        if len(fields) not in {5, 6}:
            raise ConfigError(f"{invalid}: expected {_FORMAT}, or one of {', '.join(_MACROS)}")
        # cronsim applies cron's daylight saving rules only to five fields, so the seconds are
        # added here. They have the syntax and range of minutes.
        minutes, second = " ".join(fields[-5:]), fields[0] if len(fields) == 6 else "0"
        try:
            seconds = CronSim(f"{second} * * * *", _ANY_TIME).minutes
        except (CronSimError, ValueError):
            raise ConfigError(f"{invalid}: bad second") from None
        try:
            _ = next(CronSim(minutes, _ANY_TIME))
        except (CronSimError, ValueError) as error:
            raise ConfigError(f"{invalid}: {str(error).lower()}") from None
        except StopIteration:
            raise ConfigError(f"{invalid}: no date matches it") from None
        return cls(expression, str(zone), minutes, tuple(sorted(seconds)), zone)

    def after(self, start: float) -> Iterator[int]:
        """The due times later than ``start``, in increasing order."""
        for minute in CronSim(self._minutes, datetime.fromtimestamp(start - 60, self._zone)):
            base = int(minute.timestamp())
            for second in self._seconds:
                # Around a clock change, cronsim can repeat a time or return one before the start.
                if base + second > start:
                    start = base + second
                    yield base + second

    def latest(self, start: float, end: float) -> int | None:
        """The last due time in (``start``, ``end``]. The cost does not grow with the interval."""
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
        return datetime.fromtimestamp(time, self._zone).isoformat(" ", "seconds")
