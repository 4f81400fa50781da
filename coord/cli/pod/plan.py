"""Decides how the membership follows a StatefulSet's replicas. No I/O.

Pod N runs server N + 1, so servers 1 to ``replicas`` should be members. Only the leader's pod
changes the membership, so pods that have read different replica counts do not compete. Each step is
derived from the current state, so there is no progress to save.

Other servers are probed through /readyz, which needs no login.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import Literal, NamedTuple

from coord.health.status_views import LinkFault, NodeView
from coord.health.stopping import Probe, ready_group
from coord.model.causes import Cause
from coord.model.text import servers_listed


class Step(NamedTuple):
    """One request to the leader. A membership change applies to all ``servers`` at once."""

    action: Literal["add", "promote", "transfer", "remove"]
    servers: tuple[int, ...]

    @property
    def is_growth(self) -> bool:
        return self.action in ("add", "promote")


class Blocked(NamedTuple):
    """Why this pod cannot create or resize the cluster now."""

    reason: str


class Verdict(StrEnum):
    """A pod's reply to its preStop hook. The chart depends on these values."""

    STOP = "stop"
    STAY = "stay"
    RESTART = "restart"
    """The pod will come back, so it may stop once the quorum can do without it."""
    UNKNOWN = "unknown"
    """A Kubernetes API request failed, so the pod may or may not come back."""


def next_step(
    own: NodeView, replicas: int, pods: Collection[int], probes: Mapping[int, Probe]
) -> Step | Blocked | None:
    """Return this pod's next membership step, the reason why it must wait, or None if idle.

    ``own`` is the status of this pod's server. ``pods`` are the members that belong to the
    StatefulSet. Others, such as an observer at another site, are left alone.
    """
    if not replicas or not own.is_up:
        return None
    if not own.members:
        return Blocked(
            "this server has no data yet, and waits for a leader to add it. If most volumes are"
            ' lost, see "Restore over existing data" in docs/operations/kubernetes.md'
        )
    if not own.leader:
        # A ready peer shows that there is a quorum. This server's member list may just be outdated.
        return None if any(it.ready for it in probes.values()) else _stranded(own, replicas, pods)
    if own.leader != own.id:
        return None
    if own.is_joint:
        return Blocked("the previous change has not committed yet")
    growing = _grow(own, replicas, pods, probes)
    if isinstance(growing, Step):
        return growing
    return _shrink(own, {it for it in pods if it > replicas}, probes) or growing


def _stranded(own: NodeView, replicas: int, pods: Collection[int]) -> Blocked | None:
    """Explain the lost quorum if scaling down may have deleted voters' pods."""
    voters = [it for it in own.members if it.voter]
    gone = [it.id for it in voters if it.id in pods and it.id > replicas and not it.reachable]
    is_needed = own.is_joint or (gone and 2 * sum(it.reachable for it in voters) <= len(voters))
    if own.id > replicas or not is_needed:
        return None
    # ``gone`` can be empty: the status of a joint configuration omits the leaving voter.
    size = f"to {max(gone) | 1}" if gone else "to its previous value"
    return Blocked(
        f"there is no quorum. If this lasts after you have lowered replicas, set it back {size},"
        " wait until the pods are ready, and then lower it again"
    )


