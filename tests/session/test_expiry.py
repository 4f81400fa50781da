"""The leader's policy, one test for each rule in ``coord/session/expiry.py``."""

from __future__ import annotations

import pytest

from coord.session.expiry import CHECK_INTERVAL_MS, GRACE_MS, LOADED_AT_ONCE, PAUSE_MS, ExpiryPolicy
from coord.session.tracker import extension_ms_max

TIMEOUT_MS = 10_000


def active(now_ms: int = 0, *sessions: int) -> ExpiryPolicy:
    """A leader's policy at work, with sessions of generation 1."""
    policy = ExpiryPolicy(leader=1)
    table = dict.fromkeys(sessions or (7,), (1, TIMEOUT_MS))
    policy.activate(table, table.get, now_ms)
    return policy


def run(policy: ExpiryPolicy, start_ms: int, stop_ms: int) -> list[tuple[int, int]]:
    """Check at every interval; (time, session) of each proposal."""
    return [
        (now_ms, expiry.session)
        for now_ms in range(start_ms, stop_ms + 1, CHECK_INTERVAL_MS)
        for expiry in policy.check(now_ms)
    ]


def test_an_inactive_policy_accepts_no_heartbeats_and_expires_no_sessions() -> None:
    """A new leader activates the policy only after it has applied the first entry of its term."""
    policy = ExpiryPolicy(leader=1)
    policy.opened(7, 1, 1_000, 0)
    assert policy.record_heartbeats([(7, 0)], 10) is None
    assert policy.check(99_999) == []
    assert not policy.is_active


def test_deadlines_returns_none_after_the_policy_is_deactivated() -> None:
    policy = active(50_000)
    deadlines = policy.deadlines()
    assert deadlines is not None
    assert dict(deadlines) == {7: 50_000 + TIMEOUT_MS}

    policy.deactivate()
    assert policy.deadlines() is None


def test_a_new_leader_restarts_the_full_timeout_of_a_session() -> None:
    policy = active(50_000)
    due_ms = 50_000 + TIMEOUT_MS + GRACE_MS
    assert run(policy, 50_000, due_ms + 500) == [(due_ms, 7)]


def test_an_expiry_carries_the_session_generation_and_the_reason() -> None:
    """The generation makes the expiry void if the session reattaches first."""
    policy = ExpiryPolicy(leader=3)
    policy.activate([7], {7: (4, 1_000)}.get, 0)
    policy.record_heartbeats([(7, 100)], 300)
    run(policy, 300, 3_100)
    (expiry,) = policy.check(3_200)
    assert expiry.session == 7
    assert expiry.generation == 4
    assert expiry.reason == {
        "last_heard_ms": 3_000,
        "deadline_ms": 2_000,
        "leader": 3,
        "pauses": [],
    }


@pytest.mark.parametrize(("is_new_leader", "since"), [(True, "election"), (False, "stall")])
def test_an_expiry_says_that_the_leader_never_heard_from_the_session(is_new_leader, since) -> None:
    policy = ExpiryPolicy(leader=3)
    policy.activate([7], {7: (4, 1_000)}.get, 0, is_new_leader=is_new_leader)
    run(policy, 0, 2_900)
    (expiry,) = policy.check(3_000)
    assert (expiry.reason["unheard_since"], expiry.reason["last_heard_ms"]) == (since, 3_000)


@pytest.mark.parametrize("ago_ms", [0, 700])
def test_neither_an_election_nor_a_pause_moves_the_reported_last_contact(ago_ms) -> None:
    """The older heartbeat reached its server before the election."""
    policy = ExpiryPolicy(leader=3)
    policy.activate([7], {7: (4, 1_000)}.get, 0)
    policy.record_heartbeats([(7, ago_ms)], 0)
    run(policy, 5_000, 7_900)
    (expiry,) = policy.check(8_000)
    assert expiry.reason["last_heard_ms"] == 8_000 + ago_ms
    assert "unheard_since" not in expiry.reason


def test_the_timeout_counts_from_when_the_gateway_received_the_heartbeat() -> None:
    """The time that a heartbeat waits for its batch does not extend the session."""
    policy = active()
    run(policy, 0, 4_900)
    assert policy.record_heartbeats([(7, 1_000)], 5_000) == []
    due_ms = 4_000 + TIMEOUT_MS + GRACE_MS
    assert run(policy, 5_000, due_ms + 500) == [(due_ms, 7)]


def test_a_heartbeat_with_a_negative_age_counts_as_received_now() -> None:
    policy = active()
    policy.record_heartbeats([(7, -60_000)], 100)
    due_ms = 100 + TIMEOUT_MS + GRACE_MS
    assert run(policy, 100, due_ms) == [(due_ms, 7)]


