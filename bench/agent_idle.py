"""Measure the memory and processor use of an idle agent.

The agent registers one instance with a TCP check, renders an HAProxy file, serves DNS, leads an
election and waits for a cron job. Each round starts a new agent.
The exit code is 1 if a median misses its target.
"""

from __future__ import annotations

import argparse
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from bench.coord_servers import Coord
from bench.servers import cpu_s, wait_until

MEMORY_MIB_MAX: Final = 50
CPU_PERCENT_MAX: Final = 1
READY_EVENTS: Final = ("registered", "loaded", "scheduled", "elected")
SETTLE_S: Final = 3.0
CONFIG: Final = """
hosts = "{hosts}"

[[register]]
name = "web"
address = "127.0.0.1"
port = {checked_port}
check_tcp = true
drain_time = 0

[[render]]
template = "haproxy"
dest = "haproxy.cfg"
var = {{ service = "web" }}

[[dns]]
listen = "127.0.0.1:{dns_port}"

[[elect]]
path = "/election/idle"
command = ["sleep", "infinity"]

[[cron]]
schedule = "@yearly"
path = "/cron/idle"
command = ["true"]
"""


def measure(file: Path, environment: dict[str, str], seconds: float) -> tuple[float, float]:
    """Start an agent; return its peak resident MiB and its percentage of a core when idle."""
    log = file.with_suffix(".log")
    command = [sys.executable, "-m", "coord", "agent", "--config", str(file), "--json"]
    with log.open("w") as out, subprocess.Popen(command, stdout=out, env=environment) as agent:
        try:
            wait_until(
                lambda: all(f'"{each}"' in log.read_text() for each in READY_EVENTS), "the agent"
            )
            time.sleep(SETTLE_S)
            before = cpu_s([agent.pid])
            time.sleep(seconds)
            percent = 100 * (cpu_s([agent.pid]) - before) / seconds
            (peak_kib,) = re.findall(
                r"VmHWM:\s*(\d+)", Path(f"/proc/{agent.pid}/status").read_text()
            )
        finally:
            agent.terminate()
    if "task_failed" in log.read_text():
        raise SystemExit(f"a task failed:\n{log.read_text()}")
    return int(peak_kib) / 1_024, percent


def main() -> None:
    """Run the rounds and print a table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="agents to start")
    parser.add_argument("--seconds", type=float, default=30, help="idle time per round")
    parser.add_argument("--port", type=int, default=20_100, help="first of 31 consecutive ports")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    results = []
    with (
        tempfile.TemporaryDirectory(prefix="bench-agent-") as folder,
        Coord(Path(folder), options.port, count=1) as coord,
    ):
        file = Path(folder) / "agent.toml"
        ports = {"checked_port": options.port, "dns_port": options.port + 30}
        file.write_text(CONFIG.format(hosts=coord.hosts, **ports))
        for number in range(1, options.rounds + 1):
            results.append(measure(file, coord.environment(), options.seconds))
            print("round {}: {:.1f} MiB, {:.2f} %".format(number, *results[-1]), file=sys.stderr)
    print("| idle agent | median | range | target |\n|---|---|---|---|")
    rows = (("peak resident memory, MiB", MEMORY_MIB_MAX), ("% of a core", CPU_PERCENT_MAX))
    missed = False
    for (title, limit), values in zip(rows, zip(*results, strict=True), strict=True):
        median = statistics.median(values)
        print(f"| {title} | {median:.2f} | {min(values):.2f}–{max(values):.2f} | under {limit} |")
        missed |= median >= limit
    sys.exit(int(missed))


if __name__ == "__main__":
    main()
