"""A supervised job under an interactive shell on a pseudo-terminal."""

from __future__ import annotations

import os
import pty
import select
import shlex
import subprocess
import sys
import termios

import pytest

from tests.cli.job_runner import RUNNER

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs setsid(1)")

RUN = shlex.join(RUNNER)
PROMPT = "prompt>"
ECHO = "sh -c 'echo ready; while read line; do echo got $line; done'"


class Shell:
    """An interactive bash that does not echo input."""

    def __init__(self):
        self.master, slave = pty.openpty()
        modes = termios.tcgetattr(slave)
        modes[3] &= ~termios.ECHO
        termios.tcsetattr(slave, termios.TCSANOW, modes)
        self._process = subprocess.Popen(
            ["setsid", "--ctty", "env", "--default-signal", "bash", "--norc", "--noediting", "-bi"],
            stdin=slave,
            stdout=slave,
            stderr=slave,
            env=os.environ | {"PS1": PROMPT, "HISTFILE": "", "LC_ALL": "C"},
        )
        os.close(slave)
        self._screen = ""
        self.expect("", PROMPT)

    def expect(self, keys, *texts):
        """Type ``keys`` and assert that ``texts`` appear in order."""
        os.write(self.master, keys.encode())
        for text in texts:
            while text not in self._screen:
                assert select.select([self.master], [], [], 20)[0], (text, self._screen)
                self._screen += os.read(self.master, 4_096).decode()
            self._screen = self._screen.partition(text)[2]

    def close(self):
        """Hang up."""
        os.close(self.master)
        self._process.wait()


@pytest.fixture
def shell():
    """A shell at its prompt."""
    shell = Shell()
    yield shell
    shell.close()


@pytest.mark.slow
def test_input_ctrl_z_bg_fg_and_ctrl_c_work_on_a_job(shell):
    shell.expect(f"{RUN} {ECHO}\n", "ready")
    for word in ("one", "two"):
        shell.expect("\x1a", "Stopped", PROMPT)
        shell.expect(f"fg\n{word}\n", f"got {word}")
    shell.expect("\x1a", "Stopped", PROMPT)
    shell.expect("bg\n", "Stopped")
    shell.expect("fg\nthree\n", "got three")
    shell.expect("\x03", PROMPT)
    shell.expect("echo code $?\n", "code 130")


@pytest.mark.slow
def test_background_job_stops_for_input_and_can_be_killed(shell):
    """The job must not take the terminal from the shell."""
    shell.expect(f"{RUN} {ECHO} &\n", "Stopped")
    shell.expect("kill %1\n", "Exit 143")


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["", "| cat", "< /dev/null"])
def test_resize_and_suspend_reach_the_job(shell, suffix):
    """Depending on the redirection, either the job or coord is in the foreground."""
    script = "trap 'stty size </dev/tty' WINCH; sleep 300 & echo ready; while :; do wait; done"
    shell.expect(f"{RUN} sh -c {shlex.quote(script)} {suffix}\n", "ready")
    termios.tcsetwinsize(shell.master, (31, 97))
    shell.expect("", "31 97")
    shell.expect("\x1a", "Stopped", PROMPT)


@pytest.mark.slow
def test_pager_keeps_the_keyboard(shell):
    """A later command of the pipeline reads the terminal while the job runs."""
    job = "sh -c 'echo; exec sleep 300'"
    shell.expect(f"{RUN} {job} | (read; {ECHO} </dev/tty)\n", "ready")
    shell.expect("key\n", "got key")
    shell.expect("\x03", PROMPT)


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", ["", "timeout 300"])
def test_job_in_a_pipeline_gets_the_keyboard_when_it_reads(shell, wrapper):
    """timeout(1) does not stop when its child does."""
    shell.expect(f"{RUN} {wrapper} {ECHO} | cat\n", "ready")
    shell.expect("key\n", "got key")
    shell.expect("\x04", PROMPT)


@pytest.mark.slow
def test_a_calling_script_gets_the_terminal_back_after_the_job(shell):
    """Ctrl-Z does not reach the script, and must not hang the terminal."""
    script = f"{RUN} {ECHO}; echo after; read line; echo script $line"
    shell.expect(f"sh -c {shlex.quote(script)}\n", "ready")
    shell.expect("\x1aone\n", "got one")
    shell.expect("\x04", "after")
    shell.expect("two\n", "script two")
