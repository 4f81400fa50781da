"""Endpoints that drain and undrain a service instance, as ``coord services`` does."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from coord.model import requests as rq
from coord.model.errors import NoNodeError
from coord.model.instances import BY_ADDRESS, checked_drain_name, find_drain_name
from coord.model.recipe_steps import RecipeSteps
from coord.model.recipes import drain_marker_of
from coord.server.http.api.recipes import SERVICE, read_recipe
from coord.server.http.backend.lock_queue import CallerChannel
from coord.server.http.common.params import member, refuse_sequence
from coord.server.http.common.schemas import FLAG, PATH, TEXT, obj
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint


async def _resolve(call: Call, text: str) -> str:
    """Resolve ``text`` to the instance id or ``@HOST:PORT`` to drain or undrain.

    An unknown name only gets a warning, because a deployment may drain an instance before it starts
    or while it restarts.
    """
    service = await read_recipe(call, SERVICE)
    members = service["members"]
    name = checked_drain_name(text) if text.startswith(BY_ADDRESS) else text
    endpoints = {it["name"]: it["instance"]["endpoint"] for it in members if it["instance"]}
    found = find_drain_name(name, endpoints, service["drained"])
    if found == name:
        return text
    # ``members`` can be incomplete, and an omitted member may have this id or address.
    if len(members) < service["count"]:
        call.inputs.warn(f"{text} was taken literally, because not all instances could be checked")
        return text
    if found is None:
        call.inputs.warn(f"the service has no instance {text}, so no registered one is affected")
    return found or text


async def drain(call: Call) -> web.StreamResponse:
    refuse_sequence(call.request, "a drain")
    path, name = call.path, member(await call.json(), "name", str)
    name = await _resolve(call, name)
    async with call.caller() as caller:
        changed = await RecipeSteps(CallerChannel(caller), path, SERVICE.noun).drain(name)
    return answer({"path": path, "name": name, "changed": changed})


async def undrain(call: Call) -> web.StreamResponse:
    refuse_sequence(call.request, "an undrain")
    path, name, changed = call.path, call.query.required("name"), True
    name = await _resolve(call, name)
    async with call.caller() as caller:
        try:
            await caller.write_one(rq.Delete(drain_marker_of(path, name), -1))
        except NoNodeError:
            changed = False
    return answer({"path": path, "name": name, "changed": changed})


_DRAIN: Final = obj({"path": PATH, "name": TEXT, "changed": FLAG})

ENDPOINTS: Final = (
    Endpoint(
        "POST",
        "/v1/drains/{path}",
        drain,
        "Drain an instance of the service",
        _DRAIN,
        body=obj({"name": TEXT}),
        notes="`name` is an instance's id or `HOST:PORT`. A name that matches no instance applies"
        " to one that registers later.",
    ),
    Endpoint(
        "DELETE",
        "/v1/drains/{path}",
        undrain,
        "Undrain an instance of the service",
        _DRAIN,
        query={"name": TEXT},
        notes="The parameter `name` is required.",
    ),
)
