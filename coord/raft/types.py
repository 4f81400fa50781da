"""The value types of Raft: identifiers, entries, durable state, membership and snapshots.

Raft does not interpret commands. It treats their payloads as opaque bytes.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import NewType

NodeId = NewType("NodeId", int)
Term = NewType("Term", int)
Index = NewType("Index", int)
Incarnation = NewType("Incarnation", int)
"""The random identifier of a data directory. A wiped server gets a new one. 0 means that a member's
incarnation is not known yet."""

NO_NODE = NodeId(0)


class EntryKind(IntEnum):
    """What an entry's payload holds.

    NORMAL is a command for the state machine, CONFIG is an encoded Membership, and NOOP is an
    empty entry, such as the one that a new leader appends (Raft §8).
    """

    NORMAL = 0
    NOOP = 1
    CONFIG = 2


@dataclass(slots=True, init=False)
class LogSlice:
    """An entry batch: consecutive entries of one term and one kind.

    Entries are proposed, written, replicated and applied in this form, so that most costs are paid
    once per batch.

    Invariant: ``payloads`` is not empty, and is never mutated once the slice is shared.
    """

    first: Index
    term: Term
    kind: EntryKind
    payloads: list[bytes]
    last: Index

    def __init__(self, first: Index, term: Term, kind: EntryKind, payloads: list[bytes]) -> None:
        self.first = first
        self.term = term
        self.kind = kind
        self.payloads = payloads
        self.last = Index(first + len(payloads) - 1)

    def extend(self, payloads: list[bytes]) -> None:
        """Add entries to a slice that is not shared yet."""
        self.payloads += payloads
        self.last = Index(self.last + len(payloads))


@dataclass(frozen=True, slots=True)
class HardState:
    """The term and vote, which must be durable before a message depends on them (Raft fig. 2)."""

    term: Term = Term(0)
    vote: NodeId = NO_NODE


class MemberRole(IntEnum):
    """Whether a member votes.

    Learners receive the log, but do not count towards a majority. The leader promotes a JOINING
    learner once it has caught up. A LEARNER, which the manual calls an observer, is promoted only
    on request. The role is stored in the log, so any later leader can complete a promotion.
    """

    VOTER = 0
    LEARNER = 1
    JOINING = 2


@dataclass(frozen=True, slots=True)
class Member:
    """A current or prospective member. Each address is "host:port", or empty."""

    id: NodeId
    incarnation: Incarnation
    role: MemberRole = MemberRole.VOTER
    peer: str = ""
    client: str = ""
    http: str = ""
    publish_client: bool = True
    """Whether this member lets /zookeeper/config list client addresses, which requires every
    member's consent. It can be true despite the server's configuration, below feature level 2 or
    until the leader learns that setting."""
    election_port: int = 0
    """The election port that a ZooKeeper reconfig request gave, or 0. It is kept only until the
    server joins. The port is shown in /zookeeper/config, but elections do not use it."""


@dataclass(frozen=True, slots=True)
class Membership:
    """The cluster's configuration.

    ``members`` is the incoming configuration, sorted by id. During joint consensus (Raft §6),
    ``outgoing`` holds the voters of the previous configuration. Otherwise it is empty.
    """

    members: tuple[Member, ...] = ()
    outgoing: tuple[Member, ...] = ()

    @property
    def is_joint(self) -> bool:
        """Whether decisions need a majority of both the incoming and the outgoing voters."""
        return bool(self.outgoing)

    @property
    def voters(self) -> tuple[Member, ...]:
        return tuple(m for m in self.members if m.role is MemberRole.VOTER)

    @property
    def learners(self) -> tuple[Member, ...]:
        return tuple(m for m in self.members if m.role is not MemberRole.VOTER)

    def find(self, node: NodeId) -> Member | None:
        """The member with this id. An incoming member takes precedence over an outgoing one."""
        for member in (*self.members, *self.outgoing):
            if member.id == node:
                return member
        return None

    def encode(self) -> bytes:
        """Return the payload of a CONFIG entry.

        The payload holds a format byte, the numbers of members and of outgoing voters, and then
        each server's id, incarnation, role and addresses (length-prefixed UTF-8). Integers are
        big-endian.

        Format 2 adds ``publish_client`` and ``election_port`` to each member, and needs feature
        level 2. It is used only if some member has a non-default value in either field.
        """
        everybody = (*self.members, *self.outgoing)
        is_extended = any(m.election_port or not m.publish_client for m in everybody)
        form = _EXTENDED_FORMAT if is_extended else _FORMAT
        parts = [_HEAD.pack(form, len(self.members), len(self.outgoing))]
        for member in everybody:
            parts.append(_MEMBER.pack(member.id, member.incarnation, member.role))
            for address in (member.peer, member.client, member.http):
                text = address.encode()
                parts += (_LENGTH.pack(len(text)), text)
            if is_extended:
                parts.append(_EXTENSION.pack(member.publish_client, member.election_port))
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes) -> Membership:
        """The inverse of ``encode``. Raises ValueError for data that ``encode`` cannot produce."""
        try:
            form, incoming, outgoing = _HEAD.unpack_from(data, 0)
            if form not in (_FORMAT, _EXTENDED_FORMAT):
                raise ValueError(f"membership has unknown format {form}")
            members = []
            offset = _HEAD.size
            for _ in range(incoming + outgoing):
                member, offset = _decode_member(data, offset)
                if form == _EXTENDED_FORMAT:
                    publish, port = _EXTENSION.unpack_from(data, offset)
                    member = replace(member, publish_client=publish, election_port=port)
                    offset += _EXTENSION.size
                members.append(member)
        except struct.error as error:
            raise ValueError("membership is truncated") from error
        if offset != len(data):
            raise ValueError("membership has trailing bytes")
        groups = tuple(members[:incoming]), tuple(members[incoming:])
        for group in groups:
            ids = [member.id for member in group]
            if ids != sorted(set(ids)):
                raise ValueError("member ids are not sorted and distinct")
        decoded = cls(*groups)
        if form == _EXTENDED_FORMAT and decoded.encode() != data:
            raise ValueError("membership is not in canonical form")
        return decoded


_FORMAT = 1
_EXTENDED_FORMAT = 2
_EXTENSION = struct.Struct(">?H")
_HEAD = struct.Struct(">BHH")
_MEMBER = struct.Struct(">QQB")
_LENGTH = struct.Struct(">H")


def _decode_member(data: bytes, offset: int) -> tuple[Member, int]:
    node, incarnation, role = _MEMBER.unpack_from(data, offset)
    offset += _MEMBER.size
    addresses = []
    for _ in range(3):
        (length,) = _LENGTH.unpack_from(data, offset)
        offset += _LENGTH.size
        text = data[offset : offset + length]
        if len(text) != length:
            raise ValueError("membership is truncated")
        addresses.append(text.decode())
        offset += length
    if node < 1:
        raise ValueError("a member id is not positive")
    peer, client, http = addresses
    member = Member(NodeId(node), Incarnation(incarnation), MemberRole(role), peer, client, http)
    return member, offset


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """Describes a snapshot of the state after entry ``index``, and the file that holds it. The log
    also uses this type as its compaction marker, which identifies the last compacted entry."""

    index: Index
    term: Term
    membership: Membership
    checksum: bytes = b""
    """The SHA-256 stored at the end of the file. It identifies the file in transfers."""
    length: int = 0


@dataclass(frozen=True, slots=True)
class ReadState:
    """A confirmed read request, which may be served once ``index`` has been applied."""

    read_id: int
    index: Index
