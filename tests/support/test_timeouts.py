"""A test that loops fails at its time limit, and the run goes on."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
LOOPING = """
import asyncio, contextlib, pathlib, pytest
from hypothesis import given, strategies
from tests.support import timeouts
from tests.support.client.virtual import in_virtual_time

timeouts.CLEANUP_S = 1
pytestmark = pytest.mark.timeout(0.2, func_only=True)

def spin():
    while True: pass

async def spin_in_callbacks():
    while True:
        asyncio.get_running_loop().call_soon(spin)
        await asyncio.sleep(1)

@pytest.fixture
def server():
    yield
    pathlib.Path("stopped").touch()

@in_virtual_time
async def test_callback(server):
    await spin_in_callbacks()

@in_virtual_time
async def test_task():
    async def work(): spin()
    while True:
        await asyncio.wait([asyncio.create_task(work())])

@given(strategies.integers())
def test_hypothesis(number):
    spin()

def test_catching():
    for _ in range(2):
        with contextlib.suppress(BaseException):
            spin()

@pytest.mark.timeout(60)
def test_next(): ...
"""


@pytest.fixture
def run(tmp_path):
    """Runs the tests above on a worker, with the project's settings. Returns their outcomes."""
    (tmp_path / "test_looping.py").write_text(LOOPING)
    command = [sys.executable, "-m", "pytest", "-c", ROOT / "pyproject.toml", "--rootdir=."]
    command += ["-p", "tests.conftest", "-n1", "--dist=loadgroup", "-rA", "test_looping.py"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": "--color=no"}

    def run(*options):
        output = subprocess.run(
            [*command, *options],
            cwd=tmp_path,
            env=environment | {"COLUMNS": "200"},
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        ).stdout
        return re.findall(r"(?m)^([A-Z]+) \S+::test_(\w+)(?: - (Failed: Timeout)?)?", output)

    return run


def test_a_looping_test_fails_at_its_limit_and_its_fixtures_clean_up(run, tmp_path):
    looping = ("callback", "task", "hypothesis", "catching")

    assert run() == [("PASSED", "next", ""), *(("FAILED", it, "Failed: Timeout") for it in looping)]
    assert (tmp_path / "stopped").exists()


def test_without_signals_a_looping_test_is_named_and_not_repeated(run):
    """This is the method of Windows, which ends the worker."""
    assert run("--timeout-method=thread", "-k", "callback") == [("FAILED", "callback", "")]
