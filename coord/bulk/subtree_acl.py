"""Gives the non-ephemeral znodes of a subtree the same ACL, for ``coord acl set`` and the HTTP API.

A change that only adds access to the top znode takes none away from a descendant, which keeps what
its own ACL grants beyond the new one. Any other change replaces the descendants' ACLs. So does the
top znode's present ACL, because that is how a change to the top znode alone is completed.

The subtree is read before the first write. Children are written before their parent, because the
new ACL may lock the user out. After an interruption, the ancestors of the remaining znodes then
still have their old ACLs, so a second run can reach those znodes.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Container, Coroutine, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeVar

from coord.bulk.batches import batched
from coord.bulk.consent import Exposure
from coord.model import errors
from coord.model import requests as rq
from coord.model.acl import Acl, is_masked, without_hash
from coord.model.acl_validation import is_valid_entry
from coord.model.exposure import gained
from coord.model.paths import is_system, join
from coord.model.steps import Steps
from coord.model.znode import Stat

if TYPE_CHECKING:
    from coord.protocol.native.client import Reply

T = TypeVar("T")
_AT_ONCE: Final = 100
"""The maximum number of concurrent reads."""
EXCLUDED: Final = "excluded"
EPHEMERAL: Final = "ephemeral znode"
UNREADABLE: Final = "no READ permission; its descendants stay as well"
NO_ADMIN: Final = "no ADMIN permission"
SUFFICIENT: Final = "grants this access already, and more"


class Znode(NamedTuple):
    acl: tuple[Acl, ...]
    stat: Stat
    retained: tuple[Acl, ...] = ()
    """The part of ``acl`` that the znode keeps in addition to the new ACL."""

    def target(self, new: tuple[Acl, ...]) -> tuple[Acl, ...]:
        """Return the ACL that the znode gets if the top znode gets ``new``."""
        if not self.retained:
            return new
        merged: dict[tuple[str, str], int] = defaultdict(int)
        for permissions, scheme, name in (*new, *self.retained):
            merged[scheme, name] |= permissions
        return tuple(Acl(permissions, *who) for who, permissions in merged.items())


class Tree(Protocol):
    """The cluster as the user may see it. Paths are within the user's chroot."""

    def full(self, path: str) -> str:
        """Prepend the chroot."""

    async def get_acl(self, path: str) -> tuple[tuple[Acl, ...], Stat]:
        """Raises NoAuthError or NoNodeError."""

    async def children(self, path: str) -> list[str]:
        """Raises NoAuthError or NoNodeError."""

    async def exists(self, path: str) -> bool:
        """Whether the znode exists."""

    async def lacks_admin(self, path: str) -> bool | None:
        """Whether the user is known to lack ADMIN. None if the znode is gone."""

    async def write(self, request: rq.Multi) -> Reply:
        """Commit a transaction, whose paths are full."""


@dataclass(slots=True)
class Survey:
    """What happens to each znode, by its path."""

    changed: dict[str, Znode] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    """The reason, by path."""
    unchangeable: dict[str, Znode] = field(default_factory=dict)
    """The znodes that are known to have another ACL, which the user cannot change."""
    sufficient: dict[str, Znode] = field(default_factory=dict)
    """The znodes that are skipped because they have nothing to gain and must lose nothing."""
    unchanged: int = 0
    top_acl: tuple[Acl, ...] = ()
    """The present ACL of the subtree's top znode."""

    def skipped_for(self, *reasons: str) -> list[str]:
        return sorted(path for path, reason in self.skipped.items() if reason in reasons)

    def by_acl(self) -> dict[tuple[Acl, ...], list[str]]:
        groups = defaultdict(list)
        for path in sorted(self.changed):
            groups[self.changed[path].acl].append(path)
        return groups


async def take_survey(
    tree: Tree,
    root: str,
    stored: Collection[tuple[Acl, ...]],
    excluded: Container[str] = (),
    on_page: Callable[[int], None] = lambda _: None,
) -> Survey:
    """Read the subtree. ``stored`` has the forms in which the server may store the new ACL, and
    ``on_page`` gets the number of znodes read so far. Raises CoordError."""
    survey = Survey()
    known: dict[tuple[Acl, ...], tuple[Acl, ...]] = {}
    only_adds = False
    waiting, count = [root], 0

    async def visit(path: str) -> None:
        nonlocal only_adds
        try:
            found, stat = await tree.get_acl(path)
            names = await tree.children(path) if stat.num_children else []
        except errors.NoAuthError:
            survey.skipped[path] = UNREADABLE
            return
        except errors.NoNodeError:
            return
        below = (join(path, name) for name in names)
        waiting.extend(it for it in below if not is_system(tree.full(it)))
        znode = Znode(known.setdefault(found, found), stat)
        if path == root:
            survey.top_acl = found
            only_adds = bool(_granted(found, stored)) and not _lost(found, stored)
        if found in stored:
            survey.unchanged += 1
        elif stat.ephemeral_owner:
            survey.skipped[path], survey.unchangeable[path] = EPHEMERAL, znode
        elif not only_adds or not (beyond := _lost(found, stored)):
            survey.changed[path] = znode
        elif not _granted(found, stored):
            survey.skipped[path], survey.sufficient[path] = SUFFICIENT, znode
        elif any(map(is_masked, found)):
            # Writing a hidden password hash back would lock its user out.
            survey.skipped[path], survey.unchangeable[path] = NO_ADMIN, znode
        else:
            # An imported entry that the server would refuse matches no client.
            survey.changed[path] = znode._replace(retained=tuple(filter(is_valid_entry, beyond)))

    while waiting:
        paths = waiting[-_AT_ONCE:]
        del waiting[-_AT_ONCE:]
        survey.skipped |= {it: EXCLUDED for it in paths if it in excluded}
        await _each(visit, [it for it in paths if it not in excluded])
        count += len(paths)
        on_page(count)
    await _skip_denied(tree, survey)
    return survey


