"""The asyncio client for coord: ``async with connect("h1:2181,h2:2181") as client``.

Programs import from this package and from its public modules:

- ``sync``: the blocking client
- ``recipes``: locks, elections, groups, queues and schedules
- ``caches``: local copies of znodes, and live configuration
- ``discovery``: service registration and lookup
- ``errors``: the exceptions

The packages whose names begin with an underscore are private, and may change in any release.

From the server package, the client imports only ``coord.model``, ``coord.protocol``, ``coord.tls``
and the version number.

PYTEST_DONT_REWRITE: this marker prevents a warning if the package is imported before pytest starts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.model.acl import OPEN, READ_ONLY, Acl
from coord.model.events import ChangeKind
from coord.model.requests import Guard
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode, Stat
from coord_client import errors
from coord_client._api.admin import Admin
from coord_client._api.client import Client
from coord_client._api.opening import connect
from coord_client._api.transaction import Operations, Transaction
from coord_client._api.watches import WatchStream
from coord_client._runtime import lazy as _lazy
from coord_client._session.credentials import digest_id
from coord_client._session.session import ConnectionState
from coord_client._session.values import (
    Created,
    Digest,
    ListedNode,
    Listing,
    LogRun,
    Members,
    Node,
    WatchBatch,
    WatchChange,
)

if TYPE_CHECKING:
    from coord_client._api.reporting import Effect, ExclusiveWork
    from coord_client._holds.shutdown import exit_on_sigterm, run
    from coord_client._network.tls import tls_context
    from coord_client.caches import (
        Cache,
        CacheChange,
        CachedNode,
        CacheUpdate,
        ChildrenCache,
        ConfigValues,
        DecodeError,
        LiveConfig,
        NodeCache,
        Snapshot,
        TreeCache,
        Updates,
    )
    from coord_client.discovery import (
        Balancer,
        Catalog,
        Instance,
        NoInstanceError,
        Pick,
        Service,
        ServiceState,
        ServiceView,
    )
    from coord_client.discovery.balancer import StateSource
    from coord_client.recipes import (
        Barrier,
        BaseLock,
        Counter,
        DeadLetter,
        DoubleBarrier,
        ForeignPathError,
        Group,
        GroupView,
        Hold,
        Holder,
        Job,
        LeaderElection,
        Lock,
        Membership,
        MultiHold,
        MultiLock,
        Partition,
        Partitioner,
        ReadWriteLock,
        RunRecord,
        ScheduledRun,
        Scheduler,
        Semaphore,
        WorkQueue,
    )
else:
    _LAZY = {
        "coord_client.caches": [
            "Cache", "CacheChange", "CachedNode", "CacheUpdate", "ChildrenCache", "ConfigValues",
            "DecodeError", "LiveConfig", "NodeCache", "Snapshot", "TreeCache", "Updates",
        ],
        "coord_client.discovery": [
            "Balancer", "Catalog", "Instance", "NoInstanceError", "Pick", "Service", "ServiceState",
            "ServiceView",
        ],
        "coord_client.discovery.balancer": ["StateSource"],
        "coord_client.recipes": [
            "Barrier", "BaseLock", "Counter", "DeadLetter", "DoubleBarrier", "ForeignPathError",
            "Group", "GroupView", "Hold", "Holder", "Job", "LeaderElection", "Lock", "Membership",
            "MultiHold", "MultiLock", "Partition", "Partitioner", "ReadWriteLock", "RunRecord",
            "ScheduledRun", "Scheduler", "Semaphore", "WorkQueue",
        ],
        "coord_client._api.reporting": ["Effect", "ExclusiveWork"],
        "coord_client._holds.shutdown": ["exit_on_sigterm", "run"],
        "coord_client._network.tls": ["tls_context"],
    }  # fmt: skip

    def __getattr__(name: str) -> object:
        if name in {"caches", "discovery", "recipes"}:
            return _lazy.module(f"{__name__}.{name}")
        return _lazy.load(__name__, _LAZY, name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "OPEN",
    "READ_ONLY",
    "Acl",
    "Admin",
    "Balancer",
    "Barrier",
    "BaseLock",
    "Cache",
    "CacheChange",
    "CacheUpdate",
    "CachedNode",
    "Catalog",
    "ChangeKind",
    "ChildrenCache",
    "Client",
    "ConfigValues",
    "ConnectionState",
    "Counter",
    "CreateMode",
    "Created",
    "DeadLetter",
    "DecodeError",
    "Digest",
    "DoubleBarrier",
    "Effect",
    "ExclusiveWork",
    "ForeignPathError",
    "Group",
    "GroupView",
    "Guard",
    "Hold",
    "Holder",
    "Instance",
    "Job",
    "LeaderElection",
    "ListedNode",
    "Listing",
    "LiveConfig",
    "Lock",
    "LogRun",
    "Members",
    "Membership",
    "MultiHold",
    "MultiLock",
    "NoInstanceError",
    "Node",
    "NodeCache",
    "Operations",
    "Partition",
    "Partitioner",
    "Pick",
    "ReadLevel",
    "ReadWriteLock",
    "RunRecord",
    "ScheduledRun",
    "Scheduler",
    "Semaphore",
    "Service",
    "ServiceState",
    "ServiceView",
    "Snapshot",
    "Stat",
    "StateSource",
    "Transaction",
    "TreeCache",
    "Updates",
    "WatchBatch",
    "WatchChange",
    "WatchStream",
    "WorkQueue",
    "connect",
    "digest_id",
    "errors",
    "exit_on_sigterm",
    "run",
    "tls_context",
]
