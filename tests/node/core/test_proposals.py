"""The leader proposes commands in the order of their arrival, a bounded amount at a time."""

from __future__ import annotations

import pytest

from coord.model.limits import MIB
from coord.node.core.proposals import Proposals


def batches_of(queue):
    """Propose everything."""
    batches = []
    while batch := queue.next_batch():
        queue.proposed(batch)
        batches.append(batch)
    return batches


def test_large_commands_are_proposed_in_order_and_few_at_a_time():
    """Each batch is copied for the log and for every peer. A command above the size limit forms a
    batch alone.
    """
    queue = Proposals()
    commands = [bytes([n]) * size for n, size in enumerate([1, MIB, 1, MIB, 4 * MIB, MIB, 1])]
    queue.add(commands[:3])
    queue.add(commands[3:])

    batches = batches_of(queue)

    assert [it for batch in batches for it in batch] == commands
    assert all(len(batch) == 1 or sum(map(len, batch)) < 2 * MIB for batch in batches)


def test_small_commands_share_one_batch():
    """They are written with one sync."""
    queue = Proposals()
    queue.add([b"x"] * 1_000)

    assert batches_of(queue) == [[b"x"] * 1_000]


@pytest.mark.parametrize("batch", [[bytes(MIB)], [b"x"] * 1_000], ids=["bytes", "count"])
@pytest.mark.parametrize("empty", [batches_of, Proposals.clear])
def test_a_full_queue_refuses_commands_until_it_has_room(batch, empty):
    """Gateways resend refused commands."""
    queue = Proposals()
    assert not all(queue.add(batch) for _ in range(1_000))

    empty(queue)

    assert queue.add(batch)
    assert batches_of(queue) == [batch]
