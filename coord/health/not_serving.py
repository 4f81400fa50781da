"""Diagnoses a cluster that cannot be reached, has not formed or has no leader that can commit."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from coord.health.caught_up import advice_for
from coord.health.findings import (
    CERTIFICATE_REMEDIES,
    IF_FULL,
    STOP_NO_OTHER,
    Diagnosis,
    Waiting,
    alarms_of,
    certificate_remedies,
    is_or_are,
)
from coord.health.links import Links, advice_on_silent, advice_to_start, link_remedies
from coord.health.server_network import Contact
from coord.health.status_views import TROUBLESHOOTING, MemberView, NodeView, contacts
from coord.model.authorization import FIRST_USER
from coord.model.causes import Cause
from coord.model.safe_advice import RESTORE, WaitCause
from coord.model.text import servers_listed

_INITIAL: Final = "cluster.initial (--initial)"


def unreachable(views: Sequence[NodeView]) -> Diagnosis:
    advice: tuple[str, ...] = (
        "start the servers, or set their addresses with --hosts or COORD_HOSTS",
        "to start a local cluster, run `coord dev`",
    )
    headline, causes = "no server is reachable", {view.cause for view in views}
    if remedies := certificate_remedies(views):
        headline, advice = "a certificate was refused", remedies
        if causes.intersection(CERTIFICATE_REMEDIES) == {Cause.CERTIFICATE_WITHOUT_USER}:
            headline = "the servers require a login"
    elif Cause.TLS in causes:
        advice = ("check the TLS options: see docs/operations/tls.md",)
    elif Cause.NO_USERS in causes:
        headline = "the servers require a login, but no user exists"
        advice = (f"{FIRST_USER} through one server's local socket",)
    elif Cause.LOGIN_REQUIRED in causes:
        headline = "the servers require a login"
        advice = ("log in with --auth-user, --auth-file or COORD_AUTH",)
    elif Cause.LOGIN_REFUSED in causes:
        headline = "the servers refused the login"
        advice = ("check the credentials in --auth-user, --auth-file or COORD_AUTH",)
    elif causes == {Cause.CLOSED_AT_ONCE}:
        # A proxy or a mapped port does the same while its server is stopped.
        headline = "new connections are closed without a reply"
        behind = "that the server behind any proxy or mapped port is running"
        advice = (IF_FULL, f"otherwise check --hosts, the TLS options, and {behind}")
    elif Cause.CLOSED_AT_ONCE in causes:
        advice = (advice[0], IF_FULL)
    return Diagnosis(
        serving=False,
        healthy=False,
        leader=0,
        headline=headline,
        facts=tuple(f"{view.address}: {view.error}" for view in views),
        advice=advice,
    )


def unformed(up: Sequence[NodeView], waiting: Sequence[NodeView]) -> Diagnosis:
    """Diagnose a cluster in which no server that answered knows any members."""
    if first := [view.id for view in waiting if view.wait_cause is WaitCause.FIRST_START]:
        return _first_start(waiting, first)
    if any(view.wait_cause for view in waiting):
        return _waiting(waiting)
    holders = [it for it in contacts(up) if it.has_data]
    has_cluster = holders or all(view.cluster for view in waiting)
    return _without_data(waiting, holders) if has_cluster else _waiting(waiting)


def _first_start(waiting: Sequence[NodeView], first: Sequence[int]) -> Diagnosis:
    """Diagnose the first start after a restore or import. Do not advise starting the peers: the
    server needs none, and a peer with the old cluster's data could keep it from starting."""
    return Diagnosis(
        serving=False,
        healthy=False,
        leader=0,
        headline=f"{servers_listed(first)} {is_or_are(first)} waiting to start a new cluster",
        facts=tuple(map(Waiting, waiting)),
        advice=("wait for it to serve, and do not start a server that still has its old data",),
    )


def _waiting(waiting: Sequence[NodeView]) -> Diagnosis:
    running = {view.id for view in waiting}
    faults = [fault for view in waiting for fault in view.link_faults]
    broken = [fault for fault in faults if fault.target in running or fault.is_refusal]
    advice = link_remedies([it for it in faults if it in broken or it.cause is Cause.UNRESOLVED])
    absent = sorted({it.target for it in faults} - {it.target for it in broken})
    if absent and not any(view.wait_cause is WaitCause.IMPORT_CONFLICT for view in waiting):
        advice.append(
            f"start {servers_listed(absent)} if stopped, or else check the network:"
            " a new cluster needs all of its initial members"
        )
    if differences := _initial_differences(waiting):
        advice.insert(0, f"to form a new cluster, make {_INITIAL} the same on every server")
    if not advice:
        advice.append(f"look up what the servers wait for in {TROUBLESHOOTING}")
    return Diagnosis(
        serving=False,
        healthy=False,
        leader=0,
        headline="the servers are waiting to form or join a cluster",
        facts=(
            *map(Waiting, waiting),
            *differences,
            *faults,
        ),
        advice=tuple(advice),
    )


def _without_data(waiting: Sequence[NodeView], holders: Sequence[Contact]) -> Diagnosis:
    """Diagnose an existing cluster when only servers without its data answered."""
    faults = [fault for view in waiting for fault in view.link_faults]
    hosts = ",".join(it.client for it in holders)
    ask = f"run `coord status --hosts {hosts}`" if hosts else "start or ask the other servers"
    empty = servers_listed([view.id for view in waiting])
    return Diagnosis(
        serving=False,
        healthy=False,
        leader=0,
        headline=f"no data on {empty}, and no server with data answered",
        facts=(
            *(f"server {it.id} has data, and advertises {it.client}" for it in holders),
            *faults,
        ),
        advice=(
            f"{ask}: only a leader can add a server, and it needs a majority that has the data",
            f"only if that majority is permanently lost: {RESTORE}",
        ),
    )


