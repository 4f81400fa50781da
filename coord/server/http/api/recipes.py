"""Endpoints that inspect, join and leave locks, elections and services.

A recipe is recognised by its mark, which is the value of its root znode.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain, count
from typing import Any, Final, NamedTuple

from aiohttp import web

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, NoAuthError, NoNodeError
from coord.model.instances import WEIGHT_MAX, decode_instance
from coord.model.limits import MIB
from coord.model.partitioners import MEMBERS
from coord.model.paths import check_path, join, name_of, parent_of
from coord.model.recipe_steps import RecipeSteps, checked_member_name
from coord.model.recipes import (
    DRAIN_PREFIX,
    HOLDER,
    MARK_PREFIX,
    is_drain_marker,
    queue_of,
)
from coord.model.steps import Steps
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord.node.gateway.auth.disclosure import Disclosure
from coord.node.view.views import View
from coord.server.http.api.registrations import check_registration
from coord.server.http.backend.local_client import Caller
from coord.server.http.backend.lock_queue import CallerChannel, Grant, LockQueue
from coord.server.http.backend.parents import PARENTS_MAX
from coord.server.http.common.forms import acl_of, value_fields, value_of
from coord.server.http.common.params import member
from coord.server.http.common.schemas import (
    ACL,
    COUNT,
    FLAG,
    MILLISECONDS,
    PATH,
    REVISION,
    SESSION_ID,
    TEXT,
    VALUE,
    Schema,
    array,
    number,
    obj,
    one_of,
    or_null,
    with_text,
)
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint

FOUND_MAX: Final = 500
LOOKED_MAX: Final = 20_000
"""The most znodes that one listing request tests for a mark."""
WAITERS_LISTED_MAX: Final = 100
NAMES_MAX: Final = 10_000
"""The most children that are listed for one znode."""
ALL_BYTES_MAX: Final = 16 * MIB
"""A request with ``all`` gets no further entries once this many bytes of znodes have been read."""
NAMES_AT_ONCE: Final = 2_000
FEW_CHILDREN: Final = 50
STEP_BYTES: Final = 4 * MIB
"""A page of a listing ends once this many bytes of znodes have been read. This also limits how many
bytes of a service's members ``Look.group`` reads."""
ENTRY_BYTES: Final = 400
DECODED_BYTES: Final = 100 * ENTRY_BYTES
"""How many bytes of service members to decode before yielding to other work. A member counts as
ENTRY_BYTES plus an eighth of its value's size."""
WAIT_MS_MAX: Final = 60_000
PARTITIONER: Final = "partitioner"


# --- reading recipes ----------------------------------------------------------------------------


class Kind(NamedTuple):
    """A kind of recipe that has a listing of its own, at ``/v1/<word>``."""

    noun: str
    word: str
    mark_bytes: Container[int]
    """The possible lengths of the root znode's value. A search skips values of other lengths."""
    is_mark: Callable[[bytes], bool]
    describe: Callable[[Look, str], Steps[dict[str, Any] | None]]
    """Describes the recipe at a path. Returns None if it is gone or unreadable."""
    schema: dict[str, Schema]
    has_values: bool = True
    """Whether a description has the values of the recipe's children."""

    @property
    def member(self) -> str:
        """The JSON key under which a listing returns the recipes."""
        return self.word.replace("-", "_")


async def _listed(call: Call, kind: Kind) -> web.StreamResponse:
    under, after = call.query.path("under"), call.query.text("after")
    limit, wants_all = call.query.number("limit", 100, 1, FOUND_MAX), call.query.is_set("all")

    def find(view: View) -> Steps[tuple[Look, list[dict[str, Any]], str | None]]:
        look, found, visited = Look(call, view, kind, wants_all=wants_all), [], count(1)

        def visit(path: str, stat: bytes | None) -> Steps[bool]:
            is_full = next(visited) >= LOOKED_MAX
            if stat is not None:
                if Stat.unpack(stat).num_children > FEW_CHILDREN:
                    yield  # Start a new step before reading a long list of children.
                if recipe := (yield from look.describe(path)):
                    found.append(recipe)
                    is_full |= len(found) >= limit or look.size >= STEP_BYTES
                    yield
            return is_full

        following, _ = yield from view.walk(under, after, visit, kind.mark_bytes)
        return look, found, following

    async with call.services.long_work, call.caller() as caller:
        await caller.ask(rq.Exists(under, False, int(ReadLevel.STALE)))
        look, found, following = await call.read(caller, find)
    revision = call.node.views.revision
    await look.add_members(call)
    if kind.has_values:
        call.discloses(Disclosure(values_under=[it["path"] for it in found]))
    return answer({
        "revision": revision,
        kind.member: found,
        "more": following is not None,
        "next": following,
    })  # fmt: skip


