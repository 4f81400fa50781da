"""Defers parsing of long HTTP input while the scheduler is busy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast

from aiohttp import web

from coord.node.scheduler import Priority, named, one_step

if TYPE_CHECKING:
    import asyncio

    from coord.node.scheduler import Scheduler

SHORT_BYTES: Final = 512
"""Input up to this size, such as a health probe, is parsed at once unless earlier input on its
connection is still waiting."""


class _Gate:
    """The transport as aiohttp sees it. Reading stops while aiohttp has paused it, and while there
    is deferred input to parse."""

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
    """A request handler that defers parsing when the scheduler's time slice is used up."""

    __slots__ = ("_gate", "_scheduler")
    _gate: _Gate

    def __init__(self, scheduler: Scheduler, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._scheduler = scheduler

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._gate = _Gate(cast("asyncio.Transport", transport))
        super().connection_made(cast("asyncio.Transport", self._gate))

    def data_received(self, data: bytes) -> None:
        """Parse or defer input. aiohttp passes empty data to resume parsing after its own pause."""
        gate = self._gate
        if data and gate.held:
            gate.hold(data)
        elif len(data) > SHORT_BYTES and not self._scheduler.has_time():
            gate.hold(data)
            self._scheduler.add(
                one_step(self._parse_held), named("HTTP input"), Priority.FOREGROUND
            )
        else:
            super().data_received(data)

    def _parse_held(self) -> None:
        if self.transport is not None and not self.transport.is_closing():
            super().data_received(self._gate.release())
