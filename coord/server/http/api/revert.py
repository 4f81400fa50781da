"""Previews and applies a revert, a copy or the load of an export.

The server keeps nothing between the two requests. The preview returns a fingerprint of its plan.
The second request computes the plan again, and writes only if the fingerprint is the same.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from aiohttp import web

from coord.bulk.batches import is_conflict, reason_of
from coord.bulk.consent import KINDS, Exposure, describe, paths_of, refusal
from coord.model import requests as rq
from coord.model.causes import Cause
from coord.model.decoding import unpacker_of
from coord.model.error_text import without_transaction
from coord.model.errors import (
    BadArgumentsError,
    CompareError,
    CoordError,
    LimitError,
    RequestError,
    ResultUnknownError,
)
from coord.model.limits import MIB, REVISION_MAX
from coord.model.paths import check_path, is_inside
from coord.model.steps import Steps
from coord.model.subtrees import EXCLUDED_MAX
from coord.node.gateway.auth.disclosure import Disclosure
from coord.protocol.framing import FrameSplitter
from coord.protocol.native.client import encode_request
from coord.protocol.native.requests import decode_request
from coord.revert import loading, readable, writes
from coord.revert.deletes import add_deleted
from coord.revert.exclusions import Exclusions, check_below
from coord.revert.moment import Moment
from coord.revert.names import below, relative_to
from coord.revert.past import (
    Changed,
    Past,
    State,
    never_existed,
    read_current,
    read_past,
    revision_before_deletes,
    value_changed,
)
from coord.revert.plan import Plan, plan_revert, protection
from coord.revert.reasons import Reason
from coord.revert.revisions import format_spans, parse_spans, read_revisions, spans_of
from coord.revert.saved import Saved, compare, read_copy
from coord.revert.surroundings import read_former_acls, read_surroundings
from coord.server.http.api.export_file import EXPORT_BYTES_MAX, EXPORT_FILE, export_slot
from coord.server.http.common.errors import problem, word_of
from coord.server.http.common.forms import MODES, acl_fields, value_fields
from coord.server.http.common.json_chunks import Items
from coord.server.http.common.params import member, refuse_sequence
from coord.server.http.common.schemas import (
    ACL,
    COUNT,
    FLAG,
    MILLISECONDS,
    MODE,
    PATH,
    REVISION,
    TEXT,
    VALUE,
    array,
    number,
    obj,
    one_of,
    or_null,
    with_text,
)
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint

if TYPE_CHECKING:
    from coord.server.http.backend.local_client import Caller

log = logging.getLogger(__name__)

ZNODES_MAX: Final = 50_000
BYTES_MAX: Final = 64 * MIB
LISTED_MAX: Final = 4 * ZNODES_MAX
"""Enough for every change of a plan, in which a znode can occur more than once."""
NAMED_MAX: Final = 20
"""The most znodes that are named in the answer to a write."""
SHOWN_BYTES_MAX: Final = 4 * MIB
"""A preview omits further values once their total size exceeds this."""
_ACL_ENTRY_BYTES: Final = 200
_ACTIONS: Final = ("delete", "replace", "change", "expire", "create", "advance", "skip")
"""The order of a preview's actions. The list may be truncated, so destructive ones come first."""
_MODE_NAMES: Final = {mode: name for name, mode in MODES.items()}

_FLAGS: Final = {
    "recursive": with_text(
        FLAG, "Include descendants. A revert or copy deletes those that the target state lacks"
    ),
    "skip_counters": FLAG,
    "only_missing": with_text(FLAG, "Change or delete nothing that exists"),
    "keep_acls": with_text(
        FLAG, "Keep the ACLs of existing znodes, and give new ones their parent's"
    ),
    "restore_acls": with_text(
        FLAG,
        "Restore the ACL of an existing znode, or of the path's parent, that would stay more open"
        " than in the target state",
    ),
    "allow_open": with_text(
        FLAG,
        "Write the target state's ACLs even if that opens a znode. By default, a znode gets the"
        " stricter of that ACL and its present one, or else its last one and its parent's. The"
        " status is 400 if neither is stricter, or if opening is the only change. With"
        " `keep_acls`, accept that protected values are opened",
    ),
}


