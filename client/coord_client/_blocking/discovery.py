"""Blocking service registration and views, created through ``SyncClient``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Self, TypeVar

from coord.model.errors import CoordError
from coord_client._api.client import Client
from coord_client._blocking.caches import SyncFollower
from coord_client._blocking.loop_thread import Background
from coord_client._runtime.log import repr_like
from coord_client._runtime.statements import BLOCKING_ONLY
from coord_client.discovery import Catalog, Instance, Service, ServiceState, ServiceView
from coord_client.discovery.views import View

T = TypeVar("T")


class SyncService:
    """Keeps one instance of a service registered. Use ``with``, or ``start()`` and ``close()``.

    The instance is registered again after a session expiry. An update that raises
    OperationTimeoutError is still published once the cluster is reachable. One that raises a
    ``definite`` error is discarded.
    """

    def __init__(self, background: Background, client: Client, inner: Service) -> None:
        self._background = background
        self._client = client
        self._inner = inner

    def __repr__(self) -> str:
        return repr_like(self, self._inner)

    @property
    def instance(self) -> Instance:
        """The record that this object publishes. An operator's drain does not show in it."""
        return self._inner.instance

    @property
    def is_registered(self) -> bool:
        """Whether the instance is registered, according to the client's latest information."""
        return self._background.read_or(lambda: self._inner.is_registered, False)

    def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """Register. If the id is taken, as after a crash, wait until it is free.

        Raises NoAuthError, ForeignPathError or, if ``timeout_s`` is given, OperationTimeoutError.
        With ``wait=False`` it registers in the background, and retries until it succeeds.
        """
        self._background.run(self._inner.start(timeout_s, wait=wait), self._undo)
        return self

    def set_health(
        self, healthy: bool, failure: str | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Publish a health check's result. ``failure=None`` keeps the previous failure text."""
        self._background.run(self._inner.set_health(healthy, failure, timeout_s=timeout_s))

    def update(
        self,
        *,
        weight: int | None = None,
        tags: Sequence[str] | None = None,
        backup: bool | None = None,
        meta: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
    ) -> None:
        """Change the given fields. ``meta`` replaces all metadata."""
        update = self._inner.update(
            weight=weight, tags=tags, backup=backup, meta=meta, timeout_s=timeout_s
        )
        self._background.run(update)

    def drain(self, timeout_s: float | None = None) -> None:
        """Ask consumers to send no new requests. The caller must keep serving until they react."""
        self._background.run(self._inner.drain(timeout_s))

    def undrain(self, timeout_s: float | None = None) -> None:
        """Undo :meth:`drain`. This does not undo an operator's drain."""
        self._background.run(self._inner.undrain(timeout_s))

    def close(self, timeout_s: float | None = None) -> None:
        """Deregister. After OperationTimeoutError, deregistration continues in the background."""
        self._background.finish(self._inner.close(timeout_s))

    __aenter__ = BLOCKING_ONLY

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__(), self._undo)
        return self

    def __exit__(self, *_: object) -> None:
        self._background.finish(self._inner.__aexit__())

    def _undo(self, service: Service) -> None:
        self._client.clean_up(service.close())


class SyncView(SyncFollower[T, T]):
    """A live view of services. Reads are local, and give the last known state in an outage."""

    _inner: View[T]

    @property
    def error(self) -> CoordError | None:
        """The error that keeps the view from loading, such as NoAuthError, or None."""
        return self._inner.error

    def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """Load the view and keep it current. The service need not exist.

        Raises NoAuthError or OperationTimeoutError; you may then retry. With ``wait=False``, the
        call returns at once, and the view is stale (and empty, if new) until loaded.
        """
        return self._start(self._inner.start(timeout_s, wait=wait), timeout_s, wait=wait)


class SyncServiceView(SyncView[ServiceState]):
    """The instances of one service, kept current. Use ``with`` or ``start()``."""

    _inner: ServiceView

    @property
    def state(self) -> ServiceState:
        """The latest state. Raises MisuseError before the start and in a forked child."""
        return self._inner.state


class SyncCatalog(SyncView[Mapping[str, ServiceState]]):
    """The instances of all readable services, kept current. Use ``with`` or ``start()``."""

    _inner: Catalog

    @property
    def services(self) -> Mapping[str, ServiceState]:
        """An immutable snapshot of each service's state, sorted by name."""
        return self._inner.services

    def get(self, name: str) -> ServiceState:
        """Return a service's state, which is empty if the service does not exist."""
        return self._inner.get(name)
