"""Whether this copy of coord was compiled by ``make compile``."""

from __future__ import annotations


def is_compiled() -> bool:
    """Whether this module, and therefore the build, is compiled."""
    return not __file__.endswith(".py")
