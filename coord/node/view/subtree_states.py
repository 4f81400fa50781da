"""Lists the current znodes of a subtree, for commands such as ``coord revert --from``.

Each znode is listed with its type and the client's permissions. The listing is not a snapshot, so a
revert makes its writes conditional on the state that was listed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model import authorization
from coord.model.acl import ADMIN, CREATE, DELETE, LOADED_AT_ONCE, READ, WRITE, Acl
from coord.model.errors import BadArgumentsError, NoAuthError
from coord.model.limits import DATA_BYTES_MAX, MIB
from coord.model.paths import ROOT, join, parent_of
from coord.model.steps import Steps
from coord.model.subtrees import Subtrees
from coord.model.znode import STAT_BYTES
from coord.store.tables.znode_record import STAT_AT, STAT_END, Node, acl_of, type_of

if TYPE_CHECKING:
    from coord.node.view.checks import Checks

LISTED_MAX: Final = 200
PAGE_BYTES: Final = MIB


def current_states(
    checks: Checks, root: str, after: str, recursive: bool, excluded: Subtrees
) -> Steps[dict[str, Any]]:
    """A page of the znodes that follow the path ``after``. The first page also has the nearest
    existing ancestor of ``root``. Raises NoAuthError if it must list an unreadable non-ephemeral
    znode at or below ``root``. For an ``excluded`` subtree, only its top path is reported."""
    authorization.require_role(root, READ, checks.who)
    states: dict[str, dict[str, Any]] = {}
    if after:
        top = excluded.top_of(after)
        yield from _check_cursor(checks, root, parent_of(top) if top else after)
    elif root != ROOT:
        parent = yield from _nearest_ancestor(checks, root)
        if state := (yield from _state(checks, parent)):
            states[parent] = {**state, "acl": ()}
    listed, more = checks.tree.reader.records(
        root, after, LISTED_MAX if recursive else 1, lambda path: not excluded.top_of(path)
    )
    skipped: list[str] = []
    page: dict[str, Any] = {"states": states, **({"excluded": skipped} if excluded.tops else {})}
    if authorization.acl_allows(root, (), ADMIN, checks.who):
        page["overrides_acls"] = True
    size = 0
    for path, record in listed:
        if size >= PAGE_BYTES:
            return {**page, "next": after}
        if excluded.top_of(path):
            skipped.append(path)
            after = path
            continue
        after, state = path, (yield from _state(checks, path))
        if state is None:
            continue
        if not (state["perms"] & READ or Node.of(record).owner):
            # Naming the path is safe, because it is ``root`` or a child of a readable znode.
            raise NoAuthError(f"the ACL of {path} does not allow reading it")
        states[path] = state
        size += len(record) + len(state["data"] or b"")
    return {**page, "next": after if more and recursive else None}


def _check_cursor(checks: Checks, root: str, after: str) -> Steps[None]:
    """Reject a cursor that leads into a znode whose children the client may not list."""
    if after != root and not after.startswith(join(root, "")):
        raise BadArgumentsError("after must be in the subtree")
    exists = checks.tree.reader.stat(after) is not None
    path = after if exists else (yield from _nearest_ancestor(checks, after))
    while len(path) >= len(root):
        yield
        yield from checks.acl(path)
        record = checks.tree.reader.record(path)
        if record and not (Node.of(record).owner or checks.may_read(path)):
            raise NoAuthError(f"an ACL at or below {root} does not allow reading")
        if path == root:
            break
        path = parent_of(path)


def _nearest_ancestor(checks: Checks, path: str) -> Steps[str]:
    """Find the nearest existing ancestor. Searching down from the root limits the work to the
    tree's depth, however long ``path`` is."""
    found, end = ROOT, 0
    while (end := path.find("/", end + 1)) > 0 and checks.tree.reader.stat(path[:end]):
        found = path[:end]
        yield
    return found


def _state(checks: Checks, path: str) -> Steps[dict[str, Any] | None]:
    """Return a znode's state, or None if it is missing. For an unreadable znode, reveal only the
    client's permissions and whether the znode is ephemeral."""
    yield
    yield from checks.acl(path)
    record, who = checks.tree.reader.record(path), checks.who
    if record is None:
        return None
    acl, (mode, ttl_ms) = acl_of(record), type_of(record)
    granted = sum(it for it in (READ, WRITE, ADMIN) if authorization.allows(path, acl, it, who))
    # CREATE and DELETE concern this znode's children. Roles are checked against the child's path,
    # so check only the ACL here.
    granted += sum(it for it in (CREATE, DELETE) if authorization.acl_allows(path, acl, it, who))
    if not granted & READ:
        hidden = {"data": None, "acl": (), "stat": bytes(STAT_BYTES), "ttl_ms": 0}
        return {**hidden, "mode": int(mode) if mode.is_ephemeral else 0, "perms": granted}
    found = checks.tree.reader.get(path) if Node.of(record).data_length <= DATA_BYTES_MAX else None
    visible: list[Acl] = []
    for part in authorization.visible_parts(path, acl, who, LOADED_AT_ONCE):
        if visible:
            yield
        visible += part
    return {
        "data": found[0] if found else None,
        "acl": tuple(visible),
        "stat": record[STAT_AT:STAT_END],
        "mode": int(mode),
        "ttl_ms": ttl_ms,
        "perms": granted,
    }
