"""GET /v1/export: downloads a subtree as a readable export."""

from __future__ import annotations

from contextlib import suppress
from typing import Final
from urllib.parse import quote

from aiohttp import web

from coord.model import requests as rq
from coord.model.errors import LimitError
from coord.model.limits import MIB
from coord.model.paths import name_of
from coord.node.gateway.auth.disclosure import of_subtree
from coord.revert import readable
from coord.revert.exporting import export_of
from coord.revert.past import read_current
from coord.server.http.api.export_file import EXPORT_BYTES_MAX, EXPORT_FILE, export_slot
from coord.server.http.api.revert import ZNODES_MAX, History
from coord.server.http.common.waiting import CHUNK_BYTES, send
from coord.server.http.context.answers import JSON
from coord.server.http.context.calls import Call, Endpoint

_NAME_CHARS_MAX: Final = 60


async def download(call: Call) -> web.StreamResponse:
    """Send a subtree's export. It is built in full first, so a failure gets an error response."""
    async with export_slot(call):
        text, headers = await _exported(call)
        call.discloses(of_subtree(call.path))
        response = web.StreamResponse(headers=headers)
        response.content_length = len(text)
        with suppress(ConnectionError):
            await response.prepare(call.request)
            for at in range(0, len(text), CHUNK_BYTES):
                await send(call.request, response, bytes(text[at : at + CHUNK_BYTES]))
                await call.take_turn()  # ``send`` may never yield if the client reads fast.
    return response


async def _exported(call: Call) -> tuple[bytearray, dict[str, str]]:
    path = call.path
    async with call.services.long_work, call.caller() as caller:
        await caller.ask(rq.Sync(path))
        history = History(call, caller)
        try:
            current = await read_current(history.ask, path, True, history.check_size)
            export, left_out, masked = await call.run(export_of(path, current))
            text = await call.run(readable.write(export, EXPORT_BYTES_MAX))
        except LimitError as error:
            raise LimitError(
                f"an export over HTTP holds at most {ZNODES_MAX:,} znodes and"
                f" {EXPORT_BYTES_MAX // MIB} MiB; choose a smaller subtree, or use"
                " `coord export --readable`"
            ) from error
    name = quote(name_of(path)[:_NAME_CHARS_MAX] or "root", safe="")
    return text, {
        "Content-Type": f"{JSON}; charset=utf-8",
        "Content-Disposition": f"attachment; filename*=UTF-8''{name}.json",
        "Coord-Znodes": str(len(export.znodes)),
        "Coord-Left-Out": str(left_out),
        "Coord-Masked": str(masked),
    }


ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/export/{path}",
        download,
        "Download a subtree as a readable export",
        EXPORT_FILE,
        notes="This fails with 403 if you may not read one of the persistent znodes. The header"
        " `Coord-Znodes` counts the znodes in the file, `Coord-Left-Out` the omitted ephemeral"
        " znodes, locks and elections, and `Coord-Masked` the ACLs whose password hashes are"
        " masked because you lack ADMIN.",
    ),
)
