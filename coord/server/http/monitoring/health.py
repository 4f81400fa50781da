"""Is this node alive, and should it be given work?"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from coord.raft.types import NO_NODE

if TYPE_CHECKING:
    from coord.node.access import Condition, NodeAccess

BEHIND_MAX: Final = 10_000
"""Committed entries that a node may still have to apply and count as caught up: some 0.1 s."""


class Check(NamedTuple):
    """One condition of readiness. ``says``: what is so, or what is wrong and what to do."""

    name: str
    is_ok: bool
    says: str


def readiness(node: NodeAccess) -> tuple[Check, ...]:
    """Every condition, in the order in which to look at them."""
    state = node.condition()
    return (
        _serving(node),
        _quorum(node, state),
        _caught_up(state),
        _digest(state),
        _disk(node, state),
    )


def _serving(node: NodeAccess) -> Check:
    if node.gateway.draining:
        return Check("serving", False, "the node is stopping; its clients go elsewhere")
    return Check("serving", True, "clients are served")


def _quorum(node: NodeAccess, state: Condition) -> Check:
    leader = state.leader
    if leader == NO_NODE:
        return Check("quorum", False, node.statistics().why_no_leader)
    if node.gateway.is_cut_off:
        return Check(
            "quorum",
            False,
            f"node {leader} led when last heard, and has confirmed no session of this node lately",
        )
    return Check("quorum", True, f"node {leader} leads in term {state.term}")


def _caught_up(state: Condition) -> Check:
    behind = state.commit - state.applied_index
    if state.applied_term != state.term:
        return Check("caught-up", False, f"nothing of term {state.term} has been applied here yet")
    if behind > BEHIND_MAX:
        return Check("caught-up", False, f"{behind} committed entries are to be applied")
    if not state.has_joined:
        return Check(
            "caught-up",
            False,
            "this node is no full member: if it is joining, it becomes one by itself",
        )
    return Check("caught-up", True, f"entry {state.applied_index} is applied")


def _digest(state: Condition) -> Check:
    if state.digest_alarm:
        return Check(
            "digest",
            False,
            "the nodes' states differ and no majority agrees: see docs/operations/recovery.md",
        )
    return Check("digest", True, "no other node has contradicted this one's state")


def _disk(node: NodeAccess, state: Condition) -> Check:
    if state.is_stuck:
        return Check(
            "disk", False, "the disk takes no writes of this node: see to it; clients go elsewhere"
        )
    if not node.writes_allowed():
        # Ready all the same: the others may be as full, and somebody must take the deletes.
        return Check(
            "disk", True, "too little disk space or quota is left: delete nodes, or make room"
        )
    return Check("disk", True, "there is space for writes")
