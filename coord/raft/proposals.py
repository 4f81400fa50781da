"""Appends entries to the leader's log, and limits the size of the uncommitted ones."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.types import EntryKind, Index, LogSlice

if TYPE_CHECKING:
    from coord.raft.state import Raft
    from coord.raft.types import Membership


def propose(raft: Raft, payloads: list[bytes]) -> Index | None:
    """Append a batch of commands and return the index of the first, or None if refused.

    Only the leader accepts proposals. It refuses them during a leadership transfer (dissertation
    §3.10) and while too much is uncommitted.
    """
    assert payloads, "an empty proposal"
    if not raft.is_leader or raft.transferee:
        return None
    if raft.uncommitted_bytes >= raft.config.max_uncommitted_bytes:
        return None
    return _append(raft, EntryKind.NORMAL, payloads)


def append_opening(raft: Raft) -> None:
    """Append the no-op that begins a leader's term (Raft §8).

    Entries of earlier terms commit only together with one of the current term. The no-op commits
    them, and brings the commit index up to date, without waiting for a client's write.
    """
    _append(raft, EntryKind.NOOP, [b""])


def append_configuration(raft: Raft, membership: Membership) -> Index:
    """Append a configuration, which takes effect immediately, and return its index."""
    return _append(raft, EntryKind.CONFIG, [membership.encode()])


def _append(raft: Raft, kind: EntryKind, payloads: list[bytes]) -> Index:
    assert raft.is_leader
    first = Index(raft.log.last + 1)
    entries = LogSlice(first, raft.term, kind, payloads)
    size = raft.append(entries)
    raft.uncommitted.append((raft.log.last, size))
    raft.uncommitted_bytes += size
    raft.must_replicate = True
    return first


def release(raft: Raft) -> None:
    """Stop counting newly committed proposals towards ``max_uncommitted_bytes``."""
    queue = raft.uncommitted
    commit = raft.log.commit
    while queue and queue[0][0] <= commit:
        raft.uncommitted_bytes -= queue.popleft()[1]
