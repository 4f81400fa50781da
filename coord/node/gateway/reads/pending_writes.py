"""Makes a ZooKeeper client's read wait briefly for a pending write to its znode.

One client often writes and notifies another, which reads from a different server without a sync.
ZooKeeper allows a stale result, but returns one so rarely that applications rely on fresh ones. In
coord, the reader's server usually has the write's log entry by then, but may still be writing it to
disk or waiting for the commit index. The read therefore waits until that entry is applied, without
asking the leader.

Unapplied entries are scanned only when a read arrives, so writes alone cost nothing. The wait is
best effort. If an entry is still unapplied WAIT_MS_MAX after its scan, all waiting is suspended
until this server has applied the entry. This happens with a slow disk, a distant or dead leader, or
a server that is catching up.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model import commands
from coord.model import requests as rq
from coord.model.limits import KIB
from coord.model.paths import is_inside, parent_of
from coord.model.znode import CreateMode
from coord.raft import NO_NODE, EntryKind, Index

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context

WAIT_MS_MAX: Final = 50
SCANS_MAX: Final = 64
SCAN_STEPS: Final = 1_000
"""Bounds a scan of unapplied log entries to about 2 ms. An entry, an operation or STEP_BYTES of
payload costs one step."""
STEP_BYTES: Final = 4 * KIB
LOOKUP_STEPS: Final = 10
"""The cost in steps of looking up a session's ephemeral znodes."""
SMALL_BYTES_MAX: Final = 64 * KIB
LIST_ITEMS_MAX: Final = 64
"""The most operations, or entries of an ACL, that a scan decodes in a log entry larger than
SMALL_BYTES_MAX. A log entry with more is skipped, because decoding would block the event loop."""

_SEQUENTIAL: Final = frozenset(
    {rq.SEQUENTIAL_CONTAINER, rq.LOCK_WAITER, *(int(it) for it in CreateMode if it.is_sequential)}
)
_DIGITS: Final = "0123456789"


class _Scan(NamedTuple):
    """The changes that one scan found in a run of unapplied log entries, which ends at ``last``."""

    at_ms: int
    last: int
    changed: dict[str, int]
    """Maps a path to the highest log index at which the scan found a change to that znode or its
    list of children."""
    numbered: dict[str, int]
    """Maps the path prefix of sequential creates, without trailing digits, to the highest log index
    at which the scan found one."""


