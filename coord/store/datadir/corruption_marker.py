"""The marker file ``suspect``, which records suspected corruption for the next start.

``note`` writes the reason before the server exits. The fatal signal handler writes to the same
file, because LMDB can crash the process first. If the file is not empty, the next start verifies
the log in a child process and rebuilds the tree.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.store.engine.durability import sync_all

SUSPECT_FILE: Final = "suspect"
_READ_BYTES: Final = 4096
_SIGNAL: Final = "Fatal Python error: "


class CorruptionMarker:
    """The file in one directory. Lasts until ``clear``, across processes."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / SUSPECT_FILE

    def reason(self) -> str:
        """Why the directory is not to be trusted, in one line; "" if nothing is known."""
        try:
            with self.path.open("rb") as file:
                text = file.read(_READ_BYTES).decode("utf-8", "replace")
        except OSError:
            return ""
        line = next((line.strip() for line in text.splitlines() if line.strip()), "")
        if line.startswith(_SIGNAL):
            return (
                f"the previous process was killed by a fatal signal: {line.removeprefix(_SIGNAL)}"
            )
        return line

    def note(self, reason: str) -> None:
        """Remember a reason, if none is. As durable as the disk lets it be."""
        if self.reason():
            return
        with suppress(OSError), self.path.open("wb") as file:
            file.write(reason.replace("\n", " ").encode() + b"\n")
            file.flush()
            sync_all(file.fileno())

    def clear(self) -> None:
        """The log was examined and the tree built anew, if there was a reason to."""
        if self.reason():
            os.truncate(self.path, 0)
