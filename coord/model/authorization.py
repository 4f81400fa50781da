"""Every access decision of the server: the three protocols and apply all call this module.

``who`` is the caller's identities, including that of its address. All ACL rules reduce to
``allows``. Hot paths (reads, apply) skip the call for a znode with the open ACL.

``require`` runs during apply. Its verdict and its message are replicated state, so neither may
change for an existing log entry without a new feature level.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Protocol

from coord.model import requests as rq
from coord.model.acl import ADMIN, CREATE, OPEN, READ, SUPER, Acl, Identity, permits, unpack
from coord.model.errors import NoAuthError
from coord.model.events import ChangeKind, WatchEvent
from coord.model.limits import PATH_BYTES_MAX
from coord.model.networks import is_loopback
from coord.model.paths import QUOTA, ROOT, join, parent_of

Who = tuple[Identity, ...]

DELETED_LOOKUPS_MAX: Final = 20
"""Finding the last ACL of a deleted znode may take milliseconds."""
QUOTA_SLICE: Final = 500
"""Znodes examined between two pauses of a quota check."""
QUOTA_PREFIX: Final = QUOTA + "/"
_QUOTA_RECORD: Final = re.compile(r"(.+?)/zookeeper_(?:limits|stats)(?:/|\Z)")
_CHILDREN: Final = int(ChangeKind.CHILDREN)


class TreeView(Protocol):
    """The part of the tree that decisions depend on."""

    def acl(self, path: str) -> tuple[tuple[Acl, ...], bytes] | None:
        """(ACL, packed Stat) of an existing znode."""

    def last_acl(self, path: str) -> tuple[Acl, ...] | None:
        """The current ACL, or the final one of a deleted znode that history retains."""

    def look(self, path: str, after: str, limit: int) -> tuple[list[tuple[str, bytes]], bool]:
        """A page of (path, packed Stat) of a subtree, and whether more follow."""


# --- one ACL ------------------------------------------------------------------------------------


def allows(path: str, acl: tuple[Acl, ...], wanted: int, who: Who) -> bool:
    """Whether the caller holds any of the ``wanted`` permissions on ``path`` under ``acl``."""
    del path  # ACLs are not inherited, so a znode's position does not matter.
    return permits(acl, wanted, who)


def require(path: str, acl: tuple[Acl, ...], wanted: int, who: Who) -> None:
    """Raise NoAuthError unless ``allows``."""
    if not allows(path, acl, wanted, who):
        raise NoAuthError(f"the ACL of {path} does not allow this")


def visible_acl(tree: TreeView, path: str, acl: tuple[Acl, ...], who: Who) -> tuple[Acl, ...]:
    """A current or former ACL. Password hashes need ADMIN under both it and the latest ACL."""
    if allows(path, acl, ADMIN, who) and allows(path, tree.last_acl(path) or (), ADMIN, who):
        return acl
    return redacted(acl)


def redacted(acl: tuple[Acl, ...]) -> tuple[Acl, ...]:
    """The ACL without password hashes."""
    return tuple(
        entry._replace(id=f"{entry.id.partition(':')[0]}:x") if entry.scheme == "digest" else entry
        for entry in acl
    )


# --- the operator -------------------------------------------------------------------------------


def is_superuser(who: Who) -> bool:
    """Whether the caller passes every ACL."""
    return SUPER in who


def require_operator(who: Who, address: str, super_digest: str) -> None:
    """Operations that no ACL governs need the superuser or, if none is configured, a loopback
    ``address`` ("host:port"). Raises NoAuthError."""
    if is_superuser(who):
        return
    if super_digest:
        raise NoAuthError(
            "permission denied: authenticate as the superuser set in "
            "zookeeper.super_digest (coord: --auth-file or --auth-user)"
        )
    if not is_loopback(address.rpartition(":")[0]):
        raise NoAuthError(
            "permission denied: no superuser is configured. Run this on the server's host, "
            "or set zookeeper.super_digest on every server to the output of `coord acl "
            "digest USER` and authenticate as USER (coord: --auth-file or --auth-user)"
        )


def session_viewer(who: Who, address: str, super_digest: str) -> Who:
    """The identities that filter the paths in session reports: the operator sees every path."""
    try:
        require_operator(who, address, super_digest)
    except NoAuthError:
        return who
    return (SUPER,)


# --- the current tree ---------------------------------------------------------------------------


def may(tree: TreeView, path: str, wanted: int, who: Who) -> bool:
    """``allows`` under the znode's current ACL. A missing znode has nothing to protect."""
    found = tree.acl(path)
    return found is None or allows(path, found[0], wanted, who)


def may_read(tree: TreeView, path: str, who: Who) -> bool:
    """Whether the caller may see the znode's value, Stat and child names."""
    return may(tree, path, READ, who)


