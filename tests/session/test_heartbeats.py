"""A gateway sends heartbeats to the leader in batches, and answers pings once they are acked."""

from __future__ import annotations

from coord.session.heartbeats import UNACKNOWLEDGED_MAX, Batch, HeartbeatBatch


def test_a_batch_lists_each_session_once_with_the_age_of_its_last_heartbeat() -> None:
    beats = HeartbeatBatch(0)
    beats.heard(1, 10)
    beats.heard(2, 20)
    beats.heard(1, 30)
    assert beats.take(100) == Batch(1, [(1, 70), (2, 80)])
    assert beats.take(200) == Batch(2, [])


def test_an_older_heartbeat_recorded_later_does_not_replace_a_newer_one() -> None:
    """The client relies on its locks for one timeout from the newer heartbeat."""
    beats = HeartbeatBatch(0)
    beats.ping(1, "one", 50)
    beats.heard(1, 20)
    assert beats.take(100) == Batch(1, [(1, 50)])


def test_a_ping_is_answered_once_when_its_batch_is_acknowledged() -> None:
    beats = HeartbeatBatch(0)
    beats.ping(1, "first", 10)
    first = beats.take(100)
    beats.ping(1, "second", 110)
    second = beats.take(200)
    assert beats.acknowledged(first.id).pings == ["first"]
    assert beats.acknowledged(second.id).pings == ["second"]
    assert beats.acknowledged(first.id).pings == []


def test_a_ping_of_a_session_that_the_leader_refuses_gets_no_reply() -> None:
    beats = HeartbeatBatch(0)
    beats.ping(1, "one", 10)
    beats.ping(2, "two", 10)
    assert beats.acknowledged(beats.take(50).id, refused=[1]) == (["two"], {2: 10})


def test_a_batch_is_resent_if_a_later_one_is_acknowledged_first() -> None:
    """``confirmed_ms`` must not advance until the resent heartbeats are acknowledged."""
    beats = HeartbeatBatch(0)
    beats.ping(1, "one", 10)
    lost, second, third = beats.take(100), beats.take(300), beats.take(500)
    assert beats.acknowledged(second.id).pings == []
    again = beats.take(700)
    assert again.heard == [(1, 690)]
    assert beats.acknowledged(lost.id).pings == beats.acknowledged(third.id).pings == []
    assert beats.confirmed_ms == 0
    assert beats.acknowledged(again.id).pings == ["one"]
    assert beats.confirmed_ms == 700


def test_the_oldest_batch_is_resent_if_too_many_are_unacknowledged() -> None:
    beats = HeartbeatBatch(0)
    beats.heard(1, 0)
    for now_ms in range(UNACKNOWLEDGED_MAX):
        beats.take(now_ms)
    assert beats.take(9_000).heard == [(1, 9_000)]


def test_a_resent_batch_is_merged_with_newer_heartbeats_and_keeps_the_ping_order() -> None:
    beats = HeartbeatBatch(0)
    beats.ping(1, "first", 10)
    beats.take(20)
    beats.ping(1, "second", 30)
    beats.leader_changed()
    batch = beats.take(40)
    assert batch.heard == [(1, 10)]
    assert beats.acknowledged(batch.id).pings == ["first", "second"]


def test_a_leader_change_resends_pending_heartbeats_and_ignores_old_acks() -> None:
    beats = HeartbeatBatch(0)
    beats.ping(1, "one", 10)
    old = beats.take(20)
    beats.leader_changed()
    assert beats.acknowledged(old.id).pings == []
    new = beats.take(40)
    assert new == Batch(old.id + 1, [(1, 30)])
    assert beats.acknowledged(new.id).pings == ["one"]


def test_a_late_acknowledgement_counts_from_when_its_batch_was_sent() -> None:
    """If late acknowledgements were ignored, a distant follower would stay cut off forever."""
    beats = HeartbeatBatch(0)
    beats.ping(1, "one", 10)
    first, *later = (beats.take(now_ms) for now_ms in range(200, 9_000, 200))
    assert not any(batch.heard for batch in later)
    assert beats.acknowledged(first.id) == (["one"], {1: 10})
    assert beats.confirmed_ms == 200


def test_an_acknowledgement_for_the_previous_process_confirms_nothing() -> None:
    old, beats = HeartbeatBatch(0).take(200), HeartbeatBatch(1_000)
    beats.ping(1, "one", 1_100)
    beats.take(1_200)
    assert beats.acknowledged(old.id) == ([], {})


def test_heard_all_keeps_the_newer_heartbeat_time_of_each_session() -> None:
    beats = HeartbeatBatch(0)
    beats.ping(1, "one", 50)
    beats.ping(2, "two", 50)
    beats.heard_all({1: 20, 2: 70, 3: 10})
    assert beats.take(100) == Batch(1, [(1, 50), (2, 30), (3, 90)])
