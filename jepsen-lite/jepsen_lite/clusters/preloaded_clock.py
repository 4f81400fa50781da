"""Changes the clock of another program with libfaketime, which is controlled through a file.

This works for programs that get the time from libc, such as a JVM, but not for Go programs. All
clocks of the process move together, and never backward if SPARE_S covers a rate change's timing
error. Gained time remains after the rate returns to normal.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

LIBRARIES: Final = (
    Path("/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"),
    Path("/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1"),
    Path("/usr/lib/faketime/libfaketimeMT.so.1"),
)
RATE_MIN: Final = 0.1
"""The slowest clock rate. A slow clock stretches sleeps, so at a lower rate a server could sleep
long after the fault has ended."""
SPARE_S: Final = 0.02
"""How far the clock jumps ahead at a rate change. The new offset is computed from an estimate of
the process's start time, so without this margin the clock could go back."""


def library() -> Path | None:
    return next((path for path in LIBRARIES if path.exists()), None)


class PreloadedClock:
    """Controls one server's clock."""

    def __init__(self, preloaded: Path, file: Path) -> None:
        """``preloaded`` is libfaketime, and ``file`` its control file."""
        self._file = file
        self._began_s = 0.0
        self._offset_s = 0.0
        self._rate = 1.0
        self.environment = {
            "LD_PRELOAD": str(preloaded),
            "FAKETIME_TIMESTAMP_FILE": str(file),
            # Disable caching of the file. An offset is computed for the moment of a rate change, so
            # applying it late would make the clock jump (backward, if the rate was lowered).
            "FAKETIME_NO_CACHE": "1",
        }

    def begin(self) -> None:
        """Reset the clock to real time. Call this before starting the process."""
        self._began_s, self._offset_s, self._rate = time.monotonic(), 0.0, 1.0
        self._tell()

    def move(self, rate: float | None = None, forward_ms: float = 0) -> None:
        """Set the clock's rate and advance it by ``forward_ms``. Raises ValueError."""
        rate = self._rate if rate is None else rate
        if forward_ms < 0 or rate < RATE_MIN:
            raise ValueError(f"the clock cannot go back or run at a rate below {RATE_MIN}")
        self._offset_s += forward_ms / 1_000
        if rate != self._rate:
            # libfaketime applies the new rate to all the time since the process started, which
            # would make the clock jump. Compensate in the offset.
            lived_s = time.monotonic() - self._began_s
            self._offset_s += lived_s * (self._rate - rate) + SPARE_S
            self._rate = rate
        self._tell()

    def _tell(self) -> None:
        beside = self._file.with_suffix(".new")
        beside.write_text(f"{self._offset_s:+.3f} x{self._rate:.3f}\n", encoding="ascii")
        beside.replace(self._file)
