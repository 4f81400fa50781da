"""Runs a plan: starts and warms up each cluster, then runs and records every trial once."""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path

from bench.cases import WIRES
from bench.plan import KINDS, Block, Scale
from bench.results import Record
from bench.servers import Servers, ServersError
from bench.tools import load


class Progress:
    """One line on standard error: how far we are and how long it will still take."""

    def __init__(self, blocks: list[Block]) -> None:
        self._estimate_s = sum(block.estimate_s for block in blocks)
        self._count = sum(len(block.trials) for block in blocks)
        self._done_s = 0.0
        self._number = 0
        self._started_s = time.monotonic()

    def show(self, what: str) -> None:
        """Say what is being done now."""
        elapsed_s = time.monotonic() - self._started_s
        pace = elapsed_s / self._done_s if self._done_s > 60 else 1.0
        left_s = max(self._estimate_s - self._done_s, 0.0) * pace
        line = f"{self._number}/{self._count}  {what:<42} about {left_s / 60:.0f} min left"
        if sys.stderr.isatty():
            print(f"\r\x1b[K{line}", end="", file=sys.stderr, flush=True)
        else:
            print(line, file=sys.stderr, flush=True)

    def advance(self, estimate_s: float, *, is_trial: bool = True) -> None:
        """What was estimated at so many seconds is done."""
        self._done_s += estimate_s
        self._number += is_trial

    def end(self) -> None:
        """Leave a clean line."""
        if sys.stderr.isatty():
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)


def run(blocks: list[Block], scale: Scale, port: int, records: list[Record]) -> None:
    """Append one record per trial to ``records``, which stays usable after an interruption."""
    progress = Progress(blocks)
    try:
        for block in blocks:
            _run_block(block, scale, port, progress, records)
    finally:
        progress.end()


def _run_block(
    block: Block, scale: Scale, port: int, progress: Progress, records: list[Record]
) -> None:
    """A failure leaves the cluster in an unknown state, so it fails the remaining trials too."""
    label = f"round {block.round + 1}: {block.system}"
    common = {"round": block.round, "system": block.system}
    first = len(records)
    progress.show(f"{label} start and warm-up")
    with tempfile.TemporaryDirectory(prefix="bench-") as folder:
        servers = KINDS[block.system](Path(folder), port)
        try:
            with servers:
                if block.warmup_s:
                    warm_up(servers, scale, block.warmup_s)
                progress.advance(block.setup_s, is_trial=False)
                for trial in block.trials:
                    progress.show(f"{label} {trial.case}")
                    records.append({**common, "case": trial.case, "figures": trial.run(servers)})
                    progress.advance(trial.estimate_s)
        except ServersError as error:
            progress.end()
            print(f"{label} failed: {error}\n{servers.last_words()}", file=sys.stderr)
            for trial in block.trials[len(records) - first :]:
                records.append({**common, "case": trial.case, "figures": {}, "error": str(error)})
                progress.advance(trial.estimate_s)


def warm_up(servers: Servers, scale: Scale, seconds: int) -> None:
    """Create the keys, then run an even mix of reads and writes."""
    load(
        WIRES[servers.name], servers.hosts, "-o", "mixed", "-r", "50", "-c", "64",
        "-k", str(scale.keys), "-t", str(seconds), "-w", "0",
    )  # fmt: skip
