"""Controls the clock of a running node through JSON lines on a Unix socket.

A request holds arguments for ``MovableClock.move``, such as ``{"rate": 0.5}``. The reply has the
clock's readings or an error. A separate thread replies, even if the event loop hangs.
"""

from __future__ import annotations

import json
import socket
import threading
from pathlib import Path
from typing import Any

from jepsen_lite.servers.clock import MovableClock

REQUEST_BYTES_MAX = 4_096


class ClockControl:
    """Serves one clock on one socket for as long as the process lives."""

    def __init__(self, clock: MovableClock, path: Path) -> None:
        self._clock = clock
        path.unlink(missing_ok=True)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.bind(str(path))
        # Use a large backlog, so that a paused process does not miss the request that ends a fault.
        self._socket.listen(socket.SOMAXCONN)
        threading.Thread(target=self._serve, name="clock-control", daemon=True).start()

    def _serve(self) -> None:
        while True:
            connection, _ = self._socket.accept()
            with connection:
                connection.settimeout(2.0)
                try:
                    request = connection.recv(REQUEST_BYTES_MAX)
                    connection.sendall(json.dumps(self._answer(request)).encode() + b"\n")
                except OSError:
                    continue

    def _answer(self, request: bytes) -> dict[str, Any]:
        try:
            self._clock.move(**json.loads(request))
        except (ValueError, TypeError) as error:
            return {"error": str(error)}
        return self._clock.describe()
