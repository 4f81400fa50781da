"""Reads recent changes once for the web UI's feed, and filters them for each client.

A *directory* is a znode for which a client has asked to be told about changes to its children.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Final, NamedTuple

from coord.model.acl import READ, UNPACED_BYTES_MAX
from coord.model.authorization import Who, leads_to_grant, role_allows
from coord.model.errors import CompactedError, LimitError, NoAuthError, NoNodeError
from coord.model.paths import ROOT, join, parent_of
from coord.model.steps import Steps, to_end
from coord.model.znode import Stat
from coord.node.gateway.auth.confined import ancestor_stat
from coord.node.view.checks import Checks

if TYPE_CHECKING:
    from coord.node.gateway.base.tree import CurrentTree
    from coord.store.query.reader import TreeReader

LOOK_MAX: Final = 2_000
"""The most changes, and the most revisions, that one scan may cover (about 10 ms of work). If there
are more, browsers are told only that anything may have changed."""
LOOK_A_STEP: Final = 50
ENTRIES_MAX: Final = 100
"""If more than this many children of a znode have changed, only their names are sent."""

Changed = dict[str, dict[str, None]]
"""Path → names of its changed children, in the order in which they first changed. A znode that has
changed itself is included, even if none of its children has."""


class Directory(NamedTuple):
    """What a client may see of the changes to a znode's children.

    ``entries`` holds the name and packed Stat of changed children. A Stat is None if its znode is
    gone. A changed child is in ``names`` instead if the client may not read it, or if too many
    children have changed. ``is_partial`` means that the client's roles cover paths below the znode
    but not the znode, so ``names`` has only the children that lead to those paths.
    """

    path: str
    stat: bytes | None
    entries: tuple[tuple[str, bytes | None], ...]
    names: tuple[str, ...]
    is_partial: bool = False


class Changes:
    """The znodes that changed in a range of revisions, in their current state."""

    def __init__(self, tree: CurrentTree) -> None:
        self._tree = tree
        self._changed: Changed | None = None
        self._checks = cache(partial(Checks, tree))
        self._prepared: set[tuple[str, Who]] = set()
        self._seen: dict[tuple[str, Who], Directory | None] = {}
        self._revision = 0
        """The revision at which ``_seen`` is valid."""

    @property
    def is_unknown(self) -> bool:
        """Whether the changes are unknown: too many, compacted or not gathered."""
        return self._changed is None

    def gather(self, since: int, until: int) -> Steps[None]:
        """Read the changes after ``since``, at least up to ``until``. The caller must stop
        iterating if a snapshot is installed."""
        self._changed = yield from gather_steps(self._tree.reader, since, until)

    def gather_at_once(self, since: int | None) -> None:
        """Read all changes after ``since`` in one step. They are marked as unknown if ``since``
        is None, or if they are too large or compacted."""
        self._changed = None if since is None else gather(self._tree.reader, since)

    def prepare(
        self, who: Who, directories: Sequence[str], *, is_joining: bool = False
    ) -> Steps[None]:
        """Do the slow permission checks in steps, so that ``seen_by`` is quick. Set ``is_joining``
        to prepare for ``can_replay`` and ``may_list`` of every directory too."""
        checks = self._checks(who)
        for path in directories:
            if not (is_joining or self.has(path)) or (path, who) in self._prepared:
                continue
            self._prepared.add((path, who))
            names = self._names(path)
            if (yield from checks.decide(path)) and len(names) <= ENTRIES_MAX:
                for child in (join(path, it) for it in names):
                    if len(self._tree.reader.packed_acl(child) or b"") > UNPACED_BYTES_MAX:
                        yield from checks.decide(child)

    def can_replay(self, who: Who, directories: Sequence[str], since: int) -> bool:
        """Whether a reconnecting client may get the changes after ``since``.

        It may not if the changes are unknown, or if a directory that it can read has had another
        ACL since then. The earlier ACL may have hidden the directory's child names.
        """
        if self._changed is None:
            return False
        stats = {path: [self._tree.reader.stat(path)] for path in directories}
        for change in self._tree.reader.summaries_after(since, LOOK_MAX):
            if change.path in stats:
                stats[change.path].append(change.old)
        return not any(
            len({(it.czxid, it.aversion) for it in map(Stat.unpack, filter(None, seen))}) > 1
            and self._checks(who).may_read(path)
            for path, seen in stats.items()
        )

    def seen_by(self, who: Who, directories: Sequence[str]) -> tuple[Directory, ...]:
        """The changes that ``who`` may see to the children of ``directories``."""
        if self._revision != self._tree.reader.revision:
            # Drop the cached results, because newly applied writes may have changed ACLs.
            self._revision = self._tree.reader.revision
            self._seen.clear()
        changed = [path for path in directories if self.has(path)]
        for path in changed:
            if (path, who) not in self._seen:
                self._seen[path, who] = self._directory(self._checks(who), path)
        return tuple(filter(None, (self._seen[path, who] for path in changed)))

    def may_list(self, who: Who, path: str) -> bool:
        """Whether ``who`` is told about changes to any children of a directory."""
        return self._checks(who).may_read(path) or self._ancestor_stat(who, path) is not None

    def has(self, path: str) -> bool:
        """Whether a directory or one of its children may have changed."""
        return self._changed is None or path in self._changed

    def _names(self, path: str) -> tuple[str, ...]:
        return tuple((self._changed or {}).get(path, ()))

    def _directory(self, checks: Checks, path: str) -> Directory | None:
        reader, names, who = self._tree.reader, self._names(path), checks.who
        if checks.may_read(path):
            if len(names) > ENTRIES_MAX:
                return Directory(path, reader.stat(path), (), names)
            entries, protected = [], []
            for name in names:
                stat, acl = reader.stat_with_acl(child := join(path, name)) or (None, b"")
                # A child that is missing or has the open ACL needs no check. The client may read
                # the parent, and a role that covers the parent also covers the child.
                if not acl or checks.may_read(child):
                    entries.append((name, stat))
                else:
                    protected.append(name)
            return Directory(path, reader.stat(path), tuple(entries), tuple(protected))
        stat = self._ancestor_stat(who, path)
        if stat is None:
            return None
        listed = tuple(it for it in names if _is_toward_grant(join(path, it), who))
        return (
            Directory(path, stat, (), listed, is_partial=True)
            if listed or self.is_unknown
            else None
        )

    def _ancestor_stat(self, who: Who, path: str) -> bytes | None:
        try:
            return ancestor_stat(self._tree.reader, path, who)
        except (NoAuthError, NoNodeError):
            return None


def _is_toward_grant(path: str, who: Who) -> bool:
    return role_allows(path, READ, who) or leads_to_grant(path, who)


def gather(reader: TreeReader, since: int) -> Changed | None:
    """What changed after ``since``; None if that is too much or no longer known."""
    # Scan in one step, so that the history reader's work limit per step bounds the whole scan.
    return to_end(gather_steps(reader, since, reader.revision, LOOK_MAX + 1))


def gather_steps(
    reader: TreeReader, since: int, until: int, step: int = 0
) -> Generator[None, None, Changed | None]:
    """The changes after ``since``, at least up to ``until``; None if there is too much to read or
    they were compacted. A step reads whole revisions until it has ``step`` changes (0 means
    LOOK_A_STEP).

    A create or delete also changes the parent, whose child count the web UI shows.
    """
    changed: Changed = {}
    count, step = 0, step or LOOK_A_STEP
    while since < until:
        if until - since > LOOK_MAX - count:
            return None
        before = count
        try:
            for change in reader.summaries_after(since, step, LOOK_MAX):
                count += 1
                if count > LOOK_MAX:
                    return None
                since = change.revision
                _add_change(changed, change.path)
                if change.old is None or not change.exists:
                    _add_change(changed, parent_of(change.path))
        except (CompactedError, LimitError):
            return None
        if count - before < step:  # Done: the remaining revisions have no changes.
            since = until
        yield
    return changed


def _add_change(changed: Changed, path: str) -> None:
    changed.setdefault(path, {})
    if path != ROOT:
        parent = parent_of(path)
        changed.setdefault(parent, {})[path[len(parent) + (parent != ROOT) :]] = None
