"""Operator actions that the simulator schedules as faults: leadership transfers, snapshots,
membership changes, upgrades and queries."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from coord.model import requests as rq
from coord.model.errors import MembershipError
from coord.model.limits import SECRET_BYTES
from coord.node.admin.requests import RECONFIGURE
from coord.protocol.native.client import Reply
from coord.raft import RaftRefusal
from coord.raft.types import Member as Listed
from coord.raft.types import MemberRole, Membership
from coord.store.query.counts import tree_counts
from tests.system.sim import programs
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.history import Counted
from tests.system.sim.member import Member
from tests.system.sim.strike import Strike

VOTERS_LEFT_MIN: Final = 2
WIPED_AFTER_US: Final = US_PER_S
"""A removed server keeps running for this long before its disk is wiped."""


def _transfer(strike: Strike) -> None:
    """Request a leadership transfer, to a given member or (with id 0) to any."""
    ids = [0, *(member.id for member in _members(strike))]
    _ask(strike, rq.TRANSFER, {"to": strike.stream.choice(ids)})


def _snapshot(strike: Strike) -> None:
    """Ask one server to take a snapshot."""
    strike.cluster.operator.ask(strike.whom().id, rq.SNAPSHOT, {}, _ignore)


def _add(strike: Strike) -> None:
    """Add a spare server (one that is not yet a member) to the cluster as a learner."""
    spare = _spare(strike)
    strike.in_vain = not spare
    if spare:
        _change(strike, "add", spare)


def _promote(strike: Strike) -> None:
    """Promote a learner to a voter."""
    learners = [m.id for m in _members(strike) if m.role is not MemberRole.VOTER]
    strike.in_vain = not learners
    if learners:
        _change(strike, "promote", strike.stream.choice(learners), _noted(strike, "node promoted"))


def _remove(strike: Strike) -> None:
    """Remove a member, possibly the leader, unless fewer than two voters would remain."""
    one = strike.whom().id
    voters = [m.id for m in _members(strike) if m.role is MemberRole.VOTER]
    strike.in_vain = one in voters and len(voters) <= VOTERS_LEFT_MIN
    if not strike.in_vain:
        _change(strike, "remove", one, lambda _reply: _retire(strike, one))


def _demote(strike: Strike) -> None:
    """Make the leader propose its own demotion to a learner, by calling Raft directly."""
    leaders = [member for member in strike.cluster.running() if member.leads]
    if not leaders or leaders[0].node is None:
        strike.in_vain = True
        return
    node = leaders[0].node
    members = node.raft.membership.members
    if sum(member.role is MemberRole.VOTER for member in members) > VOTERS_LEFT_MIN:
        wanted = (
            replace(member, role=MemberRole.LEARNER) if member.id == node.id else member
            for member in members
        )
        with suppress(RaftRefusal):
            node.raft.propose_membership(Membership(tuple(wanted)))
            node.driver.wake()


def _replace(strike: Strike) -> None:
    """Replace a member with a spare server in a single membership change."""
    one, spare = strike.whom().id, _spare(strike)
    if not spare:
        strike.in_vain = True
        return
    arguments = {
        "action": RECONFIGURE,
        "joining": [[spare, True]],
        "leaving": [one],
        "keep": True,
    }

    def replaced(reply: Reply) -> None:
        _noted(strike, "node replaced")(reply)
        _retire(strike, one)

    _ask(strike, rq.MEMBER_CHANGE, arguments, replaced)


def _upgrade(strike: Strike) -> None:
    """Restart one server, or all in turn, with the simulated next version (see ``upgrade``)."""
    ids = [strike.whom().id]
    if strike.stream.randrange(2):
        ids = strike.ids()
        strike.stream.shuffle(ids)
    strike.in_vain = all(strike.cluster.members[node].is_upgraded for node in ids)
    for turn, node in enumerate(ids):
        strike.at(turn * strike.length_us, partial(_upgrade_one, strike.cluster.members[node]))


def _upgrade_one(member: Member) -> None:
    if not member.is_upgraded:
        member.process.crash()
        member.version += 1
        member.start()


def _finalize(strike: Strike) -> None:
    """Ask the cluster to raise its feature level, as ``coord upgrade finalize`` does."""
    cluster = strike.cluster
    levels = cluster.invariants.levels

    def answered(reply: Reply) -> None:
        if reply.body[0] > cluster.plan.level:
            cluster.invariants.reached["upgrade finalized"] += 1
        else:
            levels.finalizations -= 1

    def refused(reply: Reply) -> None:
        if reply.code == MembershipError.code:
            cluster.invariants.reached["finalization refused"] += 1
            levels.finalizations -= 1

    levels.finalizations += 1
    cluster.operator.ask(strike.whom().id, rq.FINALIZE_UPGRADE, {}, answered, refused)


def _inspect(strike: Strike) -> None:
    """Send a set of read-only admin requests, each to a random member."""
    sessions = sorted(strike.cluster.history.sessions) or [1]
    session: dict[str, object] = {"session": strike.stream.choice(sessions)}
    first = max(1, strike.cluster.committed() - 20)
    questions: tuple[tuple[int, dict[str, object]], ...] = (
        (rq.STATUS, {}),
        (rq.DIGEST, {}),
        (rq.MEMBERS, {}),
        (rq.LOG_TAIL, {"from": first}),
        (rq.HISTORY, {"path": programs.COUNTER, "limit": 5}),
        (rq.WHY_SESSION, session),
        (rq.RESULT_OF, {**session, "seq": 1, "secret": bytes(SECRET_BYTES)}),
        (rq.SESSIONS, {}),
    )
    for op, arguments in questions:
        _ask(strike, op, arguments)


def _count(strike: Strike) -> None:
    """Record one server's znode and ephemeral counts, as ``mntr`` would report them."""
    member = strike.whom()
    if member.store is not None and member.node is not None and not member.process.paused:
        counts = tree_counts(member.store.machine)
        revision = member.store.machine.applied_index
        counted = Counted(member.id, revision, counts.nodes, counts.ephemerals)
        strike.cluster.history.counts.append(counted)


