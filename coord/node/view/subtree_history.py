"""Lists the znodes of a subtree that changed after a revision, for reverts and reads of the past.

The result is paged. A page lists each znode with its current state, and with its state
before its first change on that page. The server keeps no record of earlier pages, so a znode that
changed several times can appear on several pages. Only the first appearance shows the znode's state
at the requested revision.

A journal *row* holds the changes of one revision. Decoding a large row can take several requests,
which may return empty pages. The listing ends only when a page's ``next`` is None.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from coord.model import authorization
from coord.model.acl import (
    ADMIN,
    CREATE,
    DELETE,
    READ,
    STEP_BYTES,
    UNPACED_BYTES_MAX,
    WRITE,
    UnloadedAclError,
    loading_bytes,
    needs_steps,
)
from coord.model.errors import BadArgumentsError, CompactedError, NoAuthError
from coord.model.limits import DATA_BYTES_MAX, MIB, REVISION_MAX
from coord.model.paths import ROOT, parent_of
from coord.model.subtrees import Subtrees
from coord.model.znode import children_created
from coord.node.arguments import integer_in, subtrees_below
from coord.node.view.revision_times import revision_at
from coord.store.query.decoded_rows import BudgetedHistory, BudgetSpentError, forget_rows
from coord.store.tables import znode_record
from coord.store.tables.journal_rows import count_changes
from coord.store.tables.znode_record import Node, acl_of, packed_acl_of

if TYPE_CHECKING:
    from coord.node.view.checks import Checks
    from coord.store.query.history import JournalReader
    from coord.store.query.reader import TreeReader
    from coord.store.tables.journal_rows import ChangeRow, Row

SCANNED_MAX: Final = 2_000
"""A page ends after examining about this many log entries and changes."""
JOURNAL_WORK_MAX: Final = 6 * MIB
"""The limit on ``JournalReader.work`` for one page, which is roughly the bytes decoded. Reaching
it before SCANNED_MAX takes large rows or many lookups."""
DECODED_MAX: Final = 1_000
"""The budget of one page for decoding large journal rows. Each change costs 1, plus 1 per KiB."""
LISTED_MAX: Final = 60
"""The most changed znodes on one page. It is low because finding a deleted znode's last ACL decodes
a journal block."""
_COSTLY: Final = LISTED_MAX // authorization.DELETED_LOOKUPS_MAX
PAGE_BYTES: Final = 1 * MIB
"""A page ends once its paths, values and ACLs add up to this many bytes."""
ACL_BYTES: Final = 8 * STEP_BYTES
"""The budget for decoding and checking the ACLs of one page, in bytes."""
_LOADS_MAX: Final = 4
"""The most times that one request stops to decode a long ACL and then starts its page again. The
first znode can need four ACLs: its former and latest ones, its parent's, and the subtree root's."""
ANCESTORS_MAX: Final = 100
"""The most container and TTL ancestors of the subtree's root that a page reports."""
DELETE_PAUSE_MS_MAX: Final = 30_000
"""Consecutive deletes that are further apart than this do not count as one recursive delete."""
_SAMPLED: Final = 20
"""How many of an entry's changes are examined to decide whether it is part of a recursive
delete."""


def changed_since_in_steps(
    checks: Checks, root: str, arguments: dict[str, Any]
) -> Generator[None, None, dict[str, Any]]:
    """Return one page of changed znodes. Yields while decoding long ACLs.

    If ``root`` was created after the requested revision, a revert deletes it. Its container and TTL
    ancestors could then become empty and expire, so they are added to the page's ``parents``.
    """
    loads, tree, who = 0, checks.tree, checks.who
    while True:
        try:
            page = changed_since(tree.reader, root, arguments, who, can_load=loads < _LOADS_MAX)
        except UnloadedAclError as stop:
            packed = stop.args[0]
        else:
            listed = page.get("znodes", ())
            if any(it["path"] == root and it["now"] and not it["then"] for it in listed):
                page["parents"] |= yield from _expiring_ancestors(checks, root)
            # After the last of several pages, free the cached journal rows.
            if page["next"] is None and arguments.get("until"):
                yield from forget_rows(tree.reader.decoded_rows)
            return page
        loads += 1
        yield from checks.load(packed)


