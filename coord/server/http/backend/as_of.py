"""Reconstructs the tree at a past revision from the current tree and its history."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model.acl import READ, Identity, UnloadedAclError, needs_steps, unpack
from coord.model.authorization import allows, require_role
from coord.model.errors import (
    BadArgumentsError,
    CompactedError,
    CoordError,
    LimitError,
    NoAuthError,
    NoNodeError,
)
from coord.model.limits import MIB
from coord.model.paths import name_of, parent_of
from coord.model.steps import Steps
from coord.model.znode import Stat, cversion_of
from coord.server.http.common.waiting import run_steps, take_turn
from coord.store.query.history import node_before, summary_page

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from coord.node.access import NodeAccess
    from coord.node.gateway.base.connection import Connection
    from coord.store.query.history import ChangeSummary, Former, JournalReader

KEPT_MAX: Final = 4
"""The most past revisions that are cached at a time."""
KEPT_S: Final = 30.0
"""A cached revision is dropped after it has been unused for this long."""
PATHS_MAX: Final = 200_000
"""A revision is refused if more znodes than this have changed since. The same limit applies to all
cached revisions together, because each znode takes about 300 bytes."""
SCANNED_AT_ONCE: Final = 500
"""The changes to scan before yielding to other work, which takes about 3 ms."""
SCANNED_WORK: Final = 2 * MIB
"""The same in the units of ``JournalReader.work``."""
PAGE_CHANGES: Final = 20
"""Reading a page of history counts as this many changes, even if the page is empty."""
NAMES_AT_ONCE: Final = 1_000
SORTED_AT_ONCE: Final = 10_000
"""The names of deleted children to sort in one step."""
_LOADS_MAX: Final = 2
"""A read loads at most two ACLs in steps: the znode's former one and its latest one."""


class Then(NamedTuple):
    """A znode's state just before its first change after the requested revision.

    ``changed`` is the revision of that change. ``stat`` is None if the znode did not exist.
    ``created`` counts the children created between the requested revision and the change.
    """

    changed: int
    stat: bytes | None
    created: int


class Names(NamedTuple):
    """A page of children as they were."""

    names: list[str]
    more: bool


