"""Who decides: the configuration in force, ready for counting, and the ones it may fall back to.

A configuration takes effect when it is appended, not when it commits (Raft §6), so truncation can
bring an older one back.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.quorum import Verdict, agreed, joint_verdict
from coord.raft.types import NO_NODE, EntryKind, Incarnation, Index, Membership, NodeId
from coord.raft.violation import require

if TYPE_CHECKING:
    from collections.abc import Mapping

    from coord.raft.log import RaftLog
    from coord.raft.storage import Storage
    from coord.raft.types import LogSlice


class Electorate:
    """A Membership prepared for counting. Immutable; a new one is made for each configuration."""

    __slots__ = ("incoming", "index", "members", "membership", "outgoing", "voters")

    def __init__(self, membership: Membership, index: Index) -> None:
        self.membership = membership
        self.index = index
        """Of the CONFIG entry; committed once the commit index reaches it."""
        self.members: dict[NodeId, Incarnation] = {
            m.id: m.incarnation for m in (*membership.outgoing, *membership.members)
        }
        """Everybody who receives the log: of an id being replaced, the new incarnation."""
        self.incoming: list[NodeId] = [m.id for m in membership.voters]
        self.outgoing: list[NodeId] = [
            m.id if self.members[m.id] == m.incarnation else NO_NODE for m in membership.outgoing
        ]
        """NO_NODE stands for a voter whose disk is gone: it counts in the total, and never
        agrees to anything. Its id may belong to its replacement, which must not speak for it."""
        self.voters: list[NodeId] = sorted({*self.incoming, *self.outgoing} - {NO_NODE})
        """Of either configuration."""

    def lists(self, node: NodeId, incarnation: Incarnation) -> bool:
        """This data directory, not merely this id, is a member."""
        return self.members.get(node) == incarnation

    def is_voter(self, node: NodeId, incarnation: Incarnation) -> bool:
        """This data directory may vote, be counted and campaign."""
        return node in self.voters and self.lists(node, incarnation)

    def agreed(self, values: Mapping[NodeId, int]) -> int:
        """The highest value that a majority (while joint: of each configuration) reaches."""
        first = agreed([values[node] for node in self.incoming])
        if not self.outgoing:
            return first
        return min(first, agreed([values[node] if node else 0 for node in self.outgoing]))

    def is_decided_by(self, one: NodeId, other: NodeId) -> bool:
        """These two different nodes alone are a majority (while joint: of each configuration)."""
        incoming, outgoing = self.incoming, self.outgoing
        if 2 * ((one in incoming) + (other in incoming)) <= len(incoming):
            return False
        return not outgoing or 2 * ((one in outgoing) + (other in outgoing)) > len(outgoing)

    def verdict(self, votes: Mapping[NodeId, bool]) -> Verdict:
        """Outcome of an election."""
        return joint_verdict(self.incoming, self.outgoing, votes)


def recover(log: RaftLog, storage: Storage) -> list[Electorate]:
    """The configuration as of the applied index and every later one in the log, in order.

    Uncommitted ones are in force as well but may yet be truncated, so both are needed.
    """
    _, newest, marker = storage.initial_state()
    found = _scan(storage, Index(log.applied + 1), log.last)
    if not found:
        return [Electorate(newest, log.applied)]
    require(
        found[-1].membership == newest,
        "configuration-survives-restart",
        f"the log's newest is {found[-1].membership}, recovered was {newest}",
    )
    before = _scan(storage, log.first, log.applied)
    if before:
        return [before[-1], *found]
    return [Electorate(marker.membership, marker.index), *found] if marker else found


def _scan(storage: Storage, first: Index, last: Index) -> list[Electorate]:
    found: list[Electorate] = []
    while first <= last:
        for entries in storage.slices(first, last, _SCAN_BYTES):
            if entries.kind is EntryKind.CONFIG:
                found += configurations_in(entries)
            first = Index(entries.last + 1)
    return found


def configurations_in(entries: LogSlice) -> list[Electorate]:
    """Decode a batch of CONFIG entries."""
    return [
        Electorate(Membership.decode(payload), Index(entries.first + offset))
        for offset, payload in enumerate(entries.payloads)
    ]


_SCAN_BYTES = 1 << 20
