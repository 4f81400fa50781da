"""Records the leader changes that this server observed, and their causes."""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coord.raft.types import NO_NODE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from coord.node.ports import Clock
    from coord.raft.types import NodeId, Term

KEPT: Final = 64

START: Final = "start"
HANDED_OVER: Final = "handed over"
LINK_LOST: Final = "link lost"
SUPERSEDED: Final = "superseded"
SILENCE: Final = "silent or handed over"
REASONS: Final = (HANDED_OVER, LINK_LOST, SILENCE, SUPERSEDED, START)
"""The causes of a leader change. If servers record different causes for one change, the HTTP API
shows the cause that comes first here.

- HANDED_OVER: this server was the leader and began a leadership transfer.
- LINK_LOST: the connection to the leader closed.
- SILENCE: the connection was open, but the leader fell silent, stepped down or was replaced.
- SUPERSEDED: this server was the leader, and lost leadership without a transfer.
- START: this is the first leader that this process has seen.
"""


@dataclass(frozen=True, slots=True)
class Leadership:
    """A term's leader, when this server learned of it, and the cause of the change."""

    term: int
    leader: int
    since_ms: int
    reason: str


class LeaderHistory:
    """The recent leaders as seen by this server.

    ``kept`` holds the last ``KEPT`` of them, oldest first. ``elections`` counts the changes since
    this process started, by reason. ``changed`` calls ``on_change`` after adding to ``kept``.
    """

    def __init__(
        self,
        own_id: NodeId,
        clock: Clock,
        is_linked: Callable[[NodeId], bool],
        on_change: Callable[[], None],
    ) -> None:
        self._own_id = own_id
        self._clock = clock
        self._is_linked = is_linked
        self._on_change = on_change
        self._handed_over: Term | None = None
        self._reason = ""
        """The cause to record for the next leader. Empty while a leader is known."""
        self._last: tuple[Term, NodeId] | None = None
        self.kept: deque[Leadership] = deque(maxlen=KEPT)
        self.elections: Counter[str] = Counter()

    def recall(self, known: Iterable[Leadership]) -> None:
        """Load the leaders from before a restart, oldest first. Call this before ``changed``."""
        self.kept.extend(known)

    def handing_over(self, term: Term) -> None:
        """Record that this server began transferring its leadership of ``term``."""
        self._handed_over = term

    def changed(self, term: Term, leader: NodeId) -> None:
        """Record a change of term or leader. ``leader`` is NO_NODE if none is known."""
        if leader == NO_NODE:
            self._reason = self._reason or self._why()
        elif (term, leader) != self._last:
            reason = self._reason or self._why()
            self.elections[reason] += 1
            self._last, self._reason = (term, leader), ""
            self._keep(Leadership(int(term), int(leader), self._clock.wall_ms(), reason))
        else:
            self._reason = ""

    def _keep(self, new: Leadership) -> None:
        last = self.kept[-1] if self.kept else None
        if last is not None and (last.term, last.leader) == (new.term, new.leader):
            return  # This server restarted, but the leader has not changed.
        self.kept.append(new)
        self._on_change()

    def _why(self) -> str:
        if self._last is None:
            return START
        term, leader = self._last
        if leader == self._own_id:
            return HANDED_OVER if self._handed_over == term else SUPERSEDED
        return SILENCE if self._is_linked(leader) else LINK_LOST