@dataclass(frozen=True, slots=True)
class _File:
    """An export to load. The fingerprint hashes this object's repr. ``export`` is left out of it,
    because the resulting znode states are hashed instead."""

    export: readable.Export = field(repr=False)
    from_path: str | None
    delete: bool


class _Wanted(NamedTuple):
    """The arguments that decide the plan. ``_WANTED`` describes most of them."""

    path: str
    revision: int
    recursive: bool
    skip_counters: bool
    only_missing: bool
    keep_acls: bool
    restore_acls: bool
    allow_open: bool
    source: str
    revisions: str
    deleted_until: int
    file: _File | None
    """The export to load at ``path``, in place of ``revision``."""
    exclude: tuple[str, ...]


class History:
    """Reads pages of znodes with the caller's rights, and limits their total size."""

    def __init__(self, call: Call, caller: Caller) -> None:
        self._call, self._caller = call, caller
        self._sizes: dict[str, int] = {}
        """Sizes by path, so that a znode that appears on several pages counts once."""
        self._bytes = 0

    async def ask(self, request: rq.Admin) -> tuple[Any, ...]:
        body: tuple[Any, ...] = (await self._caller.ask(request)).body
        await self._call.take_turn()
        for row in body[0].get("znodes", ()):
            self._count(row["path"], row["then"], row["now"])
        for name in ("parents", "states"):
            for path, state in body[0].get(name, {}).items():
                self._count(path, state)
        return body

    async def ask_other(self, request: rq.Request) -> tuple[Any, ...]:
        """Send a read whose reply does not count toward the size limit."""
        await self._call.take_turn()
        body: tuple[Any, ...] = (await self._caller.ask(request)).body
        return body

    def exists(self, path: str) -> bool:
        return self._call.view(self._caller).exists(path)

    def _count(self, path: str, *states: dict[str, Any] | None) -> None:
        size = len(path)
        for state in filter(None, states):
            size += len(state["data"] or b"")
            size += sum(len(it[2]) + _ACL_ENTRY_BYTES for it in state["acl"])
        counted = self._sizes.get(path, 0)
        self._sizes[path] = max(size, counted)
        self._bytes += self._sizes[path] - counted

    def count_saved(self, saved: Saved) -> Steps[None]:
        """Count an export's znodes toward the size limit. A small file can exceed the limit,
        because many znodes can inherit one long ACL."""
        for path, state in saved.znodes.items():
            self._count(path, state._asdict())
            self.check_size(len(self._sizes))
            yield

    def check_size(self, znodes: int) -> None:
        if znodes > ZNODES_MAX or self._bytes > BYTES_MAX:
            raise LimitError(
                f"more than {ZNODES_MAX:,} znodes or {BYTES_MAX // MIB} MiB are involved; choose"
                " smaller subtrees, or use `coord revert`"
            )


async def _plan(call: Call, caller: Caller, wanted: _Wanted) -> tuple[Past, Plan]:
    if wanted.deleted_until and (wanted.source or wanted.revisions):
        raise BadArgumentsError("deleted_until cannot be combined with source or revisions")
    await caller.ask(rq.Sync(wanted.path))
    read = _read_file if wanted.file else _read_source if wanted.source else _read_history
    excluded = Exclusions(wanted.exclude)
    past = await read(call, History(call, caller), wanted, excluded)
    await read_surroundings(
        History(call, caller).ask_other,
        past,
        wanted.path,
        recursive=wanted.recursive,
        counters=not wanted.skip_counters,
        keep_acls=wanted.keep_acls,
        excluded=excluded,
        proven=call.asked.identities,
        run=call.run,
    )
    steps = plan_revert(
        past,
        wanted.path,
        recursive=wanted.recursive,
        counters=not wanted.skip_counters,
        only_missing=wanted.only_missing,
        keep_acls=wanted.keep_acls,
        restore_acls=wanted.restore_acls,
        allow_open=wanted.allow_open,
        excluded=excluded,
    )
    plan = await call.run(steps)
    # Unlike the history, a file can give a sequence counter any value, so limit the advance.
    if wanted.file and sum(plan.counters.values()) > writes.MANY_COUNTER_STEPS:
        raise LimitError(
            f"the sequence counters would advance by more than {writes.MANY_COUNTER_STEPS:,};"
            " set skip_counters, or use `coord revert`"
        ).because(Cause.SEQUENCE_COUNTERS)
    return past, plan


