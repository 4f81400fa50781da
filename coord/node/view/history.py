"""Lists the changes of one znode."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any, Final

from coord.model import authorization
from coord.model.acl import ADMIN, LOADED_AT_ONCE, READ, UNPACED_BYTES_MAX, Acl, unpack
from coord.model.errors import CompactedError, LimitError, NoAuthError, NoNodeError
from coord.model.limits import KIB
from coord.model.steps import Steps
from coord.node.gateway.auth.identity import user_names
from coord.store.query.history import history_of, page_start

if TYPE_CHECKING:
    from coord.node.view.checks import Checks

HISTORY_READ_BYTES_MAX: Final = 2_048 * KIB
"""A page of history ends once it has read more than this many bytes from spilled journal rows,
which are the rows with many or large changes."""
HISTORY_BYTES_MAX: Final = 512 * KIB
"""The size limit for a page of history, counting values and identities. The revision that exceeds
the limit is the last one on the page."""
HISTORY_ACL_BYTES_MAX: Final = 8 * HISTORY_BYTES_MAX
"""The size limit for the encoded ACLs of a page of history. ``_page`` does not decode long ACLs, so
it cannot count their identities towards HISTORY_BYTES_MAX and needs this separate limit."""


def history_start(checks: Checks, path: str, before: int) -> Steps[int]:
    """Return the oldest revision at or after ``before`` that changed the znode.

    Passing the result to ``history_page`` in place of ``before`` gives the same page, and saves the
    search for the page's start. ``before`` is returned unchanged if no such revision is found or
    the znode's ACL denies reading. Raises BadArgumentsError, NoAuthError.
    """
    authorization.require_role(path, READ, checks.who)
    if not (yield from checks.decide(path)):
        return before
    head = checks.tree.reader.last_revision(path)
    return (yield from page_start(checks.journal, path, head, before))


def history_page(
    checks: Checks, path: str, before: int | None, limit: int, *, with_acls: bool
) -> Steps[tuple[list[dict[str, Any]], int]]:
    """Return a page of a znode's history, and the ``before`` of the next page or 0 at the end.

    The page covers the newest ``limit`` changes before revision ``before``, or fewer if they are
    large, but never splits a revision. Rows that the client may not read are left out, and so are
    the password hashes of the writers. Raises NoNodeError, NoAuthError, BadArgumentsError.
    """
    tree, who = checks.tree, checks.who
    authorization.require_role(path, READ, who)
    latest = yield from checks.acl(path, or_last=True)
    exists = tree.reader.stat(path) is not None
    if not authorization.allows(path, unpack(latest or b""), READ, who):
        if not exists:
            return [], 0
        raise NoAuthError(f"the ACL of {path} does not allow reading its history")
    # An old ACL's password hashes are shown only if the client has ADMIN under both that ACL and
    # the latest one, as in ``visible_acl``. The latest ACL is checked now, because the tree can
    # change during the next ``yield``.
    is_admin = authorization.allows(path, () if latest is None else unpack(latest), ADMIN, who)
    head = tree.reader.last_revision(path)
    past = history_of(checks.journal, path, head, before, HISTORY_READ_BYTES_MAX)
    found, following = yield from _page(past, limit, lambda: tree.reader.floor)
    if not found and not exists:
        raise NoNodeError(f"{path} does not exist and has no retained history")
    allowed: list[dict[str, Any]] = []
    size = revision = 0
    for row in found:  # There can be far more than ``limit``, because a transaction is not split.
        if size > HISTORY_BYTES_MAX and row["revision"] != revision:
            return allowed, revision
        packed, revision = row.pop("acl"), row["revision"]
        yield from checks.spend(1 + (len(packed) >> 8) + len(row["who"] or ()) // 8)
        is_readable = yield from checks.allows(path, packed)
        acl = unpack(packed)
        size += len(row["data"] or b"") + _id_bytes(acl)
        if is_readable:
            allowed.append(row)
            row["who"] = row["who"] and user_names(row["who"])
            if with_acls:
                is_whole = is_admin and authorization.allows(path, acl, ADMIN, who)
                row["acl"] = acl if is_whole else (yield from _redacted(acl))
    return allowed, following


def _page(
    past: Iterator[dict[str, Any] | None], limit: int, floor: Callable[[], int]
) -> Generator[None, None, tuple[list[dict[str, Any]], int]]:
    """Return a page of rows, and the ``before`` of the next page or 0 at the end.

    All changes that one revision made to the path are on one page. ACLs stay encoded, so the
    identities in long ACLs do not count towards the page's size here. ``history_page`` counts them
    later and may shorten the page.
    """
    rows: list[dict[str, Any]] = []
    size = acl_bytes = 0
    try:
        for row in past:
            if row is None:
                yield
                continue
            is_large = size > HISTORY_BYTES_MAX or acl_bytes > HISTORY_ACL_BYTES_MAX
            if (len(rows) >= limit or is_large) and row["revision"] != rows[-1]["revision"]:
                return rows, rows[-1]["revision"]
            rows.append(row)
            size += len(row["data"] or b"") + sum(len(it[1]) for it in row["who"] or ())
            acl_bytes += len(row["acl"])
            if not is_large and len(row["acl"]) <= UNPACED_BYTES_MAX:
                size += _id_bytes(unpack(row["acl"]))
    except LimitError:
        return rows, rows[-1]["revision"]
    except CompactedError:
        trimmed = floor()
        return [it for it in rows if it["revision"] > trimmed], 0
    return rows, 0


def _id_bytes(acl: tuple[Acl, ...]) -> int:
    return sum(len(entry.id) for entry in acl)


def _redacted(acl: tuple[Acl, ...]) -> Generator[None, None, tuple[Acl, ...]]:
    entries: list[Acl] = []
    for at in range(0, len(acl), LOADED_AT_ONCE):
        if at:
            yield
        entries += authorization.redacted(acl[at : at + LOADED_AT_ONCE])
    return tuple(entries)
