"""Limits the data on the link to a follower to what that link delivers in a short time.

All messages to a follower share one ordered stream. Whatever the leader sends beyond the link's
rate only waits in a queue, and delays the heartbeats, votes and replies behind it. The leader
therefore measures how long its data takes to arrive, and derives a *window* from that.
"""

from __future__ import annotations

from collections import deque
from typing import Final

WINDOW_BYTES_MIN: Final = 64 * 1024
"""The initial and smallest window. A link of 2 Mbit/s carries it in a quarter of a second."""
GROWTH_MAX: Final = 4
"""A measurement raises the window to at most this multiple of the bytes that were in transit. A
small amount may pass a rate limiter in one burst, which makes the link look faster than it is."""


class Pacer:
    """The data in transit to one follower.

    A message counts as in transit until the follower acknowledges it or answers a later heartbeat.
    A heartbeat response does not wait for the follower's disk, so a slow disk is not
    mistaken for a slow link. The response also keeps a lost message from being counted forever.
    """

    __slots__ = ("_sent", "bytes", "fastest_ticks", "window")

    def __init__(self) -> None:
        self.window = WINDOW_BYTES_MIN
        """Pipelining pauses while at least this many bytes are in transit."""
        self.bytes = 0
        """The number of bytes in transit."""
        self._sent: deque[tuple[int, int, int, int, int]] = deque()
        """One record per message in transit, made when the message was sent: (last log index,
        newest heartbeat round, tick, size, bytes in transit including this message)."""
        self.fastest_ticks = 0
        """The shortest round trip so far, or 0 before the first answer."""

    @property
    def is_idle(self) -> bool:
        """Whether no message counts as in transit."""
        return not self._sent

    def forget_link(self) -> None:
        """Start from the smallest window, because the next connection may be slower."""
        self.window = WINDOW_BYTES_MIN

    def sent(self, index: int, heartbeat_round: int, now: int, size: int) -> None:
        """Record a sent message whose last log index is ``index``."""
        self.bytes += size
        self._sent.append((index, heartbeat_round, now, size, self.bytes))

    def answered(self, index: int, heartbeat_round: int, now: int, target_ticks: int) -> None:
        """Record that the follower has acknowledged ``index`` or answered ``heartbeat_round``, and
        size the window to what the link delivers in ``target_ticks``. Pass 0 for ``index`` or
        ``heartbeat_round`` if it does not apply."""
        sent = self._sent
        while sent and (sent[0][0] <= index or sent[0][1] < heartbeat_round):
            _, _, since, size, in_transit = sent.popleft()
            self.bytes -= size
            self._measure(in_transit, max(1, now - since), target_ticks)

    def _measure(self, size: int, ticks: int, target_ticks: int) -> None:
        self.fastest_ticks = min(ticks, self.fastest_ticks or ticks)
        # A distant follower's round trip may exceed the target even when nothing is queued.
        target_ticks = max(target_ticks, 2 * self.fastest_ticks)
        fitting = min(size * target_ticks // ticks, size * GROWTH_MAX)
        # A timely answer must not shrink the window, since ``fitting`` may then be small just
        # because little was sent.
        if ticks > target_ticks or fitting > self.window:
            self.window = max(WINDOW_BYTES_MIN, fitting)
