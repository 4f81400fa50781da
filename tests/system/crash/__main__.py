"""``python -m tests.system.crash``: crash images of recorded stores and servers, opened and judged.

    python -m tests.system.crash                         # all images, and a whole server on 102
    python -m tests.system.crash --images 300 --serve 0  # fewer, spread over all workloads
    python -m tests.system.crash --workload log_compactions --images 300 --only 17 --keep DIR
    python -m tests.system.crash --controls              # break the store: each must be found

Needs gcc, and root or user namespaces (the boot id is changed in a mount namespace). Exit code 1 if
anything was found, a control was not, or fewer images were opened than are promised (unless fewer
were asked for); 2 if it cannot be done here.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from tests.system.crash.boot import AnotherBoot
from tests.system.crash.campaign import Campaign, Progress, catch_controls
from tests.system.crash.replay import Findings
from tests.system.crash.serving import LIVES
from tests.system.crash.workloads import WORKLOADS

IMAGES: Final = 6_600
SERVED: Final = 102
DISTINCT_MIN: Final = 5_000
"""Images that ``IMAGES`` must come to, not counting those that differ in trees alone."""
SERVED_MIN: Final = 100


def main() -> int:
    """Run what was asked for."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.system.crash",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--images", type=int, default=IMAGES, help="opened by a worker, in all")
    parser.add_argument(
        "--serve", type=int, default=SERVED, help="images that a server is started on"
    )
    parser.add_argument("--workload", action="append", choices=[*WORKLOADS, *LIVES])
    parser.add_argument("--only", type=int, default=0, help="number of one image")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=3, help="workloads at a time")
    parser.add_argument("--controls", action="store_true")
    parser.add_argument("--keep", type=Path, help="directory to work in, left as it is")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    started = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="coord-crash-", dir=fast_directory()) as made:
        work_dir = options.keep or Path(made)
        work_dir.mkdir(exist_ok=True)
        why_not = AnotherBoot(work_dir).why_not()
        if why_not:
            parser.error(f"the boot id cannot be changed here: {why_not}")
        if options.controls:
            missed = catch_controls(work_dir, options.seed, sys.stdout.write)
            return 1 if missed else 0
        campaign = Campaign(work_dir, options.seed, options.jobs, Progress(sys.stderr))
        findings = campaign.run(
            options.workload or [*WORKLOADS, *LIVES], options.images, options.serve, options.only
        )
    asked = (0, 0) if options.workload or options.only else (options.images, options.serve)
    too_few = shortfalls(findings, *asked)
    summary = {
        "opened": findings.opened,
        "distinct": len(findings.prints),
        "distinct_without_trees": len(findings.log_prints),
        **findings.kinds,
        "problems": findings.problems + too_few,
        "seconds": round(time.monotonic() - started, 1),
    }
    sys.stdout.write(json.dumps(summary, indent=None if options.json else 1) + "\n")
    return 1 if summary["problems"] else 0


def shortfalls(findings: Findings, images: int, serve: int) -> list[str]:
    """What a run that was to open so many images lacks of what is promised."""
    found = (
        (images >= IMAGES, len(findings.log_prints), DISTINCT_MIN, "distinct without trees"),
        (serve >= SERVED, findings.kinds["serve"], SERVED_MIN, "served"),
    )
    return [
        f"only {count} images {what}: {floor} are promised"
        for is_whole, count, floor, what in found
        if is_whole and count < floor
    ]


def fast_directory() -> Path | None:
    """A file system in memory, where syncing costs nothing: the recorder knows what was synced."""
    memory = Path("/dev/shm")
    return memory if memory.is_dir() else None


if __name__ == "__main__":
    sys.exit(main())
