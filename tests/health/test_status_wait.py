"""When ``StatusWait`` allows a server to be stopped, and what the status reports meanwhile.

The tests use a virtual clock.
"""

from __future__ import annotations

import pytest

from coord.health.diagnosis import diagnose
from coord.health.status_views import NodeView
from coord.health.status_wait import RETURN_MS, StatusWait
from coord.health.stopping import PROBATION_MS, Probe
from coord.model.causes import Cause

LIMIT_MS = 600_000
PROMPT_MS = 6_000
ADVANCING = {"lag": {"ms": 60_000, "entries": 9}}
STALLED = {"lag": {"ms": 60_000, "entries": 9, "still_ms": 60_000}}
EXPIRED = {"wall_ms": 9, "tls": {"expires_ms": 8, "lifetime_ms": 8, "ca_expires_ms": None}}
OVER_QUOTA = {"shortage": "quota: full", "writes_refused": "quota: full"}
OVER_QUOTA |= {"shortage_cause": "quota", "writes_refused_cause": "quota"}


def cluster(
    now_ms, voters=3, observers=0, down=(), untested=(), fields=None, link=lambda _a, _b: {}
):
    """The statuses of a cluster that server 1 leads, and that tests itself every five seconds."""
    ids = range(1, voters + observers + 1)
    age_ms = (now_ms + 1) % 5_000
    good = {"round_trip_ms": 1, "bytes_per_s": 10**7, "tested_ago_ms": age_ms, "losses": 0}
    members = [
        {"id": it, "role": "voter" if it <= voters else "learner", "reachable": it not in down}
        for it in ids
    ]

    def view(server):
        if server in down:
            return NodeView(
                f"h{server}", error="Connection refused", cause=Cause.CONNECTION_REFUSED
            )
        told = {"node": server, "leader": 1, "role": "leader" if server == 1 else "follower"}
        told |= {"members": members, "lag": {"is_caught_up": True}}
        if server <= voters and server not in untested:
            peers = [it for it in ids[:voters] if it != server and it not in untested]
            links = [{"peer": it, **good, **link(server, it)} for it in peers]
            told["speeds"] = {"sync_ms": 1, "synced_ago_ms": age_ms, "links": links}
        return NodeView.of_status(f"h{server}", told | (fields or {}).get(server, {}))

    return [view(it) for it in ids]


def passes_at(views_at, limit_ms=LIMIT_MS):
    """When the wait succeeds, or None if it fails."""
    wait = StatusWait(0, limit_ms)
    for now_ms in range(0, 2 * LIMIT_MS, 500):
        pending = wait.observe(views_at(now_ms), now_ms)
        if pending is None:
            return now_ms
        if pending.is_obstacle and now_ms >= wait.deadline_ms:
            return None
    raise AssertionError("the wait has no end")


def between(ends, **fields):
    return lambda one, other: fields if {one, other} == set(ends) else {}


@pytest.mark.parametrize(
    "state",
    [
        {},
        {"observers": 1, "down": [4]},
        {"untested": [1]},
        {"untested": [2]},
        {"untested": [1, 2, 3]},
        {"link": lambda _a, _b: {"round_trip_ms": 400}},
        {"link": lambda *ends: {"round_trip_ms": 300} if 3 in ends else {}},
        {"link": lambda *ends: {"round_trip_ms": 1_500} if 1 in ends else {}},
        {"untested": [1], "link": lambda _a, _b: {"round_trip_ms": 400}},
        {"fields": {1: {"slow": [{"id": 1, "evidence": "why"}, {"id": 3, "evidence": "why"}]}}},
        {"fields": {it: {"sessions": 9, "sessions_max": 9} for it in (1, 2, 3)}},
    ],
)
def test_a_safe_stop_is_allowed_within_seconds(state):
    """The cases include a stopped observer, untested voters, distant sites and a busy or slow
    leader.
    """
    assert 3_000 <= passes_at(lambda now_ms: cluster(now_ms, **state), limit_ms=0) < PROMPT_MS
    assert passes_at(lambda now_ms: cluster(now_ms, **state)) < PROMPT_MS


