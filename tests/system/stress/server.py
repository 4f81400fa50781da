"""Runs ``coord serve`` with a probe that records the CPU time of long event loop iterations.

    python -m tests.system.stress.server FILE serve ...

The loop runs its timers once per iteration, so the thread's CPU time between two calls of a short
timer is an upper bound for the iterations in between. Other processes do not distort it.

To explain a slow write, it also records slow log commits, and times when the loop did not run.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import time
import traceback
from collections import Counter
from pathlib import Path

from coord.app.application import Application
from coord.cli.main import main
from coord.store.log.log_writer import MeasuredLogWriter

INTERVAL_S = 0.002
RECORDED_MS = 10
SAMPLE_S = 0.005
WAIT_RECORDED_MS = 30


class Probe:
    """Appends a line of JSON to ``file`` for each long iteration and each long wait."""

    def __init__(self, file):
        self._file = Path(file)
        self._cpu_s = 0.0
        self._wall_s = 0.0
        self._sampled_s = 0.0
        self._samples = Counter()
        """Milliseconds by stack. One signal stands for the whole of a long C call."""

    def start(self):
        """Begin, on the server's loop. With STRESS_PROFILE, also sample the stack."""
        if os.environ.get("STRESS_PROFILE"):
            signal.signal(signal.SIGPROF, self._sample)
            signal.siginterrupt(signal.SIGPROF, False)
            signal.setitimer(signal.ITIMER_PROF, SAMPLE_S, SAMPLE_S)
        self._cpu_s, self._wall_s = time.thread_time(), time.monotonic()
        self._look()

    def note_wait(self, kind, wait_ms):
        """Record a wait if it is long."""
        if wait_ms >= WAIT_RECORDED_MS:
            self._record(kind, wait_ms, [])

    def _record(self, kind, took_ms, stacks):
        with self._file.open("a", encoding="utf-8") as file:
            file.write(json.dumps([time.monotonic(), kind, took_ms, stacks]) + "\n")

    def _sample(self, _number, frame):
        names = [it.f_code.co_qualname for it, _ in traceback.walk_stack(frame)]
        since_s, self._sampled_s = max(self._sampled_s, self._cpu_s), time.thread_time()
        self._samples[" < ".join(names[:5])] += round(1_000 * (self._sampled_s - since_s))

    def _look(self):
        cpu_ms = 1_000 * (time.thread_time() - self._cpu_s)
        samples, self._samples = self._samples, Counter()  # A signal can add one at any time.
        if cpu_ms >= RECORDED_MS:
            self._record("slice", cpu_ms, samples.most_common(6))
        self.note_wait("pause", 1_000 * (time.monotonic() - self._wall_s) - cpu_ms)
        self._cpu_s, self._wall_s = time.thread_time(), time.monotonic()
        asyncio.get_running_loop().call_later(INTERVAL_S, self._look)


def serve():
    """Run the command line that follows the file name."""
    probe, live = Probe(sys.argv.pop(1)), Application.live

    async def probed(*arguments):
        probe.start()
        return await live(*arguments)

    def counted(writer, began_ns, writes, count=MeasuredLogWriter._count):
        probe.note_wait("commit", (time.perf_counter_ns() - began_ns) / 1e6)
        count(writer, began_ns, writes)

    Application.live, MeasuredLogWriter._count = probed, counted
    try:
        main()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)


if __name__ == "__main__":
    serve()
