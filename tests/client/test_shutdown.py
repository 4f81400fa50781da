"""``run`` and ``exit_on_sigterm`` close the session, so that a successor need not wait."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from coord.testing import Cluster
from coord_client import exit_on_sigterm, run, sync
from coord_client.errors import MisuseError

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="SIGTERM cannot be handled")
PROGRAM = Path(__file__).parent / "programs" / "shutdown.py"
BOTH = pytest.mark.parametrize("style", ["run", "blocking"])


@pytest.fixture(scope="module")
def cluster():
    """A server for the whole module."""
    with Cluster(1) as started:
        yield started


@contextlib.contextmanager
def candidate(hosts, style, path="/leader"):
    """Start the program."""
    command = [sys.executable, PROGRAM, hosts, path, style]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def stop(process, number=signal.SIGTERM):
    """Send the signal; return the exit status and the standard error."""
    process.send_signal(number)
    _, complaints = process.communicate(timeout=30)
    return process.returncode, complaints


@pytest.mark.integration
@pytest.mark.parametrize(
    "style",
    ["run", "blocking", "asyncio.run", "thread", "thread-after-main", "pool-block", "passed-on"],
)
def test_sigterm_ends_the_session(cluster, style):
    """Otherwise the election would have no leader until the session expired."""
    with candidate(cluster.hosts, style, f"/{style}") as process:
        assert process.stdout.readline() == "leading\n"
        assert stop(process) == (143, "")
    assert not cluster.sessions()
    with sync.connect(cluster.hosts) as client:
        assert client.election(f"/{style}", "new").acquire_nowait() is not None


@pytest.mark.integration
@pytest.mark.parametrize(
    "style", ["joined", "joined-passed-on", "draining", "watching", "pool", "inner-pool"]
)
def test_work_in_a_thread_can_finish_after_sigterm(cluster, style):
    """Until then, the hold must be kept and the client must stay usable."""
    with candidate(cluster.hosts, style, f"/{style}") as process:
        assert process.stdout.readline() == "leading\n"
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(0.5)  # A client that overlooks the work closes meanwhile.
        assert process.communicate(timeout=30) == ("finished\n", "")
    assert process.returncode == 143
    assert not cluster.sessions()


@pytest.mark.integration
@pytest.mark.parametrize("style", ["next-in-line", "nested-in-line"])
def test_work_of_a_hold_granted_after_sigterm_is_stopped_too(cluster, style):
    """Otherwise it would run until SIGKILL."""
    with candidate(cluster.hosts, style, f"/{style}") as process:
        assert process.stdout.readline() == "leading\n"
        assert stop(process) == (143, "")


@pytest.mark.integration
def test_job_failure_while_the_client_closes_counts_as_an_attempt(cluster):
    """Without a signal, the job itself is at fault and must become a dead letter."""

    def work(job):
        with job:
            began.set()
            probe.wait_lost()
            raise ValueError

    began = threading.Event()
    with ThreadPoolExecutor() as pool, sync.connect(cluster.hosts) as client:
        queue, probe = client.work_queue("/poison", max_attempts=1), client.lock("/p").acquire()
        queue.put(b"")
        working = pool.submit(work, queue.get())
        began.wait()
    assert isinstance(working.exception(), ValueError)
    with sync.connect(cluster.hosts) as client:
        assert len(client.work_queue("/poison").dead_letters()) == 1


@pytest.mark.integration
@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 143), (signal.SIGINT, -2)])
def test_job_failure_after_a_signal_does_not_count_as_an_attempt(cluster, number, status):
    """Otherwise a restart of the service would turn the job into a dead letter."""
    path = f"/failing-{number}"
    with candidate(cluster.hosts, "failing", path) as process:
        assert process.stdout.readline() == "leading\n"
        code, complaints = stop(process, number)
    assert code == status
    assert complaints.endswith("KeyboardInterrupt\n") if status < 0 else not complaints
    with sync.connect(cluster.hosts) as client, client.work_queue(path).get(5) as job:
        assert job.attempt == 1


@pytest.mark.integration
@pytest.mark.parametrize(("name", "status"), [("SIGTERM", 143), ("SIGINT", 130)])
def test_async_job_failure_just_before_a_signal_does_not_count_as_an_attempt(cluster, name, status):
    """This must hold even if the program does not cancel the task at once."""
    with candidate(cluster.hosts, f"run-failing-{name}", f"/{name}") as process:
        assert process.communicate(timeout=30) == ("", "")
    assert process.returncode == status
    with sync.connect(cluster.hosts) as client, client.work_queue(f"/{name}").get(5) as job:
        assert job.attempt == 1


@pytest.mark.integration
@pytest.mark.parametrize("style", ["run", "blocking", "thread-after-main"])
def test_exit_status_after_sigterm_can_be_set_to_0(cluster, style):
    """By default, systemd treats a service that exits with status 143 as failed."""
    with candidate(cluster.hosts, f"{style}-service") as process:
        assert process.stdout.readline() == "leading\n"
        assert stop(process) == (0, "")
    assert not cluster.sessions()


@pytest.mark.parametrize("status", [-1, 256, "143"])
def test_sigterm_status_must_be_an_integer_from_0_to_255(status):
    """The status 256 would be reported as 0."""
    with pytest.raises(MisuseError, match="from 0 to 255"):
        exit_on_sigterm(status=status)
    with pytest.raises(MisuseError, match="from 0 to 255"):
        run(asyncio.sleep(0), sigterm_status=status)


SIGNALLED_ELSEWHERE = """
import signal, sys, threading, time
from coord_client import exit_on_sigterm, sync

