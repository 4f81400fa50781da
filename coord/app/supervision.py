"""Sends readiness, status and watchdog notifications to systemd, and detects the parent's exit."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Mapping
from typing import Final

from coord.model.text import printable

MICROSECONDS: Final = 1_000_000
STATUS_INTERVAL_S: Final = 1.0
_STATUS_CHARS_MAX: Final = 1_000
"""systemd ignores a message over 4,096 bytes, and a character can take four."""


class Notifier:
    """Sends sd_notify(3) datagrams to the socket that NOTIFY_SOCKET names, if any."""

    def __init__(self, environment: Mapping[str, str], process_id: int) -> None:
        name = environment.get("NOTIFY_SOCKET", "")
        self._address = "\0" + name[1:] if name.startswith("@") else name
        self._status = ""
        self._refresh: asyncio.TimerHandle | None = None
        watched = environment.get("WATCHDOG_PID", "") in ("", str(process_id))
        interval = environment.get("WATCHDOG_USEC", "")
        self.watchdog_s: float | None = None
        """How often to ping the watchdog: half its timeout. None if no watchdog applies."""
        if self._address and watched and interval.isdigit() and int(interval) > 0:
            self.watchdog_s = int(interval) / MICROSECONDS / 2

    @property
    def is_supervised(self) -> bool:
        return bool(self._address)

    def tell(self, *lines: str) -> bool:
        """Send a state such as ``READY=1``. Returns False if no supervisor took it."""
        if not self._address:
            return False
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as out:
                out.setblocking(False)  # A hung supervisor must not block the server.
                out.sendto("\n".join(lines).encode(), self._address)
        except OSError:
            return False
        return True

    def show(self, status: str) -> None:
        """Set the line in ``systemctl status``. It stays there after the process has ended."""
        if status != self._status and self.tell(f"STATUS={printable(status)[:_STATUS_CHARS_MAX]}"):
            self._status = status

    def follow(self, describe: Callable[[], str]) -> None:
        """Poll ``describe()`` for the status line from now on, so callers need not report
        changes."""
        if self._refresh is not None:
            self._refresh.cancel()
        if self.is_supervised:
            self.show(describe())
            loop = asyncio.get_running_loop()
            self._refresh = loop.call_later(STATUS_INTERVAL_S, self.follow, describe)


def parent_has_ended(descriptor: int) -> bool:
    """Whether the parent's pipe is at EOF or has failed. Call this when it is readable."""
    try:
        return os.read(descriptor, 1_024) == b""
    except BlockingIOError:
        return False
    except OSError:
        return True
