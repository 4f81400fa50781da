"""Diagnoses a cluster that has a leader and a majority."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from coord.health.caught_up import advice_for, not_caught_up, up_to_date
from coord.health.findings import (
    IF_FULL,
    STOP_NO_OTHER,
    Diagnosis,
    Fact,
    alarms_of,
    certificate_remedies,
    is_or_are,
)
from coord.health.lag import Lag
from coord.health.links import (
    Links,
    advice_on_silent,
    advice_to_start,
    hidden_members,
    link_remedies,
    tests_of,
)
from coord.health.status_views import TROUBLESHOOTING, MemberView, NodeView, members_of, removed
from coord.health.stopping import one_end
from coord.health.voter_tests import Pair, failed_links
from coord.model.causes import Cause
from coord.model.text import servers_listed


def _advice_on_hidden(views: Sequence[NodeView], hidden: Sequence[MemberView]) -> list[str]:
    if all(member.joining for member in hidden):
        return ["a joining server may not answer until it has the data: try again soon"]
    if certificate_remedies(views):
        return []
    advice = ["to check every server, list addresses that work from here in --hosts"]
    return [IF_FULL, *advice] if any(it.cause is Cause.CLOSED_AT_ONCE for it in views) else advice


@dataclass(frozen=True, slots=True)
class _Members:
    leader: int
    voters: list[int]
    observers: list[int]
    up: list[NodeView]
    links: Links
    hidden: set[int]
    """Members that did not answer, but whose peer links make them count as up."""
    down: set[int]
    cut_off: set[int]
    unfit: set[int]
    short: set[int]
    """Members that lack disk space, but report no refusal of writes."""
    behind: dict[int, str]
    unsynced: dict[int, str]
    apart: dict[Pair, str]
    ready: set[int]

    @classmethod
    def of(cls, views: Sequence[NodeView], leader: int, hidden: set[int]) -> _Members:
        members = members_of(views)
        ids, voters = {it.id for it in members}, [it.id for it in members if it.voter]
        up = [view for view in views if view.id in ids]
        links = Links.of(views, ids)
        cut_off = links.cut_off(leader, voters)
        unfit = cut_off.union(view.id for view in up if view.is_stuck)
        hidden = hidden - cut_off
        down = ids - hidden - cut_off - {view.id for view in up}
        able = [member for member in members if member.id not in unfit | down]
        behind = not_caught_up(up, leader, able)
        holding = up_to_date(up, leader, hidden).intersection(it.id for it in able) - behind.keys()
        unsynced = _unsynced(view for view in up if view.id in holding)
        apart = links.apart(up, holding - unsynced.keys(), leader)
        short = {view.id for view in up if view.is_short_alone}
        ready = holding - one_end(list(apart), voters, leader) - unsynced.keys() - short
        # Also report failed links to members that are connected but sent no status. The web UI
        # collects statuses over the peer links, so the failed link may explain the missing status.
        apart |= _failed_towards(up, leader, hidden_members(views, up, leader) & down)
        return cls(
            leader=leader,
            voters=voters,
            observers=[it.id for it in members if it.observer],
            up=up,
            links=links,
            hidden=hidden,
            down=down,
            cut_off=cut_off,
            unfit=unfit | _unheard(up) if down & links.running else unfit,
            short=short,
            behind=behind,
            unsynced=unsynced,
            apart=apart,
            ready=ready,
        )

    @property
    def late_observers(self) -> list[int]:
        return [it for it in self.observers if it in self.behind]

    @property
    def late_voters(self) -> dict[int, str]:
        return {it: why for it, why in self.behind.items() if it not in self.observers}


def _unheard(up: Sequence[NodeView]) -> set[int]:
    return {it.id for view in up for it in view.members if it.is_silent}


def led(views: Sequence[NodeView], leader: int, hidden: set[int]) -> Diagnosis:
    """Diagnose a cluster with a leader. ``hidden`` members are connected, but sent no status."""
    members = _Members.of(views, leader, hidden)
    must_wait = _must_wait(views, members)
    may_stop = not must_wait and not _risk(members.voters, members.ready, is_unsettled=True)
    unsettled = _unsettled(members.up, members.late_voters, may_stop=may_stop)
    unsettled = unsettled or _unproven(members.up, leader, members.unsynced, members.apart)
    facts, advice = _member_faults(views, members)
    if unsettled:
        facts += unsettled.reasons
        advice += unsettled.advice if may_stop else [*unsettled.advice, STOP_NO_OTHER]
    facts += members.links.faults
    advice += link_remedies(members.links.broken)
    advice += [f"server {node} is no longer a member: stop it" for node in removed(views)]
    facts += _risk(members.voters, members.ready | members.hidden, is_unsettled=bool(unsettled))
    return Diagnosis(
        serving=True,
        healthy=not facts,
        leader=leader,
        headline=_headline(members, unsettled),
        facts=tuple(facts),
        advice=tuple(advice),
        unfit=frozenset(members.unfit),
        ready=frozenset(members.ready - members.unfit),
        is_only_degraded=bool(facts) and not must_wait,
    )


def _headline(members: _Members, unsettled: _Finding | None) -> str:
    if members.cut_off:
        fault = f"{servers_listed(sorted(members.cut_off))} cut off"
    elif unsettled:
        return unsettled.headline
    elif members.down:
        fault = f"{'observers' if members.down.issubset(members.observers) else 'members'} missing"
    elif members.late_observers:
        fault = "observers behind"
    elif members.short:
        fault = f"{servers_listed(sorted(members.short))} short of disk space"
    elif any(view.alarms for view in members.up):
        fault = "alarms"
    else:
        return f"{'serving' if members.hidden else 'healthy'}, led by server {members.leader}"
    return f"serving, led by server {members.leader}, with {fault}"


def _member_faults(views: Sequence[NodeView], members: _Members) -> tuple[list[Fact], list[str]]:
    facts, advice = alarms_of(members.up)
    if hidden := sorted(members.hidden):
        facts.append(f"{servers_listed(hidden)}: connected to the cluster, but no answer here")
        advice += _advice_on_hidden(views, [it for it in members_of(views) if it.id in hidden])
    if late := members.late_observers:
        facts += [f"observer {node} {members.behind[node]}" for node in late]
        advice += advice_for(members.up, late)
    if members.down:
        facts.append(f"{servers_listed(sorted(members.down))} cannot be reached from here")
    if silent := members.links.unexplained(members.down):
        advice.append(advice_on_silent(silent))
    if stopped := sorted(members.down - members.links.running):
        if_lost = "to replace a lost server, see docs/operations/maintenance.md"
        advice.append(f"{advice_to_start(stopped, views)}; {if_lost}")
    return facts, advice


def _must_wait(views: Sequence[NodeView], members: _Members) -> bool:
    """Whether no server should stop yet, however many others are ready."""
    stalled = {view.id for view in members.up if view.lag and view.lag.is_stalled}
    returning = members.late_voters.keys() - stalled
    return bool(members.hidden or returning) or _needs_attention(views, members.up, members.ready)


def _risk(voters: Sequence[int], counted: set[int], *, is_unsettled: bool) -> list[str]:
    lost, spare = set(voters) - counted, (len(voters) - 1) // 2
    if len(lost) > spare:
        return ["no majority of the voters is ready, so writes may be slow or fail"]
    if (lost or is_unsettled) and len(lost) == spare:
        return ["the cluster loses its quorum if one more voter fails"]
    return []


def _needs_attention(views: Sequence[NodeView], up: Sequence[NodeView], ready: set[int]) -> bool:
    is_alarmed = any(alarm.forbids_stop for it in up if it.id in ready for alarm in it.alarms)
    return is_alarmed or bool(removed(views)) or any(it.is_joint for it in up)


def _failed_towards(up: Sequence[NodeView], leader: int, servers: set[int]) -> dict[Pair, str]:
    return {it: why for it, why in failed_links(tests_of(up), leader).items() if it[1] in servers}


def _unsynced(views: Iterable[NodeView]) -> dict[int, str]:
    """Describe the voters whose tests do not show that their logs sync in time."""
    faults = {it.id: it.tests.disk_fault((it.lag or Lag()).limit_ms) for it in views if it.tests}
    return {server: fault for server, fault in faults.items() if fault}


class _Finding(NamedTuple):
    headline: str
    reasons: list[str]
    advice: Sequence[str] = ()


def _unsettled(
    up: Sequence[NodeView], behind: Mapping[int, str], *, may_stop: bool
) -> _Finding | None:
    if behind:
        headline = f"{servers_listed(list(behind))} {is_or_are(behind)} behind"
        return _Finding(
            headline if may_stop else f"{headline}: do not stop another server",
            [f"server {node} {why}" for node, why in behind.items()],
            advice_for(up, list(behind)),
        )
    if any(view.is_joint for view in up):
        return _Finding(
            "a membership change is in progress: do not stop any server",
            ["the change is not yet committed on every server"],
        )
    return None


def _unproven(
    up: Sequence[NodeView], leader: int, unsynced: Mapping[int, str], apart: Mapping[Pair, str]
) -> _Finding | None:
    """Explain the disks and links that are not known to work."""
    serving = f"serving, led by server {leader}"
    reasons = [f"server {server} {why}" for server, why in unsynced.items()]
    reasons += [f"server {pair[0]} {why}" for pair, why in sorted(apart.items())]
    if failed := sorted(apart.keys() & failed_links(tests_of(up), leader)):
        ends = servers_listed(sorted({end for pair in failed for end in pair}))
        remedy = f"check the MTU and the packet loss between {ends}: see {TROUBLESHOOTING}"
        return _Finding(f"{serving}, with a broken link between {ends}", reasons, [remedy])
    if unsynced:
        disks = servers_listed(list(unsynced))
        remedy = f"if this lasts, look for device errors on {disks}: see {TROUBLESHOOTING}"
        return _Finding(f"{serving}, waiting for the disk of {disks}", reasons, [remedy])
    if apart:
        ends = servers_listed(sorted(one_end(list(apart), (), leader)))
        return _Finding(f"{serving}, still connecting to {ends}", reasons)
    return None