def work(run):
    time.sleep(0.1)  # The main thread is waiting by now.
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

exit_on_sigterm()
with sync.connect(sys.argv[1]) as client:
    client.scheduler("/elsewhere", every_s=1).run_forever(work)
"""


@pytest.mark.integration
def test_a_signal_that_another_thread_receives_ends_a_blocking_call(cluster):
    """The kernel may deliver the signal to a thread that is starting a subprocess, which does not
    wake the main thread.
    """
    command = [sys.executable, "-c", SIGNALLED_ELSEWHERE, cluster.hosts]

    assert subprocess.run(command, check=False, timeout=30).returncode == 143


SIGNALLED_IN_A_TASK = """
import asyncio, signal, sys
from coord_client import WorkQueue, connect, exit_on_sigterm

async def main():
    async with connect(sys.argv[1]) as client, await WorkQueue(client, "/in-task").get():
        signal.raise_signal(signal.SIGTERM)

exit_on_sigterm()
asyncio.run(main())
"""


@pytest.mark.integration
def test_system_exit_from_sigterm_in_an_async_job_does_not_count_as_an_attempt(cluster):
    """Without the signal, an exit with a nonzero status is a failure of the job."""
    command = [sys.executable, "-c", SIGNALLED_IN_A_TASK, cluster.hosts]
    with sync.connect(cluster.hosts) as client:
        (queue := client.work_queue("/in-task")).put(b"")
        assert subprocess.run(command, check=False, timeout=30).returncode == 143
        with queue.get(5) as job:
            assert job.attempt == 1


@pytest.mark.slow
def test_a_daemon_thread_does_not_prevent_the_exit():
    """The thread's hold is left to expire, and a warning names the thread."""
    with Cluster(1) as cluster, candidate(cluster.hosts, "stubborn") as process:
        assert process.stdout.readline() == "leading\n"
        status, complaints = stop(process)
        with sync.connect(cluster.hosts) as client:
            assert client.election("/leader", "new").leader() == "old"
    assert status == 143
    assert "exiting while work is still running in thread report" in complaints


@pytest.mark.slow
def test_slow_work_in_a_non_daemon_thread_keeps_its_hold_after_sigterm(cluster):
    """This work waits for the main thread, so the main thread must not wait for it in turn."""
    with candidate(cluster.hosts, "until-main-ends", "/slow") as process:
        assert process.stdout.readline() == "leading\n"
        process.terminate()
        output, complaints = process.communicate(timeout=30)
    assert (process.returncode, output, complaints.count("Traceback")) == (143, "kept\n", 0)
    assert not cluster.sessions()


