"""Creates the client that a run's settings and cluster call for."""

from __future__ import annotations

from typing import TYPE_CHECKING

from jepsen_lite.clients.native import NativeStore
from jepsen_lite.clients.store import Store
from jepsen_lite.workloads.registers import READERS

if TYPE_CHECKING:
    from jepsen_lite.clusters.cluster import Cluster
    from jepsen_lite.history_file import Writer
    from jepsen_lite.settings import Settings


async def open_store(
    settings: Settings, cluster: Cluster, writer: Writer, number: int, takeover_s: float = 0.0
) -> Store:
    """Return a connected client for worker ``number``. Raises StoreError."""
    store = make(settings, cluster, writer, number, takeover_s)
    if not settings.hosts:  # With --hosts, the history identifies servers by address instead.
        store.server_names = {node.address: node.name for node in cluster.nodes}
    try:
        await store.open()
    except BaseException:
        await store.close()
        raise
    return store


def make(
    settings: Settings, cluster: Cluster, writer: Writer, number: int, takeover_s: float = 0.0
) -> Store:
    """Create a client without connecting it."""
    kind = settings.client or cluster.clients[0]
    if kind == "native":
        return NativeStore(
            cluster.hosts_of(number),
            writer,
            name=f"jepsen-lite {number}",
            session_timeout_s=settings.session_timeout_s,
            request_timeout_s=settings.request_timeout_s,
            tls=cluster.tls,
            takeover_s=takeover_s,
            auth=settings.credentials,
        )
    if kind == "kazoo":
        from jepsen_lite.clients.wire import KazooStore  # noqa: PLC0415 - optional

        barrier = "write" if cluster.name == "zookeeper" else "sync"
        return KazooStore(
            cluster.hosts_of(number),
            number,
            writer=writer,
            barrier="none" if settings.no_sync else barrier,
            # Stale reads occur on an isolated server, so spread the readers over the servers.
            first_host=sum(divmod(number, READERS)) if settings.no_sync else None,
            session_timeout_s=settings.session_timeout_s,
            request_timeout_s=settings.request_timeout_s,
            tls=cluster.tls.files if cluster.tls else None,
            auth=settings.credentials,
        )
    from jepsen_lite.clients.etcd import EtcdStore  # noqa: PLC0415 - optional

    return EtcdStore(cluster.hosts_of(number), number, request_timeout_s=settings.request_timeout_s)
