"""Decides from successive statuses when ``coord status --wait`` ends, without I/O."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations
from typing import Final, NamedTuple

from coord.health.diagnosis import diagnose
from coord.health.findings import Diagnosis
from coord.health.lag import Lag
from coord.health.status_views import NodeView, by_id, members_of
from coord.health.stopping import Probe, StopWait, may_stop, ready_group
from coord.health.voter_tests import EXPIRY_MS
from coord.model.text import servers_listed

RETURN_MS: Final = 30_000
"""How long to wait for an unready member that the quorum does not need. The member may still be
starting, and a rolling restart should not stop the next server yet."""


class Pending(NamedTuple):
    """Why the wait continues. The wait fails if ``is_obstacle`` is set after the deadline."""

    cause: str
    is_obstacle: bool = False


class StatusWait:
    """Waits until all voters are ready, or until it would be safe to stop any single voter.

    The voters must stay ready for some time, so the wait can outlast the deadline.
    """

    def __init__(self, now_ms: int, limit_ms: int) -> None:
        self.deadline_ms = now_ms + limit_ms
        self._wait = StopWait()
        self._obstructed_ms = now_ms

    def observe(self, views: Sequence[NodeView], now_ms: int) -> Pending | None:
        """Record the statuses that were requested at ``now_ms``. Return None on success."""
        found, members = diagnose(views, believe_links=True), members_of(views)
        voters = {it.id for it in members if it.voter}
        probes = {server: _probe(view, found) for server, view in by_id(views).items()}
        present, proven = self._wait.observe(probes, now_ms)
        if not (found.healthy or found.is_only_degraded) or not _suffice(voters, present):
            self._obstructed_ms = now_ms
            return Pending(_obstacle(found, voters, present), is_obstacle=True)
        if not _suffice(voters, proven):
            cause = "confirming that the voters keep up, and that their disks and links work"
            proof_ms = EXPIRY_MS + max(it.lag_limit_ms for it in probes.values())
            return Pending(cause, is_obstacle=now_ms >= self.deadline_ms + proof_ms)
        expected = {it.id for it in members if not it.observer or it.id in probes}
        absent = (expected - found.ready) | (voters - ready_group(voters, proven))
        if absent and now_ms < min(self.deadline_ms, self._obstructed_ms + RETURN_MS):
            return Pending(f"giving {servers_listed(sorted(absent))} time to become ready")
        return None


def _probe(view: NodeView, found: Diagnosis) -> Probe:
    return Probe(
        ready=view.id in found.ready,
        reaches=frozenset(it.id for it in view.members if it.reachable),
        silent=frozenset(it.id for it in view.members if it.voter and it.is_silent),
        lag_limit_ms=(view.lag or Lag()).limit_ms,
        leader=found.leader,
        tests=view.tests,
    )


def _suffice(voters: set[int], probes: dict[int, Probe]) -> bool:
    return ready_group(voters, probes) == voters or all(
        may_stop(it, voters, probes) for it in voters
    )


def _obstacle(found: Diagnosis, voters: set[int], probes: dict[int, Probe]) -> str:
    """Name what blocks the wait. Prefer a fault of the ready voters, because ``found.headline``
    may be about a member that the quorum does not need."""
    ready = voters & found.ready
    is_enough = ready == voters or 2 * (len(ready) - 1) > len(voters)
    is_accepted = (found.healthy or found.is_only_degraded) and is_enough
    return (is_accepted and _doubt(ready, probes)) or found.headline


def _doubt(voters: set[int], probes: dict[int, Probe]) -> str:
    """Describe a silent voter, slow disk or slow link that blocks the wait. ``diagnose`` does not
    report such faults while they are brief, because one long command can cause them."""
    if silent := sorted(voters & {server for it in probes.values() for server in it.silent}):
        return f"the leader did not hear from {servers_listed(silent)} for an election timeout"
    if slow := [it for it in sorted(voters) if not ready_group({it}, probes)]:
        return f"the log of {servers_listed(slow)} syncs slowly"
    for pair in combinations(sorted(voters), 2):
        if len(ready_group(pair, probes)) < len(pair):
            named = servers_listed(pair)
            return f"the link between {named} has been slow, and may be losing packets"
    return ""
