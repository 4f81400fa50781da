"""Resolves host names on dedicated threads.

A lookup cannot be cancelled and can take half a minute if DNS is down. In the event loop's executor
it would occupy the application's threads and delay its exit.
"""

from __future__ import annotations

import asyncio
import socket
import time
from functools import partial
from typing import Final

from coord_client._network.hosts import Host
from coord_client._runtime.threads import offload, original

KEPT_S: Final = 60.0
"""The maximum age of a finished lookup that no caller has read. An older lookup is repeated."""
PATIENCE_S: Final = 0.25
"""How long to wait for a lookup before falling back on the host's previous addresses."""


class Resolver:
    """Resolves hosts. Concurrent callers on one event loop share a single lookup of a host."""

    def __init__(self) -> None:
        self._lookups: dict[Host, tuple[float, asyncio.Future[list[str]]]] = {}
        """The start time and future of each host's latest lookup, until its result is read."""
        self._known: dict[Host, list[str]] = {}

    async def addresses(self, host: Host, timeout_s: float) -> list[str]:
        """Look up ``host``, or reuse its last addresses if DNS is slow or down.

        Raises OSError, or UnicodeError for some malformed names.
        """
        if _is_address(host.name):
            return [host.name]
        lookup = self._lookup_of(host)
        await asyncio.wait([lookup], timeout=PATIENCE_S if host in self._known else timeout_s)
        if lookup.done():
            self._lookups.pop(host, None)
            if lookup.exception() is None or host not in self._known:
                return lookup.result()
        if (known := self._known.get(host)) is None:
            raise TimeoutError(f"the name was not resolved within {timeout_s:g} s")
        return known

    def _lookup_of(self, host: Host) -> asyncio.Future[list[str]]:
        began_s, lookup = self._lookups.get(host, (0.0, None))
        if (
            lookup is None
            or lookup.get_loop() is not asyncio.get_running_loop()
            or (lookup.done() and time.monotonic() - began_s > KEPT_S)
        ):
            lookup = offload(partial(self._look_up, host), "coord-client-names", daemon=True)
            self._lookups[host] = time.monotonic(), lookup
        return lookup

    def _look_up(self, host: Host) -> list[str]:
        try:
            found = original("socket", "getaddrinfo")(host.name, host.port, type=socket.SOCK_STREAM)
            if not found:
                raise OSError("the name has no address")
        except OSError as error:
            if error.errno != socket.EAI_AGAIN:  # EAI_AGAIN means that DNS is down.
                self._known.pop(host, None)
            raise
        addresses = self._known[host] = list(dict.fromkeys(str(entry[4][0]) for entry in found))
        return addresses


def _is_address(name: str) -> bool:
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            socket.inet_pton(family, name)
        except OSError:
            continue
        return True
    return False
