"""The pairs of settings in which one bounds the other, and the defaults that follow a bound."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from coord.config.options import OPTIONS
from coord.config.parsers import OutOfRangeError
from coord.model.limits import TICK_MS


@dataclass(frozen=True, slots=True)
class _Bound:
    """The rule ``low * factor + gap <= high``."""

    low: str
    high: str
    rule: str = "must not exceed"
    factor: int = 1
    gap: int = 0
    up: int = 1
    """The preferred ratio of ``high`` to ``low`` if ``high`` is raised."""
    down: int = 1
    """The preferred ratio if ``low`` is lowered."""

    def is_broken(self, values: Mapping[str, int]) -> bool:
        return values[self.low] * self.factor + self.gap > values[self.high]


_THIRD: Final = "must be at most a third of"
_BELOW: Final = "must be below"
_SHORTEST: Final = "raft.election_timeout_ms_min"
_LONGEST: Final = "raft.election_timeout_ms_max"
_STUCK: Final = "raft.stuck_commit_ms"
_BOUNDS: Final = (
    _Bound("raft.heartbeat_ms", _SHORTEST, _THIRD, factor=3, up=4, down=4),
    _Bound(_SHORTEST, _LONGEST, _BELOW, gap=1, up=2, down=2),
    # The election timeout is lowered as little as possible, because a short one causes elections.
    _Bound(_LONGEST, _STUCK, _BELOW, gap=1, up=2),
    _Bound(_LONGEST, "sessions.timeout_ms_min"),
    _Bound("sessions.timeout_ms_min", "sessions.timeout_ms_max"),
    _Bound("limits.connections_per_address_max", "limits.connections_max"),
    # Data can take twice its size in half-full LMDB pages.
    _Bound("storage.quota_bytes", "storage.map_bytes", _THIRD, factor=3, up=3, down=3),
)
"""Invariant: a setting appears as ``high`` before it appears as ``low``."""


def followed_defaults(
    values: Mapping[str, Any], given: Collection[str]
) -> dict[str, tuple[int, str]]:
    """Move the defaults that contradict the ``given`` settings, directly or through other defaults.

    Returns each moved setting's value, which is within its range, and the setting that it follows.
    """
    current, causes = dict(values), {}

    def move(bound: _Bound, key: str, value: int) -> None:
        if key not in given and bound.is_broken(current):
            if key == _SHORTEST:
                # A heartbeat is not a limit. A mistaken one must not slow down every failover.
                value = min(value, values[key])
            causes[key] = bound.low if key == bound.high else bound.high
            try:
                current[key] = OPTIONS[key].parse(value)
            except OutOfRangeError as error:
                current[key] = error.nearest

    for it in _BOUNDS:
        move(it, it.high, current[it.low] * it.up)
    for it in reversed(_BOUNDS):
        move(it, it.low, min(current[it.high] // it.down, current[it.high] - it.gap))
    # Two given settings may leave no room for the preferred ratios. Take back the raises that are
    # no longer needed, and raise again what was lowered too far.
    for it in _BOUNDS:
        current[it.high] = min(current[it.high], max(values[it.high], current[it.low] * it.up))
        move(it, it.high, current[it.low] * it.factor + it.gap)
    return {key: (current[key], it) for key, it in causes.items() if current[key] != values[key]}


def broken_bounds(values: Mapping[str, Any], origins: Mapping[str, str]) -> list[str]:
    """Describe each pair of settings that breaks its rule."""

    def named(key: str) -> str:
        return f"{key} ({OPTIONS[key].show(values[key])}, {origins[key]})"

    found = [f"{named(b.low)} {b.rule} {named(b.high)}" for b in _BOUNDS if b.is_broken(values)]
    if not found and ticks(values[_SHORTEST]) >= ticks(values[_STUCK]):
        found.append(
            f"{named(_SHORTEST)} {_BELOW} {named(_STUCK)} after both are rounded up to a multiple"
            f" of {TICK_MS} ms"
        )
    return found


def ticks(duration_ms: int) -> int:
    """A duration as Raft counts it."""
    return -(-duration_ms // TICK_MS)
