"""Builds the aiohttp application and runs its listener, with connection limits and timeouts."""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import warnings
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.typedefs import Middleware

from coord.model.accounts import is_anonymous
from coord.model.errors import AuthFailedError, CoordError
from coord.model.limits import KIB
from coord.node.access import NodeAccess
from coord.server.http.api.routes import add_routes
from coord.server.http.audit import add_audit
from coord.server.http.common import waiting
from coord.server.http.common.errors import problem, refusal
from coord.server.http.common.guards import HEADERS, Handler, make_guard, put_headers
from coord.server.http.common.paced_input import PacedHandler
from coord.server.http.common.router import Router
from coord.server.http.context.calls import BODY_BYTES_MAX
from coord.server.http.context.services import SERVICES, Services
from coord.server.http.monitoring import metrics
from coord.server.http.monitoring.commands import add_commands
from coord.server.http.monitoring.health import PROBES, report
from coord.server.http.ui import feed_stream, page
from coord.server.words.admin_server import COMMANDS
from coord.tls.acceptor import FailureLog

if TYPE_CHECKING:
    from coord.node.node import Node
    from coord.server.words.collect import Collector

CONNECTIONS_MAX: Final = 256
SPARE_CONNECTIONS: Final = 32
"""How many connections are accepted beyond CONNECTIONS_MAX. They serve only the SUPERVISION routes,
so that a full server still passes its probes."""
SUPERVISION: Final = PROBES | {"/metrics", *(f"/commands/{name}" for name in COMMANDS)}
PUBLIC: Final = frozenset({*PROBES, "/v1/login", "/", "/page/{name}"})
"""The routes that never require a login: health probes, the login route and the web UI's files."""
LINE_BYTES_MAX: Final = 256 * KIB
"""The longest request line. It fits a fully percent-encoded path of 64 KiB and a query."""
METHODS: Final = frozenset({"DELETE", "GET", "HEAD", "OPTIONS", "POST", "PUT"})
KEEP_ALIVE_S: Final = 30.0
SPARE_S: Final = 2.0
"""The idle timeout of a spare connection. It is short, because a probe sends its request at
once."""
STOP_WITHIN_S: Final = 0.5

Accept = Callable[[], asyncio.BaseProtocol]

log = logging.getLogger(__name__)
_TLS_FAILURES: Final = FailureLog("http")


def make_application(
    services: Services, names: Collection[str], first: Sequence[Middleware] = ()
) -> web.Application:
    """Build the application. ``names`` lists additional names to accept in the Host header."""
    node = services.node
    answers: Counter[tuple[str, int]] = Counter()
    exposition = metrics.make_exposition(node, answers)
    middlewares = [*first, make_guard(names), _keep_spare]
    if node.settings.auth_required:
        middlewares.append(_require_login)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        # The ``router`` argument is deprecated, but aiohttp 3 has no alternative.
        app = web.Application(
            router=Router(node.scheduler),
            middlewares=middlewares,
            client_max_size=BODY_BYTES_MAX,
        )
    app.on_response_prepare.append(put_headers)
    add_audit(app, node.gateway.audit)

    async def count(request: web.Request, answer: web.StreamResponse) -> None:
        method = request.method if request.method in METHODS else "other"
        answers[method, answer.status] += 1
        services.authentication.note_certificate(request)

    app.on_response_prepare.append(count)
    app[SERVICES] = services

    async def livez(_: web.Request) -> web.Response:
        """Always succeed, because any response proves that the event loop is running."""
        return _json({"alive": True})

    async def readyz(_: web.Request) -> web.Response:
        body = report(node)
        return _json(body, status=200 if body["ready"] else 503)

    async def scrape(request: web.Request) -> web.Response:
        body = await waiting.reported(node, request, exposition)
        return web.Response(body=body, headers={"Content-Type": metrics.CONTENT_TYPE})

    app.router.add_get("/livez", livez)
    app.router.add_get("/readyz", readyz)
    app.router.add_get("/metrics", scrape)
    add_routes(app, services)
    page.add_routes(app)
    feed_stream.add_routes(app, services)
    return app


def _json(value: Any, status: int = 200) -> web.Response:
    return web.Response(
        status=status,
        text=json.dumps(value) + "\n",
        content_type="application/json",
        charset="utf-8",
    )


def _parser_log() -> logging.Logger:
    """A logger for aiohttp that drops its tracebacks for malformed requests."""
    found = logging.getLogger(f"{__name__}.aiohttp")
    found.addFilter(lambda record: not _is_bad_request(record))
    return found


def _is_bad_request(record: logging.LogRecord) -> bool:
    error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
    return isinstance(error, HttpProcessingError)


