"""Which instances stay listed after they disappear, on a clock that the test sets."""

from __future__ import annotations

import json

import pytest

from coord_client.discovery import Instance, ServiceState
from coord_client.discovery.retention import Retention, Selection
from coord_client.discovery.roster import Roster


def state(names, **more):
    """One instance for each letter. A capital is draining; a to c have the tag "blue"."""
    instances = [
        Instance(
            service="web",
            id=name.lower(),
            address="127.0.0.1",
            port=ord(name.lower()),
            draining=name.isupper(),
            tags=["blue"] if name in "abc" else [],
        )
        for name in names
    ]
    return ServiceState("web", tuple(instances), **more)


HISTORIES = {
    "a minority is removed": "0 abcd abcd, 1 abc abc, 2 ab ab",
    "all at once, for any time": "0 abc abc, 1 - abc, 9999 - abc",
    "lost one by one": "0 abcd abcd, 1 abc abc, 2 ab ab, 3 a abcd, 4 - abcd",
    "losses far apart": "0 abc abc, 1 ab ab, 100 a a",
    "back one by one": "0 abc abc, 1 - abc, 500 a abc, 559 ab abc, 560 ab ab",
    "the first lost returns first": "0 abc abc, 1 bc bc, 2 c abc, 3 - abc, 4 a abc, 5 ab abc",
    "protection ends when all are back": "0 abc abc, 1 - abc, 2 abc abc, 3 ab ab",
    "lost again": "0 ab ab, 1 - ab, 2 a ab, 50 - ab, 100 b ab, 159 b ab, 160 b b",
    "replaced by as many others": "0 ab ab, 1 - ab, 2 x abx, 3 xy xy",
    "the only instance": "0 a a, 1 - a, 2 b b",
    "a planned stop empties the list": "0 ab ab, 1 AB ab, 2 - -",
    "a planned stop revives nothing": "0 ab ab, 1 b b, 2 B b, 3 - -",
}
"""Steps of: the time, the registered instances and the listed ones."""


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("history", HISTORIES.values(), ids=HISTORIES)
def test_listed_instances_follow_each_sequence_of_registrations_and_losses(history, restarts):
    """The lists are the same whether or not the state is saved and reloaded between the steps."""
    retention = Retention(Selection("web", ()))
    for step in history.split(","):
        now_s, registered, listed = step.split()
        retention.update(state(registered.strip("-")), float(now_s), 60)
        assert "".join(each.id for each in retention.instances) == listed.strip("-"), step
        if restarts:
            retention = Retention.load(json.loads(json.dumps(retention.dump())))


@pytest.mark.parametrize("tags", [(), ("blue",)], ids=["service", "tag"])
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("history", HISTORIES.values(), ids=HISTORIES)
def test_views_retain_the_same_instances_as_templates(history, restarts, tags):
    """This also holds for a tag, and across restarts that reset the view's clock."""
    retention, roster, before, boot_s = Retention(Selection("web", tags)), Roster("web"), {}, 0
    for step in history.split(","):
        now_s, registered, _ = step.split()
        current = state(registered.strip("-"))
        retention.update(current, float(now_s), 60)
        now_ms, records = (
            (int(now_s) - boot_s) * 1000,
            {i.id: i.encode() for i in current.instances},
        )
        for name in before.keys() | records.keys():
            if before.get(name) != records.get(name):
                roster.put(name, records.get(name), now_ms)
        expected = tuple(each for each in retention.instances if not each.draining)
        assert roster.state(now_ms).healthy(*tags) == expected, step
        before = records
        if restarts:
            saved, boot_s = json.loads(json.dumps(roster.dump(boot_s))), int(now_s) - 7
            roster, before = Roster("web"), {}
            roster.restore(saved, -boot_s)
            assert roster.latest.healthy(*tags) == expected, step


def test_clock_that_jumps_back_does_not_prolong_the_retention():
    """The retention period restarts when the clock is corrected."""
    retention = Retention(Selection("web", ()))
    for now_s, names in (0, "abc"), (10**6, "a"), (10, "a"), (70, "a"):
        retention.update(state(names), now_s, 60)
    assert retention.retained == []


def test_tagged_instances_are_retained_even_if_most_of_the_service_remains():
    """Otherwise a backend that selects instances by tag would become empty."""
    retention = Retention(Selection("web", ("blue",)))
    retention.update(state("abwxyz"), 0, 60)
    retention.update(state("wxyz"), 1, 60)
    assert [each.id for each in retention.instances] == ["a", "b"]


def test_draining_a_retained_instance_removes_it():
    retention = Retention(Selection("web", ()))
    retention.update(state("ab"), 0, 60)
    retention.update(state(""), 1, 60)
    retention.update(state("", drained=frozenset("a")), 2, 60)
    assert [each.id for each in retention.instances] == ["b"]


def test_retention_time_of_zero_disables_retention():
    retention = Retention(Selection("web", ()))
    retention.update(state("ab"), 0, 0)
    retention.update(state(""), 1, 0)
    assert retention.instances == []


@pytest.mark.parametrize("name", ["a", "@127.0.0.1:97"])
@pytest.mark.parametrize("drained_at", [0, 1, 2], ids=["absent", "registered", "lost"])
def test_a_drained_instance_is_never_available(name, drained_at):
    """The drain names the id or the address, and arrives before, during or after the
    registration.
    """
    steps = [("a", state("a").instances[0].encode()), ("a", None)]
    steps.insert(drained_at, (f".drain-{name}", b""))
    roster = Roster("web")
    for now_ms, step in enumerate(steps):
        roster.put(*step, now_ms)
        found = roster.state(now_ms)
        assert bool(found.available) == bool(found.select("blue")) == (now_ms < drained_at)
    assert not found.lost
