"""Decides what a revert does to each znode that has changed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final, Literal, NamedTuple

from coord.bulk import consent
from coord.model.acl import ADMIN, CREATE, DELETE, WRITE, Acl, is_masked, without_hash
from coord.model.errors import BadArgumentsError, InvalidAclError, NoAuthError, TooLargeError
from coord.model.exposure import newly_granted
from coord.model.limits import DATA_BYTES_MAX
from coord.model.paths import SCRATCH, is_system, name_of, parent_of
from coord.model.recipes import LOCK_PATH_TTL_MS, MARKS, is_lock_mark, is_reserved, kind_of
from coord.model.sorting import sorted_in_steps
from coord.model.steps import Steps
from coord.model.work_queues import ITEM
from coord.model.znode import CreateMode
from coord.revert import acls, exposure, order, protecting, scratch
from coord.revert.exclusions import Exclusions, near_misses, refuse_mistyped
from coord.revert.names import sequence_number
from coord.revert.past import Changed, Past, State, value_changed
from coord.revert.reasons import Reason

Action = Literal["create", "change", "replace", "delete", "skip"]
_ONLY_OPENS: Final = "the only change would be to open {}"
_UNREAD: Final = Changed(None, None, acl_changed=False, counter=0)


class Item(NamedTuple):
    """What happens to one znode. "replace" deletes and recreates it, to restore its type or to keep
    an emptied container from expiring."""

    action: Action
    path: str
    znode: Changed
    reason: Reason | None = None
    is_more_open: bool = False
    """Whether to report that the znode keeps a more open ACL than in the target state."""
    keeps_acl: bool = False
    """Whether the znode gets its protecting ACL, because that is stricter than the source's."""
    needs_consent: bool = False

    @property
    def note(self) -> str:
        notes = (
            self.reason and self.reason.value,
            self.is_more_open and "its ACL is more open",
            self.keeps_acl and "keeps the stricter ACL",
            self.needs_consent and "opens a protected value",
        )
        return "; ".join(it for it in notes if it)


@dataclass(slots=True)
class Plan:
    """What a revert will do. ``items`` are sorted by path, so a parent precedes its children."""

    items: list[Item] = field(default_factory=list)
    counters: dict[str, int] = field(default_factory=dict)
    """By how much to advance sequence counters, beyond what the restored children add."""
    expiring: dict[str, State] = field(default_factory=dict)
    """Containers and TTL znodes that lose their last child, so that the server deletes them."""
    differing: int = 0
    """How many existing znodes are reported as still differing, because of ``only_missing`` or
    because only their ACL is restored."""
    jobs: int = 0
    """How many of the created znodes are named like the items of a queue, and may run again."""
    exposures: list[consent.Exposure] = field(default_factory=list)
    """One summary for each kind of exposure found. Warnings come first."""
    opening: list[consent.Exposure] = field(default_factory=list)
    """Those of ``exposures`` that need the user's consent before the plan is written."""
    kept_acls: list[str] = field(default_factory=list)
    """The znodes whose protecting ACL is stricter than the source's, and is therefore kept."""
    protecting_parents: set[str] = field(default_factory=set)
    """The existing znodes whose ACL can decide that of a new child."""
    unknown_counters: list[str] = field(default_factory=list)
    """Znodes to report because they may issue a sequence number again."""
    acl_changes: dict[str, order.AclChange] = field(default_factory=dict)
    interim_acls: dict[str, order.AclChange] = field(default_factory=dict)
    """The new znodes that get their own ACL in the last writes."""
    scratch_taken: set[str] = field(default_factory=set)
    """The znodes that have or get a child named SCRATCH."""
    inheriting: set[str] = field(default_factory=set)
    """The new znodes whose ACL the server must copy from the parent. The client cannot send that
    ACL, for example because its password hashes are hidden."""
    locked_out: list[str] = field(default_factory=list)
    """The znodes on which the caller loses READ or ADMIN, and new znodes that it cannot read."""
    unmatched: list[str] = field(default_factory=list)
    """The exclusions of a recursive revert that match no znode."""
    undo_excluded: list[str] = field(default_factory=list)
    """The exclusions to repeat when undoing this revert."""
    undo_opens: bool = False
    """Whether the revert takes a permission away, so that its undo needs ``allow_open``."""

    @property
    def is_empty(self) -> bool:
        return not self.counters and all(item.action == "skip" for item in self.items)

    def totals(self) -> dict[str, int]:
        counts = Counter[str](item.action for item in self.items)
        counts.update(advance=len(self.counters), expire=len(self.expiring))
        order = ("create", "change", "replace", "delete", "advance", "expire", "skip")
        return {action: counts[action] for action in order if counts[action]}

    def undo_scope(self, root: str, *, recursive: bool) -> tuple[str, bool]:
        """Return (path, recursive) for the revert that undoes this one. That revert needs
        ``recursive`` to delete the znodes that this one creates."""
        created = [item.path for item in self.items if item.action == "create"]
        top = min([root, *(it.path for it in self.items if it.action != "skip")], key=len)
        return top, recursive or bool(created) or top != root