@pytest.mark.slow
@pytest.mark.parametrize(
    "state",
    [
        {"down": [3]},
        {"link": between((2, 3), losses=1)},
        {"link": between((1, 3), losses=1)},
        {"link": between((2, 3), tested_ago_ms=None)},
        {"link": between((2, 3), tested_ago_ms=60_000)},
        {"link": between((2, 3), bytes_per_s=40_000)},
        {"untested": [1], "link": between((2, 3), losses=1)},
        {"voters": 5, "down": [4, 5]},
        {"voters": 5, "down": [5], "link": between((2, 3), losses=1)},
        {"voters": 5, "fields": {5: ADVANCING}},
        {"voters": 5, "down": [5], "fields": {2: {"digest_alarm": True}}},
        {"observers": 1, "down": [4], "fields": {1: {"is_joint": True}}},
        {"fields": {2: EXPIRED, 3: EXPIRED}},
    ],
)
def test_the_wait_fails_if_stopping_a_server_is_unsafe(state):
    assert passes_at(lambda now_ms: cluster(now_ms, **state), limit_ms=60_000) is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "state",
    [
        {"voters": 5, "down": [5]},
        {"voters": 5, "fields": {5: STALLED}},
        {"voters": 5, "fields": {5: {"is_stuck": True}}},
        {"voters": 5, "link": between((2, 3), losses=1)},
        {"observers": 1, "fields": {4: ADVANCING}},
    ],
)
def test_a_faulty_member_that_the_quorum_does_not_need_only_delays_a_stop(state):
    assert passes_at(lambda now_ms: cluster(now_ms, **state)) == RETURN_MS
    assert passes_at(lambda now_ms: cluster(now_ms, **state), limit_ms=10_000) == 10_000


@pytest.mark.slow
def test_with_five_voters_the_wait_lasts_until_a_restarted_server_has_caught_up():
    """The server takes 20 s to start, and then two minutes to catch up."""

    def views_at(now_ms):
        if now_ms < 20_000:
            return cluster(now_ms, voters=5, down=[5])
        return cluster(now_ms, voters=5, fields={5: ADVANCING} if now_ms < 140_000 else {})

    assert 143_000 <= passes_at(views_at) < 140_000 + PROMPT_MS


def test_an_intermittently_slow_link_must_stay_fast_for_the_probation_period():
    def views_at(now_ms):
        is_lucky = now_ms % 20_000 > 2_000 or now_ms > 100_000
        return cluster(now_ms, link=between((2, 3), round_trip_ms=1 if is_lucky else 1_500))

    assert passes_at(views_at) == 100_000 + PROBATION_MS


def test_a_server_with_a_full_disk_is_ready_without_a_test_write_if_writes_are_refused():
    full = {"shortage": "disk: 0 bytes free", "writes_refused": "disk: no majority"}
    full |= {"shortage_cause": "disk", "writes_refused_cause": "disk"}
    full["speeds"] = {"sync_ms": 1, "synced_ago_ms": None, "links": []}

    assert 1 in diagnose(cluster(0, untested=[2, 3], fields={1: full})).ready


@pytest.mark.parametrize(("shortage", "is_tested"), [("disk", False), ("quota", True), ("", True)])
def test_a_full_disk_needs_no_test_write_in_the_body_of_readyz_either(shortage, is_tested):
    """That body has the cause where a status has the message."""
    speeds = {"sync_ms": 1, "synced_ago_ms": None, "links": []}

    probe = Probe.of({"shortage": shortage, "speeds": speeds})

    assert bool(probe.tests.disk_fault(1_000)) is is_tested


