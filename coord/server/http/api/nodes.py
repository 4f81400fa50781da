"""Endpoints that read, set, create and delete a znode, and read and set its ACL."""

from __future__ import annotations

from http import HTTPStatus
from itertools import islice
from typing import Final

from aiohttp import web

from coord.model import requests as rq
from coord.model.acl import USER
from coord.model.errors import BadArgumentsError, CompareError, NodeExistsError, NoNodeError
from coord.model.inherit_rules import INHERITED
from coord.model.steps import Steps
from coord.model.znode import INT32_MAX, INT32_MIN, Stat
from coord.node.gateway.auth.disclosure import Disclosure
from coord.revert.revisions import format_spans, spans_of
from coord.server.http.api import subtree_acl
from coord.server.http.api.acl_checks import current_permissions, hash_passwords, preview
from coord.server.http.api.deletable import uncounted
from coord.server.http.api.deletes import delete_all
from coord.server.http.api.writes import (
    ANY,
    EPHEMERAL,
    checked,
    create_arguments,
    guard_of,
    perform,
)
from coord.server.http.backend.parents import create_with_parents
from coord.server.http.common.errors import problem, word_of
from coord.server.http.common.forms import (
    acl_fields,
    acl_of,
    stat_fields,
    type_fields,
    value_fields,
    value_of,
)
from coord.server.http.common.json_chunks import Items
from coord.server.http.common.params import SEQUENCE, media_type_of, member
from coord.server.http.common.schemas import (
    ACL,
    COUNT,
    ENCODING,
    FLAG,
    LEVEL,
    MODE,
    PATH,
    PERMISSION_NAMES,
    REVISION,
    STAT,
    STORED_VALUE,
    TEXT,
    VALUE,
    VERSION,
    ZNODE_TYPE,
    array,
    obj,
)
from coord.server.http.common.waiting import wait_applied
from coord.server.http.context.answers import JSON, answer
from coord.server.http.context.calls import Call, Endpoint

BYTES: Final = "application/octet-stream"
RACES_MAX: Final = 16
"""The most attempts to set or create a znode that other clients keep deleting and creating."""
UNKNOWN_USERS_MAX: Final = 200

_GUARDED: Final = {"guard": PATH, "token": REVISION}
_VALUE_BODY: Final = obj({}, STORED_VALUE)
_WRITTEN: Final = obj({"path": PATH, "revision": REVISION, "stat": STAT})


async def get(call: Call) -> web.StreamResponse:
    path, query = call.path, call.query
    level = query.level()
    as_base64 = _wants_base64(call)
    revision = query.number("revision", 0)
    await wait_applied(call.node, query.number("min_revision", 0))
    async with call.caller() as caller:
        if revision:
            past = await call.services.pasts.at(revision)
            data, stat = await call.read(caller, lambda view: view.get_then(past, path))
        else:
            reply = await caller.ask(rq.Get(path, False, int(level)))
            (data, stat), revision = reply.body, reply.revision
    call.discloses(Disclosure([path]))
    await call.take_turn()
    if BYTES in call.request.headers.get("Accept", ""):
        return _bare(data, stat, revision)
    value = value_fields(data, as_base64=as_base64)
    kind = type_fields(call.node.views.type_of(path, stat))
    return answer({"path": path, "revision": revision, **value, "stat": stat_fields(stat), **kind})


def _wants_base64(call: Call) -> bool:
    encoding = call.query.text("encoding", "utf-8")
    if encoding not in {"utf-8", "base64"}:
        raise BadArgumentsError("encoding must be utf-8 or base64")
    return encoding == "base64"


def _bare(data: bytes, stat: bytes, revision: int) -> web.Response:
    headers = {
        "Coord-Revision": str(revision),
        "Coord-Version": str(Stat.unpack(stat).version),
        "Content-Disposition": "attachment",
    }
    return web.Response(body=data, content_type=BYTES, headers=headers)


async def put(call: Call) -> web.StreamResponse:
    path, query = call.path, call.query
    version = query.number("version", ANY, INT32_MIN, INT32_MAX)
    guard, may_create = guard_of(query), query.is_set("create")
    data = await _value(call)
    write = checked(rq.SET, path, data, version)
    if may_create:
        if version != ANY or guard is not None or SEQUENCE in call.request.headers:
            raise BadArgumentsError(f"create cannot be combined with version, guard or {SEQUENCE}")
        return await _set_or_create(call, path, data)
    reply, body = await perform(call, write, guard)
    return _written(path, reply.revision, body[0], created=False)


async def _value(call: Call) -> bytes:
    if media_type_of(call.request) == JSON:
        return await call.run(value_of(await call.json()))
    data = await call.body()
    call.inputs.check_bytes(data)
    return data