_Child = tuple[str, bytes, Stat]


class Look:
    """Reads recipes for one request, subject to the caller's permissions."""

    def __init__(self, call: Call, view: View, kind: Kind, *, wants_all: bool = False) -> None:
        self.view = view
        self.wants_all = wants_all
        self._node = call.node
        self._kind = kind
        self.revision = call.node.views.revision
        """The revision that ``read_recipe`` reports. ``names`` updates it on listing children."""
        self.size = 0
        """The approximate response size of the znodes read so far, in bytes."""
        self._children_read = 0
        """How many children of the current recipe have been read."""
        self._services: list[tuple[dict[str, Any], Iterator[_Child | None]]] = []
        """The services described so far, each with the members that are still to be added."""

    async def add_members(self, call: Call) -> None:
        """Decode and add the members of the described services. This runs in separate steps,
        because decoding takes several times as long as reading."""
        room = 0
        for service, children in self._services:
            path, drained = service["path"], set(service["drained"])
            for child in children:
                if child is None:
                    await call.take_turn()
                    continue
                name, data, stat = child
                if room <= 0:
                    await call.take_turn()
                    room = DECODED_BYTES
                room -= ENTRY_BYTES + (len(data) >> 3)
                instance = _instance(path, name, data, drained)
                service["members"].append({**self.entry(name, data, stat), "instance": instance})

    def describe(self, path: str) -> Steps[dict[str, Any] | None]:
        """Describe the recipe at a path; None if it is missing, unreadable or of another kind."""

        def steps() -> Steps[dict[str, Any] | None]:
            self._children_read = 0
            is_marked = yield from self._is_marked(path)
            return (yield from self._kind.describe(self, path)) if is_marked else None

        return self.view.at_one_revision(steps())

    def _is_marked(self, path: str) -> Steps[bool]:
        found = yield from self.read(path)
        return found is not None and self._kind.is_mark(found[0])

    def read(self, path: str) -> Steps[tuple[bytes, Stat] | None]:
        """The value and stat; None if the znode is missing or unreadable."""
        if (found := (yield from self.view.get(path))) is None:
            return None
        self.size += ENTRY_BYTES + len(found[0])
        return found[0], Stat.unpack(found[1])

    def names(self, path: str) -> Steps[tuple[list[str], int] | None]:
        """The first NAMES_MAX children of a readable znode, and the number of all of them.

        None if it is gone or no longer readable. A list longer than NAMES_AT_ONCE is read in steps,
        and may span several revisions.
        """
        names: list[str] = []
        stat, more = b"", True
        while more and len(names) < NAMES_MAX:
            if names:
                yield
            after, limit = names[-1] if names else "", min(NAMES_AT_ONCE, NAMES_MAX - len(names))
            try:
                page, stat, more = yield from self.view.children(path, after, limit)
            except (NoAuthError, NoNodeError):
                return None
            names += page
        self.revision = self._node.views.revision
        return names, Stat.unpack(stat).num_children

    def listed(self, names: Iterable[str], usual: int) -> Iterator[str]:
        """The children to describe: the first ``usual`` or, on request, all that fit. The caller
        reads each before it takes the next."""
        for at, name in enumerate(names):
            if at >= usual and not (self.wants_all and self.size < ALL_BYTES_MAX):
                return
            yield name

    def lock_queue(self, path: str) -> Steps[dict[str, Any] | None]:
        """Describe the holder and waiters of a lock or an election."""
        if (listed := (yield from self.names(path))) is None:
            return None
        names, children = listed
        queue = queue_of(names)
        holder = yield from self._holder(path)
        is_held = self.view.exists(join(path, HOLDER))
        entries = []
        for name in self.listed(queue, WAITERS_LISTED_MAX + 1):
            if child := (yield from self.child(path, name)):
                entries.append(self.entry(*child))  # noqa: PERF401 - a comprehension cannot pause
        sessions = {it["name"]: it["session"] for it in entries}
        # Stray persistent znodes, whose session is 0, do not wait.
        left_out = {name for name, session in sessions.items() if not session}
        # Neither does the holder's own contender, which is the first unless it has been deleted.
        # Further contenders of the holder's session belong to other tasks, which do wait.
        first = next((name for name in queue if name not in left_out), None)
        is_foreign = holder and first in sessions and sessions[first] != holder["session"]
        if is_held and first and not is_foreign:
            left_out.add(first)
        waiters = [it for it in entries if it["name"] not in left_out]
        beyond = max(children - len(names) - (is_held and HOLDER not in names), 0)
        return {
            "path": path,
            "held": is_held,
            "holder": holder,
            "waiters": waiters if self.wants_all else waiters[:WAITERS_LISTED_MAX],
            "waiting": len(queue) + beyond - len(left_out),
        }

    def group(self, path: str) -> Steps[dict[str, Any] | None]:
        """Describe a service without its members, which :meth:`add_members` adds later."""
        if (listed := (yield from self.names(path))) is None:
            return None
        names, children = listed
        drained = {}
        for name in names:
            child = (yield from self.child(path, name)) if name.startswith(DRAIN_PREFIX) else None
            if child and is_drain_marker(name, child[2]):
                drained[name] = name.removeprefix(DRAIN_PREFIX)
        unread = self.listed((name for name in names if name not in drained), FOUND_MAX)
        read, end = [], self.size + STEP_BYTES
        for name in unread:
            if child := (yield from self.child(path, name)):
                read.append(child)
            if self.size >= end:
                break
        # Members beyond STEP_BYTES are read later, possibly at a newer revision. Most services are
        # smaller than that, so their description reflects one revision.
        later = self._later(path, unread)
        service = {
            "path": path,
            "members": [],
            "count": children - len(drained),
            "drained": list(drained.values()),
        }
        self._services.append((service, chain(read, later)))
        return service

    def child(self, path: str, name: str) -> Steps[_Child | None]:
        self._children_read += 1
        # A recipe of the usual size is read without a pause, so that it reflects one revision.
        if (
            self.wants_all
            and self._children_read > FOUND_MAX
            and not self._children_read % FEW_CHILDREN
        ):
            yield
        found = yield from self.read(join(path, name))
        return found and (name, *found)

    def _later(self, path: str, names: Iterable[str]) -> Iterator[_Child | None]:
        """Yield the remaining members while the service is readable, and None to let other work
        run."""
        for name in names:
            child = yield from self.child(path, name)
            if child and (yield from self._is_marked(path)):
                yield child

    def _holder(self, path: str) -> Steps[dict[str, Any] | None]:
        found = yield from self.read(join(path, HOLDER))
        if found is None:
            return None
        data, stat = found
        row = self._node.sessions.get(stat.ephemeral_owner)
        return {
            "session": stat.ephemeral_owner,
            "address": row.address if row else "",
            "client": row.client if row else "",
            "guard": join(path, HOLDER),
            "token": stat.mzxid,
            "since_ms": stat.ctime_ms,
            **value_fields(data),
        }

    def entry(self, name: str, data: bytes, stat: Stat) -> dict[str, Any]:
        """Describe a contender or a member."""
        row = self._node.sessions.get(stat.ephemeral_owner)
        return {
            "name": name,
            "session": stat.ephemeral_owner,
            "client": row.client if row else "",
            "since_ms": stat.ctime_ms,
            **value_fields(data),
        }


