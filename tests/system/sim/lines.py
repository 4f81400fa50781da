"""Measure the line coverage of simulated runs.

    python -m tests.system.sim.lines --seeds 1-300

The measurement covers the packages in ``PARTS``. It excludes the I/O modules in ``SHELLS``, which
the simulator replaces and other suites test. Exits with status 1 below ``WANTED`` per cent.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coverage import Coverage

from tests.system.sim.__main__ import say, seed_range
from tests.system.sim.drawing import draw
from tests.system.sim.keeping import ROOT, corpus
from tests.system.sim.progress import Progress
from tests.system.sim.run import run_plan

PARTS: Final = ("raft", "store", "session", "watch", "node")
SHELLS: Final = (
    # sockets
    "node/peers/transport.py",
    "node/peers/link.py",
    # LMDB, files, threads, child processes
    "store/datadir/aside.py",
    "store/datadir/check_process.py",
    "store/log/commit_floor.py",
    "store/datadir/files.py",
    "store/engine/device_reads.py",
    "store/engine/file_system.py",
    "store/engine/lmdb_kv.py",
    "store/datadir/lock.py",
    "store/log/log_writer.py",
    "store/datadir/open.py",
    "store/datadir/ownership.py",
    "store/datadir/quarantine.py",
    "store/recovery/snapshot_file.py",
    "store/datadir/corruption_marker.py",
    "store/recovery/interfaces.py",
    "store/datadir/verify_files.py",
    "store/datadir/verify_snapshot.py",
    "store/engine/worker.py",
    # the log's on-disk environment and writer, replaced by ``memory_kv`` and ``SimLogWriter``
    "store/engine/direct_io.py",
    "store/log/direct_log_writer.py",
    "store/log/redo_environment.py",
    "store/log/redo_file.py",
    "store/log/redo_records.py",
    "store/log/redo_views.py",
    # only a typing.Protocol
    "raft/storage.py",
)
WANTED: Final = 90.0


@dataclass(frozen=True, slots=True)
class Measured:
    """The coverage of one file: its number of statements, and the lines that never ran."""

    name: str
    lines: int
    missing: list[int]


def sources() -> dict[str, str]:
    """Return an environment in which a child imports the sources instead of a compiled copy."""
    return {
        name: value
        for name, value in os.environ.items()
        if name not in {"PYTHONPATH", "PYTHONSAFEPATH"}
    }


def measure(seeds: range, workers: int) -> list[Measured]:
    """Run the regression plans and the seeds under coverage, in ``workers`` processes."""
    include = ",".join(f"{ROOT}/coord/{part}/*" for part in PARTS)
    with tempfile.TemporaryDirectory() as folder:
        data = f"{folder}/lines"
        started = [
            subprocess.Popen(
                [
                    *(sys.executable, "-m", "coverage", "run", "--parallel-mode"),
                    *("--rcfile=/dev/null", f"--include={include}", f"--data-file={data}"),
                    *("-m", "tests.system.sim.lines", "--inside", f"{number}/{workers}"),
                    *("--seeds", f"{seeds[0]}-{seeds[-1]}"),
                ],
                stdout=subprocess.PIPE,
                text=True,
                cwd=ROOT,
                env=sources(),
            )
            for number in range(workers)
        ]
        progress = Progress(workers, "measuring lines")
        for process in started:
            process.communicate()
            if process.returncode:
                raise RuntimeError("a run under coverage failed")
            progress.step()
        progress.end()
        return _read(data)


def _read(data: str) -> list[Measured]:
    measured = Coverage(data_file=data, config_file=False)
    measured.combine([str(Path(data).parent)])
    found = []
    for part in PARTS:
        for path in sorted((ROOT / "coord" / part).rglob("*.py")):
            name = str(path.relative_to(ROOT / "coord"))
            if name not in SHELLS:
                _, lines, _, missing, _ = measured.analysis2(str(path))
                found.append(Measured(name, len(lines), missing))
    return found


def _inside(share: str, seeds: range) -> int:
    """Run one worker's share of the plans. ``share`` has the form ``number/workers``."""
    number, _, workers = share.partition("/")
    plans = [plan for _, plan in corpus()] + [draw(seed) for seed in seeds]
    for plan in plans[int(number) :: int(workers)]:
        run_plan(plan)
    return 0


def share_of(found: list[Measured]) -> float:
    """Return the percentage of lines that were executed."""
    lines = sum(part.lines for part in found)
    return 100 * (1 - sum(len(part.missing) for part in found) / max(lines, 1))


def table(found: list[Measured]) -> str:
    """List the files with missed lines, most first, and then the total of each package."""
    out = io.StringIO()
    for part in sorted(found, key=lambda part: len(part.missing), reverse=True):
        if part.missing:
            numbers = " ".join(map(str, part.missing))
            out.write(f"{share_of([part]):5.1f} %  {part.name:<28} without {numbers:.100}\n")
    for name in PARTS:
        inside = [part for part in found if part.name.startswith(f"{name}/")]
        out.write(f"{share_of(inside):5.1f} %  coord/{name}\n")
    out.write(f"{share_of(found):5.1f} %  all, without shells")
    return out.getvalue()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.sim.lines")
    parser.add_argument("--seeds", type=seed_range, default=range(1, 301), metavar="A-B")
    parser.add_argument("--workers", type=int, default=0, help="processes; 0: one per core")
    parser.add_argument("--json", action="store_true", help="figures as one line of JSON")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        return _inside(options.inside, options.seeds)
    found = measure(options.seeds, options.workers or os.cpu_count() or 1)
    share = share_of(found)
    missing = {part.name: part.missing for part in found if part.missing}
    say(json.dumps({"share": share, "missing": missing}) if options.json else table(found))
    return 0 if share >= WANTED else 1


if __name__ == "__main__":
    sys.exit(main())
