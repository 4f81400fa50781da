"""The leader's queue of commands that are not in the log yet."""

from __future__ import annotations

from typing import Final

from coord.model.limits import MIB, NODE_BYTES_IN_FLIGHT_MAX, NODE_WRITES_IN_FLIGHT_MAX

PROPOSALS_MAX: Final = 7 * NODE_WRITES_IN_FLIGHT_MAX
PROPOSAL_BYTES_MAX: Final = 7 * NODE_BYTES_IN_FLIGHT_MAX
"""Once the queue reaches PROPOSALS_MAX commands or this many bytes, the leader refuses new
commands. Servers resend their clients' refused writes."""
PROPOSAL_BATCH_BYTES_MAX: Final = 3 * MIB // 2
"""The size limit of one proposed batch, unless a single command is larger. Copying a batch for the
log and for each peer blocks the event loop."""


class Proposals:
    def __init__(self) -> None:
        self.commands: list[bytes] = []
        self._bytes = 0

    def add(self, commands: list[bytes]) -> bool:
        if len(self.commands) >= PROPOSALS_MAX or self._bytes >= PROPOSAL_BYTES_MAX:
            return False
        self.commands.extend(commands)
        self._bytes += sum(map(len, commands))
        return True

    def add_first(self, commands: list[bytes]) -> None:
        """Queue commands ahead of all others, even if the queue is full."""
        self.commands[:0] = commands
        self._bytes += sum(map(len, commands))

    def clear(self) -> None:
        """Drop the commands. Servers resend their clients' writes to the next leader."""
        self.commands.clear()
        self._bytes = 0

    def next_batch(self) -> list[bytes]:
        """The oldest commands that fit in a batch. An oversized command is returned alone."""
        if self._bytes > PROPOSAL_BATCH_BYTES_MAX:
            room = PROPOSAL_BATCH_BYTES_MAX
            for at, command in enumerate(self.commands):
                room -= len(command)
                if room < 0:
                    return self.commands[: max(1, at)]
        return self.commands[:]

    def proposed(self, batch: list[bytes]) -> None:
        """Remove ``batch`` from the front of the queue, once it is in the log."""
        del self.commands[: len(batch)]
        self._bytes -= sum(map(len, batch))