def _initial_differences(waiting: Sequence[NodeView]) -> list[str]:
    told = [view for view in waiting if view.initial]
    found = []
    for entry in sorted({entry for view in told for entry in view.initial}):
        servers = sorted(view.id for view in told if entry in view.initial)
        if len(servers) < len(told):
            found.append(f"{entry} is in cluster.initial only on {servers_listed(servers)}")
    return found


def waiting_for_disks(voting: Sequence[NodeView], spare: int) -> Diagnosis | None:
    """Diagnose a cluster that has a leader, if more than ``spare`` voters cannot write to disk."""
    stuck = [view for view in voting if view.is_stuck]
    if len(stuck) <= spare:
        return None
    facts, advice = alarms_of(stuck)
    if len(stuck) > 1:
        advice.append("if these servers share their storage, check that first")
    ids = sorted(view.id for view in stuck)
    return Diagnosis(
        serving=False,
        healthy=False,
        leader=0,
        headline=f"writes are stopped: {servers_listed(ids)} cannot write to disk",
        facts=tuple(facts),
        advice=(*advice, "do not restart a server: writes resume when the disks work again"),
        unfit=frozenset(ids),
    )


_MEANWHILE: Final = "meanwhile, reachable servers that have data still serve stale reads"


def leaderless(
    views: Sequence[NodeView], members: Sequence[MemberView], lacking: Mapping[int, str]
) -> Diagnosis:
    """Diagnose a cluster that has no leader that can commit. ``lacking`` describes the voters whose
    missing entries block all commits."""
    up = [view for view in views if view.is_up]
    voters = {member.id for member in members if member.voter}
    links = Links.of(views, voters)
    needed = len(voters) // 2 + 1
    answered = {view.id: view for view in up if view.id in voters}
    voting = sorted(server for server, view in answered.items() if view.members)
    missing = sorted(voters - answered.keys())
    stuck = [view for view in up if view.is_stuck]
    unable = [view.id for view in stuck]
    reasons, advice = alarms_of(stuck)
    reasons += links.faults
    advice += link_remedies(links.broken)
    cut = [] if links.broken or links.starting else _cut_links(up, voting)
    behind = [f"server {server} {why}" for server, why in lacking.items()]
    if len(voting) < needed:
        headline = f"no leader: {len(voting)} of {len(voters)} voters reachable, {needed} needed"
        reasons[:0] = _cannot_vote(answered.values())
        if missing:
            reasons.insert(0, f"{servers_listed(missing)} cannot be reached from here")
        advice += _regain_quorum(views, links, missing, needed - len(voting))
    elif links.broken or (cut and not behind):
        # If a server is behind, blame the links only if dialling fails. A missing connection proves
        # too little: a link that loses large messages keeps a server behind, and is closed and
        # redialled every few seconds.
        headline = "no leader: the voters cannot reach each other"
        reasons += cut + behind
        if cut:
            advice.append("check the peer port (client port + 100 by default) between these hosts")
        if stopped := sorted(set(missing) - links.running):
            advice.append(advice_to_start(stopped, views))
    elif stuck:
        headline = f"no leader: {servers_listed(unable)} cannot write to disk"
        reasons += cut
    elif behind:
        headline = "writes are stopped: no majority of the running voters has caught up"
        reasons += cut + behind
        if missing:
            reasons.insert(0, f"{servers_listed(missing)} cannot be reached from here")
            advice.append(advice_to_start(missing, views))
        advice += [*advice_for(up, list(lacking)), STOP_NO_OTHER]
    else:
        headline = "no leader: an election is in progress"
        reasons.insert(0, f"a quorum is up: {servers_listed(voting)}")
        advice.append("try again in a second; if there is still no leader, check the server logs")
    return Diagnosis(
        serving=False,
        healthy=False,
        leader=0,
        headline=headline,
        facts=tuple(reasons),
        advice=tuple(dict.fromkeys(advice)),
        unfit=frozenset(links.cut_off(0, sorted(voters)).union(unable)),
    )


def _cannot_vote(voters: Iterable[NodeView]) -> list[str]:
    """Explain why servers that have a voter's id, but not its data, cannot vote."""
    views = [view for view in voters if not view.members]
    groups = {
        "no data": sorted(view.id for view in views if not view.wait_cause),
        "restored or imported data": sorted(view.id for view in views if view.wait_cause),
    }
    return [f"{servers_listed(ids)} cannot vote: {why}" for why, ids in groups.items() if ids]


def _regain_quorum(
    views: Sequence[NodeView], links: Links, missing: Sequence[int], lacking: int
) -> list[str]:
    """Advise how to regain the quorum. ``lacking`` is how many more voters it needs."""
    if len(missing) < lacking:
        return [RESTORE]
    stopped = [server for server in missing if server not in links.running]
    silent = links.unexplained(missing)
    advice = [advice_on_silent(silent)] if silent else []
    if stopped:
        advice.append(advice_to_start(stopped, views, lacking))
    if len(stopped) == len(missing):
        advice += [_MEANWHILE, f"only if the quorum is permanently lost: {RESTORE}"]
    return advice


def _cut_links(up: Sequence[NodeView], voting: Sequence[int]) -> list[str]:
    cut = []
    for view in up:
        silent = [m.id for m in view.members if m.id in voting and not m.reachable]
        if silent and view.id in voting:
            cut.append(f"server {view.id} is not connected to {servers_listed(silent)}")
    return cut