def plan_revert(
    past: Past,
    root: str,
    *,
    recursive: bool,
    counters: bool,
    only_missing: bool = False,
    keep_acls: bool = False,
    restore_acls: bool = False,
    allow_open: bool = False,
    exact_acls: bool = False,
    excluded: Exclusions | None = None,
    spell: Callable[[str], str] = str,
) -> Steps[Plan]:
    """Plan a revert from ``past``, which ``read_surroundings`` must have completed. Raises a
    RequestError to refuse the revert, for example if a value or ACL cannot be written.

    Each written znode gets the stricter of its source's ACL and its protecting ACL, or with
    ``allow_open`` the source's. ``exact_acls`` also chooses the source's, but is no consent to what
    that opens. ``spell`` turns the name of such an argument into the user's word for it.

    With ``only_missing``, existing znodes are skipped. With ``keep_acls``, they keep their ACLs,
    and new znodes get their parent's. With ``restore_acls``, a skipped znode or an ancestor
    gets its target ACL if its current ACL is more open. The ``excluded`` subtrees are left
    alone, and the plan records only their paths.
    """
    if keep_acls and restore_acls:
        raise BadArgumentsError("the ACLs cannot be both kept and restored")
    excluded = excluded or Exclusions()
    yield from excluded.remove_from(past)
    original = past
    if keep_acls:
        past = replace(past, znodes=(yield from acls.keeping_acls(past)), around={})
    items = yield from _items(past, root, recursive, only_missing)
    open_now, restorable = yield from _reopened(past, root, items, restore=restore_acls)
    plan = Plan(expiring=(yield from _handle_emptied(past, root, items)))
    wanted = yield from _written(items)
    trusts_source = allow_open or exact_acls or not past.is_foreign
    protected = yield from protecting.acls_of(original, root, wanted, trusts_source=trusts_source)
    # ``restore_acls`` asks for the source's ACL on the znodes in ``restorable``.
    ruled = {} if keep_acls else {at: it for at, it in protected.items() if at not in restorable}
    if allow_open or exact_acls:
        ruled = (yield from protecting.protected_since(past, wanted, ruled)) if past.is_undo else {}
    choice = yield from protecting.choose(past, wanted, ruled)
    yield from _keep_protecting_acls(items, choice)
    yield from _refuse_undecided(choice, items, past, root, wanted, spell)
    written: dict[str, Changed] = {}
    for path in (yield from sorted_in_steps([*items, *excluded.skipped])):
        yield
        item = items.get(path) or Item("skip", path, _UNREAD, Reason.EXCLUDED)
        if past.kept.get(path) is Reason.EXCLUDED_FROM_EXPORT:
            item = item._replace(znode=_UNREAD)
        inherits = keep_acls or (path in past.inheriting and not item.keeps_acl)
        if path in choice.inheriting or (inherits and _needs_rule(item)):
            plan.inheriting.add(path)
        if item.action == "create":
            plan.protecting_parents.add(parent_of(path))
        _add_item(plan, item, items.get(parent_of(path)), spell)
        if item.action != "skip":
            written[path] = item.znode
    if counters:
        yield from _plan_counters(plan, past, root, items, only_missing)
    plan.kept_acls = list(choice.kept)
    if plan.kept_acls and plan.is_empty:
        yield from _refuse(_ONLY_OPENS, plan.kept_acls, past, root, wanted, spell)
    plan.exposures = yield from (
        exposure.of_keeping_acls(original, root, written)
        if keep_acls
        else exposure.of_writing_acls(root, wanted | choice.kept, protected, open_now, restorable)
    )
    yield from _mark_opening(plan, allow_open)
    plan.acl_changes = yield from order.acl_changes(written, plan.counters, past)
    yield from _plan_new_parents(plan, past)
    if past.identities is not None:
        plan.locked_out = yield from acls.locked_out(past.identities, written)
    if recursive:
        yield from _check_exclusions(plan, excluded)
    else:
        plan.undo_excluded = excluded.subtrees.tops
    return plan


