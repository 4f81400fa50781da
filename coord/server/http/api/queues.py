"""Endpoints that inspect work queues and requeue or discard their dead letters."""

from __future__ import annotations

import contextlib
import math
import re
from typing import Any, Final

from aiohttp import web

from coord.model import requests as rq
from coord.model.errors import NoAuthError, NodeExistsError, NoNodeError
from coord.model.paths import check_path, join, name_of
from coord.model.recipe_steps import RecipeSteps
from coord.model.steps import Steps
from coord.model.types import ReadLevel
from coord.model.work_queues import (
    FEW_ITEMS,
    ITEM,
    LETTER,
    WORK_QUEUE,
    DeadLetter,
    letter_of,
    requeue,
)
from coord.model.znode import CreateMode, Stat
from coord.node.gateway.auth.disclosure import Disclosure
from coord.server.http.api.recipes import (
    FOUND_MAX,
    STEP_BYTES,
    Look,
    marked_kind,
    read_endpoints,
    require_recipe,
)
from coord.server.http.backend.local_client import Caller
from coord.server.http.backend.lock_queue import CallerChannel
from coord.server.http.common.forms import value_fields
from coord.server.http.common.params import member, refuse_sequence
from coord.server.http.common.schemas import (
    COUNT,
    FLAG,
    MILLISECONDS,
    PATH,
    TEXT,
    VALUE,
    array,
    number,
    obj,
    or_null,
)
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint

_SESSION: Final = int(ReadLevel.SESSION)
"""A session read is current enough, because it follows a linearizable read of the queue's root."""


def _describe(look: Look, path: str) -> Steps[dict[str, Any] | None]:
    return {
        "path": path,
        "depth": (yield from _count(look, path, "items", ITEM)),
        # ``claims`` also holds records of attempts, so filter by name however large it is.
        "claimed": (yield from _count(look, path, "claims", ITEM, math.inf)),
        "dead": (yield from _count(look, path, "dead", LETTER)),
    }


def _count(
    look: Look, path: str, name: str, pattern: re.Pattern[str], listed_max: float = FEW_ITEMS
) -> Steps[int | None]:
    """Count a directory's children that match ``pattern``, or return None if it is unreadable.

    With more than ``listed_max`` children, all are counted without checking their names. Otherwise
    at most NAMES_MAX names are checked.
    """
    if (directory := (yield from look.child(path, name))) is None:
        return None if look.view.exists(join(path, name)) else 0
    if (children := directory[2].num_children) > listed_max:
        return children
    listed = yield from look.names(join(path, name))
    return None if listed is None else sum(1 for it in listed[0] if pattern.fullmatch(it))


QUEUE: Final = marked_kind(
    WORK_QUEUE,
    "queues",
    _describe,
    {"path": PATH, **dict.fromkeys(("depth", "claimed", "dead"), or_null(COUNT))},
)._replace(has_values=False)


async def _read_letter(caller: Caller, queue: str, name: str) -> DeadLetter | None:
    if not LETTER.fullmatch(name):
        return None
    path = join(queue, f"dead/{name}")
    check_path(path)
    try:
        data, stat = (await caller.ask(rq.Get(path, False, _SESSION))).body
    except NoNodeError:
        return None
    return letter_of(path, data, Stat.unpack(stat))


async def list_letters(call: Call) -> web.StreamResponse:
    """List a page of dead letters, by name. Ordering them by age would mean listing all of them."""
    path, after = call.path, call.query.text("after")
    limit = call.query.number("limit", 100, 1, FOUND_MAX)
    async with call.caller() as caller:
        await require_recipe(caller, path, QUEUE)
        await call.take_turn()
        look, dead = Look(call, call.view(caller), QUEUE), join(path, "dead")
        try:
            names, _, more = await call.run(look.view.children(dead, after, limit))
        except NoNodeError:
            names, more = [], False
        except NoAuthError:
            raise NoAuthError(f"no permission to read {dead}") from None
        letters = []
        for name in names:
            if look.size >= STEP_BYTES:
                more = True
                break
            after = name
            await call.take_turn()
            if LETTER.fullmatch(name) and (child := await call.run(look.child(dead, name))):
                letters.append(_letter_fields(letter_of(join(dead, name), *child[1:])))
    call.discloses(Disclosure([join(dead, it["name"]) for it in letters]))
    return answer({"letters": letters, "more": more, "next": after if more else None})


