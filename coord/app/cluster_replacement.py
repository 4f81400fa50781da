"""Lets a restored server replace the cluster that it was restored from.

The server connects to its former peers, so that a peer with an empty data directory joins it
instead of bootstrapping. On its first start, the server waits before it serves, because a client
may still be using the former cluster's locks. A server restored at other addresses can skip the
wait if it finds that cluster running. It then serves as a separate copy.

A real restore begins by stopping all servers. If even one former peer still runs another cluster,
the restore may be a mistaken attempt to repair one server. The restored server records
such peers, because a peer that later falls silent may only be restarting. It does not serve until
the recorded peers have discarded their data, or the operator confirms the restore.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from coord.app import wiring
from coord.model.errors import StorageError
from coord.model.safe_advice import (
    IMPORT_CONFLICT_PREFIX,
    IMPORTED_PREFIX,
    RESTORED_PREFIX,
    UNCONFIRMED_SUFFIX,
    rejoin_empty,
)
from coord.model.text import servers_listed
from coord.node.peers.bootstrap import Wait
from coord.raft.types import NodeId
from coord.store.datadir import former_cluster

if TYPE_CHECKING:
    from coord.config import Config
    from coord.node.peers.transport import PeerTransport
    from coord.store.datadir.former_cluster import FormerCluster

_POLL_S: Final = 0.05
_RECORD_INTERVAL_S: Final = 1.0
_FIRST_ANSWER_S: Final = 10.0
"""How long startup may wait for pending first dials to peers, even if the usual wait is shorter."""
_SERVING_AS_COPY: Final = "the source cluster is running at other addresses: serving as a copy"

log = logging.getLogger(__name__)


def has_quorum(former: FormerCluster, clusters: Mapping[NodeId, str]) -> bool:
    """Whether most former voters still run the former cluster, given each peer's cluster id."""
    running = sum(clusters.get(voter) == former.cluster for voter in former.voters)
    return 2 * running > len(former.voters)


def timed_wait(former: FormerCluster, wait_s: float) -> str:
    """Explain why the first start waits although there is no conflict."""
    if former.cluster:
        return f"{RESTORED_PREFIX}waiting {wait_s:g} s for the former cluster's sessions to expire"
    return f"{IMPORTED_PREFIX}checking for {wait_s:g} s that no peer runs another cluster"


def conflict(former: FormerCluster, clusters: Mapping[NodeId, str]) -> str:
    """Describe the peers in other clusters, or return "". Serving beside them could lose writes or
    duplicate a lock."""
    if running := sorted(peer for peer, it in clusters.items() if it == former.cluster):
        return (
            f"not serving: this server was restored, but the former cluster {former.cluster} is"
            f" still running on {servers_listed(running)}{UNCONFIRMED_SUFFIX}"
        )
    others = ", ".join(
        f"server {peer} belongs to cluster {cluster}" for peer, cluster in sorted(clusters.items())
    )
    if others and not former.cluster:
        return (
            f"{IMPORT_CONFLICT_PREFIX}: peers run another cluster ({others}). Import on one server"
            " only. If no client has used that cluster, stop those peers, and this server will"
            " serve. For each server of the cluster that you give up, " + rejoin_empty()
        )
    return others and (
        f"not serving: former peers run another cluster ({others}), and this server was restored"
        + UNCONFIRMED_SUFFIX
    )