def _granted(own: tuple[Acl, ...], stored: Collection[tuple[Acl, ...]]) -> list[Acl]:
    """Return what the new ACL grants and ``own`` does not."""
    return min((gained(it, own) for it in stored), key=len)


def _lost(own: tuple[Acl, ...], stored: Collection[tuple[Acl, ...]]) -> list[Acl]:
    """Return what ``own`` grants and the new ACL does not."""
    return min((gained(own, it) for it in stored), key=len)


class Loss(NamedTuple):
    """Access that the new ACL takes away."""

    acl: tuple[Acl, ...]
    """Who loses which permissions. Password hashes are hidden."""
    is_opened: bool
    """Whether the znodes are in ``Effects.opened``, and so change only with consent."""


class Effects(NamedTuple):
    """What the new ACL means for the znodes of a survey. Paths are sorted."""

    widened: Exposure
    """The znodes on which the new ACL grants something new."""
    opened: Exposure
    """Those of ``widened`` that were stricter than the top znode, and so need the user's consent.
    The others follow the top znode, whose ACL the user has asked to change."""
    more_open: list[str]
    """The descendants whose ACL grants what the new one does not."""
    losses: dict[Loss, list[str]]
    """The descendants on which someone loses access."""


def effects_of(survey: Survey, root: str, stored: Collection[tuple[Acl, ...]]) -> Steps[Effects]:
    """Compare each znode with the new ACL. ``stored`` is as for ``take_survey``."""
    effects = Effects(Exposure("opened"), Exposure("opened"), [], {})
    znodes = survey.changed | survey.unchangeable | survey.sufficient
    for path, (own, _, retained) in sorted(znodes.items()):
        yield
        if lost := path != root and _lost(own, stored):
            effects.more_open.append(path)
        if path not in survey.changed:
            continue
        is_opened = False
        if granted := _granted(own, stored):
            effects.widened.add(path, granted)
            if is_opened := bool(gained(survey.top_acl, own)):
                effects.opened.add(path, granted)
        if lost and not retained:
            loss = Loss(tuple(map(without_hash, lost)), is_opened)
            effects.losses.setdefault(loss, []).append(path)
    return effects


async def _skip_denied(tree: Tree, survey: Survey) -> None:
    """Skip znodes on which the user lacks ADMIN, checking one znode per distinct ACL."""

    async def check(paths: list[str]) -> None:
        for path in paths:
            if (is_denied := await tree.lacks_admin(path)) is not None:
                survey.skipped |= dict.fromkeys(paths if is_denied else (), NO_ADMIN)
                return

    await _each(check, list(survey.by_acl().values()))
    for path in survey.changed.keys() & survey.skipped_for(NO_ADMIN):
        survey.unchangeable[path] = survey.changed.pop(path)


async def _each(read: Callable[[T], Coroutine[Any, Any, None]], items: Sequence[T]) -> None:
    try:
        for at in range(0, len(items), _AT_ONCE):
            async with asyncio.TaskGroup() as group:
                for item in items[at : at + _AT_ONCE]:
                    group.create_task(read(item))
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None


@dataclass(slots=True)
class Job:
    """Writes the ACLs. Only ACL versions are checked, so new values and children cause no
    conflict."""

    acl: tuple[Acl, ...]
    znodes: dict[str, Znode]
    written: list[int] = field(default_factory=list)
    """The revisions of the acknowledged transactions."""
    count: int = 0
    busy: list[str] = field(default_factory=list)
    """The written znodes that have gained children since they were listed."""
    last: tuple[str, bytes] = ("", b"")
    """The path and the packed Stat of the znode that was written last."""

    async def run(self, tree: Tree, on_batch: Callable[[int], None] = lambda _: None) -> None:
        """``on_batch`` gets the number of ACLs set so far. Raises CoordError."""
        order = sorted(self.znodes, reverse=True)
        left = iter(order)
        for request in batched((self._write_of(tree, path),) for path in order):
            assert isinstance(request, rq.Multi)
            paths = list(islice(left, len(request.operations)))
            while paths:
                paths = await self._send(tree, paths)
            on_batch(self.count)

    def _write_of(self, tree: Tree, path: str) -> rq.SetAcl:
        znode = self.znodes[path]
        return rq.SetAcl(tree.full(path), znode.target(self.acl), znode.stat.aversion)

    async def _send(self, tree: Tree, paths: list[str]) -> list[str]:
        """Send one transaction. If it fails on deleted znodes, return the other paths to retry."""
        try:
            reply = await tree.write(rq.Multi(tuple(self._write_of(tree, it) for it in paths)))
        except errors.TransactionError as error:
            if errors.NoNodeError.code not in error.results:
                raise
            gone = {paths[error.results.index(errors.NoNodeError.code)]}

            async def check(path: str) -> None:
                if not await tree.exists(path):
                    gone.add(path)

            await _each(check, paths)
            return [it for it in paths if it not in gone]
        self.written.append(reply.revision)
        self.count += len(paths)
        for path, (_, stat) in zip(paths, reply.body, strict=True):
            if Stat.unpack(stat).children_created != self.znodes[path].stat.children_created:
                self.busy.append(path)
            self.last = path, stat
        return []