def _instance(path: str, name: str, data: bytes, drained: set[str]) -> dict[str, Any] | None:
    """Decode a member as service discovery does, or return None if discovery ignores it."""
    try:
        instance = decode_instance(name_of(path), name, data)
    except BadArgumentsError:
        return None
    if drained.intersection(instance.drain_names):
        instance = replace(instance, draining=True)
    return {"status": instance.status, "endpoint": instance.endpoint, **instance.fields()}


async def require_recipe(caller: Caller, path: str, kind: Kind) -> None:
    """Raise CoordError unless the caller may read a recipe of this kind at the path."""
    data, _ = (await caller.ask(rq.Get(path, False, int(ReadLevel.LINEARIZABLE)))).body
    if not kind.is_mark(data):
        raise NoNodeError(f"no {kind.noun} exists at {path}")


async def _list_services(call: Call) -> web.StreamResponse:
    if call.query.is_set("partitioners", default=True):
        return await _listed(call, SERVICE)
    return await _listed(call, SERVICE._replace(describe=_group_outside_partitioner))


def _group_outside_partitioner(look: Look, path: str) -> Steps[dict[str, Any] | None]:
    """Describe a group, unless it holds the workers of a partitioner that the caller may read."""
    parent = (yield from look.read(parent_of(path))) if name_of(path) == MEMBERS else None
    if parent and parent[0] == MARK_PREFIX + PARTITIONER.encode():
        return None
    return (yield from look.group(path))