class ClusterReplacement:
    """Delays serving after a restore or import until that is safe. Handles peer links meanwhile."""

    def __init__(self, config: Config, former: FormerCluster, transport: PeerTransport) -> None:
        self._config = config
        self._former = former
        self._transport = transport
        self._linked: set[NodeId] = set()
        configured = {NodeId(member.id): member.peer for member in config.cluster.initial}
        addresses = {config.node.advertise_peer, *configured.values()}
        self._is_elsewhere = addresses.isdisjoint(former.peers.values())
        transport.invite(former.peers if former.replaced else {**configured, **former.peers})

    async def wait(self, stop: asyncio.Event, on_waiting: Callable[[Wait], None]) -> None:
        """Return when the server may serve, or ``stop`` is set. Raises StorageError."""
        former, now = self._former, asyncio.get_running_loop().time
        if former.replaced:
            return
        self._transport.start(self)
        quiet_s = max(former.session_wait_ms / 1_000, wiring.discovery_s(self._config))
        quiet = Wait(timed_wait(former, quiet_s))
        deadline_s, reported = now() + quiet_s, None
        answers_due_s = now() + _FIRST_ANSWER_S
        while not stop.is_set():
            clusters = self._foreign_clusters()
            if self._is_elsewhere and not former.seen_running:
                if has_quorum(former, clusters):
                    log.warning(_SERVING_AS_COPY)
                    self._transport.invite({})
                    break
                # A restore at other addresses is a copy. It takes no clients from the source
                # cluster, so it ignores that cluster's servers.
                clusters = {peer: it for peer, it in clusters.items() if it != former.cluster}
            problem = conflict(former, clusters)
            if problem and former.cluster:
                await self._record_running(clusters)
            problem = problem or self._earlier_conflict()
            if problem:
                deadline_s = now() + quiet_s
            elif now() >= deadline_s and (now() >= answers_due_s or self._has_tried_all()):
                break
            state = Wait(problem, alarm=True) if problem else quiet
            if state != reported:
                on_waiting(reported := state)
            await asyncio.sleep(_POLL_S)
        if not stop.is_set():
            await self._record()

    async def track_joins(self) -> None:
        """Drop former peers from the stored list as they join, so that a member that is removed
        later is not dialled again."""
        while self._former.peers:
            await asyncio.sleep(_RECORD_INTERVAL_S)
            if self._transport.invited != self._former.peers:
                try:
                    await self._record()
                except StorageError as error:
                    log.warning("cannot update the list of former peers: %s", error)

    async def _record_running(self, peers: Iterable[NodeId]) -> None:
        seen = tuple(sorted({*self._former.seen_running, *peers}))
        if seen != self._former.seen_running:
            await self._write(replace(self._former, seen_running=seen))

    def _earlier_conflict(self) -> str:
        """Return a message naming the peers that may still hold another cluster's data, or "".

        A peer that was seen in another cluster can connect only after discarding its data. It
        counts as safe only while it is connected, because it could rejoin that cluster.
        """
        holders = sorted(set(self._former.seen_running) - self._linked)
        if not holders:
            return ""
        return (
            "not serving: this server was restored, but has since seen the former cluster running,"
            f" so {servers_listed(holders)} may hold newer data{UNCONFIRMED_SUFFIX}"
        )

    async def _record(self) -> None:
        peers = self._transport.invited
        await self._write(replace(self._former, peers=peers, replaced=True, seen_running=()))

    async def _write(self, former: FormerCluster) -> None:
        self._former = former
        await asyncio.to_thread(former_cluster.write, self._config.node.dir, self._former)

    def _has_tried_all(self) -> bool:
        failed = {it.target for it in self._transport.link_faults()}
        return self._transport.invited.keys() <= failed | self._linked

    def _foreign_clusters(self) -> dict[NodeId, str]:
        faults = self._transport.link_faults()
        return {NodeId(it.target): it.other_cluster for it in faults if it.other_cluster}

    def before_input(self) -> None:
        """Do nothing. Only a running node needs to detect that its process was stalled."""

    def on_link_up(self, peer: NodeId, hello: dict[str, Any]) -> None:  # noqa: ARG002
        """Record the peer. The transport reports live links again when the node starts."""
        self._linked.add(peer)

    def on_link_lost(self, peer: NodeId) -> None:
        """Forget the peer, which may come back with other data."""
        self._linked.discard(peer)

    def on_messages(self, peer: NodeId, incarnation: int, messages: list[Any]) -> None:
        """Ignored: the cluster has no other voter yet."""
