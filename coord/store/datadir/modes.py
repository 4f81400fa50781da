"""The permissions of new directories. The data includes password hashes and protected values.

An existing directory keeps its mode: a volume or a backup agent may depend on it.
"""

from __future__ import annotations

from typing import Final

DATA_DIRECTORY: Final = 0o700
SUBDIRECTORY: Final = 0o750
"""This mode keeps other users out even if the data directory is a world-readable volume. The group
has access only if the data directory's own mode allows it."""
