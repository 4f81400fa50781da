"""The state of unconfirmed linearizable reads. The ``read_index`` module confirms them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from coord.raft.types import Index, NodeId, ReadState

_CONTEXT_SPACE = 1 << 62


class Round:
    """Reads waiting for a majority to answer heartbeat round ``number``, or a later one."""

    __slots__ = ("index", "local", "number", "remote")

    def __init__(
        self, number: int, index: Index, local: list[int], remote: list[tuple[NodeId, int]]
    ) -> None:
        self.number = number
        self.index = index
        self.local = local
        self.remote = remote


class Forwarded:
    """A follower's batch of reads that is waiting for a read index from the leader."""

    __slots__ = ("read_ids", "since")

    def __init__(self, read_ids: list[int], since: int) -> None:
        self.read_ids = read_ids
        self.since = since
        """The tick at which the batch was first sent to the leader."""


class Reads:
    """The pending reads of one server.

    Invariant: each read id is in exactly one of ``local``, ``rounds`` and ``forwarded``, until it
    moves to ``states`` or ``dropped`` for the next Ready.
    """

    def __init__(self, jitter: Callable[[int], int]) -> None:
        self.local: list[int] = []
        """The ids of this server's own reads that have not yet been put in a round (on the leader)
        or forwarded to the leader (on a follower)."""
        self.remote: list[tuple[NodeId, int]] = []
        """Leader: the ``ReadRequest``s that are not in a round yet, as (follower, context)."""
        self.rounds: deque[Round] = deque()
        """Leader: the reads waiting for a majority's answer, by heartbeat round, oldest first."""
        self.round = 0
        """The number of the newest heartbeat round. A restart resets it to 0. Reusing numbers is
        safe, because answers carry their term and a server never leads the same term twice."""
        self.forwarded: dict[int, Forwarded] = {}
        """Follower: the batches sent to the leader, by the number in ``ReadRequest.context``."""
        self.context = jitter(_CONTEXT_SPACE)
        self.states: list[ReadState] = []
        self.dropped: list[int] = []

    def drop_all(self) -> None:
        self.dropped += self.local
        for waiting in self.rounds:
            self.dropped += waiting.local
        for batch in self.forwarded.values():
            self.dropped += batch.read_ids
        self.local = []
        self.remote = []
        self.rounds.clear()
        self.forwarded.clear()

    @property
    def has_waiting(self) -> bool:
        return bool(self.local or self.remote)
