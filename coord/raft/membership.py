"""Membership changes by joint consensus (Raft §6).

Servers adopt a configuration at different times. If the voters changed in one step, a majority of
the old voters and a majority of the new ones could each elect a leader. A change of voters
therefore takes two entries. The first is a joint configuration, in which every decision needs both
majorities. When it commits, the leader appends the new configuration alone. A change that keeps the
same voters takes one entry.

Only one change is in progress at a time, and a leader starts none before it has committed an entry
of its own term. Otherwise two leaders could each act on a configuration that the other never saw.

A configuration takes effect as soon as it is appended. If too few of its voters were up, the change
could be neither committed nor undone. The leader therefore appends a change only after a majority
of the new voters has *confirmed* it. A follower confirms by answering a heartbeat sent after the
change was requested. The follower must also have the entries committed before that request, because
a server that cannot store entries still answers heartbeats.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from coord.raft import election
from coord.raft.heartbeats import announce_commit, broadcast_heartbeats
from coord.raft.proposals import append_configuration
from coord.raft.quorum import majority
from coord.raft.state import MembershipChange
from coord.raft.types import Incarnation, Index, MemberRole, Membership, NodeId

if TYPE_CHECKING:
    from coord.raft.progress import Progress
    from coord.raft.state import Raft
    from coord.raft.types import Member


_EXPLANATIONS = {
    "change_in_progress": "another membership change is in progress",
    "duplicate_id": "a server id is listed twice",
    "incarnation_leads": "the leader cannot replace itself",
    "joint_is_automatic": "a joint configuration cannot be requested directly",
    "learner_behind": "the server has not caught up with the leader",
    "no_voters": "no voter would remain",
    "not_a_learner": "a new voter must join as a learner first",
    "not_another_voter": "the target must be a voter other than the leader",
    "not_leader": "this server is not the leader",
    "term_not_committed": "the new leader has not committed an entry yet",
    "too_few_alive": "fewer than a majority of the new voters is up and has caught up",
    "transferring": "a leadership transfer is in progress",
}


class RaftRefusal(Exception):  # noqa: N818 (a refusal is an answer, not an error)
    """Raft refused a request, which had no effect. ``reason`` is a stable identifier."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
        self.explanation = f"{_EXPLANATIONS[reason]} ({reason})"


def propose(raft: Raft, membership: Membership) -> MembershipChange:
    """Leader: validate a change, make it pending, and send heartbeats to see which voters are up.

    Raises RaftRefusal.
    """
    if not raft.is_leader:
        raise RaftRefusal("not_leader")
    if raft.transferee:
        raise RaftRefusal("transferring")
    if not raft.has_committed_in_term:
        raise RaftRefusal("term_not_committed")
    current = raft.electorate
    if current.index > raft.log.commit or current.membership.is_joint:
        raise RaftRefusal("change_in_progress")
    if raft.change is not None:
        raise RaftRefusal("change_in_progress")
    _check(raft, membership)
    broadcast_heartbeats(raft)
    deadline = raft.now + raft.config.election_ticks_max
    change = MembershipChange(membership, raft.reads.round, deadline, raft.log.commit)
    raft.change = change
    advance(raft)  # The leader may be a majority by itself.
    return change


def advance(raft: Raft) -> None:
    """Leader: append the pending change once a majority of the new voters has confirmed it (see
    the module's docstring). Refuse the change if its deadline passes first, or if a leadership
    transfer has begun."""
    change = raft.change
    if change is None:
        return
    if raft.transferee:
        raft.refuse_change("transferring")
    elif _is_confirmed(raft, change):
        raft.change = None
        change.index = _append(raft, change.membership)
    elif raft.now >= change.deadline:
        raft.refuse_change("too_few_alive")


def _is_confirmed(raft: Raft, change: MembershipChange) -> bool:
    voters = change.membership.voters
    followers = [raft.progress[m.id] for m in voters if m.id != raft.id]
    lacking = sum(it.read_round < change.round or it.match < change.commit for it in followers)
    return len(voters) - lacking >= majority(len(voters))


def _append(raft: Raft, membership: Membership) -> Index:
    current = raft.electorate
    if _identities(membership.voters) == _identities(current.membership.voters):
        return append_configuration(raft, Membership(_sorted(membership.members)))
    joint = Membership(_sorted(membership.members), current.membership.voters)
    return append_configuration(raft, joint)


def promote_joining(raft: Raft) -> None:
    """Propose the promotion of joining learners that have caught up."""
    if all(m.role is not MemberRole.JOINING for m in raft.electorate.membership.members):
        return
    ready = {node for node, progress in raft.progress.items() if is_caught_up(raft, progress)}
    members = tuple(
        replace(m, role=MemberRole.VOTER) if m.role is MemberRole.JOINING and m.id in ready else m
        for m in raft.electorate.membership.members
    )
    if members != raft.electorate.membership.members:
        with suppress(RaftRefusal):  # Retried at the next periodic heartbeat.
            propose(raft, Membership(members))


def _sorted(members: tuple[Member, ...]) -> tuple[Member, ...]:
    return tuple(sorted(members, key=lambda m: m.id))


def _identities(members: tuple[Member, ...]) -> set[tuple[NodeId, Incarnation]]:
    return {(m.id, m.incarnation) for m in members}


def _check(raft: Raft, wanted: Membership) -> None:
    """Raise RaftRefusal if ``wanted`` is malformed or adds a voter that is not ready.

    A new voter must first catch up as a learner. Otherwise it would enlarge the majority while
    unable to acknowledge new entries, which could stall commits (dissertation §4.2.1).
    """
    if wanted.outgoing:
        raise RaftRefusal("joint_is_automatic")
    if not wanted.voters:
        raise RaftRefusal("no_voters")
    if len({m.id for m in wanted.members}) != len(wanted.members):
        raise RaftRefusal("duplicate_id")
    current = raft.electorate
    was_voter = set(current.incoming)
    for member in wanted.members:
        if member.id == raft.id and member.incarnation != raft.incarnation:
            raise RaftRefusal("incarnation_leads")
        same = current.members.get(member.id) == member.incarnation
        if member not in wanted.voters or (same and member.id in was_voter):
            continue
        if not same:
            raise RaftRefusal("not_a_learner")
        if not is_caught_up(raft, raft.progress[member.id]):
            raise RaftRefusal("learner_behind")


def is_caught_up(raft: Raft, progress: Progress) -> bool:
    """Leader only: whether the member that ``progress`` tracks is ready to be a voter.

    A silent or lagging voter could delay commits. A learner also needs the newest configuration
    entry, because an older one may list the learner's id with an earlier incarnation. A server
    that finds itself listed that way refuses to vote (``Raft.may_vote``).
    """
    lag = raft.log.commit - progress.match
    knows_itself = progress.match >= raft.electorate.index
    return raft.is_active(progress.id) and knows_itself and lag <= raft.config.promotion_lag


def after_commit(raft: Raft) -> None:
    """Leader only: take the next step of a change, now that the newest configuration is committed.

    A joint configuration is followed by the new one alone. A leader that is not a voter in the new
    configuration steps down once that has committed (Raft §6), after announcing the commit.
    """
    membership = raft.electorate.membership
    if membership.is_joint:
        append_configuration(raft, Membership(membership.members))
    elif not raft.is_voter:
        for progress in raft.progress.values():
            announce_commit(raft, progress)
        election.step_down(raft, "removed")
