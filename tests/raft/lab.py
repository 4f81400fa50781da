"""A Raft cluster that the test drives step by step.

Messages wait in ``Lab.network`` until they are delivered or dropped. After ``hold``, a node's
writes wait for ``persist``. Clocks advance only through ``tick``.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeVar

from coord.raft import (
    EntryKind,
    HardState,
    Incarnation,
    Index,
    LogSlice,
    Member,
    MemberRole,
    Membership,
    MembershipChange,
    Message,
    NodeId,
    RaftConfig,
    RaftNode,
    Ready,
    Role,
    SnapshotMeta,
    Term,
    bootstrap_entries,
)
from coord.raft.messages import Heartbeat, HeartbeatResponse
from tests.raft.memory_storage import MemoryStorage

M = TypeVar("M", bound=Message)
Filter = Callable[[Message], bool]


def incarnation(node: int) -> Incarnation:
    """First incarnation of a node."""
    return Incarnation(100 + node)


def member(node: int, role: MemberRole = MemberRole.VOTER, life: int = 0) -> Member:
    """A member; ``life`` counts how often its disk was wiped."""
    return Member(NodeId(node), Incarnation(incarnation(node) + 100 * life), role)


def voters(*nodes: int, learners: tuple[int, ...] = ()) -> Membership:
    members = [member(n) for n in nodes] + [member(n, MemberRole.LEARNER) for n in learners]
    return Membership(tuple(sorted(members, key=lambda m: m.id)))


def make_slice(first: int, term: int, *payloads: bytes) -> LogSlice:
    return LogSlice(Index(first), Term(term), EntryKind.NORMAL, list(payloads))


def log_of(*terms: int) -> list[LogSlice]:
    """A log given as the terms of entries 2, 3, …; entry 1 is the configuration."""
    return [make_slice(at, term, b"%d@%d" % (at, term)) for at, term in enumerate(terms, start=2)]


def say(cls: type[M], frm: int, to: int, term: int, *fields: Any) -> M:
    """A message as node ``frm`` would send it."""
    return cls(NodeId(to), NodeId(frm), incarnation(frm), Term(term), *fields)


@dataclass(slots=True)
class Peer:
    node: RaftNode
    storage: MemoryStorage
    config: RaftConfig
    applied: list[bytes] = field(default_factory=list)
    held: list[Ready] = field(default_factory=list)
    """The pending writes, which collect here while ``holds`` is set."""
    holds: bool = False
    stalled_ticks: int = 0
    reads: dict[int, int] = field(default_factory=dict)
    dropped: list[int] = field(default_factory=list)
    chunks: list[Any] = field(default_factory=list)
    refused: list[SnapshotMeta] = field(default_factory=list)
    readies: list[Ready] = field(default_factory=list)

    @property
    def terms(self) -> list[int]:
        """Terms of all entries in the durable log."""
        first, last = self.storage.first_index(), self.storage.last_index()
        return [self.storage.term(Index(i)) or 0 for i in range(first, last + 1)]


class Lab:
    """Nodes 1..size, all voters of the bootstrapped configuration by default."""

    def __init__(
        self,
        size: int = 3,
        *,
        membership: Membership | None = None,
        jitter: Callable[[int, int], int] = lambda _node, _bound: 0,
        **config: Any,
    ) -> None:
        self.membership = membership or voters(*range(1, size + 1))
        self.jitter = jitter
        self.settings = config
        self.network: list[Message] = []
        self.dropped: list[Message] = []
        self.peers: dict[int, Peer] = {}
        for each in self.membership.members:
            self.start(each.id)

    def __getitem__(self, node: int) -> RaftNode:
        return self.peers[node].node

    # Life cycle ----------------------------------------------------------------------------

    def start(
        self,
        node: int,
        *,
        term: int = 1,
        vote: int = 0,
        log: list[LogSlice] | None = None,
        empty: bool = False,
        life: int = 0,
    ) -> RaftNode:
        """Start a node on new storage, which is ``empty`` or has the bootstrap entry and
        ``log``."""
        hard_state, first = bootstrap_entries(self.membership)
        if empty:
            storage = MemoryStorage()
        else:
            hard_state = HardState(Term(max(term, hard_state.term)), NodeId(vote))
            storage = MemoryStorage(hard_state, [first, *(log or [])])
        return self.start_on(node, storage, life=life)

    def start_on(self, node: int, storage: MemoryStorage, *, life: int = 0) -> RaftNode:
        identity = Incarnation(incarnation(node) + 100 * life)
        config = RaftConfig(NodeId(node), identity, **self.settings)
        core = RaftNode(config, storage, lambda bound: self.jitter(node, bound), Index(0))
        self.peers[node] = Peer(core, storage, config)
        return core

    def restart(self, node: int) -> RaftNode:
        """Restart a node from its durable state."""
        peer = self.peers[node]
        life = (peer.config.incarnation - incarnation(node)) // 100
        return self.start_on(node, peer.storage, life=life)

    # Time and output -----------------------------------------------------------------------

    def tick(self, *nodes: int, count: int = 1) -> None:
        """Tick the given nodes (by default all) ``count`` times."""
        for _ in range(count):
            for node in nodes or tuple(self.peers):
                peer = self.peers[node]
                peer.stalled_ticks += bool(peer.held)
                is_stuck = peer.stalled_ticks >= peer.config.stuck_commit_ticks
                peer.node.set_disk_stuck(is_stuck=is_stuck)
                peer.node.tick()
                self.collect(node)

    def hold(self, node: int) -> None:
        """Keep the node's future writes pending until ``persist``."""
        self.peers[node].holds = True

    def release(self, node: int) -> None:
        """Complete all pending writes, and stop holding new ones."""
        self.peers[node].holds = False
        self.persist(node)

    def persist(self, node: int, count: int | None = None) -> None:
        """Complete the oldest ``count`` pending writes (by default all)."""
        peer = self.peers[node]
        done, peer.held = peer.held[:count], peer.held[len(peer.held[:count]) :]
        for ready in done:
            self._written(peer, ready)
        self.collect(node)

    def _written(self, peer: Peer, ready: Ready) -> None:
        peer.stalled_ticks = 0
        peer.storage.write(ready)
        peer.node.persisted(ready.seq)
        self.network += ready.messages_after

    def collect(self, node: int) -> None:
        """Process the node's Ready objects, and add its messages to ``network``."""
        peer = self.peers[node]
        while peer.node.has_ready():
            ready = peer.node.ready()
            peer.readies.append(ready)
            self.network += ready.messages
            if ready.must_wait:
                peer.held.append(ready)
                if not peer.holds:
                    peer.held.pop()
                    self._written(peer, ready)
            for each in ready.committed:
                peer.applied += each.payloads if each.kind is EntryKind.NORMAL else []
                peer.node.applied(each.last)
            peer.reads.update({state.read_id: state.index for state in ready.read_states})
            peer.dropped += ready.reads_dropped
            if ready.snapshot_chunk is not None:
                peer.chunks.append(ready.snapshot_chunk)
            if ready.refused_snapshot is not None:
                peer.refused.append(ready.refused_snapshot)

    # Network -------------------------------------------------------------------------------

    def sent(self, cls: type[M], *, frm: int | None = None, to: int | None = None) -> list[M]:
        """The messages of type ``cls`` that are in flight."""
        return [
            message
            for message in self.network
            if isinstance(message, cls) and frm in (None, message.frm) and to in (None, message.to)
        ]

    def feed(self, message: Message) -> None:
        """Deliver a message, and process the receiver's output."""
        self[message.to].step(message)
        self.collect(message.to)

    def deliver(self, where: Filter = lambda _message: True) -> int:
        """Deliver the matching messages now in flight, and return their number."""
        batch = [m for m in self.network if where(m)]
        self.network = [m for m in self.network if not where(m)]
        for message in batch:
            if message.to in self.peers:
                self.feed(message)
        return len(batch)

    def drop(self, where: Filter = lambda _message: True) -> None:
        self.dropped += [m for m in self.network if where(m)]
        self.network = [m for m in self.network if not where(m)]

    def settle(self, *without: int) -> None:
        """Deliver messages until none are left, dropping those to or from the nodes ``without``."""
        for node in self.peers:
            self.collect(node)
        for _ in range(1_000):
            self.drop(lambda m: m.to in without or m.frm in without)
            if not self.deliver():
                return
        raise AssertionError("the cluster never settles")

    # Shortcuts -----------------------------------------------------------------------------

    def elect(self, node: int, *without: int) -> RaftNode:
        """Elect ``node`` by making the others forget their leader and ticking only its clock."""
        for other, peer in self.peers.items():
            if other != node and other not in without:
                peer.node.woke_after_stall()
        core = self[node]
        for _ in range(self.peers[node].config.election_ticks_max):
            if core.role is not Role.FOLLOWER:
                break
            self.tick(node)
        self.settle(*without)
        assert core.role is Role.LEADER, f"{node} is {core.role}"
        return core

    def propose(self, node: int, *payloads: bytes) -> Index:
        """Propose entries and process the node's output, without delivering messages."""
        index = self[node].propose(list(payloads))
        assert index is not None
        self.collect(node)
        return index

    def change(self, node: int, membership: Membership) -> Index:
        """Request another configuration and deliver only the heartbeat round that confirms it."""
        change = self.request(node, membership)
        self.deliver(lambda message: isinstance(message, Heartbeat))
        self.deliver(lambda message: isinstance(message, HeartbeatResponse))
        assert change.index is not None
        return change.index

    def request(self, node: int, membership: Membership) -> MembershipChange:
        """Request another configuration, without delivering messages."""
        change = self[node].propose_membership(membership)
        self.collect(node)
        return change

    def read(self, node: int, read_id: int) -> bool:
        """Request a read, without delivering messages."""
        asked = self[node].read_index(read_id)
        self.collect(node)
        return asked

    def compact(self, node: int, index: int, *, length: int = 10) -> SnapshotMeta:
        """Take a snapshot at ``index`` and compact the log up to it."""
        peer = self.peers[node]
        term = peer.storage.term(Index(index))
        assert term is not None
        checksum = b"snapshot %d" % index
        meta = SnapshotMeta(Index(index), term, peer.node.membership, checksum, length)
        peer.storage.available = meta
        peer.node.snapshot_available()
        peer.node.compacted(Index(index + 1))
        peer.storage.compact(meta)
        return meta