@web.middleware
async def _require_login(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Require a login on all but the PUBLIC routes, so that a new route is closed by default."""
    resource = request.match_info.route.resource
    if resource is None or resource.canonical not in PUBLIC:
        try:
            proven = await request.app[SERVICES].authentication.proven(request)
        except CoordError as error:
            return refusal(error)
        if is_anonymous(proven):
            node = request.app[SERVICES].node
            denial = node.settings.login_refusal(node.accounts, proven)
            return refusal(AuthFailedError(str(denial)))
    return await handler(request)


@web.middleware
async def _keep_spare(request: web.Request, handler: Handler) -> web.StreamResponse:
    """On a spare connection, serve only SUPERVISION routes."""
    connection = request.protocol
    if not isinstance(connection, _Connection) or not connection.is_spare:
        return await handler(request)
    connection.is_silent = False
    if request.path in SUPERVISION:
        return await handler(request)
    return problem(503, f"too many connections (limit {CONNECTIONS_MAX}); try another server")


class _Connection(PacedHandler):
    """An HTTP connection that drops stalled clients and reports parse errors as problem details."""

    __slots__ = ("_stalled", "is_silent", "is_spare", "others")
    is_spare: bool
    is_silent: bool
    """For a spare connection, whether it still awaits a request that passes the guards."""
    others: dict[_Connection, None]
    """The listener's connections, oldest first."""
    _stalled: asyncio.TimerHandle | None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set the write buffer's limit to 0, so that any unsent byte starts the stall timer."""
        self._stalled = None
        super().connection_made(transport)
        assert self.transport is not None
        self.transport.set_write_buffer_limits(high=0)

    def connection_lost(self, exc: BaseException | None) -> None:
        self.others.pop(self, None)
        self._stop_waiting()
        super().connection_lost(exc)

    def pause_writing(self) -> None:
        """Start the timer that aborts the connection if the client stops reading."""
        super().pause_writing()
        if self.transport is not None:
            self._wait_for_reader(self.transport)

    def resume_writing(self) -> None:
        self._stop_waiting()
        super().resume_writing()

    def _wait_for_reader(self, transport: asyncio.Transport) -> None:
        left = transport.get_write_buffer_size()
        self._stalled = self._loop.call_later(waiting.STALLED_S, self._look, transport, left)

    def _look(self, transport: asyncio.Transport, before: int) -> None:
        if transport.get_write_buffer_size() < before:
            self._wait_for_reader(transport)
        else:
            transport.abort()

    def _stop_waiting(self) -> None:
        if self._stalled is not None:
            self._stalled.cancel()

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Close a spare connection after any response, including a refusal or an error."""
        if self.is_spare:
            resp.force_close()
        return await super().finish_response(request, resp, start_time)

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Build the response to a parse error or an internal error. It closes the connection."""
        if "HTTPS traffic" in (message or ""):  # aiohttp has recognised a TLS handshake.
            _TLS_FAILURES.add_unexpected_tls(request.remote or "")
        super().handle_error(request, status, exc, message)
        # Drop the text after the colon. It quotes the malformed line, which may hold a credential.
        answer = problem(
            status, (message or "internal error; see the server log").partition(":")[0]
        )
        answer.headers.update(HEADERS)
        answer.force_close()
        return answer


class _Refused(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


def _make_room(connections: dict[_Connection, None]) -> bool:
    """Close the oldest spare connection that still awaits a request. Return whether one existed."""
    for connection in connections:
        if connection.is_spare and connection.is_silent and connection.transport is not None:
            del connections[connection]
            connection.force_close()
            return True
    return False


class HttpServer:
    def __init__(
        self,
        node: Node,
        names: Collection[str] = (),
        trusted: Collection[str] = (),
        first: Sequence[Middleware] = (),
        collector: Collector | None = None,
    ) -> None:
        """``names`` lists additional names to accept in the Host header. ``trusted`` lists networks
        that may send passwords without TLS. ``collector`` supplies the replies under /commands."""
        self.services = Services(NodeAccess(node), trusted)
        app = make_application(self.services, names, first)
        if collector is not None:
            add_commands(app, collector, self.services.node)
        self._runner = web.AppRunner(app, handle_signals=False, shutdown_timeout=STOP_WITHIN_S)
        self._logger = _parser_log()
        self._server: asyncio.Server | None = None

    async def start(
        self, sock: socket.socket, wrap: Callable[[Accept], Accept] = lambda accept: accept
    ) -> None:
        """Start accepting connections on a bound socket. Raises OSError."""
        await self._runner.setup()
        serve, loop = self._runner.server, asyncio.get_running_loop()
        assert serve is not None
        connections: dict[_Connection, None] = {}

        def accept() -> asyncio.BaseProtocol:
            count = len(connections)
            is_spare = count >= CONNECTIONS_MAX
            if is_spare:
                log.warning("too many HTTP connections", extra={"open": count})
            if count >= CONNECTIONS_MAX + SPARE_CONNECTIONS and not _make_room(connections):
                return _Refused()
            connection = _Connection(
                self.services.node.scheduler,
                serve,
                loop=loop,
                access_log=None,
                logger=self._logger,
                max_line_size=LINE_BYTES_MAX,
                keepalive_timeout=SPARE_S if is_spare else KEEP_ALIVE_S,
                # Decompressing even a small body could block the event loop for seconds.
                auto_decompress=False,
            )
            connection.is_spare, connection.is_silent = is_spare, True
            connection.others = connections
            connections[connection] = None
            return connection

        self.services.start()
        self._server = await loop.create_server(wrap(accept), sock=sock)

    async def stop(self) -> None:
        """Stop accepting, give running requests a moment to finish, and close all connections."""
        if self._server is not None:
            self._server.close()
        await self.services.stop()
        await self._runner.cleanup()
