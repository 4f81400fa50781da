"""A point of limited bandwidth that several streams share, such as a server's uplink.

TCP's congestion control gives each busy stream about the same share. The streams therefore take
turns, one segment each. A write waits for all earlier writes of its own stream, but only briefly
for those of the others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from tests.system.sim.engine.kernel import US_PER_S, Kernel

MTU_BYTES: Final = 1_400
SEGMENT_BYTES: Final = 4_096
"""The unit in which bytes arrive over a path with limited bandwidth. It spans several packets, to
save events. On a very slow path it is one packet, or else the path would seem to be down."""


def segment_bytes(bytes_per_s: int) -> int:
    return max(MTU_BYTES, min(SEGMENT_BYTES, bytes_per_s // 50))


class SendQueue:
    """The items of one stream that have not passed a bottleneck yet. ``passed`` receives each
    segment, and each item that is not bytes, once it has."""

    def __init__(self, passed: Callable[[Any], None]) -> None:
        self.passed = passed
        self.at: Bottleneck | None = None
        """Where the stream waits. Invariant: None only if ``items`` is empty."""
        self.items: deque[Any] = deque()
        self._offset = 0
        """The bytes of the first item that have been taken."""

    def take(self, size: int) -> Any:
        """Remove up to ``size`` bytes, which may span several writes, or else one other item."""
        items = self.items
        segment = b""
        while items and isinstance(items[0], bytes) and len(segment) < size:
            piece = items[0][self._offset : self._offset + size - len(segment)]
            segment += piece
            self._offset += len(piece)
            if self._offset == len(items[0]):
                items.popleft()
                self._offset = 0
        return segment or items.popleft()

    def clear(self) -> None:
        self.items.clear()
        self._offset = 0


class Bottleneck:
    """Passes ``bytes_per_s`` in total. The rate may be changed at any time."""

    def __init__(self, kernel: Kernel, bytes_per_s: int) -> None:
        self.bytes_per_s = bytes_per_s
        self._kernel = kernel
        self._turns: deque[SendQueue] = deque()
        """The streams that wait. A segment of the first one is passing."""

    def lift(self) -> None:
        """End the limit. What still waits passes as soon as the current segment has."""
        self.bytes_per_s = 1 << 40

    def send(self, queue: SendQueue, item: Any) -> None:
        queue.items.append(item)
        if queue.at is None:
            queue.at = self
            self._turns.append(queue)
            if len(self._turns) == 1:
                self._begin()

    def _begin(self) -> None:
        while self._turns and not self._turns[0].items:
            self._turns.popleft().at = None
        if self._turns:
            item = self._turns[0].take(segment_bytes(self.bytes_per_s))
            size = len(item) if isinstance(item, bytes) else 0
            self._kernel.schedule(size * US_PER_S // self.bytes_per_s, lambda: self._finish(item))

    def _finish(self, item: Any) -> None:
        self._turns[0].passed(item)
        self._turns.rotate(-1)
        self._begin()
