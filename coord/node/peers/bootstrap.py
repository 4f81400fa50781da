"""Decides whether a server with an empty data directory bootstraps a cluster, joins one or waits.

A cluster is bootstrapped only when all initial members are reachable and empty. A server that
already belongs to a cluster prevents a second bootstrap.

Each initial member decides independently from the others' hellos, and all reach the same result:
the first membership is the configured one plus each member's incarnation, and the cluster id is its
hash. Bootstraps from different data directories therefore produce clusters that reject each other.
An initial member that crashed before writing anything recognises the cluster when it returns with
the same incarnation. Any other empty server waits for the leader to add it as a learner.

All initial members may be empty while the cluster survives on servers that were added later or
restored. Those servers dial the initial members, so an empty server listens for a discovery period
first. It never bootstraps after hearing of a cluster, or if it is join-only or an observer.

``decide`` is pure; ``Bootstrapper`` collects the hellos.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import msgpack

from coord.model.features import PUBLISHING_LEVEL
from coord.model.text import servers_listed
from coord.node.peers.hello import Hello
from coord.raft.types import Member, MemberRole, Membership, NodeId

CLUSTER_ID_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class InitialMember:
    """One founder as configured; addresses are "host:port" as the others should dial them."""

    id: NodeId
    peer: str
    client: str = ""
    http: str = ""


@dataclass(frozen=True, slots=True)
class Wait:
    """Not yet. ``alarm``: waiting alone will not help, somebody must act."""

    reason: str
    alarm: bool = False


@dataclass(frozen=True, slots=True)
class NewCluster:
    """Start the cluster with this first membership."""

    cluster_id: bytes
    membership: Membership


@dataclass(frozen=True, slots=True)
class Join:
    """The cluster exists: wait for its leader as somebody it does not know yet."""

    cluster_id: bytes


Decision = Wait | NewCluster | Join

_JOIN_ONLY: Final = Wait("cluster.join is set: waiting for a server of an existing cluster")
_OBSERVER: Final = Wait("cluster.observer is set: waiting for a server of an existing cluster")


def digest_of(initial: Sequence[InitialMember]) -> bytes:
    """Fingerprint of the configured members: initial members with different ones must not found."""
    plain = [(m.id, m.peer, m.client, m.http) for m in sorted(initial, key=lambda m: m.id)]
    return hashlib.blake2b(msgpack.packb(plain), digest_size=CLUSTER_ID_BYTES).digest()


def cluster_id_of(initial_members: Membership) -> bytes:
    """The id of the cluster that starts with this membership."""
    return hashlib.blake2b(initial_members.encode(), digest_size=CLUSTER_ID_BYTES).digest()


def decide(
    own: Hello,
    initial: Sequence[InitialMember],
    hellos: Mapping[NodeId, Hello],
    *,
    discovering: bool = False,
    veto: Wait | None = None,
) -> Decision:
    """What an empty node does, given the hellos of the peers whose links are up.

    ``discovering``: not every peer has had time to connect. ``veto``: why it must not bootstrap.
    """
    assert own.empty, "only an empty node may be given a cluster"
    configured = {member.id for member in initial}
    seen = {peer: hello for peer, hello in hellos.items() if hello.cluster_id}
    if known := {peer: hello for peer, hello in seen.items() if peer in configured}:
        return _follow(own, known)
    if discovering:
        return Wait("looking for an existing cluster")
    if running := {peer: hello for peer, hello in seen.items() if _has_quorum(hello, own, seen)}:
        return _follow(own, running)
    if inviting := {peer: hello for peer, hello in seen.items() if _invites(hello, own)}:
        return _follow(own, inviting)
    if seen:
        return _vetoed_by(seen[min(seen)])
    return veto or _bootstrap(own, initial, hellos)


def _has_quorum(hello: Hello, own: Hello, seen: Mapping[NodeId, Hello]) -> bool:
    """Whether the sender's cluster lists this id and a majority of its voters are connected. It
    can then admit this server, even if every other initial member has been removed."""
    voters = Membership(hello.membership.voters)
    connected = sum(
        peer.cluster_id == hello.cluster_id and peer.is_listed_in(voters) for peer in seen.values()
    )
    return hello.membership.find(own.node_id) is not None and 2 * connected > len(voters.members)


def _invites(hello: Hello, own: Hello) -> bool:
    """Only a restored server dials a non-member. A server that still lists this id may be a
    survivor of a cluster that has lost its majority, which could never admit this server."""
    return not hello.empty and hello.membership.find(own.node_id) is None


def _vetoed_by(hello: Hello) -> Wait:
    """Not an alarm: in a healthy cluster, a server added later may just be the first to connect."""
    return Wait(
        f"not bootstrapping: server {hello.node_id} of cluster {hello.cluster_id.hex()} has"
        " contacted this server. Start the restored server, or name a running member in"
        f" cluster.initial. To bootstrap a new cluster, stop server {hello.node_id} and"
        " restart this server"
    )


def _bootstrap(
    own: Hello, initial: Sequence[InitialMember], hellos: Mapping[NodeId, Hello]
) -> Decision:
    others = [member.id for member in initial if member.id != own.node_id]
    if len(others) == len(initial):
        return Wait(f"server {own.node_id} is not an initial member: waiting for one to respond")
    missing = [peer for peer in others if peer not in hellos]
    if missing:
        return Wait(f"waiting for {_servers(missing)}: bootstrap requires all initial members")
    differing = [peer for peer in others if hellos[peer].initial != own.initial]
    if unready := [peer for peer in differing if not hellos[peer].initial]:
        return Wait(f"waiting for {_servers(unready)}: still looking for an existing cluster")
    if differing:
        reason = f"different initial members are configured on {_servers(differing)}"
        return Wait(f"{reason}: make cluster.initial the same on every server", alarm=True)
    return _new_cluster({own.node_id: own, **hellos}, initial)


def _new_cluster(
    initial_members: Mapping[NodeId, Hello], initial: Sequence[InitialMember]
) -> NewCluster:
    # An older release ignores publish_client, and all must compute the same membership.
    has_older = any(
        initial_members[member.id].feature_level < PUBLISHING_LEVEL for member in initial
    )
    members = tuple(
        Member(
            member.id,
            initial_members[member.id].incarnation,
            MemberRole.VOTER,
            member.peer,
            member.client,
            member.http,
            publish_client=has_older or initial_members[member.id].publish_client,
        )
        for member in sorted(initial, key=lambda member: member.id)
    )
    membership = Membership(members)
    return NewCluster(cluster_id_of(membership), membership)


def _follow(own: Hello, seen: Mapping[NodeId, Hello]) -> Decision:
    """Peers have a cluster: it was founded with this very directory, or it is to be joined."""
    ids = {hello.cluster_id for hello in seen.values()}
    if len(ids) > 1:
        named = ", ".join(f"server {peer} {seen[peer].cluster_id.hex()}" for peer in sorted(seen))
        return Wait(f"the peers belong to different clusters ({named})", alarm=True)
    (cluster_id,) = ids
    for hello in seen.values():
        initial_members = hello.membership
        if cluster_id_of(initial_members) == cluster_id and own.is_listed_in(initial_members):
            return NewCluster(cluster_id, initial_members)
    return Join(cluster_id)


def _servers(peers: Sequence[NodeId]) -> str:
    return servers_listed(sorted(peers))


class Bootstrapper:
    """Hears the hellos on behalf of an empty node until it has its cluster (a PeerHandler).

    ``on_decided`` is called once, with Found or Join, from within the call that completed the
    picture; ``on_waiting`` whenever the reason to wait changes; ``introduce`` with the hello that
    peers are to see meanwhile. If ``discovering``, the caller must call ``end_discovery`` later.
    """

    def __init__(
        self,
        own: Hello,
        initial: Sequence[InitialMember],
        on_decided: Callable[[NewCluster | Join], None],
        on_waiting: Callable[[Wait], None],
        *,
        join_only: bool = False,
        discovering: bool = False,
        introduce: Callable[[Hello], None] = lambda _hello: None,
    ) -> None:
        self._veto = _OBSERVER if own.observer else _JOIN_ONLY if join_only else None
        self._discovering = discovering
        self._introduce = introduce
        self._shown = own
        self._own = own
        self._initial = tuple(initial)
        self._on_decided = on_decided
        self._on_waiting = on_waiting
        self._hellos: dict[NodeId, Hello] = {}
        self._waiting: Wait | None = None
        self._decided = False

    def start(self) -> None:
        """Decide at once if nobody else is needed (a cluster of one)."""
        self._consider()

    def end_discovery(self) -> None:
        """Every running server that knows this address has had time to connect."""
        self._discovering = False
        self._consider()

    def on_link_up(self, peer: NodeId, hello: dict[str, Any]) -> None:
        """A peer has introduced itself, or has something new to say."""
        heard = self._hellos[peer] = Hello(**hello)
        if heard.cluster_id and self._veto is None:
            # Outlasts the link: stopping a survivor must not trigger a bootstrap.
            self._veto = _vetoed_by(heard)
        self._consider()

    def on_link_lost(self, peer: NodeId) -> None:
        """What a lost peer said no longer counts: it may come back as somebody else."""
        self._hellos.pop(peer, None)
        self._consider()

    def on_messages(self, peer: NodeId, incarnation: int, messages: list[Any]) -> None:
        """Nothing can be taken before there is a cluster; senders repeat themselves."""

    def _consider(self) -> None:
        if self._decided:
            return
        decision = decide(
            self._own, self._initial, self._hellos, discovering=self._discovering, veto=self._veto
        )
        if isinstance(decision, Wait):
            if decision != self._waiting:
                self._waiting = decision
                self._on_waiting(decision)
            self._show_consent()
            return
        self._decided = True
        self._on_decided(decision)

    def _show_consent(self) -> None:
        """Without this the other initial members would bootstrap, counting this server in."""
        objects = self._discovering or self._veto is not None
        hello = replace(self._own, initial=b"") if objects else self._own
        if hello != self._shown:
            self._shown = hello
            self._introduce(hello)


def hello_after(own: Hello, decision: NewCluster | Join) -> Hello:
    """How the node introduces itself once decided."""
    if isinstance(decision, Join):
        return replace(own, cluster_id=decision.cluster_id)
    return replace(own, cluster_id=decision.cluster_id, membership=decision.membership, empty=False)
