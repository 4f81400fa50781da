"""Runs the sweep of file operations that fail once. ``__main__.py`` describes it."""

from __future__ import annotations

import itertools
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.support.sampling import sampled
from tests.system.disk_errors.faults import ERRORS
from tests.system.disk_errors.scenarios import SCENARIOS

# Each wait within a trial has a limit of its own.
pytestmark = [pytest.mark.integration, pytest.mark.needs("gcc"), pytest.mark.timeout(3_600)]

DEPTH = 4
SAMPLE = [
    ("writes", "eio", 1),
    ("snapshot", "eio", 1),
    ("reboot", "eio", 1),
    ("large_commit", "eio", DEPTH),
    ("rebuild", "short", DEPTH),
    ("scrub", "eio", DEPTH),
]
# The sender of a snapshot only reads a file that is already open, which exhausts nothing.
CASES = sorted(
    {*SAMPLE, *itertools.product(SCENARIOS, ERRORS, [DEPTH])} - {("send", "exhausted", DEPTH)}
)


@pytest.fixture
def sweep(pytestconfig):
    """A function that runs a sweep, and returns its exit status and output."""

    def run(*words):
        with subprocess.Popen(
            [sys.executable, "-m", "tests.system.disk_errors", *words],
            cwd=pytestconfig.rootpath,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                output, _ = process.communicate()
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        return process.returncode, output

    return run


@pytest.mark.parametrize(("scenario", "error", "depth"), sampled(CASES, SAMPLE))
def test_single_failed_file_operation_loses_no_data(sweep, scenario, error, depth):
    status, output = sweep(scenario, f"--error={error}", f"--depth={depth}")

    assert status == 0, output
    assert re.search(SCENARIOS[scenario].reaches, output), output


def test_the_sweep_finds_a_large_commit_that_skips_a_failed_checkpoint(sweep):
    status, output = sweep("large_commit", "--bug=failed-checkpoint-is-skipped", "--match=write ")

    assert status == 1
    assert re.search(r"has lost /|entry \d+: missing", output), output
