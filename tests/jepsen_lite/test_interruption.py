"""A run that is stopped early cleans up, and its history gets the verdict "unknown"."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from jepsen_lite import cli
from jepsen_lite.app.processes import is_alive, status_of
from jepsen_lite.interruption import uninterrupted
from tests.support.polling import wait_until

RUN = "-m jepsen_lite run --workload register --nodes 1 --faults pause --time 600 --lasts 300"


def paused_children(parent):
    pids = [int(path.name) for path in Path("/proc").iterdir() if path.name.isdigit()]
    return [
        pid for pid in pids if (it := status_of(pid)) and (it.parent, it.state) == (parent, "T")
    ]


@contextlib.contextmanager
def run_with_paused_server(directory, stderr):
    """Yield the run's process and the pid of its server, once that is paused."""
    command = ["env", "--default-signal", sys.executable, *RUN.split(), f"--out={directory}"]
    with subprocess.Popen(command, stderr=stderr, text=True) as run:
        paused = []
        try:
            wait_until(lambda: paused_children(run.pid), within_s=90)
            paused = paused_children(run.pid)
            yield run, paused[0]
        finally:
            run.kill()
            for pid in filter(is_alive, paused):
                os.kill(pid, signal.SIGKILL)


@pytest.mark.integration
@pytest.mark.timeout(180)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_the_servers_and_prints_the_check_command(tmp_path, number):
    with run_with_paused_server(tmp_path / "my runs", subprocess.PIPE) as (run, server):
        run.send_signal(number)
        (message,) = run.communicate(timeout=60)[1].splitlines()
        assert run.returncode == cli.INTERRUPTED
        assert not is_alive(server)
    assert cli.main(shlex.split(message.partition("with: jepsen-lite ")[2])) == 3


@pytest.mark.integration
@pytest.mark.timeout(180)
def test_closing_the_terminal_stops_the_servers(tmp_path):
    """Cleanup must finish although every write to the closed terminal fails. Otherwise a paused
    server would stay stopped forever.
    """
    window, terminal = os.openpty()
    with run_with_paused_server(tmp_path, terminal) as (run, server):
        os.close(terminal)
        os.close(window)
        run.send_signal(signal.SIGHUP)
        assert run.wait(60) == cli.INTERRUPTED
        assert not is_alive(server)


@pytest.mark.integration
@pytest.mark.timeout(180)
def test_a_killed_run_leaves_no_server_and_an_unknown_history(tmp_path, capsys):
    with run_with_paused_server(tmp_path, None) as (run, server):
        run.kill()
        wait_until(lambda: not is_alive(server), within_s=60)
    (history,) = tmp_path.glob("*/history.jsonl")
    assert cli.main(["check", str(history)]) == 3
    assert "inconclusive: the run did not finish" in capsys.readouterr().out


async def test_cleanup_finishes_although_it_is_cancelled_repeatedly():
    may_finish, done = asyncio.Event(), []

    async def clean_up():
        await may_finish.wait()
        done.append(True)

    task = asyncio.create_task(uninterrupted(clean_up()))
    for _ in range(3):
        await asyncio.sleep(0)
        task.cancel()
    may_finish.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert done