async def _read_history(
    call: Call, history: History, wanted: _Wanted, excluded: Exclusions
) -> Past:
    path, revision, recursive = wanted.path, wanted.revision, wanted.recursive
    ask = excluded.reading(history.ask)
    if wanted.revisions:
        try:
            spans = parse_spans(wanted.revisions)
        except ValueError as error:
            raise BadArgumentsError(str(error)) from None
        return await read_revisions(ask, path, spans, recursive, history.check_size)
    if not 0 < revision <= REVISION_MAX:
        raise BadArgumentsError(f"revision is required, and must be from 1 to {REVISION_MAX}")
    until = wanted.deleted_until
    if until and not revision < until <= REVISION_MAX:
        raise BadArgumentsError("deleted_until must be a later revision than revision")
    read = partial(read_past, ask, path, recursive=recursive)
    past = await read(Moment(until or revision), on_page=history.check_size)
    if until:
        deleted = await read(
            Moment(revision), on_page=history.check_size, until=until, deletes=True
        )
        past = await call.run(add_deleted(past, deleted, path))
        history.check_size(len(past.znodes))
        between = partial(
            read_past, ask, path, Moment(revision), on_page=history.check_size, until=until
        )
        await read_former_acls(history.ask_other, between, past, path, until, call.run)
    if path not in past.znodes and not history.exists(path):
        raise never_existed(path, past)
    return past


async def _read_source(call: Call, history: History, wanted: _Wanted, excluded: Exclusions) -> Past:
    path, source = wanted.path, wanted.source
    check_path(source)
    if wanted.revision or wanted.revisions:
        raise BadArgumentsError("source cannot be combined with revision or revisions")
    saved, current = await read_copy(
        history.ask, source, path, wanted.recursive, history.check_size, excluded
    )
    return await call.run(compare(saved, path, current))


async def _read_file(call: Call, history: History, wanted: _Wanted, excluded: Exclusions) -> Past:
    path, file, recursive = wanted.path, wanted.file, wanted.recursive
    assert file is not None
    source = await call.run(loading.source_in(file.export, path, file.from_path, "from_path"))
    steps = loading.place(file.export, source, path, recursive=recursive, chars_max=BYTES_MAX)
    placed = await call.run(steps)
    history.check_size(len(placed.entries))
    if recursive:
        excluded.add(placed.unread)
    current = await read_current(excluded.reading(history.ask), path, recursive, history.check_size)
    inherited = await loading.acl_above(history.ask_other, path, current)
    saved = await call.run(loading.saved_of(placed, current, inherited))
    await call.run(history.count_saved(saved))
    keep = None if file.delete else Reason.NOT_EXPORTED
    return await call.run(compare(saved, path, current, keep=keep))


def _fingerprint(wanted: _Wanted, plan: Plan) -> Steps[str]:
    """Identifies the writes and the state that they replace.
    Skipped znodes do not count, because ephemeral ones come and go."""
    digest = sha256(repr(wanted).encode())
    for item in plan.items:
        action, path, znode, *_ = item
        if action != "skip":
            now = znode.now and znode.now.stat
            digest.update(repr((action, path, now and (now.mzxid, now.aversion))).encode())
            digest.update(bytes([item.needs_consent]))
            # The source of a copy can change after the preview.
            if wanted.source and (then := znode.then):
                stat = then.stat
                digest.update(repr((stat.czxid, stat.version, stat.aversion)).encode())
            if wanted.file and (then := znode.then):
                digest.update(repr((then.acl, then.mode, then.ttl_ms)).encode())
                digest.update(sha256(then.data or b"").digest())
            # A parent's ACL and a deleted znode's last one can change after the preview.
            if (wanted.keep_acls or item.keeps_acl) and znode.then:
                digest.update(repr(znode.then.acl).encode())
        yield
    warnings = [(it.kind, it.count, it.granted) for it in plan.exposures if it.is_warning]
    for entry in (*plan.counters.items(), *plan.expiring, *warnings):
        digest.update(repr(entry).encode())
        yield
    return digest.hexdigest()


