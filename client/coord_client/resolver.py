"""Resolves host names on dedicated threads.

A lookup cannot be cancelled and can take half a minute if DNS is down. In the event loop's executor
it would occupy the application's threads and delay its exit.
"""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from concurrent.futures import Future
from typing import Final

from coord_client.hosts import Host

KEPT_S: Final = 60.0
"""For how long after a lookup began its answer may serve a later dial."""


class Resolver:
    """At most one lookup for each host at a time: what a dial did not wait for serves the next."""

    def __init__(self) -> None:
        self._lookups: dict[Host, tuple[float, Future[list[str]]]] = {}
        """When they began, and what nobody has read yet."""

    async def addresses(self, host: Host, timeout_s: float) -> list[str]:
        """Addresses of ``host``, asked for anew each time. Raises OSError."""
        if _is_address(host.name):
            return [host.name]
        began_s, lookup = self._lookups.get(host, (0.0, None))
        if lookup is None or (lookup.done() and time.monotonic() - began_s > KEPT_S):
            lookup = _look_up(host)
            self._lookups[host] = time.monotonic(), lookup
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.wrap_future(lookup)
        except TimeoutError:
            raise TimeoutError(f"the name was not resolved within {timeout_s:g} s") from None
        finally:
            if lookup.done():
                self._lookups.pop(host, None)


def _is_address(name: str) -> bool:
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            socket.inet_pton(family, name)
        except OSError:
            continue
        return True
    return False


def _look_up(host: Host) -> Future[list[str]]:
    lookup: Future[list[str]] = Future()
    lookup.set_running_or_notify_cancel()  # A dial that gives up does not cancel it.

    def work() -> None:
        try:
            found = socket.getaddrinfo(host.name, host.port, type=socket.SOCK_STREAM)
            if not found:
                raise OSError("the name has no address")
            lookup.set_result(list(dict.fromkeys(str(entry[4][0]) for entry in found)))
        except (OSError, UnicodeError) as error:
            lookup.set_exception(error)

    try:
        threading.Thread(target=work, name="coord-client-names", daemon=True).start()
    except RuntimeError:  # no threads any more: the interpreter is exiting
        work()
    return lookup
