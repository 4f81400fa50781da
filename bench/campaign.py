"""Runs a plan: starts the clusters, then runs and records every trial once."""

from __future__ import annotations

import os
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.plan import KINDS, START_S, Block, Trial, estimate_s
from bench.results import Record
from bench.servers import Servers, ServersError, cpu_s, wait_idle
from bench.tools import Figures

CLUSTER_PORTS: Final = 30


class Progress:
    """One line on standard error: how far we are and how long it will still take."""

    def __init__(self, blocks: list[Block]) -> None:
        self._estimate_s = sum(estimate_s(block) for block in blocks)
        self._count = sum(map(len, blocks))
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

    def advance(self, done_s: float, *, is_trial: bool = True) -> None:
        """What was estimated at so many seconds is done."""
        self._done_s += done_s
        self._number += is_trial

    def end(self) -> None:
        """Leave a clean line."""
        if sys.stderr.isatty():
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)


def run(blocks: list[Block], port: int, records: list[Record]) -> None:
    """Append one record per trial to ``records``, which stays usable after an interruption."""
    progress = Progress(blocks)
    try:
        for block in blocks:
            _run_block(block, port, progress, records)
    finally:
        progress.end()


def _run_block(block: Block, port: int, progress: Progress, records: list[Record]) -> None:
    """A failure leaves a cluster in an unknown state, so it fails its remaining trials too."""
    clusters: dict[str, Servers] = {}
    errors: dict[str, str] = {}
    with ExitStack() as stack:
        for trial in block:
            system, figures = trial.system, {}
            stage = "warm-up" if trial.round is None else f"round {trial.round + 1}"
            progress.show(f"{stage}: {trial.case} {system}")
            try:
                if system not in clusters:
                    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))
                    first_port = port + CLUSTER_PORTS * len(clusters)
                    clusters[system] = KINDS[system](Path(folder), first_port)
                    stack.enter_context(clusters[system])
                    progress.advance(START_S, is_trial=False)
                if system not in errors:
                    figures = _run_alone(trial, clusters)
            except ServersError as error:
                errors[system] = str(error)
                clusters[system].stop()
                progress.end()
                print(f"{system} failed: {error}\n{clusters[system].last_words()}", file=sys.stderr)
            if trial.round is not None:
                record = {"round": trial.round, "system": system, "case": trial.case}
                failure = {"error": errors[system]} if system in errors else {}
                records.append({**record, "figures": figures, **failure})
            progress.advance(trial.estimate_s)


def _run_alone(trial: Trial, clusters: dict[str, Servers]) -> Figures:
    """Run a trial, and keep its background work out of the next one."""
    servers = clusters[trial.system]
    others = [pid for other in clusters.values() if other is not servers for pid in other.pids]
    before_s, started_s = cpu_s(others), time.monotonic()
    figures = trial.run(servers)
    others_busy = (cpu_s(others) - before_s) / (time.monotonic() - started_s)
    servers.flush()
    # A timer may also have started work on another cluster.
    wait_idle([*servers.pids, *others])
    os.sync()
    return {**figures, "others_busy": round(others_busy, 3)}