def _expiring_ancestors(
    checks: Checks, path: str
) -> Generator[None, None, dict[str, dict[str, Any]]]:
    """Return the ancestors of ``path``, going upwards until one is not a readable container or TTL
    znode. ``coord revert`` does not write these znodes, so their values and long ACLs are left out
    to keep the reply quick to encode."""
    found: dict[str, dict[str, Any]] = {}
    for _ in range(ANCESTORS_MAX):
        path = parent_of(path)
        if _expiring_record(checks.tree.reader, path):
            yield from checks.acl(path)
        tree, who = checks.tree.reader, checks.who
        record = _expiring_record(tree, path)  # The znode may have changed while its ACL loaded.
        if not (record and checks.may_read(path)):
            break
        is_short = Node.of(record).acl_length <= UNPACED_BYTES_MAX
        acl = authorization.visible_acl(tree, path, acl_of(record), who) if is_short else ()
        found[path] = {"data": None, "acl": acl, **_metadata(path, record, who)}
    return found


def _expiring_record(reader: TreeReader, path: str) -> bytes | None:
    record = reader.record(path)
    can_expire = record and Node.of(record).flags & (znode_record.CONTAINER | znode_record.TTL)
    return record if can_expire else None


def changed_since(
    reader: TreeReader,
    root: str,
    arguments: dict[str, Any],
    who: authorization.Who,
    *,
    can_load: bool = False,
) -> dict[str, Any]:
    """Return one page of changed znodes. Raises BadArgumentsError, CompactedError or NoAuthError.
    If ``can_load`` is true, raises UnloadedAclError for a long ACL that the caller should decode in
    steps before it calls again."""
    since, skip, until, time_ms = (
        _number(arguments, name) for name in ("since", "skip", "until", "time_ms")
    )
    authorization.require_role(root, READ, who)
    history = BudgetedHistory(reader, DECODED_MAX)
    journal = history.journal
    until = min(until or reader.revision, reader.revision)
    if time_ms:
        since = revision_at(journal, time_ms, until)
    if since < journal.floor:
        raise CompactedError(
            f"revision {since} is older than the retained history, which starts at revision"
            f" {journal.floor}"
        )
    if since > until:
        raise BadArgumentsError(f"revision {since} does not exist yet; the latest is {until}")
    kind: type[_Page] = _Page
    if arguments.get("single"):
        kind = _SinglePage
    elif arguments.get("deletes"):
        kind = _DeletesPage
    page = kind(reader, history, root, bool(arguments.get("recursive")), who, can_load)
    # Only a recursive listing takes exclusions. ``_Page._skip`` looks up ACLs for exclusions, and
    # in a non-recursive listing LISTED_MAX would not limit those lookups.
    if arguments.get("recursive"):
        page.excluded = subtrees_below("exclude", arguments.get("exclude"), root)
    if first_delete := _number(arguments, "first_delete"):
        with suppress(BudgetSpentError):
            page.check_root()
            return _earlier_deletes(journal, root, first_delete, since)
        return {"first_delete": first_delete, "next": since}
    following = _fill(page, history, journal.rows_after(since), [since, skip], until)
    return {
        "since": since,
        "until": until,
        "znodes": page.rows,
        "parents": page.parents,
        "descendants_changed": page.descendants_changed,
        "first_change": page.first_change,
        "next": following,
        **({"excluded": sorted(page.skipped)} if page.excluded.tops else {}),
        **({"children": page.children} if isinstance(page, _SinglePage) else {}),
    }


