"""Run a cluster under load, faults, backups and membership changes; check for losses and leaks."""
# ruff: noqa: T201

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import os
import random
import shutil
import signal
import sys
import tempfile
import textwrap
import time
from pathlib import Path

from tests.system.soak.run import Run


def arguments():
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="duration (default: 30)")
    parser.add_argument("--seed", type=int, help="repeat a run's order of operations")
    parser.add_argument("--json", action="store_true", help="print the checks and samples as JSON")
    options = parser.parse_args()
    if not 3 <= options.minutes <= 100_000:
        parser.error("--minutes must be from 3 to 100000: a shorter run omits operations")
    if sys.platform != "linux":
        parser.error("the measurements need Linux")
    return options


def note(text):
    """Show progress."""
    print(text, file=sys.stderr, flush=True)


async def until_terminated(run):
    """Treat SIGTERM like Ctrl-C, so that the servers are stopped."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    await run.run()


def main():
    """Return 0 if every check passed."""
    options = arguments()
    for name in [name for name in os.environ if name.startswith("COORD_")]:
        del os.environ[name]  # Servers and commands would take them as settings.
    logging.getLogger("coord_client").setLevel(logging.ERROR)
    seed = random.randrange(10**6) if options.seed is None else options.seed
    directory = Path(tempfile.mkdtemp(prefix="coord-soak-"))
    note(f"soak test for {options.minutes:g} minutes with seed {seed}, in {directory}")
    run, started_s = Run(directory, round(options.minutes * 60), seed, note), time.monotonic()
    try:
        asyncio.run(until_terminated(run))
    except (KeyboardInterrupt, asyncio.CancelledError):
        note(f"interrupted; data and logs are in {directory}")
        return 130
    cores = sum(os.times()[:4]) / (time.monotonic() - started_s)
    passed = all(check.passed for check in run.checks)
    checks = [check._asdict() for check in run.checks]
    report = {"passed": passed, "seed": seed, "cores": round(cores, 2), "checks": checks}
    report |= {"interrupted_rounds": run.load.interrupted, "samples": run.samples}
    if options.json:
        print(json.dumps(report))
    else:
        for check in run.checks:
            start = f"{check.name:<26}{'ok' if check.passed else 'FAILED':<8}"
            print(
                textwrap.fill(check.detail, 100, initial_indent=start, subsequent_indent=" " * 34)
            )
        print(f"{'passed' if passed else 'FAILED'}, using {cores:.2f} cores")
    if passed:
        shutil.rmtree(directory)
    else:
        (directory / "report.json").write_text(json.dumps(report))
        note(f"data, logs and report.json are in {directory}")
    return int(not passed)


if __name__ == "__main__":
    sys.exit(main())
