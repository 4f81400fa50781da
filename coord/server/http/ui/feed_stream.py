"""GET /page/feed: sends a web UI tab its updates as server-sent events."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

from aiohttp import web

from coord.model.errors import BadArgumentsError, CoordError
from coord.model.paths import check_path
from coord.server.http.common.errors import problem, refusal
from coord.server.http.common.waiting import run_steps, send
from coord.server.http.context.authentication import require_user
from coord.server.http.ui.feed import Feed, Listener, Token

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from coord.server.http.backend.member_status import MemberStatuses
    from coord.server.http.context.services import Services

PAGES_MAX: Final = 200
DIRECTORIES_MAX: Final = 200
ZNODES_MAX: Final = 3
STREAM_S: Final = 900.0
"""A stream ends after this time, so that the browser reconnects with its current login."""
PROBE_S: Final = 2.0
"""The pause between two rounds of status queries to the other members while a tab is open."""


def add_routes(app: web.Application, services: Services) -> None:
    feed = Feed(services.node)

    async def stream(request: web.Request) -> web.StreamResponse:
        if len(feed) >= PAGES_MAX:
            return problem(503, f"too many web UI tabs (limit {PAGES_MAX}); close one")
        try:
            listener = await _listener(request, services)
        except CoordError as error:
            return refusal(error)
        since = Token.parse(request.query.get("since", request.headers.get("Last-Event-ID", "")))
        return await _serve(request, services, feed, listener, since)

    async def close(_: web.Application) -> None:
        feed.close()

    async def probing(_: web.Application) -> AsyncIterator[None]:
        probe = _find_silent(feed, services.member_statuses)
        task = asyncio.create_task(probe, name="coord-page-probe")
        yield
        task.cancel()
        await asyncio.wait([task])

    app.router.add_get("/page/feed", stream)
    app.on_shutdown.append(close)
    app.cleanup_ctx.append(probing)


async def _find_silent(feed: Feed, statuses: MemberStatuses) -> None:
    """Tell the feed which members have not answered two status queries in a row. A busy member
    can miss one."""
    missed: frozenset[int] = frozenset()
    while True:
        await asyncio.sleep(PROBE_S)
        before, missed = missed, await statuses.unanswered() if len(feed) else frozenset()
        feed.silent = before & missed


async def _listener(request: web.Request, services: Services) -> Listener:
    directories = request.query.getall("dir", [])
    if len(directories) > DIRECTORIES_MAX:
        raise BadArgumentsError(f"at most {DIRECTORIES_MAX} dir parameters are allowed")
    for path in directories:
        check_path(path)
    znodes = request.query.getall("znode", [])
    if len(znodes) > ZNODES_MAX:
        raise BadArgumentsError(f"at most {ZNODES_MAX} znode parameters are allowed")
    proven = await services.authentication.proven(request)
    # A browser cannot add the Coord-User header to an event stream's request.
    if "user" in request.query:
        require_user(proven, request.query["user"])
    who, login = services.authentication.who(request, proven), services.logins.of(request)

    def is_current() -> bool:
        return (
            services.is_current(proven)
            and services.authentication.who(request, proven) == who
            and (login is None or services.logins.of(request) is login)
        )

    return Listener(directories, who, is_current, filter(_is_valid, znodes))


def _is_valid(path: str) -> bool:
    """A user can type any path into the page's address, which must not cost the page its feed."""
    try:
        check_path(path)
    except BadArgumentsError:
        return False
    return True


async def _serve(
    request: web.Request, services: Services, feed: Feed, listener: Listener, since: Token | None
) -> web.StreamResponse:
    answer = web.StreamResponse(headers={"Content-Type": "text/event-stream; charset=utf-8"})
    try:
        await answer.prepare(request)
    except ConnectionError:
        return answer  # The tab has disconnected.
    with closing(feed.join_in_steps(listener, since)) as steps:
        await run_steps(services.node.scheduler, steps)
    try:
        with suppress(TimeoutError, ConnectionError):
            async with asyncio.timeout(STREAM_S):
                while not listener.is_over:
                    await send(request, answer, await listener.take())
    finally:
        feed.leave(listener)
    return answer
