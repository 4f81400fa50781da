"""Previews and sets the ACL of a whole subtree, as ``coord acl set --recursive`` does.

The server keeps nothing between the two requests. The second one reads the subtree again, and
writes only if it finds the preview's fingerprint.
"""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.bulk.batches import is_conflict, reason_of
from coord.bulk.consent import needing_consent, paths_of
from coord.bulk.subtree_acl import (
    EPHEMERAL,
    UNREADABLE,
    Effects,
    Job,
    Survey,
    effects_of,
    take_survey,
)
from coord.model import requests as rq
from coord.model.acl import ADMIN, Acl
from coord.model.error_text import without_transaction
from coord.model.errors import (
    BadArgumentsError,
    CompareError,
    CoordError,
    LimitError,
    NoAuthError,
)
from coord.model.limits import MIB
from coord.model.steps import Steps
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord.revert.revisions import format_spans, spans_of
from coord.server.http.api.acl_checks import check_write
from coord.server.http.common.forms import acl_fields, stat_fields
from coord.server.http.common.json_chunks import Items
from coord.server.http.common.params import refuse_sequence
from coord.server.http.common.schemas import (
    ACL,
    COUNT,
    FLAG,
    PATH,
    TEXT,
    array,
    obj,
    or_null,
    with_text,
)

if TYPE_CHECKING:
    from coord.node.view.views import View
    from coord.protocol.native.client import Reply
    from coord.server.http.backend.local_client import Caller
    from coord.server.http.context.calls import Call

ZNODES_MAX: Final = 10_000
ENTRIES_MAX: Final = 200
"""The limit on the new ACL, and on each one in the subtree."""
SIZE_MAX: Final = 16 * MIB
"""The limit on the subtree's paths and ACLs together."""
_ENTRY_BYTES: Final = 64
_PAGE_NAMES: Final = 1_000
_TOO_LARGE: Final = "the subtree or its ACLs are too large; use `coord acl set --recursive`"


class _Tree:
    """Reads and writes with the caller's rights, and limits how much is read."""

    def __init__(self, call: Call, caller: Caller) -> None:
        self._call, self._caller = call, caller
        self._znodes = 1
        self._size = 0

    def full(self, path: str) -> str:
        return path

    def _count(self, znodes: int, size: int) -> None:
        self._znodes += znodes
        self._size += size
        if self._znodes > ZNODES_MAX or self._size > SIZE_MAX:
            raise LimitError(_TOO_LARGE)

    async def get_acl(self, path: str) -> tuple[tuple[Acl, ...], Stat]:
        await self._call.take_turn()
        entries, stat = (await self._caller.ask(rq.GetAcl(path, int(ReadLevel.STALE)))).body
        if not isinstance(entries, list) or len(entries) > ENTRIES_MAX:
            raise LimitError(_TOO_LARGE)
        acl = tuple(Acl(*it) for it in entries)
        self._count(0, sum(len(it.id) + _ENTRY_BYTES for it in acl))
        return acl, Stat.unpack(stat)

    async def children(self, path: str) -> list[str]:
        names: list[str] = []

        def next_page(view: View) -> Steps[tuple[list[str], bytes, bool]]:
            return view.children(path, names[-1] if names else "", _PAGE_NAMES)

        has_more = True
        while has_more:
            await self._call.take_turn()
            page, _, has_more = await self._call.read(self._caller, next_page)
            self._count(len(page), len(page) * len(path) + sum(map(len, page)))
            names += page
        return names

    async def exists(self, path: str) -> bool:
        await self._call.take_turn()
        return self._call.view(self._caller).exists(path)

    async def lacks_admin(self, path: str) -> bool | None:
        if not await self.exists(path):
            return None
        return not await self._call.read(self._caller, lambda view: view.permissions(path)) & ADMIN

    async def write(self, request: rq.Multi) -> Reply:
        await self._call.take_turn()
        return await self._caller.write_one(request)


class _Plan(NamedTuple):
    acl: tuple[Acl, ...]
    """The new ACL as it will be stored."""
    survey: Survey
    effects: Effects
    fingerprint: str

    def kept(self, *, allow_open: bool) -> list[str]:
        """The descendants that are left alone for lack of consent."""
        return paths_of(needing_consent([self.effects.opened], allow_open=allow_open))

    def left_open(self, kept: list[str]) -> list[str]:
        """The descendants that stay more open than the new ACL if ``kept`` are left alone."""
        replaced = {path for path, it in self.survey.changed.items() if not it.retained} - set(kept)
        return [it for it in self.effects.more_open if it not in replaced]


def _fingerprint(acl: tuple[Acl, ...], survey: Survey) -> Steps[str]:
    digest = sha256(repr(acl).encode())
    for path, (_, stat, _) in sorted(survey.changed.items()):
        yield
        digest.update(repr((path, stat.czxid, stat.aversion)).encode())
    return digest.hexdigest()


async def _plan(call: Call, caller: Caller, write: rq.SetAcl) -> _Plan:
    """Raises CoordError."""
    checked = await check_write(call, caller, write)
    if len(checked.acl) > ENTRIES_MAX:
        raise LimitError(_TOO_LARGE)
    survey = await take_survey(_Tree(call, caller), write.path, [checked.acl])
    if write.path in survey.skipped_for(UNREADABLE):
        raise NoAuthError(f"you may not list the children of {write.path}")
    if survey.skipped.get(write.path) == EPHEMERAL:
        # The request names this znode, so it gets the ACL as it does without ``recursive``.
        del survey.skipped[write.path]
        survey.changed[write.path] = survey.unchangeable.pop(write.path)
    effects = await call.run(effects_of(survey, write.path, [checked.acl]))
    return _Plan(checked.acl, survey, effects, await call.run(_fingerprint(checked.acl, survey)))


