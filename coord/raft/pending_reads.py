"""The state of unconfirmed linearizable reads. ``read_index`` holds the protocol."""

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
    """A follower's batch that the leader has been asked about."""

    __slots__ = ("read_ids", "since")

    def __init__(self, read_ids: list[int], since: int) -> None:
        self.read_ids = read_ids
        self.since = since
        """Tick at which its oldest read was first sent."""


class Reads:
    """Reads on their way. Invariant: every read id given is in exactly one place until it leaves
    through ``states`` or ``dropped``."""

    def __init__(self, jitter: Callable[[int], int]) -> None:
        self.local: list[int] = []
        """Not in a round yet (leader), or not forwarded yet (follower)."""
        self.remote: list[tuple[NodeId, int]] = []
        """Leader: (follower, context) not in a round yet."""
        self.rounds: deque[Round] = deque()
        """Leader: rounds not confirmed, oldest first."""
        self.round = 0
        """Number of the newest round. Never reused while this process lives; answers carry the
        term, and no process leads twice in one term."""
        self.forwarded: dict[int, Forwarded] = {}
        """Follower: batches by context."""
        self.context = jitter(_CONTEXT_SPACE)
        self.states: list[ReadState] = []
        self.dropped: list[int] = []

    def drop_all(self) -> None:
        """The leader changed: nothing asked before can be answered."""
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
        """Something waits for a round."""
        return bool(self.local or self.remote)
