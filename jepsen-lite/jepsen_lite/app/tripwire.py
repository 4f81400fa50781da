"""Makes the kernel stop processes at the moment when a report is written.

Reading a report and then sending SIGSTOP would nearly always come too late for the write that
follows it. But Linux can signal a change in a directory (``F_NOTIFY`` in fcntl(2)), with any signal
and to any thread, and it does so before the ``write`` that made the change returns. A writer that
gets SIGSTOP in this way runs no further instruction, whatever language its program is written in.
"""

from __future__ import annotations

import fcntl
import os
import signal
import struct
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from jepsen_lite.app.processes import Status, threads_of

_F_SETOWN_EX: Final = 15
_THREAD: Final = 0
_GROUP: Final = 2


class Tripwire:
    """Stops the processes that it covers whenever a file in ``directory`` is written."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._descriptors: dict[tuple[int, int], int] = {}
        """For each thread or process group to stop, the descriptor that watches the directory."""

    def covers(self, processes: Mapping[int, Status]) -> bool:
        """Whether every thread of these processes is certain to be stopped by its own report."""
        return all(owner in self._descriptors for owner in _owners(processes))

    def cover(self, processes: Mapping[int, Status]) -> None:
        """Arm the tripwire for these processes. It also covers single-threaded processes that later
        start in the same process groups."""
        for owner in set(_owners(processes)) - self._descriptors.keys():
            try:
                self._descriptors[owner] = self._watch(*owner)
            except OSError:  # For example, the thread has ended or the kernel lacks F_NOTIFY.
                continue

    def close(self) -> None:
        """Disarm the tripwire. Stopped processes stay stopped."""
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])

    def _watch(self, kind: int, number: int) -> int:
        descriptor = os.open(self._directory, os.O_RDONLY)
        try:
            # Set the owner first, or the signal would go to this process.
            fcntl.fcntl(descriptor, _F_SETOWN_EX, struct.pack("ii", kind, number))
            if sys.platform == "linux":
                fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGSTOP)
                fcntl.fcntl(descriptor, fcntl.F_NOTIFY, fcntl.DN_MODIFY | fcntl.DN_MULTISHOT)
        except OSError:
            os.close(descriptor)
            raise
        return descriptor


def _owners(processes: Mapping[int, Status]) -> Iterator[tuple[int, int]]:
    for pid, status in processes.items():
        yield _GROUP, status.group
        # Signal each thread too. A process-wide signal may go to another thread while the writer
        # runs on.
        if len(threads := threads_of(pid)) > 1:
            yield from ((_THREAD, thread) for thread in threads)
