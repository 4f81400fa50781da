"""Majority and joint arithmetic against brute force."""

from __future__ import annotations

from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.raft.quorum import Verdict, agreed, joint_verdict, majority, verdict

values = st.lists(st.integers(0, 20), min_size=1, max_size=7)
ballots = st.dictionaries(st.integers(1, 9), st.booleans())
groups = st.lists(st.integers(1, 9), unique=True, min_size=1, max_size=7)


@given(st.integers(1, 9))
def test_two_majorities_always_overlap(count: int) -> None:
    """Any two sets of majority size share a member, and no smaller size guarantees that."""
    size = majority(count)

    assert 2 * size > count
    assert 2 * (size - 1) <= count


@given(values)
def test_agreed_is_the_highest_number_a_majority_reaches(numbers: list[int]) -> None:
    reached = [n for n in range(21) if sum(v >= n for v in numbers) >= majority(len(numbers))]

    assert agreed(list(numbers)) == max(reached)


def test_an_empty_configuration_commits_nothing_and_loses_every_vote() -> None:
    assert agreed([]) == 0
    assert verdict([], {1: True}) is Verdict.LOST


@pytest.mark.slow
@given(groups, ballots)
def test_a_vote_is_pending_exactly_when_the_missing_votes_can_change_its_result(
    voters: list[int], votes: dict[int, bool]
) -> None:
    open_voters = [voter for voter in voters if voter not in votes]
    granted = sum(votes.get(voter, False) for voter in voters)
    outcomes = {
        granted + len(more) >= majority(len(voters))
        for count in range(len(open_voters) + 1)
        for more in combinations(open_voters, count)
    }

    expected = Verdict.PENDING
    if granted >= majority(len(voters)):
        expected = Verdict.WON
    elif outcomes == {False}:
        expected = Verdict.LOST
    assert verdict(voters, votes) is expected


@pytest.mark.slow
@given(groups, groups, ballots)
def test_a_joint_vote_is_won_only_in_both_configurations_and_lost_in_either(
    incoming: list[int], outgoing: list[int], votes: dict[int, bool]
) -> None:
    verdicts = {verdict(incoming, votes), verdict(outgoing, votes)}

    result = joint_verdict(incoming, outgoing, votes)

    if Verdict.LOST in verdicts:
        assert result is Verdict.LOST
    elif verdicts == {Verdict.WON}:
        assert result is Verdict.WON
    else:
        assert result is Verdict.PENDING


@pytest.mark.slow
@given(groups, ballots)
def test_joint_verdict_without_outgoing_voters_equals_the_simple_verdict(
    voters: list[int], votes: dict[int, bool]
) -> None:
    assert joint_verdict(voters, [], votes) is verdict(voters, votes)
