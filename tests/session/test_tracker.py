"""``SessionTracker`` keeps session deadlines and returns each overdue session once.

A session that ``overdue`` has returned is "handed out" until it is requeued or reattached.
"""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from coord.session.tracker import FREED_AT_ONCE, LOOKED_AT_ONCE, Overdue, SessionTracker


def test_a_session_is_returned_as_overdue_once_and_exactly_at_its_deadline() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 1, 1_000, 500)
    assert tracker.overdue(1_499) == []
    assert tracker.overdue(1_500) == [Overdue(1, 1, 1_500, 500)]
    assert tracker.overdue(9_999) == []
    assert 1 in tracker


def test_overdue_returns_a_limited_number_of_sessions_per_call() -> None:
    """After an election all timeouts start together, and examining 200,000 sessions at once would
    stall the leader.
    """
    tracker = SessionTracker()
    for session in range(2 * LOOKED_AT_ONCE):
        tracker.opened(session, 1, 1_000, 0)
    found = [len(tracker.overdue(1_000)) for _ in range(3)]
    assert found == [LOOKED_AT_ONCE, LOOKED_AT_ONCE, 0]


def test_renew_moves_the_deadline_to_the_heartbeat_time_plus_the_timeout() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 1, 1_000, 0)
    assert tracker.renew(1, 700)
    assert tracker.overdue(1_699) == []
    assert tracker.overdue(1_700) == [Overdue(1, 1, 1_700, 700)]


@pytest.mark.parametrize("timeout_ms", [1_000, 9_000])
def test_renew_after_a_reattach_uses_the_new_timeout(timeout_ms: int) -> None:
    """The client relies on the latest timeout, so an earlier expiry could give a lock two
    holders.
    """
    tracker = SessionTracker()
    tracker.opened(1, 1, 4_000, 0)
    tracker.opened(1, 2, timeout_ms, 100)
    assert tracker.renew(1, 700)
    assert tracker.overdue(699 + timeout_ms) == []
    assert tracker.overdue(700 + timeout_ms) == [Overdue(1, 2, 700 + timeout_ms, 700)]


def test_deadlines_lists_every_session_and_reflects_renewals_and_shifts() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 1, 1_000, 0)
    tracker.opened(2, 1, 2_000, 0)
    tracker.renew(1, 700)
    tracker.shift(50)

    assert dict(tracker.deadlines()) == {1: 1_750, 2: 2_050}


def test_renew_with_an_older_time_does_not_shorten_the_deadline() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 1, 1_000, 0)
    tracker.renew(1, 700)
    assert tracker.renew(1, 300)
    assert dict(tracker.deadlines()).get(1) == 1_700


def test_renew_close_and_requeue_ignore_an_unknown_session() -> None:
    tracker = SessionTracker()
    assert not tracker.renew(1, 5)
    tracker.closed(1)
    tracker.requeue(1)
    assert dict(tracker.deadlines()).get(1) is None
    assert len(tracker) == 0


def test_closed_sessions_are_never_overdue() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 1, 1_000, 0)
    tracker.closed(1)
    assert tracker.overdue(5_000) == []


def test_overdue_sessions_are_returned_in_deadline_order() -> None:
    tracker = SessionTracker()
    for session, timeout_ms in ((1, 3_000), (2, 1_000), (3, 2_000)):
        tracker.opened(session, 1, timeout_ms, 0)
    assert [item.session for item in tracker.overdue(10_000)] == [2, 3, 1]


def test_a_session_is_overdue_only_after_its_deadline_plus_the_grace_period() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 1, 1_000, 0)
    assert tracker.overdue(1_499, grace_ms=500) == []
    assert tracker.overdue(1_500, grace_ms=500) == [Overdue(1, 1, 1_000, 0)]


def test_a_reattach_restarts_the_timeout_even_for_an_overdue_session() -> None:
    """The new timeout applies even if it is shorter."""
    tracker = SessionTracker()
    tracker.opened(1, 1, 10_000, 0)
    tracker.opened(1, 2, 1_000, 100)
    assert tracker.overdue(1_100) == [Overdue(1, 2, 1_100, 100)]
    tracker.opened(1, 3, 1_000, 1_200)
    assert not tracker.is_handed_out(1)
    assert tracker.overdue(2_200) == [Overdue(1, 3, 2_200, 1_200)]
    assert tracker.overdue(99_999) == []


def test_an_attach_with_the_same_generation_does_not_renew_an_overdue_session() -> None:
    """The proposed expiry names that generation, so it is still valid."""
    tracker = SessionTracker()
    tracker.opened(1, 2, 1_000, 0)
    tracker.overdue(1_000)
    tracker.opened(1, 2, 1_000, 1_100)
    assert tracker.is_handed_out(1)
    assert dict(tracker.deadlines()).get(1) == 1_000


def test_an_attach_with_an_older_generation_raises_an_assertion_error() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 2, 1_000, 0)
    with pytest.raises(AssertionError):
        tracker.opened(1, 1, 1_000, 0)


