"""What the agent's systemd unit does after the agent has died. The cgroups are fake."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

UNIT = Path(__file__).parents[2] / "deploy/systemd/coord-agent.service"
CGROUP = f"0::/system.slice/{UNIT.name}\n"
AGENT = """
import os, sys
from pathlib import Path
from coord.agent.failover.watchdog import Watchdog
dog = Watchdog(["sh", "-c", "sleep 1; touch stopped"], os.environ, 60)
print(Path(f"/proc/self/task/{os.getpid()}/children").read_text(), flush=True)
sys.stdin.read()
"""


def stop_post(proc):
    """Run ExecStopPost as systemd expands it, with ``proc`` in place of /proc."""
    text = UNIT.read_text(encoding="utf-8").replace("\\\n", " ")
    line = re.search(r"(?m)^ExecStopPost=(.*)", text)[1]
    assert line.count("/proc") == 1
    line = line.replace("$$", "$").replace("%n", UNIT.name).replace("/proc", str(proc))
    subprocess.run(shlex.split(line), check=True, timeout=60)


def enter(proc, pid, cgroup):
    """List a process in the fake /proc."""
    (proc / str(pid)).mkdir()
    (proc / str(pid) / "cgroup").write_text(cgroup)
    (proc / str(pid) / "cmdline").symlink_to(f"/proc/{pid}/cmdline")


def started(stack, *command, **options):
    """A process that ends with the stack."""
    process = stack.enter_context(subprocess.Popen(command, **options))
    stack.callback(process.kill)
    return process


@pytest.mark.slow
def test_exec_stop_post_lets_the_watchdog_finish_and_kills_leftover_processes(tmp_path):
    """Processes of a unit with the same name in a container are not killed."""
    assert re.search(r"(?m)^KillMode=process$", UNIT.read_text(encoding="utf-8"))
    with ExitStack() as stack:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        agent = started(stack, sys.executable, "-c", AGENT, cwd=tmp_path, **pipes)
        leftover, stranger = (started(stack, "sleep", "600") for _ in range(2))
        enter(tmp_path, "self", CGROUP)
        enter(tmp_path, int(agent.stdout.readline()), CGROUP)
        enter(tmp_path, leftover.pid, CGROUP)
        enter(tmp_path, stranger.pid, CGROUP.replace("::", "::/lxc/guest"))
        agent.kill()

        stop_post(tmp_path)

        assert (tmp_path / "stopped").exists()
        assert leftover.wait(60) == -signal.SIGKILL
        assert stranger.poll() is None


def test_nothing_is_killed_outside_the_unit(tmp_path):
    """An operator may try the ExecStopPost command in a login session."""
    with ExitStack() as stack:
        neighbour = started(stack, "sleep", "600")
        for pid in ("self", neighbour.pid):
            enter(tmp_path, pid, "0::/user.slice\n")

        stop_post(tmp_path)

        neighbour.terminate()
        assert neighbour.wait(60) == -signal.SIGTERM
