"""A job's processes end with their supervisors, and otherwise run as they would unsupervised."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from coord.cli.common import exits
from tests.cli.job_runner import RUNNER
from tests.support.cluster.descendants import is_running, pidfd_open, pidfd_send_signal

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs subreapers and /proc")


DETACHING = """
trap '' TERM HUP
work='trap "" TERM HUP; echo $$; exec sleep 300'
sh -c "$work" &
timeout 300 sh -c "$work" &
setsid sh -c "$work" &
(setsid env -i sh -c "$work" &)
trap - TERM HUP
read line; echo $PPID; read line; exit 7
"""


@pytest.fixture
def start():
    """Starts a supervised shell script in a new session."""
    started = []

    def start(script, *, prefix=(), **environment):
        process = subprocess.Popen(
            [*prefix, *RUNNER, "sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            env=os.environ | environment,
            start_new_session=True,
        )
        started.append(process)
        return process

    yield start
    for process in started:
        with process:
            process.kill()


def _parent(pid):
    return int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])


def _await_detached(process):
    """Wait for the four workers of DETACHING; returns the supervisors' PIDs."""
    assert all(is_running(int(process.stdout.readline())) for _ in range(4))
    process.stdin.write(b"\n")
    guardian = int(process.stdout.readline())
    return {
        "coord": process.pid,
        "group": -process.pid,
        "guardian": guardian,
        "backup": _parent(guardian),
    }


def _all_gone(process, timeout_s=0):
    """Every descendant inherits the output pipe, so it hangs up when the last one exits."""
    poll = select.poll()
    poll.register(process.stdout, select.POLLHUP)
    return bool(poll.poll(timeout_s * 1_000))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("victims", "number", "code"),
    [
        ("coord", signal.SIGTERM, 143),
        ("coord", signal.SIGHUP, 129),
        ("coord", signal.SIGKILL, -9),
        ("group", signal.SIGKILL, -9),
        ("guardian", signal.SIGKILL, 75),
        ("backup", signal.SIGKILL, 75),
    ],
)
def test_detached_processes_are_killed(start, victims, number, code):
    """If coord itself survives the signal, they are gone before it exits."""
    process = start(DETACHING, prefix=["env", "--default-signal=HUP"])  # Undoes a nohup of pytest.
    os.kill(_await_detached(process)[victims], number)

    assert process.wait() == code
    assert _all_gone(process, 20 if code < 0 else 0)


def _kill_together(*pids):
    handles = [pidfd_open(pid) for pid in pids]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for handle in handles:
            with contextlib.suppress(ProcessLookupError):
                pidfd_send_signal(handle, number)
    for handle in handles:
        os.close(handle)


@pytest.mark.slow
@pytest.mark.parametrize("victims", ["coord backup", "coord guardian", "backup guardian"])
def test_the_job_is_killed_if_any_two_of_its_three_supervisors_are_killed(start, victims):
    process = start(DETACHING)
    pids = _await_detached(process)
    _kill_together(*(pids[name] for name in victims.split()))

    assert _all_gone(process, 20)


def test_kernel_kills_the_group_if_no_supervisor_survives(start):
    """This can happen when all Python processes are killed."""
    process = start("trap '' HUP IO; sleep 300 & echo $PPID; wait")
    guardian = int(process.stdout.readline())
    _kill_together(process.pid, _parent(guardian), guardian)

    assert _all_gone(process, 20)


@pytest.mark.slow
def test_leftovers_are_killed_even_if_the_helpers_were_stopped(start):
    """The exit code remains the job's."""
    process = start(DETACHING)
    pids = _await_detached(process)
    for name in ("backup", "guardian"):
        os.kill(pids[name], signal.SIGSTOP)
    process.stdin.close()

    assert process.wait() == 7
    assert _all_gone(process)


@pytest.mark.slow
def test_the_guardian_kills_the_job_if_the_lease_expires_while_coord_is_paused(start):
    process = start("setsid sh -c 'echo $$; exec sleep 300' & wait", LEASE="3")
    worker = pidfd_open(int(process.stdout.readline()))
    os.killpg(process.pid, signal.SIGSTOP)

    assert select.select([worker], [], [], 20)[0]
    os.close(worker)
    process.send_signal(signal.SIGCONT)
    assert process.wait() == exits.TEMPORARY


@pytest.mark.slow
def test_job_does_not_start_on_an_expired_lease(start):
    """A pause may come between getting the lock and starting the job."""
    process = start("echo ran", LEASE="0")

    assert process.communicate()[0] == b""
    assert process.returncode == exits.TEMPORARY


