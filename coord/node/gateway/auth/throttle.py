"""Limits guesses of passwords and Kerberos keys with token buckets.

Every bucket belongs to one source address (see ``source_of``), so wrong guesses from one source do
not throttle another.
"""

from __future__ import annotations

import ipaddress
from functools import lru_cache
from typing import Final, NamedTuple

from coord.model.errors import OverloadedError
from coord.model.networks import ip_of

ENTRIES_MAX: Final = 50_000


class _Rate(NamedTuple):
    burst: int
    interval_ms: int


PER_USER: Final = _Rate(10, 5_000)
"""The limit on guesses for one user name from one source address."""
PER_SOURCE: Final = _Rate(50, 1_000)
"""The limit on guesses from one source address, across user names. Names with a remembered login
from that address are exempt."""


def source_of(address: str) -> str:
    """The address that guesses are counted against: the host of "host:port" or, for IPv6, its /64
    network, because one client usually controls all of that network. Empty for the local socket or
    a disconnected HTTP client."""
    return _source_of_host(address.rpartition(":")[0])


@lru_cache(maxsize=4_096)
def _source_of_host(text: str) -> str:
    """Return the host's source address, cached because parsing would slow every login."""
    host = ip_of(text) or ""
    return str(ipaddress.ip_network((host, 64), strict=False)) if ":" in host else host


class Throttle:
    """A set of token buckets.

    A ``name`` argument is the user's name, or None for a Kerberos token, which reveals its user
    only if it is valid.
    """

    def __init__(self) -> None:
        self._full_ms: dict[tuple[str, str | None], int] = {}
        """The time at which each bucket will be full again. The key is (source, user name) for a
        PER_USER bucket, and (source, None) for a PER_SOURCE bucket."""
        self._known: dict[tuple[str, str], None] = {}
        """(source, user name) of successful password logins, oldest first."""

    def _buckets(self, source: str, name: str | None) -> list[tuple[tuple[str, str | None], _Rate]]:
        if name is None:
            return [((source, None), PER_SOURCE)]
        buckets: list[tuple[tuple[str, str | None], _Rate]] = [((source, name), PER_USER)]
        if (source, name) not in self._known:
            buckets.append(((source, None), PER_SOURCE))
        return buckets

    def check(self, source: str, name: str | None, now_ms: int) -> None:
        """Raise OverloadedError if a bucket for this attempt is empty."""
        for key, rate in self._buckets(source, name):
            wait_ms = self._full_ms.get(key, now_ms) - now_ms - (rate.burst - 1) * rate.interval_ms
            if wait_ms > 0:
                raise OverloadedError(
                    f"too many failed logins from this address; retry in {-(-wait_ms // 1_000)} s"
                )

    def charge(self, source: str, name: str | None, now_ms: int) -> None:
        for key, rate in self._buckets(source, name):
            self._full_ms[key] = max(self._full_ms.pop(key, now_ms), now_ms) + rate.interval_ms
        while len(self._full_ms) > ENTRIES_MAX:
            del self._full_ms[next(iter(self._full_ms))]

    def refund(self, source: str, name: str) -> None:
        """Undo the charge for a password that turned out to be correct. A password is charged when
        its hashing is queued, so that parallel guesses count too."""
        for key, rate in self._buckets(source, name):
            if key in self._full_ms:
                self._full_ms[key] -= rate.interval_ms

    def succeeded(self, source: str, name: str) -> None:
        """Record a successful login. This user's later password logins from ``source`` are
        exempt from PER_SOURCE, so that wrong guesses for other names cannot lock the user out."""
        self._known[source, name] = None
        if len(self._known) > ENTRIES_MAX:
            del self._known[next(iter(self._known))]
