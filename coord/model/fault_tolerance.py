"""Computes the effect of a membership change on fault tolerance.

A write needs a majority of voters (Raft §5.2), so n voters tolerate (n − 1) // 2 failures.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Seat:
    """A member's role and health. ``up`` is None if unknown."""

    id: int
    voter: bool
    up: bool | None = None
    leader: bool = False
    joining: bool = False
    """Whether the member will be promoted automatically. Ignored for voters."""
    ready: bool = True
    """Whether a quorum can count on the member. Ignored if the member is down."""

    @property
    def is_unready(self) -> bool:
        return self.up is not False and not self.ready


@dataclass(frozen=True, slots=True)
class Strength:
    """A configuration's member counts and fault tolerance."""

    voters: int
    learners: int
    down: tuple[int, ...]
    joining: int = 0
    """How many learners will be promoted automatically. The other learners are observers."""
    unready: tuple[int, ...] = ()
    """Voters that are up but that a quorum cannot count on, such as lagging ones."""

    @property
    def majority(self) -> int:
        return self.voters // 2 + 1

    @property
    def survives(self) -> int:
        """How many more voters may fail. Negative if the majority is already lost."""
        return self.voters - len(self.down) - len(self.unready) - self.majority

    def describe(self) -> str:
        text = _count(self.voters, "voter")
        if self.joining:
            text += f", {self.joining} joining"
        if self.learners > self.joining:
            text += f" and {_count(self.learners - self.joining, 'observer')}"
        text += f", majority {self.majority}"
        if self.down:
            text += f", {len(self.down)} down"
        if self.voters - len(self.down) < self.majority:
            return f"{text}: no majority is up"
        if self.unready:
            text += f", {len(self.unready)} not ready"
        if self.survives < 0:
            return f"{text}: no majority is ready"
        return f"{text}: survives {_count(self.survives, 'further failure')}"


@dataclass(frozen=True, slots=True)
class Effect:
    """Fault tolerance before and after a change, with warnings for the operator."""

    before: Strength
    after: Strength
    remarks: tuple[str, ...]
    fatal: bool


def strength(seats: Sequence[Seat]) -> Strength:
    voters = [seat for seat in seats if seat.voter]
    down = tuple(seat.id for seat in voters if seat.up is False)
    unready = tuple(seat.id for seat in voters if seat.is_unready)
    joining = sum(seat.joining and not seat.voter for seat in seats)
    return Strength(len(voters), len(seats) - len(voters), down, joining, unready)


def added(seats: Sequence[Seat], member: int) -> Effect:
    assert all(seat.id != member for seat in seats), "a member is added once"
    remarks = ["the server joins as an observer and does not vote unless you promote it"]
    return _effect(seats, [*seats, Seat(member, voter=False, up=True)], remarks)


def promoted(seats: Sequence[Seat], member: int) -> Effect:
    changed = [replace(seat, voter=True) if seat.id == member else seat for seat in seats]
    return _effect(seats, changed, [])


def demoted(seats: Sequence[Seat], member: int) -> Effect:
    remarks = []
    if any(seat.id == member and seat.leader for seat in seats):
        remarks.append("the server is the leader: another takes over after the change commits")
    changed = [replace(it, voter=False, joining=False) if it.id == member else it for it in seats]
    return _effect(seats, changed, remarks)


def removed(seats: Sequence[Seat], member: int) -> Effect:
    gone = next(seat for seat in seats if seat.id == member)
    remarks = []
    if gone.leader:
        remarks.append("the server is the leader: another takes over after the change commits")
    if gone.voter and gone.up:
        remarks.append("the server is up: its clients will reconnect and keep their sessions")
    return _effect(seats, [seat for seat in seats if seat.id != member], remarks)


def transferred(seats: Sequence[Seat], member: int) -> Effect:
    target = next(seat for seat in seats if seat.id == member)
    if target.leader:
        remark = "the server is already the leader"
    elif not target.voter:
        remark = "only a voter can lead: promote the server first"
    elif target.up is False:
        remark = "the server cannot be reached, so it cannot lead"
    elif target.is_unready:
        remark = "the server is not ready, so it cannot lead: see `coord status`"
    else:
        remark = "writes pause for about one round trip"
    same = strength(seats)
    fatal = not target.voter or target.up is False or (target.is_unready and not target.leader)
    return Effect(same, same, (remark,), fatal)


def _effect(before: Sequence[Seat], after: Sequence[Seat], remarks: list[str]) -> Effect:
    old, new = strength(before), strength(after)
    if new.voters % 2 == 0 and new.voters > old.voters:
        remarks.append(
            f"{new.voters} voters survive no more failures than {new.voters - 1}: add one more"
        )
    if new.voters == 0:
        remarks.append("no voter would be left")
    elif new.survives < 0:
        state = "ready" if new.unready else "up"
        remarks.append(f"no majority would be {state}: the cluster would stop")
    elif new.survives == 0 and old.survives > 0:
        remarks.append("one more failure would stop the cluster")
    return Effect(old, new, tuple(remarks), fatal=new.voters == 0 or new.survives < 0)


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"
