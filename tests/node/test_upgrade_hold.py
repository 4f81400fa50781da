"""Holding the feature level after an upgrade, and finalizing the upgrade."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.errors import MembershipError, NoAuthError
from coord.model.features import FEATURE_LEVEL, SERVING_LEVEL, added_between
from coord.raft import Member, Membership
from coord.raft.messages import PreVoteRequest, VoteRequest
from tests.support.node.single import Hands, Peer
from tests.support.node.trio import Server, Trio

LOCAL = "127.0.0.1:1"
NEXT = SERVING_LEVEL + 1


class OldTrio(Trio):
    """Servers that announce an older level until they are upgraded."""

    level = NEXT

    def __init__(self, lagging=0, **settings):
        self.hands, self.failures = Hands(), []
        self.servers = [Server(self, number) for number in (1, 2, 3)]
        membership = Membership(tuple(Member(it.id, it.store.incarnation) for it in self.servers))
        for server in self.servers:
            server.boot(membership, settings)
            if server.id == lagging:
                server.stop_applying()
                server.drops = (PreVoteRequest, VoteRequest)
        for server in self.servers:
            self.announce(server, feature_level=SERVING_LEVEL)
        self.pass_ms(2_000)

    def announce(self, server, **changes):
        for other in self.servers:
            if other is not server:
                other.handler.on_link_up(server.id, server.hello() | changes)

    def upgrade(self, holder=None, but=None):
        for server in self.servers:
            if server is not but:
                self.announce(server, upgrade_hold=server is holder)
        self.pass_ms(1_000)

    @property
    def levels(self):
        return {server.store.machine.feature_level for server in self.servers}

    def ask(self, server, op, address=LOCAL):
        peer = Peer(server, address)
        (xid,) = peer.send(rq.Admin(op, {}))
        self.pass_ms(500)
        return peer.reply(xid)

    def pending(self):
        return self.ask(self.leader, rq.STATUS).body[0]["pending_upgrade"]


def test_without_a_hold_the_level_rises():
    trio = OldTrio()
    trio.upgrade()

    assert trio.levels == {NEXT}
    assert trio.pending() is None


@pytest.mark.parametrize("asked", ["leader", "follower"])
def test_one_follower_holds_the_level_until_it_is_finalized(asked):
    """The leader does not have the setting, and finalizing can be repeated."""
    trio = OldTrio()
    trio.upgrade(holder=trio.follower)

    assert trio.levels == {SERVING_LEVEL}
    assert trio.pending() == {
        "level": NEXT,
        "enables": added_between(SERVING_LEVEL, NEXT),
        "held_by": [trio.follower.id],
        "outdated": [],
        "unreachable": [],
    }
    for _ in range(2):
        assert trio.ask(getattr(trio, asked), rq.FINALIZE_UPGRADE).body == (NEXT,)
        assert trio.levels == {NEXT}


def test_an_unreachable_member_keeps_its_hold_and_prevents_finalizing():
    """It may have been downgraded since its last hello."""
    trio = OldTrio()
    trio.upgrade(holder=trio.follower)
    trio.leader.handler.on_link_lost(trio.follower.id)

    assert trio.ask(trio.leader, rq.FINALIZE_UPGRADE).code == MembershipError.code
    assert trio.pending()["unreachable"] == [trio.follower.id]
    assert trio.levels == {SERVING_LEVEL}


def test_an_outdated_member_prevents_finalizing_and_is_listed_in_the_status():
    trio = OldTrio()
    trio.upgrade(but=trio.follower)

    assert trio.ask(trio.leader, rq.FINALIZE_UPGRADE).code == MembershipError.code
    assert trio.pending()["outdated"] == [trio.follower.id]
    assert trio.levels == {SERVING_LEVEL}


def test_only_an_operator_may_finalize():
    trio = OldTrio()
    trio.upgrade(holder=trio.follower)

    assert trio.ask(trio.follower, rq.FINALIZE_UPGRADE, "203.0.113.1:1").code == NoAuthError.code
    assert trio.levels == {SERVING_LEVEL}


def test_the_hold_does_not_apply_to_a_new_cluster():
    """A new cluster has no earlier release to downgrade to."""
    assert Trio(NEXT, hold=True).leader.store.machine.feature_level == NEXT


def test_the_hold_applies_once_a_new_cluster_has_its_first_level():
    """The leader that founded the cluster is still in its first term."""
    trio = OldTrio(hold=True)
    trio.upgrade()

    assert trio.levels == {SERVING_LEVEL}


def test_a_leader_that_has_applied_nothing_keeps_the_hold_and_proposes_no_raise():
    """Its tree has no level yet, as after a rebuild, so the cluster looks new to it."""
    trio = OldTrio(hold=True, lagging=3)
    trio.upgrade()
    lagging = trio.servers[2]
    lagging.drops = ()
    trio.leader.node.driver.transfer(lagging.id)
    trio.pass_ms(500)
    assert trio.leader is lagging
    assert lagging.store.machine.feature_level == 0

    lagging.resume_applying()
    trio.pass_ms(1_000)

    assert trio.levels == {SERVING_LEVEL}
    assert lagging.node.driver.proposed == 0


@pytest.mark.parametrize("level", range(SERVING_LEVEL, FEATURE_LEVEL + 1))
def test_every_feature_level_has_a_description(level):
    """The status shows this description for a pending upgrade."""
    assert added_between(level - 1, level)