def _mark_opening(plan: Plan, allow_open: bool) -> Steps[None]:
    plan.opening = consent.needing_consent(plan.exposures, allow_open=allow_open)
    paths = set(consent.paths_of(plan.opening))
    for at, item in enumerate(plan.items if paths else ()):
        yield
        if item.path in paths:
            plan.items[at] = item._replace(needs_consent=True)


def _plan_new_parents(plan: Plan, past: Past) -> Steps[None]:
    """Make sure that the caller can create the children of new znodes and advance their counters.
    Raises NoAuthError for such a child. Such a counter is only reported."""
    created: dict[str, State] = {}
    plan.scratch_taken = set(past.scratch_taken)
    for action, path, (then, *_), *_ in plan.items:
        yield
        if action not in _CREATING or then is None:
            continue
        parent = parent_of(path)
        if parent in created and order.denied_in_new(created[parent], past) & CREATE:
            raise NoAuthError(f"cannot create {path}: no CREATE or ADMIN permission on its parent")
        if path in plan.counters and order.denied_in_new(then, past):
            del plan.counters[path]
            plan.unknown_counters.append(path)
        if name_of(path) == SCRATCH:
            plan.scratch_taken.add(parent)
        created[path] = then
    plan.interim_acls = yield from order.interim_acls(created, plan.counters, past)


def _needs_rule(item: Item) -> bool:
    """Whether the item creates a znode with an ACL that only the server can copy."""
    then = item.znode.then
    return item.action == "create" and then is not None and not acls.can_copy(then.acl)


def _add_item(plan: Plan, item: Item, parent: Item | None, spell: Callable[[str], str]) -> None:
    _check_writable(item, inherits=item.path in plan.inheriting)
    _check_permitted(item, parent, spell)
    plan.items.append(item)
    plan.jobs += item.action == "create" and _is_job(item.path)
    plan.differing += item.reason in (Reason.DIFFERS, Reason.ONLY_ACL)
    then, now = item.znode.then, item.znode.now
    if item.action != "skip" and then and now and item.znode.acl_changed:
        plan.undo_opens |= bool(newly_granted(now.acl, then.acl))


def _written(items: dict[str, Item]) -> Steps[dict[str, Changed]]:
    written = {}
    for path in (yield from sorted_in_steps(list(items))):
        yield
        if items[path].action != "skip":
            written[path] = items[path].znode
    return written


def _keep_protecting_acls(items: dict[str, Item], choice: protecting.Choice) -> Steps[None]:
    for path, znode in choice.kept.items():
        yield
        item, then, now = items[path], znode.then, znode.now
        is_done = item.action == "change" and then and now and not value_changed(then, now)
        items[path] = item._replace(
            action="skip" if is_done else item.action, znode=znode, keeps_acl=True
        )


def _refuse_undecided(
    choice: protecting.Choice,
    items: dict[str, Item],
    past: Past,
    root: str,
    written: dict[str, Changed],
    spell: Callable[[str], str],
) -> Steps[None]:
    for reason, paths in choice.undecided.items():
        # No choice helps a caller who may not create the znode at all.
        if (first := items[paths[0]]).action == "create":
            _check_permitted(first, items.get(parent_of(first.path)), spell)
        yield from _refuse(reason, paths, past, root, written, spell)


