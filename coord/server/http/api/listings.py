"""Endpoints that list children and watchers, and count descendants."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from coord.model import authorization
from coord.model import requests as rq
from coord.model.acl import READ
from coord.model.errors import BadArgumentsError, NoAuthError, NoNodeError
from coord.model.paths import check_path, join
from coord.model.steps import Steps
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord.node.gateway.auth.disclosure import Disclosure
from coord.node.view.views import Past, View
from coord.server.http.api.previews import PREVIEW_BYTES, PREVIEWED_BYTES_MAX, preview_of
from coord.server.http.common.forms import stat_fields, stat_or_none, type_fields
from coord.server.http.common.schemas import (
    COUNT,
    FLAG,
    LEVEL,
    PATH,
    REVISION,
    SESSION_ID,
    STAT,
    TEXT,
    ZNODE_TYPE,
    array,
    number,
    obj,
    one_of,
    or_null,
    with_text,
)
from coord.server.http.common.waiting import wait_applied
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint

if TYPE_CHECKING:
    from coord.node.gateway.base.connection import Connection
    from coord.server.http.backend.local_client import Caller

CHILDREN_MAX: Final = 1_000
PREVIEWS_MAX: Final = 100


async def children(call: Call) -> web.StreamResponse:
    """List a page of a znode's children, or those that the ``child`` parameters name."""
    path, query = call.path, call.query
    wants_previews, chosen = query.is_set("previews"), _chosen(call)
    limit = query.number("limit", 100, 1, PREVIEWS_MAX if wants_previews else CHILDREN_MAX)
    after = query.text("after")
    if chosen:
        if after or len(chosen) > limit:
            raise BadArgumentsError("child cannot be combined with after, or with a smaller limit")
        limit = 1  # The parent is still listed, but only to check access and get its stat.
    revision, wants_stats = query.number("revision", 0), query.is_set("stats", default=True)
    level = query.level()
    await wait_applied(call.node, query.number("min_revision", 0))
    async with call.caller() as caller:
        if revision:
            return await _children_then(call, caller, path, revision, (after, limit), chosen)
        await caller.ask(rq.Exists(path, False, int(level)))
        await call.take_turn()

        def listing(view: View) -> Steps[web.StreamResponse]:
            names, stat, more = yield from view.children(path, after, limit)
            reflects, entries = call.node.views.revision, []
            if chosen:
                names, more = chosen, False
            for name in names:
                child, found, preview = join(path, name), None, {}
                if wants_previews:
                    found, shown = yield from _stat_and_preview(view, child)
                    preview["value_preview"] = yield from _masked(view, call, child, shown)
                elif wants_stats:
                    found = yield from view.stat(child)
                entry = _entry(call, path, name, found) if wants_stats else {"name": name}
                entries.append(entry | preview)
            return _page(call, reflects, stat, entries, more=more)

        return await call.read(caller, listing)


def _chosen(call: Call) -> list[str]:
    names = call.request.query.getall("child", [])
    if len(names) > PREVIEWS_MAX:
        raise BadArgumentsError(f"child can be given at most {PREVIEWS_MAX} times")
    for name in names:
        if not name or "/" in name:
            raise BadArgumentsError("child must be the name of a child, without a slash")
        check_path(f"/{name}")
    return names


def _stat_and_preview(view: View, path: str) -> Steps[tuple[bytes | None, dict[str, Any] | None]]:
    stat = yield from view.stat(path)
    if stat is None:
        return None, None
    if Stat.unpack(stat).data_length > PREVIEWED_BYTES_MAX:
        # A role that covers only a descendant lets the client see this znode's stat, but not its
        # preview. ``exists`` checks that a role covers the znode itself.
        return stat, {"kind": "large"} if view.exists(path) else None
    found = yield from view.get(path)
    return (stat, None) if found is None else (found[1], preview_of(found[0]))


def _masked(
    view: View, call: Call, path: str, preview: dict[str, Any] | None, past: Past | None = None
) -> Steps[dict[str, Any] | None]:
    has_text = preview is not None and preview.get("text")
    if has_text and call.query.is_set("mask") and (yield from view.is_protected(path, past)):
        return {"kind": "masked"}
    return preview


