"""The readiness checks behind /readyz."""

from __future__ import annotations

import os
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.health.status_views import NEEDED, disk_alarms, is_short_alone
from coord.model.causes import Cause
from coord.raft.types import NO_NODE, MemberRole
from coord.server import output

if TYPE_CHECKING:
    from coord.node.access import Condition, NodeAccess

PROBES: Final = frozenset(
    {"/livez", "/readyz", "/commands/ruok", "/commands/isro", "/commands/is_read_only"}
)
"""The health probe routes, which need no login and are served even without TLS."""


class Check(NamedTuple):
    """One readiness check. ``says`` describes the state and, for some failures, the remedy."""

    name: str
    is_ok: bool
    says: str


def readiness(node: NodeAccess) -> tuple[Check, ...]:
    """Run all readiness checks. ``summary`` reports the first failure, so the order matters."""
    state = node.condition()
    return (
        _serving(node),
        _quorum(node, state),
        _caught_up(state),
        _digest(state),
        _disk(node, state),
    )


def report(node: NodeAccess) -> dict[str, Any]:
    """The body of /readyz. It includes cluster details, from which a stop hook works out whether
    the ready servers could elect a leader among themselves."""
    checks, state, speeds = readiness(node), node.condition(), node.speeds()
    voters = [it.id for it in node.members if it.role is MemberRole.VOTER]
    return {
        "ready": all(check.is_ok for check in checks),
        "checks": [{"check": it.name, "ok": it.is_ok, "says": it.says} for it in checks],
        "voters": len(voters),
        "node": int(node.id),
        "votes": node.id in voters,
        "members": node.listed_ids(),
        "reaches": [int(it) for it in node.reached() if it in voters],
        "silent": [int(it.id) for it in node.followers() if not it.recently_active],
        "lag_limit_ms": state.lag.limit_ms,
        "leader": int(state.leader),
        "speeds": None if speeds is None else asdict(speeds),
        "stopping": _is_about_to_stop(node),
        "shortage": node.shortage().cause,
    }


def summary(node: NodeAccess) -> str:
    if failed := next((check for check in readiness(node) if not check.is_ok), None):
        return f"not ready: {failed.says}"
    return f"in quorum, server {node.condition().leader} is the leader"


def _is_about_to_stop(node: NodeAccess) -> bool | None:
    """Whether a stop hook has created the ``stop_notice`` file, or None if none is configured."""
    notice = node.settings.stop_notice
    return None if notice is None else os.path.lexists(notice)


def _serving(node: NodeAccess) -> Check:
    if node.gateway.draining:
        return Check("serving", False, "the server is stopping and disconnecting its clients")
    if _is_about_to_stop(node):
        return Check("serving", False, "a stop hook has announced that the server is about to stop")
    if refusal := node.level_refusal():
        return Check("serving", False, str(refusal))
    if output.standard(output.STDERR).is_blocked:
        says = "accepting clients, but standard error is blocked: log lines are delayed or dropped"
        return Check("serving", True, says)
    return Check("serving", True, "accepting clients")


def _quorum(node: NodeAccess, state: Condition) -> Check:
    leader = state.leader
    if leader == NO_NODE:
        return Check("quorum", False, node.statistics().why_no_leader)
    if node.gateway.is_cut_off:
        return Check(
            "quorum",
            False,
            f"the last known leader, server {leader}, has not confirmed recent session heartbeats",
        )
    return Check("quorum", True, f"server {leader} is the leader in term {state.term}")


def _caught_up(state: Condition) -> Check:
    if not state.lag.is_caught_up:
        is_ok = state.excuses_lag and state.has_joined
        return Check("caught-up", is_ok, f"this server {state.lag.describe()}")
    if not state.has_joined:
        return Check(
            "caught-up",
            False,
            "this server is not a full member; a joining server is promoted automatically",
        )
    return Check("caught-up", True, f"applied up to entry {state.applied_index}")


def _digest(state: Condition) -> Check:
    if state.digest_alarm:
        return Check(
            "digest",
            False,
            "the servers' states differ and no majority agrees: see docs/operations/recovery.md",
        )
    return Check("digest", True, "no digest mismatch detected")


def _disk(node: NodeAccess, state: Condition) -> Check:
    shortage, refusal = node.shortage(), node.write_refusal()
    # In an idle cluster, only the periodic test write detects a stuck disk. On a full disk the test
    # is not repeated, so its latency is out of date and must be ignored.
    speeds = None if shortage.cause is Cause.DISK else node.speeds()
    is_stuck = state.is_stuck or (speeds is not None and speeds.sync_ms > state.lag.limit_ms)
    alarms = disk_alarms(shortage, refusal, "the data directory", is_stuck=is_stuck)
    says = "; ".join(f"{alarm.text}; {alarm.remedy}" for alarm in alarms)
    if is_stuck and state.is_needed:
        says += f"; {NEEDED}"
    is_ok = (not is_stuck or state.is_needed) and not is_short_alone(shortage, refusal)
    return Check("disk", is_ok, says or "enough space for writes")
