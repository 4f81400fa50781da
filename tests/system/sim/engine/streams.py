"""Independent, named random number generators derived from one seed.

An extra draw from one stream, for example for a new fault, does not change the numbers that the
other streams produce. Runs before and after such an addition thus stay comparable.
"""

from __future__ import annotations

import hashlib
import random


class Streams:
    """The source of all randomness in a simulation. The seed gives the same streams on every
    machine and Python version."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._made: dict[str, random.Random] = {}

    def get(self, name: str) -> random.Random:
        """Return the stream called ``name``, creating it on first use."""
        stream = self._made.get(name)
        if stream is None:
            # Not hash(): it differs between processes unless PYTHONHASHSEED is pinned.
            digest = hashlib.blake2b(f"{self.seed}/{name}".encode(), digest_size=8).digest()
            stream = self._made[name] = random.Random(int.from_bytes(digest, "big"))
        return stream


def spread(stream: random.Random, low: int, high: int) -> int:
    """Draw a duration in [low, high]. Most are near ``low``, with a long tail like real delays."""
    if high <= low:
        return low
    draw = stream.random()
    return low + int((high - low) * draw * draw * draw)
