"""Endpoints that list the running jobs of a work queue, and give one up as a dead letter.

A running job is an item with an ephemeral claim. The claim's fencing token identifies the attempt.
"""

from __future__ import annotations

import contextlib
from bisect import insort
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from coord.model import requests as rq
from coord.model.errors import CompareError, NoAuthError, NoNodeError
from coord.model.paths import check_path, join, name_of
from coord.model.recipe_steps import RecipeSteps
from coord.model.steps import Steps
from coord.model.types import ReadLevel
from coord.model.work_queues import ITEM, WORK_QUEUE, give_up, id_of
from coord.model.znode import Stat
from coord.node.gateway.auth.disclosure import Disclosure
from coord.server.http.api.queues import QUEUE
from coord.server.http.api.recipes import require_recipe
from coord.server.http.backend.lock_queue import CallerChannel
from coord.server.http.common.params import member, refuse_sequence
from coord.server.http.common.schemas import (
    COUNT,
    MILLISECONDS,
    PATH,
    REVISION,
    SESSION_ID,
    TEXT,
    array,
    obj,
    or_null,
    with_text,
)
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint

if TYPE_CHECKING:
    from coord.node.view.views import View
    from coord.server.http.backend.local_client import Caller

JOBS_MAX: Final = 100
_NAMES_AT_ONCE: Final = 500
_COUNT_DIGITS_MAX: Final = 15
_SESSION: Final = int(ReadLevel.SESSION)
"""A session read is current enough, because it follows a linearizable read of the queue's root."""


def _attempt_of(count: bytes) -> int | None:
    """Parse the value of an ``.attempts`` znode."""
    return int(count) if len(count) <= _COUNT_DIGITS_MAX and count.isdigit() else None


def _oldest_claims(view: View, claims: str) -> Steps[tuple[list[tuple[int, str]], int]]:
    """The (czxid, name) of the oldest readable claims, and the number of all readable ones.

    Names sort by priority and not by age, so every claim is examined.
    """
    oldest: list[tuple[int, str]] = []
    after, more, total = "", True, 0
    while more:
        try:
            names, _, more = yield from view.children(claims, after, _NAMES_AT_ONCE)
        except NoNodeError:
            break
        except NoAuthError:
            raise NoAuthError(f"no permission to read {claims}") from None
        for name in filter(ITEM.fullmatch, names):
            packed = yield from view.stat(join(claims, name))
            if packed and (stat := Stat.unpack(packed)).ephemeral_owner:
                total += 1
                insort(oldest, (stat.czxid, name))
                del oldest[JOBS_MAX:]
        after = names[-1] if names else after
    return oldest, total


def _describe(call: Call, view: View, name: str, czxid: int) -> Steps[dict[str, Any] | None]:
    """Describe a running job, or return None if the claim with this czxid is gone."""
    claim = join(call.path, f"claims/{name}")
    item = yield from view.stat(join(call.path, f"items/{name}"))
    count = yield from view.get(f"{claim}.attempts")
    # The claim is read last. If it still exists, the other two znodes belong to its attempt.
    packed = yield from view.stat(claim)
    if packed is None or (stat := Stat.unpack(packed)).czxid != czxid:
        return None
    session = call.node.sessions.get(stat.ephemeral_owner)
    return {
        "name": name,
        "id": id_of(name, Stat.unpack(item)) if item else None,
        "attempt": _attempt_of(count[0]) if count else None,
        "token": stat.mzxid,
        "session": stat.ephemeral_owner,
        "client": session.client if session else "",
        "since_ms": stat.ctime_ms,
    }


