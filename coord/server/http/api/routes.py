"""Registers the API's endpoints, wrapping handlers in authentication, checks and error mapping."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from aiohttp import web

from coord.model.error_text import FROM_BACKUP
from coord.model.errors import BadArgumentsError, CompactedError, CoordError
from coord.server.http.api import (
    actions,
    backup,
    cluster,
    deletable,
    drains,
    export,
    history,
    listings,
    login,
    nodes,
    partitioners,
    queues,
    recipes,
    revert,
    running_jobs,
    sessions,
    shared_locks,
    subtrees,
    transactions,
    watch,
)
from coord.server.http.api.openapi import document
from coord.server.http.common.errors import problem, refusal
from coord.server.http.common.params import SESSION, Asked, address_of, media_type_of, session_of
from coord.server.http.common.waiting import take_turn
from coord.server.http.context.answers import JSON, LongAnswer, add_members, convert_ids
from coord.server.http.context.calls import Call, Endpoint
from coord.server.http.context.inputs import Inputs
from coord.server.http.context.vocabulary import Vocabulary

if TYPE_CHECKING:
    from coord.server.http.common.guards import Handler
    from coord.server.http.context.services import Services

ENDPOINTS: Final[tuple[Endpoint, ...]] = (
    *login.ENDPOINTS,
    *nodes.ENDPOINTS,
    *deletable.ENDPOINTS,
    *listings.ENDPOINTS,
    *subtrees.ENDPOINTS,
    *history.ENDPOINTS,
    *revert.ENDPOINTS,
    *export.ENDPOINTS,
    *sessions.ENDPOINTS,
    *transactions.ENDPOINTS,
    *watch.ENDPOINTS,
    *recipes.ENDPOINTS,
    *drains.ENDPOINTS,
    *shared_locks.ENDPOINTS,
    *queues.ENDPOINTS,
    *running_jobs.ENDPOINTS,
    *partitioners.ENDPOINTS,
    *cluster.ENDPOINTS,
    *backup.ENDPOINTS,
)
_VOCABULARY: Final = Vocabulary([it.route() for it in ENDPOINTS])


def add_routes(app: web.Application, services: Services) -> None:
    described = json.dumps(document(ENDPOINTS, services.node.settings.version)).encode()

    async def openapi(_: web.Request) -> web.Response:
        return web.Response(body=described, content_type=JSON, charset="utf-8")

    app.router.add_get("/v1/openapi.json", openapi)
    for endpoint in (*ENDPOINTS, actions.ENDPOINT):
        pattern = endpoint.path.replace("{path}", "{path:.*}").replace(
            "{session}", r"{session:-?\d+|0x[0-9a-f]+}"
        )
        app.router.add_route(endpoint.method, pattern, _handler(services, endpoint))


def _too_old(services: Services) -> CompactedError:
    return CompactedError(
        "that revision is older than the retained history, which starts at revision"
        f" {services.node.views.floor}; {FROM_BACKUP}"
    )


def _handler(services: Services, endpoint: Endpoint) -> Handler:
    route = endpoint.route()

    async def handle(request: web.Request) -> web.StreamResponse:
        if request.method == "POST" and media_type_of(request) != JSON:
            return problem(415, f"Content-Type must be {JSON}", code="bad-arguments", definite=True)
        if request.headers.get("Content-Encoding", "identity").lower() != "identity":
            return problem(
                415, "Content-Encoding is not supported", code="bad-arguments", definite=True
            )
        scheduler = services.node.scheduler
        await take_turn(scheduler)
        try:
            identities = (
                () if endpoint.changes_login else await services.authentication.proven(request)
            )
            asked = Asked(address_of(request), identities, session_of(request))
            if endpoint.in_session and asked.session is None:
                raise BadArgumentsError(f"this request requires the {SESSION} header")
            call = Call(services, Inputs(_VOCABULARY, route, request), request, asked)
            await call.check(endpoint)
            response = await endpoint.handler(call)
        except CompactedError as error:
            reads_past = "revision" in endpoint.query or endpoint in revert.ENDPOINTS
            return refusal(_too_old(services) if reads_past else error)
        except CoordError as error:
            return refusal(error)
        except UnicodeEncodeError:
            return refusal(
                BadArgumentsError("invalid Unicode: the request contains a lone surrogate")
            )
        if call.inputs.remarks:
            add_members(response, call.inputs.remarks)
        if isinstance(response, LongAnswer):
            await response.deliver(request, scheduler)
        else:
            convert_ids(request, response)
        return response

    return handle
