"""Keeps the parsing of HTTP input within the event loop's budget."""

from __future__ import annotations

from time import perf_counter_ns
from typing import TYPE_CHECKING, Any, Final, cast

from aiohttp import web

if TYPE_CHECKING:
    import asyncio

    from coord.node.time_slices import TimeSlices

SHORT_BYTES: Final = 512
"""A read this short, such as a health probe, never waits."""


class _Gate:
    """The transport as aiohttp sees it. The socket is read only if neither aiohttp's flow control
    nor a read that waits for its turn has paused it."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self.held = b""
        self._transport = transport
        self._is_paused = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def pause_reading(self) -> None:
        self._is_paused = True
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        self._is_paused = False
        if not self.held:
            self._transport.resume_reading()

    def hold(self, data: bytes) -> None:
        self.held += data
        self._transport.pause_reading()

    def release(self) -> bytes:
        data, self.held = self.held, b""
        if not self._is_paused:
            self._transport.resume_reading()
        return data


class PacedHandler(web.RequestHandler):
    """Once the budget is spent, a read waits for its turn.

    Reads are charged by their time: a body in chunks of one byte costs a hundred times the usual.
    """

    __slots__ = ("_gate", "_slices")
    _gate: _Gate

    def __init__(self, slices: TimeSlices, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._slices = slices

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Put the gate between aiohttp and the socket."""
        self._gate = _Gate(cast("asyncio.Transport", transport))
        super().connection_made(cast("asyncio.Transport", self._gate))

    def data_received(self, data: bytes) -> None:
        """Without data, this is aiohttp continuing to parse after a pause of its own."""
        gate = self._gate
        if data and gate.held:
            gate.hold(data)
        elif len(data) > SHORT_BYTES and self._slices.left <= 0:
            gate.hold(data)
            self._slices.add(self._parse_held, lambda: {"request": "HTTP input"})
        else:
            self._parse(data)

    def _parse_held(self) -> bool:
        if self.transport is not None and not self.transport.is_closing():
            self._parse(self._gate.release())
        return True

    def _parse(self, data: bytes) -> None:
        began_ns = perf_counter_ns()
        super().data_received(data)
        self._slices.charge((perf_counter_ns() - began_ns) // 1_000)