def _checked_exclusions(paths: list[Any], root: str) -> tuple[str, ...]:
    if len(paths) > EXCLUDED_MAX or not all(isinstance(it, str) for it in paths):
        raise BadArgumentsError(f"exclude must be a list of at most {EXCLUDED_MAX:,} paths")
    for path in paths:
        check_path(path)
    check_below(paths, root, "exclude")
    return tuple(paths)


def _wanted_in_query(call: Call) -> _Wanted:
    query = call.query
    return _Wanted(
        call.path,
        query.number("revision", 0),
        deleted_until=query.number("deleted_until", 0),
        source=query.text("source", ""),
        revisions=query.text("revisions", ""),
        file=None,
        exclude=_checked_exclusions(call.request.query.getall("exclude", []), call.path),
        **{name: query.is_set(name) for name in _FLAGS},
    )


async def preview(call: Call) -> web.StreamResponse:
    return await _preview(call, _wanted_in_query(call))


async def _preview(call: Call, wanted: _Wanted) -> web.StreamResponse:
    limit = call.query.number("limit", 100, 1, LISTED_MAX)
    async with call.services.long_work, call.caller() as caller:
        return answer(await _previewed(call, caller, wanted, limit))


async def _previewed(call: Call, caller: Caller, wanted: _Wanted, limit: int) -> dict[str, Any]:
    read_at = call.node.views.revision
    past, plan = await _plan(call, caller, wanted)
    if until := wanted.deleted_until:
        before = await call.run(call.view(caller).start_of_deletes(wanted.path, past.since, until))
    else:
        before = await revision_before_deletes(History(call, caller).ask, wanted.path, past)
    counts, earlier = plan.totals(), None
    if past.first_change and (until or not before) and ("create" in counts or wanted.only_missing):
        earlier = await _left_deleted(call, caller, wanted, past)
    # Build a list. A generator would keep the whole plan in memory while a slow client reads.
    changes = []
    for change in islice(_changes(plan), limit):
        changes.append(change)
        await call.take_turn()
    call.discloses(_disclosure(wanted, changes))
    return {
        "path": wanted.path,
        "revision": past.since,
        "floor": call.node.views.floor,
        "counts": counts,
        "fingerprint": await call.run(_fingerprint(wanted, plan)),
        "read_at": read_at,
        "atomic": writes.is_atomic(plan),
        "operations": await call.run(writes.operation_count(plan)),
        "slow_counters": sum(plan.counters.values()) > writes.MANY_COUNTER_STEPS,
        "before_deletes": before or None,
        "exists": call.view(caller).exists(wanted.path),
        "earlier_deletes": earlier,
        "differing": plan.differing,
        "not_exported": await call.run(loading.count_not_exported(plan)),
        "jobs": plan.jobs,
        "has_roles": len(call.node.accounts.roles) > 1,  # The role admin always exists.
        "exposures": [_exposure_fields(it) for it in plan.exposures],
        "opened": _some(paths_of(plan.opening)),
        "kept_acls": _some(plan.kept_acls),
        "unknown_counters": _some(plan.unknown_counters),
        "locked_out": _some(plan.locked_out),
        "unmatched_exclusions": _some(plan.unmatched),
        "descendants_changed": past.descendants_changed,
        "changes": Items(changes),
    }


def _disclosure(wanted: _Wanted, changes: list[dict[str, Any]]) -> Disclosure:
    """Return the znodes whose values a preview reveals. In a copy, the new values come from the
    source znodes. In a load, they come from the caller's own file and reveal nothing."""
    paths = []
    for change in changes:
        path = change["path"]
        if "value" in (change.get("current") or ()):
            paths.append(path)
        if "value" in (change.get("target") or ()) and not wanted.file:
            if not wanted.source:
                paths.append(path)
            elif is_inside(path, wanted.path):  # Ancestors are not copied from the source.
                paths.append(below(wanted.source, relative_to(path, wanted.path)))
    return Disclosure(list(dict.fromkeys(paths)))


