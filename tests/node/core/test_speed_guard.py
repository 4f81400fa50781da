"""Failover when the leader's messages arrive very slowly, and reporting of slow followers."""

from __future__ import annotations

import pytest

from coord.model.features import PINGS_LEVEL
from tests.support.node.trio import Trio


class Trickle:
    """The leader's links deliver only parts of one endless message, until it resets them."""

    def __init__(self, trio):
        self.trio, self.leader = trio, trio.leader
        self.followers = [it for it in trio.servers if it is not self.leader]
        self.blocked = {it.id for it in self.followers}
        self.leader.drops = (object,)
        self.leader.reset = self.blocked.discard

    def pass_ms(self, duration_ms):
        for _ in range(duration_ms // 100):
            for follower in self.followers:
                if follower.id in self.blocked:
                    follower.handler.on_messages(self.leader.id, self.leader.store.incarnation, [])
            self.trio.pass_ms(100)

    @property
    def has_successor(self):
        return any(it.node.raft.is_leader for it in self.followers)


def test_followers_elect_a_new_leader_if_a_leader_with_slow_links_steps_down():
    """The leader steps down before it has detected that its links are slow."""
    trickle = Trickle(Trio())

    trickle.leader.node.woke_after_stall(1_000)
    trickle.pass_ms(3_000)

    assert trickle.has_successor


def test_a_leader_that_steps_down_does_not_reset_working_links():
    trio, resets = Trio(), []
    leader = trio.leader
    leader.reset = resets.append

    leader.node.woke_after_stall(1_000)
    trio.pass_ms(5_000)

    assert resets == []


@pytest.mark.parametrize("is_older", [True, False])
def test_followers_time_out_on_a_slow_message_only_if_the_leader_runs_an_older_release(is_older):
    """A leader of an older release never resets its slow links."""
    trickle = Trickle(Trio())
    leader = trickle.leader
    leader.reset = lambda _peer: None
    if is_older:
        for follower in trickle.followers:
            hello = leader.hello() | {"feature_level": PINGS_LEVEL - 1}
            follower.handler.on_link_up(leader.id, hello)

    trickle.pass_ms(8_000)
    assert not trickle.has_successor

    trickle.pass_ms(4_000)
    assert trickle.has_successor == is_older


@pytest.mark.slow
@pytest.mark.parametrize("is_connected", [True, False])
def test_a_follower_times_out_on_a_slow_message_if_a_connected_voter_is_an_older_release(
    is_connected,
):
    """The leader cannot measure the older voter, so it never detects that another leader would be
    faster. If that voter is down, a leader change would not help.
    """
    trickle = Trickle(Trio())
    newer, older = trickle.followers
    trickle.leader.reset = lambda _peer: None
    newer.handler.on_link_up(older.id, older.hello() | {"feature_level": PINGS_LEVEL - 1})
    if not is_connected:
        newer.handler.on_link_lost(older.id)

    trickle.pass_ms(12_000)

    assert (newer.node.raft.leader == trickle.leader.id) != is_connected


def test_each_message_from_a_leader_of_an_older_release_restarts_the_timeout():
    trio = Trio()
    leader, follower = trio.leader, trio.follower
    follower.handler.on_link_up(leader.id, leader.hello() | {"feature_level": PINGS_LEVEL - 1})
    follower.handler.on_messages(leader.id, leader.store.incarnation, [])
    trio.pass_ms(15_000)
    trickle = Trickle(trio)

    trickle.pass_ms(900)

    assert follower.node.raft.leader == leader.id


@pytest.mark.slow
def test_a_follower_is_reported_as_slow_until_it_has_been_fast_for_a_while():
    """A single fast measurement does not clear the report."""
    trio = Trio()
    leader, slow = trio.leader, trio.follower
    prompt = slow.submit

    def delayed(write, on_done):
        trio.hands.call_later(300, lambda: prompt(write, on_done))

    def is_named(submit, duration_ms):
        slow.submit = submit
        trio.pass_ms(duration_ms)
        return [it.id for it in leader.node.statistics().slow] == [slow.id]

    assert is_named(delayed, 30_000)
    while slow.node.statistics().speeds.sync_ms:
        assert is_named(prompt, 100)
    for _ in range(15):
        assert is_named(delayed, 1_000)
    assert not is_named(prompt, 30_000)
