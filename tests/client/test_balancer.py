"""Client-side balancing policies and ejection, on a virtual clock."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from coord_client import Balancer, Instance, NoInstanceError, ServiceState
from coord_client.discovery.roster import Roster
from coord_client.errors import BadArgumentsError


def instance(name, **fields):
    """An instance whose id and address are ``name``."""
    return Instance(service="web", id=name, address=name, port=80, **fields)


class World:
    """A view and a clock."""

    def __init__(self, policy, *instances, **options):
        self.now_s = 0.0
        self.set(*instances)
        self.balancer = Balancer(self, policy, clock=lambda: self.now_s, **options)

    def set(self, *instances):
        self.state = ServiceState("web", instances)

    def send(self, count, failing="", seconds=None):
        """Send requests one after another; return the ids that got them."""
        chosen = ""
        for number in range(count):
            with self.balancer.pick(f"key-{number}") as pick:
                chosen += pick.instance.id
                self.now_s += (seconds or {}).get(pick.instance.id, 0)
                if pick.instance.id in failing:
                    pick.fail()
        return chosen


A, B, C = map(instance, "abc")


def test_round_robin_uses_only_eligible_instances():
    """Unhealthy, draining, backup and differently tagged instances get nothing."""
    unfit = instance("u", healthy=False), instance("d", draining=True), instance("k", backup=True)
    world = World("round_robin", A, instance("t", tags=["x"]), *unfit)
    assert world.send(6) in {"atatat", "tatata"}
    assert Balancer(world, tags=["x"]).pick().instance.id == "t"
    world.set(*unfit)
    assert world.send(2) == "kk"
    world.set(*unfit[:2])
    with pytest.raises(NoInstanceError, match="service web has no healthy instance"):
        world.send(1)


def test_weighted_policy_interleaves_instances_in_proportion_to_their_weights():
    chosen = World("weighted", instance("a", weight=5), instance("b", weight=2), C).send(80)
    assert Counter(chosen) == {"a": 50, "b": 20, "c": 10}
    assert "aaaa" not in chosen


def test_least_outstanding_policy_balances_open_requests_by_weight():
    """The counts of open requests are kept when the set of instances changes."""
    world = World("least_outstanding", instance("a", weight=3), B)
    picks = [world.balancer.pick() for _ in range(8)]
    assert Counter(pick.instance.id for pick in picks) == {"a": 6, "b": 2}
    world.set(instance("a", weight=3), B, C)
    assert world.send(3) == "ccc"
    for pick in picks * 2:
        pick.succeed()
    assert sorted(world.send(3)) == ["a", "b", "c"]


def test_fastest_policy_prefers_the_instance_with_the_lowest_latency():
    """It detects that a slow instance has recovered, and does not favour an instance that fails
    quickly.
    """
    world = World("fastest", A, B, eject_s=0)
    assert world.send(100, seconds={"a": 0.01, "b": 0.1}).count("b") == 1
    assert world.send(4_000, seconds={"a": 0.01, "b": 0.001}).endswith("b" * 100)
    assert world.send(100, failing="b", seconds={"a": 0.01}).count("b") == 1


def test_fastest_does_not_flood_a_new_instance():
    """Concurrent requests do not all go to an instance that has never answered."""
    world = World("fastest", A)
    world.send(1, seconds={"a": 0.01})
    world.set(A, B)
    assert 4 <= [world.balancer.pick().instance for _ in range(10)].count(B) <= 6


def test_consistent_hash():
    """Keys spread by weight, only a removed instance's keys move, and all processes agree."""
    world = World("consistent_hash", A, B, instance("c", weight=2))
    before = world.send(2_000)
    assert before.startswith("acccbabbcbaccacc")
    assert Counter(before) == pytest.approx({"a": 500, "b": 500, "c": 1_000}, rel=0.15)
    world.set(instance("c", weight=2), A)
    assert all(old in {new, "b"} for old, new in zip(before, world.send(2_000), strict=True))
    with pytest.raises(BadArgumentsError, match="needs a key"):
        world.balancer.pick()


def test_ejection_time_doubles_after_another_failure_and_resets_after_a_success():
    world = World("round_robin", A, B)
    assert world.send(20, failing="b").count("b") == 3
    assert world.balancer.ejected == (B,)
    world.now_s = 10
    assert world.send(20, failing="b").count("b") == 1
    world.now_s = 29
    assert "b" not in world.send(4)
    world.now_s = 30
    assert world.send(4).count("b") == 2
    assert world.send(20, failing="b").count("b") == 3
    world.now_s = 40
    assert world.balancer.ejected == ()


def test_concurrent_failures_eject_an_instance_only_once():
    """A burst of failures does not multiply the ejection time."""
    world = World("round_robin", A)
    for pick in [world.balancer.pick() for _ in range(20)]:
        pick.fail()
    world.now_s = 10
    assert world.balancer.ejected == ()


def test_balancer_falls_back_to_backups_and_then_to_ejected_instances():
    """Ejection never leaves a service without an instance; ``exclude`` can."""
    spare = instance("k", backup=True)
    world = World("round_robin", A, spare)
    assert world.send(8, failing="ak") == "aaakkkaa"
    assert world.balancer.pick(exclude=[A]).instance == spare
    with pytest.raises(NoInstanceError, match="no other"):
        world.balancer.pick(exclude=[A, spare])


@pytest.mark.parametrize(("error", "ejected"), [(OSError, (A,)), (asyncio.CancelledError, ())])
def test_exceptions_other_than_cancellation_count_as_failures(error, ejected):
    """A cancellation is not the instance's fault."""
    balancer = World("round_robin", A, eject_after=1).balancer
    with pytest.raises(error), balancer.pick():
        raise error
    assert balancer.ejected == ejected


def test_only_the_most_recently_removed_instances_are_used_as_a_fallback():
    roster = Roster("web")
    for each in (A, B, C):
        roster.put(each.id, each.encode(), 0)
    roster.state(0)
    for name, at_ms in (("a", 0), ("b", 100_000), ("c", 110_000)):
        roster.put(name, None, at_ms)
        roster.state(at_ms)
    assert roster.state(110_000).available == (B, C)


def test_balancer_rejects_a_service_name_in_place_of_a_view():
    """Without the check, the first pick would fail with an AttributeError."""
    with pytest.raises(TypeError, match="needs a ServiceView, not str"):
        Balancer("web")