def test_a_requeued_session_is_returned_as_overdue_once_more() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 1, 1_000, 0)
    tracker.overdue(1_000)
    tracker.requeue(1)
    tracker.requeue(1)
    assert len(tracker.overdue(1_000)) == 1


def test_shift_postpones_existing_deadlines_but_not_those_of_later_sessions() -> None:
    tracker = SessionTracker()
    tracker.opened(1, 1, 1_000, 0)
    tracker.shift(5_000)
    tracker.opened(2, 1, 1_000, 5_000)
    assert dict(tracker.deadlines()).get(1) == 6_000
    assert dict(tracker.deadlines()).get(2) == 6_000
    assert tracker.overdue(5_999) == []
    assert {item.session for item in tracker.overdue(6_000)} == {1, 2}


def test_reattaching_forever_does_not_grow_the_heap() -> None:
    tracker = SessionTracker()
    for generation in range(1, 1_001):
        tracker.opened(1, generation, 1_000, generation)
    assert len(tracker._heap) == 1
    assert len(tracker.overdue(10_000)) == 1


class TrackerMachine(RuleBasedStateMachine):
    """The tracker against a dictionary of deadlines."""

    def __init__(self) -> None:
        super().__init__()
        self.tracker = SessionTracker()
        self.now_ms = 0
        self.model: dict[int, tuple[int, int, int, bool]] = {}
        """Session → (generation, heard, timeout, handed out)."""

    sessions = st.integers(1, 4)

    @rule(session=sessions, timeout_ms=st.integers(1, 500))
    def attach(self, session: int, timeout_ms: int) -> None:
        """Open a session or move it to its next generation."""
        generation = self.model[session][0] + 1 if session in self.model else 1
        heard = max(self.now_ms, self.model[session][1]) if session in self.model else self.now_ms
        self.tracker.opened(session, generation, timeout_ms, self.now_ms)
        self.model[session] = (generation, heard, timeout_ms, False)

    @rule(session=sessions, ago_ms=st.integers(0, 300))
    def renew(self, session: int, ago_ms: int) -> None:
        """Contact some time ago."""
        heard = self.now_ms - ago_ms
        assert self.tracker.renew(session, heard) == (session in self.model)
        if session in self.model:
            generation, before, timeout_ms, out = self.model[session]
            self.model[session] = (generation, max(before, heard), timeout_ms, out)

    @rule(session=sessions)
    def close(self, session: int) -> None:
        """End a session."""
        self.tracker.closed(session)
        self.model.pop(session, None)

    @rule(session=sessions)
    def requeue(self, session: int) -> None:
        """Requeue a session."""
        self.tracker.requeue(session)
        if session in self.model:
            self.model[session] = (*self.model[session][:3], False)

    @rule(gap_ms=st.integers(0, 400))
    def shift(self, gap_ms: int) -> None:
        """Pause, which postpones every deadline."""
        self.now_ms += gap_ms
        self.tracker.shift(gap_ms)
        self.model = {
            session: (generation, heard + gap_ms, timeout_ms, out)
            for session, (generation, heard, timeout_ms, out) in self.model.items()
        }

    @rule(step_ms=st.integers(0, 300), grace_ms=st.integers(0, 50))
    def check(self, step_ms: int, grace_ms: int) -> None:
        """Time passes; exactly those overdue are handed out, once."""
        self.now_ms += step_ms
        expected = {
            session
            for session, (_, heard, timeout_ms, out) in self.model.items()
            if not out and heard + timeout_ms + grace_ms <= self.now_ms
        }
        found = self.tracker.overdue(self.now_ms, grace_ms)
        assert {item.session for item in found} == expected
        for item in found:
            generation, heard, timeout_ms, _ = self.model[item.session]
            assert item[1:] == (generation, heard + timeout_ms, heard)
            self.model[item.session] = (generation, heard, timeout_ms, True)

    @invariant()
    def agrees(self) -> None:
        """Sessions, deadlines and hand-outs are the model's."""
        assert len(self.tracker) == len(self.model)
        for session, (_, heard, timeout_ms, out) in self.model.items():
            assert dict(self.tracker.deadlines()).get(session) == heard + timeout_ms
            assert self.tracker.is_handed_out(session) == out


TrackerMachine.TestCase.settings = settings(max_examples=80, stateful_step_count=30)
TestTracker = pytest.mark.slow(TrackerMachine.TestCase)


def test_cleared_sessions_are_freed_in_steps() -> None:
    """The sessions are untracked at once, and freeing them does not affect one that is reopened."""
    tracker = SessionTracker()
    for session in range(3 * FREED_AT_ONCE):
        tracker.opened(session, 1, 1_000, 0)
    rows, heap = tracker._rows, tracker._heap
    tracker.clear()
    tracker.opened(1, 1, 1_000, 5)

    for left in (2, 1, 0):
        assert len(rows) == len(heap) == left * FREED_AT_ONCE
        assert dict(tracker.deadlines()) == {1: 1_005}
        tracker.free_some()
    assert not tracker._forgotten