def _refuse(
    reason: str,
    paths: list[str],
    past: Past,
    root: str,
    written: dict[str, Changed],
    spell: Callable[[str], str],
) -> Steps[None]:
    """Raise BadArgumentsError with the choices. ``keep_acls`` is one only if it opens nothing."""
    choices = [f"{protecting.how_to_open(past, paths, spell)} writes the source's ACLs"]
    kept = yield from acls.keeping_acls(past)
    instead = {it: kept[it] for it in written if it in kept}
    exposures = yield from exposure.of_keeping_acls(past, root, instead)
    if not consent.needing_consent(exposures, allow_open=False):
        choices.append(f"{spell('keep_acls')} writes only the values")
    if all(len(it) > len(root) for it in paths):
        choices.append(f"{spell('exclude')} leaves a znode out")
    if past.descendants_changed:
        choices.append(f"{spell('recursive')} includes the descendants, which have changed too")
    problem = reason.format(consent.listed(paths, len(paths)))
    raise BadArgumentsError(f"nothing was changed: {problem}. Choose: {'; '.join(choices)}")


def _check_exclusions(plan: Plan, excluded: Exclusions) -> Steps[None]:
    plan.unmatched = excluded.unmatched()
    deleted = (it.path for it in plan.items if it.action in _DELETING)
    yield from refuse_mistyped(plan.unmatched, deleted, "deleted")
    # An export file's exclusions do not protect the znodes in that file from being overwritten, so
    # check only the exclusions that the user gave.
    given = [it for it in plan.unmatched if it in excluded.given]
    changed = (it.path for it in plan.items if it.action == "change")
    yield from refuse_mistyped(given, changed, "overwritten")
    # An undo could reject an exclusion that matches no znode but resembles a path that it writes.
    # Omit such exclusions from ``undo_excluded``.
    written = (it.path for it in plan.items if it.action != "skip")
    refused = yield from near_misses([*plan.unmatched, *sorted(excluded.absent)], written)
    plan.undo_excluded = [it for it in excluded.subtrees.tops if it not in refused]


def _items(past: Past, root: str, recursive: bool, only_missing: bool) -> Steps[dict[str, Item]]:
    items: dict[str, Item] = {}
    for path in past.znodes:
        yield
        item = _allowed_item(path, past, only_missing) if len(path) >= len(root) else None
        if item is not None:
            items[path] = item
    if root in items and items[root].action == "create":
        for path, znode in past.znodes.items():
            if len(path) < len(root) and znode.now is None:
                item = _allowed_item(path, past, only_missing)
                if item is not None:
                    items[path] = item._replace(reason=item.reason or Reason.MISSING_PARENT)
    transient = yield from _transient_containers(past, root)
    paths = yield from sorted_in_steps(list(items))
    for path in paths:
        yield
        if items[path].action == "create" and path in transient:
            items[path] = items[path]._replace(action="skip", reason=Reason.TRANSIENT)
        parent = past.znodes.get(parent_of(path))
        if items[path].action == "create" and parent and not _can_be_parent(path, parent, items):
            items[path] = items[path]._replace(action="skip", reason=Reason.PARENT_NOT_RESTORED)
    yield from _keep_undeletable(paths, items, recursive)
    return items


def skipped_after_delete(states: dict[str, State], root: str) -> Steps[list[str]]:
    """Return the tops of the subtrees that a revert would skip if all of ``states`` were deleted.
    Ephemeral znodes are not listed."""
    past = Past()
    for path, state in states.items():
        yield
        past.znodes[path] = Changed(state, None, acl_changed=False, counter=0)
    tops = []
    items = yield from _items(past, root, recursive=True, only_missing=False)
    for path, item in items.items():
        yield
        parent = items.get(parent_of(path))
        is_top = item.action == "skip" and not (parent and parent.action == "skip")
        if is_top and not states[path].mode.is_ephemeral:
            tops.append(path)
    return (yield from sorted_in_steps(tops))


