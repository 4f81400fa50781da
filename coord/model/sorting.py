"""Sorts long lists in steps. One sort of 50,000 scattered paths takes about 50 ms."""

from __future__ import annotations

from collections.abc import Generator
from heapq import merge
from itertools import islice
from typing import Any, Final

SORTED_AT_ONCE: Final = 2_048


def sorted_in_steps(items: list[Any]) -> Generator[None, None, list[Any]]:
    """``sorted(items)``, with pauses if there are more than SORTED_AT_ONCE."""
    runs: list[list[Any]] = []
    for at in range(0, len(items), SORTED_AT_ONCE):
        if at:
            yield
        run = sorted(items[at : at + SORTED_AT_ONCE])
        if runs and not run[0] < runs[-1][-1]:
            runs[-1] += run
        else:
            runs.append(run)
    if len(runs) == 1:
        return runs[0]
    ordered: list[Any] = []
    rest = merge(*runs)
    while len(ordered) < len(items):
        yield
        ordered += islice(rest, SORTED_AT_ONCE)
    return ordered