def _drop_history(strike: Strike) -> None:
    """Drop the cluster's retained history of changes, or its older part, as an operator would."""
    member = strike.whom()
    node = member.node
    if node is None or member.process.paused or not node.store.machine.applied_index:
        strike.in_vain = True
    else:
        applied = node.store.machine.applied_index
        through = strike.stream.choice((applied, strike.stream.randint(1, applied)))
        member.process.call_soon(lambda: node.history.drop(through, lambda _outcome: None))


# --- helpers ------------------------------------------------------------------------------------


def _ignore(_reply: Reply) -> None:
    pass


def _noted(strike: Strike, situation: str) -> Callable[[Reply], None]:
    """Return a callback that adds 1 to the run's coverage counter ``situation``. It is meant to be
    called when an admin request succeeds."""

    def note(_reply: Reply) -> None:
        strike.cluster.invariants.reached[situation] += 1

    return note


def _members(strike: Strike) -> tuple[Listed, ...]:
    """Return the members according to the running server with the highest commit index."""
    known = [m.node.raft for m in strike.cluster.running() if m.node is not None]
    newest = max(known, key=lambda raft: raft.commit, default=None)
    return () if newest is None else newest.membership.members


def _spare(strike: Strike) -> int:
    """Return a non-member whose version is at least that of every member, or 0 if there is none."""
    machines = strike.cluster.members
    members = {member.id for member in _members(strike)}
    newest = max((machines[node].version for node in members), default=0)
    spares = [n for n in strike.ids() if n not in members and machines[n].version >= newest]
    return strike.stream.choice(spares) if spares else 0


def _change(
    strike: Strike, action: str, node: int, then: Callable[[Reply], None] = _ignore
) -> None:
    _ask(strike, rq.MEMBER_CHANGE, {"action": action, "id": node}, then)


def _ask(
    strike: Strike,
    op: int,
    arguments: dict[str, object],
    then: Callable[[Reply], None] = _ignore,
) -> None:
    """Send an admin request to a random running member, which may forward it to the leader."""
    members = {member.id for member in _members(strike)}
    running = [member.id for member in strike.cluster.running() if member.id in members]
    strike.in_vain |= not running
    if running:
        strike.cluster.operator.ask(strike.stream.choice(running), op, arguments, then)


def _retire(strike: Strike, node: int) -> None:
    """After a delay, wipe and restart a removed server so that it can be added again. Do nothing if
    the cluster may still need its data."""
    cluster = strike.cluster

    def empty() -> None:
        member = cluster.members[node]
        if all(node != one.id for one in _members(strike)) and cluster.survives_without(node):
            member.wipe()
            member.start()

    strike.at(WIPED_AFTER_US, empty)


TABLE: Final[dict[str, Callable[[Strike], None]]] = {
    "transfer": _transfer,
    "snapshot": _snapshot,
    "add": _add,
    "promote": _promote,
    "remove": _remove,
    "demote": _demote,
    "replace": _replace,
    "upgrade": _upgrade,
    "finalize": _finalize,
    "inspect": _inspect,
    "count": _count,
    "drop-history": _drop_history,
}