async def _one(call: Call, kind: Kind) -> web.StreamResponse:
    if kind.has_values:
        call.discloses(Disclosure(values_under=[call.path]))
    if not call.query.is_set("all"):
        return answer(await read_recipe(call, kind))
    async with call.services.long_work:
        return answer(await read_recipe(call, kind, wants_all=True))


async def read_recipe(call: Call, kind: Kind, *, wants_all: bool = False) -> dict[str, Any]:
    """Describe the recipe at the request's path. Raises CoordError."""
    path = call.path

    def describe(view: View) -> Steps[tuple[Look, dict[str, Any] | None]]:
        look = Look(call, view, kind, wants_all=wants_all)
        return look, (yield from look.describe(path))

    async with call.caller() as caller:
        call.services.lock_attempts.note_look(call.asked, path)
        await require_recipe(caller, path, kind)
        await call.take_turn()
        look, recipe = await call.read(caller, describe)
        if recipe is None:
            raise NoNodeError(f"no {kind.noun} exists at {path}")
    await look.add_members(call)
    return {"revision": look.revision, **recipe}


# --- joining and leaving ------------------------------------------------------------------------

_SUFFIXES: Final = frozenset(
    {HOLDER, "acquire", "campaign", "proclaim", "release", "renew", "resign", "unlock"}
)


async def _warn_of_suffix(call: Call, caller: Caller, kind: str) -> None:
    """Warn if the URL appends an action, such as /release, to a held lock's path. Other APIs use
    such suffixes, but here the longer path names another lock or election."""
    if call.path != "/" and name_of(call.path) in _SUFFIXES:
        parent = parent_of(call.path)
        with suppress(NoNodeError, NoAuthError):
            await caller.ask(rq.Exists(join(parent, HOLDER), False, int(ReadLevel.SESSION)))
            call.inputs.warn(
                f"{call.path} is a separate {kind}, so {parent} is still held; send POST to"
                f" acquire or DELETE to release, with nothing after {parent}"
            )


async def _acquire(call: Call, kind: str) -> web.StreamResponse:
    """Join the queue or stay in it, and wait up to ``wait_ms`` for the lock or the leadership."""
    path, body = call.path, await call.json()
    wait_ms = member(body, "wait_ms", int, 0)
    if not 0 <= wait_ms <= WAIT_MS_MAX:
        raise BadArgumentsError(f"wait_ms must be from 0 to {WAIT_MS_MAX}")
    data, acl = await _value_and_acl(call, body)
    async with call.caller() as caller:
        await _warn_of_suffix(call, caller, kind)
        attempts = call.services.lock_attempts
        if wait_ms:
            attempts.forget(call.asked, path)
        queue = LockQueue(caller, lambda _names: call.take_turn(), path, kind, data, acl)
        found = await queue.acquire(wait_ms / 1_000, lambda: call.request.transport is None)
        if not wait_ms and not isinstance(found, Grant):
            contender = await queue.settle(found, is_polling=attempts.is_polling(call.asked, path))
            attempts.note(call.asked, path, contender)
    if isinstance(found, Grant):
        attempts.forget(call.asked, path)
        return answer({"granted": True, "path": path, "guard": found.guard, "token": found.token})
    fields = {"granted": False, "path": path, "place": found.name, "before": found.before}
    return answer(fields, 202)