def _earlier_deletes(journal: JournalReader, root: str, first: int, since: int) -> dict[str, Any]:
    """Find where a recursive delete began, by searching backwards from revision ``since``.

    ``first`` is the revision of the earliest delete found so far. In the result, ``first_delete``
    is the new value of ``first``, and ``next`` is the next page's ``since``, or 0 at the end.
    """
    known = journal.row_at(first)
    if known is None or not _only_deletes(journal, known, root):
        return {"first_delete": first, "next": 0}
    scanned = 0
    for revision in range(since, journal.floor, -1):
        if scanned >= SCANNED_MAX or (scanned and journal.work > JOURNAL_WORK_MAX):
            return {"first_delete": known.revision, "next": revision}
        row = journal.row_at(revision)
        inline = count_changes(row.tail, _SAMPLED) if row else 0
        scanned += SCANNED_MAX // 4 if row and row.spilled else max(2, 1 + inline)
        if row is None or not row.wall_ms:
            continue
        if known.log_ms - row.log_ms > DELETE_PAUSE_MS_MAX:
            break
        deletes = _only_deletes(journal, row, root)
        # An earlier delete belongs to the same recursive delete if it has the same session. The
        # server deletes empty containers as session 0, so if ``known`` has session 0, any session
        # matches.
        if deletes and known.session in (row.session, 0):
            known = row
        elif deletes is False or (deletes and row.session):
            break
    return {"first_delete": known.revision, "next": 0}


def _only_deletes(journal: JournalReader, row: Row, root: str) -> bool | None:
    """Whether the row's non-ephemeral changes in the subtree are all deletes, or None if there are
    none. Only the row's first _SAMPLED changes are examined."""
    sample = islice(journal.each_change(row), _SAMPLED)
    inside = [it for it in sample if _is_inside(it, root)]
    return all(change.new is None for change in inside) if inside else None


def _is_inside(change: ChangeRow, root: str) -> bool:
    """Whether a change is in the subtree. Ephemeral znodes are left out, because ``coord revert``
    does not restore them and they can be created and deleted during a recursive delete."""
    path = change.path
    is_below = root in (ROOT, path) or (path.startswith(root) and path[len(root)] == "/")
    return is_below and not Node.of(change.new or change.old or b"").owner


def _number(arguments: dict[str, Any], name: str) -> int:
    return integer_in(name, arguments.get(name, 0), 0, REVISION_MAX)


def _fill(
    page: _Page, history: BudgetedHistory, rows: Iterator[Row], start: list[int], until: int
) -> list[int] | None:
    """Add changes until the page is full. Return the next page's start, or None at the end.

    A start is [since, skip]: the position after the first ``skip`` changes of revision
    ``since`` + 1.
    """
    since, skip = start
    scanned = 0

    def is_full() -> bool:
        # A page must make progress even if its first journal block exceeds the budget.
        return page.is_full or (scanned > 1 and history.journal.work > JOURNAL_WORK_MAX)

    with suppress(BudgetSpentError):
        page.check_root()
        for row in rows:
            if row.revision > until:
                return None
            if row.revision != since + 1:
                since, skip = row.revision - 1, 0
            if scanned >= SCANNED_MAX or is_full():
                break
            scanned += 1
            changes = history.changes(row)
            while skip < len(changes):
                if scanned > SCANNED_MAX or is_full():
                    return [since, skip]
                page.add(changes[skip], row.revision)
                scanned, skip = scanned + 1, skip + 1
        else:
            return None
    return [since, skip]


