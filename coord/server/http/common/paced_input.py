"""Keeps the parsing of HTTP input within the event loop's budget."""

from __future__ import annotations

from time import perf_counter_ns
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from coord.model.limits import KIB, MIB

if TYPE_CHECKING:
    from coord.node.time_slices import TimeSlices

SHORT_BYTES: Final = 512
"""A read this short, such as a health probe, never waits."""
PIECE_BYTES: Final = 8 * KIB
HELD_BYTES_MAX: Final = 8 * MIB
"""aiohttp can resume reading while input is held. No valid body gets this far ahead."""


class PacedHandler(web.RequestHandler):
    """Parses input in pieces, and stops reading while the rest waits for its turn.

    Pieces are charged by their time: a body in chunks of one byte costs a hundred times the usual.
    """

    __slots__ = ("_held", "_slices")

    def __init__(self, slices: TimeSlices, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._slices = slices
        self._held = bytearray()

    def data_received(self, data: bytes) -> None:
        """Aiohttp also calls this without data, to continue parsing after a pause of its own."""
        if not data or (len(data) <= SHORT_BYTES and not self._held):
            self._parse(data)
        elif self._held:
            self._held += data
            if self.transport is not None:
                self.transport.pause_reading()
                if len(self._held) > HELD_BYTES_MAX:
                    self.transport.abort()
        else:
            self._held += data
            if not self._parse_held():
                self._slices.add(self._continue, lambda: {"request": "HTTP input"})

    def _continue(self) -> bool:
        if self.transport is not None and not self.transport.is_closing():
            self.transport.resume_reading()
        return self._parse_held()

    def _parse_held(self) -> bool:
        transport, held = self.transport, self._held
        if transport is None or transport.is_closing():
            held.clear()
            return True
        # Once aiohttp has paused the socket, its parser only stores the input, and it will resume.
        while held and (self._slices.left > 0 or not transport.is_reading()):
            size = PIECE_BYTES if transport.is_reading() else len(held)
            piece = bytes(held[:size])
            del held[:size]
            self._parse(piece)
        if held:
            transport.pause_reading()
        return not held

    def _parse(self, data: bytes) -> None:
        began_ns = perf_counter_ns()
        super().data_received(data)
        self._slices.charge((perf_counter_ns() - began_ns) // 1_000)
