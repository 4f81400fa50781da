"""Keeps the removal of one cluster's files from delaying the next cluster's log writes.

Discarding them, and in a virtual machine returning their page cache and the servers' memory to the
host, stalls the disk at intervals for many seconds after the cluster is gone. Fragmented memory is
returned only after the kernel has compacted it, which can be as late as the next cluster's start.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from pathlib import Path

STALL_S = 0.02
QUIET_S = 4
WAIT_S_MAX = 60


def wait_for_quiet_disk(directory):
    """Wait for QUIET_S of fast synced writes and no memory compaction, at most WAIT_S_MAX.

    Call it only while the cluster is empty. Later it would hide a load's own background work.
    """
    os.sync()
    began_s = disturbed_s = time.monotonic()
    compacted = _compacted_pages()
    with tempfile.TemporaryFile(dir=directory) as file:
        while (now_s := time.monotonic()) < disturbed_s + QUIET_S:
            if now_s > began_s + WAIT_S_MAX:
                sys.stderr.write(f"the disk is not quiet after {WAIT_S_MAX} s; expect delays\n")
                return
            os.pwrite(file.fileno(), bytes(4_096), 0)
            os.fsync(file.fileno())
            before, compacted = compacted, _compacted_pages()
            if time.monotonic() - now_s > STALL_S or compacted != before:
                disturbed_s = time.monotonic()


def _compacted_pages():
    counters = Path("/proc/vmstat").read_text(encoding="ascii")
    return counters.partition("compact_isolated ")[2].partition("\n")[0]
