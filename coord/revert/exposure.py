"""Finds exposures: znodes to which a plan gives, or leaves, an ACL that is too open."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from coord.bulk.consent import KINDS, Exposure, Kind
from coord.model.acl import Acl
from coord.model.exposure import for_everyone, gained, new_readers
from coord.model.paths import parent_of
from coord.model.steps import Steps
from coord.revert.acls import disclosed, is_as_readable
from coord.revert.past import Changed, Past
from coord.revert.protecting import Origin, ProtectingAcl

_BY_ORIGIN: Final[dict[Origin, Kind]] = {
    "present": "opened",
    "last": "reopened",
    "parent": "below_protected",
    "source": "as_before",
}


def of_writing_acls(
    root: str,
    written: Mapping[str, Changed],
    protecting: Mapping[str, ProtectingAcl],
    open_now: Mapping[str, list[Acl]],
    restorable: set[str],
) -> Steps[list[Exposure]]:
    """Return the exposures of a plan that writes ACLs. ``open_now`` maps each znode whose ACL stays
    too open to its excess permissions. ``restore_acls`` is suggested only for ``restorable``."""
    found = {kind: Exposure(kind) for kind in KINDS}
    refilled = set()
    for path, (than, origin, _) in protecting.items():
        yield
        then, now, *_ = written[path]
        if not now:
            refilled.add(parent_of(path))
        if then and (granted := beyond(then.acl, than)):
            found[_BY_ORIGIN[origin]].add(path, granted)
    for path, granted in open_now.items():
        yield
        if path in refilled or len(path) >= len(root):
            exposure = found["open_parent" if path in refilled else "stays_open"]
            exposure.add(path, granted)
            if path in restorable:
                exposure.protect = {"restore_acls": True}
    return [it for it in found.values() if it.count]


def beyond(acl: tuple[Acl, ...], than: tuple[Acl, ...]) -> list[Acl]:
    """What ``acl`` grants beyond ``than``. If that is unreadable, only ``world`` is reported."""
    return gained(acl, than) if than else for_everyone(acl)


def of_keeping_acls(past: Past, root: str, written: Mapping[str, Changed]) -> Steps[list[Exposure]]:
    """Find the restored values that gain readers because the revert keeps the current ACLs instead
    of writing the target ACLs. ``written`` comes from ``keeping_acls``."""
    found = Exposure("public_value", {"keep_acls": False})
    reopened = Exposure("reopened", {"keep_acls": False})
    others = Exposure("other_readers")
    # Maps each written znode to the existing one whose ACL it gets.
    donors: dict[str, str] = {}
    for path, znode in written.items():
        yield
        donor = donors[path] = path if znode.now else donors.get(parent_of(path), parent_of(path))
        counterpart = (
            past.znodes.get(donor) if past.is_foreign and len(donor) >= len(root) else None
        )
        if path in past.znodes and (granted := disclosed(past.znodes[path], znode, counterpart)):
            is_routine = _has_own_readers(past, root, path) and not for_everyone(granted)
            (others if is_routine else found).add(path, granted)
            continue
        last = past.last_acls.get(path)
        if znode.then and last is not None and (granted := beyond(znode.then.acl, last)):
            reopened.add(path, granted)
    return [it for it in (reopened, found, others) if it.count]


def _has_own_readers(past: Past, root: str, path: str) -> bool:
    """Whether an existing znode of a copy is meant to have more readers than its source, as
    production often has. That is so unless only the source protects it more than the top znode."""
    znode, top = past.znodes[path], past.znodes.get(root)
    if not (past.is_foreign and znode.now and top and top.now):
        return False
    return is_as_readable(znode, top) or bool(new_readers(top.now.acl, znode.now.acl))
