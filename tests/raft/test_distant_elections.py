"""Elections with the default timeouts, on networks that delay messages or connect few voters."""

from __future__ import annotations

import random
from collections import defaultdict
from itertools import permutations

import pytest

from coord.raft import NodeId, Role
from tests.raft.lab import Lab

TIMEOUT_MAX = 40


def without_leader(size, seed=0, *, links_close=True):
    """A cluster that has just lost its leader, server 1."""
    draw = random.Random(seed)
    lab = Lab(size, jitter=lambda _node, bound: draw.randrange(bound))
    lab.elect(1)
    del lab.peers[1]
    if links_close:
        for node in lab.peers:
            lab[node].link_lost(NodeId(1))
    return lab


def ticks_to_elect(lab, delays, limit=20 * TIMEOUT_MAX):
    """``delays`` has the ticks that a message takes on each working (sender, receiver) link."""
    due = defaultdict(list)
    for now in range(limit):
        lab.tick()
        while lab.network or due[now]:
            for message in lab.network:
                if (message.frm, message.to) in delays:
                    due[now + delays[message.frm, message.to]].append(message)
            lab.network = due.pop(now, [])
            lab.deliver()
        if any(lab[node].role is Role.LEADER for node in lab.peers):
            return now
    return limit


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("delay", [1, 3, 5, 8])
def test_the_first_election_after_a_leader_crash_succeeds_despite_network_delay(size, delay):
    """If distant candidates each yielded to the other, writes would wait for further timeouts."""
    lab = without_leader(size)

    ticks = ticks_to_elect(lab, dict.fromkeys(permutations(lab.peers, 2), delay))

    assert ticks <= size + 4 * delay


@pytest.mark.slow
@pytest.mark.parametrize("delay", [0, 5])
@pytest.mark.parametrize(
    "links",
    [
        pytest.param("23 32 24 42 34 43 52 53 54", id="5 hears nobody"),
        pytest.param("23 32 24 42 34 43 25 35 45", id="nobody hears 5"),
        pytest.param("23 32 25 52 53", id="5 does not hear 3"),
        pytest.param("23 32 25 52 35", id="3 does not hear 5"),
        pytest.param("23 32 25 52", id="3 and 5 reach only 2"),
    ],
)
def test_a_poorly_connected_server_with_a_higher_id_does_not_prevent_an_election(links, delay):
    delays = {(int(frm), int(to)): delay for frm, to in links.split()}
    for seed in range(10):
        lab = without_leader(5, seed, links_close=seed % 2)

        ticks_to_elect(lab, delays)

        assert any(lab[node].role is Role.LEADER for node in (2, 3, 4)), seed


def test_a_follower_with_a_higher_id_that_misses_heartbeats_does_not_depose_the_leader():
    lab = Lab(3)
    term = lab.elect(1).term

    for _ in range(5 * TIMEOUT_MAX):
        lab.tick()
        lab.drop(lambda message: (message.frm, message.to) == (1, 3))
        lab.deliver()

    assert (lab[1].role, lab[1].term, lab[3].role) == (Role.LEADER, term, Role.PRE_CANDIDATE)
