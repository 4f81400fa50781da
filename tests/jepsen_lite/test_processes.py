"""Starting, pausing and stopping server processes, and detecting unexpected exits."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from jepsen_lite.clusters.process import ServerProcess
from tests.support.polling import until

SLEEPER = [sys.executable, "-c", "import time; print('up', flush=True); time.sleep(600)"]
DEAF = [*SLEEPER[:2], f"import signal; signal.signal(signal.SIGTERM, 1); {SLEEPER[2]}"]


@pytest.fixture
async def process(tmp_path: Path) -> AsyncIterator[ServerProcess]:
    """A process that no test leaves behind."""
    made = ServerProcess(tmp_path / "log")
    yield made
    await made.kill()


async def started(process: ServerProcess, command: list[str]) -> None:
    """Start the process and wait until it prints "up"."""
    process.start(command)
    await until(lambda: "up" in process.log_file.read_text())


async def test_a_killed_process_is_not_reported_as_crashed_and_can_be_restarted(
    process: ServerProcess,
) -> None:
    await started(process, SLEEPER)
    first = process.pid
    assert (process.is_running, process.died_by_itself) == (True, False)
    await process.kill()
    assert (process.is_running, process.died_by_itself) == (False, False)
    assert process.exit_code == -9
    await started(process, SLEEPER)
    assert process.pid not in {0, first}
    assert process.starts == 2


async def test_pause_and_resume(process: ServerProcess) -> None:
    await started(process, SLEEPER)
    assert process.state in {"S", "R"}
    await process.pause()
    assert process.is_paused
    process.resume()
    await until(lambda: not process.is_paused)


@pytest.mark.needs("pgrep")  # The same package has ps.
async def test_pause_and_resume_work_without_proc(process: ServerProcess, monkeypatch) -> None:
    """On macOS, there is no /proc in which to confirm the pause."""
    await started(process, SLEEPER)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.delattr(Path, "read_text")
        await process.pause()
        assert process.is_paused
        process.resume()
        await until(lambda: not process.is_paused)


async def test_terminate_kills_a_process_that_ignores_sigterm_and_returns_false(
    process: ServerProcess,
) -> None:
    await started(process, SLEEPER)
    assert await process.terminate()
    process.log_file.write_text("")
    await started(process, DEAF)
    assert not await process.terminate(within_s=0.2)
    assert not process.is_running


async def test_an_exit_is_reported_as_a_crash_unless_it_was_expected(
    process: ServerProcess,
) -> None:
    """This distinguishes a server's crash from an injected fault."""
    process.start([sys.executable, "-c", "raise SystemExit(70)"])
    await until(lambda: not process.is_running)
    assert process.died_by_itself
    assert process.exit_code == 70
    process.start([sys.executable, "-c", "raise SystemExit(74)"])
    process.may_end()
    await until(lambda: not process.is_running)
    assert not process.died_by_itself
