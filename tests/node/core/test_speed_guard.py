"""Who ends a follower's wait for a message that arrives very slowly."""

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


def test_a_leader_that_steps_down_before_it_knows_that_it_is_slow_frees_its_followers():
    trickle = Trickle(Trio())

    trickle.leader.node.woke_after_stall(1_000)
    trickle.pass_ms(3_000)

    assert trickle.has_successor


def test_a_leader_that_steps_down_keeps_links_that_work():
    trio, resets = Trio(), []
    leader = trio.leader
    leader.reset = resets.append

    leader.node.woke_after_stall(1_000)
    trio.pass_ms(5_000)

    assert resets == []


@pytest.mark.parametrize("is_older", [True, False])
def test_followers_limit_their_wait_only_for_a_leader_of_an_older_release(is_older):
    """Such a leader never resets its links."""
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
def test_a_follower_limits_its_wait_while_another_voter_runs_an_older_release(is_connected):
    """The leader cannot measure that voter, so it never finds that the others would do better. If
    that voter is down, they would not."""
    trickle = Trickle(Trio())
    newer, older = trickle.followers
    trickle.leader.reset = lambda _peer: None
    newer.handler.on_link_up(older.id, older.hello() | {"feature_level": PINGS_LEVEL - 1})
    if not is_connected:
        newer.handler.on_link_lost(older.id)

    trickle.pass_ms(12_000)

    assert (newer.node.raft.leader == trickle.leader.id) != is_connected


def test_the_wait_for_an_older_leader_begins_again_with_each_message():
    trio = Trio()
    leader, follower = trio.leader, trio.follower
    follower.handler.on_link_up(leader.id, leader.hello() | {"feature_level": PINGS_LEVEL - 1})
    follower.handler.on_messages(leader.id, leader.store.incarnation, [])
    trio.pass_ms(15_000)
    trickle = Trickle(trio)

    trickle.pass_ms(900)

    assert follower.node.raft.leader == leader.id


@pytest.mark.slow
def test_a_slow_follower_stays_named_through_one_good_measurement_but_not_for_ever():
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
