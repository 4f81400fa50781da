"""Reconstructs the tree at a past revision from the current tree and its history."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.model.acl import READ
from coord.model.authorization import require_role
from coord.model.errors import CompactedError, LimitError, NoAuthError, NoNodeError
from coord.model.limits import MIB
from coord.model.paths import name_of, parent_of
from coord.model.steps import Steps
from coord.model.znode import Stat, cversion_of
from coord.store.query.history import node_before, summary_page
from coord.store.tables.schema import listing_order

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from coord.node.gateway.base.tree import CurrentTree
    from coord.node.view.checks import Checks
    from coord.store.query.history import ChangeSummary

PATHS_MAX: Final = 200_000
"""``Past`` cannot reconstruct a revision if more znodes than this have changed since. The same
limit applies to all cached ``Past`` objects together, because each znode takes about 300 bytes."""
SCANNED_AT_ONCE: Final = 500
"""The most changes to scan between yields. Scanning them takes about 3 ms."""
SCANNED_WORK: Final = 2 * MIB
"""A scan step ends after this much work: bytes read, plus a cost per row."""
PAGE_CHANGES: Final = 20
"""Reading a page of history counts as this many changes towards SCANNED_AT_ONCE, even if the page
is empty."""
NAMES_AT_ONCE: Final = 1_000
SORTED_AT_ONCE: Final = 10_000
"""How many names of deleted children are sorted in one step."""


class Then(NamedTuple):
    """A znode's state just before its first change after ``Past.revision``.

    ``changed`` is the revision of that change. ``stat`` is None if the znode did not exist.
    ``created`` counts the children created between ``Past.revision`` and the change.
    """

    changed: int
    stat: bytes | None
    created: int


class Past:
    """The tree at one past revision. It is derived from the current tree, so ``read`` and
    ``children`` first catch up with newly applied changes."""

    def __init__(self, tree: CurrentTree, revision: int) -> None:
        self.revision = revision
        self._tree = tree
        self._caught_up_at = revision
        self._seen = revision
        self._rest: Iterator[ChangeSummary] = iter(())
        """The unprocessed changes up to revision ``_seen``."""
        self._journal = tree.reader.journal()
        """The journal reader of the scan's current step."""
        self._is_trimmed = False
        """Whether reading ``_rest`` failed because history had been trimmed."""
        self._then: dict[str, Then] = {}
        self._gone: dict[str, set[str]] = {}
        """Parent → names of children that existed at ``revision`` but not now."""
        self._made: dict[str, set[str]] = {}
        """Parent → names of children that exist now but did not at ``revision``."""
        self._created: Counter[str] = Counter()
        """Parent → number of children created after ``revision``, even if deleted again."""

    @property
    def size(self) -> int:
        return len(self._then)

    def catch_up(self) -> Steps[None]:
        """Scan the history up to the applied revision. Raises CompactedError, LimitError.

        Several requests can do this at once. They share one scan and its position.
        """
        while self._caught_up_at != self._tree.reader.revision and self._scan():
            yield
        self._caught_up_at = self._tree.reader.revision

    def _scan(self) -> bool:
        """Do one step of the scan, and return whether changes may remain."""
        if self._is_trimmed:
            raise CompactedError(f"history no longer goes back to revision {self.revision}")
        room, self._journal = SCANNED_AT_ONCE, self._tree.reader.journal()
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
            if seen == self._tree.reader.revision:
                return False
            self._seen, self._rest = summary_page(lambda: self._journal, seen)
            if self._seen == seen:
                return False
            room -= PAGE_CHANGES
        raise LimitError(
            f"more than {PATHS_MAX} znodes have changed since revision {self.revision}"
        )

    def _note(self, change: ChangeSummary) -> None:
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

    def _stat(self, path: str) -> bytes | None:
        """The znode's packed Stat at this revision, or None if it did not exist.

        If children have been created or deleted since, the true ``pzxid`` may be unknown, and this
        revision is reported instead.
        """
        then = self._then.get(path)
        today = self._tree.reader.stat(path)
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

    def read(self, checks: Checks, path: str) -> Steps[tuple[bytes, bytes]]:
        """Return the znode's former data and packed Stat. Both its former and its latest ACL must
        allow reading. Raises NoNodeError, NoAuthError, CompactedError, LimitError."""
        require_role(path, READ, checks.who)
        yield from self._require_readable(checks, path)
        if (then := self._then.get(path)) is None:
            found = self._tree.reader.get(path)
        else:
            before = yield from node_before(checks.journal, path, then.changed)
            was_readable = before is None or (yield from checks.allows(path, before[2]))
            yield from self._require_readable(checks, path)
            # Fail if the history has been trimmed meanwhile. A deleted znode's last ACL may then be
            # lost, in which case the check above wrongly assumed the open ACL.
            if then.changed <= self._tree.reader.floor:
                raise CompactedError(f"history no longer goes back to revision {then.changed}")
            if not was_readable:
                raise NoAuthError(f"the ACL of {path} did not allow reading at that revision")
            found = before and before[:2]
        stat = self._stat(path)
        if found is None or stat is None:
            raise NoNodeError(f"znode {path} did not exist at revision {self.revision}")
        return found[0], stat

    def packed_acl(self, checks: Checks, path: str) -> Steps[bytes]:
        """The znode's former stored ACL, without a permission check. Raises CompactedError."""
        if (then := self._then.get(path)) is None:
            return self._tree.reader.packed_acl(path) or b""
        before = yield from node_before(checks.journal, path, then.changed)
        return before[2] if before else b""

    def _require_readable(self, checks: Checks, path: str) -> Steps[None]:
        yield from checks.decide(path)
        yield from self.catch_up()
        if not checks.may_read(path):
            raise NoAuthError(f"the ACL of {path} does not allow reading")

    def children(
        self, checks: Checks, path: str, after: str, limit: int
    ) -> Steps[tuple[list[str], bytes, bool]]:
        """A page of the child names that follow ``after`` in listing order, the znode's packed
        Stat, and whether more names follow. Raises as ``read`` does."""
        _, stat = yield from self.read(checks, path)
        names: list[str] = []
        while True:
            yield from self.catch_up()
            listed = self._tree.reader.children(path, after, NAMES_AT_ONCE)
            today, more = (listed[0], listed[2]) if listed else ([], False)
            last = today[-1] if more else None
            names += yield from self._names_then(path, today, after, last, limit + 1)
            if len(names) > limit or last is None:
                return names[:limit], stat, len(names) > limit
            after = last
            yield

    def _names_then(
        self, path: str, today: list[str], after: str, last: str | None, count: int
    ) -> Generator[None, None, list[str]]:
        """The first ``count`` former child names that follow ``after``, up to ``last``.

        ``today`` lists the current children in that range. The state that later writes can change
        is read before the first ``yield``.
        """
        made, gone = self._made.get(path, set()), list(self._gone.get(path, ()))
        names = [name for name in today if name not in made]
        for at in range(0, len(gone) or 1, SORTED_AT_ONCE):
            if at:
                yield
            some = gone[at : at + SORTED_AT_ONCE]
            low, high = listing_order(after), None if last is None else listing_order(last)
            keyed = zip(map(listing_order, some), some, strict=True)
            names += [it for key, it in keyed if key > low and (high is None or key <= high)]
            names = sorted(names, key=listing_order)[:count]
            if len(names) == count:
                last = names[-1]
        return names
