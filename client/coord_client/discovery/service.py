"""Registers an instance, and drains instances on behalf of an operator."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Self

from coord.model.acl import Acl
from coord.model.errors import (
    ConnectionLostError,
    CoordError,
    MisuseError,
    NodeExistsError,
    NoNodeError,
    OperationTimeoutError,
)
from coord.model.instances import SERVICES_ROOT, Instance
from coord.model.recipes import drain_marker_of
from coord_client._api.client import Client
from coord_client._network.retry import TRANSIENT
from coord_client._runtime.log import log, repr_of
from coord_client._runtime.statements import ASYNC_ONLY, enterable, time_limit
from coord_client._session.session import ConnectionState
from coord_client.discovery.views import service_path
from coord_client.recipes.group import Group, Membership
from coord_client.recipes.hold import give_back, release_on_exit
from coord_client.recipes.sequence import steps_of


class Service:
    """Keeps one instance of a service registered. Use ``async with``.

    The instance is registered again after a session expiry, or if its znode is deleted. A change
    that times out is still published when the cluster returns. A change that raises a ``definite``
    error is discarded.

    :param client: The client whose session is used.
    :param name: The service's name.
    :param address: The host name or IP address at which consumers reach the instance.
    :param port: The port at which consumers reach the instance.
    :param id: A name that is unique within the service. The default is made from the address and
        the port.
    :param weight: The instance's relative share of the requests, from 1 to 256.
    :param tags: Labels by which consumers select instances.
    :param backup: Whether the instance is used only when no regular instance is available.
    :param healthy: Whether the instance is able to serve requests.
    :param root: The znode under which services are registered.
    :param acl: The ACL of new znodes. By default an instance inherits its service's ACL.
    :param meta: Key-value metadata, such as a version or a zone.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        *,
        address: str,
        port: int,
        id: str = "",
        weight: int = 1,
        tags: Sequence[str] = (),
        backup: bool = False,
        healthy: bool = True,
        root: str = SERVICES_ROOT,
        acl: Iterable[Acl] | None = None,
        meta: Mapping[str, str] | None = None,
    ) -> None:
        """Raises BadArgumentsError if a field is invalid."""
        self._group = Group(client, service_path(root, name), acl=acl)
        self._client = client
        self._instance = Instance(
            service=name, address=address, port=port, id=id, weight=weight, backup=backup
        )
        self._membership: Membership | None = None
        self._publisher: asyncio.Task[None] | None = None
        self._leaving: asyncio.Task[None] | None = None
        self._published: bytes | None = None
        self._change(tags=tags, healthy=healthy, meta={} if meta is None else meta)
        self._kept = self._instance
        """The record to return to after a refusal. It lacks the changes whose callers are still
        waiting, because they get the error."""

    def __repr__(self) -> str:
        return repr_of(self, self._instance.service, id=self._instance.id)

    @property
    def instance(self) -> Instance:
        """The record that this object publishes. An operator's drain does not show in it."""
        return self._instance

    @property
    def is_registered(self) -> bool:
        """Whether the instance is registered, according to the client's latest information."""
        return self._membership is not None and self._membership.is_member

    @enterable
    async def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """Register. If another session has the id, as after a crash, wait until the id is free.

        Raises NoAuthError, ForeignPathError or, if ``timeout_s`` is given, OperationTimeoutError.
        With ``wait=False`` it registers in the background, and logs and retries refusals.
        """
        if self._membership is not None:
            raise MisuseError(f"instance {self._instance.id} is already registered")
        name, data = self._instance.id, self._data
        membership = self._group.new_membership(name, data)
        try:
            async with asyncio.timeout(timeout_s):
                if self._leaving is not None:
                    await asyncio.wait([self._leaving])
                try:
                    if wait:
                        await membership.enter(wait=False)
                    else:
                        membership.keep_joined()
                except NodeExistsError:
                    log.warning("instance %s is registered by another session; waiting", name)
                    await membership.enter(wait=True)
        except TimeoutError:
            raise self._client.timed_out(f"registering instance {name}", timeout_s) from None
        finally:
            self._leaving = membership.undoing or self._leaving
        self._membership = membership
        self._published, self._kept = data, self._instance
        self._change()  # Publish changes made during the wait.
        return self

    async def set_health(
        self, healthy: bool, failure: str | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Publish the result of a health check.

        :param healthy: Whether the instance is able to serve requests.
        :param failure: Why the check failed. None keeps the previous text.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        if failure is None:
            await self._update(timeout_s, healthy=healthy)
        else:
            now_ms = time.time_ns() // 1_000_000
            failure_ms = now_ms if failure else 0
            await self._update(timeout_s, healthy=healthy, failure=failure, failure_ms=failure_ms)

    async def update(
        self,
        *,
        weight: int | None = None,
        tags: Sequence[str] | None = None,
        backup: bool | None = None,
        meta: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
    ) -> None:
        """Change the given fields. ``meta`` replaces all metadata.

        :param weight: The instance's relative share of the requests, from 1 to 256.
        :param tags: Labels by which consumers select instances.
        :param backup: Whether the instance is used only when no regular instance is available.
        :param meta: Key-value metadata, such as a version or a zone.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        given = {"weight": weight, "tags": tags, "backup": backup, "meta": meta}
        fields = {name: value for name, value in given.items() if value is not None}
        await self._update(timeout_s, **fields)

    async def drain(self, timeout_s: float | None = None) -> None:
        """Ask consumers to send no new requests. The caller must keep serving until they react."""
        await self._update(timeout_s, draining=True)

    async def undrain(self, timeout_s: float | None = None) -> None:
        """Undo :meth:`drain`. This does not undo an operator's drain."""
        await self._update(timeout_s, draining=False)

    async def close(self, timeout_s: float | None = None) -> None:
        """Deregister. After an OperationTimeoutError, this continues in the background."""
        if self._client.is_forked:
            return  # The registration is the parent's.
        if self._membership is None:
            await asyncio.sleep(0)  # Let a just-cancelled start() set ``_leaving``.
        membership, self._membership = self._membership, None
        publisher, self._publisher = self._publisher, None
        if membership is not None and self._client.state is not ConnectionState.CLOSED:
            work = self._client.spawn(self._leave(membership, publisher), "coord-service-leave")
            self._leaving = work
        elif self._client.state is not ConnectionState.CONNECTED:
            # A failed start() may still be undoing its registration. Without a connection, waiting
            # for that could time out.
            return
        if self._leaving is not None and not self._leaving.done():
            what = f"deregistering {self._instance.id}"
            await give_back(self._client, self._leaving, what, timeout_s)

    __enter__ = ASYNC_ONLY

    async def __aenter__(self) -> Self:
        return await self.start() if self._membership is None else self

    async def __aexit__(self, *_: object) -> None:
        await release_on_exit(self._client, self.close())

    async def _leave(self, membership: Membership, publisher: asyncio.Task[None] | None) -> None:
        try:
            if publisher is not None:
                await asyncio.wait([publisher])
            await self._publish(membership, leaving=True)
        finally:
            await membership.leave(math.inf)

    def _change(self, **fields: Any) -> None:
        changed = replace(self._instance, **fields)
        self._data, self._instance = changed.encode(), changed
        is_idle = self._publisher is None or self._publisher.done()
        if self._membership is not None and is_idle and self._data != self._published:
            work = self._publish(self._membership)
            self._publisher = self._client.spawn(work, "coord-service-publish")

    async def _publish(self, membership: Membership, *, leaving: bool = False) -> None:
        failures = 0
        while True:
            # Drain before leaving, or views would count the instance as lost.
            instance = self._instance
            data = replace(instance, draining=True).encode() if leaving else self._data
            if data == self._published:
                return
            self._published = None
            try:
                await membership.update(data)
            except CoordError as error:
                is_outage = isinstance(error, ConnectionLostError | OperationTimeoutError)
                if not is_outage and error.code not in TRANSIENT:
                    if error.definite:
                        self._data, self._instance = self._kept.encode(), self._kept
                    raise
                failures += 1
                await self._client.back_off(failures)
            else:
                self._published, self._kept = data, instance

    async def _update(self, timeout_s: float | None, **fields: Any) -> None:
        self._change(**fields)
        if self._publisher is not None and not self._publisher.done():
            what = f"updating instance {self._instance.id}"
            try:
                await give_back(self._client, self._publisher, what, timeout_s)
            except (OperationTimeoutError, asyncio.CancelledError):
                self._kept = replace(self._kept, **fields)
                raise


async def drain(
    client: Client,
    name: str,
    instance_id: str,
    *,
    root: str = SERVICES_ROOT,
    timeout_s: float | None = None,
) -> None:
    """Drain an instance until :func:`undrain`, even if it restarts or has not registered yet.

    ``@HOST:PORT`` instead of an id drains every instance of the service with that address.
    Raises NoNodeError if the service does not exist.

    :param client: The client whose session is used.
    :param name: The service's name.
    :param instance_id: The instance's id, or ``@HOST:PORT``.
    :param root: The znode under which services are registered.
    :param timeout_s: The time limit in seconds. None means the client's default.
    """
    steps = steps_of(client, service_path(root, name), Group.KIND, None)
    limit_s = client.limit_s(timeout_s)
    async with time_limit(f"draining instance {instance_id}", limit_s, definite=False):
        await steps.drain(instance_id)


async def undrain(
    client: Client,
    name: str,
    instance_id: str,
    *,
    root: str = SERVICES_ROOT,
    timeout_s: float | None = None,
) -> bool:
    """Undo :func:`drain`. Returns False if ``instance_id`` had no such drain.

    :param client: The client whose session is used.
    :param name: The service's name.
    :param instance_id: The instance's id, or ``@HOST:PORT``.
    :param root: The znode under which services are registered.
    :param timeout_s: The time limit in seconds. None means the client's default.
    """
    try:
        await client.delete(
            drain_marker_of(service_path(root, name), instance_id), timeout_s=timeout_s
        )
    except NoNodeError:
        return False
    return True