def _some(paths: list[str], limit: int | None = None) -> dict[str, Any]:
    return {"count": len(paths), "paths": paths[:limit] if limit else Items(paths)}


def _exposure_fields(exposure: Exposure) -> dict[str, Any]:
    return {
        "kind": exposure.kind,
        "warning": exposure.is_warning,
        "message": describe(exposure),
        "count": exposure.count,
        "paths": Items(exposure.paths),
        "granted": list(acl_fields(exposure.granted)),
        "protect": exposure.protect,
    }


async def _left_deleted(
    call: Call, caller: Caller, wanted: _Wanted, past: Past
) -> dict[str, Any] | None:
    """Describe the latest batch of deletes at or before the revision that the revert restores.
    Return None if there is no such batch, or if undoing it would add no znodes.

    ``count`` is the number of znodes that undoing the batch would add. It comes from a second plan,
    made with the caller's rights, so it reveals nothing unreadable. It is None if that plan is
    refused.
    """
    first = await call.run(call.view(caller).earlier_deletes(wanted.path, past))
    if first is None:
        return None
    before, wall_ms = first[0] - 1, first[1]
    found = {"before": before, "wall_ms": wall_ms, "count": None}
    further = wanted._replace(revision=before, only_missing=True, skip_counters=True)
    try:
        _, plan = await _plan(call, caller, further)
    except RequestError:
        return found
    count = await call.run(_count_absent(plan, past))
    return {**found, "count": count} if count else None


def _count_absent(plan: Plan, past: Past) -> Steps[int]:
    count = 0
    for action, path, *_ in plan.items:
        count += action == "create" and not (path in past.znodes and past.znodes[path].then)
        yield
    return count


def _changes(plan: Plan) -> Iterator[dict[str, Any]]:
    room = SHOWN_BYTES_MAX
    for action in _ACTIONS:
        if action == "expire":
            yield from ({"action": action, "path": path} for path in plan.expiring)
        elif action == "advance":
            yield from ({"action": action, "path": it, "by": n} for it, n in plan.counters.items())
        for item in (it for it in plan.items if it.action == action):
            path, znode = item.path, item.znode
            change: dict[str, Any] = {"action": action, "path": path, "note": item.note}
            if action != "skip":
                then, now = znode.then, znode.now
                room -= sum(len(it.data or b"") for it in (then, now) if it)
                change["current"] = now and _state_fields(now, with_value=room >= 0)
                change["target"] = then and _state_fields(then, with_value=room >= 0)
                change["value_changed"] = not (then and now) or value_changed(then, now)
                change["acl_changed"] = znode.acl_changed
            yield change


def _state_fields(state: State, *, with_value: bool) -> dict[str, Any]:
    return {
        **(value_fields(state.data) if with_value and state.data is not None else {}),
        "bytes": state.stat.data_length,
        "acl": Items(acl_fields(state.acl)),
        "mode": _MODE_NAMES[state.mode],
        "ttl_ms": state.ttl_ms,
    }


async def apply(call: Call) -> web.StreamResponse:
    """Apply a previewed revert or copy. The work continues if the client disconnects."""
    refuse_sequence(call.request, "a revert")
    body = await call.json()
    wanted = _Wanted(
        call.path,
        member(body, "revision", int, 0),
        deleted_until=member(body, "deleted_until", int, 0),
        source=member(body, "source", str, ""),
        revisions=member(body, "revisions", str, ""),
        file=None,
        exclude=_checked_exclusions(member(body, "exclude", list, []), call.path),
        **{name: member(body, name, bool, False) for name in _FLAGS},
    )
    fingerprint, read_at = member(body, "fingerprint", str), member(body, "read_at", int, 0)
    is_confirmed = member(body, "confirm_open", bool, False)
    return await _apply(call, wanted, fingerprint, read_at, is_confirmed)