async def _set_or_create(call: Call, path: str, data: bytes) -> web.StreamResponse:
    create = checked(rq.CREATE, path, data, INHERITED)
    for _ in range(RACES_MAX):
        try:
            reply, body = await perform(call, rq.Set(path, data, ANY))
            return _written(path, reply.revision, body[0], created=False)
        except NoNodeError:
            pass
        try:
            reply, body = await perform(call, create)
            return _written(path, reply.revision, body[1], created=True)
        except NodeExistsError:
            pass
    raise NodeExistsError(f"other clients keep creating and deleting {path}; try again")


def _written(path: str, revision: int, stat: bytes, *, created: bool) -> web.StreamResponse:
    fields = {"path": path, "revision": revision, "created": created, "stat": stat_fields(stat)}
    return answer(fields, 201 if created else 200)


async def post(call: Call) -> web.StreamResponse:
    guard, body = guard_of(call.query), await call.json()
    path = "/" + call.request.match_info["path"]
    create: rq.Create = checked(rq.CREATE, *await call.run(create_arguments(body, path)))
    if member(body, "make_parents", bool, False):
        if guard is not None or SEQUENCE in call.request.headers or create.mode in EPHEMERAL:
            raise BadArgumentsError(
                f"make_parents cannot be combined with guard, {SEQUENCE} or an ephemeral mode"
            )
        async with call.caller() as caller:
            reply = await create_with_parents(caller, create)
            made = reply.body
    else:
        reply, made = await perform(call, create, guard)
    fields = {"path": made[0], "revision": reply.revision, "stat": stat_fields(made[1])}
    return answer(fields, 201)


async def delete(call: Call) -> web.StreamResponse:
    path, query = call.path, call.query
    guard = guard_of(query)
    write = checked(rq.DELETE, path, query.number("version", ANY, INT32_MIN, INT32_MAX))
    fingerprint = query.text("fingerprint")
    if "fingerprint" in query and not (fingerprint and query.is_set("recursive")):
        raise BadArgumentsError("fingerprint needs recursive, and must not be empty")
    if query.is_set("recursive"):
        if write.version != ANY or SEQUENCE in call.request.headers:
            raise BadArgumentsError(f"recursive cannot be combined with version or {SEQUENCE}")
        revisions, deleted, is_complete = await delete_all(call, path, guard, fingerprint)
    else:
        reply, _ = await perform(call, write, guard)
        revisions, deleted, is_complete = [reply.revision], 1, True
    done = {"revisions": format_spans(spans_of(revisions)), "deleted": deleted}
    if not is_complete:
        how = f"stopped after deleting {deleted} znodes" if deleted else "nothing was deleted"
        detail = f"{how}: {uncounted(path)}"
        code = word_of(CompareError)
        return problem(
            HTTPStatus.PRECONDITION_FAILED, detail, code=code, definite=not deleted, **done
        )
    return answer({"path": path, "revision": revisions[-1], **done})


async def get_acl(call: Call) -> web.StreamResponse:
    path, level = call.path, call.query.level()
    async with call.caller() as caller:
        reply = await caller.ask(rq.GetAcl(path, int(level)))
        permissions = await current_permissions(call, caller, path)
    entries, stat = reply.body
    acl = list(acl_fields(entries)) if isinstance(entries, list) else Items(acl_fields(entries))
    return answer({
        "path": path, "revision": reply.revision, "acl": acl, "stat": stat_fields(stat),
        "permissions": permissions,
    })  # fmt: skip


async def put_acl(call: Call) -> web.StreamResponse:
    version = call.query.number("version", ANY, INT32_MIN, INT32_MAX)
    entries = member(await call.json(), "acl", list)
    await call.run(hash_passwords(call, entries))
    write = checked(rq.SET_ACL, call.path, await call.run(acl_of(entries)), version)
    is_recursive = call.query.is_set("recursive")
    if not is_recursive and (call.query.text("fingerprint") or call.query.is_set("allow_open")):
        raise BadArgumentsError("fingerprint and allow_open need recursive")
    if call.query.is_set("dry_run"):
        previewed = await preview(call, write)
        if is_recursive:
            previewed["descendants"] = await subtree_acl.preview_subtree(call, write)
        return answer({**previewed, "unknown_users": await call.run(_unknown_users(call, write))})
    if is_recursive:
        return answer(await subtree_acl.set_subtree(call, write))
    reply, body = await perform(call, write)
    return answer({
        "path": write.path, "revision": reply.revision, "stat": stat_fields(body[0])
    })  # fmt: skip


