"""GET /v1/backup: takes a verified snapshot and streams it to the client."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from aiohttp import web

from coord.model import requests as rq
from coord.model.errors import CoordError, LimitError
from coord.model.paths import ROOT
from coord.model.types import ReadLevel
from coord.node.gateway.auth.disclosure import of_subtree
from coord.server.http.api.nodes import BYTES
from coord.server.http.common.schemas import LEVEL
from coord.server.http.common.waiting import CHUNK_BYTES, send
from coord.server.http.context.calls import Call, Endpoint
from coord.server.http.context.rights import require_backup_access

if TYPE_CHECKING:
    from coord.raft.types import SnapshotMeta

TAKEN_S: Final = 600.0
"""The timeout for taking and verifying the snapshot."""


async def backup(call: Call) -> web.StreamResponse:
    """Take, verify and send a snapshot.

    The file's last 32 bytes are the SHA-256 of the rest. The Coord-Checksum header repeats them.
    """
    require_backup_access(call)
    if call.query.level() is not ReadLevel.STALE:
        async with call.caller() as caller:
            await caller.ask(rq.Sync(ROOT))
        require_backup_access(call)  # The writes that the server had missed may revoke the grant.
    services = call.services
    if services.backing_up.locked():
        raise LimitError("another backup is in progress; retry later")
    async with services.backing_up:
        meta = await _taken(call)
        call.discloses(of_subtree(ROOT))
        return await _sent(call, meta)


async def _taken(call: Call) -> SnapshotMeta:
    done: asyncio.Future[SnapshotMeta | BaseException] = asyncio.get_running_loop().create_future()

    def finish(outcome: SnapshotMeta | BaseException) -> None:
        if not done.done():
            done.set_result(outcome)

    if not call.node.take_snapshot(finish):
        raise LimitError("a snapshot is being taken or installed; retry later")
    try:
        async with asyncio.timeout(TAKEN_S):
            outcome = await done
    except TimeoutError:
        raise LimitError(f"the snapshot was not ready within {TAKEN_S:.0f} s") from None
    if isinstance(outcome, CoordError):
        raise outcome
    if isinstance(outcome, BaseException):
        raise CoordError(f"the snapshot failed: {outcome}")
    return outcome


async def _sent(call: Call, meta: SnapshotMeta) -> web.StreamResponse:
    name = f"coord-{call.node.cluster_id.hex()}-{meta.index}.snapshot"
    response = web.StreamResponse(
        headers={
            "Content-Type": BYTES,
            "Content-Length": str(meta.length),
            "Content-Disposition": f'attachment; filename="{name}"',
            "Coord-Revision": str(meta.index),
            "Coord-Checksum": f"sha256:{meta.checksum.hex()}",
        }
    )
    offset = 0
    try:
        await response.prepare(call.request)
        while offset < meta.length:
            data = call.node.read_snapshot(meta.checksum, offset, CHUNK_BYTES)
            if not data:
                break
            offset += len(data)
            await send(call.request, response, data)
            await call.take_turn()  # ``send`` may never yield if the client reads fast.
    except ConnectionError:
        pass  # The client can tell from Content-Length that the download is incomplete.
    if offset < meta.length and call.request.transport is not None:
        call.request.transport.abort()
    return response


ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/backup",
        backup,
        "Download a verified snapshot of the current state",
        {"type": "string", "format": "binary"},
        query={"level": LEVEL},
        answer_type=BYTES,
        notes="This requires an operator or the `backup` grant. The snapshot has every write that"
        " was acknowledged before the request, so a server without a quorum answers 503. With"
        " `level=stale`, the server sends its own state, which may lack acknowledged writes. That"
        " needs no session, so it also works at `limits.sessions_max`.",
    ),
)
