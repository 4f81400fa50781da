"""Gives each znode that a revert writes the stricter of its source's ACL and its protecting ACL.

The *protecting ACL* is the one that now protects a path, whether or not the znode exists. It is
empty if the caller cannot read it. The first row that matches gives a znode's protecting ACL, where
"the parent's" means the parent's protecting ACL:

    The znode                     Its last ACL                    Protecting ACL
    ----------------------------  ------------------------------  ---------------
    exists                        -                               its present ACL
    was more open than a parent   forgotten                       none
      that is no stricter now     known                           the last ACL
    is any other missing znode    forgotten                       the parent's
                                  no more open than the parent's  the last ACL
                                  more open than the parent's     the parent's
                                  neither                         both of them

So the history can only make a restore stricter: a last ACL never replaces a stricter one. The
second row needs a source that is known to describe this path, such as the history or a backup.

The protecting ACL then decides what is written:

    The source's ACL                                    Written
    --------------------------------------------------  --------------------
    is no more open than the protecting ACL             the source's ACL
    is more open, and the protecting ACL can be sent    the protecting ACL
      or copied from the parent
    is anything else, or exceeds one of two protecting  nothing is written;
      ACLs, or the protecting ACL is empty              the user must choose
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from coord.model.acl import Acl, is_masked
from coord.model.exposure import gained, newly_granted
from coord.model.paths import parent_of
from coord.model.steps import Steps
from coord.revert.acls import can_copy
from coord.revert.past import Changed, Past
from coord.revert.reasons import Reason

Origin = Literal["present", "last", "parent", "source"]


class ProtectingAcl(NamedTuple):
    """The ACL that protects a path. With the origin "source", the znode was already more open than
    its parent in the source. It then keeps the source's ACL, and ``acl`` is only reported."""

    acl: tuple[Acl, ...]
    origin: Origin
    is_contested: bool = False
    """Whether the last ACL and the parent's each grant what the other denies, and the source's
    exceeds the parent's. None of the three is then within both of those ACLs."""


@dataclass(slots=True)
class Choice:
    """The znodes whose source ACL is not written."""

    kept: dict[str, Changed] = field(default_factory=dict)
    """The znodes that get their protecting ACL, with the target state that has it."""
    inheriting: set[str] = field(default_factory=set)
    """Those of ``kept`` whose ACL cannot be sent, so that the server must copy the parent's."""
    undecided: dict[str, list[str]] = field(default_factory=dict)
    """The paths for which neither ACL can be chosen, by the reason."""


def acls_of(
    past: Past, root: str, written: Mapping[str, Changed], *, trusts_source: bool
) -> Steps[dict[str, ProtectingAcl]]:
    """Return the protecting ACL of each created or changed znode. ``written`` is sorted by path.

    With ``trusts_source``, a missing znode may be more open than its parent, unless the parent is
    now stricter than in the source.
    """
    protecting: dict[str, ProtectingAcl] = {}
    handed_down: dict[str, tuple[Acl, ...]] = {}
    for path, (then, now, *_) in written.items():
        yield
        if then is None:
            continue
        if now:
            protecting[path] = ProtectingAcl(now.acl, "present")
            continue
        parent = parent_of(path)
        above = past.around.get(parent) or past.znodes.get(parent)
        original = past.former_acl(parent)
        acl = above.now.acl if above and above.now else handed_down.get(parent, ())
        # Another path or cluster says nothing about the ancestors of the subtree.
        is_known = trusts_source and original and not (past.is_foreign and len(parent) < len(root))
        is_as_before = is_known and acl and not gained(original, acl) and gained(then.acl, acl)
        last = past.last_acls.get(path)
        if last is None:
            protecting[path] = ProtectingAcl(acl, "source" if is_as_before else "parent")
            handed_down[path] = then.acl if is_as_before else acl
        # A read of the history omits a parent that has not changed.
        elif is_as_before or (past.saved_at is None and not acl):
            protecting[path], handed_down[path] = ProtectingAcl(last, "last"), last
        else:
            protecting[path], handed_down[path] = _stricter(last, acl, then.acl)
    return protecting


def _stricter(
    last: tuple[Acl, ...], parents: tuple[Acl, ...], source: tuple[Acl, ...]
) -> tuple[ProtectingAcl, tuple[Acl, ...]]:
    """Choose between a znode's last ACL and its parent's protecting ACL, which both protect it.
    Also return the ACL that protects its missing children."""
    if not last or (parents and not gained(last, parents)):
        return ProtectingAcl(last, "last"), last
    if not gained(parents, last):
        return ProtectingAcl(parents, "parent"), parents
    if gained(source, parents):
        return ProtectingAcl(parents, "parent", is_contested=True), parents
    return ProtectingAcl(last, "last"), source


def protected_since(
    past: Past, written: Mapping[str, Changed], protecting: Mapping[str, ProtectingAcl]
) -> Steps[dict[str, ProtectingAcl]]:
    """Return the protecting ACLs that hold in an undo even with ``allow_open``: those of the
    missing znodes whose parent got a stricter ACL from a later command. A printed undo command has
    ``allow_open`` to reverse its own command, which is no consent to bypass that ACL."""
    found = {}
    own: set[str] = set()  # The znodes whose protecting ACL was set by the undone revisions.
    for path, it in protecting.items():
        yield
        znode, parent = written[path], parent_of(path)
        is_below_own = parent in own or past.kept.get(parent) is Reason.PROTECTS_NEW_VALUE
        if znode.acl_changed if znode.now else is_below_own:
            own.add(path)
        elif it.origin == "parent":
            found[path] = it
    return found


def how_to_open(past: Past, paths: Iterable[str], spell: Callable[[str], str]) -> str:
    """Name what writes the source's ACLs to ``paths`` in spite of their protecting ACLs."""
    if past.is_undo and not all(past.znodes[it].now for it in paths):
        return f"a revert to revision {past.since} with {spell('allow_open')}"
    return spell("allow_open")


def choose(
    past: Past, written: Mapping[str, Changed], protecting: Mapping[str, ProtectingAcl]
) -> Steps[Choice]:
    """Choose the stricter ACL for each znode of ``protecting``. A masked password hash equals no
    hash, because the source may hold a password that has been replaced since."""
    choice = Choice()
    for path, (acl, origin, is_contested) in protecting.items():
        yield
        znode = written[path]
        then, now = znode.then, znode.now
        assert then is not None
        if origin == "source" or (then.acl == acl and origin != "last"):
            continue
        is_readable = bool(acl and then.acl)
        # The server gives such a znode its parent's actual ACL, which may differ from the target's.
        is_copied = origin == "last" and path in past.inheriting and not can_copy(then.acl)
        is_stricter = is_readable and not newly_granted(then.acl, acl)
        if is_stricter and not (is_copied and not _has(parent_of(path), then.acl, past, choice)):
            continue
        has_mask = any(map(is_masked, (*acl, *then.acl)))
        inherits = not (now or can_copy(acl))
        if not is_readable:
            reason = "you may not read the ACL that protects {}"
        elif is_contested:
            reason = "the last ACL of {} and its parent's each grant what the other denies"
        elif newly_granted(acl, then.acl) and not has_mask:
            reason = (
                "the source's ACL and the one that protects {} each grant what the other denies"
            )
        elif newly_granted(acl, then.acl):
            reason = "the ACLs for {} cannot be compared, because their password hashes are masked"
        elif inherits and not (origin == "parent" and _has(parent_of(path), acl, past, choice)):
            reason = "the source would open {}, and you cannot write the ACL that protected it"
        else:
            then = then._replace(acl=acl, granted=now.granted if now else then.granted)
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