class _Page:
    """Collects one page of changed znodes from among ``root``, its deleted ancestors and, if
    ``recursive``, its descendants."""

    def __init__(
        self,
        reader: TreeReader,
        history: BudgetedHistory,
        root: str,
        recursive: bool,
        who: authorization.Who,
        can_load: bool,
    ) -> None:
        self.rows: list[dict[str, Any]] = []
        self.znodes: dict[str, dict[str, Any]] = {}
        """The znodes already listed in ``rows``, by path. ``_Page.add`` does not relist these."""
        self.parents: dict[str, dict[str, Any]] = {}
        """Containers and TTL znodes that may become empty and expire if a revert deletes the new
        znodes on this page."""
        self.descendants_changed = False
        self.first_change = 0
        """The revision of this page's first non-ephemeral change in the subtree, or 0. Set only if
        ``recursive``."""
        self.excluded = Subtrees()
        self.skipped: set[str] = set()
        """The tops of the excluded subtrees in which this page has skipped a change."""
        self._reader = reader
        self._history = history
        self._journal = reader.journal()
        self._root = root
        self._prefix = root if root == ROOT else f"{root}/"
        self._recursive = recursive
        self._who = who
        self._access = authorization.HistoryAccess(history)
        self._examined = 0
        self._bytes = 0
        self._can_load = can_load
        self._acls: set[bytes] = set()
        self._acl_bytes = 0

    def _admit(self, packed: bytes | None) -> None:
        """Count an ACL against the page's budget. Raises BudgetSpentError to end the page if
        checking the ACL would take too long. A page that has examined no znode yet is not ended,
        because it must make progress. Such a page may raise UnloadedAclError instead."""
        if packed is None or len(packed) <= UNPACED_BYTES_MAX:
            return
        if self._can_load and not self._examined and needs_steps(packed):
            raise UnloadedAclError(packed)
        is_known = packed in self._acls
        self._acls.add(packed)
        self._acl_bytes += (len(packed) >> 7) + (0 if is_known else loading_bytes(packed))
        if self._examined and (self._acl_bytes > ACL_BYTES or needs_steps(packed)):
            raise BudgetSpentError

    def check_root(self) -> None:
        self._admit(self._history.last_packed_acl(self._root))
        if not self._access.may_read(self._root, self._who):
            raise NoAuthError(f"the ACL of {self._root} does not allow reading its history")

    @property
    def is_full(self) -> bool:
        return self._examined >= LISTED_MAX or self._bytes >= PAGE_BYTES

    def add(self, change: ChangeRow, revision: int) -> None:
        """Add a change. Raises NoAuthError if the page must list a non-ephemeral znode that the
        client may not read."""
        path = change.path
        if self._recursive and not self.first_change and _is_inside(change, self._root):
            self.first_change = revision
        if path not in self.znodes and not self._skip(path):
            if path == self._root or (self._recursive and path.startswith(self._prefix)):
                self._list(change, is_required=not Node.of(change.new or change.old or b"").owner)
            elif path.startswith(self._prefix):
                if not self.descendants_changed:
                    self.descendants_changed = self._is_readable(change)
            elif self._root.startswith(f"{path}/"):
                is_missing = self._reader.stat(path) is None
                if is_missing or change.new is None:
                    self._list(change, is_required=is_missing)
        if change.new is None and change.old is not None and path in self.znodes:
            node, listed = Node.of(change.old), self.znodes[path]
            listed["counter"] = max(listed["counter"], children_created(node.cversion, 0))

    def _skip(self, path: str) -> bool:
        """Whether ``path`` is in an excluded subtree. An exclusion is ignored unless the client may
        list the subtree's parent. The reply names the skipped subtrees, so it could otherwise
        confirm a guess at a hidden name."""
        top = self.excluded.top_of(path)
        if top and top not in self.skipped:
            parent = parent_of(top)
            self._admit(self._history.last_packed_acl(parent))
            if self._access.may_read(parent, self._who):
                self.skipped.add(top)
                self._examined += _COSTLY
        return top in self.skipped

    def _list(self, change: ChangeRow, *, is_required: bool) -> None:
        path, old = change.path, change.old
        if not self._is_readable(change):
            if not is_required:
                return
            # The error names a znode below the root only if the client could discover that name by
            # listing children.
            is_named = len(path) <= len(self._root)
            with suppress(BudgetSpentError):
                is_named |= bool(authorization.visible_paths(self._history, [path], self._who))
            named = path if is_named else f"a znode below {self._root}"
            raise NoAuthError(f"{named} has changed, and an ACL does not allow reading its history")
        now = self._reader.record(path)
        self.znodes[path] = {
            "path": path,
            "then": old and self._state(path, old),
            "now": now and self._state(path, now),
            "acl_changed": bool(old and now and acl_of(old) != acl_of(now)),
            "has_last_acl": bool(
                old and not now and packed_acl_of(old) == self._history.last_packed_acl(path)
            ),
            "counter": 0,
            "parent_perms": self._parent_perms(path),
        }
        self.rows.append(self.znodes[path])
        self._bytes += len(path)
        if now and not old and path != self._root:
            self._list_parent(parent_of(path))

    def _parent_perms(self, path: str) -> int:
        """Return which of CREATE and DELETE the parent's current ACL allows the client. A missing
        parent allows both."""
        parent = parent_of(path)
        found = self._reader.acl(parent)
        self._bytes += len(self._reader.packed_acl(parent) or b"")
        return sum(
            it
            for it in (CREATE, DELETE)
            if not found or authorization.acl_allows(parent, found[0], it, self._who)
        )

    def _list_parent(self, path: str) -> None:
        """Add ``path`` to ``parents`` if it is a readable container or TTL znode. ``add`` would not
        find it, because creating a child records no change of the parent in the journal."""
        record = None if path in self.parents else _expiring_record(self._reader, path)
        if record and self._access.may_read(path, self._who):
            self.parents[path] = self._state(path, record)

    def _is_readable(self, change: ChangeRow) -> bool:
        path, old = change.path, change.old
        if not self._access.knows(path):
            self._admit(self._history.last_packed_acl(path))
        self._admit(old and packed_acl_of(old))
        self._admit(self._reader.packed_acl(parent_of(path)))
        # If the znode was deleted after this change, its last ACL must be read from the journal row
        # of the delete, which may be large.
        is_costly = change.new is not None and self._reader.stat(path) is None
        self._examined += _COSTLY if is_costly else 1
        return self._access.may_read(path, self._who) and (
            old is None or authorization.allows(path, acl_of(old), READ, self._who)
        )

    def _state(self, path: str, record: bytes) -> dict[str, Any]:
        node = Node.of(record)
        data = self._journal.data_of(record) if node.data_length <= DATA_BYTES_MAX else None
        self._bytes += len(data or b"") + node.acl_length
        acl = authorization.visible_acl(self._history, path, acl_of(record), self._who)
        return {"data": data, "acl": acl, **_metadata(path, record, self._who)}


