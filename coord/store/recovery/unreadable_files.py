"""Describes the data files that the scrub could not read."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Kind = Literal["log", "tree", "snapshot"]
FileKey = tuple[Kind, int | bytes]
"""Identifies a tree by its generation, a snapshot by its checksum, and the log by 0."""


@dataclass(frozen=True, slots=True)
class UnreadableFile:
    """A file that could not be read at its last check. ``error`` gives its path and the cause."""

    kind: Kind
    error: str
