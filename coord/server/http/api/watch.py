"""GET /v1/watch: streams changes in order as resumable server-sent events.

An event id holds a history number and the last revision that was delivered in full. The history
number changes when the cluster is restored or recreated. A client resumes on any server by sending
the id as Last-Event-ID.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from aiohttp import web

from coord.model import requests as rq
from coord.model.errors import (
    BadArgumentsError,
    CompactedError,
    ConnectionLostError,
    CoordError,
    LimitError,
)
from coord.model.events import Change
from coord.model.limits import HTTP_WATCH_CLIENT, HTTP_WATCHES_MAX, REVISION_MAX
from coord.node.gateway.auth.disclosure import of_subtree
from coord.node.gateway.base.limit_hits import Sessionless
from coord.protocol.native.client import StreamPush
from coord.server.http.backend.local_client import SHARED_BYTES_MAX, SHARED_MAX
from coord.server.http.backend.watch_feed import Feed
from coord.server.http.common.errors import word_of
from coord.server.http.common.forms import KINDS, stat_or_none, value_fields
from coord.server.http.common.json_chunks import CHUNK_WEIGHT, chunks_of, dumps, room_after
from coord.server.http.common.schemas import FLAG, TEXT
from coord.server.http.common.session_ids import with_requested_ids
from coord.server.http.common.waiting import in_turns, send, wait_applied
from coord.server.http.context.calls import Call, Endpoint
from coord.watch.registry import StreamMode

if TYPE_CHECKING:
    from coord.server.http.backend.local_client import Caller, Push

STREAM_S: Final = 3_600.0
"""A stream ends after this time, so that its client is authorized again when it resumes."""
PACE_S: Final = 0.05
"""The pause after each batch of events, so that a busy tree costs a watch about twenty socket
writes a second instead of thousands."""
RETRY_MS: Final = 1_000
_HISTORY_MAX: Final = 2**64 - 1

Resume = tuple[int, int]


class Wanted(NamedTuple):
    path: str
    mode: StreamMode
    values: bool
    resume: Resume | None

    def request(self) -> rq.Watch:
        return rq.Watch(self.path, int(self.mode), self.values, self.resume)


async def watch(call: Call) -> web.StreamResponse:
    wanted = _wanted(call)
    if wanted.values:
        call.discloses(of_subtree(wanted.path, is_recursive=wanted.mode is StreamMode.RECURSIVE))
    services = call.services
    for gone in [it for it in services.feeds if it.is_abandoned()]:
        # Free the slot now, because an idle stream notices a disconnect only at its next write.
        gone.end(ConnectionLostError("the client closed the connection"))
        services.feeds.discard(gone)
    if len(services.feeds) >= HTTP_WATCHES_MAX:
        text = f"too many HTTP watches (limit {HTTP_WATCHES_MAX}); try another server"
        error = LimitError(text).at_limit("http_watches")
        call.node.gateway.traffic.limits.refused(Sessionless(call.asked.address), error)
        raise error
    if wanted.resume is not None and wanted.resume[0] == call.node.history_id:
        await wait_applied(call.node, wanted.resume[1])
    feed = Feed(lambda: call.request.transport is None)
    services.feeds.add(feed)
    try:
        async with services.callers.dedicated(call.asked, HTTP_WATCH_CLIENT) as caller:
            caller.on_end, feed.on_congested = feed.end, caller.set_congested
            history = call.node.event_history
            first = await _establish(caller, feed, wanted, history)
            return await _stream(call, caller, feed, _EventEncoder(wanted, history), first)
    finally:
        services.feeds.discard(feed)
        feed.close()


def _wanted(call: Call) -> Wanted:
    query = call.query
    mode = StreamMode.RECURSIVE if query.is_set("recursive") else StreamMode.PERSISTENT
    token = call.request.headers.get("Last-Event-ID") or query.text("resume")
    resume = _resume_of(token) if token else None
    # Translate the event id's history number into the ``history_id`` that the gateway expects.
    if resume is not None and resume[0] == call.node.event_history:
        resume = call.node.history_id, resume[1]
    return Wanted(call.path, mode, query.is_set("values"), resume)


def _resume_of(token: str) -> Resume:
    history, _, revision = token.partition(".")
    try:
        found = int(history, 16), int(revision)
    except ValueError:
        found = -1, -1
    if not (0 <= found[0] <= _HISTORY_MAX and 0 <= found[1] <= REVISION_MAX):
        raise BadArgumentsError("resume (or Last-Event-ID) must be the id of an earlier event")
    return found


async def _establish(caller: Caller, feed: Feed, wanted: Wanted, history: int) -> bytes:
    """Open the stream and return its first event: ``open``, or ``compacted`` if the history to
    resume from is gone."""
    try:
        _, reply = await caller.listen(wanted.request(), feed.push)
    except CompactedError as error:
        _, reply = await caller.listen(wanted._replace(resume=None).request(), feed.push)
        fields = {"revision": reply.revision, "detail": str(error)}
        return _message("compacted", fields, (history, reply.revision))
    revision = reply.revision if wanted.resume is None else wanted.resume[1]
    return _message("open", {"revision": revision}, (history, revision))


async def _stream(
    call: Call, caller: Caller, feed: Feed, encoder: _EventEncoder, first: bytes
) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream; charset=utf-8"})
    with suppress(ConnectionError):  # The client has disconnected or stalled.
        await response.prepare(call.request)
        await send(call.request, response, f"retry: {RETRY_MS}\n\n".encode() + first)
        try:
            await _send_events(call, caller, feed, encoder, response)
        except CoordError as error:
            fields = {"code": word_of(type(error)), "detail": str(error)}
            await send(call.request, response, _message("end", fields))
    return response


async def _send_events(
    call: Call, caller: Caller, feed: Feed, encoder: _EventEncoder, response: web.StreamResponse
) -> None:
    """Send events for STREAM_S seconds. Raises CoordError or ConnectionError on an early end."""
    until_s = asyncio.get_running_loop().time() + STREAM_S
    while asyncio.get_running_loop().time() < until_s:
        pushes = await feed.next()
        messages, scheduler = [] if pushes else [b":\n\n"], call.node.scheduler
        for push in pushes:
            await call.take_turn()
            message = await encoder.message(caller, feed, push)
            if isinstance(message, bytes):
                messages.append(with_requested_ids(call.request, message))
                continue
            async for chunk in in_turns(scheduler, message):
                messages.append(with_requested_ids(call.request, chunk))
                await send(call.request, response, b"".join(messages))
                messages.clear()
        await call.take_turn()
        await send(call.request, response, b"".join(messages))
        await asyncio.sleep(PACE_S)


class _EventEncoder:
    """Encodes the pushes of one watch as server-sent events."""

    def __init__(self, wanted: Wanted, history: int) -> None:
        self._wanted = wanted
        self._history = history

    async def message(self, caller: Caller, feed: Feed, push: Push) -> bytes | Iterator[bytes]:
        """Encode a push, in chunks if it is long. Raises CoordError if the stream cannot go on."""
        if not isinstance(push, StreamPush):
            error = push.error()
            if not isinstance(error, CompactedError):
                raise error
            afresh = self._wanted._replace(resume=None)
            first = await _establish(caller, feed, afresh, self._history)
            return first.replace(b"event: open", b"event: compacted", 1)
        at = (self._history, push.revision) if push.complete else None
        if not push.changes:
            return _message("bookmark", {"revision": push.revision}, at)
        if len(push.changes) == 1 and len(push.changes[0].data or b"") <= SHARED_BYTES_MAX:
            return _shared_message(push.revision, push.changes, at)
        fields = _changes(push.revision, push.changes)
        if room_after(fields, CHUNK_WEIGHT) >= 0:
            return _message("change", fields, at)
        return chain([_head("change", at)], chunks_of(fields), [b"\n\n"])


def _changes(revision: int, changes: tuple[Change, ...]) -> dict[str, Any]:
    return {"revision": revision, "changes": [_change(change) for change in changes]}


@lru_cache(SHARED_MAX)
def _shared_message(revision: int, changes: tuple[Change, ...], at: Resume | None) -> bytes:
    """Encode a change event, caching it because many watches may send the same one."""
    return _message("change", _changes(revision, changes), at)


def _change(change: Change) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "kind": KINDS[change.kind],
        "path": change.path,
        "stat": stat_or_none(change.stat),
        "previous": stat_or_none(change.prev_stat),
    }
    if change.data is not None:
        fields.update(value_fields(change.data))
    return fields


def _message(event: str, data: dict[str, Any], at: Resume | None = None) -> bytes:
    """Encode an event. Its id is ``at``: the history number and the last complete revision."""
    return _head(event, at) + f"{dumps(data)}\n\n".encode()


def _head(event: str, at: Resume | None) -> bytes:
    line = f"id: {at[0]:x}.{at[1]}\n" if at is not None else ""
    return f"{line}event: {event}\ndata: ".encode()


_EVENTS: Final = {
    "open": "Progress",
    "change": "Changes",
    "bookmark": "Progress",
    "compacted": "Progress",
    "end": "WatchEnd",
}
_STREAM: Final = {
    **TEXT,
    "description": "The events, with the types of their JSON data, are "
    + ", ".join(f"`{event}` ({kind})" for event, kind in _EVENTS.items()),
    # OpenAPI 3.1 has no keyword for the items of a stream.
    "x-events": {event: {"$ref": f"#/components/schemas/{it}"} for event, it in _EVENTS.items()},
}

ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/watch/{path}",
        watch,
        "Stream changes to a znode and its child list, or to its subtree",
        _STREAM,
        query={"recursive": FLAG, "values": FLAG, "resume": TEXT},
        answer_type="text/event-stream",
        notes="The response is a stream of server-sent events. `resume` takes the `id` of the last"
        " event, for clients that cannot send the header `Last-Event-ID`.",
    ),
)
