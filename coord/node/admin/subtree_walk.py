"""Walks a subtree one page at a time, visiting only znodes that the client could find by listing.

The walk starts at the requested path. If the client's roles do not cover that path, it starts at
the paths below it that they do cover. It skips the descendants of a znode that the client may not
read, so cursors and counts reveal nothing about them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from coord.model import authorization
from coord.model.acl import READ
from coord.model.errors import BadArgumentsError
from coord.model.paths import check_path, is_inside, join
from coord.model.steps import Steps
from coord.model.znode import Stat

if TYPE_CHECKING:
    from coord.store.query.reader import TreeReader


def cursor_of(arguments: dict[str, Any], root: str) -> str:
    """Return the request's argument ``after``, the path at which the previous page ended, or "" for
    the first page. Raises BadArgumentsError."""
    after = arguments.get("after", "")
    if type(after) is not str or (after and not is_inside(after, root)):
        raise BadArgumentsError(f"after must be a path in the subtree {root}")
    if after:
        check_path(after)
    return after


def roots_of(
    reader: Callable[[], TreeReader], path: str, who: authorization.Who
) -> Steps[list[str]]:
    """Return the paths at which a walk starts: ``path`` if the client's roles cover it, and
    otherwise the paths below it that the roles grant access to. Raises NoAuthError."""
    if authorization.leads_to_grant(path, who):
        # These paths need no check for READ, because every grant on a path other than / gives it.
        return authorization.grants_below(path, who)
    authorization.require_role(path, READ, who)
    yield from reader().load_acl(path)
    if found := reader().acl(path):
        authorization.require_acl(path, found[0], READ, who)
    return [path]


class SubtreeWalk:
    """A depth-first walk of the sorted ``roots``, which pauses after every ``step`` znodes. It
    leaves out the descendants of a znode for which ``skip`` is true."""

    def __init__(
        self,
        reader: Callable[[], TreeReader],
        roots: list[str],
        who: authorization.Who,
        step: int,
        skip: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._reader = reader
        self._roots = roots
        self._who = who
        self._step = step
        self._skip = skip
        self._decided: dict[str, tuple[tuple[int, int] | None, bool]] = {}
        """For each path, the (czxid, aversion) of the ACL that was checked, and whether that ACL
        lets the client read the znode."""

    def page(self, after: str, visit: Callable[[str, bytes], Steps[bool]]) -> Steps[str | None]:
        """Visit the znodes that follow ``after`` until ``visit`` returns True, and return the next
        page's ``after``, or None at the end.

        ``visit`` gets the path and the current record of a znode, even if the client may not read
        that znode. An ``after`` outside the roots restarts the walk from the beginning.
        """
        roots = self._roots
        start = next((at for at, it in enumerate(roots) if after and is_inside(after, it)), None)
        if start is None:
            after = ""
        for root in roots[start:]:
            more = True
            while more:
                yield from self._decide_ancestors(root, after)
                revision = self._reader().revision
                found, more = self._reader().records(root, after, self._step, self._may_enter)
                for path, listed in found:
                    after, tree = path, self._reader()
                    record = listed if tree.revision == revision else tree.record(path)
                    if record is not None and (yield from visit(path, record)):
                        is_last = not more and root == roots[-1] and path == found[-1][0]
                        return None if is_last else after
                yield
            after = ""
        return None

    def _decide_ancestors(self, path: str, after: str) -> Steps[None]:
        """Check the ACLs from ``path`` down to ``after`` in steps, and cache the decisions.

        To resume at ``after``, the walk must know whether the client may read each of these znodes,
        and at that point it cannot yield to load an ACL. Loading the ACLs in advance is not enough,
        because the ACL cache may be too small for all of them. Each is therefore checked as soon as
        it is loaded.
        """
        for name in [*after[len(path) :].lstrip("/").split("/"), ""]:
            packed = self._reader().packed_acl(path)
            if packed is None:
                return
            if packed and self._decision(path) is None:
                yield from self._reader().acl_loader.load(packed)
                self._decided[path] = self._acl_version(path), self._may_read(path)
            if not name or (packed and not self._decided[path][1]):
                return
            path = join(path, name)

    def _may_enter(self, path: str) -> bool:
        return self._may_read(path) and not self._skip(path)

    def _may_read(self, path: str) -> bool:
        known = self._decision(path)
        return authorization.may_read(self._reader(), path, self._who) if known is None else known

    def _decision(self, path: str) -> bool | None:
        decided = self._decided.get(path)
        return decided[1] if decided and decided[0] == self._acl_version(path) else None

    def _acl_version(self, path: str) -> tuple[int, int] | None:
        packed = self._reader().stat(path)
        if packed is None:
            return None
        stat = Stat.unpack(packed)
        return stat.czxid, stat.aversion
