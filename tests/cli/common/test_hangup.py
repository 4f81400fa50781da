"""Commands survive SIGHUP, but exit when their terminal closes."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.cluster.processes import ServedNode, initial_members, is_serving

pytestmark = pytest.mark.integration

ON_TERMINAL = """
import fcntl, os, signal, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
signal.signal(signal.SIGHUP, getattr(signal, sys.argv[1]))
os.execv(sys.argv[2], sys.argv[2:])
"""
COORD = [sys.executable, "-m", "coord"]


@pytest.fixture
def start():
    """Start a command on its own terminal. Returns the process, and a file that is the terminal."""
    with ExitStack() as stack:

        def started(*command, hangup="SIG_DFL"):
            ours, theirs = pty.openpty()
            terminal = stack.enter_context(os.fdopen(ours, "rb", 0))
            process = subprocess.Popen(
                [sys.executable, "-c", ON_TERMINAL, hangup, *command],
                stdin=theirs,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                start_new_session=True,
            )
            os.close(theirs)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process, terminal

        yield started


def await_line(process, text):
    """Read the output up to a line that contains ``text``."""
    assert any(text in line for line in process.stdout), f"exited with {process.wait()}"


def test_a_server_without_tls_ignores_sighup_and_stops_when_its_terminal_closes(tmp_path, start):
    node = ServedNode(1, tmp_path / "data")
    process, terminal = start(*node.command(initial_members([node])))
    await_line(process, '"ready"')

    process.send_signal(signal.SIGHUP)
    await_line(process, "ignoring SIGHUP")
    assert is_serving(node.client)
    terminal.close()

    await_line(process, "stopped")
    assert process.wait(30) == 0


@pytest.mark.parametrize(
    ("arguments", "sign_of_life", "code"),
    [
        (["top", "--json", "--interval", "0.2"], "{", -signal.SIGTERM),
        (["backup", "backups/", "--every", "1s"], "verified", 0),
    ],
    ids=["top", "backup"],
)
def test_a_command_ignores_sighup_but_stops_as_on_sigterm_if_its_terminal_closes(
    coord_cluster, start, monkeypatch, tmp_path, arguments, sign_of_life, code
):
    monkeypatch.chdir(tmp_path)
    process, terminal = start(*COORD, *arguments, "--hosts", coord_cluster.hosts)
    await_line(process, sign_of_life)

    process.send_signal(signal.SIGHUP)
    await_line(process, sign_of_life)
    await_line(process, sign_of_life)
    terminal.close()

    assert process.wait(30) == code


def test_under_nohup_a_command_keeps_running_after_its_terminal_closes(coord_cluster, start):
    arguments = ["top", "--json", "--interval", "0.2", "--count", "4"]
    process, terminal = start(*COORD, *arguments, "--hosts", coord_cluster.hosts, hangup="SIG_IGN")
    await_line(process, "{")

    terminal.close()

    assert (len(process.stdout.readlines()), process.wait(30)) == (3, 0)


def test_a_waiting_lock_command_and_create_ephemeral_survive_sighup(coord_cluster, start):
    """A lock command whose job is already running passes the signal to the job instead."""
    hosts = ["--hosts", coord_cluster.hosts]
    holder, terminal = start(*COORD, "lock", *hosts, "/l", "--", "sh", "-c", "echo held; sleep 600")
    await_line(holder, "held")
    owner, owners_terminal = start(*COORD, "create", "-e", *hosts, "/e")
    await_line(owner, "until this command exits")
    standby, _ = start(*COORD, "lock", *hosts, "/l", "--", "echo", "taken over")
    listing = [*COORD, "ls", *hosts, "/l"]
    while len(subprocess.check_output(listing).splitlines()) < 2:
        assert standby.poll() is None

    standby.send_signal(signal.SIGHUP)
    owner.send_signal(signal.SIGHUP)
    terminal.close()

    assert holder.wait(30) == 128 + signal.SIGHUP
    await_line(standby, "taken over")
    assert owner.poll() is None
    owners_terminal.close()
    assert owner.wait(30) == 0