async def load(call: Call) -> web.StreamResponse:
    """Preview or load an export. The body is the unchanged file, so an error can name its line."""
    refuse_sequence(call.request, "a revert")
    query, wanted = call.query, _wanted_in_query(call)
    from_path = query.path("from_path") if query.text("from_path") else None
    delete, previewed = query.is_set("delete"), query.text("fingerprint")
    if query.is_set("dry_run") == bool(previewed):
        raise BadArgumentsError("give dry_run for a preview, or that preview's fingerprint")
    if delete and (wanted.only_missing or not wanted.recursive):
        raise BadArgumentsError("delete needs recursive, and cannot be combined with only_missing")
    read_at = query.number("read_at", 0)
    async with export_slot(call):
        export = await call.run(readable.read(await call.body(EXPORT_BYTES_MAX), ZNODES_MAX))
        wanted = wanted._replace(file=_File(export, from_path, delete))
        if previewed:
            return await _apply(call, wanted, previewed, read_at, query.is_set("confirm_open"))
        return await _preview(call, wanted)


async def _apply(
    call: Call, wanted: _Wanted, previewed: str, read_at: int, is_confirmed: bool
) -> web.StreamResponse:
    async with call.services.long_work, call.caller() as caller:
        _, plan = await _plan(call, caller, wanted)
        if await call.run(_fingerprint(wanted, plan)) != previewed:
            reason = "the difference is no longer the one that was previewed"
            return _conflict(reason, await _changed(call, caller, wanted, plan, read_at))
        if plan.opening and not is_confirmed:
            raise BadArgumentsError(f"nothing was changed: {refusal(plan.opening, wanted.path)}")
        total = await call.run(writes.operation_count(plan))
        done: dict[str, Any] = {"operations": total, "applied": 0, "undo": None}
        written: list[int] = []
        try:
            for write in writes.writes_of(plan):
                await call.take_turn()
                reply = await caller.write_one(_validated(write))
                await call.take_turn()
                done["applied"] += writes.operations_in(write)
                if done["undo"] is None:
                    done["undo"] = _undo_fields(wanted, plan, reply.revision - 1)
                if not (written and writes.only_advances(write)):
                    written.append(reply.revision)
                    done["undo"]["revisions"] = format_spans(spans_of(written))
        except CoordError as error:
            if done["applied"]:
                return _incomplete(wanted.path, error, done)
            if is_conflict(error):
                changed = await _changed(call, caller, wanted, plan, read_at)
                return _conflict(reason_of(error), changed)
            raise without_transaction(error) from error
    kept = _some(plan.kept_acls, NAMED_MAX)
    return answer({"path": wanted.path, "counts": plan.totals(), "kept_acls": kept, **done})


async def _changed(
    call: Call, caller: Caller, wanted: _Wanted, plan: Plan, read_at: int
) -> list[str]:
    """The znodes that have changed since the preview, or none if the history cannot tell."""
    if not 0 < read_at <= REVISION_MAX:
        return []
    history, excluded = History(call, caller), Exclusions(wanted.exclude)
    roots = {wanted.path: excluded}
    if wanted.source:
        originals = (below(wanted.source, relative_to(it, wanted.path)) for it in wanted.exclude)
        roots[wanted.source] = Exclusions(originals)
    znodes: dict[str, Changed] = {}
    for root, left_out in roots.items():
        with suppress(RequestError):
            ask = left_out.reading(history.ask)
            past = await read_past(ask, root, Moment(read_at), wanted.recursive, history.check_size)
            znodes |= past.znodes
    return await call.run(_likely_causes(znodes, plan))


def _likely_causes(znodes: dict[str, Changed], plan: Plan) -> Steps[list[str]]:
    """The paths of the znodes that a revert can write, beginning with those that ``plan`` writes.
    The others can have caused a conflict too, by dropping out of the plan."""
    found: dict[str, None] = {}
    for action, path, *_ in plan.items:
        if action != "skip" and path in znodes:
            found[path] = None
        yield
    for path, znode in znodes.items():
        states = [it for it in (znode.then, znode.now) if it]
        if states and not any(protection(path, it) for it in states):
            found[path] = None
        yield
    return list(found)


