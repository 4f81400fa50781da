"""Counts the znodes that a recursive delete would remove, so that it can be limited to those.

The server keeps nothing between the count and the delete. The count returns a fingerprint, which
consists of its revision and a digest. A znode was counted if it is no newer than that revision. The
digest stands in for the znodes whose stat, and thus whose age, the caller may not read. It also
covers the ACL versions, because a changed ACL can keep the caller from undoing the delete.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from aiohttp import web

from coord.model import requests as rq
from coord.model.acl import ADMIN, Acl, is_masked
from coord.model.errors import BadArgumentsError, CompareError, NoAuthError, NoNodeError
from coord.model.paths import RESERVED, ROOT, parent_of
from coord.model.steps import Steps
from coord.model.subtrees import Subtrees
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode, Stat
from coord.revert.deletes import can_refill
from coord.revert.past import EMPTY
from coord.revert.plan import skipped_after_delete
from coord.server.http.common.forms import stat_fields
from coord.server.http.common.json_chunks import Items
from coord.server.http.common.schemas import COUNT, PATH, STAT, TEXT, array, obj, with_text
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint

if TYPE_CHECKING:
    from coord.node.view.views import View
    from coord.server.http.backend.local_client import Caller

DELETED_MAX: Final = 10_000
"""The largest subtree, in znodes, that can be deleted with one request."""
_MARK_BYTES_MAX: Final = 1_024
"""A longer value does not mark a lock or an election, so it is not read."""
_FINGERPRINT: Final = re.compile(r"([0-9]{1,20})\.([0-9a-f]{16})")


@dataclass(frozen=True, slots=True)
class Census:
    """The znodes of a subtree."""

    stats: dict[str, Stat | None]
    """By path, children first. The stat is None if the caller may not read the znode."""
    revision: int
    """The revision before the walk. It cannot have missed a znode that is no newer than this."""
    newest: int
    """The latest creation revision among ``stats``."""
    digest: str

    @property
    def fingerprint(self) -> str:
        return f"{self.revision}.{self.digest}"

    def was_counted(self, fingerprint: str) -> bool:
        """Whether the count with this fingerprint included all these znodes, with their ACLs."""
        match = _FINGERPRINT.fullmatch(fingerprint)
        if match is None:
            raise BadArgumentsError("fingerprint must be one from GET /v1/deletable/{path}")
        return self.newest <= int(match[1]) and self.digest == match[2]


def check_root(path: str) -> None:
    if path == ROOT or path in RESERVED:
        raise BadArgumentsError(f"{path} cannot be deleted; delete its children one by one")


def uncounted(path: str) -> str:
    return f"the znodes of {path} or their ACLs have changed since they were counted"


async def take_census(call: Call, caller: Caller, root: str) -> Census:
    """Raises CoordError if the subtree is missing, too large, or may not be deleted."""
    revision = call.node.views.revision
    return await call.read(caller, lambda view: _census(view, root, revision))


def _census(view: View, root: str, revision: int) -> Steps[Census]:
    stats: dict[str, Stat | None] = {}
    for path in (yield from view.deletable(root, DELETED_MAX)):
        packed = yield from view.stat(path)
        if packed or view.exists(path):
            stats[path] = Stat.unpack(packed) if packed else None
    if root not in stats:
        raise NoNodeError(root)
    newest, digest = 0, sha256()
    for path, stat in stats.items():
        yield from view.spend(1)
        if stat:
            newest = max(newest, stat.czxid)
            # Most ACLs are never set. Leaving those out lets other clients delete their znodes.
            if stat.aversion:
                digest.update(f"{path}\0{stat.czxid}:{stat.aversion},".encode())
        else:
            # Creating a znode changes its parent's pzxid. The path is left out, because a digest
            # would confirm a guess at a hidden name.
            parent = stats.get(parent_of(path))
            digest.update(f"{parent and parent.pzxid},".encode())
    if "create_children" not in (yield from view.actions(parent_of(root))):
        digest.update(b"cannot be recreated")
    return Census(stats, revision, newest, digest.hexdigest()[:16])


def has_same_acls(view: View, counted: Census, paths: list[str]) -> Steps[bool]:
    """Whether no ACL of ``paths`` has changed since the census, as far as the caller can see."""
    for path in paths:
        if before := counted.stats[path]:
            packed = yield from view.stat(path)
            if Stat.unpack(packed).aversion != before.aversion if packed else view.exists(path):
                return False
    return True


async def _protected(call: Call, caller: Caller, census: Census, root: str) -> list[str]:
    """The tops of the subtrees that the caller could not restore. It may list their parents."""
    refilled = set()
    for path, stat in census.stats.items():
        await call.take_turn()
        if not (stat and stat.ephemeral_owner):
            refilled.add(parent_of(path))
    above = await call.read(caller, lambda view: view.actions(parent_of(root)))
    if parent_of(root) in refilled and "create_children" not in above:
        return [root]
    tops: list[str] = []
    covered: set[str] = set()
    for path, stat in reversed(census.stats.items()):
        await call.take_turn()
        if parent_of(path) in covered:
            covered.add(path)
        elif stat is None or (
            not stat.ephemeral_owner and await _is_barred(call, caller, path, path in refilled)
        ):
            covered.add(path)
            tops.append(path)
    return tops


async def _is_barred(call: Call, caller: Caller, path: str, has_children: bool) -> bool:
    """Whether a znode's ACL keeps the caller from creating its children, or has password hashes
    that are hidden from the caller."""
    granted = await call.read(caller, lambda view: view.permissions(path))
    if has_children and not can_refill(granted):
        return True
    if granted & ADMIN:
        return False
    try:
        entries = (await caller.ask(rq.GetAcl(path, int(ReadLevel.STALE)))).body[0]
    except (NoNodeError, NoAuthError):  # The znode has changed since the walk.
        return False
    return any(is_masked(Acl(*it)) for it in entries)


def _skipped(call: Call, view: View, census: Census, root: str, left: Subtrees) -> Steps[list[str]]:
    """The tops of the subtrees that a restore skips, apart from those in ``left``."""
    states = {}
    for path, stat in census.stats.items():
        yield from view.spend(1)
        # This state stands in for a znode whose value is not read.
        is_ephemeral = stat and stat.ephemeral_owner
        mode = CreateMode.EPHEMERAL if is_ephemeral else CreateMode.PERSISTENT
        states[path] = EMPTY._replace(data=b"?", mode=mode)
        if not stat or stat.data_length > _MARK_BYTES_MAX or left.top_of(path):
            continue
        found = yield from view.get(path)
        if found and (kind := call.node.views.type_of(path, found[1])):
            states[path] = EMPTY._replace(data=found[0], mode=kind[0], ttl_ms=kind[1])
    return (yield from skipped_after_delete(states, root))


async def count(call: Call) -> web.StreamResponse:
    path, earlier = call.path, call.query.text("fingerprint")
    check_root(path)
    async with call.services.long_work, call.caller() as caller:
        reply = await caller.ask(rq.Exists(path, False, int(ReadLevel.LINEARIZABLE)))
        census = await take_census(call, caller, path)
        if earlier and not census.was_counted(earlier):
            raise CompareError(uncounted(path))
        protected = await _protected(call, caller, census, path)
        left = Subtrees(protected)
        skipped = await call.read(caller, lambda view: _skipped(call, view, census, path, left))
    return answer({
        "path": path,
        "stat": stat_fields(reply.body[0]),
        "count": len(census.stats),
        "fingerprint": census.fingerprint,
        "protected": {"count": len(protected), "paths": Items(protected)},
        "skipped": {"count": len(skipped), "paths": Items(skipped)},
    })  # fmt: skip


ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/deletable/{path}",
        count,
        "Count the znodes that a recursive delete would remove",
        obj({
            "path": PATH,
            "stat": STAT,
            "count": COUNT,
            "fingerprint": TEXT,
            "protected": with_text(
                obj({"count": COUNT, "paths": array(PATH)}),
                "Znodes that you could not restore, because you may not read them or the password"
                " hashes in their ACLs, or may not create them or their children. Their"
                " descendants are not listed",
            ),
            "skipped": with_text(
                obj({"count": COUNT, "paths": array(PATH)}),
                "Znodes that a restore skips with their descendants, such as locks and elections."
                " Ephemeral znodes are not listed",
            ),
        }),
        query={"fingerprint": TEXT},
        notes="Pass the `fingerprint` to the delete, so that it removes only these znodes. Given"
        " an earlier `fingerprint`, this route fails with 412 if that delete would.",
    ),
)  # fmt: skip