async def _release(call: Call, kind: str) -> web.StreamResponse:
    async with call.caller() as caller:
        await _warn_of_suffix(call, caller, kind)
        released = await LockQueue(
            caller, lambda _names: call.take_turn(), call.path, kind, b""
        ).leave()
    call.services.lock_attempts.forget(call.asked, call.path)
    return answer({"released": released, "path": call.path})


async def join_service(call: Call) -> web.StreamResponse:
    path, body = call.path, await call.json()
    name = checked_member_name(member(body, "name", str))
    created = join(path, name)
    data, acl = await _value_and_acl(call, body)
    check_path(created)
    if warning := check_registration(path, body, data):
        call.inputs.warn(warning)
    async with call.caller() as caller:
        steps = RecipeSteps(
            CallerChannel(caller), path, "group", acl, lambda _names: call.take_turn()
        )
        await steps.claim(PARENTS_MAX)
        await steps.check_members()
        stat = await steps.add_member(name, data)
    return answer({"path": created, "name": name, "revision": stat.czxid}, 201)


async def _value_and_acl(
    call: Call, body: Mapping[str, Any]
) -> tuple[bytes, tuple[Acl, ...] | None]:
    """Decode the body's value and ACL. A missing ACL gives None, which means that it is
    inherited."""
    data = await call.run(value_of(body))
    return data, await call.run(acl_of(member(body, "acl", list, None)))


async def leave_service(call: Call) -> web.StreamResponse:
    name = checked_member_name(call.query.required("name"))
    path = join(call.path, name)
    check_path(path)
    async with call.caller() as caller:
        reply = await caller.ask(rq.Ephemerals(path))
        if path not in reply.body[0]:
            raise NoAuthError(f"member {name} was not registered by this session")
        await caller.write_one(rq.Delete(path, -1))
    return answer({"path": parent_of(path), "name": name_of(path)})


# --- endpoints ----------------------------------------------------------------------------------

ENTRY: Final = {
    "name": TEXT,
    "session": SESSION_ID,
    "client": TEXT,
    "since_ms": MILLISECONDS,
    **VALUE,
}
_HOLDER: Final = obj({
    "session": SESSION_ID,
    "address": TEXT,
    "client": TEXT,
    "guard": PATH,
    "token": REVISION,
    "since_ms": MILLISECONDS,
    **VALUE,
})  # fmt: skip
_LOCK_QUEUE: Final = {
    "path": PATH,
    "held": FLAG,
    "holder": with_text(or_null(_HOLDER), "Also null if you may not read it, so test `held`"),
    "waiters": array(obj(ENTRY)),
    "waiting": COUNT,
}
_INSTANCE: Final = obj({
    "status": one_of("healthy", "unhealthy", "draining"),
    "endpoint": TEXT,
    "address": TEXT,
    "port": number(1, 65_535),
    "weight": number(1, WEIGHT_MAX),
    "tags": array(TEXT),
    "backup": FLAG,
    "healthy": FLAG,
    "draining": FLAG,
    "failure": TEXT,
    "failure_ms": MILLISECONDS,
})  # fmt: skip
_GROUP: Final = {
    "path": PATH,
    "members": array(obj({**ENTRY, "instance": or_null(_INSTANCE)})),
    "count": COUNT,
    "drained": with_text(
        array(TEXT), "Instance ids, or `@HOST:PORT` for every instance with that address"
    ),
}
_GRANTED: Final = obj(
    {"granted": FLAG, "path": PATH},
    {"guard": PATH, "token": REVISION, "place": TEXT, "before": COUNT},
)
_ALL: Final = {
    "all": with_text(FLAG, f"Name up to {NAMES_MAX:,} holders, waiters or members of a recipe")
}
_QUERY: Final = {"under": PATH, "after": TEXT, "limit": number(1, FOUND_MAX), **_ALL}


