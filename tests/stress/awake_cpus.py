"""Keeps the CPUs from going idle, as the kernel parameter ``idle=poll`` does.

An idle virtual CPU is handed back to the host. On a busy host it then waits for milliseconds each
time a message wakes it, and the latencies measure the host instead of the servers.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys

_SPIN = """
import os, sys
os.sched_setaffinity(0, [int(sys.argv[1])])
os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
while os.getppid() == int(sys.argv[2]):
    for _ in range(1_000_000):
        pass
"""


@contextlib.contextmanager
def awake_cpus():
    """Run a busy loop on each CPU, at a priority that any other process preempts."""
    spinners = [
        subprocess.Popen([sys.executable, "-c", _SPIN, str(cpu), str(os.getpid())])
        for cpu in os.sched_getaffinity(0)
    ]
    try:
        yield
    finally:
        for spinner in spinners:
            spinner.kill()
            spinner.wait()
