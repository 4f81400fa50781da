"""Checks the arguments of admin requests."""

from __future__ import annotations

from coord.model.errors import BadArgumentsError


def integer_in(name: str, value: object, lowest: int, highest: int) -> int:
    """``value``, if it is an integer in the range. Raises BadArgumentsError."""
    if type(value) is not int or not lowest <= value <= highest:
        raise BadArgumentsError(f"{name} must be an integer from {lowest} to {highest}")
    return value
