"""Sends commands to the leader in batches, or proposes them if this server is the leader.

Delivery is best effort, so each client connection keeps its commands until this server has applied
them. They are resent, in each session's order, when the leader changes, reconnects or refuses them,
or when none has been applied for a while. Resending is safe because the state machine executes a
session's writes only in the order of their sequence numbers. A duplicate, or a write whose
predecessor was lost, has no effect.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.node.peers.messages import Forward, ForwardRefused
from coord.raft.types import NO_NODE, NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from coord.node.core.driver import Driver
    from coord.node.ports import Loop

RESEND_MS: Final = 50
PROGRESS_CHECK_MS: Final = 500
LOST_BYTES: Final = 32 * 1024
"""Each LOST_BYTES of unapplied commands adds PROGRESS_CHECK_MS to the wait before they are
considered lost and resent. On a slow link they may still be in transit, and a second copy would
only add to the delay. They cross the link twice, the second time as log entries. The value allows
for a link of 1 Mbit/s, and costs little because the usual causes of a loss trigger a resend."""
DRAINED_BYTES: Final = 512 * 1024
"""The number of bytes that are expected to leave a full queue in each PROGRESS_CHECK_MS."""
BACKLOG_BYTES: Final = 8 * 1024 * 1024
"""If messages were dropped and the unapplied commands exceed this size, the resend is delayed so
that the link's queue can drain. The value is half of that queue's limit."""
FORWARD_BYTES_MAX: Final = 256 * 1024
"""The limit on one message, unless a single command is larger. The leader can propose commands only
when their whole message has arrived, so no message should take long to transmit."""


class Forwarder:
    """Sends this server's commands to the leader and, on the leader, proposes those of peers."""

    def __init__(
        self, driver: Driver, loop: Loop, unapplied: Callable[[], Iterable[bytes]]
    ) -> None:
        """``unapplied`` lists every command that was accepted here and is not applied, in order."""
        self._driver = driver
        self._loop = loop
        self.commands: list[bytes] = []
        """The commands for the next call of ``flush``. Invariant: if there are any, the Raft driver
        has been woken, which leads to that call."""
        self._unapplied = unapplied
        self._resend_due = False
        self._awaits_backlog = False
        self._has_progressed = False
        self._stalls = 0
        self._commit_at_stall = 0
        self.resends = 0

    def forward(self, command: bytes) -> None:
        """Queue one command for the next call of ``flush``."""
        if not self.commands:
            self._driver.wake()
        self.commands.append(command)

    def flush(self) -> None:
        """Send the queued commands to the leader. If no leader is known, drop them. They are resent
        when a leader becomes known."""
        if not self.commands:
            return
        batch, self.commands = self.commands, []
        if self._driver.is_leader:
            if not self._driver.propose(batch):
                self.resend_later()
            return
        leader = self._driver.raft.leader
        if leader != NO_NODE:
            for part in _parts(batch):
                self._driver.post(leader, Forward(part))

    def resend(self) -> None:
        """Send everything unapplied once more, in order."""
        self.commands = list(self._unapplied())
        if self.commands:
            self.resends += 1
            self._driver.wake()

    def resend_later(self) -> None:
        """Schedule a resend after a pause, unless one is already scheduled."""
        if not self._resend_due:
            self._resend_due = True
            self._loop.call_later(RESEND_MS, self._resend_now)

    def on_dropped(self) -> None:
        """Schedule a resend after messages to the leader were dropped.

        If this server's own commands fill the link's queue, the resend waits until they have had
        time to arrive, because another copy would keep the queue full.
        """
        if self._resend_due or self._awaits_backlog:
            return
        size = sum(map(len, self._unapplied()))
        if size <= BACKLOG_BYTES:
            self.resend_later()
        else:
            self._awaits_backlog = True
            self._loop.call_later(size // DRAINED_BYTES * PROGRESS_CHECK_MS, self._end_backlog)

    def _end_backlog(self) -> None:
        self._awaits_backlog = False
        self.resend()

    def _resend_now(self) -> None:
        self._resend_due = False
        self.resend()

    def note_progress(self) -> None:
        """Record that one of this server's commands has been applied here."""
        self._has_progressed = True

    def check_progress(self) -> None:
        """Resend the unapplied commands if progress has stalled. Called every PROGRESS_CHECK_MS."""
        self._stalls = 0 if self._has_progressed else self._stalls + 1
        self._has_progressed = False
        if self._stalls == 1:
            self._commit_at_stall = self._driver.raft.commit
        if self._driver.raft.applied_index < self._commit_at_stall:
            return  # The commands may be committed already, and waiting behind a slow entry.
        # Once a leader has applied its whole log, its own commands cannot be waiting for a link.
        raft = self._driver.raft
        is_idle_leader = self._driver.is_leader and raft.applied_index == raft.last_index
        per_check = DRAINED_BYTES if is_idle_leader else LOST_BYTES
        if self._stalls and self._stalls > sum(map(len, self._unapplied())) // per_check:
            self._stalls = 0
            self.resend()

    # --- the leader's side ----------------------------------------------------------------------

    def on_forward(self, peer: NodeId, message: Forward) -> None:
        """Propose a peer's commands, or tell the peer that they were refused."""
        self._driver.outbox.forwarded(peer)
        if not self._driver.propose(message.commands):
            self._driver.post(peer, ForwardRefused(self._driver.raft.term))

    def on_refused(self, peer: NodeId) -> None:
        """Schedule a resend if the peer that refused the commands is still the known leader."""
        if peer == self._driver.raft.leader:
            self.resend_later()


def _parts(commands: list[bytes]) -> Iterable[list[bytes]]:
    """Split a batch into messages of bounded size."""
    part: list[bytes] = []
    size = 0
    for command in commands:
        if part and size + len(command) > FORWARD_BYTES_MAX:
            yield part
            part, size = [], 0
        part.append(command)
        size += len(command)
    if part:
        yield part
