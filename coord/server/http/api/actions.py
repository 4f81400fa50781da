"""Tells the web UI which changes a signed-in user may make, so that it can hide the others.
It also tells which znodes the user may read, so that the UI can clear the values of the others.

The route belongs to the UI and is not part of the API. Each write is still checked on its own.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from aiohttp import web

from coord.model.acl import READ
from coord.model.errors import BadArgumentsError
from coord.model.paths import check_path
from coord.model.steps import Steps
from coord.server.http.common.schemas import FLAG, PATH, TEXT, array, obj
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint

if TYPE_CHECKING:
    from coord.node.view.views import View

PATHS_MAX: Final = 100


async def actions(call: Call) -> web.StreamResponse:
    """List the changes that the client may make at each ``path``, in request order."""
    paths = call.request.query.getall("path", [])
    if len(paths) > PATHS_MAX:
        raise BadArgumentsError(f"path can be given at most {PATHS_MAX} times")

    def decide(view: View) -> Steps[dict[str, object]]:
        found, readable = [], []
        for path in paths:
            check_path(path)
            found.append((yield from view.actions(path)))
            readable.append(bool((yield from view.permissions(path)) & READ))
            yield
        return {"actions": found, "readable": readable}

    async with call.caller() as caller:
        return answer(await call.read(caller, decide))


ENDPOINT: Final = Endpoint(
    "GET",
    "/page/actions",
    actions,
    "List the changes that the caller may make at some paths",
    obj({"actions": array(array(TEXT)), "readable": array(FLAG)}),
    query={"path": array(PATH)},
)
