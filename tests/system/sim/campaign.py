"""Simulate many seeds in search of failures, with a ledger file that lets the search resume.

    python -m tests.system.sim.campaign --ledger .sim/campaign.jsonl --total 100000

Each line of the ledger describes one block of seeds: the commit, the range, the totals and the
seeds that failed. A later invocation continues after the last block. The code that affects a run
must have no uncommitted changes. ``--summary`` prints the ledger's totals.

Exits with status 1 if a seed failed during this invocation, and 2 if the code is not committed.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any, Final

from tests.system.sim.__main__ import say, search
from tests.system.sim.keeping import ROOT
from tests.system.sim.tally import Tally

BLOCK: Final = 500
FIRST_SEED: Final = 1_000_000
"""The seed at which a new ledger starts. Lower seeds are reserved for the tests."""
DECISIVE: Final = ("coord", "client", "jepsen-lite", "tests/support", "tests/system/sim")
"""The directories whose code, together with the seed, determines a run."""
FAILURES_MAX: Final = 1_000
"""The number of failed seeds at which ``search`` gives up. It exceeds BLOCK on purpose, so that
every seed of a block runs."""


class Unclean(Exception):  # noqa: N818 (a refusal)
    """The working tree differs from the commit that the ledger would name."""


def git(*arguments: str) -> str:
    """Return the output of a git command in this repository. Raises CalledProcessError."""
    return subprocess.run(
        ["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout.strip()


def commit() -> str:
    """Return the checked-out commit. Raises Unclean if a DECISIVE directory has changes."""
    changed = git("status", "--porcelain", "--", *DECISIVE)
    if changed:
        raise Unclean(f"not committed:\n{changed}")
    return git("rev-parse", "HEAD")


def read(path: Path) -> list[dict[str, Any]]:
    """Return a ledger's blocks, oldest first. A missing file is an empty ledger."""
    if not path.exists():
        return []
    return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines() if line]


def next_seed(blocks: list[dict[str, Any]]) -> int:
    """Return the first seed after all recorded blocks."""
    return max((block["last"] + 1 for block in blocks), default=FIRST_SEED)


def record(path: Path, here: str, seeds: range, tally: Tally) -> dict[str, Any]:
    """Append a block that ran on commit ``here``. Raises Unclean if the code has changed since."""
    if commit() != here:
        raise Unclean("another commit was checked out meanwhile; this block does not count")
    block = {"commit": here, "first": seeds.start, "last": seeds.stop - 1, **tally.as_dict()}
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a", encoding="utf-8") as ledger:
        ledger.write(json.dumps(block) + "\n")
    return block


def summary(blocks: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the totals of the blocks, overall and per commit."""
    by_commit: dict[str, Counter[str]] = {}
    failed: dict[str, list[int]] = {}
    for block in blocks:
        sums = by_commit.setdefault(block["commit"][:12], Counter())
        sums["schedules"] += block["runs"]
        sums["failed"] += len(block["failed"])
        sums["simulated_s"] += round(block["simulated_s"])
        sums["acknowledged"] += block["acknowledged"]
        failed.setdefault(block["commit"][:12], []).extend(block["failed"])
    total: Counter[str] = sum(by_commit.values(), Counter())
    return {
        "schedules": total["schedules"],
        "cluster_hours": round(total["simulated_s"] / 3600, 1),
        "acknowledged": total["acknowledged"],
        "failed": {name: seeds for name, seeds in failed.items() if seeds},
        "commits": {name: dict(sums) for name, sums in by_commit.items()},
    }


def run(path: Path, total: int, workers: int) -> int:
    """Run blocks until the ledger has ``total`` runs, and return the number of new failures.

    Raises Unclean.
    """
    blocks, here = read(path), commit()
    done, failures = sum(block["runs"] for block in blocks), 0
    while done < total:
        first = next_seed(blocks)
        last = first + min(BLOCK, total - done) - 1
        tally = search(range(first, last + 1), workers, _tell, FAILURES_MAX)
        blocks.append(record(path, here, range(first, last + 1), tally))
        done, failures = done + tally.runs, failures + len(tally.failed)
        say(f"{here[:12]} seeds {first}-{last}: {len(tally.failed)} failed; {done:,} of {total:,}")
    return failures


def _tell(text: str) -> None:
    sys.stderr.write(f"{text}\n")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.system.sim.campaign",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--ledger", type=Path, required=True, help="file of blocks, one a line")
    parser.add_argument("--total", type=int, default=100_000, help="schedules it shall hold")
    parser.add_argument("--workers", type=int, default=0, help="processes; 0: one per core")
    parser.add_argument("--summary", action="store_true", help="only show what the ledger holds")
    options = parser.parse_args()
    if options.summary:
        say(json.dumps(summary(read(options.ledger)), indent=1))
        return 0
    try:
        return 1 if run(options.ledger, options.total, options.workers) else 0
    except Unclean as error:
        _tell(str(error))
        return 2


if __name__ == "__main__":
    sys.exit(main())
