"""Small writes in the background, to measure the gap that a fault or a long command causes."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterator
from typing import Final

from bench.servers import ServersError
from bench.tools import SLACK_S, Figures, command

PROGRESS_MS: Final = 50
WARMUP_S: Final = 0.3
"""The first writes on new connections are slow for reasons of their own."""
CALM_S: Final = 0.7
"""Writes have recovered when they have flowed for this long."""
PAUSE_S: Final = 0.25
"""Writes that are closer together than this count as flowing."""
START_S: Final = 30.0


class Writers:
    """A running load generator that reports its number of successful writes on standard error."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._count = 0

    def wait_flowing(self, for_s: float, limit_s: float) -> None:
        """Wait until writes have succeeded for ``for_s`` from now on. Raises ServersError."""
        assert self._process.stderr is not None
        started_s = since_s = last_s = time.monotonic()
        said = b""
        for line in self._process.stderr:
            now_s = time.monotonic()
            if not line.strip().isdigit():
                said = line
            elif int(line) > self._count:
                if now_s - last_s > PAUSE_S:
                    since_s = now_s
                self._count, last_s = int(line), now_s
                if now_s - since_s >= for_s:
                    return
            if now_s - started_s > limit_s:
                raise ServersError(f"writes did not flow within {limit_s:g} s")
        raise ServersError(f"the writers ended early: {os.fsdecode(said)}")

    def finish(self, limit_s: float) -> Figures:
        """Wait until writes have recovered, then stop them. Raises ServersError."""
        self.wait_flowing(CALM_S, limit_s)
        self._process.terminate()
        said, complaints = self._process.communicate()
        if not said:
            raise ServersError(f"the writers failed: {os.fsdecode(complaints)}")
        figures: Figures = json.loads(said)
        return figures


@contextlib.contextmanager
def writing(wire: str, hosts: str, *arguments: str) -> Iterator[Writers]:
    """Set existing keys during the body, which starts once the first write has been measured."""
    times = ("-w", str(WARMUP_S), "-t", str(SLACK_S), "-i", str(PROGRESS_MS))
    argv = command(wire, hosts, "-o", "set", "-n", *times, *arguments)
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            writers = Writers(process)
            writers.wait_flowing(0, START_S)
            yield writers
        finally:
            process.kill()
