"""Reads what a plan needs besides the changed znodes: the ACLs of their parents, the last ACLs of
deleted znodes, the identity of the caller, and sequence counters that advanced after the target
subtree was saved."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar

from coord.model import requests as rq
from coord.model.acl import ALL, CREATE, DELETE, PERSONAL, ROLE, WRITE, Acl, Identity
from coord.model.errors import CompactedError, NoAuthError, NoNodeError
from coord.model.exposure import gained
from coord.model.lockout import identities_of, lacks
from coord.model.paths import ROOT, SCRATCH, is_inside, is_scratch, join, parent_of
from coord.model.sorting import sorted_in_steps
from coord.model.steps import Steps, to_end
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord.revert.exclusions import Exclusions
from coord.revert.moment import Moment
from coord.revert.names import ancestors_of
from coord.revert.past import EMPTY, Changed, Past, State, history_pages, read_past
from coord.revert.scratch import parents_to_check

T = TypeVar("T")
Ask = Callable[[rq.Request], Awaitable[tuple[Any, ...]]]
"""Sends a read, and returns the body of its reply."""
_ATTEMPTS_MAX: Final = 3
"""How many times to try reading the history, which can be compacted during the read."""
_LOOKUPS_MAX: Final = 200
"""The most znodes whose history is looked up one by one. If there are more, the whole subtree's
history is scanned."""
_LOOKUPS_AT_ONCE: Final = 32


async def _at_once(steps: Steps[T]) -> T:
    return to_end(steps)


async def read_surroundings(
    ask: Ask,
    past: Past,
    root: str,
    *,
    recursive: bool,
    counters: bool,
    keep_acls: bool,
    excluded: Exclusions,
    proven: Sequence[Identity],
    run: Callable[[Steps[Any]], Awaitable[Any]] = _at_once,
) -> None:
    """Complete ``past`` for a call of ``plan_revert`` with the same arguments. A server passes a
    ``run`` that pauses between steps. ``proven`` supplies the client's password hashes."""
    await run(excluded.remove_from(past))
    if past.saved_at is None:
        excluded.unchanged = {it for it in excluded.unmatched() if await _may_exist(ask, it)}
    matched = sorted(excluded.given & excluded.skipped)
    excluded.absent = {it for it in matched if not await _may_exist(ask, it)}
    if root != ROOT:
        await _read_parent(ask, past, root)
    if keep_acls:
        for path in await run(_unchanged_parents(past)):
            now = await read_acl(ask, path)
            past.around[path] = Changed(now, now, acl_changed=False, counter=0)
    past.last_acls = await read_last_acls(ask, past, run=run)
    await _read_caller(ask, past, root, proven)
    if counters and past.saved_at is not None:
        # ``Exclusions`` records what it matches. Use a copy, so that a znode that appears only in
        # the history does not count as a match.
        without = Exclusions(excluded.subtrees.tops).reading(ask)
        await _read_counters(without, past, root, recursive, run)
    if past.saved_at is not None:
        await _correct_granted(ask, past, run)
    for path in await run(parents_to_check(past)) if counters else ():
        if await _may_exist(ask, join(path, SCRATCH)):
            past.scratch_taken.add(path)


async def _may_exist(ask: Ask, path: str) -> bool:
    try:
        await ask(rq.Exists(path, False, ReadLevel.SESSION))
    except NoNodeError:
        return False
    except NoAuthError:
        pass
    return True


async def read_acl(ask: Ask, path: str) -> State:
    """Read a state with only the ACL and the Stat. The ACL is empty if it cannot be read."""
    with suppress(NoAuthError, NoNodeError):
        entries, stat = await ask(rq.GetAcl(path, ReadLevel.SESSION))
        acl = tuple(Acl(*entry) for entry in entries)
        return EMPTY._replace(data=None, stat=Stat.unpack(stat), acl=acl)
    return EMPTY._replace(data=None, acl=())