def _reopened(
    past: Past, root: str, items: dict[str, Item], *, restore: bool
) -> Steps[tuple[dict[str, list[Acl]], set[str]]]:
    """Find the skipped znodes whose ACL is more open than their target ACL. With ``restore``, plan
    to write their target ACLs where that is allowed.

    Return the excess permissions of those that stay open, and the paths where it is allowed."""
    found, restorable = {}, set()
    inside = ((it.path, it.znode) for it in list(items.values()) if it.action == "skip")
    for path, znode in chain(past.around.items(), inside):
        yield
        granted = acls.reopened(znode, past)
        if not granted or protection(path, znode.then) or protection(path, znode.now):
            continue
        if acls.can_restore(znode, past):
            restorable.add(path)
        if restore and path in restorable:
            assert znode.then is not None
            assert znode.now is not None
            differs = len(path) >= len(root) and value_changed(znode.then, znode.now)
            reason = Reason.ONLY_ACL if differs else None
            items[path] = Item("change", path, acls.with_only_acl(znode), reason)
            continue
        found[path] = granted
        if path in items:
            items[path] = items[path]._replace(is_more_open=True)
    return found, restorable


def _allowed_item(path: str, past: Past, only_missing: bool) -> Item | None:
    znode = past.znodes[path]
    if scratch.is_leftover(path, znode):
        return None
    if past.is_undo and _is_acl_of_recipe(path, znode):
        reason = past.kept.get(path, Reason.DIFFERS if only_missing else None)
        return Item("skip" if reason else "change", path, znode, reason)
    item = None if only_missing and znode.then is None else _item(path, znode)
    if item is None or protection(path, znode.then) or protection(path, znode.now):
        return item
    reason = past.kept.get(path, Reason.DIFFERS if only_missing and znode.now else None)
    return Item("skip", path, znode, reason) if reason else item


def _is_acl_of_recipe(path: str, znode: Changed) -> bool:
    """Whether only the ACL of a lock's or an election's path changed. `coord acl set --recursive`
    does that, and undoing it does not disturb the contenders."""
    then, now = znode.then, znode.now
    if not (then and now and znode.acl_changed and then.stat.mzxid == now.stat.mzxid):
        return False
    return protection(path, now) is Reason.RECIPE


def _item(path: str, znode: Changed) -> Item | None:
    then, now = znode.then, znode.now
    action: Action
    reason = None
    if then is None or now is None:
        if then is now:
            return None
        action = "create" if now is None else "delete"
    elif (then.mode, then.ttl_ms) != (now.mode, now.ttl_ms) and not now.stat.num_children:
        action = "replace"
    else:
        if (then.mode, then.ttl_ms) != (now.mode, now.ttl_ms):
            reason = Reason.TYPE_STAYS
        action = "change" if znode.acl_changed or value_changed(then, now) else "skip"
        if action == "skip" and not reason:
            return None
    if protected := protection(path, then) or protection(path, now):
        return Item("skip", path, znode, protected)
    return Item(action, path, znode, reason)


def protection(path: str, state: State | None) -> Reason | None:
    if state is None:
        return None
    if is_system(path):
        return Reason.SYSTEM
    if state.mode.is_ephemeral:
        return Reason.EPHEMERAL
    data = state.data or b""
    is_lock = is_lock_mark(data) or (state.ttl_ms == LOCK_PATH_TTL_MS and not data)
    return Reason.RECIPE if is_lock or data == MARKS["election"] else None


def _transient_containers(past: Past, root: str) -> Steps[set[str]]:
    """The containers below ``root`` that had no value and apparently existed only for ephemeral
    znodes, like Curator's lock paths. They come and go, so writing to one could conflict."""
    found = set()
    all_transient: dict[str, bool] = {}
    for path in reversed((yield from sorted_in_steps(list(past.znodes)))):
        yield
        then, parent = past.znodes[path].then, parent_of(path)
        if then is None or len(path) <= len(root):
            continue
        if then.mode is CreateMode.CONTAINER and then.data == b"" and all_transient.get(path):
            found.add(path)
        is_transient = then.mode.is_ephemeral or path in found
        all_transient[parent] = is_transient and all_transient.get(parent, True)
    return found


