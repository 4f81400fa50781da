"""The warnings about expiring certificates that the log, the commands and the web UI share."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

WARNING_MS: Final = 14 * 86_400_000
WARNING_SHARE: Final = 1 / 4
CRITICAL_MS: Final = 2 * 86_400_000
CRITICAL_SHARE: Final = 1 / 10
"""A level applies once both the time and the share of the lifetime that are left are below its
limits, as in the alert rules. cert-manager renews a certificate when a third is left."""


class Expiry(NamedTuple):
    """A certificate or CA that expires soon or has expired."""

    name: str
    verb: str
    at_ms: int
    is_critical: bool


def date_of(wall_ms: int) -> str:
    """The day in UTC."""
    return f"{datetime.fromtimestamp(wall_ms / 1_000, UTC):%F}"


def expiring(tls: Mapping[str, Any], now_ms: float) -> Iterator[Expiry]:
    """What needs renewal, given the ``tls`` field of a server's status."""
    for name, prefix in ("certificate", ""), ("CA", "ca_"):
        if (at_ms := tls[f"{prefix}expires_ms"]) is None:
            continue
        # Up to 0.6.0, servers do not report the lifetime.
        left_ms, lifetime_ms = at_ms - now_ms, tls.get(f"{prefix}lifetime_ms") or math.inf
        if left_ms < min(WARNING_MS, lifetime_ms * WARNING_SHARE):
            is_critical = left_ms < min(CRITICAL_MS, lifetime_ms * CRITICAL_SHARE)
            yield Expiry(name, "expires" if left_ms > 0 else "expired", at_ms, is_critical)


def expiry_warnings(tls: Mapping[str, Any], now_s: float) -> list[str]:
    """One sentence for each result of ``expiring``."""
    found = expiring(tls, now_s * 1_000)
    return [f"its {name} {verb} on {date_of(at_ms)}" for name, verb, at_ms, _ in found]
