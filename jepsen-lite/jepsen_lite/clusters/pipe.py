"""Applies a path's faults to the bytes and frames in one direction of a proxied connection."""

from __future__ import annotations

import asyncio
import contextlib
import random
import struct
from collections import deque
from collections.abc import Callable
from typing import Final

from jepsen_lite.clusters.network_state import Path

HELD_BYTES_MAX: Final = 4 * 1024 * 1024
"""A pipe stops reading from its sender when its queue exceeds this."""
LATE_FRAMES_MAX: Final = 256
"""The maximum number of duplicated or reordered frames that one proxy holds per path."""
FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
_LENGTH: Final = struct.Struct(">I")

Framing = Callable[[bytes], bool]
"""A function that tells from a frame's body whether it may be dropped, duplicated or reordered."""


class Frames:
    """Splits a stream into frames, length prefix included, and buffers an incomplete one."""

    def __init__(self) -> None:
        self._rest = b""

    def feed(self, data: bytes) -> list[bytes]:
        """Return the frames that ``data`` completes. If a length prefix exceeds FRAME_BYTES_MAX,
        the rest of the buffer is returned as one frame."""
        data = self._rest + data
        frames: list[bytes] = []
        at = 0
        while len(data) - at >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(data, at)
            if length > FRAME_BYTES_MAX:
                frames.append(data[at:])
                at = len(data)
                break
            stop = at + _LENGTH.size + length
            if stop > len(data):
                break
            frames.append(data[at:stop])
            at = stop
        self._rest = data[at:]
        return frames


class Late:
    """Delivers duplicated and reordered frames late, over the proxy's newest connection."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._timers: set[asyncio.TimerHandle] = set()
        self.pipes: list[Pipe] = []
        """Open pipes over the path, oldest first."""

    def add(self, frame: bytes, delay_s: float) -> bool:
        """Deliver ``frame`` after ``delay_s``, or return False if too many frames are waiting."""
        if len(self._timers) >= LATE_FRAMES_MAX:
            return False
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle = loop.call_later(delay_s, lambda: self._deliver(timer, frame))
        self._timers.add(timer)
        return True

    def _deliver(self, timer: asyncio.TimerHandle, frame: bytes) -> None:
        self._timers.discard(timer)
        if self.pipes:
            self.pipes[-1].put(frame)

    def close(self) -> None:
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()


class Pipe:
    """One direction of one connection. Order is kept except where a fault says otherwise."""

    def __init__(
        self,
        path: Path,
        late: Late,
        framing: Framing | None,
        rng: random.Random,
        on_ended: Callable[[], None],
    ) -> None:
        """``on_ended`` is called when the end of the stream has been passed on."""
        self.path = path
        self._late = late
        self._framing = framing
        self._frames = Frames()
        self._rng = rng
        self._on_ended = on_ended
        self._loop = asyncio.get_running_loop()
        self._queue: deque[tuple[float, bytes]] = deque()
        """The queued data as (earliest send time, bytes). Empty bytes end the stream."""
        self._queued = 0
        self._timer: asyncio.TimerHandle | None = None
        self._free_at = 0.0
        self._opened = False
        self._is_ended = False
        """Whether the end of the stream has been forwarded."""
        self.source: asyncio.Transport | None = None
        self.sink: asyncio.Transport | None = None

    def open(self) -> None:
        """Start forwarding. Call this once both ends are connected."""
        self._opened = True
        self.path.listeners.append(self._changed)
        self.path.connections += 1
        self._late.pipes.append(self)
        self._flow()
        if self.source is not None:
            resume(self.source)

    def close(self) -> None:
        if self._opened:
            self._opened = False
            self.path.listeners.remove(self._changed)
            self.path.connections -= 1
            self._late.pipes.remove(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._queue.clear()

    # --- in --------------------------------------------------------------------------------------

    def feed(self, data: bytes) -> None:
        if self._framing is None:
            self.put(data)
            return
        for frame in self._frames.feed(data):
            self._feed_frame(frame)

    def _feed_frame(self, frame: bytes) -> None:
        conditions, rng, path = self.path.conditions, self._rng, self.path
        if conditions.is_clear or self._framing is None or not self._framing(frame[_LENGTH.size :]):
            self.put(frame)
            return
        if conditions.drop and rng.random() < conditions.drop:
            path.dropped += 1
            return
        if conditions.reorder and rng.random() < conditions.reorder:
            if self._late.add(frame, rng.random() * conditions.late_s):
                path.reordered += 1
                return
        elif (
            conditions.duplicate
            and rng.random() < conditions.duplicate
            and self._late.add(frame, rng.random() * conditions.late_s)
        ):
            path.duplicated += 1
        self.put(frame)

    def put(self, data: bytes) -> None:
        """Forward ``data`` in order, as the path's conditions allow. b"" ends the stream."""
        if self._opened and not self._queue and self.path.conditions.is_clear:
            self._send(data)
            return
        self.path.held_frames += 1
        self._queue.append((self._due(len(data)), data))
        self._queued += len(data)
        if self._queued > HELD_BYTES_MAX and self.source is not None:
            self.source.pause_reading()
        self._flow()

    def _due(self, size: int) -> float:
        conditions, now = self.path.conditions, self._loop.time()
        due = now + conditions.delay_s
        if conditions.jitter_s:
            due += self._rng.random() * conditions.jitter_s
        if conditions.bytes_per_s:
            self._free_at = max(self._free_at, now) + size / conditions.bytes_per_s
            due = max(due, self._free_at)
        return due

    # --- out -------------------------------------------------------------------------------------

    def _changed(self) -> None:
        if not self.path.conditions.delay_s and not self.path.conditions.bytes_per_s:
            self._queue = deque((0.0, data) for _, data in self._queue)
        self._flow()

    def _flow(self) -> None:
        """If the pipe is open and not cut, send what is due and schedule the rest."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._opened or self.path.conditions.is_cut:
            return
        now = self._loop.time()
        while self._queue and self._queue[0][0] <= now:
            _, data = self._queue.popleft()
            self._queued -= len(data)
            self._send(data)
        if self._queue:
            self._timer = self._loop.call_at(self._queue[0][0], self._flow)
        if self._queued <= HELD_BYTES_MAX // 2 and self.source is not None:
            resume(self.source)

    def _send(self, data: bytes) -> None:
        sink = self.sink
        # Discard a delayed frame that arrives after the stream has ended.
        if sink is None or sink.is_closing() or self._is_ended:
            return
        if data:
            self.path.crossed_bytes += len(data)
            self.path.crossed_frames += 1
            sink.write(data)
        else:
            self._is_ended = True
            with contextlib.suppress(OSError):  # This fails if the peer has already reset.
                sink.write_eof()
            self._on_ended()


def resume(transport: asyncio.Transport) -> None:
    if not transport.is_closing() and not transport.is_reading():
        transport.resume_reading()