def _letter_fields(letter: DeadLetter) -> dict[str, Any]:
    return {
        "name": name_of(letter.path),
        "id": letter.id,
        "priority": letter.priority,
        "attempts": letter.attempts,
        "time_ms": letter.time_ms,
        **value_fields(letter.data),
    }


async def _requeue(queue: RecipeSteps, letter: DeadLetter) -> str | None:
    """Requeue a letter. Like the client, recreate ``items`` if it is missing."""
    with contextlib.suppress(NoNodeError):
        return await requeue(queue, letter)
    with contextlib.suppress(NodeExistsError):
        await queue.create_below("items", b"", CreateMode.PERSISTENT, ())
    return await requeue(queue, letter)


async def requeue_letter(call: Call) -> web.StreamResponse:
    """Turn a dead letter into a new item. At most one request per letter succeeds."""
    refuse_sequence(call.request, "a requeue")
    path, name = call.path, member(await call.json(), "name", str)
    async with call.caller() as caller:
        await require_recipe(caller, path, QUEUE)
        letter = await _read_letter(caller, path, name)
        steps = RecipeSteps(
            CallerChannel(caller), path, WORK_QUEUE, None, lambda _: call.take_turn()
        )
        item = None if letter is None else await _requeue(steps, letter)
    if item is None:
        raise _no_letter(path, name)
    return answer({"path": path, "id": item}, 201)


async def discard_letter(call: Call) -> web.StreamResponse:
    refuse_sequence(call.request, "a discard")
    path, name = call.path, call.query.required("name")
    async with call.caller() as caller:
        await require_recipe(caller, path, QUEUE)
        if LETTER.fullmatch(name):
            check_path(letter := join(path, f"dead/{name}"))
            with contextlib.suppress(NoNodeError):
                await caller.write_one(rq.Delete(letter, -1))
                return answer({"path": path, "name": name})
    raise _no_letter(path, name)


def _no_letter(queue: str, name: str) -> NoNodeError:
    missing = f"the queue {queue} has no dead letter {name[:64]!r}"
    return NoNodeError(f"{missing}; it may have been requeued or discarded")


_LETTER: Final = obj({
    "name": TEXT,
    "id": TEXT,
    "priority": COUNT,
    "attempts": COUNT,
    "time_ms": MILLISECONDS,
    **VALUE,
})  # fmt: skip

ENDPOINTS: Final = (
    *read_endpoints(
        QUEUE, "Count a work queue's items, claims and dead letters; null if unreadable"
    ),
    Endpoint(
        "GET",
        "/v1/dead-letters/{path}",
        list_letters,
        "List a work queue's dead letters",
        obj({"letters": array(_LETTER), "more": FLAG, "next": or_null(TEXT)}),
        query={"after": TEXT, "limit": number(1, FOUND_MAX)},
    ),
    Endpoint(
        "POST",
        "/v1/dead-letters/{path}",
        requeue_letter,
        "Requeue a dead letter as a new item",
        obj({"path": PATH, "id": TEXT}),
        body=obj({"name": TEXT}),
        statuses=(201,),
        notes="The move is atomic, and fails with 404 if the letter is gone. If the letter is less"
        " readable than `dead`, the item is no more readable than the letter.",
    ),
    Endpoint(
        "DELETE",
        "/v1/dead-letters/{path}",
        discard_letter,
        "Discard a dead letter",
        obj({"path": PATH, "name": TEXT}),
        query={"name": TEXT},
        notes="The parameter `name` is required.",
    ),
)