async def read_last_acls(
    ask: Ask,
    past: Past,
    changed: Collection[str] = (),
    run: Callable[[Steps[Any]], Awaitable[Any]] = _at_once,
) -> dict[str, tuple[Acl, ...]]:
    """Return the value for ``Past.last_acls``. ``changed`` has the znodes that may have changed
    since ``past`` was read."""
    found: dict[str, tuple[Acl, ...]] = {}
    unknown = await run(_sort_missing(past, changed, found))
    forgotten: set[str] = set()
    while paths := await run(_next_to_look_up(unknown, forgotten)):
        acls = await asyncio.gather(*(_last_acl(ask, it) for it in paths))
        for path, acl in zip(paths, acls, strict=True):
            # If the target is in the history, the delete was there a moment ago.
            if acl is not None or past.saved_at is None:
                found[path] = acl or ()
            else:
                forgotten.add(path)
    return found


async def _last_acl(ask: Ask, path: str) -> tuple[Acl, ...] | None:
    """Return None if the path has no history, and an empty ACL if the history is unreadable."""
    try:
        changes, *_ = await ask(
            rq.Admin(rq.HISTORY, {"path": path, "limit": 1, "omit_values": True})
        )
    except NoAuthError:
        return ()
    except NoNodeError:
        return None
    return tuple(Acl(*it) for it in changes[0]["acl"]) if changes else ()


def _sort_missing(
    past: Past, changed: Collection[str], known: dict[str, tuple[Acl, ...]]
) -> Steps[Iterator[str]]:
    """Add the last ACLs that ``past`` shows to ``known``. Return the other missing znodes, parents
    first."""
    unknown = []
    for path, znode in past.znodes.items():
        yield
        if znode.then and not (znode.now or znode.then.mode.is_ephemeral):
            if znode.has_last_acl and path not in changed:
                known[path] = znode.then.acl
            else:
                unknown.append(path)
    return iter((yield from sorted_in_steps(unknown)))


def _next_to_look_up(paths: Iterator[str], forgotten: set[str]) -> Steps[list[str]]:
    """A znode is deleted before its parent, so it has no history if its missing parent has none."""
    found = []
    for path in paths:
        if parent_of(path) in forgotten:
            forgotten.add(path)
        else:
            found.append(path)
        if len(found) == _LOOKUPS_AT_ONCE:
            break
        yield
    return found


async def _read_parent(ask: Ask, past: Past, root: str) -> None:
    """Add the nearest existing ancestor of ``root`` to ``past.around`` if the plan may need its
    ACL."""
    znodes = past.znodes
    path = next((it for it in ancestors_of(root) if it not in znodes or znodes[it].now), ROOT)
    is_saved = past.saved_at is not None
    if not is_saved and path in znodes:
        past.around[path] = znodes[path]
        return
    if not is_saved and (root not in znodes or znodes[root].now):
        return
    now = await read_acl(ask, path)
    if is_saved and path in znodes and (listed := znodes[path].now):
        now = listed._replace(acl=now.acl)
    then = past.around[path].then if path in past.around else now
    parent = Changed(then, now, acl_changed=False, counter=0)
    if not is_saved and (now.stat.aversion or now.stat.czxid > past.since):
        with suppress(NoAuthError):
            changed = await read_past(ask, path, Moment(past.since), False, lambda _: None)
            parent = changed.znodes.get(path, parent)
    past.around[path] = parent


async def read_former_acls(
    ask: Ask,
    read: Callable[..., Awaitable[Past]],
    past: Past,
    root: str,
    until: int,
    run: Callable[[Steps[Any]], Awaitable[Any]],
) -> None:
    """Complete a ``past`` that restores each znode as it was at its own delete. A parent may have
    been protected between two of those deletes, which its target state does not show. ``read``
    takes ``recursive``, and reads what changed between the first and the last delete, which is at
    revision ``until``."""
    with suppress(NoAuthError):
        between = await read(recursive=await run(_has_protected_parent(past, root)))
        await run(_add_former_acls(past, root, between))
    # ``between`` lacks a parent's ACL if the parent was created or opened after the first delete.
    for parent, start in (await run(_stricter_parents(past))).items():
        with suppress(NoAuthError, NoNodeError):
            later = await _acls_between(ask, parent, start, until)
            past.former_acls[parent] = tuple(dict.fromkeys((*past.former_acl(parent), *later)))