class _DeletesPage(_Page):
    """Lists a znode each time that it was deleted, with the state that the delete removed."""

    def add(self, change: ChangeRow, revision: int) -> None:
        if change.new is None:
            self.znodes.pop(change.path, None)
            super().add(change, revision)


class _SinglePage(_Page):
    """A page for reading one znode, ``root``, at an earlier revision. It ends at the first change
    of ``root``. It lists no other znode, so the client needs no permission on any other."""

    children = (0, 0)
    """How many children of ``root`` were created and deleted on this page."""

    @property
    def is_full(self) -> bool:
        return bool(self.znodes)

    def add(self, change: ChangeRow, revision: int) -> None:
        del revision
        if change.path == self._root:
            # Fail if the znode is unreadable, even if it is ephemeral, because leaving it out would
            # imply that it is unchanged.
            self._list(change, is_required=True)
        elif parent_of(change.path) == self._root:
            created, deleted = self.children
            self.children = created + (change.old is None), deleted + (change.new is None)


def _metadata(path: str, record: bytes, who: authorization.Who) -> dict[str, Any]:
    acl, (mode, ttl_ms) = acl_of(record), znode_record.type_of(record)
    permissions = (READ, WRITE, CREATE, DELETE, ADMIN)
    return {
        "stat": record[znode_record.STAT_AT : znode_record.STAT_END],
        "mode": int(mode),
        "ttl_ms": ttl_ms,
        "perms": sum(it for it in permissions if authorization.allows(path, acl, it, who)),
    }
