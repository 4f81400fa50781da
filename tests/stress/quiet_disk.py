"""Keeps the removal of one cluster's files from delaying the next cluster's log writes.

Discarding them, and in a virtual machine returning their page cache and the servers' memory to the
host, stalls the disk at intervals for many seconds after the cluster is gone.
"""

from __future__ import annotations

import contextlib
import os
import sys
import tempfile
import time
from pathlib import Path

STALL_S = 0.02
QUIET_S = 3
WAIT_S_MAX = 60


@contextlib.contextmanager
def data_directory(parent):
    """A temporary directory. Leaving waits until the disk is quiet."""
    with tempfile.TemporaryDirectory(prefix="coord-stress-", dir=parent) as name:
        yield Path(name)
    os.sync()
    if not _wait_quiet(parent):
        sys.stderr.write(f"the disk still stalls after {WAIT_S_MAX} s; latencies may suffer\n")


def _wait_quiet(parent):
    """Whether synced writes have been fast for QUIET_S in a row, within WAIT_S_MAX."""
    began_s = stalled_s = time.monotonic()
    with tempfile.TemporaryFile(dir=parent) as file:
        while (now_s := time.monotonic()) < stalled_s + QUIET_S:
            if now_s > began_s + WAIT_S_MAX:
                return False
            os.pwrite(file.fileno(), bytes(4_096), 0)
            os.fsync(file.fileno())
            if time.monotonic() - now_s > STALL_S:
                stalled_s = time.monotonic()
    return True
