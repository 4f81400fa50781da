"""JSON responses. Long ones are encoded and sent in chunks, to avoid blocking the event loop."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from coord.model.limits import KIB
from coord.server.http.common.json_chunks import chunks_of, dumps, room_after
from coord.server.http.common.session_ids import with_requested_ids
from coord.server.http.common.waiting import in_turns, send, take_turn

if TYPE_CHECKING:
    from coord.node.scheduler import Scheduler

JSON: Final = "application/json"
SHORT_WEIGHT: Final = 16 * KIB


class LongAnswer(web.StreamResponse):
    """A response that is not encoded yet. ``deliver`` encodes and sends it."""

    def __init__(self, value: dict[str, Any], status: int) -> None:
        super().__init__(status=status, headers={"Content-Type": f"{JSON}; charset=utf-8"})
        self.value = value

    async def deliver(self, request: web.Request, scheduler: Scheduler) -> None:
        """Encode and send the response, ignoring a disconnect."""
        encoded = (with_requested_ids(request, it) for it in chunks_of(self.value))
        chunks = [chunk async for chunk in in_turns(scheduler, encoded)]
        chunks[-1] += b"\n"
        self.content_length = sum(map(len, chunks))
        with suppress(ConnectionError):
            await self.prepare(request)
            for number, chunk in enumerate(chunks):
                if number:  # Pause here: ``send`` may never yield if the client reads fast.
                    await take_turn(scheduler)
                await send(request, self, chunk)


def add_members(response: web.StreamResponse, members: dict[str, Any]) -> None:
    if isinstance(response, LongAnswer):
        response.value = response.value | members
    elif isinstance(response, web.Response) and response.content_type == JSON and response.text:
        response.text = dumps(json.loads(response.text) | members) + "\n"


def convert_ids(request: web.Request, response: web.StreamResponse) -> None:
    """Make the session ids in an already encoded JSON response signed, if the request asks."""
    is_json = response.content_type == JSON
    if is_json and isinstance(response, web.Response) and isinstance(response.body, bytes):
        response.body = with_requested_ids(request, response.body)


def answer(value: dict[str, Any], status: int = 200) -> web.StreamResponse:
    if room_after(value, SHORT_WEIGHT) < 0:
        return LongAnswer(value, status)
    return web.Response(status=status, text=dumps(value) + "\n", content_type=JSON, charset="utf-8")