async def _children_then(
    call: Call, caller: Caller, path: str, revision: int, page: tuple[str, int], chosen: list[str]
) -> web.StreamResponse:
    async with call.services.long_work:
        past = await call.services.pasts.at(revision)
        names, stat, more = await call.read(caller, lambda it: it.children_then(past, path, *page))
        if chosen:
            names, more = chosen, False
        entries = []
        for name in names:
            await call.take_turn()
            data = found = None
            with suppress(NoAuthError, NoNodeError):
                read = partial(View.get_then, past=past, path=join(path, name))
                data, found = await call.read(caller, read)
            entries.append(_entry(call, path, name, found))
            if call.query.is_set("previews"):
                shown = None if data is None else preview_of(data)
                mask = partial(_masked, call=call, path=join(path, name), preview=shown, past=past)
                entries[-1]["value_preview"] = await call.read(caller, mask)
    return _page(call, revision, stat, entries, more=more)


def _entry(call: Call, parent: str, name: str, stat: bytes | None) -> dict[str, Any]:
    kind = call.node.views.type_of(join(parent, name), stat) if stat else None
    return {"name": name, "stat": stat_or_none(stat), **type_fields(kind)}


def _page(
    call: Call, revision: int, stat: bytes, entries: list[dict[str, Any]], *, more: bool
) -> web.StreamResponse:
    path = call.path
    previewed = [it["name"] for it in entries if (it.get("value_preview") or {}).get("text")]
    call.discloses(Disclosure([join(path, name) for name in previewed]))
    return answer({
        "path": path,
        "revision": revision,
        "stat": stat_fields(stat),
        "children": entries,
        "more": more,
        "next": entries[-1]["name"] if entries and more else None,
    })  # fmt: skip


async def count(call: Call) -> web.StreamResponse:
    path = call.path
    async with call.caller() as caller:
        reply = await caller.ask(rq.CountDescendants(path))
    return answer({"path": path, "revision": reply.revision, "count": reply.body[0]})


async def watchers(call: Call) -> web.StreamResponse:
    path = call.path
    async with call.caller() as caller:
        await caller.ask(rq.Exists(path, False, int(ReadLevel.STALE)))
        authorization.require_role(path, READ, caller.conn.identities_here)
    await call.take_turn()
    found = call.node.registry.watchers_of(path)
    return answer({
        "path": path,
        "watchers": [_watcher(*it) for it in islice(found.items(), CHILDREN_MAX)],
        "total": len(found),
        "node": int(call.node.id),
    })  # fmt: skip


def _watcher(owner: Any, is_recursive: bool) -> dict[str, Any]:
    conn: Connection = owner
    return {
        "session": conn.session,
        "address": conn.address,
        "client": conn.client,
        "recursive": is_recursive,
    }


_WATCHER: Final = obj({"session": SESSION_ID, "address": TEXT, "client": TEXT, "recursive": FLAG})
_PREVIEW: Final = obj(
    {"kind": one_of("text", "binary", "compressed", "large", "masked")},
    {"text": TEXT, "truncated": FLAG},
)
_PREVIEWS: Final = with_text(
    FLAG,
    f"Add each child's `value_preview`, which has the first {PREVIEW_BYTES} bytes of a text"
    f" value and is null if you may not read the value. `limit` is then at most {PREVIEWS_MAX}",
)
_MASK: Final = with_text(
    FLAG,
    "Give a preview the kind `masked`, and no text, if the child's ACL leaves out a reader that"
    " this znode's ACL has",
)
_CHOSEN: Final = with_text(
    array(TEXT),
    f"List these names in place of a page. Repeat it for up to {PREVIEWS_MAX} names. A missing"
    " child has a null `stat` and `value_preview`",
)
# Do not rename "value_preview" to "preview". Clients may send a response back in a write, so writes
# tolerate most response keys. But a write must refuse "preview", which suggests a dry run.
_CHILD: Final = obj(
    {"name": TEXT}, {"stat": or_null(STAT), **ZNODE_TYPE, "value_preview": or_null(_PREVIEW)}
)

ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/children/{path}",
        children,
        "List a znode's children, now or as of a revision",
        obj({
            "path": PATH,
            "revision": REVISION,
            "stat": STAT,
            "children": array(_CHILD),
            "more": FLAG,
            "next": or_null(TEXT),
        }),
        query={
            "after": TEXT,
            "limit": number(1, CHILDREN_MAX),
            "stats": FLAG,
            "previews": _PREVIEWS,
            "mask": _MASK,
            "child": _CHOSEN,
            "level": LEVEL,
            "revision": REVISION,
            "min_revision": REVISION,
        },
    ),
    Endpoint(
        "GET",
        "/v1/count/{path}",
        count,
        "Count a znode's descendants",
        obj({"path": PATH, "revision": REVISION, "count": COUNT}),
    ),
    Endpoint(
        "GET",
        "/v1/watchers/{path}",
        watchers,
        "List this server's clients that watch a znode",
        obj({"path": PATH, "watchers": array(_WATCHER), "total": COUNT, "node": COUNT}),
    ),
)  # fmt: skip