@pytest.mark.parametrize(("server", "is_healthy"), [(1, False), (3, True)])
def test_the_status_names_a_slow_server(server, is_healthy):
    """A follower at a distant site is always slow, and must not make the cluster unhealthy."""
    found = diagnose(cluster(0, fields={1: {"slow": [{"id": server, "evidence": "it crawls"}]}}))

    state = "healthy" if is_healthy else "serving"
    assert found.headline == f"{state}, led by server 1; server {server} is slow"
    assert (found.healthy, found.reasons) == (is_healthy, (f"server {server} is slow: it crawls",))


@pytest.mark.parametrize("answering", [3, 2])
def test_the_status_names_a_broken_link(answering):
    """The web UI of server 2 gets no reply from server 3, because it queries over that link."""
    found = diagnose(cluster(0, link=between((2, 3), losses=2))[:answering])

    assert found.headline == "serving, led by server 1, with a broken link between servers 2 and 3"
    assert "server 2 loses its test messages of 16 KiB to server 3" in found.reasons
    assert len(found.ready) == 2


@pytest.mark.parametrize(
    ("state", "cause"),
    [
        ({}, "the link between servers 2 and 3 has been slow"),
        ({"observers": 1, "down": [4]}, "the link between servers 2 and 3 has been slow"),
        ({"voters": 5, "down": [5]}, "the link between servers 2 and 3 has been slow"),
        ({"voters": 5, "down": [4, 5]}, "with members missing"),
    ],
)
def test_the_wait_reports_missing_members_as_its_cause_only_if_they_are_needed(state, cause):
    views = cluster(0, link=between((2, 3), round_trip_ms=400), **state)

    pending = StatusWait(0, LIMIT_MS).observe(views, 0)

    assert pending.is_obstacle
    assert cause in pending.cause


def test_a_full_quota_does_not_prevent_the_restarts_that_raise_it():
    def passes(fields, **state):
        return passes_at(lambda now_ms: cluster(now_ms, fields=fields, **state), 0) is not None

    full = dict.fromkeys((1, 2, 3), OVER_QUOTA)
    assert not diagnose(cluster(0, fields=full)).healthy
    assert passes(full)
    assert passes({3: OVER_QUOTA})
    assert not passes(full, down=[3])
    assert not passes(
        full | {3: OVER_QUOTA | {"shortage": "disk: 1 MiB is free", "shortage_cause": "disk"}}
    )


def test_a_short_wait_succeeds_with_long_election_timeouts():
    fields = {it: {"lag": {"is_caught_up": True, "limit_ms": 32_000}} for it in (1, 2, 3)}

    assert passes_at(lambda now_ms: cluster(now_ms, fields=fields), limit_ms=10_000) == 32_000


@pytest.mark.parametrize("voters", [3, 4, 5])
@pytest.mark.parametrize(
    "state",
    [{"fields": {3: STALLED}}, {"fields": {3: ADVANCING}}, {"link": between((2, 3), losses=1)}],
)
def test_the_status_warns_against_a_stop_only_if_the_wait_refuses_it(voters, state):
    found = diagnose(cluster(0, voters, **state))

    is_refused = passes_at(lambda now_ms: cluster(now_ms, voters, **state), 10_000) is None
    assert any("do not stop" in it for it in (found.headline, *found.advice)) == is_refused


@pytest.mark.parametrize("server", [1, 3])
def test_a_transfer_is_advised_only_for_a_slow_leader(server):
    """With ``raft.auto_transfer`` off, only a manual transfer replaces a slow leader."""
    found = diagnose(cluster(0, fields={1: {"slow": [{"id": server, "evidence": "it crawls"}]}}))

    assert any("coord member transfer" in it for it in found.advice) == (server == 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "measured", [{"bytes_per_s": 5_000}, {"bytes_per_s": 50_000, "round_trip_ms": 2_500}]
)
def test_the_wait_fails_if_all_links_of_one_follower_have_very_low_bandwidth(measured):
    """Once the majority depended on that follower, each large ping would stop the writes for
    seconds. If the small pings wait behind a large one, the delay is measured as a round trip.
    """

    def link(*ends):
        return measured if 3 in ends else {}

    assert passes_at(lambda now_ms: cluster(now_ms, link=link)) is None
