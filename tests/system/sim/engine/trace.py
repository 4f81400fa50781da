"""The event trace of a simulation, and a hash of it for comparing runs.

Two runs count as identical if their hashes are equal. Each line has the form ``time_us actor kind
text`` and must depend on the seed alone, so it must not contain a memory address, a default
``repr`` or the iteration order of a set.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable

TAIL_LINES = 400
"""The number of recent lines that are kept for a failure report."""


class Trace:
    """Hashes trace lines, keeps the most recent ones, and passes each to ``sink`` if given."""

    def __init__(self, sink: Callable[[str], None] | None = None) -> None:
        self.lines = 0
        self._fresh: list[str] = []
        """Lines that are not hashed yet. Hashing them in batches is cheaper."""
        self._before: list[str] = []
        """The batch that was hashed last, kept for ``tail``."""
        self._hash = hashlib.blake2b(digest_size=16)
        self._sink = sink

    def emit(self, time_us: int, actor: str, kind: str, text: str = "") -> None:
        """Add a line. This runs for every event, so columns are aligned only for display."""
        line = f"{time_us} {actor} {kind} {text}\n"
        self.lines += 1
        self._fresh.append(line)
        if len(self._fresh) >= TAIL_LINES:
            self._absorb()
        if self._sink is not None:
            self._sink(_aligned(line))

    def _absorb(self) -> None:
        self._hash.update("".join(self._fresh).encode())
        self._before, self._fresh = self._fresh, []

    @property
    def tail(self) -> list[str]:
        return [_aligned(line) for line in (self._before + self._fresh)[-TAIL_LINES:]]

    @property
    def is_watched(self) -> bool:
        """Whether there is a sink. Without one, callers can skip ``note`` and its formatting."""
        return self._sink is not None

    def note(self, time_us: int, actor: str, text: str) -> None:
        """Send a line to the sink only. It does not affect the hash."""
        if self._sink is not None:
            self._sink(_aligned(f"{time_us} {actor} . {text}"))

    def hexdigest(self) -> str:
        """Hash of every line so far."""
        whole = self._hash.copy()
        whole.update("".join(self._fresh).encode())
        return whole.hexdigest()


def _aligned(line: str) -> str:
    time_us, actor, kind, text = line.rstrip("\n").split(" ", 3)
    return f"{time_us:>12} {actor:<8} {kind:<12} {text}"
