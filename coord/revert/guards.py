"""Gives each znode that a revert writes the stricter of its source's ACL and its guard.

A *guard* is the ACL that protects a path: the znode's present ACL, or its last one if it was
deleted, or else its parent's guard. A guard that the caller cannot read is empty.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from coord.model.acl import Acl
from coord.model.exposure import newly_granted
from coord.model.paths import parent_of
from coord.model.steps import Steps
from coord.revert.acls import can_copy, gained, is_redacted
from coord.revert.past import Changed, Past

Origin = Literal["present", "last", "parent", "source"]


class Guard(NamedTuple):
    """The ACL that protects a path. With the origin "source", the znode was already more open than
    its parent in the source. It then keeps the source's ACL, and ``acl`` is only reported."""

    acl: tuple[Acl, ...]
    origin: Origin


@dataclass(slots=True)
class Choice:
    """The znodes whose source ACL is not written."""

    kept: dict[str, Changed] = field(default_factory=dict)
    """The znodes that get their guard, with the target state that has it."""
    inheriting: set[str] = field(default_factory=set)
    """Those of ``kept`` whose guard cannot be sent, so that the server must copy the parent's."""
    undecided: dict[str, list[str]] = field(default_factory=dict)
    """The paths for which neither ACL can be chosen, by the reason."""


def guards_of(
    past: Past, root: str, written: Mapping[str, Changed], *, trusts_source: bool
) -> Steps[dict[str, Guard]]:
    """Return the guard of each znode that is created or changed. ``written`` is sorted by path.

    The history forgets a deleted znode's last ACL. With ``trusts_source``, such a znode may be more
    open than its parent, unless the parent is now stricter than in the source.
    """
    guards: dict[str, Guard] = {}
    for path, (then, now, *_) in written.items():
        yield
        if then is None:
            continue
        if now or path in past.last_acls:
            guards[path] = Guard(now.acl, "present") if now else Guard(past.last_acls[path], "last")
            continue
        parent = parent_of(path)
        above = past.around.get(parent) or past.znodes.get(parent)
        original = above.then.acl if above and above.then else ()
        if parent in guards and not (above and above.now):
            acl = original if guards[parent].origin == "source" else guards[parent].acl
        else:
            acl = above.now.acl if above and above.now else ()
        # Another path or cluster says nothing about the ancestors of the subtree.
        is_known = trusts_source and original and not (past.is_foreign and len(parent) < len(root))
        is_as_before = is_known and acl and not gained(original, acl) and gained(then.acl, acl)
        guards[path] = Guard(acl, "source" if is_as_before else "parent")
    return guards


def choose(
    past: Past, written: Mapping[str, Changed], guards: Mapping[str, Guard]
) -> Steps[Choice]:
    """Choose the stricter ACL for each znode of ``guards``. A masked password hash equals no hash,
    because the source may hold a password that has been replaced since."""
    choice = Choice()
    for path, (guard, origin) in guards.items():
        yield
        znode = written[path]
        then, now = znode.then, znode.now
        assert then is not None
        is_same = then.acl == guard and (bool(guard) or origin != "last")
        if is_same or origin == "source":
            continue
        is_readable = bool(guard and then.acl)
        if is_readable and not newly_granted(then.acl, guard):
            continue
        is_masked = any(map(is_redacted, (*guard, *then.acl)))
        inherits = not (now or can_copy(guard))
        if not is_readable:
            reason = "you may not read the ACL that protects {}"
        elif newly_granted(guard, then.acl) and not is_masked:
            reason = (
                "the source's ACL and the one that protects {} each grant what the other denies"
            )
        elif newly_granted(guard, then.acl):
            reason = "the ACLs for {} cannot be compared, because their password hashes are masked"
        elif inherits and not (origin == "parent" and _has(parent_of(path), guard, past, choice)):
            reason = "the source would open {}, and you cannot write the ACL that protected it"
        else:
            then = then._replace(acl=guard, granted=now.granted if now else then.granted)
            choice.kept[path] = znode._replace(then=then, acl_changed=False)
            if inherits:
                choice.inheriting.add(path)
            continue
        choice.undecided.setdefault(reason, []).append(path)
    return choice


def _has(path: str, acl: tuple[Acl, ...], past: Past, choice: Choice) -> bool:
    """Whether the znode has ``acl`` whenever the revert creates a child of it."""
    znode = choice.kept.get(path) or past.around.get(path) or past.znodes[path]
    state = znode.now or znode.then
    return state is not None and state.acl == acl and not znode.acl_changed
