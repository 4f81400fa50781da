"""Probes: what a closed loop of sets and gets does not show.

Each takes running servers and gives figures. Those that disturb the servers leave them as they
were: all running, one leading, all others following.
"""

from __future__ import annotations

import signal
import time
from typing import Final

from bench.servers import Servers, anonymous_kib, wait_until
from bench.tools import Figures, Holding, load, probe
from bench.writers import writing

CLIENTS: Final = 9
"""Writers during a failover: three on each of three nodes."""
ETCD_TIMEOUT_MS: Final = 200
"""etcd neither fails nor repeats a write that it has forwarded to a dead leader."""
HEALED_WITHIN_S: Final = 60.0
SETTLE_S: Final = 3.0
NODES_A_DIRECTORY: Final = 1_000


def sessions(servers: Servers, wire: str, count: int) -> Figures:
    """How fast ``count`` sessions are opened."""
    with Holding(wire, servers.hosts, "sessions", "-c", str(count)) as figures:
        return figures


def idle(servers: Servers, wire: str, count: int) -> Figures:
    """What each of ``count`` idle sessions costs all servers together."""
    before_kib = anonymous_kib(servers.pids)
    with Holding(wire, servers.hosts, "sessions", "-c", str(count)) as figures:
        time.sleep(SETTLE_S)
        grown_kib = anonymous_kib(servers.pids) - before_kib
    return {**figures, "kib_per_session": grown_kib / count}


def fan_out(servers: Servers, wire: str, watchers: int, rounds: int) -> Figures:
    """One set, ``watchers`` sessions that wait for it: when the last of them knows."""
    return probe(wire, servers.hosts, "fanout", "-c", str(watchers), "-r", str(rounds))


def memory(servers: Servers, wire: str, nodes: int) -> Figures:
    """Create ``nodes`` nodes of 100 bytes: how fast, and the servers' memory with them."""
    layout = () if wire == "etcd" else ("-f", str(NODES_A_DIRECTORY), "-p", "/bench-many")
    figures = load(wire, servers.hosts, "-F", "-k", str(nodes), "-v", "100", *layout)
    time.sleep(SETTLE_S)
    return {**figures, "anonymous_mib": anonymous_kib(servers.pids) / 1024}


# --- a server fails -----------------------------------------------------------------------------


def restart(servers: Servers, wire: str, keys: int, seconds: float) -> Figures:
    """Create and set the keys, then kill a follower at once and time its return."""
    load(wire, servers.hosts, "-o", "set", "-k", str(keys), "-t", str(seconds), "-w", "0")
    follower = servers.follower()
    servers.kill(follower)
    servers.reap(follower)
    started_s = time.monotonic()
    servers.spawn(follower)
    wait_until(lambda: servers.is_serving(follower), "the server has restarted")
    # A server may accept clients before it has replayed its log, but it cannot answer a write.
    load(wire, servers.address(follower), "-F", "-k", "1")
    return {"restart_s": time.monotonic() - started_s}


def failover(servers: Servers, wire: str, how: signal.Signals, keys: int) -> Figures:
    """Kill or freeze the leader under writes: the longest time without a successful one.

    Raises ServersError if there is no single leader, or the cluster does not heal.
    """
    leader = servers.require_leader()
    timeout = ("-T", str(ETCD_TIMEOUT_MS)) if wire == "etcd" else ()
    with writing(wire, servers.hosts, "-c", str(CLIENTS), "-k", str(keys), *timeout) as writers:
        servers.signal(leader, how)
        try:
            figures = writers.finish(HEALED_WITHIN_S)
        finally:
            _restore(servers, leader, how)
    wait_until(servers.is_ready, f"{servers.name} has recovered", HEALED_WITHIN_S)
    return {**figures, "leader": leader}


def _restore(servers: Servers, leader: int, how: signal.Signals) -> None:
    if how is signal.SIGSTOP:
        servers.signal(leader, signal.SIGCONT)
        return
    servers.reap(leader)
    servers.spawn(leader)