def _is_job(path: str) -> bool:
    """Whether the name is that of an item in a queue of coord, kazoo, Curator or ZooKeeper."""
    name = name_of(path)
    is_named = name.startswith(("entry-", "queue-", "qn-")) or ITEM.fullmatch(name) is not None
    return is_named and sequence_number(path) >= 0


def _can_be_parent(child: str, parent: Changed, items: dict[str, Item]) -> bool:
    if parent.now is not None:
        # A persistent znode with the name of a lock contender would block a lock for ever.
        name = name_of(child)
        contends = is_reserved(name) or kind_of(name) or sequence_number(child) >= 0
        blocks = contends and protection(parent_of(child), parent.now)
        return not (parent.now.mode.is_ephemeral or blocks)
    item = items.get(parent_of(child))
    return item is not None and item.action == "create"


def _keep_undeletable(paths: list[str], items: dict[str, Item], recursive: bool) -> Steps[None]:
    deleted: Counter[str] = Counter()
    for path in reversed(paths):
        yield
        item = items[path]
        if item.action != "delete" or item.znode.now is None:
            continue
        if not recursive:
            reason = Reason.NOT_RECURSIVE
        elif item.znode.now.stat.num_children > deleted[item.path]:
            reason = Reason.CHILDREN_STAY
        else:
            deleted[parent_of(item.path)] += 1
            continue
        items[item.path] = item._replace(action="skip", reason=reason)


def _per_parent(items: dict[str, Item], *actions: str) -> Steps[Counter[str]]:
    counts: Counter[str] = Counter()
    for item in items.values():
        if item.action in actions:
            counts[parent_of(item.path)] += 1
            yield
    return counts


def _handle_emptied(past: Past, root: str, items: dict[str, Item]) -> Steps[dict[str, State]]:
    """Plan to recreate the subtree's containers that lose their last child, because the server
    keeps an empty container only if it never had a child. Also recreate emptied znodes whose type
    must be restored. Return the other emptied containers and TTL znodes, which the server will
    delete."""
    lost = yield from _per_parent(items, "delete")
    lost.subtract((yield from _per_parent(items, "create")))
    expiring = {}
    # These znodes cannot be replaced, because a child stays until the server deletes it.
    occupied: set[str] = set()
    for path in reversed((yield from sorted_in_steps(list({*lost, *past.parents})))):
        yield
        state = past.parents.get(path)
        znode = past.znodes.get(path) or Changed(state, state, acl_changed=False, counter=0)
        then, now = znode.then, znode.now
        if now is None or (path in items and items[path].action == "delete"):
            continue
        if not 0 < now.stat.num_children <= lost[path]:
            continue
        is_container = now.mode is CreateMode.CONTAINER
        is_ours = len(path) >= len(root) and not (protection(path, then) or protection(path, now))
        if (
            then
            and is_ours
            and path not in past.kept
            and path not in occupied
            and (is_container or (then.mode, then.ttl_ms) != (now.mode, now.ttl_ms))
        ):
            reason = Reason.EMPTIED_CONTAINER if is_container else None
            items[path] = Item("replace", path, znode, reason)
        elif is_container or now.ttl_ms:
            expiring[path] = now
            lost[parent_of(path)] += 1
            occupied.add(parent_of(path))
    return expiring


def _check_permitted(item: Item, parent: Item | None, spell: Callable[[str], str]) -> None:
    """Refuse what an ACL is certain to deny, so that a large revert does not stop halfway."""
    then, now = item.znode.then, item.znode.now
    if item.action == "change" and then and now:
        needed = ADMIN * item.znode.acl_changed | WRITE * value_changed(then, now)
        held, is_kept = now.granted | (then.granted & WRITE), item.keeps_acl
    elif parent and parent.action != "skip" and parent.znode.acl_changed:
        return
    else:
        needed = CREATE * (item.action in _CREATING) | DELETE * (item.action in _DELETING)
        held, is_kept = item.znode.parent_perms, bool(parent and parent.keeps_acl)
    for permission, name in _PERMISSIONS.items():
        if permission & needed & ~held:
            advice = f". The stricter ACL is kept; {spell('allow_open')} writes the source's"
            raise NoAuthError(f"cannot {item.action} {item.path}: no {name}{advice * is_kept}")


