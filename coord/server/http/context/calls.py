"""Defines ``Endpoint``, a route's description, and ``Call``, the argument of its handler."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from aiohttp import web

from coord.model.errors import BadArgumentsError
from coord.model.limits import KIB, MIB
from coord.model.steps import Steps
from coord.node.gateway.auth.disclosure import Disclosure
from coord.server.http.audit import note_disclosure
from coord.server.http.common.json_steps import (
    RepeatedKeyError,
    TooComplexError,
    loads,
    loads_in_steps,
)
from coord.server.http.common.params import Asked, Parameters, path_of
from coord.server.http.common.session_ids import check_id_form
from coord.server.http.common.waiting import run_steps, take_turn
from coord.server.http.context.answers import JSON
from coord.server.http.context.inputs import Inputs
from coord.server.http.context.vocabulary import Route

if TYPE_CHECKING:
    from coord.node.access import NodeAccess
    from coord.node.view.views import View
    from coord.server.http.backend.local_client import Caller
    from coord.server.http.context.services import Services

BODY_BYTES_MAX: Final = 2 * MIB
"""The default body limit. It fits a 1 MiB value in base64 and the JSON around it."""
LARGE_BODY_BYTES: Final = 64 * KIB
BODY_S: Final = 30.0
"""How long a body may take to arrive."""
_NUMBERED: Final = frozenset(
    {"/v1/nodes/{path}", "/v1/acl/{path}", "/v1/transactions", "/v1/fencing/check"}
)
"""The routes whose writes can be numbered with a Coord-Sequence header."""

_Result = TypeVar("_Result")
Schema = dict[str, Any]
Handler = Callable[["Call"], Awaitable[web.StreamResponse]]


class Endpoint(NamedTuple):
    """One HTTP route. ``path`` is in OpenAPI syntax, except that ``{path}`` may contain slashes.

    ``query``, ``body`` and ``answer`` hold JSON schemas for /v1/openapi.json and input checks.
    """

    method: str
    path: str
    handler: Handler
    says: str
    answer: Schema
    query: Mapping[str, Schema] = {}
    body: Schema | None = None
    statuses: tuple[int, ...] = (200,)
    answer_type: str = JSON
    takes_bytes: bool = False
    """Whether the body may be raw bytes instead of JSON."""
    takes_file: bool = False
    """Whether the body is an export file. If so, the export parser checks its keys."""
    is_lenient: bool = False
    """Whether unknown body keys that would otherwise be refused are only reported as ignored. This
    is for routes where a refusal could do harm, such as ending a session or leaving a lock held. A
    DELETE still refuses a key that asks for a dry run."""
    in_session: bool = False
    """Whether the Coord-Session header is required."""
    changes_login: bool = False
    """Whether to skip authentication. Signing in and out must work with a stale cookie, because a
    restart forgets all logins and the web UI cannot delete an HttpOnly cookie."""
    notes: str = ""
    """Markdown that follows ``says`` in the OpenAPI document and in docs/reference/routes.md."""

    def route(self) -> Route:
        body = {} if self.takes_file else self.body or {}
        is_numbered = self.method != "GET" and self.path in _NUMBERED
        return Route(
            self.method, self.path, self.query, body, self.answer, self.is_lenient, is_numbered
        )


class Call:
    def __init__(
        self,
        services: Services,
        inputs: Inputs,
        request: web.Request,
        asked: Asked,
    ) -> None:
        self.services = services
        self.request = request
        self.asked = asked
        self.query = Parameters(request.query)
        self.inputs = inputs

    async def check(self, endpoint: Endpoint) -> None:
        """Check the query, the headers, and any body sent to a route that takes none.

        A GET has only its query and Coord-Session-Ids header checked. Raises BadArgumentsError.
        """
        self.inputs.check_query()
        check_id_form(self.request)
        if endpoint.method == "GET":
            return
        self.inputs.check_headers()
        if not self.request.body_exists or (endpoint.body and endpoint.body["properties"]):
            return
        if endpoint.is_lenient:
            await self._check_unused_body()
            return
        try:
            await self.json(may_be_empty=True)
        except BadArgumentsError as error:
            raise BadArgumentsError(f"this route takes no body: {error}") from None

    async def _check_unused_body(self) -> None:
        found = None
        with suppress(BadArgumentsError, web.HTTPRequestEntityTooLarge, ValueError, RecursionError):
            # Bypass the large-body semaphore: a chunked heartbeat must not wait behind slow
            # uploads.
            found = loads(await self._read(LARGE_BODY_BYTES) or b"{}") or {}
        if isinstance(found, dict):
            await self.run(self.inputs.check_body(found))
        else:
            self.inputs.warn("the body was ignored")

    @property
    def node(self) -> NodeAccess:
        return self.services.node

    @property
    def path(self) -> str:
        return path_of(self.request)

    def caller(self) -> AbstractAsyncContextManager[Caller]:
        """Borrow a pooled gateway connection that acts for the request's sender."""
        return self.services.callers.acting_for(self.asked)

    def discloses(self, disclosure: Disclosure) -> None:
        """Record, for the audit log, the paths of the znodes whose values the response reveals.
        Every route that returns a value must call this."""
        note_disclosure(self.request, disclosure)

    async def body(self, bytes_max: int = BODY_BYTES_MAX) -> bytes:
        """Read the whole body.

        Raises BadArgumentsError if it is incomplete or late, and web.HTTPException if it is too
        large.
        """
        async with self._room():
            return await self._read(bytes_max)

    def _room(self) -> AbstractAsyncContextManager[None]:
        length = self.request.content_length
        is_small = length is not None and length <= LARGE_BODY_BYTES
        return nullcontext() if is_small else self.services.large_bodies

    async def take_turn(self) -> None:
        await take_turn(self.node.scheduler)

    async def run(self, steps: Steps[_Result]) -> _Result:
        return await run_steps(self.node.scheduler, steps)

    def view(self, caller: Caller) -> View:
        """The tree as the caller may see it with its current grants."""
        return self.node.views.of(caller.conn.identities_here)

    async def read(self, caller: Caller, query: Callable[[View], Steps[_Result]]) -> _Result:
        """Run a query on the caller's view. Repeat it if the caller's grants change meanwhile."""
        node = self.services.node
        steps = node.views.read(lambda: caller.conn.identities_here, query)
        return await run_steps(node.scheduler, steps)

    async def _read(self, bytes_max: int = BODY_BYTES_MAX) -> bytes:
        chunks, size = [], 0
        try:
            async with asyncio.timeout(BODY_S):
                # Pause between chunks. With ``request.read``, many large bodies could be read in
                # one event loop iteration, which would delay other work.
                async for chunk in self.request.content.iter_any():
                    chunks.append(chunk)
                    size += len(chunk)
                    if size > bytes_max:
                        raise web.HTTPRequestEntityTooLarge(bytes_max, size)
                    await self.take_turn()
        except TimeoutError:
            raise BadArgumentsError(f"the body did not arrive within {BODY_S:.0f} s") from None
        except OSError:  # This includes TLS errors, which are not ConnectionErrors.
            raise BadArgumentsError("the connection closed before the body had arrived") from None
        except web.RequestPayloadError:
            raise BadArgumentsError("the request body does not match its headers") from None
        return b"".join(chunks)

    async def json(self, *, may_be_empty: bool = False) -> dict[str, Any]:
        """The body as a JSON object, with its keys checked. Raises BadArgumentsError."""
        async with self._room():
            raw = await self._read()
            if may_be_empty and raw.strip() in (b"", b"null", b'""', b"[]"):
                return {}
            try:
                found = loads(raw) if len(raw) <= LARGE_BODY_BYTES else await self._decode(raw)
            except RepeatedKeyError as error:
                key = str(error)[:64]
                raise BadArgumentsError(f"the key {key!r} has two different values") from None
            except TooComplexError as error:
                raise BadArgumentsError(f"the body is not a valid request: {error}") from None
            except RecursionError:
                raise BadArgumentsError("the body is not JSON: it is nested too deeply") from None
            except (json.JSONDecodeError, UnicodeDecodeError) as error:
                raise BadArgumentsError(f"the body is not JSON: {error}") from None
            except ValueError:
                raise BadArgumentsError("the body is not JSON: a number is too long") from None
            if not isinstance(found, dict):
                raise BadArgumentsError("the body must be a JSON object")
            await self.run(self.inputs.check_body(found))
        return found

    async def _decode(self, raw: bytes) -> Any:
        async with self.services.decoding:
            await self.take_turn()
            return await self.run(loads_in_steps(raw))