def _some(paths: list[str]) -> dict[str, Any]:
    return {"count": len(paths), "paths": Items(paths)}


async def preview_subtree(call: Call, write: rq.SetAcl) -> dict[str, Any]:
    async with call.services.long_work, call.caller() as caller:
        plan = await _plan(call, caller, write)
    widened, opened, more_open, losses = plan.effects
    descendants = plan.survey.changed.keys() - {write.path}
    return {
        "fingerprint": plan.fingerprint,
        "more_open": _some(more_open),
        "restricted": _some(sorted(descendants.difference(widened.paths))),
        "following": _some(sorted(descendants.intersection(widened.paths) - set(opened.paths))),
        "opened": _some(opened.paths),
        "stays_open": _some(plan.left_open(plan.kept(allow_open=False))),
        "unchangeable": _some([it for it in more_open if it in plan.survey.unchangeable]),
        "losses": Items(
            {"acl": list(acl_fields(loss.acl)), "opened": loss.is_opened, **_some(paths)}
            for loss, paths in losses.items()
        ),
        "unreadable": _some(plan.survey.skipped_for(UNREADABLE)),
    }


async def set_subtree(call: Call, write: rq.SetAcl) -> dict[str, Any]:
    """Raises CoordError, which is not ``definite`` if some ACLs have been set."""
    refuse_sequence(call.request, "a recursive ACL change")
    previewed, may_open = call.query.text("fingerprint"), call.query.is_set("allow_open")
    if not previewed:
        raise BadArgumentsError("recursive needs the fingerprint from a dry_run")
    async with call.services.long_work, call.caller() as caller:
        plan = await _plan(call, caller, write)
        if plan.fingerprint != previewed:
            raise CompareError(f"nothing was changed: {write.path} has changed since the dry_run")
        kept, changed = plan.kept(allow_open=may_open), plan.survey.changed
        job = Job(plan.acl, {path: changed[path] for path in changed.keys() - kept})
        # Read the Stat first, because the new ACL may deny it to the caller.
        before = await caller.ask(rq.GetAcl(write.path, int(ReadLevel.STALE)))
        try:
            await job.run(_Tree(call, caller))
        except CoordError as error:
            raise _failure(job, error) from error
    last_path, last_stat = job.last
    revisions = format_spans(spans_of(job.written))
    undo = {"path": write.path, "revisions": revisions, "recursive": True, "allow_open": True}
    return {
        "path": write.path,
        "revision": job.written[-1] if job.written else before.revision,
        "stat": stat_fields(last_stat if last_path == write.path else before.body[1]),
        "changed": job.count,
        "revisions": revisions,
        "undo": undo if job.written else None,
        "new_children": _some(job.busy),
        "kept": _some(kept),
        "stays_open": _some(plan.left_open(kept)),
        "unreadable": _some(plan.survey.skipped_for(UNREADABLE)),
    }


def _failure(job: Job, error: CoordError) -> CoordError:
    if not job.written and is_conflict(error):
        return CompareError(f"nothing was changed: {reason_of(error)}")
    failure = without_transaction(error)
    if job.written:
        spans = format_spans(spans_of(job.written))
        failure.args = (
            f"stopped after setting {job.count:,} ACLs in revisions {spans}: {reason_of(error)}",
        )
        failure.definite = False
    return failure


_SOME: Final = obj({"count": COUNT, "paths": array(PATH)})
_UNREADABLE: Final = with_text(
    _SOME, "Descendants that you may not read. Their subtrees are skipped"
)
DESCENDANTS: Final = obj({
    "fingerprint": TEXT,
    "more_open": with_text(_SOME, "Descendants whose ACL grants what the new one does not"),
    "restricted": with_text(_SOME, "Descendants that get the new ACL, and become no more open"),
    "following": with_text(
        _SOME, "Descendants that were no stricter than the path, and become more open with it"
    ),
    "opened": with_text(
        _SOME, "Stricter descendants that the new ACL would open, and that need `allow_open`"
    ),
    "stays_open": with_text(_SOME, "Those in `more_open` that stay so without `allow_open`"),
    "unchangeable": with_text(
        _SOME, "Those in `more_open` that are ephemeral, or on which you lack the admin permission"
    ),
    "losses": with_text(
        array(obj({"acl": ACL, "opened": FLAG, **_SOME["properties"]})),
        "The access that descendants would no longer grant. With `opened`, that happens only with"
        " `allow_open`",
    ),
    "unreadable": _UNREADABLE,
})  # fmt: skip
APPLIED: Final = {
    "changed": COUNT,
    "revisions": with_text(TEXT, "The revisions written, which a revert can undo"),
    "new_children": with_text(_SOME, "Znodes that gained children during the change"),
    "undo": with_text(
        or_null(obj({"path": PATH, "revisions": TEXT, "recursive": FLAG, "allow_open": FLAG})),
        "The arguments of the revert that undoes the change",
    ),
    "kept": with_text(_SOME, "Descendants that keep their ACL because the new one would open them"),
    "stays_open": with_text(_SOME, "Descendants whose ACL still grants what the new one does not"),
    "unreadable": _UNREADABLE,
}