def test_heartbeats_are_refused_once_the_sessions_expiry_is_proposed() -> None:
    """The expiry may commit at any time, so the session must not be confirmed as alive."""
    policy = active(0, 7, 8)
    run(policy, 0, TIMEOUT_MS)
    policy.record_heartbeats([(8, 0)], TIMEOUT_MS)
    due_ms = TIMEOUT_MS + GRACE_MS
    assert run(policy, TIMEOUT_MS, due_ms) == [(due_ms, 7)]
    assert policy.record_heartbeats([(7, 0), (8, 0)], due_ms + 10) == [7]
    assert run(policy, due_ms + 10, due_ms + 1_000) == []
    policy.closed(7)
    assert policy.record_heartbeats([(7, 0), (8, 0)], due_ms + 1_010) == [7]


def test_a_reattach_cancels_a_proposed_expiry_and_heartbeats_count_again() -> None:
    policy = active()
    due_ms = TIMEOUT_MS + GRACE_MS
    run(policy, 0, due_ms)
    policy.opened(7, 2, TIMEOUT_MS, due_ms + 50)
    assert policy.record_heartbeats([(7, 0)], due_ms + 60) == []
    again_ms = due_ms + 60 + TIMEOUT_MS + GRACE_MS
    assert run(policy, due_ms + 60, again_ms) == [(again_ms, 7)]


def test_an_attach_with_the_same_generation_does_not_cancel_a_proposed_expiry() -> None:
    policy = active()
    due_ms = TIMEOUT_MS + GRACE_MS
    run(policy, 0, due_ms)
    policy.opened(7, 1, TIMEOUT_MS, due_ms + 50)
    assert policy.record_heartbeats([(7, 0)], due_ms + 60) == [7]


def test_a_withdrawn_expiry_is_proposed_again_at_the_next_check() -> None:
    """An expiry is withdrawn if it certainly did not enter the log."""
    policy = active()
    due_ms = TIMEOUT_MS + GRACE_MS
    run(policy, 0, due_ms)
    policy.withdrawn(7)
    assert policy.record_heartbeats([(7, due_ms)], due_ms) == []
    assert [expiry.session for expiry in policy.check(due_ms + 100)] == [7]


def test_a_heartbeat_renews_a_session_whose_expiry_was_withdrawn() -> None:
    policy = active()
    due_ms = TIMEOUT_MS + GRACE_MS
    run(policy, 0, due_ms)
    policy.withdrawn(7)
    policy.record_heartbeats([(7, 0)], due_ms)
    assert policy.check(due_ms + 100) == []


def test_a_deposed_leader_expires_nothing_and_restarts_timeouts_if_reelected() -> None:
    policy = active()
    run(policy, 0, TIMEOUT_MS)
    policy.deactivate()
    assert policy.check(TIMEOUT_MS + GRACE_MS) == []
    assert policy.record_heartbeats([(7, 0)], TIMEOUT_MS + GRACE_MS) is None
    start_ms = TIMEOUT_MS + GRACE_MS + 1
    policy.activate([7], {7: (1, TIMEOUT_MS)}.get, start_ms)
    due_ms = start_ms + TIMEOUT_MS + GRACE_MS
    assert run(policy, start_ms, due_ms) == [(due_ms, 7)]


def test_heartbeats_of_unknown_sessions_are_refused() -> None:
    """An unknown session may have ended."""
    assert active().record_heartbeats([(99, 0), (7, 0)], 10) == [99]


def test_a_leader_pause_postpones_deadlines_and_is_recorded_in_the_expiry_reason() -> None:
    policy = active()
    run(policy, 0, 1_000)
    gap_ms = 30_000
    assert policy.check(1_000 + gap_ms) == []
    due_ms = TIMEOUT_MS + GRACE_MS + gap_ms
    assert run(policy, 1_000 + gap_ms, due_ms - 100) == []
    (expiry,) = policy.check(due_ms)
    assert expiry.reason["pauses"] == [[due_ms - 1_000 - gap_ms, gap_ms]]
    assert [pause.gap_ms for pause in policy.pauses] == [gap_ms]


@pytest.mark.parametrize("noticed_by", ["heartbeat", "opened"])
def test_a_leader_pause_is_also_detected_by_a_heartbeat_or_a_new_session(noticed_by: str) -> None:
    """The first call after the pause must postpone the deadlines before any session is expired."""
    policy = active(0, 7, 8)
    policy.check(100)
    if noticed_by == "heartbeat":
        assert policy.record_heartbeats([(8, 0)], 20_100) == []
    else:
        policy.opened(9, 1, TIMEOUT_MS, 20_100)
    assert policy.check(20_100) == []
    assert [expiry.session for expiry in policy.check(20_100 + PAUSE_MS - 1)] == []


