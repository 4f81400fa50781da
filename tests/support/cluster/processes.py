"""The launcher for ``coord serve`` processes on loopback, shared by all suites."""

from __future__ import annotations

import atexit
import itertools
import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from tests.support.cluster import remote

if sys.platform == "win32":
    import msvcrt
else:
    import fcntl

READY_WITHIN_S: Final = 120.0
"""A timeout that detects hangs, not a limit on startup time."""
HOST: Final = "127.0.0.1"

_PORT_RANGE: Final = range(10_000, 30_000)
_ports = itertools.count()
_claims = ExitStack()
"""One locked file for each reserved port, held until this process exits."""
atexit.register(_claims.close)


def free_port(offsets: Sequence[int] = (0,)) -> int:
    """Return a port such that ``port + offset`` is free for each of ``offsets``.

    The ports are below the kernel's ephemeral range, and file locks keep the user's other test
    processes from choosing them, so they stay free while a server restarts.
    """
    user = os.getlogin() if sys.platform == "win32" else os.getuid()
    locks = Path(tempfile.gettempdir()) / f"coord-test-ports-{user}"
    locks.mkdir(exist_ok=True)
    for _ in _PORT_RANGE:
        first = _PORT_RANGE[(os.getpid() * 41 + next(_ports)) % len(_PORT_RANGE)]
        with suppress(OSError), ExitStack() as claims:
            for offset in offsets:
                claim = claims.enter_context((locks / str(first + offset)).open("ab"))
                if sys.platform == "win32":
                    msvcrt.locking(claim.fileno(), msvcrt.LK_NBLCK, 1)
                else:
                    fcntl.flock(claim, fcntl.LOCK_EX | fcntl.LOCK_NB)
                with socket.socket() as probe:
                    probe.bind((HOST, first + offset))
            _claims.push(claims.pop_all())
            return first
    raise OSError(f"cannot reserve a port in {_PORT_RANGE} with a lock in {locks}")


def serve_command(node: int, directory: Path, client: str, peer: str, initial: str) -> list[str]:
    return [
        sys.executable, "-m", "coord", "serve", "--id", str(node), "--dir", str(directory),
        "--client", client, "--peer", peer, "--initial", initial,
    ]  # fmt: skip


def initial_members(nodes: Iterable[ServedNode]) -> str:
    """The value of ``--initial`` for a cluster of ``nodes``."""
    return ",".join(f"{node.id}={node.peer}/{node.client}" for node in nodes)


def four_letter_word(address: str, word: bytes, timeout_s: float = READY_WITHIN_S) -> str:
    """The reply of a coord or ZooKeeper server to a four-letter word. Raises OSError."""
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port)), timeout_s) as connection:
        connection.sendall(word)
        return b"".join(iter(lambda: connection.recv(65_536), b"")).decode()


def is_serving(address: str) -> bool:
    """Whether ``srvr`` reports a mode. For polling: a starting server may not reply."""
    try:
        return "Mode:" in four_letter_word(address, b"srvr", timeout_s=2.0)
    except OSError:
        return False


class NotReadyError(AssertionError):
    """A server exited or hung before it was ready."""


class ServedNode:
    """One node: its addresses, its directory, and its process while it runs.

    With ``trusts_loopback``, its anonymous clients are operators. Without, it has the default
    settings, and operators connect to ``socket``.
    """

    def __init__(self, node: int, directory: Path, *, trusts_loopback: bool = True) -> None:
        self._settings = {"COORD_LOCAL_TRUST_LOOPBACK": "true"} if trusts_loopback else {}
        self.id = node
        self.directory = directory
        self.client = self.peer = ""
        self.move()
        self.log_file = directory.with_suffix(".log")
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> tuple[str, int]:
        """The client address in the form that sockets take."""
        return HOST, int(self.client.rpartition(":")[2])

    @property
    def socket(self) -> str:
        """The connect string of the default local socket."""
        return f"unix:{self.directory}/coord.sock"

    def move(self) -> None:
        """Choose new addresses for the next start."""
        self.client = f"{HOST}:{free_port()}"
        self.peer = f"{HOST}:{free_port()}"

    def command(self, initial: str, *more: str) -> list[str]:
        return [*serve_command(self.id, self.directory, self.client, self.peer, initial), *more]

    def start(
        self,
        initial: str,
        *more: str,
        environment: Mapping[str, str] | None = None,
        pass_fds: Sequence[int] = (),
    ) -> None:
        """Start the process without waiting for it."""
        assert self.process is None
        environment = {**self._settings, **(environment or {})}
        if sys.platform == "win32":
            command = self.command(initial, *more)
            self.process = remote.RemoteProcess(command, self.log_file, environment)
            return
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                self.command(initial, *more),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                env={**os.environ, **environment},
                pass_fds=pass_fds,
            )

    def wait_ready(self) -> dict[str, Any]:
        """Wait until the node has a quorum and has caught up, and return its "ready" event."""
        assert self.process is not None
        assert self.process.stdout is not None
        readable, _, _ = select.select([self.process.stdout], [], [], READY_WITHIN_S)
        line = self.process.stdout.readline() if readable else b""
        if not line:
            status = self.process.poll()
            raise NotReadyError(f"server {self.id} is not ready (status {status}):\n{self.log()}")
        ready: dict[str, Any] = json.loads(line)
        assert ready["event"] == "ready"
        return ready

    def wait_exit(self) -> int:
        """Wait for the process to exit, and return its exit code."""
        assert self.process is not None
        code = self.process.wait(READY_WITHIN_S)
        self._forget()
        return code

    def signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL and wait for the exit."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self._forget()

    def _forget(self) -> None:
        assert self.process is not None
        if self.process.stdout is not None:
            self.process.stdout.close()
        self.process = None

    def wipe(self) -> None:
        """Delete the data directory."""
        assert self.process is None
        shutil.rmtree(self.directory)

    def stop(self) -> None:
        """Send SIGTERM and wait for a clean exit."""
        self.signal(signal.SIGTERM)
        assert self.wait_exit() == 0

    def log(self) -> str:
        """The node's stderr output, across all restarts."""
        return self.log_file.read_text(encoding="utf-8") if self.log_file.exists() else ""


class Cluster:
    """Nodes 1…n that name each other as initial members."""

    def __init__(self, directory: Path, count: int = 3, *, trusts_loopback: bool = True) -> None:
        self.nodes = {
            n: ServedNode(n, directory / f"node-{n}", trusts_loopback=trusts_loopback)
            for n in range(1, count + 1)
        }
        self._initial_members = tuple(self.nodes.values())

    @property
    def initial(self) -> str:
        """The value of ``--initial``, with the initial members' current addresses."""
        return initial_members(self._initial_members)

    @property
    def hosts(self) -> str:
        """The initial members' client addresses."""
        return ",".join(node.client for node in self._initial_members)

    def __getitem__(self, node: int) -> ServedNode:
        return self.nodes[node]

    def start(self, *which: int) -> int:
        """Start nodes (by default all), wait until each is ready, and return the leader's id."""
        chosen = [self.nodes[n] for n in which] if which else list(self.nodes.values())
        for node in chosen:
            node.start(self.initial)
        return int([node.wait_ready() for node in chosen][-1]["leader"])

    def close(self) -> None:
        for node in self.nodes.values():
            node.kill()