def _unknown_users(call: Call, write: rq.SetAcl) -> Steps[list[str]]:
    """The ids of the ``sasl`` entries that name no user."""
    assert not isinstance(write.acl, str)  # Only the gateway replaces an ACL with an error text.
    names: dict[str, None] = {}
    for entry in write.acl:
        if entry.scheme == USER and entry.id not in call.node.accounts.users:
            names[entry.id] = None
        yield
    return list(islice(names, UNKNOWN_USERS_MAX))


_ACL_PREVIEW: Final = {
    "lost": PERMISSION_NAMES,
    "unknown_users": array(TEXT),
    "descendants": subtree_acl.DESCENDANTS,
}

ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/nodes/{path}",
        get,
        "Get a znode's value and stat, or the raw bytes with Accept: application/octet-stream",
        obj({"path": PATH, "revision": REVISION, **VALUE, "stat": STAT}, ZNODE_TYPE),
        query={
            "level": LEVEL,
            "revision": REVISION,
            "min_revision": REVISION,
            "encoding": ENCODING,
        },
        notes="`ttl_ms` is 0 without a TTL, and counts from the stat's `modified_ms`. It and"
        " `mode` are absent if the znode was deleted after the `revision` that you read.",
    ),
    Endpoint(
        "PUT",
        "/v1/nodes/{path}",
        put,
        "Set a znode's value; a body that is not application/json is stored unchanged",
        obj({"path": PATH, "revision": REVISION, "created": FLAG, "stat": STAT}),
        query={"version": VERSION, "create": FLAG, **_GUARDED},
        body=_VALUE_BODY,
        statuses=(200, 201),
        takes_bytes=True,
        notes="`create` creates a missing znode, and cannot be combined with `version` or"
        " `guard`. `version=0` matches an existing znode that was never changed. The JSON body"
        " `{}` empties the value.",
    ),
    Endpoint(
        "POST",
        "/v1/nodes/{path}",
        post,
        "Create a znode",
        _WRITTEN,
        query=_GUARDED,
        body=obj(
            {}, {**STORED_VALUE, "mode": MODE, "ttl_ms": COUNT, "acl": ACL, "make_parents": FLAG}
        ),
        statuses=(201,),
        notes="This fails with 409 if the znode exists. Without `acl`, the znode copies its"
        " parent's ACL, and its creator gets any permission that it lacks, except `admin`. Missing"
        " parents always get their ACL in that way, as does a znode that a PUT creates.",
    ),
    Endpoint(
        "DELETE",
        "/v1/nodes/{path}",
        delete,
        "Delete a znode",
        obj(
            {"path": PATH, "revision": REVISION, "revisions": {"type": "string"}, "deleted": COUNT}
        ),
        query={"version": VERSION, "recursive": FLAG, "fingerprint": TEXT, **_GUARDED},
        notes="A `recursive` delete removes children first, and is not atomic. If it stops"
        " halfway, the error has `definite: false`. `/v1/revert/{path}` can undo the returned"
        " `revisions`. With a `fingerprint` from `/v1/deletable/{path}`, the delete stops with 412"
        " rather than remove a znode that was not counted, or whose ACL has changed. That error"
        " reports the znodes `deleted` so far, and their `revisions`.",
    ),
    Endpoint(
        "GET",
        "/v1/acl/{path}",
        get_acl,
        "Get a znode's ACL",
        obj({**_WRITTEN["properties"], "acl": ACL, "permissions": PERMISSION_NAMES}),
        query={"level": LEVEL},
    ),
    Endpoint(
        "PUT",
        "/v1/acl/{path}",
        put_acl,
        "Replace a znode's ACL; dry_run only lists the permissions that the caller would lose",
        obj(_WRITTEN["properties"], _ACL_PREVIEW | subtree_acl.APPLIED),
        query={
            "version": VERSION,
            "dry_run": FLAG,
            "recursive": FLAG,
            "fingerprint": TEXT,
            "allow_open": FLAG,
        },
        body=obj({"acl": ACL}),
        notes="A `digest` entry has either a name as its `id` and a `password`, or the id"
        " `NAME:HASH` from `coord acl digest`. An id without a valid hash, such as the masked"
        " `NAME:x`, matches no client. A `dry_run` also lists, as `unknown_users`, the `sasl` ids"
        " that name no user. Only a Kerberos principal can match those.\n\nWith `recursive`, the"
        " persistent descendants get the ACL too. If it only adds access to the path, they also"
        " keep the access that they grant now. One that was stricter than the path, and would"
        " become more open, gets it only with `allow_open`. First send a `dry_run`, which describes"
        " the `descendants`. Then pass its `fingerprint`; the status is 412 if the znodes to"
        " change have changed. A large subtree takes several transactions, children first, and can"
        " stop halfway.",
    ),
)