def _grow(
    own: NodeView, replicas: int, pods: Collection[int], probes: Mapping[int, Probe]
) -> Step | Blocked | None:
    """Add servers as observers, and promote them only if an odd number of voters will stay.

    Four voters, for example, tolerate no more failures than three.
    """
    staying = [it for it in own.members if it.id <= replicas or it.id not in pods]
    learners = [it for it in staying if not it.voter and it.id in pods]
    ready = sorted(it.id for it in learners if it.observer and ready_group({it.id}, probes))
    is_even = (sum(it.voter for it in staying) + len(ready)) % 2 == 0
    # A voter that lost its volume returns as a learner, which Raft promotes automatically. Wait for
    # that, because it changes the number of voters.
    is_settled = all(it.observer or not it.reachable for it in learners)
    if is_settled and (promoted := ready[:-1] if is_even else ready):
        return Step("promote", tuple(promoted))
    unready = [it for it in learners if it.id not in ready]
    missing = sorted(set(range(1, replicas + 1)) - {it.id for it in own.members})
    if behind := [it.id for it in unready if it.reachable]:
        return Blocked(f"waiting for {servers_listed(behind)} to catch up")
    if waiting := [it for it in missing if it in own.candidates]:
        return Step("add", (waiting[0],))
    held = f"{servers_listed(ready)} stays an observer, to keep the number of voters odd"
    if absent := sorted([*missing, *(it.id for it in unready)]):
        awaited = f"waiting for {servers_listed(absent)} to connect"
        return Blocked(f"{awaited}; {held}" if ready else awaited)
    return Blocked(held) if ready else None


def _shrink(own: NodeView, surplus: set[int], probes: Mapping[int, Probe]) -> Step | Blocked | None:
    """The next step to remove ``surplus``. Voters leave together, to avoid an even number
    midway."""
    if not surplus:
        return None
    voters = {it.id for it in own.members if it.voter}
    if learners := surplus - voters:
        return Step("remove", tuple(sorted(learners)))
    staying = voters - surplus
    if not _has_ready_majority(staying, probes):
        return Blocked("waiting until a majority of the servers that stay is ready")
    if own.id in surplus:
        return Step("transfer", (min(ready_group(staying, probes)),))
    return Step("remove", tuple(sorted(surplus)))


def _has_ready_majority(voters: set[int], probes: Mapping[int, Probe]) -> bool:
    return 2 * len(ready_group(voters, probes)) > len(voters)


def verdict(server: int, own: NodeView, replicas: int, staying: Collection[Probe]) -> Verdict:
    """Whether the deleted pod of ``server`` may stop, given probes of servers 1 to ``replicas``.

    A pod beyond ``replicas`` is not recreated, so it keeps running while its server may be a
    member. Even if the quorum is lost, that server may be needed to regain it. If ``replicas`` is
    0, every pod may stop.
    """
    if not replicas or own.role == "waiting":
        return Verdict.STOP
    is_listed = any(server in it.members for it in staying if it.ready)
    is_known = any(it.ready for it in staying) or (own.is_up and not own.members)
    if is_known and not is_listed and not own.leader:
        return Verdict.STOP
    return Verdict.RESTART if server <= replicas else Verdict.STAY


def is_needed_after_shrinking(
    own: NodeView, replicas: int, pods: Collection[int], probes: Mapping[int, Probe]
) -> bool:
    """Whether a scale-down to several voters needs ``own`` for a ready majority of them.

    If the size and the pod template change together, Kubernetes deletes a staying pod along with
    the surplus ones. That pod's preStop hook would let it stop, counting the surplus voters toward
    the quorum. But removing those voters takes a majority of the voters that stay.
    """
    voters = {it.id for it in own.members if it.voter}
    staying = {it for it in voters if it <= replicas or it not in pods}
    if staying in (voters, {own.id}) or not probes.get(own.id, Probe()).ready:
        return False
    return not _has_ready_majority(staying, {**probes, own.id: Probe()})


def is_needed(own: NodeView, probes: Mapping[int, Probe]) -> bool:
    voters = {it.id for it in own.members if it.voter}
    ready = {it for it in voters if probes.get(it, Probe()).ready}
    return len(voters) > 1 and own.id in ready and 2 * (len(ready) - 1) <= len(voters)


def exclusions(own: NodeView) -> dict[int, LinkFault]:
    """The peers that refuse this server as a non-member, each with its reason.

    If this server has a leader, it is still a member, so refusals from its own cluster are ignored.
    """
    return {
        it.target: it
        for it in own.link_faults
        if it.other_cluster or (it.cause is Cause.NOT_MEMBER and not own.leader)
    }