@pytest.mark.integration
def test_no_session_can_be_opened_once_the_process_is_exiting(cluster):
    """Nothing would close that session, so its holds would remain until it expired."""
    with candidate(cluster.hosts, "reopening") as process:
        assert process.communicate(timeout=30) == ("refused\nrefused\n", "")
    assert not cluster.sessions()


@pytest.mark.integration
@BOTH
def test_ctrl_c_closes_the_session(cluster, style):
    """``run`` also suppresses the traceback."""
    with candidate(cluster.hosts, style) as process:
        assert process.stdout.readline() == "leading\n"
        status, complaints = stop(process, signal.SIGINT)
    if style == "run":
        assert (status, complaints) == (130, "")
    else:
        assert (status, complaints.splitlines()[-1]) == (-signal.SIGINT, "KeyboardInterrupt")
    assert not cluster.sessions()


@pytest.mark.integration
@BOTH
def test_sigterm_while_connecting_to_an_unresponsive_server_exits_cleanly(style):
    with socket.create_server(("127.0.0.1", 0)) as server:
        hosts = f"127.0.0.1:{server.getsockname()[1]}"
        with candidate(hosts, style) as process, server.accept()[0]:
            assert stop(process) == (143, "")


@pytest.mark.slow
@BOTH
def test_sigterm_during_an_outage_exits_cleanly(style):
    with Cluster(1) as cluster, candidate(cluster.hosts, style) as process:
        assert process.stdout.readline() == "leading\n"
        cluster.kill_all()
        status, complaints = stop(process)
    assert status == 143
    assert "Traceback" not in complaints


@pytest.mark.integration
@BOTH
def test_repeated_sigterm_kills_a_program_whose_shutdown_hangs(style):
    """An immediate duplicate is ignored, so the test sends the signal until the process ends."""
    with candidate("unused", f"{style}-stuck") as process:
        assert process.stdout.readline() == "stuck\n"
        while process.poll() is None:
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(0.1)
    assert process.returncode == -signal.SIGTERM


@pytest.mark.integration
@BOTH
def test_forked_child_can_be_terminated(style):
    """With its parent's handler, the child would ignore the signal or report success."""
    with candidate("unused", f"{style}-fork") as process:
        assert process.communicate(timeout=30)[0] == f"{-signal.SIGTERM}\n"
    assert process.returncode == 0


def test_run_returns_the_result_and_restores_the_handler():
    """Without a signal, ``run`` behaves like ``asyncio.run``."""
    before = signal.getsignal(signal.SIGTERM)
    assert run(asyncio.sleep(0, "result")) == "result"
    assert signal.getsignal(signal.SIGTERM) is before


@pytest.mark.parametrize(("failure", "raised"), [(None, SystemExit), (OSError(), OSError)])
def test_run_exits_after_sigterm_even_if_main_suppresses_the_cancellation(failure, raised):
    """An error from the cleanup is raised instead of SystemExit."""

    async def main():
        signal.raise_signal(signal.SIGTERM)
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        if failure:
            raise failure

    with pytest.raises(raised):
        run(main())


def test_run_raises_a_cancellation_that_no_signal_caused():
    async def main():
        raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        run(main())


@pytest.mark.parametrize("call", [exit_on_sigterm, lambda: run(asyncio.sleep(0))])
def test_run_and_exit_on_sigterm_raise_in_another_thread_or_a_running_loop(call):
    """No signal handler is installed."""

    async def in_loop():
        call()

    before = signal.getsignal(signal.SIGTERM)
    with ThreadPoolExecutor() as pool, pytest.raises(MisuseError, match="in the main thread"):
        pool.submit(call).result()
    with pytest.raises(MisuseError, match=r"running event loop: .* instead"):
        asyncio.run(in_loop())
    assert signal.getsignal(signal.SIGTERM) is before


def test_run_rejects_an_uncalled_coroutine_function():
    with pytest.raises(MisuseError, match=r"run\(main\(\)\)"):
        run(asyncio.sleep)


def test_run_creates_no_task_besides_main():
    """Programs often shut down by cancelling or awaiting all other tasks, which must not include a
    task that waits for ``main``.
    """

    async def main():
        return asyncio.all_tasks() - {asyncio.current_task()}

    assert run(main()) == set()