def test_a_stall_below_the_pause_threshold_does_not_postpone_deadlines() -> None:
    policy = active()
    for now_ms in range(0, TIMEOUT_MS + GRACE_MS, PAUSE_MS - 1):
        assert policy.check(now_ms) == []
    assert [expiry.session for expiry in policy.check(TIMEOUT_MS + GRACE_MS)] == [7]
    assert policy.pauses == ()


def test_a_clock_that_goes_backwards_raises_an_assertion_error() -> None:
    policy = active(1_000)
    with pytest.raises(AssertionError):
        policy.check(999)


def test_a_new_leader_loads_sessions_in_steps() -> None:
    """All sessions still get the same deadline."""
    count, loaded = 3 * LOADED_AT_ONCE, []
    policy = ExpiryPolicy(leader=1)
    policy.activate(range(count), lambda it: loaded.append(it) or (1, TIMEOUT_MS), 0)
    for step in (1, 2, 3):
        assert (len(loaded), policy.is_loading) == (step * LOADED_AT_ONCE, step < 3)
        assert policy.check(step) == []

    due_ms = TIMEOUT_MS + GRACE_MS
    assert run(policy, 99, due_ms - 1) == []
    ended = [it.session for batch in iter(lambda: policy.check(due_ms), []) for it in batch]
    assert ended == [*range(count)]


def test_heartbeats_attaches_closes_and_pauses_apply_to_sessions_not_yet_loaded() -> None:
    """Loading the sessions later does not undo these effects."""
    table = dict.fromkeys(range(3 * LOADED_AT_ONCE), (1, TIMEOUT_MS))
    *_, heard, heard_earlier, attached, closed = table
    policy = ExpiryPolicy(leader=1)
    policy.activate(table, table.get, 0)
    table[attached] = (2, 5_000)
    policy.opened(attached, 2, 5_000, 10)
    del table[closed]
    policy.closed(closed)
    assert policy.record_heartbeats([(heard, 5), (heard_earlier, 900), (closed, 0)], 20) == [closed]

    expected = dict.fromkeys(table, TIMEOUT_MS + PAUSE_MS)
    expected |= {heard: 15 + TIMEOUT_MS + PAUSE_MS, attached: 5_010 + PAUSE_MS}
    for is_loading in (True, False):
        assert policy.check(20 + PAUSE_MS) == []
        assert policy.is_loading == is_loading
        assert sorted(policy.deadlines()) == sorted(expected.items())


def test_session_timeouts_are_suspended_while_the_leader_has_no_majority() -> None:
    """The servers refuse ZooKeeper clients meanwhile."""
    policy = active()
    assert run(policy, 0, 4_000) == []

    policy.is_confirmed = False
    assert run(policy, 4_100, 104_000) == []
    policy.is_confirmed = True

    assert run(policy, 104_100, 200_000) == [(100_000 + TIMEOUT_MS + GRACE_MS, 7)]


@pytest.mark.parametrize(
    ("slow_ms", "delay_ms"),
    [(5_000, 5_000), (100_000, extension_ms_max(TIMEOUT_MS))],
    ids=["briefly", "for ever"],
)
def test_delayed_heartbeat_batches_postpone_that_servers_expiries_up_to_a_limit(slow_ms, delay_ms):
    """No server has reported session 9 to this leader, so it may be on the delayed server."""
    policy, ended = active(0, 7, 8, 9), []
    policy.record_heartbeats([(7, 0)], 100, server=2)
    policy.record_heartbeats([(8, 0)], 100, server=3)

    for now_ms in range(100, 100_000, CHECK_INTERVAL_MS):
        if now_ms <= 100 + slow_ms:
            policy.excuse(3, now_ms)
        ended += [(it.session, now_ms) for it in policy.check(now_ms)]

    due_ms = 100 + TIMEOUT_MS + GRACE_MS
    assert dict(ended) == {
        7: due_ms,
        8: due_ms + delay_ms,
        9: pytest.approx(due_ms + delay_ms, abs=100),
    }


def test_leader_pauses_and_delayed_batches_share_one_limit_on_extending_a_session():
    """Otherwise a leader that paused repeatedly would never expire a session."""
    policy = active()
    for now_ms in range(500, 100_000, 500):
        policy.excuse(3, now_ms)
        if policy.check(now_ms):
            break

    assert now_ms == pytest.approx(TIMEOUT_MS + extension_ms_max(TIMEOUT_MS) + GRACE_MS, abs=500)