def visible_paths(tree: TreeView, paths: Sequence[str], who: Who) -> list[str]:
    """The paths that the caller could find by listing, starting from the root or from an ancestor
    whose READ permission is not public. At most DELETED_LOOKUPS_MAX deleted ancestors count."""
    if is_superuser(who):
        return list(paths)
    listable: dict[str, bool] = {}
    deleted = 0
    for path in paths:
        at = parent_of(path)
        chain: list[str] = []
        while at not in listable:
            exists = tree.acl(at) is not None
            deleted += not exists
            acl = tree.last_acl(at) if exists or deleted <= DELETED_LOOKUPS_MAX else None
            if acl is None or not allows(at, acl, READ, who):
                listable[at] = False
            elif at == ROOT or not allows(at, acl, READ, ()):
                listable[at] = True
            else:
                chain.append(at)
                at = parent_of(at)
        listable.update(dict.fromkeys(chain, listable[at]))
    return [path for path in paths if path == ROOT or listable[parent_of(path)]]


# --- history and watches ------------------------------------------------------------------------


class HistoryAccess:
    """Decisions on events and former states. It caches ACLs, so it is valid at one revision."""

    def __init__(self, tree: TreeView) -> None:
        self._tree = tree
        self._acls: dict[str, tuple[Acl, ...] | None] = {}

    def may_read(self, path: str, who: Who) -> bool:
        """READ under the latest ACL: deleting a protected znode does not publish its history."""
        acl = self._latest(path)
        return acl is None or allows(path, acl, READ, who)

    def may_read_former(self, path: str, acl: tuple[Acl, ...], who: Who) -> bool:
        """A former state needs READ under ``acl``, which it had then, and under the latest ACL."""
        return allows(path, acl, READ, who) and self.may_read(path, who)

    def may_receive(self, event: WatchEvent, who: Who) -> bool:
        """A live event needs READ on the changed znode; a CHILDREN event, on the parent."""
        if event.kind == _CHILDREN:
            return allows(event.path, self._latest(event.path) or (), READ, who)
        packed = event.change.acl
        return not packed or allows(event.path, unpack(packed), READ, who)

    def may_replay(self, event: WatchEvent, who: Who) -> bool:
        """A replayed event is history, so the latest ACL applies too."""
        return self.may_receive(event, who) and self.may_read(event.path, who)

    def _latest(self, path: str) -> tuple[Acl, ...] | None:
        if path not in self._acls:
            self._acls[path] = self._tree.last_acl(path)
        return self._acls[path]


# --- error messages -----------------------------------------------------------------------------

_REVEALING: Final = tuple(
    (re.compile(rf"([^/]*)(/.*) {ending}"), replacement)
    for ending, replacement in (
        (r"has version -?\d+, not -?\d+", "has another version"),
        (r"has \d+ children", "has children"),
        (r"was granted again as \d+ after token \d+", "is not held with this token"),
        (r"would hold \w+=-?\d+, its hard limit is \d+", "would exceed its hard quota"),
    )
)


def visible_error(tree: TreeView, message: str, who: Who) -> str:
    """The message of a failed write, without figures about a znode that the caller may not read.

    Apply cannot leave them out: its messages are stored, and must be equal on every replica.
    """
    if len(message) > 2 * PATH_BYTES_MAX:  # Only a failed compare, which quotes its operand.
        return message
    for pattern, replacement in _REVEALING:
        found = pattern.fullmatch(message)
        if found and not allows(found[2], tree.last_acl(found[2]) or (), READ, who):
            return f"{found[1]}{found[2]} {replacement}"
    return message


# --- quotas -------------------------------------------------------------------------------------


def quota_target(operation: object) -> str | None:
    """The subtree whose quota the operation would affect, if any."""
    if not isinstance(operation, (rq.Set, rq.Create, rq.Delete, rq.SetAcl)):
        return None
    if not operation.path.startswith(QUOTA_PREFIX):
        return None
    mirrored = operation.path[len(QUOTA) :]
    record = _QUOTA_RECORD.match(mirrored)
    if record:
        return record[1]
    # The directories above a quota are shared with other owners, so anyone may create them, but
    # not with an ACL or a mode that would keep an owner out.
    if isinstance(operation, rq.Create) and (operation.acl != OPEN or operation.mode):
        return mirrored.rstrip("/") or ROOT
    return mirrored if isinstance(operation, rq.SetAcl) else None


def check_quota_write(tree: Callable[[], TreeView], operation: object, who: Who) -> Iterator[None]:
    """Raise NoAuthError unless the caller may change this quota. Yields between slices of work.

    A quota restricts every znode of its subtree, so it needs ADMIN on all of them; removing one
    needs ADMIN on the subtree's root. For a missing root, the right to create it is enough.
    """
    root = quota_target(operation)
    if root is None or is_superuser(who):
        return
    nearest = _nearest_existing(tree(), root)
    is_allowed = may(tree(), nearest, ADMIN if nearest == root else ADMIN | CREATE, who)
    after, more = root, nearest == root and not isinstance(operation, rq.Delete)
    yield
    while is_allowed and more:
        page, more = tree().look(root, after, QUOTA_SLICE)
        is_allowed = all(may(tree(), path, ADMIN, who) for path, _ in page)
        if more:
            after = page[-1][0]
            yield
    if not is_allowed:
        raise NoAuthError(f"changing the quota of {root} needs ADMIN permission on that subtree")


def _nearest_existing(tree: TreeView, path: str) -> str:
    at = ROOT
    for name in path[1:].split("/"):
        if tree.acl(join(at, name)) is None:
            break
        at = join(at, name)
    return at
