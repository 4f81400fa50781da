"""The controlling terminal and its foreground process group."""

from __future__ import annotations

import contextlib
import os
import signal
import stat
from collections.abc import Iterator


@contextlib.contextmanager
def _opened() -> Iterator[int]:
    descriptor = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def foreground() -> int | None:
    """The foreground process group, or None without a controlling terminal."""
    with contextlib.suppress(OSError), _opened() as descriptor:
        return os.tcgetpgrp(descriptor)
    return None


def hand_over(owner: int, group: int) -> bool:
    """Put ``group`` in the foreground if ``owner`` is there now. Returns whether it did."""
    # Block SIGTTOU, which would stop this process if it is in the background.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    try:
        with contextlib.suppress(OSError), _opened() as descriptor:
            if os.tcgetpgrp(descriptor) == owner:
                os.tcsetpgrp(descriptor, group)
                return True
        return False
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def reclaim(group: int) -> None:
    """Put ``group`` in the foreground if all processes of the foreground group have exited."""
    if (owner := foreground()) and not group_exists(owner):
        hand_over(owner, group)


def group_exists(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


def in_pipeline() -> bool:
    """Whether output goes to a pipe or socket. Its reader may be a pager that uses the terminal."""
    for descriptor in (1, 2):
        with contextlib.suppress(OSError):
            mode = os.fstat(descriptor).st_mode
            if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode):
                return True
    return False
