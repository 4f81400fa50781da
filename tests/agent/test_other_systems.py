"""The agent's fallbacks for systems that lack Linux's calls."""

from __future__ import annotations

import errno
import os
import runpy
import signal
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from coord.agent.jobs import descendants
from coord.agent.vip import task
from coord.agent.vip.announce import Announcer
from coord.model.errors import ConfigError

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


@pytest.fixture
def child():
    """A running child: its row of the process table, and its handle."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield next(each for each in descendants.find() if each.pid == process.pid), process


@pytest.mark.parametrize("pidfd", ["present", "missing", "forbidden"])
def test_only_the_same_process_is_signalled(child, monkeypatch, pidfd):
    """With or without pidfds, a later process that has the same PID is left alone."""
    found, process = child
    if pidfd == "missing":
        monkeypatch.delattr(os, "pidfd_open", raising=False)
    elif pidfd == "forbidden":
        refusal = Mock(side_effect=OSError(errno.EPERM, "seccomp"))
        monkeypatch.setattr(os, "pidfd_open", refusal, raising=False)
    descendants.send(found._replace(started=found.started - 1), signal.SIGKILL)
    descendants.send(found, signal.SIGTERM)
    assert process.wait() == -signal.SIGTERM


def test_macos_tracks_no_descendants(child, monkeypatch):
    """It has no subreapers, so jobs fall back to process groups."""
    assert descendants.has_child()
    monkeypatch.setattr("sys.platform", "darwin")
    assert not descendants.set_subreaper(enabled=True)
    assert not descendants.has_child()


async def test_virtual_ips_are_rejected_on_macos(monkeypatch):
    """The error says that Linux is required, instead of being an AttributeError."""
    monkeypatch.setattr("sys.platform", "darwin")
    with pytest.raises(ConfigError, match="need Linux"):
        await task.run(None, None, None)
    with pytest.raises(OSError, match="need Linux"):
        Announcer(4)


def test_macos_measures_leases_with_the_raw_clock(monkeypatch):
    """Its CLOCK_MONOTONIC can step backwards, which would extend a session, a hold or a job."""
    root, reader = Path(__file__).parents[2], Mock(return_value=0)
    with monkeypatch.context() as patch:
        patch.setattr("sys.platform", "darwin")
        patch.delattr(time, "CLOCK_BOOTTIME")
        patch.setattr(time, "clock_gettime", reader)
        patch.setattr(time, "clock_gettime_ns", reader)
        clocks = SimpleNamespace(**runpy.run_path(root / "coord/clocks.py"))
        patch.setitem(sys.modules, "coord.clocks", clocks)
        runpy.run_path(root / "coord/agent/jobs/guardian.py")["now"]()
        runpy.run_path(root / "coord/app/parts.py")["SystemClock"]().monotonic_ms()
        clocks.boot_clock_ns()
        clocks.loop_clock_s()
    assert [call.args for call in reader.call_args_list] == [(time.CLOCK_MONOTONIC_RAW,)] * 4
