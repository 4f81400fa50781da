"""Decides which peers this server dials and which it accepts. No I/O.

The log defines the membership, but a lagging server may know only members that have since been
replaced. Until its log catches up, it also accepts a newer membership from the hello of a peer in
the same cluster, provided that it lists both servers. A joining server accepts its configured peers
while it knows no membership, and the newest membership that any member reports, because the leader
may not be among the configured peers.

A member's address may change, so the server tries the advertised and the configured address as well
as the one in the log.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from enum import Enum
from typing import NamedTuple

from coord.model.networks import is_everywhere
from coord.node.peers.hello import Hello
from coord.raft.types import Incarnation, Member, Membership, NodeId


class Standing(Enum):
    """What a peer that has introduced itself may do."""

    MEMBER = "member"
    """Messages flow."""
    CANDIDATE = "candidate"
    """The link stays and its hello is reported, but no message is taken or sent: somebody to
    found the cluster with, to replace an old incarnation, or to add."""
    REFUSED = "refused"


class Verdict(NamedTuple):
    """A standing, and for a refusal the reason as the other side should log it."""

    standing: Standing
    reason: str = ""


_MEMBER = Verdict(Standing.MEMBER)
_CANDIDATE = Verdict(Standing.CANDIDATE)


def _refused(reason: str) -> Verdict:
    return Verdict(Standing.REFUSED, reason)


class Roster:
    """The current view. ``configured`` and ``overrides`` map node id → "host:port"."""

    def __init__(
        self, own: NodeId, configured: Mapping[NodeId, str], overrides: Mapping[NodeId, str]
    ) -> None:
        self._own = own
        self._configured = dict(configured)
        self._overrides = dict(overrides)
        self._adopted: tuple[int, Membership] | None = None
        """(index, membership) a peer has shown. Invariant: index > own index when it was shown."""
        self.shown: dict[NodeId, str] = {}
        """Where those who have introduced themselves say that they are dialled."""
        self.membership = Membership()
        self.feature_level = 0
        """The cluster's. An older server would apply its log differently."""
        self.invited: dict[NodeId, str] = {}
        """Former peers of a restored server: dialled although they are not members."""

    def invite(self, peers: Mapping[NodeId, str]) -> None:
        """Dial these servers too, each until it becomes a member."""
        members = {member.id for member in _everybody(self.membership)}
        self.invited = {peer: address for peer, address in peers.items() if peer not in members}

    def set_members(self, membership: Membership, index: int) -> None:
        """The log (at ``index``) has this membership now."""
        self.membership = membership
        self.invite(self.invited)
        if self._adopted is not None and self._adopted[0] <= index:
            self._adopted = None

    def introduction(self, own: Hello, index: int) -> Hello:
        """``own`` as it is now, with ``index`` applied and the membership that its log knows."""
        if not self.membership.members:
            return replace(own, index=index)
        return replace(own, index=index, membership=self.membership)

    def targets(self) -> dict[NodeId, str]:
        """Node id → address to dial, for everybody this node should be able to talk to."""
        if not self.membership.members:
            found = dict(self._configured)
        else:
            found = {member.id: member.peer for member in _everybody(self.membership)}
        if self._adopted is not None:
            for member in _everybody(self._adopted[1]):
                found.setdefault(member.id, member.peer)
        found = {**self.invited, **found}
        found.pop(self._own, None)
        return {peer: self._overrides.get(peer, address) for peer, address in found.items()}

    def addresses(self, peer: NodeId) -> tuple[str, ...]:
        """Where a target may be, the likeliest first."""
        known = self.targets().get(peer, "")
        if peer in self._overrides:
            return (known,)
        addresses = (known, self.shown.get(peer, ""), self._configured.get(peer, ""))
        # reconfig may list a server at a wildcard address, which would reach this host.
        return tuple(dict.fromkeys(it for it in addresses if it and not is_everywhere(it)))

    def adopt_membership(self, own: Hello, hello: Hello) -> bool:
        """Take over the membership of ``hello`` if it is newer; True if the view has changed."""
        if not own.cluster_id or hello.cluster_id != own.cluster_id or hello.empty:
            return False
        if hello.index <= max(own.index, self._adopted[0] if self._adopted else 0):
            return False
        if not hello.is_listed_in(hello.membership):
            return False
        joins = own.empty or not self.membership.members
        if not (joins or own.is_listed_in(hello.membership)):
            return False
        self._adopted = (hello.index, hello.membership)
        return True

    def judge(self, own: Hello, hello: Hello) -> Verdict:
        """What the peer that sent ``hello`` may do, seen from ``own``."""
        misfit = _misfit(own, hello)
        if misfit:
            return _refused(misfit)
        if hello.feature_level < self.feature_level:
            return _refused(
                f"server {hello.node_id} supports feature level {hello.feature_level}, but the"
                f" cluster is at level {self.feature_level}: upgrade that server"
            )
        if not own.cluster_id or not hello.cluster_id:
            return self._judge_before_bootstrap(own, hello)
        if self._lists(hello.node_id, hello.incarnation):
            return _MEMBER
        if hello.empty:
            return _CANDIDATE
        return _refused(self._why_not_member(hello.node_id))

    def _judge_before_bootstrap(self, own: Hello, hello: Hello) -> Verdict:
        """One of the two belongs to no cluster yet. A server that has one is heard even if it is
        not configured here: its hello prevents a second bootstrap."""
        if own.cluster_id or hello.cluster_id:
            return _CANDIDATE
        if hello.node_id in self._configured or hello.node_id in self.targets():
            return _CANDIDATE
        return _refused(
            f"server {hello.node_id} is not among the initial members that server {own.node_id} "
            "is configured with"
        )

    def _lists(self, peer: NodeId, incarnation: Incarnation) -> bool:
        known = _everybody(self.membership)
        if self._adopted is not None:
            known += _everybody(self._adopted[1])
        if any(member.id == peer and member.incarnation == incarnation for member in known):
            return True
        return not self.membership.members and peer in self._configured

    def _why_not_member(self, peer: NodeId) -> str:
        if any(member.id == peer for member in _everybody(self.membership)):
            return (
                f"server {peer} was replaced: its id belongs to a different data directory. "
                "Empty its data directory to let it join again"
            )
        return f"server {peer} is not a member of this cluster"


