"""The request for short scheduler slices changes nothing else, and only for the calling thread."""

from __future__ import annotations

import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from coord.app.scheduling import SLICE_NS, request_short_slices

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="configures Linux")


def _on_a_new_thread(function):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()


def _slice_ns():
    """None if the kernel does not show it."""
    file = Path("/proc/thread-self/sched")
    found = re.search(r"^se\.slice\s*:\s*(\d+)", file.read_text() if file.exists() else "", re.M)
    return found and int(found[1])


def test_the_thread_keeps_its_nice_value_and_others_keep_their_slice():
    """Threads that it starts later are the background work that it should precede."""
    default = _slice_ns()
    is_supported = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 12)

    def request():
        nice = os.nice(3)
        request_short_slices()
        return os.nice(0) - nice, _slice_ns(), _on_a_new_thread(_slice_ns)

    expected = SLICE_NS if default and is_supported else default
    assert _on_a_new_thread(request) == (0, expected, default)


def test_another_policy_is_left_alone():
    """As systemd's CPUSchedulingPolicy sets it."""

    def request():
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        request_short_slices()
        return os.sched_getscheduler(0)

    assert _on_a_new_thread(request) == os.SCHED_BATCH
