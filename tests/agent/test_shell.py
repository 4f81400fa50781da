"""The shell commands of the agent's tasks."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess

from coord.agent.shell import run_shell
from tests.support.cluster.descendants import is_running
from tests.support.polling import until, wait_until


async def test_a_command_that_is_cancelled_as_it_starts_leaves_no_children(tmp_path, monkeypatch):
    """If only the shell were killed, a reload command would keep running with no time limit."""
    record, start = tmp_path / "pid", subprocess.Popen

    def start_and_cancel(*arguments, **options):
        process = start(*arguments, **options)
        wait_until(lambda: record.exists() and record.read_text().endswith("\n"))
        running.cancel()
        return process

    monkeypatch.setattr(subprocess, "Popen", start_and_cancel)
    command = f"sleep 600 & echo $! > {record}; wait"
    running = asyncio.create_task(run_shell(command, subprocess.DEVNULL, 600))
    await asyncio.wait([running])
    child = int(record.read_text())
    try:
        assert running.cancelled()
        await until(lambda: not is_running(child))
    finally:
        if is_running(child):
            os.kill(child, signal.SIGKILL)
