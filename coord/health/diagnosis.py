"""Derive cluster health and advice from the servers' status replies, without I/O.

``coord status``, ``doctor``, ``member list`` and the web UI take their findings from here, so that
they agree. A rule should not advise starting a server that is known to run, or waiting when that is
known to be futile. Where the cause is unknown, the facts are listed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from coord.health.caught_up import holding_up_writes
from coord.health.findings import Diagnosis, Waiting, alarms_of, certificate_remedies, is_or_are
from coord.health.foreign import distinct
from coord.health.links import hidden_members, link_remedies
from coord.health.not_serving import leaderless, unformed, unreachable, waiting_for_disks
from coord.health.server_network import shared_addresses
from coord.health.serving import led
from coord.health.status_views import (
    NO_SNAPSHOT,
    TROUBLESHOOTING,
    NodeView,
    by_id,
    claim_of,
    contacts,
    duplicates,
    members_of,
)
from coord.model.causes import Cause
from coord.model.errors import ConfigError
from coord.model.fault_tolerance import Seat
from coord.model.safe_advice import (
    TWO_CLUSTERS,
    UNCONFIRMED_RESTORE,
    UNCONFIRMED_SUFFIX,
    WaitCause,
    rejoin_empty,
)
from coord.model.text import listed, servers_listed


def seats_of(views: Sequence[NodeView], *, believe_links: bool = False) -> list[Seat]:
    """Return each member's role, and whether it is up and ready, for computing the fault
    tolerance."""
    found = diagnose(views, believe_links=believe_links)
    up = {view.id for view in views if view.members} | found.ready
    if found.serving:
        up -= found.unfit
    return [
        Seat(it.id, it.voter, it.id in up, it.id == found.leader, it.joining, it.id in found.ready)
        for it in members_of(views)
    ]


def why_unfit(view: NodeView) -> str:
    return "cannot write" if view.is_stuck else "cut off"


def _spans_clusters(views: Sequence[NodeView]) -> bool:
    return len({view.cluster for view in views if view.cluster}) > 1


def require_one_cluster(views: Sequence[NodeView]) -> None:
    if _spans_clusters(views):
        found = diagnose(views)
        raise ConfigError("\n  ".join([found.headline, *found.reasons, *found.advice]))


_FROM_OLDER: Final = "docs/operations/maintenance.md#upgrade-from-an-older-release"
_UPGRADE_OLD: Final = f"upgrade each server that is too old: see {_FROM_OLDER}"
_UPGRADE_ALL: Final = f"stop all servers, and upgrade them together: see {_FROM_OLDER}"


def diagnose(views: Sequence[NodeView], *, believe_links: bool = False) -> Diagnosis:
    """Diagnose the cluster from all status replies.

    With ``believe_links``, a member that did not answer can count as up on the evidence of its peer
    connections (``hidden_members``). CLI commands that remove data or members leave this off.
    """
    found = _diagnose(views, believe_links=believe_links)
    old = [view.address for view in views if view.cause is Cause.TOO_OLD]
    if not old:
        return found
    state = f"serving, led by server {found.leader}" if found.serving else "state unknown"
    return replace(
        found,
        healthy=False,
        is_only_degraded=False,
        headline=f"{state}; the version at {listed(old)} is too old",
        advice=(_UPGRADE_OLD if found.serving else _UPGRADE_ALL,),
    )


def _diagnose(views: Sequence[NodeView], *, believe_links: bool) -> Diagnosis:
    up = [view for view in views if view.is_up]
    if not up:
        return unreachable(views)
    if _spans_clusters(up):
        return _several_clusters(up)
    real = list(by_id(up).values())
    down = [view for view in views if not view.is_up]
    found = _one_cluster(real + down, real, believe_links=believe_links)
    for rule in (
        _with_endangered_data,
        _with_refused_clients,
        _with_shared_addresses,
        _with_refusals,
        _with_slow_leader,
        _with_lockouts,
        _with_rival,
        # The rules above may replace the headline. The next four at most add to it.
        _with_outsiders,
        _with_restored,
        _with_slow,
        _with_networks,
    ):
        found = rule(found, real)
    found = _with_duplicates(found, up)
    # If the cluster is unhealthy, add the servers' own reports of faulty certificate files. Their
    # peers may see only a failing connection.
    files = tuple(
        f"correct the certificate files of server {view.id}: {view.tls['reload_error']}"
        for view in real
        if not found.healthy and view.tls and view.tls.get("reload_error")
    )
    return replace(found, advice=(*certificate_remedies(down), *files, *found.advice))


def _with_endangered_data(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Report servers without a snapshot or with unreadable files even if the cluster does not
    serve. If a follower is behind because its leader has no snapshot to send, put that first."""
    lacking = [view for view in up if NO_SNAPSHOT in view.alarms]
    endangered = [view for view in up if view in lacking or view.has_unreadable_files]
    if found.healthy or not endangered:
        return found
    facts, advice = alarms_of(endangered)
    for leader in (view for view in lacking if view.role == "leader"):
        followers = (view for view in up if view.leader == leader.id)
        if stuck := sorted(it.id for it in followers if it.log_last + 1 < leader.log_first):
            cause = f"cannot catch up until the leader, server {leader.id}, has a snapshot"
            facts.insert(0, f"{servers_listed(stuck)} {cause}")
    return replace(
        found,
        facts=(*facts, *(it for it in found.facts if it not in facts)),
        advice=tuple(dict.fromkeys((*advice, *found.advice))),
    )


