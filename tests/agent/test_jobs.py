"""Several supervised commands in one process."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from coord.agent.jobs.holding import run_job


def _run(script, *arguments, grace_s=30):
    return run_job(["sh", "-c", script, "sh", *map(str, arguments)], os.environ, grace_s=grace_s)


async def _line(path):
    while not (path.exists() and (text := path.read_text()).endswith("\n")):
        await asyncio.sleep(0.01)
    return text.strip()


@pytest.mark.slow
async def test_jobs_end_independently(tmp_path):
    """When a job ends, its daemons are killed, and the other jobs keep running."""
    script = 'trap \'echo TERM >"$1.term"; exit\' TERM; echo $$ >"$1"; sleep 300 & wait'
    other = asyncio.create_task(_run(script, tmp_path / "other"))
    other_pid = await _line(tmp_path / "other")

    assert await _run('setsid sleep 300 & echo $! >"$1"; exit 7', tmp_path / "daemon") == 7
    assert not Path("/proc", await _line(tmp_path / "daemon")).exists()
    os.kill(int(other_pid), 0)

    other.cancel()
    with pytest.raises(asyncio.CancelledError):
        await other
    assert (tmp_path / "other.term").read_text() == "TERM\n"


async def test_repeated_cancellation_waits_for_the_kill(tmp_path):
    """The caller releases its lock as soon as the call ends."""
    job = asyncio.create_task(
        _run("trap '' TERM; echo $$ >\"$1\"; sleep 300", tmp_path / "pid", grace_s=0.1)
    )
    pid = int(await _line(tmp_path / "pid"))
    while job.cancel():
        await asyncio.wait([job], timeout=0.01)

    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


async def test_missing_command_raises():
    """The caller can tell this from a command that exits with 127."""
    with pytest.raises(FileNotFoundError):
        await run_job(["/no/such/command"], {}, grace_s=1)