def marked_kind(
    noun: str,
    word: str,
    describe: Callable[[Look, str], Steps[dict[str, Any] | None]],
    schema: dict[str, Schema],
) -> Kind:
    """Build a Kind whose recipes all have the same value in their root znode."""
    mark = MARK_PREFIX + noun.encode()
    return Kind(noun, word, (len(mark),), lambda data: data == mark, describe, schema)


SERVICE: Final = marked_kind("group", "services", Look.group, _GROUP)


def read_endpoints(kind: Kind, says: str) -> tuple[Endpoint, ...]:
    return (
        Endpoint(
            "GET",
            f"/v1/{kind.word}",
            partial(_listed, kind=kind),
            f"List the {kind.word.replace('-', ' ')} under a path",
            obj({
                "revision": REVISION,
                kind.member: array(obj(kind.schema)),
                "more": FLAG,
                "next": or_null(TEXT),
            }),
            query=_QUERY,
        ),
        Endpoint(
            "GET",
            f"/v1/{kind.word}/{{path}}",
            partial(_one, kind=kind),
            says,
            obj({"revision": REVISION, **kind.schema}),
            query=_ALL,
        ),
    )  # fmt: skip


def _lock_endpoints(kind: str) -> tuple[Endpoint, ...]:
    path = f"/v1/{kind}s/{{path}}"
    return (
        *read_endpoints(
            marked_kind(kind, f"{kind}s", Look.lock_queue, _LOCK_QUEUE),
            f"Get the {kind}'s holder and queue",
        ),
        Endpoint(
            "POST",
            path,
            partial(_acquire, kind=kind),
            f"Join the {kind}'s queue; 200 if granted, 202 if still queued",
            _GRANTED,
            body=obj({}, {**VALUE, "acl": ACL, "wait_ms": number(0, WAIT_MS_MAX)}),
            statuses=(200, 202),
            in_session=True,
            notes="`before` is the number of contenders ahead. Without `wait_ms`, a first attempt"
            " is not queued while there is no holder, and a queued session loses its position"
            " after 3 s without a holder. The server extends that time for a session that polls"
            " it, so polling once a minute is enough. A `GET` of this URL with the session, on the"
            " same server, is also a poll. Without `acl`, new znodes inherit their ACL.",
        ),
        Endpoint(
            "DELETE",
            path,
            partial(_release, kind=kind),
            f"Release the {kind} or leave its queue",
            obj({"released": FLAG, "path": PATH}),
            is_lenient=True,
            in_session=True,
        ),
    )


_SERVICES, _ONE_SERVICE = read_endpoints(SERVICE, "Get a service's members")

ENDPOINTS: Final = (
    *_lock_endpoints("lock"),
    *_lock_endpoints("election"),
    _SERVICES._replace(
        handler=_list_services,
        query={**_QUERY, "partitioners": FLAG},
        notes="The workers of a partitioner form a group, which is listed too unless"
        " `partitioners` is false. `/v1/partitioners` shows them with their partitions.",
    ),
    _ONE_SERVICE,
    Endpoint(
        "POST",
        "/v1/services/{path}",
        join_service,
        "Register a service member until the session ends",
        obj({"path": PATH, "name": TEXT, "revision": REVISION}),
        body=obj({"name": TEXT}, {**VALUE, "acl": ACL}),
        statuses=(201,),
        in_session=True,
        notes="A name that exists gets 409, even in the session that registered it. A `value`"
        " that discovery cannot use makes a plain group member, whose `instance` is null.",
    ),
    Endpoint(
        "DELETE",
        "/v1/services/{path}",
        leave_service,
        "Deregister a service member",
        obj({"path": PATH, "name": TEXT}),
        query={"name": TEXT},
        notes="The parameter `name` is required.",
        is_lenient=True,
        in_session=True,
    ),
)
