"""Kills servers at named points in their work instead of at random times.

The points are listed in POINTS. The simulated log writer, and wrappers around the state machine,
client connections and background work, call ``Member.points`` when a server reaches one. If it is
the chosen point, the process stops immediately, as after ``kill -9`` or a power loss.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_MS, Killed

POINTS: Final = (
    "start",
    "before-durable",
    "after-durable",
    "before-apply",
    "after-apply",
    "before-reply",
    "before-answer",
    "after-answer",
)
"""The points at which a server can be killed.

- start: before the store is opened.
- durable: around the moment when a log transaction becomes durable.
- apply: around the application of committed entries to the state machine.
- reply: before bytes are written to a client.
- answer: around the completion callback of background work, such as taking a snapshot.
"""

QUIET_MS_MIN: Final = 40
QUIET_MS_MAX: Final = 240
DOWN_MS_MAX: Final = 120
PATIENCE_MS: Final = 400
"""If no server reaches the chosen point within this time, the next server to reach any point other
than "start" is killed."""


class Killer:
    """Kills ``wanted`` processes one after another, each at a randomly chosen point."""

    def __init__(self, cluster: Cluster, wanted: int) -> None:
        self.fired: Counter[str] = Counter()
        self._cluster = cluster
        self._kernel = cluster.kernel
        self._stream = cluster.kernel.streams.get("kills")
        self._wanted = wanted
        self._quiet_until_us = 0
        self._next = ""
        for member in cluster.members.values():
            member.points = self._points_of(member.id)
        self._choose()

    @property
    def done(self) -> bool:
        return self.fired.total() >= self._wanted

    def _points_of(self, node: int) -> Callable[[str], None]:
        def reached(point: str) -> None:
            now_us = self._kernel.now_us
            if self.done or (now_us < self._quiet_until_us and point != "start"):
                return
            patient = now_us < self._quiet_until_us + PATIENCE_MS * US_PER_MS
            if point == self._next or not (patient or point == "start"):
                self._kill(node, point)

        return reached

    def _kill(self, node: int, point: str) -> None:
        member = self._cluster.members[node]
        self.fired[point] += 1
        self._choose()
        down_us = self._stream.randrange(1, DOWN_MS_MAX) * US_PER_MS
        self._kernel.schedule(down_us, member.start)
        raise Killed(point, power=self._stream.randrange(5) == 0)

    def _choose(self) -> None:
        """Choose the next kill point and the delay before it applies. Only background work reaches
        an "answer" point, so for one of those, have the servers take snapshots after the delay."""
        self._next = self._stream.choice(POINTS)
        quiet_us = self._stream.randrange(QUIET_MS_MIN, QUIET_MS_MAX) * US_PER_MS
        self._quiet_until_us = self._kernel.now_us + quiet_us
        if self._next.endswith("-answer"):
            self._kernel.schedule(quiet_us, self._take_snapshots)

    def _take_snapshots(self) -> None:
        for member in self._cluster.running():
            if member.node is not None:
                member.node.housekeeping.take_snapshot(lambda _outcome: None)
