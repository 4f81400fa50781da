"""Where TLS is required, limits plaintext to health probes, which cannot present a certificate."""

from __future__ import annotations

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from coord.server.http.common.errors import problem
from coord.server.http.monitoring.health import PROBES
from coord.tls.acceptor import FailureLog
from coord.tls.failures import HandshakeError


def require_tls(failures: FailureLog) -> Middleware:

    @web.middleware
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.transport is None:
            # After a disconnect, the client's TLS state and identity can no longer be read.
            return problem(400, "the connection has closed")
        if request.get_extra_info("ssl_object") is not None:
            return await handler(request)
        if request.path in PROBES and request.method in {"GET", "HEAD"}:
            answer = await handler(request)
        else:
            error = HandshakeError("plaintext", "the client sent plaintext to a TLS port")
            failures.add(request.remote or "", error)
            answer = problem(400, "this port requires TLS: use https://")
        answer.force_close()
        return answer

    return guard