def _everybody(membership: Membership) -> tuple[Member, ...]:
    """The incoming configuration last: a replaced member's new address is the one that counts."""
    return (*membership.outgoing, *membership.members)


def cluster_in_refusal(reason: str) -> str:
    """The cluster id of a peer that refused this server for belonging to another; else empty.

    A refusal carries only text, so this wording of ``_misfit`` is part of the peer protocol.
    """
    found = re.fullmatch(r"node \d+ belongs to cluster [0-9a-f]+, node \d+ to ([0-9a-f]+)", reason)
    return found[1] if found else ""


def _misfit(own: Hello, hello: Hello) -> str:
    """Why the two cannot talk whatever the membership is; empty if they can."""
    if hello.protocol < own.protocol_min or own.protocol < hello.protocol_min:
        return (
            f"peer protocol {hello.protocol_min}–{hello.protocol} does not overlap "
            f"{own.protocol_min}–{own.protocol} of server {own.node_id}: "
            "upgrade one version at a time"
        )
    if hello.to and hello.to != own.node_id:
        return (
            f"server {hello.to} was dialled, but this is server {own.node_id}: check the addresses"
        )
    if hello.node_id == own.node_id:
        return f"server id {own.node_id} is taken by the server at this address"
    if own.cluster_id and hello.cluster_id and own.cluster_id != hello.cluster_id:
        return (
            f"node {hello.node_id} belongs to cluster {hello.cluster_id.hex()}, "
            f"node {own.node_id} to {own.cluster_id.hex()}"
        )
    return ""
