"""Forwarder delivers clients' commands to the leader, and resends those that may be lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from coord.model.features import FEATURE_LEVEL
from coord.node.core.forwarding import FORWARD_BYTES_MAX, Forwarder
from coord.node.peers.messages import Forward, ForwardRefused
from coord.node.peers.outbox import PeerOutbox
from coord.raft.types import NO_NODE, NodeId

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.uncompiled  # its fakes stand in for compiled classes

PEER = NodeId(2)
LAST_BATCH = 7


class FakeRaft:
    """The Raft state that the forwarder reads."""

    def __init__(self) -> None:
        self.leader = NO_NODE
        self.term = 1
        self.last_index = self.applied_index = 0


class FakeDriver:
    """Records what the forwarder does with commands."""

    def __init__(self) -> None:
        self.raft = FakeRaft()
        self.store = Mock(machine=Mock(feature_level=FEATURE_LEVEL))
        self.is_leader = False
        self.accepts = True
        self.proposed: list[bytes] = []
        self.posted: list[tuple[NodeId, Any]] = []
        self.outbox = PeerOutbox(set(), Mock(), Mock())

    def wake(self) -> None:
        """A flush would be scheduled."""

    def propose(self, commands: list[bytes]) -> bool:
        """Accept the commands if ``accepts`` and ``is_leader`` are set."""
        if self.accepts and self.is_leader:
            self.proposed.extend(commands)
        return self.accepts and self.is_leader

    def post(self, to: NodeId, message: object) -> None:
        """Record a message."""
        self.posted.append((to, message))


class FakeScheduler:
    """Keeps delayed calls until the test runs them."""

    def __init__(self) -> None:
        self.later: list[Callable[[], None]] = []

    def call_later(self, _delay_ms: int, call: Callable[[], None]) -> None:
        """Keep the call."""
        self.later.append(call)

    def run(self) -> None:
        """Run all delayed calls."""
        calls, self.later = self.later, []
        for call in calls:
            call()


@pytest.fixture
def driver() -> FakeDriver:
    """A driver that is not the leader."""
    return FakeDriver()


@pytest.fixture
def scheduler() -> FakeScheduler:
    """A scheduler under the test's control."""
    return FakeScheduler()


@pytest.fixture
def unapplied() -> list[bytes]:
    """The commands that the gateway keeps."""
    return []


@pytest.fixture
def forwarder(driver, scheduler, unapplied) -> Forwarder:
    """The forwarder under test."""
    return Forwarder(driver, scheduler, lambda: list(unapplied), lambda: LAST_BATCH)


def test_the_leader_proposes_local_commands_without_forwarding_them(
    forwarder: Forwarder, driver: FakeDriver
) -> None:
    driver.is_leader = True
    for command in (b"1", b"2", b"3"):
        forwarder.forward(command)
    forwarder.flush()

    assert driver.proposed == [b"1", b"2", b"3"]
    assert driver.posted == []


def test_a_follower_forwards_a_batch_to_the_leader_in_one_message(
    forwarder: Forwarder, driver: FakeDriver
) -> None:
    driver.raft.leader = PEER
    forwarder.forward(b"1")
    forwarder.forward(b"2")
    forwarder.flush()

    assert driver.posted == [(PEER, Forward([b"1", b"2"]))]


def test_a_large_batch_is_split_and_keeps_its_order(
    forwarder: Forwarder, driver: FakeDriver
) -> None:
    driver.raft.leader = PEER
    commands = [bytes([number]) * (FORWARD_BYTES_MAX // 2) for number in range(5)]
    for command in commands:
        forwarder.forward(command)
    forwarder.flush()

    parts = [message.commands for _, message in driver.posted]
    assert [command for part in parts for command in part] == commands
    assert all(sum(map(len, part)) <= FORWARD_BYTES_MAX for part in parts)


def test_unapplied_commands_are_forwarded_once_a_leader_is_elected(
    forwarder: Forwarder, driver: FakeDriver, unapplied: list[bytes]
) -> None:
    kept = [b"old", b"new"]
    unapplied += kept
    forwarder.forward(b"new")
    forwarder.flush()
    assert driver.posted == []

    driver.raft.leader = PEER
    forwarder.resend()
    forwarder.flush()

    assert driver.posted == [(PEER, Forward(kept))]


def test_only_a_refusal_by_the_current_leader_schedules_a_resend(
    forwarder: Forwarder, driver: FakeDriver, unapplied: list[bytes], scheduler: FakeScheduler
) -> None:
    driver.raft.leader = PEER
    unapplied += [b"1"]
    forwarder.on_refused(NodeId(3))
    assert scheduler.later == []

    forwarder.on_refused(PEER)
    forwarder.on_refused(PEER)
    assert len(scheduler.later) == 1, "one resend, however many refusals"
    scheduler.run()
    forwarder.flush()

    assert driver.posted == [(PEER, Forward([b"1"]))]


def test_unapplied_commands_are_resent_only_after_the_leader_answers_a_later_batch(
    forwarder, driver, unapplied
):
    """Until then the commands may still be in transit on a slow link, where a copy would only queue
    behind them.
    """
    driver.raft.leader = PEER
    unapplied += [b"1"]
    for _ in range(100):
        forwarder.check_progress()
        forwarder.on_log_end(LAST_BATCH, 0)
    forwarder.flush()
    assert driver.posted == []

    forwarder.on_log_end(LAST_BATCH + 1, 0)
    forwarder.flush()

    assert driver.posted == [(PEER, Forward([b"1"]))]


def test_commands_that_make_progress_are_not_resent(forwarder, unapplied):
    unapplied += [b"1", b"2"]
    for _ in range(3):
        forwarder.check_progress()
        forwarder.note_progress()
        forwarder.on_log_end(LAST_BATCH + 1, 0)

    assert forwarder.resends == 0


def test_a_non_leader_refuses_forwarded_commands_and_reports_its_term(
    forwarder: Forwarder, driver: FakeDriver
) -> None:
    driver.raft.term = 9
    forwarder.on_forward(PEER, Forward([b"1"]))

    assert driver.posted == [(PEER, ForwardRefused(9))]


def test_dropped_commands_are_resent_after_the_link_drains_even_if_others_are_applied(
    forwarder, unapplied
):
    """An earlier resend would fill the link's queue again and cause another drop."""
    unapplied.append(b"1")
    forwarder.on_dropped()
    forwarder.note_progress()
    forwarder.check_progress()
    forwarder.on_log_end(LAST_BATCH, 0)
    assert forwarder.resends == 0

    forwarder.note_progress()
    forwarder.on_log_end(LAST_BATCH + 1, 0)
    forwarder.on_log_end(LAST_BATCH + 2, 0)

    assert forwarder.resends == 1


def test_commands_are_not_resent_while_they_may_be_in_the_leaders_log(forwarder, driver, unapplied):
    """Entries that the leader appends later do not postpone the resend further."""
    unapplied.append(b"1")
    driver.raft.last_index = 2
    for _ in range(3):
        forwarder.check_progress()
        forwarder.on_log_end(LAST_BATCH + 1, 5)
    assert forwarder.resends == 0

    driver.raft.applied_index, driver.raft.last_index = 5, 9
    forwarder.on_log_end(LAST_BATCH + 2, 9)

    assert forwarder.resends == 1