def _conflict(reason: str, changed: list[str]) -> web.Response:
    return problem(
        HTTPStatus.PRECONDITION_FAILED,
        f"nothing was changed: {reason}",
        code=word_of(CompareError),
        definite=True,
        changed=_some(changed, NAMED_MAX),
    )


def _undo_fields(wanted: _Wanted, plan: Plan, before: int) -> dict[str, Any]:
    top, recursive = plan.undo_scope(wanted.path, recursive=wanted.recursive)
    exclude = {"exclude": plan.undo_excluded[:EXCLUDED_MAX]} if plan.undo_excluded else {}
    allow_open = {"allow_open": True} if plan.undo_opens else {}
    return {"path": top, "revision": before, "recursive": recursive, **exclude, **allow_open}


def _validated(write: rq.Write) -> Any:
    """Pass a write through the native decoder, because the gateway relies on its validation."""
    (payload,) = FrameSplitter().feed(encode_request(1, write, seq=1))
    return decode_request(unpacker_of(payload).unpack())[0]


def _incomplete(path: str, error: CoordError, done: dict[str, Any]) -> web.Response:
    detail = (
        f"the revert is incomplete after {done['applied']:,} of {done['operations']:,} operations:"
        f" {reason_of(error)}"
    )
    # Log that the subtree is half restored, because the client may have disconnected.
    log.warning(
        "revert stopped halfway", extra={"path": path, "reason": detail, "undo": done["undo"]}
    )
    code = word_of(ResultUnknownError)
    return problem(HTTPStatus.CONFLICT, detail, code=code, definite=False, **done)


