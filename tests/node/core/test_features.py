"""FeatureLevels: the level is raised when the last member can follow, and not before."""

from __future__ import annotations

from typing import Any

from coord.model import commands
from coord.node.core.features import FeatureLevels
from coord.raft.types import Incarnation, Member, Membership, NodeId
from tests.support.node.single import Moved, NoPeers

RAISE_TO_2 = [commands.level_barrier(2), commands.raise_feature_level(2)]


class FakeRaft:
    """Three members."""

    membership = Membership(
        tuple(Member(NodeId(node), Incarnation(10 + node)) for node in (1, 2, 3))
    )


class FakeDriver:
    """Leads; records proposals."""

    def __init__(self) -> None:
        self.raft = FakeRaft()
        self.accepts_proposals = True
        self.proposed: list[bytes] = []

    def propose(self, payloads: list[bytes]) -> bool:
        """Record them."""
        self.proposed.extend(payloads)
        return True


class FakeStore:
    """A machine at level 1."""

    def __init__(self) -> None:
        self.machine = type("Machine", (), {"feature_level": 1})()


def levels_of(level: int) -> tuple[FakeDriver, FakeStore, FeatureLevels]:
    """A keeper on node 1 that knows ``level``."""
    driver, store = FakeDriver(), FakeStore()
    fakes: tuple[Any, Any] = driver, store
    made = FeatureLevels(*fakes, NodeId(1), level, bool, lambda _: None)
    return driver, store, made


def hello(node: int, level: int) -> dict[str, Any]:
    """What a peer announces."""
    return {"incarnation": 10 + node, "feature_level": level}


def test_nothing_is_raised_while_a_member_is_unknown() -> None:
    """A member that has not introduced itself may be an old version."""
    driver, _, levels = levels_of(2)
    levels.introduced(NodeId(2), hello(2, 2))
    levels.upkeep()

    assert driver.proposed == []


def test_the_smallest_announced_level_counts() -> None:
    """Two nodes at 3 and one at 2 make 2."""
    driver, _, levels = levels_of(3)
    levels.introduced(NodeId(2), hello(2, 3))
    levels.introduced(NodeId(3), hello(3, 2))
    levels.upkeep()
    levels.upkeep()

    assert driver.proposed == RAISE_TO_2, "proposed once"


def test_the_announcement_of_an_old_incarnation_does_not_count() -> None:
    """A replaced node has to announce itself anew."""
    driver, _, levels = levels_of(2)
    levels.introduced(NodeId(2), hello(2, 2))
    levels.introduced(NodeId(3), {"incarnation": 99, "feature_level": 2})
    levels.upkeep()

    assert driver.proposed == []


def test_a_follower_proposes_nothing_and_a_new_leader_asks_again() -> None:
    """What was proposed in an earlier leadership may be lost."""
    driver, _, levels = levels_of(2)
    for node in (2, 3):
        levels.introduced(NodeId(node), hello(node, 2))
    levels.upkeep()
    driver.accepts_proposals = False
    levels.upkeep()
    driver.accepts_proposals = True
    levels.upkeep()

    assert driver.proposed == RAISE_TO_2 * 2


def test_the_transport_learns_the_level_at_the_start_and_when_it_rises():
    """It refuses older peers by that level."""
    peers, levels = NoPeers(), []
    peers.set_feature_level = levels.append
    moved = Moved(peers, (), feature_level=2)
    assert levels == [0]

    moved.pass_ms(2_000)

    assert levels[-1] == 2