@pytest.mark.slow
def test_process_that_keeps_changing_its_pid_is_killed(start):
    program = """
import os, signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
end = time.monotonic() + 20
while time.monotonic() < end:
    if os.fork():
        os._exit(0)
    os.setsid()
print("survived")
"""
    process = start('"$PYTHON" -S -c "$PROGRAM"', PYTHON=sys.executable, PROGRAM=program)

    assert process.wait() == 0
    assert _all_gone(process)
    assert process.stdout.read() == b""


@pytest.mark.slow
def test_the_process_group_is_killed_on_systems_without_subreapers(start, tmp_path):
    runner = tmp_path / "runner.py"
    runner.write_text(
        "import runpy, sys; from coord.agent.jobs import job\n"
        "job._GUARDIAN = job._GUARDIAN.replace('main()', 'sys.platform = \"other\"; main()')\n"
        "sys.platform = 'other'; del sys.argv[:2]; runpy.run_path(sys.argv[0], None, '__main__')"
    )
    process = start("trap '' TERM; sleep 300 & exit 7", prefix=[sys.executable, runner])

    assert process.wait() == 7
    assert _all_gone(process, 20)


@pytest.mark.slow
def test_inherited_child_is_left_alone(start):
    """After ``other & exec coord lock``, coord has a child that is not part of the job."""
    prefix = ["sh", "-c", 'sleep 300 >/dev/null & echo $!; exec "$@"', "sh"]
    process = start(DETACHING, prefix=prefix)
    bystander = int(process.stdout.readline())
    os.kill(_await_detached(process)["guardian"], signal.SIGKILL)

    assert process.wait() == exits.TEMPORARY
    assert _all_gone(process)
    assert is_running(bystander)
    os.kill(bystander, signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_stop_signal_works_although_the_caller_ignores_it(start, number):
    """A script starts ``coord lock ... &`` with SIGINT ignored."""
    prefix = ["sh", "-c", 'trap "" INT TERM; exec "$@"', "sh"]
    process = start("exec cat", prefix=prefix)
    process.stdin.write(b"ready\n")
    assert process.stdout.readline() == b"ready\n"
    process.send_signal(number)

    assert process.wait(20) == 128 + number
    assert _all_gone(process)


REPORT_SIGNALS = """
import signal
wanted = signal.valid_signals() - {signal.SIGCONT}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print("ready", flush=True)
while (number := signal.sigwait(wanted)) != signal.SIGTERM:
    print(int(number), flush=True)
print("terminated, then", signal.sigtimedwait(wanted, 0.2))
"""


@pytest.mark.slow
def test_a_signal_to_coords_process_group_reaches_the_job_exactly_once(start):
    process = start('exec "$PYTHON" -c "$PROGRAM"', PYTHON=sys.executable, PROGRAM=REPORT_SIGNALS)
    assert process.stdout.readline() == b"ready\n"
    for name in ("RTMIN", "INT", "QUIT", "USR1", "USR2", "ALRM", "WINCH"):
        os.killpg(process.pid, number := signal.Signals[f"SIG{name}"])
        assert int(process.stdout.readline()) == number
    process.terminate()

    assert process.communicate()[0] == b"terminated, then None\n"


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", ["", "setsid"])
def test_workers_get_one_sigterm_and_time_to_handle_it(start, wrapper):
    """The grace period applies although their parent shell exits at once."""
    script = f'{wrapper} "$PYTHON" -c "$PROGRAM"; echo done'
    process = start(script, PYTHON=sys.executable, PROGRAM=REPORT_SIGNALS, GRACE="30")
    assert process.stdout.readline() == b"ready\n"
    process.terminate()

    assert process.communicate()[0] == b"terminated, then None\n"
    assert process.returncode == 143


@pytest.mark.slow
@pytest.mark.parametrize(
    "argv",
    [
        ["grep", "^Sig[BI]", "/proc/self/status"],
        ["ls", "/proc/self/fd"],
        ["env"],
        ["echo", b"\xff\n", "é" * 60_000],
    ],
    ids=["signals", "descriptors", "environment", "arguments"],
)
def test_job_inherits_the_same_state_as_without_coord(argv):
    """The caller has ignored and blocked signals, an extra descriptor and a closed one."""

    def prepare():
        # A job never inherits an ignored SIGINT, and pytest ignores it when run in the background.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        for number in (signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1, signal.SIGCHLD):
            signal.signal(number, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2})
        os.dup2(1, 99)
        os.close(0)

    environment = {name: os.getenv(name, "") for name in ("PATH", "PYTHONPATH")}
    direct, supervised = (
        subprocess.check_output(each, preexec_fn=prepare, close_fds=False, env=environment)
        for each in (argv, RUNNER + argv)
    )

    assert supervised == direct
