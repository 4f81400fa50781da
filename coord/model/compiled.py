"""Whether coord is running with its compiled extension modules."""

from __future__ import annotations


def is_compiled() -> bool:
    return not __file__.endswith(".py")