def _check_writable(item: Item, *, inherits: bool) -> None:
    then, now = item.znode.then, item.znode.now
    if item.action == "skip" or then is None:
        return
    kept = now if item.action == "change" else None
    if then.data is None and (kept is None or value_changed(then, kept)):
        raise TooLargeError(
            f"cannot restore {item.path}: its value had {then.stat.data_length:,} bytes, and the"
            f" native protocol writes at most {DATA_BYTES_MAX:,}"
        )
    for entry in then.acl if (kept is None or item.znode.acl_changed) and not inherits else ():
        if is_masked(entry):
            raise NoAuthError(
                f"cannot restore the ACL of {item.path}: its password hashes are masked, because"
                " reading them needs the ADMIN permission. Keeping the present ACLs avoids this"
            )
        if not acls.can_send(entry):
            raise InvalidAclError(
                f"cannot restore the ACL of {item.path}: only ZooKeeper clients can write"
                f" {without_hash(entry)}"
            )


def _counters(past: Past, items: dict[str, Item], transient: set[str]) -> Steps[dict[str, int]]:
    """Return how far to advance each sequence counter. A recreated znode's counter restarts at
    0."""
    created = yield from _per_parent(items, *_CREATING)
    deleted = yield from _per_parent(items, "delete")
    found = {}
    for path, znode in past.znodes.items():
        yield
        action = items[path].action if path in items else None
        state = znode.then if action in _CREATING else znode.now
        if state is None or action == "delete" or protection(path, state):
            continue
        if path in transient and state.mode is CreateMode.CONTAINER:
            continue
        current = znode.now.stat.children_created if znode.now else 0
        kept, children = (0, 0) if action in _CREATING else (current, state.stat.num_children)
        missing = max(znode.counter, current) - kept - created[path]
        # Skip an empty container. Advancing its counter would make the server delete it.
        is_empty = children + created[path] - deleted[path] <= 0
        if missing > 0 and not (is_empty and state.mode is CreateMode.CONTAINER):
            found[path] = missing
    return found


def _plan_counters(
    plan: Plan, past: Past, root: str, items: dict[str, Item], only_missing: bool
) -> Steps[None]:
    """Choose the sequence counters to advance. Existing znodes are included, because an application
    or an interrupted revert may have recreated them."""
    wanted = yield from _counters(past, items, (yield from _transient_containers(past, root)))
    numbered = yield from _numbered_parents(past)
    for path, znode in past.znodes.items():
        yield
        is_written = path in items and items[path].action != "skip"
        now, count = znode.now, wanted.get(path, 0)
        if only_missing and now and not is_written:
            # Skip a container or TTL znode, which can vanish at any time, unless a numbered child
            # from the target state is missing or its number could be issued again.
            is_stable = znode.then and len(path) >= len(root) and not _can_expire(now)
            count *= bool(is_stable or path in numbered)
        is_denied = bool(count and now and not is_written and ~now.granted & (CREATE | DELETE))
        if is_denied or (path in past.unknown_counters and (now or is_written)):
            plan.unknown_counters.append(path)
        if count and not is_denied:
            plan.counters[path] = count


def _can_expire(state: State) -> bool:
    return state.mode is CreateMode.CONTAINER or bool(state.ttl_ms)


def _numbered_parents(past: Past) -> Steps[set[str]]:
    """Return the parents of the target's sequentially numbered znodes that are missing now, or
    whose number the parent's counter could issue again."""
    found = set()
    for path, znode in past.znodes.items():
        yield
        parent, number = past.znodes.get(parent_of(path)), sequence_number(path)
        is_ahead = parent and parent.now and number >= parent.now.stat.children_created
        if znode.then and number >= 0 and (is_ahead or not znode.now):
            found.add(parent_of(path))
    return found


_CREATING: Final = ("create", "replace")
_DELETING: Final = ("delete", "replace")
_PERMISSIONS: Final = {
    ADMIN: "ADMIN permission",
    WRITE: "WRITE permission",
    CREATE: "CREATE permission on its parent",
    DELETE: "DELETE permission on its parent",
}
