"""Compares a release's records with today's, allowing additions."""

from __future__ import annotations

REQUIRED = "(required)"
"""Key of a list of names that a caller must supply. The list may shrink but not grow."""
AT_LEAST = "(at least)"
"""Key of a limit, which may be raised but not lowered."""


def breaks(released, current, where=""):
    """One line for each incompatible change. Maps may gain keys; lists keep their length."""
    if isinstance(released, dict) and isinstance(current, dict):
        found = []
        for key, value in released.items():
            place = f"{where} {key}".strip()
            if key not in current:
                found.append(f"{place}: removed")
            elif key == REQUIRED:
                found += [f"{where} {n}: now required" for n in current[key] if n not in value]
            elif key == AT_LEAST:
                if current[key] < value:
                    found.append(f"{where}: lowered from {value} to {current[key]}")
            elif (key, value, current[key]) == ("values", 1, -1):
                pass  # A command's argument that now takes any number of values still takes one.
            else:
                found += breaks(value, current[key], place)
        return found
    if isinstance(released, list) and isinstance(current, list) and len(released) == len(current):
        return breaks(dict(enumerate(released)), dict(enumerate(current)), where)
    return [] if released == current else [f"{where}: was {released!r}, is {current!r}"]


def assert_compatible(released, current):
    """Fail with the list of incompatible changes."""
    found = breaks(released, current)
    assert not found, "\n".join(["incompatible with the release:", *found])