async def list_jobs(call: Call) -> web.StreamResponse:
    claims = join(call.path, "claims")

    def find(view: View) -> Steps[tuple[list[dict[str, Any]], int]]:
        oldest, total = yield from _oldest_claims(view, claims)
        jobs = []
        for czxid, name in oldest:
            if job := (yield from _describe(call, view, name, czxid)):
                jobs.append(job)
        return jobs, total - (len(oldest) - len(jobs))

    async with call.services.long_work, call.caller() as caller:
        await require_recipe(caller, call.path, QUEUE)
        await call.take_turn()
        jobs, total = await call.read(caller, find)
    counts = [f"{claims}/{it['name']}.attempts" for it in jobs if it["attempt"] is not None]
    call.discloses(Disclosure(counts))
    return answer({"jobs": jobs, "count": total})


async def _give_up(call: Call, caller: Caller, name: str, token: int) -> str | None:
    """Make the job a dead letter, and return the letter's path.

    If the attempt has ended, return None, or raise NoNodeError or CompareError.
    """
    claims, channel = join(call.path, "claims"), CallerChannel(caller)
    claim = join(claims, name)
    check_path(f"{claim}.attempts")
    stat = Stat.unpack((await channel.read(rq.Get(claim, False, _SESSION)))[1])
    if stat.mzxid != token or not stat.ephemeral_owner:
        return None
    # The item's attempt count and backoffs are the first names after this prefix.
    listing = rq.Children(claims, False, _SESSION, f"{name}.", _NAMES_AT_ONCE, 0)
    names = (await caller.ask(listing)).body[0]
    records = [it for it in names if it.startswith((f"{name}.after", f"{name}.attempts"))]
    count = b""
    if f"{name}.attempts" in records:
        count, _ = await channel.read(rq.Get(f"{claim}.attempts", False, _SESSION))
    data, item = await channel.read(rq.Get(join(call.path, f"items/{name}"), False, _SESSION))
    release: tuple[rq.Operation, ...] = (
        rq.Compare(claim, "mzxid", "=", token),
        *(rq.Delete(join(claims, it), -1) for it in (name, *records)),
    )
    queue = RecipeSteps(channel, call.path, WORK_QUEUE, None, lambda _names: call.take_turn())
    return await give_up(queue, name, data, Stat.unpack(item), _attempt_of(count) or 1, release)


async def give_up_job(call: Call) -> web.StreamResponse:
    """Turn a running job into a dead letter. At most one request per attempt succeeds."""
    refuse_sequence(call.request, "giving up a job")
    path, body = call.path, await call.json()
    name, token = member(body, "name", str), member(body, "token", int)
    async with call.caller() as caller:
        await require_recipe(caller, path, QUEUE)
        with contextlib.suppress(NoNodeError, CompareError):
            if ITEM.fullmatch(name) and (letter := await _give_up(call, caller, name, token)):
                return answer({"path": path, "name": name_of(letter)}, 201)
    missing = f"the queue {path} has no running job {name[:64]!r} with this token"
    raise NoNodeError(f"{missing}; the attempt may have ended")


_JOB: Final = obj({
    "name": TEXT,
    "id": with_text(or_null(TEXT), "Null if the item is deleted or unreadable"),
    "attempt": with_text(or_null(COUNT), "Null if its record is deleted or unreadable"),
    "token": REVISION,
    "session": SESSION_ID,
    "client": TEXT,
    "since_ms": MILLISECONDS,
})  # fmt: skip

ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/running-jobs/{path}",
        list_jobs,
        f"List the {JOBS_MAX} oldest running jobs of a work queue",
        obj({"jobs": array(_JOB), "count": COUNT}),
        notes="`count` is the number of all running jobs whose claims you may read.",
    ),
    Endpoint(
        "POST",
        "/v1/running-jobs/{path}",
        give_up_job,
        "Give up a running job, and return the name of its dead letter",
        obj({"path": PATH, "name": TEXT}),
        body=obj({"name": TEXT, "token": REVISION}),
        statuses=(201,),
        notes="Take `name` and `token` from the listing. The move is atomic, and fails with 404 if"
        " that attempt has ended. The worker loses the job, so its handler is told to stop. The"
        " letter inherits the ACL of `dead`, or gets the item's ACL if that lacks one of those"
        " readers.",
    ),
)
