"""Finds free loopback ports, and uses file locks to avoid clashes between runs."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Generator
from typing import Final

from jepsen_lite.clusters import locks

HOST: Final = "127.0.0.1"
FIRST: Final = 23_000
"""The first port of the default range, which lies below the kernel's ephemeral ports."""
COUNT: Final = 2_000
BLOCK: Final = 200
"""The number of ports that one file lock reserves. The lock keeps other runs from choosing
a port that this run has chosen but not yet bound."""


def free_ports(first: int = FIRST) -> Generator[int, None, None]:
    """Yield free ports from ``first`` on. Their blocks stay reserved until the generator is closed.
    Raises OSError when no port is left."""
    with contextlib.ExitStack() as reserved:
        for base in range(first, first + COUNT, BLOCK):
            try:
                lock = locks.take(f"ports-{base // BLOCK}")
            except PermissionError:
                continue
            if lock:
                reserved.enter_context(lock)
                yield from filter(_is_free, range(base, base + BLOCK))
    raise OSError(
        f"no free port on {HOST} from {first} to {first + COUNT - 1}; wait for other runs to end,"
        " or choose another range with --first-port"
    )


def _is_free(port: int) -> bool:
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((HOST, port))
        return True
    return False
