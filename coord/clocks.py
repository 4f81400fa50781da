"""The monotonic clocks of the server, the client and the agent.

They keep running while an application's test replaces ``time.monotonic``.
"""

from __future__ import annotations

import sys
import time

if sys.platform == "win32":
    import ctypes

    # Windows has no time.clock_gettime, and libraries such as freezegun replace time.perf_counter.
    # The performance counter is monotonic, and it includes the time in system suspend.
    _KERNEL = ctypes.WinDLL("kernel32")
    _COUNTS_PER_S = ctypes.c_int64()
    _KERNEL.QueryPerformanceFrequency(ctypes.byref(_COUNTS_PER_S))

    def boot_clock_ns() -> int:
        count = ctypes.c_int64()
        _KERNEL.QueryPerformanceCounter(ctypes.byref(count))
        return count.value * 1_000_000_000 // _COUNTS_PER_S.value

    def loop_clock_s() -> float:
        return boot_clock_ns() / 1e9

else:
    # On macOS, CLOCK_MONOTONIC is derived from the wall clock and can step backwards. The raw clock
    # is monotonic there. It also counts system suspend, so it replaces the missing CLOCK_BOOTTIME.
    _MONOTONIC = time.CLOCK_MONOTONIC_RAW if sys.platform == "darwin" else time.CLOCK_MONOTONIC
    _BOOT_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", _MONOTONIC)

    def boot_clock_ns() -> int:
        """Nanoseconds of a clock that also counts while the machine sleeps."""
        return time.clock_gettime_ns(_BOOT_CLOCK)

    def loop_clock_s() -> float:
        return time.clock_gettime(_MONOTONIC)
