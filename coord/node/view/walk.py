"""Walks a subtree one page at a time, visiting only znodes that the client could find by listing.

The walk starts at the requested path. If the client's roles do not cover that path, the walk starts
at the granted paths below it. The descendants of an unreadable znode are skipped, so cursors and
counts reveal nothing about them. These rules do not apply to ``deletable``.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import TYPE_CHECKING, Final

from coord.model import authorization
from coord.model.acl import DELETE, READ, unpack
from coord.model.errors import (
    BadArgumentsError,
    LimitError,
    NoAuthError,
    NoNodeError,
    TransactionError,
)
from coord.model.paths import check_path, is_inside, join, name_of, parent_of
from coord.model.steps import Steps
from coord.model.work_queues import QUEUE_MARK
from coord.model.znode import Stat
from coord.node.view.checks import LOOKUP_WORK, STEP_WORK, Checks
from coord.store.tables.znode_record import STAT_AT, STAT_END, Node, packed_acl_of

if TYPE_CHECKING:
    from coord.store.query.reader import TreeReader

_DELETABLE_AT_ONCE: Final = 500

Visit = Callable[[str, bytes | None], Steps[bool]]
"""A callback that takes a znode's path and packed Stat, and returns whether the page is full. The
Stat is None if the znode is unreadable, or if its value's length is not in the ``mark_bytes`` given
to ``walk_stats``."""


def walk_stats(
    checks: Checks, root: str, after: object, visit: Visit, mark_bytes: Container[int] | None
) -> Steps[tuple[str | None, bool]]:
    """Visit the znodes that follow the path ``after``. Return a pair: the next page's ``after``
    (None at the end), and whether the client's roles cover only parts of the subtree.

    A search for recipes passes ``mark_bytes``, the possible lengths of a recipe's marker value.
    A znode whose value has another length gets no Stat, which saves loading its ACL. Such a search
    also skips the items and dead letters of work queues.
    """
    start, roots = cursor_of(after, root), (yield from roots_of(checks, root))
    if roots == [root] and checks.tree.reader.stat(root) is None:
        raise NoNodeError(f"znode {root} does not exist")

    def checked(path: str, record: bytes) -> Steps[bool]:
        is_shown = mark_bytes is None or Node.of(record).data_length in mark_bytes
        # The open ACL (b"") needs no check: ``roots_of`` checked the roles.
        if is_shown and (packed := packed_acl_of(record)):
            is_shown = yield from checks.allows(path, packed)
        return (yield from visit(path, record[STAT_AT:STAT_END] if is_shown else None))

    skip = None if mark_bytes is None else _is_backlog
    return (yield from walk_records(checks, roots, start, checked, skip)), roots != [root]


def cursor_of(after: object, root: str) -> str:
    """Return the request's argument ``after``, the path at which the previous page ended, or "" for
    the first page. Raises BadArgumentsError."""
    if type(after) is not str or (after and not is_inside(after, root)):
        raise BadArgumentsError(f"after must be a path in the subtree {root}")
    if after:
        check_path(after)
    return after


def roots_of(checks: Checks, path: str) -> Steps[list[str]]:
    """Return the paths at which a walk starts: ``path`` if the client's roles cover it, and
    otherwise the paths below it that the roles grant access to. Raises NoAuthError."""
    if authorization.leads_to_grant(path, checks.who):
        # No role check is needed, because every grant on a path other than / includes READ.
        return authorization.grants_below(path, checks.who)
    authorization.require_role(path, READ, checks.who)
    packed = yield from checks.acl(path)
    authorization.require_acl(path, unpack(packed or b""), READ, checks.who)
    return [path]


def walk_records(
    checks: Checks,
    roots: list[str],
    after: str,
    visit: Callable[[str, bytes], Steps[bool]],
    skip: Callable[[TreeReader, str], bool] | None = None,
) -> Steps[str | None]:
    """Walk the sorted ``roots`` depth first, resuming after the path ``after``. Stop when ``visit``
    returns True. Return the next page's ``after``, or None at the end.

    ``visit`` gets the path and the current record of a znode, even if the client may not read that
    znode. An ``after`` outside the roots restarts the walk from the beginning. A znode's
    descendants are left out if it is unreadable or ``skip`` is true for it.
    """
    tree = checks.tree

    def may_enter(path: str) -> bool:
        return checks.may_read(path) and not (skip and skip(tree.reader, path))

    start = next((at for at, it in enumerate(roots) if after and is_inside(after, it)), None)
    if start is None:
        after = ""
    for root in roots[start:]:
        more = True
        while more:
            yield from _decide_ancestors(checks, root, after)
            revision = tree.reader.revision
            found, more = tree.reader.records(root, after, STEP_WORK, may_enter)
            checks.work += len(found)
            for path, listed in found:
                after = path
                record = listed if tree.reader.revision == revision else tree.reader.record(path)
                if record is not None and (yield from visit(path, record)):
                    is_last = not more and root == roots[-1] and path == found[-1][0]
                    return None if is_last else after
            yield
        after = ""
    return None


def _decide_ancestors(checks: Checks, path: str, after: str) -> Steps[None]:
    """Check the ACLs from ``path`` down to ``after`` in steps.

    To resume at ``after``, the walk must know whether the client may read each of these znodes, and
    at that point it cannot yield to load an ACL.
    """
    for name in [*after[len(path) :].lstrip("/").split("/"), ""]:
        packed = checks.tree.reader.packed_acl(path)
        if packed is None or (packed and not (yield from checks.decide(path))) or not name:
            return
        path = join(path, name)


def _is_backlog(reader: TreeReader, path: str) -> bool:
    """Whether the znode holds a work queue's items or dead letters, which are many and never
    recipes."""
    if name_of(path) not in ("items", "dead"):
        return False
    queue = parent_of(path)
    stat = reader.stat(queue)
    found = reader.get(queue) if stat and Stat.unpack(stat).data_length == len(QUEUE_MARK) else None
    return found is not None and found[0] == QUEUE_MARK


def deletable(checks: Checks, root: str, znodes_max: int) -> Steps[list[str]]:
    """List a subtree's paths, children before parents. Raises CoordError.

    The ACL of each znode with children must grant DELETE, but need not grant READ. DELETE is
    checked here in advance, because the error of a refused delete could name a znode that the
    client may not list.
    """
    # Skip this check if the roles cover only paths below ``root``. The delete of ``root`` is then
    # refused anyway.
    if not authorization.leads_to_grant(root, checks.who):
        authorization.require_role(root, READ, checks.who)
    found: list[str] = []
    after, more = "", True
    while more:
        yield
        page, more = checks.tree.reader.look(root, after, _DELETABLE_AT_ONCE)
        checks.work += len(page)
        for parent in dict.fromkeys(parent_of(below) for below, _ in page if below != root):
            checks.work += LOOKUP_WORK
            if (packed := (yield from checks.acl(parent))) is None:
                more = True  # The parent was deleted during a yield, so list this page again.
                break
            if not authorization.allows(parent, unpack(packed), DELETE, checks.who):
                error = TransactionError(
                    f"an ACL at or below {root} does not allow deleting children"
                )
                error.results = (NoAuthError.code,)
                raise error
        else:
            found += [below for below, _ in page]
            if not found:
                raise NoNodeError(f"znode {root} does not exist")
            if len(found) > znodes_max:
                raise LimitError(
                    f"cannot delete {root}: the subtree has more than {znodes_max} znodes"
                )
            after = found[-1]
    found.reverse()
    return found