def _stricter_parents(past: Past) -> Steps[dict[str, int]]:
    """Return the parents whose ACL may have changed and seems stricter than a missing child's, each
    with the earliest revision at which such a child can have been deleted."""
    found: dict[str, int] = {}
    for path, (then, now, *_) in past.znodes.items():
        yield
        parent = parent_of(path)
        above = past.around.get(parent) or past.znodes.get(parent)
        may_differ = above and above.then and _may_have_other_acl(above.then, past)
        if then and not now and may_differ and gained(then.acl, past.former_acl(parent)):
            start = max(then.stat.czxid, past.since)
            found[parent] = min(start, found.get(parent, start))
    return found


def _may_have_other_acl(state: State, past: Past) -> bool:
    """Whether the path of this znode may have had another ACL since ``past.since``."""
    return bool(state.stat.aversion) or state.stat.czxid > past.since


async def _acls_between(ask: Ask, path: str, start: int, until: int) -> list[Acl]:
    """Return the entries of all the ACLs that ``path`` had from revision ``start`` to ``until``."""
    found: dict[Acl, None] = {}
    before = until + 1
    while before:
        scope = {"path": path, "before": before, "omit_values": True}
        changes, _, before = await ask(rq.Admin(rq.HISTORY, scope))
        for change in changes:
            found |= dict.fromkeys(Acl(*it) for it in change["acl"])
            if change["revision"] <= start:
                return list(found)
    return list(found)


def _has_protected_parent(past: Past, root: str) -> Steps[bool]:
    """Whether a missing znode is more open than a parent below ``root`` whose ACL has changed."""
    for path, (then, now, *_) in past.znodes.items():
        yield
        parent = past.znodes.get(parent_of(path)) if len(parent_of(path)) > len(root) else None
        above = parent.then if parent else None
        may_differ = above and _may_have_other_acl(above, past)
        if then and not now and above and may_differ and gained(then.acl, above.acl):
            return True
    return False


def _add_former_acls(past: Past, root: str, between: Past) -> Steps[None]:
    for path, (then, now, *_) in between.znodes.items():
        yield
        if then:
            past.former_acls[path] = then.acl
        if now and path == root and root not in past.znodes:
            past.around[root] = Changed(now, now, acl_changed=False, counter=0)


def _unchanged_parents(past: Past) -> Steps[set[str]]:
    found = set()
    for path, znode in past.znodes.items():
        yield
        parent = parent_of(path)
        if znode.then and not (znode.now or parent in past.znodes or parent in past.around):
            found.add(parent)
    return found


async def _read_caller(ask: Ask, past: Past, root: str, proven: Sequence[Identity]) -> None:
    (identities,) = await ask(rq.WhoAmI())
    past.identities = identities_of(identities, proven)
    if any(it in PERSONAL for it, _ in identities):
        past.caller = (Acl(ALL, "auth", ""),)
    if await _overrides_acls(ask, past, root):
        past.identities = None


async def _overrides_acls(ask: Ask, past: Past, path: str) -> bool:
    """Whether an admin grant lets the caller bypass the ACLs of a subtree. whoAmI does not list a
    role's grants."""
    if any(it == ROLE for it, _ in past.identities or ()):
        with suppress(NoAuthError, NoNodeError):
            (page,) = await ask(rq.Admin(rq.HISTORY, {"path": path, "current": True, "after": ""}))
            return bool(page.get("overrides_acls"))
    return False


async def _correct_granted(
    ask: Ask, past: Past, run: Callable[[Steps[Any]], Awaitable[Any]]
) -> None:
    """Take the permissions that a target ACL denies out of ``granted``. A file does not record the
    caller's permissions, and those on the source of a copy belong to that path."""
    for path, denied in await run(_denying_parents(past)) + await run(_denying_changes(past)):
        znode = past.znodes[path]
        if znode.then and not await _overrides_acls(ask, past, path):
            then = znode.then._replace(granted=znode.then.granted & ~denied)
            past.znodes[path] = znode._replace(then=then)