def _with_refused_clients(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Report ready servers that refuse clients. They count for the quorum, but could not take over
    the clients of a server that stops. An unready member already makes the cluster unhealthy."""
    refusing = sorted(found.ready.intersection(it for view in up for it in view.refusing))
    if not refusing:
        return found
    named = servers_listed(refusing)
    serving = f"serving, led by server {found.leader}, with {named} refusing clients"
    why = "refuses ZooKeeper and HTTP clients: its session heartbeats are not confirmed in time"
    return replace(
        found,
        healthy=False,
        is_only_degraded=False,
        headline=serving if found.healthy else found.headline,
        facts=(*found.facts, *(f"server {it} {why}" for it in refusing)),
        advice=(*found.advice, f"check the delay and load on the links of {named}"),
    )


def _with_lockouts(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Report servers that turn away new clients. They still count for the quorum. Their status can
    still arrive over an existing connection or the local socket.

    If the cause is an invalid certificate, no server should be stopped, because it could not
    reconnect. The session limit alone does not forbid stopping, because raising the limit takes
    a restart.
    """
    ids = {member.id for member in members_of(up)}
    closed = [view for view in up if view.lockouts and view.id in ids]
    if not closed:
        return found
    named = servers_listed(sorted(view.id for view in closed))
    serving = f"serving, led by server {found.leader}, with {named} closed to new clients"
    facts = (f"server {view.id}: {it.text}" for view in closed for it in view.lockouts)
    remedies = dict.fromkeys(it.remedy for view in closed for it in view.lockouts)
    must_wait = any(it.is_critical for view in closed for it in view.lockouts)
    return replace(
        found,
        healthy=False,
        is_only_degraded=(found.healthy or found.is_only_degraded) and not must_wait,
        headline=serving if found.healthy else found.headline,
        facts=(*facts, *found.facts),
        advice=(*remedies, *found.advice),
    )


def _with_rival(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Report a second cluster. That alone does not make stopping a server unsafe."""
    # Ignore restored servers that wait to start: they have a new cluster id, but serve nobody.
    waiting = {view.id for view in up if view.wait_cause}
    peers = distinct(it for view in up for it in view.foreign_peers if it.id not in waiting)
    if not peers:
        return found
    state = f"serving, led by server {found.leader}" if found.healthy else found.headline
    return replace(
        found,
        healthy=False,
        is_only_degraded=found.healthy or found.is_only_degraded,
        has_rival=True,
        headline=f"another cluster is running at {listed([it.address for it in peers])}; {state}",
        facts=(
            *(f"server {it.id} at {it.address} belongs to cluster {it.cluster}" for it in peers),
            "if both clusters serve, they accept different writes and give out the same locks",
            *found.facts,
        ),
        # Give no advice on regaining the quorum: this may be the obsolete cluster.
        advice=(*TWO_CLUSTERS, *(found.advice if found.serving else ())),
    )


def _slow(up: Sequence[NodeView], leader: int) -> dict[int, str]:
    return dict(it for view in up if view.id == leader for it in view.slow)


def _with_slow_leader(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    if not found.healthy or found.leader not in _slow(up, found.leader):
        return found
    headline = f"serving, led by server {found.leader}"
    return replace(found, healthy=False, is_only_degraded=True, headline=headline)


def _with_slow(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    slow = _slow(up, found.leader)
    if not slow:
        return found
    named = servers_listed(list(slow))
    headline = f"{found.headline}; {named} {is_or_are(slow)} slow"
    advice = [f"check the network, disk and CPU of {named}: see {TROUBLESHOOTING}"]
    if found.leader in slow:
        transfer = "`coord member transfer MEMBER` with a faster voter"
        advice.append(f"if server {found.leader} stays the leader, run {transfer}")
    return replace(
        found,
        headline=headline,
        facts=(*found.facts, *(f"server {it} is slow: {why}" for it, why in slow.items())),
        advice=(*found.advice, *advice),
    )


def _with_shared_addresses(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    shared = shared_addresses(members_of(up))
    if not shared:
        return found
    remedy = (
        "give each server its own node.advertise_peer and node.advertise_client, and restart"
        " those that change, one at a time"
    )
    serving = f"serving, led by server {found.leader}, with servers that share an address"
    return replace(
        found,
        healthy=False,
        is_only_degraded=False,
        headline=serving if found.healthy else found.headline,
        facts=(*shared, *found.facts),
        advice=(remedy, *found.advice),
    )


def _with_networks(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Add the peer addresses reported by the servers at the ends of failing links. While the
    cluster serves, skip links to servers that are down."""
    running = {view.id for view in up}.union(it.id for it in contacts(up))
    ends = {
        end
        for view in up
        for fault in view.link_faults
        if fault in found.facts and (fault.target in running or not found.serving)
        for end in (fault.source, fault.target)
    }
    networks = {view.network.server: view.network for view in up if view.network}
    facts = [networks[server].describe() for server in sorted(ends & networks.keys())]
    return replace(found, facts=(*found.facts, *facts))


def _with_duplicates(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Report duplicate server ids. Put this advice before that of the other rules. Duplicates cause
    other faults, and following the advice for those faults could wipe the wrong server."""
    extra = {view.address: view for view in duplicates(up)}
    if not extra:
        return found
    ids = sorted({view.id for view in extra.values()})
    reasons, advice, suspects = [], [], set(extra)
    for server in ids:
        real = by_id(up)[server]
        others = [view for view in extra.values() if view.id == real.id]
        addresses = [view.address for view in others]
        each = "both" if len(others) == 1 else "all"
        reasons.append(f"{listed([real.address, *addresses])} {each} run as server {real.id}")
        if real.members and all(claim_of(view) < claim_of(real) for view in others):
            advice.append(
                f"keep server {real.id} at {real.address}; stop {listed(addresses)},"
                " and set another node.id (--id) and a new data directory there"
            )
        else:
            suspects.add(real.address)
            advice.append("give each server its own node.id (--id) and data directory")
    state = f"serving, led by server {found.leader}" if found.serving else "no leader"
    return replace(
        found,
        healthy=False,
        is_only_degraded=False,
        headline=f"{state}; {'; '.join(reasons)}",
        advice=tuple(dict.fromkeys([*advice, *found.advice])),
        duplicates=frozenset(suspects),
    )


def _with_refusals(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Report servers whose version is too old. They look down, cut off or behind, but neither
    waiting nor a restart helps."""
    faults = [fault for view in up for fault in view.link_faults if fault.cause is Cause.TOO_OLD]
    refused = {end for it in faults for end in (it.source, it.target) if str(end) == it.subject}
    if not refused:
        return found
    nodes = servers_listed(sorted(refused))
    state = f"serving, led by server {found.leader}" if found.serving else "no leader"
    return replace(
        found,
        healthy=False,
        is_only_degraded=False,
        headline=f"{state}; the version of {nodes} is too old",
        advice=(f"upgrade {nodes}: see docs/operations/maintenance.md",),
    )


def _with_restored(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Report servers that wait for an operator to confirm a restore. They look cut off even if
    their links work."""
    held = [view for view in up if view.wait_cause is WaitCause.UNCONFIRMED_RESTORE]
    if not held:
        return found
    ids = [view.id for view in held]
    faults = [it for view in up for it in view.link_faults if it.other_cluster]
    refusals = [it for it in faults if it.source in ids or it.target in ids]
    waits = [Waiting(view) for view in held]
    explained, needless = [*waits, *refusals], link_remedies(refusals)
    advice = [it for it in found.advice if it not in needless] if members_of(up) else []
    return replace(
        found,
        headline=f"{found.headline}; the restore of {servers_listed(ids)} needs a decision",
        facts=(
            *(it.describe().removesuffix(UNCONFIRMED_SUFFIX) for it in waits),
            *(it for it in found.facts if it not in explained),
        ),
        advice=(*advice, *UNCONFIRMED_RESTORE),
    )


def _with_outsiders(found: Diagnosis, up: Sequence[NodeView]) -> Diagnosis:
    """Report running servers that have not been added as members. Their own status may call them
    followers."""
    ids = {member.id for member in members_of(up)}
    empty = [view for view in up if not view.members and view.id not in ids]
    connected = {server for view in up if view.id in ids for server in view.candidates} - ids
    connected.update(view.id for view in empty if view.cluster)
    outsiders = sorted(connected.union(view.id for view in empty))
    if not found.serving or not outsiders:
        return found
    apart = [view for view in empty if view.id not in connected]
    faults = [fault for view in apart for fault in view.link_faults if fault.target in ids]
    state = "is not a member" if len(outsiders) == 1 else "are not members"
    return replace(
        found,
        headline=f"{found.headline}; {servers_listed(outsiders)} {state}",
        facts=(*found.facts, *map(Waiting, apart), *faults),
        advice=(
            *found.advice,
            *link_remedies(faults),
            *(
                f"to add server {server}, run `coord member add {server}` as an operator, and then"
                f" `coord member promote {server}` if it should vote"
                for server in sorted(connected)
            ),
        ),
        outsiders=frozenset(outsiders),
    )


def _one_cluster(
    views: Sequence[NodeView], up: Sequence[NodeView], *, believe_links: bool
) -> Diagnosis:
    members = members_of(views)
    voters = [member.id for member in members if member.voter]
    # No vote counts from a server that knows no members, even with a voter's id.
    voting = [view for view in up if view.id in voters and view.members]
    leader = _leader(voting) if voting else 0
    hidden = hidden_members(views, voting, leader) if believe_links else set()
    present = hidden.union(view.id for view in voting).intersection(voters)
    majority = len(voters) // 2 + 1
    lacking = {} if present - {view.id for view in voting} else holding_up_writes(voting, majority)
    has_majority = len(voting) >= majority or (len(present) >= majority and leader in present)
    if leader and has_majority:
        if stopped := waiting_for_disks(voting, len(voters) - majority):
            return stopped
        if not lacking:
            return led(views, leader, hidden)
    waiting = [view for view in up if view.waiting]
    if waiting and not voters:
        return unformed(up, waiting)
    return leaderless(views, members, lacking)


def _leader(voting: Sequence[NodeView]) -> int:
    """The leader of the newest term in ``voting``. Return 0 if no leader is known, or if that
    server reports another role. Learners are not asked: they may remember a former leader."""
    newest = max(view.term for view in voting)
    leader = next((view.leader for view in voting if view.term == newest and view.leader), 0)
    denied = any(view.id == leader and view.role != "leader" for view in voting)
    return 0 if denied else leader


def _several_clusters(up: Sequence[NodeView]) -> Diagnosis:
    """Diagnose replies from several clusters. If the clusters dial each other, do not advise
    removing addresses from --hosts, which would only hide the fault."""
    has_rival = any(view.foreign_peers for view in up)
    return Diagnosis(
        serving=False,
        healthy=False,
        leader=0,
        headline="these addresses belong to different clusters",
        facts=tuple(
            f"{view.address} belongs to cluster {view.cluster}"
            if view.cluster
            else f"{view.address}: {view.waiting}"
            for view in up
        ),
        has_rival=has_rival,
        advice=TWO_CLUSTERS
        if has_rival
        else (
            "list the servers of only one cluster in --hosts or COORD_HOSTS",
            "to make a server change clusters, ask only the cluster that you keep: "
            + rejoin_empty(),
        ),
    )
