"""How long one large command holds up the small writes of another client.

Paths are short because ZooKeeper limits a request, and the log entry that ends a session, to 1 MB.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Callable
from typing import Any, Final

from bench.client import kazoo_session
from bench.costs import LIGHT_SETS_PER_S
from bench.peers import Etcd
from bench.servers import Servers, ServersError, wait_idle, wait_until
from bench.tools import Figures
from bench.writers import writing

CREATES_PER_MULTI: Final = 1_000
ETCD_TXN_OPS_MAX: Final = 128
LEASE_S: Final = 600
LIMIT_S: Final = 60.0


def session_end(servers: Servers, count: int) -> Figures:
    """Close a session that owns ``count`` ephemeral znodes; on etcd, revoke a lease."""
    if isinstance(servers, Etcd):
        return _lease_end(servers, count)
    host = servers.address(servers.require_leader())
    with kazoo_session(host) as owner, kazoo_session(host) as observer:
        _create_children(owner, "/e", count, ephemeral=True)

        def close() -> None:
            owner.stop()
            wait_until(lambda: not observer.exists("/e").numChildren, "the ephemerals are deleted")

        return _delay_behind(servers, "zookeeper", close)


def multi(servers: Servers, count: int) -> Figures:
    """Set ``count`` different znodes in one multi."""
    with kazoo_session(servers.address(servers.require_leader())) as client:
        transaction = client.transaction()
        for path in _create_children(client, "/m", count, ephemeral=False):
            transaction.set_data(path, b"x")
        return _delay_behind(servers, "zookeeper", lambda: _commit(transaction))


def _create_children(client: Any, parent: str, count: int, *, ephemeral: bool) -> list[str]:
    client.create(parent)
    paths = [f"{parent}/{number:x}" for number in range(count)]
    for start in range(0, count, CREATES_PER_MULTI):
        transaction = client.transaction()
        for path in paths[start : start + CREATES_PER_MULTI]:
            transaction.create(path, ephemeral=ephemeral)
        _commit(transaction)
    return paths


def _commit(transaction: Any) -> None:
    """Kazoo returns the errors of a multi. A refused one must not count as a fast one."""
    if errors := {repr(it) for it in transaction.commit() if isinstance(it, Exception)}:
        raise ServersError(f"the multi failed: {', '.join(sorted(errors))}")


def _lease_end(servers: Etcd, count: int) -> Figures:
    leader = servers.require_leader()
    lease = servers.call(leader, "lease/grant", TTL=LEASE_S)["ID"]
    keys = [base64.b64encode(b"/e/%x" % number).decode() for number in range(count)]
    puts = [{"requestPut": {"key": key, "lease": lease}} for key in keys]
    for start in range(0, count, ETCD_TXN_OPS_MAX):
        servers.call(leader, "kv/txn", success=puts[start : start + ETCD_TXN_OPS_MAX])
    return _delay_behind(servers, "etcd", lambda: servers.call(leader, "lease/revoke", ID=lease))


def _delay_behind(servers: Servers, wire: str, command: Callable[[], object]) -> Figures:
    # The work that the preparation has deferred is not part of the command.
    servers.flush()
    wait_idle(servers.pids)
    os.sync()
    host = servers.address(servers.follower())
    with writing(wire, host, "-c", "1", "-k", "1", "-R", str(LIGHT_SETS_PER_S)) as writers:
        command()
        return writers.finish(LIMIT_S)