def _denying_parents(past: Past) -> Steps[list[tuple[str, int]]]:
    """Return the missing znodes that get children or a counter, with the permissions that their
    target ACL or their last one denies. The plan can choose either ACL."""
    who, parents, found = past.identities, set(), []
    if who is None:
        return []
    for path, znode in past.znodes.items():
        yield
        if znode.then and not znode.now:
            parents.add(parent_of(path))
    for path, (then, now, _, counter, *_) in past.znodes.items():
        yield
        if then and not now and (counter or path in parents):
            acls = [it for it in (then.acl, past.last_acls.get(path)) if it]
            if denied := {bit for it in acls for bit in (CREATE, DELETE) if lacks(who, it, bit)}:
                found.append((path, sum(denied)))
    return found


def _denying_changes(past: Past) -> Steps[list[tuple[str, int]]]:
    """Return the existing znodes whose ACL changes, with the permissions that the new one denies.
    The writes that need them must precede that ACL."""
    who, found = past.identities, []
    for path, (then, now, acl_changed, *_) in past.znodes.items():
        yield
        if who is None or not (then and now and acl_changed):
            continue
        denied = sum(it for it in (WRITE, CREATE, DELETE) if lacks(who, then.acl, it))
        if not now.granted & WRITE and gained(then.acl, now.acl):
            denied &= ~WRITE  # The value is written under an interim ACL, which allows that.
        if denied & then.granted:
            found.append((path, denied))
    return found


async def _read_counters(
    ask: Ask, past: Past, root: str, recursive: bool, run: Callable[[Steps[Any]], Awaitable[Any]]
) -> None:
    """Read the last sequence counters of znodes deleted after ``past.saved_at``, as far as the
    history reaches."""
    assert past.saved_at is not None
    for _ in range(_ATTEMPTS_MAX):
        (status,) = await ask(rq.Admin(rq.STATUS, {"history": True}))
        # If the server does not report where its history begins, try reading from ``saved_at``.
        since = max(past.saved_at, (status.get("history") or {}).get("revision", 0))
        scope = {"path": root, "recursive": recursive}
        try:
            if not await _may_have_lost(ask, past, await run(_absent_since(past, root, since))):
                return
            async for page in history_pages(ask, scope, Moment(since)):
                await run(_raise_counters(past, root, page["znodes"]))
        except CompactedError:
            continue
        except NoAuthError:
            return
        if 0 < past.saved_at == since:
            past.unknown_counters.clear()
        return


def _absent_since(past: Past, root: str, since: int) -> Steps[list[str]]:
    """Return the znodes to restore that are missing or were created after ``since``. Of a missing
    subtree, only the top is listed."""
    found = []
    for path, (then, now, *_) in past.znodes.items():
        yield
        if then and is_inside(path, root):
            is_top = path == root or past.znodes[parent_of(path)].now
            if now.stat.czxid > since if now else is_top:
                found.append(path)
    return found


async def _may_have_lost(ask: Ask, past: Past, paths: list[str]) -> bool:
    """Whether the history may show that one of ``paths`` once had a higher sequence counter. These
    lookups by path are quick, and can avoid a scan of the history for the whole subtree."""
    if len(paths) > _LOOKUPS_MAX:
        return True
    for path in paths:
        now = past.znodes[path].now
        if now and past.saved_counters.get(path, 0) > now.stat.children_created:
            return True
        earlier = {"path": path, "before": now.stat.czxid if now else 0, "limit": 1}
        with suppress(NoNodeError):
            changes, *_ = await ask(rq.Admin(rq.HISTORY, earlier))
            if changes:
                return True
    return False


def _raise_counters(past: Past, root: str, rows: list[dict[str, Any]]) -> Steps[None]:
    for row in rows:
        yield
        path, counter = row["path"], row["counter"]
        if is_scratch(path):
            # An earlier revert created this scratch znode to advance the parent's counter. That
            # revert may have been interrupted, so advance to the saved counter.
            path = parent_of(path)
            counter = past.saved_counters.get(path, 0)
        elif counter:
            past.unknown_counters.discard(path)
        znode = past.znodes.get(path)
        if znode and znode.then and counter > znode.counter and is_inside(path, root):
            past.znodes[path] = znode._replace(counter=counter)
