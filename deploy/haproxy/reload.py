"""Reload HAProxy and wait until it runs the new configuration: python3 reload.py MASTER_SOCKET

A signal cannot confirm a reload, and HAProxy ignores one that arrives while it starts or reloads.
Its master CLI (haproxy -W -S MASTER_SOCKET) answers only between reloads. This script waits without
a limit; the --command-timeout of coord render ends it.
"""

from __future__ import annotations

import contextlib
import re
import socket
import sys
import time


def ask(path: str, command: str) -> str:
    """Return the master's reply, which is empty if a reload closes the connection."""
    with socket.socket(socket.AF_UNIX) as master, contextlib.suppress(ConnectionError):
        master.connect(path)
        master.sendall(f"{command}\n".encode())
        master.shutdown(socket.SHUT_WR)
        with master.makefile() as reply:
            return reply.read()
    return ""


def wait_reloads(path: str, at_least: int) -> tuple[int, int]:
    """Return the number of reloads, and how many have failed since the last good one."""
    while True:
        with contextlib.suppress(FileNotFoundError):  # A reload creates the socket again.
            found = re.search(r"master +(\d+) \[failed: (\d+)\]", ask(path, "show proc"))
            if found and int(found[1]) >= at_least:
                return int(found[1]), int(found[2])
        time.sleep(0.02)


def main() -> None:
    """Exit with 1 if HAProxy rejects the configuration."""
    if len(sys.argv) != 2:
        sys.exit("usage: reload.py MASTER_SOCKET")
    path = sys.argv[1]
    before, _ = wait_reloads(path, 0)
    ask(path, "reload")
    _, failed = wait_reloads(path, before + 1)
    if failed:
        sys.exit("HAProxy could not load the new configuration and keeps the old one; see its log")


if __name__ == "__main__":
    main()
