"""Result types that the state machine returns, and the limits that it enforces."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from coord.model import limits
from coord.model.events import Change
from coord.model.features import FEATURE_LEVEL, LEVEL_1_EPHEMERALS_MAX


class Applied(NamedTuple):
    """The outcome of one command. ``index`` is its log index, and ``kind`` is an opcode or an
    internal command's kind.

    On success, ``code`` is 0 and ``body`` is the reply (for a write, see ``coord.model.requests``).
    On failure, ``code`` is that of a RequestError and ``body`` is () or (message,). A
    TransactionError has the body (message, codes), with one code per operation. An account edit's
    body is (nonce,) even if it fails.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which is never called
    kind: int
    session: int
    generation: int
    seq: int
    code: int
    body: tuple[Any, ...]


@dataclass(slots=True, init=False)
class AppliedBatch:
    """The effects of the entries ``first`` to ``last``.

    Entries that are not commands (no-ops and memberships) have no result.

    Invariant: ``results`` and ``changes`` are in log order.
    """

    first: int
    last: int
    term: int
    results: list[Applied]
    changes: list[Change]
    over_quota: dict[str, str]
    """A warning message for each soft or hard quota that a write ran into. The key is the root of
    the quota's subtree."""
    missing_grants: dict[int, tuple[str, str] | None]
    """The writes that ``Tree.require_role`` refused with NoAuthError, one per session. Maps the
    session (0 if the write had none) to the (access, path) that the user lacked."""
    refused_contenders: dict[int, str]
    """Maps the session of a ZooKeeper client to the path of a recipe that it was kept out of."""
    unread: dict[tuple[str, bytes], bytes]
    """The large old values that ``changes`` omits. Maps a change's (path, prev_stat) to the value's
    key in the table ``blobs``. The values stay readable in the tree's file until the next flush."""
    parts: list[tuple[int, int, int, int]]
    """(session, generation, seq, part number) of each entry that carried a part of a write too
    large for one entry. Ignored parts, such as duplicates, are included."""

    def __init__(self, first: int, last: int, term: int) -> None:
        self.first = first
        self.last = last
        self.term = term
        self.results = []
        self.changes = []
        self.over_quota = {}
        self.missing_grants = {}
        self.refused_contenders = {}
        self.unread = {}
        self.parts = []

    def absorb(self, later: AppliedBatch) -> None:
        """Append the batch that followed this one."""
        self.last, self.term = later.last, later.term
        self.results += later.results
        self.changes += later.changes
        self.over_quota |= later.over_quota
        self.missing_grants.update(later.missing_grants)
        self.refused_contenders |= later.refused_contenders
        self.unread |= later.unread
        self.parts += later.parts


@dataclass(frozen=True, slots=True)
class ApplyLimits:
    """Limits that affect the results of commands, so all members must use the same values, except
    for ``feature_level``.

    From feature level 2 on, apply ignores ``sessions`` and ``ephemerals_per_session``, and the
    gateway enforces such limits instead.
    """

    history_entries: int = limits.HISTORY_ENTRIES_MAX
    history_bytes: int = limits.HISTORY_BYTES_MAX
    history_age_ms: int = limits.HISTORY_AGE_MS_MAX
    results_after_end_ms: int = limits.RESULTS_AFTER_END_MS
    sessions: int = limits.SESSIONS_MAX
    ephemerals_per_session: int = LEVEL_1_EPHEMERALS_MAX
    writes_in_flight: int = limits.WRITES_IN_FLIGHT_MAX
    feature_level: int = FEATURE_LEVEL
    """The highest feature level that this server supports. A server raises NewerFormatError instead
    of applying an entry that sets a higher level, so different values cannot make trees diverge.
    After a downgrade, this holds only if the tree's format version records the level."""
