"""Majority and joint-majority arithmetic for elections, commits and reads."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum
from typing import TypeVar

T = TypeVar("T")


class Verdict(Enum):
    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(count: int) -> int:
    return count // 2 + 1


def agreed(values: list[int]) -> int:
    """The highest number that a majority of ``values`` reaches, or 0 if there are none.

    Sorts ``values`` in place.
    """
    if not values:
        return 0
    values.sort()
    return values[(len(values) - 1) // 2]


def verdict(voters: Collection[T], votes: Mapping[T, bool]) -> Verdict:
    """The outcome of an election among ``voters``. Votes from other servers are ignored."""
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    needed = majority(len(voters))
    if granted >= needed:
        return Verdict.WON
    if len(voters) - refused < needed:
        return Verdict.LOST
    return Verdict.PENDING


def joint_verdict(
    incoming: Collection[T], outgoing: Collection[T], votes: Mapping[T, bool]
) -> Verdict:
    """The outcome of an election that needs a majority of ``incoming`` and, during joint consensus,
    also a majority of ``outgoing`` (Raft §6)."""
    first = verdict(incoming, votes)
    if not outgoing:
        return first
    second = verdict(outgoing, votes)
    if first is second:
        return first
    return Verdict.LOST if Verdict.LOST in (first, second) else Verdict.PENDING
