"""A cluster that is already running. jepsen-lite does not control its processes or network."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from coord.model.errors import AuthFailedError, CoordError, NoAuthError
from coord.tls.files import TlsFiles
from coord_client import connect
from coord_client._network.tls import ReloadingContext
from jepsen_lite.clusters.cluster import Cluster, ClusterError
from jepsen_lite.clusters.network_state import NetworkState
from jepsen_lite.clusters.process import ServerProcess

CLEAN_WITHIN_S: Final = 30.0
STATUS_WITHIN_S: Final = 3.0
"""The timeout of a status query. It allows for the slow password hash of a login."""


class RemoteNode:
    """A server of which only the address is known."""

    def __init__(self, number: int, address: str) -> None:
        self.name = f"n{number}"
        self.address = self.direct = address
        self.directory = Path()
        self.process = ServerProcess(Path())

    async def start(self) -> None:
        raise ClusterError(f"cannot start the remote server {self.address}")


class RemoteCluster(Cluster):
    """The coord servers at the given addresses. Each run has its own root znode, because data left
    by an earlier run would look like a violation."""

    name = "remote"
    abilities = frozenset()
    clients = ("native", "kazoo")

    def __init__(
        self,
        hosts: str,
        run: str,
        tls: tuple[str, str, str, str] | None = None,
        auth: Sequence[tuple[str, str]] = (),
    ) -> None:
        """``run`` is a unique name for the run. ``tls`` is (directory, CA, certificate, key)."""
        self.network = NetworkState()
        addresses = [address for address in hosts.split(",") if address]
        if not addresses:
            raise ClusterError("--cluster remote requires --hosts HOST:PORT,…")
        self.nodes = tuple(RemoteNode(at, each) for at, each in enumerate(addresses, 1))
        self._root = f"/jepsen-{run}"
        self._has_root = False
        self._auth = auth
        if tls is not None:
            self.tls = ReloadingContext(ssl.PROTOCOL_TLS_CLIENT)
            try:
                self.tls.load(TlsFiles.of(*tls))
            except CoordError as error:
                raise ClusterError(str(error)) from error

    async def _statuses(self) -> list[dict[str, Any] | Exception]:
        async def ask(address: str) -> dict[str, Any] | Exception:
            try:
                async with connect(
                    address,
                    session=False,
                    request_timeout_s=STATUS_WITHIN_S,
                    tls=self.tls,
                    auth=self._auth,
                ) as client:
                    return await client.admin.status()
            except (CoordError, OSError) as error:
                return error

        return list(await asyncio.gather(*(ask(node.direct) for node in self.nodes)))

    @property
    def hosts(self) -> str:
        return super().hosts + self._root

    async def start(self) -> None:
        await self.wait_healthy(0)
        try:
            async with connect(super().hosts, tls=self.tls, auth=self._auth) as client:
                await client.create(self._root)
        except NoAuthError as error:
            raise ClusterError(
                f"the run needs permission to create znodes in /: {error}"
            ) from error
        except CoordError as error:
            raise ClusterError(f"not ready: {self._root} cannot be created: {error}") from error
        self._has_root = True

    async def stop(self) -> None:
        if self._has_root:
            with contextlib.suppress(CoordError):
                async with connect(
                    super().hosts, request_timeout_s=CLEAN_WITHIN_S, tls=self.tls, auth=self._auth
                ) as client:
                    await client.delete(self._root, recursive=True)

    async def leader(self) -> RemoteNode | None:
        roles = [s["role"] if isinstance(s, dict) else "" for s in await self._statuses()]
        at = roles.index("leader") if "leader" in roles else None
        return None if at is None else RemoteNode(at + 1, self.nodes[at].address)

    async def wait_healthy(self, within_s: float) -> None:
        del within_s
        said = zip(self.nodes, await self._statuses(), strict=True)
        silent = {node.address: why for node, why in said if isinstance(why, Exception)}
        for address, why in silent.items():
            if isinstance(why, AuthFailedError | NoAuthError):
                raise ClusterError(
                    f"not accessible: {address}: {why};"
                    " give credentials with --auth-user, --auth-file or COORD_AUTH"
                )
        if silent:
            reason = min(map(str, silent.values()))
            raise ClusterError(f"not responding: {', '.join(silent)}: {reason}")

    async def versions(self) -> dict[str, Any]:
        said = await self._statuses()
        return {"coord": ", ".join(str(s["version"]) for s in said if isinstance(s, dict))}