class PendingWrites:
    """Finds the unapplied writes in this server's log that reads should wait for."""

    def __init__(self, context: Context, serve: Callable[[Connection], None]) -> None:
        """``serve`` is called for each connection whose read may no longer have to wait."""
        self._raft = context.driver.raft
        self._tree = context.tree
        self._attached = context.attached
        self._replies = context.replies
        self._clock = context.clock
        self._loop = context.loop
        self._scheduler = context.scheduler
        self._serve = serve
        self._scans: deque[_Scan] = deque()
        self._has_timer = False
        self.released = 0
        """Reads no longer wait for entries up to this log index. It never decreases."""
        self.readers: dict[Connection, int] = {}
        """The highest log index that each connection's reads wait for. Invariant: a timer is set
        unless this is empty."""

    def awaited_by(self, request: Any) -> int:
        """The index of the entry for which a read should wait, or 0."""
        raft = self._raft
        applied, last = raft.applied_index, raft.last_index
        if last == applied or raft.leader == NO_NODE:
            return 0
        now_ms, scans = self._clock.monotonic_ms(), self._scans
        if scans and scans[-1].last > last and not self.readers:
            scans.clear()  # Do not wait for entries that a new leader discarded.
        is_late = self._remaining_ms(now_ms) <= 0
        scanned = scans[-1].last if scans else applied
        if scanned < last and len(scans) < SCANS_MAX:
            # Add a scan even if this read will not wait. Otherwise a later read would treat these
            # entries as new and wait for them.
            scans.append(_Scan(now_ms, last, {}, {}))
            if not is_late:
                self._fill(scans[-1], Index(max(scanned + 1, last - SCAN_STEPS)))
        index = 0 if is_late else self._newest_change(request)
        return index if index > applied and index > self.released else 0

    def add_reader(self, conn: Connection, index: int) -> None:
        """Serve ``conn`` once the entry at ``index`` is applied or the wait times out."""
        self.readers[conn] = max(index, self.readers.get(conn, 0))
        if not self._has_timer:
            self._has_timer = True
            self._loop.call_later(self._remaining_ms(self._clock.monotonic_ms()), self._on_timer)

    def release(self, index: int) -> None:
        self.released = max(self.released, index)
        readers = self.readers
        self.readers = {conn: it for conn, it in readers.items() if it > self.released}
        for conn in readers:
            if conn.is_served:
                self._serve(conn)
        self._replies.flush()

    def _on_timer(self) -> None:
        remaining_ms = self._remaining_ms(self._clock.monotonic_ms())
        if self.readers and self._scans and remaining_ms > 0:
            self._loop.call_later(remaining_ms, self._on_timer)
            return
        self._has_timer = False
        if self.readers:
            self.release(max(self.readers.values()))

    def _remaining_ms(self, now_ms: int) -> int:
        """Drop the scans whose entries are applied, and return how much longer reads may wait."""
        scans, applied = self._scans, self._raft.applied_index
        while scans and scans[0].last <= applied:
            scans.popleft()
        return max(0, scans[0].at_ms + WAIT_MS_MAX - now_ms) if scans else WAIT_MS_MAX

    def _newest_change(self, request: Any) -> int:
        kind = type(request)
        if kind is rq.MultiRead:
            return max([self._newest_at(it.path) for it in request.reads[:SCAN_STEPS]], default=0)
        if kind is rq.CountDescendants or kind is rq.Ephemerals:
            if not self._scheduler.has_time():
                return 0  # There is no time to search all changes, so the read does not wait.
            is_affected = is_inside if kind is rq.CountDescendants else str.startswith
            changes = [item for scan in self._scans for item in scan.changed.items()]
            return max([it for path, it in changes if is_affected(path, request[0])], default=0)
        return self._newest_at(request.path)

    def _newest_at(self, path: str) -> int:
        index = created = 0
        stem = path.rstrip(_DIGITS)
        for scan in self._scans:
            index = scan.changed.get(path, index)
            created = scan.numbered.get(stem, created)
        # A pending sequential create picks a new name, so it matters only if ``path`` is missing.
        return created if created > index and self._tree.reader.stat(path) is None else index

    def _fill(self, scan: _Scan, first: Index) -> None:
        steps = 0
        for entries in reversed(self._raft.cached_entries(first)):
            if entries.kind is EntryKind.NORMAL:
                index = int(entries.last)
                for payload in reversed(entries.payloads):
                    steps += self._note(scan, index, payload) + len(payload) // STEP_BYTES
                    if steps >= SCAN_STEPS:
                        return
                    index -= 1

    def _note(self, scan: _Scan, index: int, payload: bytes) -> int:
        """Record what one entry changes, and return the steps that this took."""
        items_max = len(payload) if len(payload) <= SMALL_BYTES_MAX else LIST_ITEMS_MAX
        fields = commands.decode_without_long_lists(payload, items_max)
        if fields is None:
            return 1
        kind, changed = fields[0], scan.changed
        if fields[1] in self._attached:
            # The writer is a client of this server. It notifies other clients after our
            # reply, and by then the write is applied here.
            return 1
        steps, operations = 1, fields[6] if kind == rq.MULTI else [[kind, *fields[6:]]]
        if kind == commands.CLOSE_SESSION:
            owned = self._tree.reader.owned_page(fields[1], b"", SCAN_STEPS // LOOKUP_STEPS)[0]
            steps, operations = LOOKUP_STEPS, [[rq.DELETE, path] for path in owned]
        for operation in operations:
            kind = operation[0]
            if kind == rq.CREATE and operation[4] in _SEQUENTIAL:
                scan.numbered.setdefault(operation[1].rstrip(_DIGITS), index)
            elif kind in (rq.SET, rq.CREATE, rq.DELETE, rq.SET_ACL):
                changed.setdefault(operation[1], index)
            if kind in (rq.CREATE, rq.DELETE):
                changed.setdefault(parent_of(operation[1]), index)
        return steps + len(operations)