class Past:
    """A view of the tree at one past revision.

    The view is derived from the current tree, so it is valid only from ``caught_up`` until the
    caller next yields to the event loop.
    """

    def __init__(self, node: NodeAccess, revision: int) -> None:
        self.revision = revision
        self.used_s = monotonic()
        self._node = node
        self._seen = revision
        self._rest: Iterator[ChangeSummary] = iter(())
        """The changes up to ``_seen`` that are not noted yet."""
        self._journal = node.reader.journal()
        """The journal reader of the current time slice."""
        self._is_trimmed = False
        """History was trimmed before all of ``_rest`` was read."""
        self._then: dict[str, Then] = {}
        self._gone: dict[str, set[str]] = {}
        """Parent → names of children that existed then and do not exist now."""
        self._made: dict[str, set[str]] = {}
        """Parent → names of children that exist now and did not exist then."""
        self._created: Counter[str] = Counter()
        """Parent → how many children have been created since, whatever became of them."""
        self._scanning = asyncio.Lock()

    @property
    def size(self) -> int:
        """The number of changed znodes found so far."""
        return len(self._then)

    async def caught_up(self) -> None:
        """Scan the history up to the applied revision. Raises CompactedError, LimitError."""
        async with self._scanning:
            while self._scan():
                self.used_s = monotonic()
                await take_turn(self._node.scheduler)

    def _scan(self) -> bool:
        """Scan for one time slice, and return whether changes may remain."""
        if self._is_trimmed:
            raise CompactedError(f"history no longer goes back to revision {self.revision}")
        room, self._journal = SCANNED_AT_ONCE, self._new_journal()
        while len(self._then) <= PATHS_MAX:
            if room <= 0 or self._journal.work >= SCANNED_WORK:
                return True
            room -= 1
            try:
                change = next(self._rest, None)
            except CompactedError:
                self._is_trimmed = True
                raise
            if change is not None:
                self._note(change)
                continue
            seen = self._seen
            if seen == self._node.reader.revision:
                return False
            self._seen, self._rest = summary_page(lambda: self._journal, seen)
            if self._seen == seen:
                return False
            room -= PAGE_CHANGES
        raise LimitError(
            f"more than {PATHS_MAX} znodes have changed since revision {self.revision}"
        )

    def _new_journal(self) -> JournalReader:
        """Installing a snapshot can replace the reader between two steps."""
        return self._node.reader.journal()

    def _note(self, change: ChangeSummary) -> None:
        """Keep the znode's former state, and the change to its parent's children."""
        if change.path not in self._then:
            created = self._created[change.path]
            self._then[change.path] = Then(change.revision, change.old, created)
        parent, name = parent_of(change.path), name_of(change.path)
        existed = self._then[change.path].stat is not None
        below = (self._gone if existed else self._made).setdefault(parent, set())
        if existed != change.exists:
            below.add(name)
        else:
            below.discard(name)
        if change.old is None:
            self._created[parent] += 1

    def stat(self, path: str) -> bytes | None:
        """The znode's packed Stat at this revision, or None if it did not exist.

        If children have been created or deleted since, the true ``pzxid`` may be unknown, and this
        view's revision is reported instead.
        """
        then = self._then.get(path)
        today = self._node.reader.stat(path)
        packed = today if then is None else then.stat
        if packed is None:
            return None
        stat = Stat.unpack(packed)
        children = Stat.unpack(today).num_children if today is not None else 0
        children += len(self._gone.get(path, ())) - len(self._made.get(path, ()))
        created = stat.children_created - (self._created[path] if then is None else then.created)
        return stat._replace(
            num_children=children,
            cversion=cversion_of(created, children),
            pzxid=min(stat.pzxid, self.revision),
        ).pack()

    async def readable_stat(self, path: str, conn: Connection) -> bytes | None:
        """The packed Stat, or None where ``read`` would refuse. Raises CompactedError."""
        try:
            return (await self.read(path, conn))[1]
        except (NoAuthError, NoNodeError):
            return None

    async def read(self, path: str, conn: Connection) -> tuple[bytes, bytes]:
        """(data, packed Stat), if its ACL then and today let the caller read it. Pauses only to
        find and load those two. Raises NoNodeError, NoAuthError, CompactedError, LimitError."""
        loads, is_searched, before = 0, False, None
        while True:
            await self._run(self._node.reader.find_last_acl(path))
            who, then = conn.identities_here, self._then.get(path)
            require_role(path, READ, who)
            may_read = partial(_may_read, path, who, can_load=loads < _LOADS_MAX)
            try:
                if not may_read(self._node.reader.last_packed_acl(path) or b""):
                    raise NoAuthError(f"the ACL of {path} does not allow reading")
                if then is None or is_searched:
                    return self._read(path, before, may_read)
            except UnloadedAclError as stop:
                loads += 1
                await self._run(self._node.reader.acl_loader.load(stop.args[0]))
            else:
                before = await self._run(node_before(self._new_journal, path, then.changed))
                is_searched = True

    async def _run(self, steps: Steps[Any]) -> Any:
        """Take all steps, and catch up with what was applied in between."""
        revision = self._node.reader.revision
        result = await run_steps(self._node.scheduler, steps)
        if self._node.reader.revision != revision:
            await self.caught_up()
        return result

    def _read(
        self, path: str, before: Former | None, may_read: Callable[[bytes], bool]
    ) -> tuple[bytes, bytes]:
        reader, then = self._node.reader, self._then.get(path)
        if then is None:
            found = reader.get(path)
        else:
            if then.changed <= reader.floor:  # The latest ACL may have been trimmed too.
                raise CompactedError(f"history no longer goes back to revision {then.changed}")
            if before is not None and not may_read(before[2]):
                raise NoAuthError(f"the ACL of {path} did not allow reading at that revision")
            found = before and before[:2]
        stat = self.stat(path)
        if found is None or stat is None:
            raise NoNodeError(f"znode {path} did not exist at revision {self.revision}")
        return found[0], stat

    async def children(self, path: str, after: str, limit: int) -> Names:
        """A page of the child names that follow ``after`` in byte order. Raises CompactedError."""
        names: list[str] = []
        while True:
            await self.caught_up()
            listed = self._node.reader.children(path, after, NAMES_AT_ONCE)
            today, more = (listed[0], listed[2]) if listed else ([], False)
            last = today[-1] if more else None
            names += await self._run(self._names_then(path, today, after, last, limit + 1))
            if len(names) > limit or last is None:
                return Names(names[:limit], len(names) > limit)
            after = last
            await take_turn(self._node.scheduler)

    def _names_then(
        self, path: str, today: list[str], after: str, last: str | None, count: int
    ) -> Generator[None, None, list[str]]:
        """The first ``count`` former child names that follow ``after``, up to ``last``.

        ``today`` lists the current children in that range. Only the first step reads state that
        later writes can change.
        """
        made, gone = self._made.get(path, set()), list(self._gone.get(path, ()))
        names = [name for name in today if name not in made]
        for at in range(0, len(gone) or 1, SORTED_AT_ONCE):
            if at:
                yield
            some = gone[at : at + SORTED_AT_ONCE]
            names += [it for it in some if it > after and (last is None or it <= last)]
            names = sorted(names)[:count]
            if len(names) == count:
                last = names[-1]
        return names


def _may_read(path: str, who: tuple[Identity, ...], packed: bytes, *, can_load: bool) -> bool:
    if can_load and needs_steps(packed):
        raise UnloadedAclError(packed)
    return allows(path, unpack(packed), READ, who)


class Pasts:
    """A cache of the most recently requested past revisions."""

    def __init__(self, node: NodeAccess) -> None:
        self._node = node
        self._kept: dict[int, Past] = {}

    async def at(self, revision: int) -> Past:
        """The view of a revision, valid until the caller next yields. Raises CoordError."""
        if not 0 < revision <= self._node.reader.revision:
            raise BadArgumentsError(f"revision must be from 1 to {self._node.reader.revision}")
        past = self._kept.pop(revision, None) or Past(self._node, revision)
        self._kept[revision] = past
        while len(self._kept) > KEPT_MAX:
            del self._kept[next(iter(self._kept))]
        try:
            await past.caught_up()
        except CoordError:
            self._kept.pop(revision, None)
            raise
        past.used_s = monotonic()
        while len(self._kept) > 1 and sum(it.size for it in self._kept.values()) > PATHS_MAX:
            del self._kept[next(iter(self._kept))]
        return past

    async def keep_up(self) -> None:
        """Evict unused revisions periodically, for as long as the HTTP server runs."""
        while True:
            await asyncio.sleep(KEPT_S / 2)
            self.tick()

    def tick(self) -> None:
        """Evict the revisions that have been unused for KEPT_S."""
        end_s = monotonic() - KEPT_S
        self._kept = {at: past for at, past in self._kept.items() if past.used_s > end_s}
