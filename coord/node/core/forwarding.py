"""Sends commands to the leader in batches, or proposes them if this server is the leader.

Delivery is best effort, so each client connection keeps its writes until this server has applied
them. The writes are resent, in each session's order, when the leader changes, reconnects or refuses
them, or when they are found to be lost. Resending is safe because the state machine executes a
session's writes only in the order of their sequence numbers. A duplicate, or a write whose
predecessor was lost, has no effect.

A timeout cannot distinguish lost commands from ones on a slow link, where a second copy would only
add delay. Losses are instead detected with batches of session heartbeats, which use the same
ordered link as commands. The leader answers a batch with its *log end*: the index that its log
will reach with the commands accepted so far. Once this server has applied that index, a command
that was sent before the batch and is still unapplied must be lost, unless a membership entry
overtook it.

A follower withholds its commands until it has applied SERVING_LEVEL. A leader of the previous
release may hold a lower level, at which they would not have their intended effect.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from coord.model.errors import NotReadyError
from coord.model.features import SERVING_LEVEL
from coord.node.peers.messages import Forward, ForwardRefused
from coord.raft.types import NO_NODE, NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from coord.node.core.driver import Driver
    from coord.node.ports import Loop

RESEND_MS: Final = 50
PROGRESS_CHECK_MS: Final = 500
LEVEL_CHECKS_MAX: Final = 4
"""A leader that stays below SERVING_LEVEL for this many checks is not about to raise the level."""
FORWARD_BYTES_MAX: Final = 256 * 1024
"""The size limit of one Forward message, unless a single command is larger. The leader can propose
commands only when their whole message has arrived, so no message should take long to transmit."""

log = logging.getLogger(__name__)


class Forwarder:
    """Sends this server's commands to the leader and, on the leader, proposes those of peers."""

    def __init__(
        self,
        driver: Driver,
        loop: Loop,
        unapplied: Callable[[], list[bytes]],
        last_batch: Callable[[], int],
    ) -> None:
        """``unapplied`` lists the commands that a resend must include, in order. ``last_batch``
        returns the id of the latest batch of session heartbeats."""
        self._driver = driver
        self._loop = loop
        self.commands: list[bytes] = []
        """The commands for the next call of ``flush``. Invariant: if there are any, the Raft driver
        has been woken, which leads to that call."""
        self._unapplied = unapplied
        self._resend_due = False
        self._last_batch = last_batch
        self._has_progressed = False
        self._was_dropped = False
        """Whether a message to the leader was dropped since the last resend. If so, commands may be
        lost even while others are applied."""
        self._doubted_after: int | None = None
        """While a loss is suspected, the id of the last heartbeat batch sent before the
        suspicion."""
        self._log_end: int | None = None
        """The index that must be applied before the suspected commands count as lost. It is set
        when the leader first answers a batch after ``_doubted_after``."""
        self._has_withheld = False
        self._level_checks = 0
        """How many checks in a row have found that the leader keeps the level too low."""
        self._committed = 0
        """The commit index at the last ``check_level``."""
        self.resends = 0

    def forward(self, command: bytes) -> None:
        if not self.commands:
            self._driver.wake()
        self.commands.append(command)

    def flush(self) -> None:
        """Send the queued commands to the leader. If no leader is known, drop them. The commands
        that ``unapplied`` lists are resent when a leader becomes known."""
        if not self.commands:
            return
        batch, self.commands = self.commands, []
        if self._driver.is_leader:
            if not self._driver.propose(batch):
                self.resend_later()
            return
        leader = self._driver.raft.leader
        if self._level < SERVING_LEVEL:
            self._has_withheld = True
        elif leader != NO_NODE:
            for part in _parts(batch):
                self._driver.post(leader, Forward(part))

    def resend(self) -> None:
        self._was_dropped, self._doubted_after, self._log_end = False, None, None
        self.commands = self._unapplied()
        if self.commands:
            self.resends += 1
            self._driver.wake()

    def resend_later(self) -> None:
        if not self._resend_due:
            self._resend_due = True
            self._loop.call_later(RESEND_MS, self._resend_now)

    def on_dropped(self) -> None:
        """Note that messages to the leader were dropped. ``on_log_end`` resends the commands later,
        when the leader's answer to a newer heartbeat batch shows that the link has drained."""
        if not self._was_dropped:
            self._was_dropped = True
            self._doubted_after, self._log_end = self._last_batch(), None

    def _resend_now(self) -> None:
        self._resend_due = False
        self.resend()

    def note_progress(self) -> None:
        """Record that one of this server's commands has been applied here."""
        self._has_progressed = True

    def check_progress(self) -> None:
        """Suspect that the pending commands are lost if none has been applied since the last call.
        Called every PROGRESS_CHECK_MS."""
        if self._has_progressed and not self._was_dropped:
            self._doubted_after = self._log_end = None
        elif self._doubted_after is None and self._unapplied():
            self._doubted_after = self._last_batch()
        self._has_progressed = False

    def on_log_end(self, batch: int, log_end: int) -> None:
        """Resend the commands if the leader's answer to a batch of session heartbeats shows that
        they were lost."""
        if self._doubted_after is None or batch <= self._doubted_after:
            return
        raft = self._driver.raft
        if self._log_end is None:
            self._log_end = log_end
        if raft.applied_index >= self._log_end and (self._was_dropped or not self._has_progressed):
            self.resend()

    # --- a feature level that is too low --------------------------------------------------------

    @property
    def _level(self) -> int:
        return self._driver.store.machine.feature_level

    def on_applied(self) -> None:
        if self._has_withheld and self._level >= SERVING_LEVEL:
            self._has_withheld = False
            self.resend()

    def check_level(self) -> None:
        """Notice a leader that keeps the level too low. Called every PROGRESS_CHECK_MS. A server
        that has not applied all that was committed at the previous check is merely behind."""
        is_low = self._follows_at_low_level() and self._driver.raft.applied_index >= self._committed
        self._committed = self._driver.raft.commit
        self._level_checks = self._level_checks + 1 if is_low else 0
        if self._level_checks == LEVEL_CHECKS_MAX:
            log.warning("refusing sessions and writes", extra={"cause": str(self.refusal())})

    def _follows_at_low_level(self) -> bool:
        """Whether the level is still too low in another server's term. At level 0, the leader of a
        new cluster waits for a member, and there is nothing to finalize."""
        raft, machine = self._driver.raft, self._driver.store.machine
        follows = raft.leader != NO_NODE and not raft.is_leader
        return follows and machine.applied_term == raft.term and 0 < self._level < SERVING_LEVEL

    def refusal(self) -> NotReadyError | None:
        """The error for a request that needs a log entry, while the leader keeps the level low."""
        if self._level_checks < LEVEL_CHECKS_MAX or not self._follows_at_low_level():
            return None
        # The command opens a session, which the leader is sure to accept.
        return NotReadyError(
            f"this server needs feature level {SERVING_LEVEL}, but the cluster is at level"
            f" {self._level}: run `coord upgrade finalize` on the leader,"
            f" server {self._driver.raft.leader}"
        )

    # --- the leader's side ----------------------------------------------------------------------

    def on_forward(self, peer: NodeId, message: Forward) -> None:
        self._driver.outbox.forwarded(peer)
        if not self._driver.propose(message.commands):
            self._driver.post(peer, ForwardRefused(self._driver.raft.term))

    def on_refused(self, peer: NodeId) -> None:
        if peer == self._driver.raft.leader:
            self.resend_later()


def _parts(commands: list[bytes]) -> Iterable[list[bytes]]:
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
