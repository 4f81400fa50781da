"""The permissions of new directories. The data includes password hashes and protected values.

An existing directory keeps its mode: a volume or a backup agent may depend on it.
"""

from __future__ import annotations

from typing import Final

DATA_DIRECTORY: Final = 0o700
SUBDIRECTORY: Final = 0o750
"""Keeps other users out even of a world-readable volume. Whether the group has access is left to
the mode of the data directory."""
