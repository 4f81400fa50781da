"""Holds a connection's frames until ``Replies.flush`` writes them to the socket."""

from __future__ import annotations


class Outbox:
    """The unflushed output of one connection.

    A client must receive a watch event before any reply of the same or a later revision. Events and
    write results are therefore sorted by revision. The events of an applied batch are added before
    its results, and the sort is stable, so an event precedes the result of the write that caused
    it. Other replies may reflect the newest revision, so they come last.
    """

    __slots__ = ("_events", "_frames")

    def __init__(self) -> None:
        self._events: list[tuple[int, bytes]] = []
        """(revision, frame) of events and write results."""
        self._frames: list[bytes] = []

    def add(self, frame: bytes) -> None:
        """Add a frame that follows all events."""
        self._frames.append(frame)

    def add_at(self, revision: int, frame: bytes) -> None:
        """Add an event or write result that is sent in revision order."""
        self._events.append((revision, frame))

    def add_result(self, revision: int, frame: bytes) -> None:
        """Add a write result. It needs sorting by revision only if events are queued."""
        if self._events:
            self._events.append((revision, frame))
        else:
            self._frames.append(frame)

    def take(self) -> list[bytes]:
        """Remove all frames, and return them in the order in which they must be sent."""
        frames, self._frames = self._frames, []
        if self._events:
            frames[:0] = [frame for _, frame in self._take_events()]
        return frames

    def take_with_revisions(self, newest: int) -> list[tuple[int, bytes]]:
        """Like ``take``, but return (revision, frame) pairs. The default revision is
        ``newest``."""
        frames, self._frames = self._frames, []
        return self._take_events() + [(newest, frame) for frame in frames]

    def clear(self) -> None:
        self._events.clear()
        self._frames.clear()

    def _take_events(self) -> list[tuple[int, bytes]]:
        events, self._events = self._events, []
        return sorted(events, key=lambda pair: pair[0])
