"""What a cluster costs under sustained load, under light load and when idle.

Each measurement starts on a settled cluster and ends when it has settled again, so that work which
a system defers counts as its own. Disk counters cover a whole device: no other cluster may run.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Final

from bench.servers import Servers, ServersError, anonymous_kib, cpu_s, wait_idle
from bench.tools import Figures, load

LIGHT_SETS_PER_S: Final = 200
SECTOR_BYTES: Final = 512
QUIET_S: Final = 0.3
"""Longer than usual, so that a snapshot which waits for the disk does not pass for finished."""


def device_bytes(folder: Path) -> int | None:
    """Bytes written to the block device of ``folder``; None if it has none, as on tmpfs."""
    device = folder.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if not counters.exists():
        return None
    return SECTOR_BYTES * int(counters.read_text(encoding="ascii").split()[6])


def sustained(servers: Servers, wire: str, keys: int, seconds: float) -> Figures:
    """Sets from 64 connections at the highest rate that the cluster reaches."""
    return _metered_sets(servers, wire, servers.hosts, keys, seconds, "-c", "64")


def light(servers: Servers, wire: str, keys: int, seconds: float) -> Figures:
    """Sets at a fixed rate from one client of a follower."""
    host, pace = servers.address(servers.follower()), ("-c", "1", "-R", str(LIGHT_SETS_PER_S))
    figures = _metered_sets(servers, wire, host, keys, seconds, *pace)
    # Dividing by the sets that were done keeps a system that falls behind from looking cheaper.
    return {**figures, "cpu_percent": 100 * figures["cpu_s_per_set"] * LIGHT_SETS_PER_S}


def idle(servers: Servers, seconds: float) -> Figures:
    """The CPU use of a cluster without clients."""
    before_s, started_s = cpu_s(servers.pids), time.monotonic()
    time.sleep(seconds)
    return {"cpu_percent": 100 * (cpu_s(servers.pids) - before_s) / (time.monotonic() - started_s)}


def _metered_sets(
    servers: Servers, wire: str, hosts: str, keys: int, seconds: float, *arguments: str
) -> Figures:
    before_s, before_bytes = cpu_s(servers.pids), device_bytes(servers.directory)
    times = ("-t", str(seconds), "-w", "0")
    figures = load(wire, hosts, "-o", "set", "-n", "-k", str(keys), *times, *arguments)
    sets = figures["ops_s"] * figures["seconds"]
    if not sets:
        raise ServersError(f"no set succeeded: {figures['errors']}")
    # The flush would free the write buffer, which belongs to this figure.
    figures["anonymous_mib"] = anonymous_kib(servers.pids) / 1024
    loaded_s = cpu_s(servers.pids)
    servers.flush()
    os.sync()  # A large flush may be waiting for the previous one to reach the disk.
    wait_idle(servers.pids, QUIET_S)
    os.sync()
    after_s, after_bytes = cpu_s(servers.pids), device_bytes(servers.directory)
    figures["cpu_s_per_set"] = (after_s - before_s) / sets
    figures["deferred_cpu_s"] = after_s - loaded_s
    if before_bytes is not None and after_bytes is not None:
        figures["device_bytes_per_set"] = (after_bytes - before_bytes) / sets
    return figures
