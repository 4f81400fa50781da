"""The ``RaftNode`` API: configuration, ``Ready`` objects, statistics and tracing."""

from __future__ import annotations

import gc
import sys
from dataclasses import replace

import pytest

from coord.raft import (
    Incarnation,
    Index,
    NodeId,
    RaftConfig,
    RaftNode,
    Ready,
    Role,
)
from coord.raft import messages as m
from tests.raft.lab import Lab, say, voters
from tests.raft.memory_storage import MemoryStorage


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"max_inflight": 0}, "max_inflight must be positive"),
        ({"id": 0}, "id must be positive"),
        ({"heartbeat_ticks": 20}, "election_ticks_min must exceed heartbeat_ticks"),
        ({"election_ticks_max": 19}, "election_ticks_max must not be below"),
        ({"stuck_commit_ticks": 20}, "stuck_commit_ticks must exceed"),
    ],
)
def test_an_invalid_configuration_raises_value_error(change: dict[str, int], message: str) -> None:
    config = replace(RaftConfig(NodeId(1), Incarnation(5)), **change)  # type: ignore[arg-type]

    with pytest.raises(ValueError, match=message):
        RaftNode(config, MemoryStorage(), lambda _bound: 0, Index(0))


def test_an_idle_node_has_no_ready() -> None:
    """The caller's loop over ``has_ready`` would otherwise never end."""
    lab = Lab(3)
    lab.elect(1)

    assert not any(lab[node].has_ready() for node in (1, 2, 3))


def test_a_ready_with_only_heartbeats_neither_needs_a_sync_nor_waits_for_one() -> None:
    lab = Lab(3)
    lab.elect(1)
    for _ in range(5):
        lab[1].tick()

    ready = lab[1].ready()

    assert len(ready.messages) == 2
    assert (ready.needs_sync, ready.must_wait) == (False, False)


def test_a_ready_with_only_an_acknowledgement_must_wait_for_earlier_writes() -> None:
    ready = Ready(1, [], [], [say(m.AppendAccepted, 2, 1, 2, 3)])

    assert (ready.needs_sync, ready.must_wait) == (False, True)


def test_ready_sequence_numbers_strictly_increase() -> None:
    """``persisted`` identifies a Ready by its number."""
    lab = Lab(3)
    lab.elect(1)

    numbers = [ready.seq for ready in lab.peers[1].readies]

    assert numbers == sorted(set(numbers))


def test_persisted_covers_every_earlier_ready() -> None:
    """One call can then report a whole group commit."""
    lab = Lab(1)
    lab.elect(1)
    lab.hold(1)
    for payload in (b"a", b"b", b"c"):
        lab.propose(1, payload)
    held = lab.peers[1].held

    lab[1].persisted(held[-1].seq)

    assert lab[1].durable_index == lab[1].last_index


def test_a_message_addressed_to_another_node_fails_an_assertion() -> None:
    """A misrouted message is a bug in the transport, not invalid input."""
    lab = Lab(3)

    with pytest.raises(AssertionError, match="somebody else"):
        lab[1].step(say(m.TimeoutNow, 2, 3, 1))


def test_statistics_returns_a_copy_with_role_commit_index_and_progress() -> None:
    lab = Lab(membership=voters(1, 2, learners=(3,)))
    lab.elect(1)
    lab.propose(1, b"a")
    before = lab[1].statistics()

    lab.settle()

    assert (before.commit, lab[1].statistics().commit) == (2, 3)
    assert before.role == "leader"
    assert [(p.id, p.is_learner, p.caught_up) for p in before.progress] == [
        (2, False, True),
        (3, True, True),
    ]


def test_the_trace_callback_is_called_for_each_change_of_role() -> None:
    lines: list[str] = []
    lab = Lab(1)
    peer = lab.peers[1]
    node = RaftNode(peer.config, peer.storage, lambda _bound: 0, Index(0), lines.append)

    for _ in range(20):
        node.tick()

    assert node.role is Role.CANDIDATE
    assert lines == ["1 term 1 pre-candidate: pre-votes", "1 term 2 candidate: campaigns"]


def test_entries_applied_before_a_restart_are_not_applied_again() -> None:
    lab = Lab(1)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.propose(1, b"b")
    peer = lab.peers[1]
    node = RaftNode(peer.config, peer.storage, lambda _bound: 0, Index(3))

    assert (node.applied_index, node.commit) == (3, 3)
    lab.peers[1].node = node
    lab.peers[1].applied.clear()
    lab.elect(1)
    assert lab.peers[1].applied == [b"b"]


def _python_calls(lab: Lab, payloads: list[bytes]) -> int:
    """Python functions called from proposal to commit on three nodes."""
    calls = 0

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event == "call"

    gc.disable()  # what a collection finalises would be counted too
    sys.setprofile(count)
    try:
        lab.propose(1, *payloads)
        lab.settle()
    finally:
        sys.setprofile(None)
        gc.enable()
    return calls


def test_replicating_a_batch_takes_the_same_number_of_calls_for_1_or_500_entries() -> None:
    """Entries are handled as slices, so no Python code runs per entry."""
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"first")
    lab.settle()

    short = _python_calls(lab, [b"x"])
    long = _python_calls(lab, [b"x"] * 500)

    assert short == long
    assert all(len(peer.applied) == 502 for peer in lab.peers.values())