_WANTED: Final = {
    "revision": with_text(REVISION, "Return the path to its state at this revision"),
    "revisions": with_text(
        TEXT,
        "Undo these revisions, such as `53-55,58`, and keep later writes. This overrides"
        " `revision`",
    ),
    "source": with_text(
        PATH,
        "Copy the values, ACLs and types of this path. Missing parents are created empty, with"
        " their parent's ACL",
    ),
    "deleted_until": with_text(
        REVISION,
        "Undo the deletes between `revision` and this one. The target is the state at this"
        " revision, plus each deleted znode as it was last. Deletes below a surviving child of the"
        " path are left out",
    ),
    "exclude": with_text(
        array(PATH),
        "Up to 1,000 full paths of subtrees to leave alone. In a query, repeat the parameter",
    ),
    **_FLAGS,
}
_READ_AT: Final = with_text(
    REVISION,
    "The preview's `read_at`. With it, a 412 has `changed`: the `count` and the first `paths` of"
    " the znodes that have changed since the preview",
)
_CONFIRM_OPEN: Final = with_text(
    FLAG, "The user has seen the preview's `opened` and accepts it. This does not change the plan"
)
_UNDO: Final = obj(
    {"path": PATH, "revision": REVISION, "revisions": TEXT, "recursive": FLAG},
    {"exclude": array(PATH), "allow_open": FLAG},
)
_SOME: Final = obj({"count": COUNT, "paths": array(PATH)})
_KEPT: Final = with_text(_SOME, "Znodes that keep a stricter ACL than the target state's")
_EARLIER: Final = obj({"before": REVISION, "wall_ms": MILLISECONDS, "count": or_null(COUNT)})
_COUNTS: Final = obj({}, dict.fromkeys(_ACTIONS, COUNT))
_STATE: Final = or_null(obj({"bytes": COUNT, "acl": ACL, "mode": MODE, "ttl_ms": COUNT}, VALUE))
_EXPOSURE: Final = obj({
    "kind": with_text(
        one_of(*KINDS),
        "`opened` znodes get a more open ACL. `reopened` ones are created more open than they last"
        " were, and `below_protected` ones more open than their parent. `as_before` ones were"
        " already so. `stays_open` ones stay more open than in the target state, and `open_parent`"
        " ones also get children back. `public_value` ones reveal a protected value because of"
        " `keep_acls`, and `other_readers` ones merely have more users than in the source",
    ),
    "warning": with_text(FLAG, "If true, show `message` before you apply the plan"),
    "message": TEXT,
    "count": COUNT,
    "paths": array(PATH),
    "granted": ACL,
    "protect": with_text(
        or_null(obj({}, {"keep_acls": FLAG, "restore_acls": FLAG})),
        "Arguments that avoid the exposure. Add them and preview again",
    ),
})  # fmt: skip
_CHANGE: Final = obj(
    {"action": one_of(*_ACTIONS), "path": PATH},
    {
        "note": TEXT,
        "current": _STATE,
        "target": _STATE,
        "value_changed": FLAG,
        "acl_changed": FLAG,
        "by": COUNT,
    },
)
_PREVIEW: Final = obj({
    "path": PATH,
    "revision": REVISION,
    "floor": REVISION,
    "counts": _COUNTS,
    "fingerprint": TEXT,
    "read_at": REVISION,
    "atomic": FLAG,
    "operations": COUNT,
    "slow_counters": FLAG,
    "before_deletes": with_text(
        or_null(REVISION),
        "If `revision` is in the middle of one session's deletes, the revision before them",
    ),
    "exists": FLAG,
    "earlier_deletes": with_text(
        or_null(_EARLIER),
        "Going back to `before` would recreate `count` more znodes. The count is null if that"
        " revert would be refused",
    ),
    "differing": with_text(COUNT, "Znodes that differ, but stay because of `only_missing`"),
    "not_exported": with_text(COUNT, "Znodes that an export lacks, and that stay without `delete`"),
    "jobs": with_text(COUNT, "Queue items to be created, which may run again"),
    "has_roles": with_text(
        FLAG, "The cluster has roles besides `admin`. A copy or load does not carry their grants"
    ),
    "exposures": with_text(
        array(_EXPOSURE),
        "What ends up more open than it was, or than its parent",
    ),
    "opened": with_text(
        _SOME,
        "Znodes whose protected value the plan opens. If there are any, applying it needs"
        " `confirm_open`, or a preview with `allow_open`. Otherwise the status is 400",
    ),
    "kept_acls": _KEPT,
    "unknown_counters": with_text(_SOME, "Znodes that may issue a sequence number again"),
    "locked_out": with_text(_SOME, "Znodes whose new ACL locks you out"),
    "unmatched_exclusions": _SOME,
    "descendants_changed": FLAG,
    "changes": array(_CHANGE),
})  # fmt: skip
_APPLIED: Final = obj({
    "path": PATH,
    "counts": _COUNTS,
    "operations": COUNT,
    "applied": COUNT,
    "kept_acls": _KEPT,
    "undo": or_null(_UNDO),
})  # fmt: skip
_LOAD: Final = {
    "dry_run": FLAG,
    "delete": FLAG,
    **_FLAGS,
    "from_path": PATH,
    "exclude": array(PATH),
    "fingerprint": TEXT,
    "read_at": _READ_AT,
    "confirm_open": _CONFIRM_OPEN,
    "limit": number(1, LISTED_MAX),
}

ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/revert/{path}",
        preview,
        "Preview a revert or a copy",
        _PREVIEW,
        query={**_WANTED, "limit": number(1, LISTED_MAX)},
        notes="`revision`, `revisions` or `source` selects the target state.",
    ),
    Endpoint(
        "POST",
        "/v1/revert/{path}",
        apply,
        "Apply a previewed revert or copy",
        _APPLIED,
        body=obj(
            {"fingerprint": TEXT}, {**_WANTED, "read_at": _READ_AT, "confirm_open": _CONFIRM_OPEN}
        ),
        notes="Send the preview's arguments and `fingerprint`. The status is 412 if the"
        " difference has changed. A revert that is not `atomic` can stop halfway with 409, which"
        " reports the `applied` operations and the arguments that `undo` them.",
    ),
    Endpoint(
        "PUT",
        "/v1/revert/{path}",
        load,
        "Load a readable export: preview it with dry_run, then apply it with the fingerprint",
        {"anyOf": [_PREVIEW, _APPLIED]},
        query=_LOAD,
        body=EXPORT_FILE,
        takes_file=True,
        notes="The body is the unchanged file. `from_path` chooses a part of it, and `delete`"
        " also deletes the znodes that it lacks. You must be able to read every persistent znode"
        " at and below the path that is not excluded.",
    ),
)
