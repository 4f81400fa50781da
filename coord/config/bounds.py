"""The pairs of settings in which one bounds the other, and the defaults that follow a bound."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from coord.config.options import OPTIONS
from coord.model.limits import MIB, TICK_MS

REPLY_ROOM_BYTES: Final = 32 * MIB
"""The room for other traffic that the default output limit leaves beside the largest reply."""

_Derived = dict[str, tuple[int, str]]
"""Maps a setting to a value, and to the setting from which that value is derived."""


@dataclass(frozen=True, slots=True)
class _Bound:
    """The rule ``low * factor + gap <= high``."""

    low: str
    high: str
    rule: str = "must not exceed"
    factor: int = 1
    gap: int = 0
    lowered: Callable[[int], int] = lambda high: high
    """The preferred default of ``low`` if its usual one is too high."""
    raised: Callable[[int], int] = lambda low: low
    """The preferred default of ``high`` if its usual one is too low."""

    def is_broken(self, values: Mapping[str, int]) -> bool:
        return values[self.low] * self.factor + self.gap > values[self.high]


_THIRD: Final = "must be at most a third of"
_BELOW: Final = "must be below"
_SHORTEST: Final = "raft.election_timeout_ms_min"
_LONGEST: Final = "raft.election_timeout_ms_max"
_BOUNDS: Final = (
    _Bound("raft.heartbeat_ms", _SHORTEST, _THIRD, 3, 0, lambda it: it // 4, lambda it: it * 4),
    _Bound(_SHORTEST, _LONGEST, _BELOW, 1, 1, lambda it: it // 2, lambda it: it * 2),
    # The election timeout is lowered as little as possible, because a short one causes elections.
    _Bound(
        _LONGEST, "raft.stuck_commit_ms", _BELOW, 1, 1, lambda it: it - TICK_MS, lambda it: it * 2
    ),
    _Bound(_LONGEST, "sessions.timeout_ms_min"),
    _Bound("sessions.timeout_ms_min", "sessions.timeout_ms_max"),
    _Bound("limits.connections_per_address_max", "limits.connections_max"),
    # Data can take twice its size in half-full LMDB pages.
    _Bound(
        "storage.quota_bytes",
        "storage.map_bytes",
        _THIRD,
        factor=3,
        lowered=lambda it: it // 3 // MIB * MIB,
        raised=lambda it: it * 3,
    ),
)
"""Invariant: a setting appears as ``high`` before it appears as ``low``."""


def followed_defaults(values: Mapping[str, Any], given: Collection[str]) -> _Derived:
    """Move the defaults that contradict the ``given`` settings, directly or through other defaults.

    A default stays if the value that it would get is outside its range.
    """
    floors, ceilings = _room(values, given)
    current = dict(values)
    moved: _Derived = {}

    def move(key: str, value: int, cause: str) -> None:
        with suppress(ValueError):
            current[key] = OPTIONS[key].parse(value)
            moved[key] = (value, cause)

    for it in _BOUNDS:
        if it.high not in given and it.is_broken(current):
            move(it.high, *min((it.raised(current[it.low]), it.low), ceilings[it.high]))
    for it in reversed(_BOUNDS):
        if it.low not in given and it.is_broken(current):
            move(it.low, *max((it.lowered(current[it.high]), it.high), floors[it.low]))
    # A lower output limit is allowed, because an application may use large multis only to write.
    multi, output = "limits.multi_bytes_max", "limits.output_bytes_max"
    if output not in given and values[output] < values[multi] + REPLY_ROOM_BYTES:
        move(output, values[multi] + REPLY_ROOM_BYTES, multi)
    return moved


def _room(values: Mapping[str, Any], given: Collection[str]) -> tuple[_Derived, _Derived]:
    """The lowest and the highest value that the ``given`` settings leave for each setting."""
    floors = {key: (values[key] if key in given else 0, key) for key in values}
    ceilings = {key: (values[key] if key in given else sys.maxsize, key) for key in values}
    for it in _BOUNDS:
        if it.high not in given:
            low, cause = floors[it.low]
            floors[it.high] = max(floors[it.high], (low * it.factor + it.gap, cause))
    for it in reversed(_BOUNDS):
        if it.low not in given:
            high, cause = ceilings[it.high]
            ceilings[it.low] = min(ceilings[it.low], ((high - it.gap) // it.factor, cause))
    return floors, ceilings


def broken_bounds(values: Mapping[str, Any], origins: Mapping[str, str]) -> list[str]:
    """Describe each pair of settings that breaks its rule."""

    def named(key: str) -> str:
        return f"{key} ({OPTIONS[key].show(values[key])}, {origins[key]})"

    return [f"{named(it.low)} {it.rule} {named(it.high)}" for it in _BOUNDS if it.is_broken(values)]
