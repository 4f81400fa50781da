"""The leader's queue of commands that are not in the log yet.

Each server spaces out its own large writes, but those of several servers can still arrive together,
and a small write would wait for them all. While other sessions make small writes, the leader
therefore leaves a gap after each large one, and their writes pass the next. A session's commands
keep their order, and only client writes pass or are passed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model.commands import writer_of
from coord.model.limits import KIB, MIB, NODE_BYTES_IN_FLIGHT_MAX, NODE_WRITES_IN_FLIGHT_MAX

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.ports import Clock

PROPOSALS_MAX: Final = 7 * NODE_WRITES_IN_FLIGHT_MAX
PROPOSAL_BYTES_MAX: Final = 7 * NODE_BYTES_IN_FLIGHT_MAX
"""Past either limit, new commands are dropped and their gateways send them again."""
RUN_BYTES_MAX: Final = 3 * MIB // 2
"""Proposed in one flush, which copies them for the log and for each peer."""
LARGE_BYTES: Final = 512 * KIB
SPACING_MS_MAX: Final = 100
EXAMINED_MAX: Final = 256
"""A longer queue is proposed in order."""


class Proposals:
    """Decides which of the waiting commands enter the log next."""

    def __init__(self, clock: Clock) -> None:
        self.commands: list[bytes] = []
        self.is_contended: Callable[[int], bool] = lambda _session: False
        """Whether sessions other than this one have made small writes recently."""
        self.large_index = 0
        """The end of the last large run, until it is applied."""
        self._clock = clock
        self._bytes = 0
        self._large_ms = 0
        self._next_large_ms = 0

    def add(self, commands: list[bytes]) -> bool:
        """Returns False if the queue is full."""
        if len(self.commands) >= PROPOSALS_MAX or self._bytes >= PROPOSAL_BYTES_MAX:
            return False
        self.commands.extend(commands)
        self._bytes += sum(map(len, commands))
        return True

    def clear(self) -> None:
        """Drop the commands. Their gateways send them to the next leader."""
        self.commands.clear()
        self._bytes = self.large_index = 0

    def next_run(self) -> list[bytes]:
        """The commands to propose now, which it moves to the front. Empty if all must wait."""
        count = len(self.commands)
        if self._bytes < LARGE_BYTES:
            return self.commands[:]
        if count <= EXAMINED_MAX and self._clock.monotonic_ms() < self._next_large_ms:
            count = self._let_pass()
        room = RUN_BYTES_MAX
        for at in range(count):
            room -= len(self.commands[at])
            if room < 0:
                return self.commands[: max(1, at)]
        return self.commands[:count]

    def _let_pass(self) -> int:
        """Move large writes to the end, with their sessions' later ones. Counts the others."""
        passing: list[bytes] = []
        held: list[bytes] = []
        sessions: set[int] = set()
        for command in self.commands:
            session = writer_of(command)
            if not session:
                return len(self.commands)
            if len(command) >= LARGE_BYTES and (held or self.is_contended(session)):
                sessions.add(session)
            (held if session in sessions else passing).append(command)
        self.commands = passing + held
        return len(passing)

    def proposed(self, run: list[bytes], last_index: int) -> None:
        """Remove the result of ``next_run``, which has entered the log."""
        size = sum(map(len, run))
        del self.commands[: len(run)]
        self._bytes -= size
        if size >= LARGE_BYTES and max(map(len, run)) >= LARGE_BYTES:
            self.large_index, self._large_ms = last_index, self._clock.monotonic_ms()
            self._next_large_ms = self._large_ms + SPACING_MS_MAX

    def on_applied(self, index: int) -> None:
        """The gap after a large write is as long as the write took."""
        if 0 < self.large_index <= index:
            self.large_index, now_ms = 0, self._clock.monotonic_ms()
            self._next_large_ms = min(self._next_large_ms, 2 * now_ms - self._large_ms)
