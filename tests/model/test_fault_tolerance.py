"""How a membership change affects the number of failures that a cluster survives."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model import fault_tolerance as ft
from coord.model.fault_tolerance import Seat


def _voters(count: int, *, down: int = 0) -> list[Seat]:
    return [Seat(k, voter=True, up=k > down, leader=k == count) for k in range(1, count + 1)]


@pytest.mark.parametrize(("voters", "survives"), [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2), (7, 3)])
def test_survivable_failures(voters: int, survives: int) -> None:
    """N voters survive (n − 1) // 2 failures."""
    assert ft.strength(_voters(voters)).survives == survives


@given(st.lists(st.tuples(st.booleans(), st.sampled_from([True, False, None])), max_size=9))
def test_survives_is_non_negative_exactly_when_a_majority_of_voters_is_up(
    flags: list[tuple[bool, bool | None]],
) -> None:
    seats = [Seat(k, voter, up) for k, (voter, up) in enumerate(flags, 1)]
    found = ft.strength(seats)
    standing = sum(seat.voter and seat.up is not False for seat in seats)

    assert (found.survives >= 0) == (2 * standing > found.voters)


def test_adding_a_learner_does_not_change_the_fault_tolerance() -> None:
    effect = ft.added(_voters(3), 4)

    assert effect.after.voters == effect.before.voters == 3
    assert effect.after.survives == effect.before.survives == 1
    assert "observer" in effect.remarks[0]
    assert not effect.fatal


def test_promoting_a_fourth_voter_warns_that_it_adds_no_fault_tolerance() -> None:
    seats = [*_voters(3), Seat(4, voter=False, up=True)]
    effect = ft.promoted(seats, 4)

    assert effect.after.voters == 4
    assert "4 voters survive no more failures than 3: add one more" in effect.remarks


def test_removing_a_live_voter_is_fatal_if_one_of_three_is_down() -> None:
    effect = ft.removed(_voters(3, down=1), 3)

    assert effect.after.survives < 0
    assert effect.fatal
    assert any("would stop" in remark for remark in effect.remarks)


def test_removing_the_voter_that_is_down_is_not_fatal() -> None:
    effect = ft.removed(_voters(3, down=1), 1)

    assert not effect.fatal
    assert effect.after.voters == 2
    assert effect.after.survives == 0


def test_removing_the_leader_adds_a_remark_that_it_is_the_leader() -> None:
    effect = ft.removed(_voters(3), 3)

    assert any("is the leader" in remark for remark in effect.remarks)


def test_removing_the_only_voter_is_fatal() -> None:
    effect = ft.removed(_voters(1), 1)

    assert effect.fatal
    assert "no voter would be left" in effect.remarks


@pytest.mark.parametrize(
    ("seat", "fatal"),
    [
        (Seat(9, voter=True, up=True), False),
        (Seat(9, voter=False, up=True), True),
        (Seat(9, voter=True, up=False), True),
    ],
    ids=["voter", "learner", "down"],
)
def test_a_leadership_transfer_is_fatal_unless_the_target_is_a_live_voter(
    seat: Seat, fatal: bool
) -> None:
    assert ft.transferred([*_voters(3), seat], 9).fatal is fatal


def test_describe_shows_the_voters_the_majority_and_the_survivable_failures() -> None:
    assert ft.strength(_voters(3)).describe() == (
        "3 voters, majority 2: survives 1 further failure"
    )
    assert ft.strength(_voters(3, down=2)).describe() == (
        "3 voters, majority 2, 2 down: no majority is up"
    )


def test_demotion_is_fatal_if_no_majority_would_be_up():
    """Two voters with one down cannot commit."""
    effect = ft.demoted([*_voters(2), Seat(3, voter=True, up=False)], 1)

    assert effect.fatal
    assert effect.after.describe().startswith("2 voters and 1 observer, majority 2")
